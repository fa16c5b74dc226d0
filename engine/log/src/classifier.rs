//! Classifies the bytes of a segment file: valid, unused, torn by a crash, damaged or unreadable.
//!
//! Recovery, the first use of a segment, `segment verify` and `segment repair` must agree about a file.
//! Otherwise a tool could call bytes harmless that the next start treats as damage. So they all decide here:
//! 1. [`header`] compares the header of a file with its name.
//! 2. [`scan`] verifies the frames (batches as a segment stores them, each with a checksummed header) one by
//!    one. Bytes that belong to no valid frame are a gap, and [`table`] decides about each gap: torn tail,
//!    damage, unused space or unreadable.
//! 3. [`map`](mod@map) combines both results into one label for every byte, for tools that show a whole file.
//!
//! The most important input is the **durable mark**: the position in a log below which all data was synced.
//! Invalid bytes below the mark are damage. Above the mark, they are a torn tail: an unsynced write that a
//! crash left incomplete.
//!
//! A [`Context`] has the durable mark, and what the name of the file, the neighboring segments and a
//! checkpoint say about the file. Nothing is changed here. The callers act on the results: see
//! `crate::log::recovery` and `crate::offline`.

pub(crate) mod evidence;
pub(crate) mod header;
pub(crate) mod label;
pub(crate) mod map;
pub(crate) mod scan;
pub mod table;

use tidelog_wire::ids::{Chain, ClusterId, LogId, Offset};

use crate::storage::Position;
use table::{MarkSide, Mode};

/// Facts about a file from other sources: its name, its neighbors, a checkpoint. Each may be
/// missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Context {
    /// Expected cluster.
    pub cluster: Option<ClusterId>,
    /// Expected log.
    pub log: Option<LogId>,
    /// First offset, from the file name.
    pub base: Option<Offset>,
    /// Chain before `base`, from the end of the previous segment. Used if the header is invalid.
    pub chain_start: Option<Chain>,
    /// End of the durable records: the base of the next segment, or the end in the checkpoint.
    pub end: Option<Offset>,
    /// The durable part of the file.
    pub mark: DurableMark,
    /// A run of frames is split at this position.
    pub split: Option<Position>,
    /// Granularity of the labels.
    pub detail: Detail,
}

/// How much of a file was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurableMark {
    /// The whole file: another segment follows it.
    WholeFile,
    /// Exactly up to this position, whatever the file states: a checkpoint, with everything later
    /// in the raft log.
    Exactly(Position),
    /// At least up to this position. The `synced_to` of a frame may prove more.
    AtLeast(Position),
}

impl Default for DurableMark {
    fn default() -> Self {
        Self::AtLeast(Position::ZERO)
    }
}

impl DurableMark {
    /// The side on which the byte at `position` is.
    const fn place_of(self, position: u64) -> MarkSide {
        match self {
            Self::Exactly(mark) | Self::AtLeast(mark) if position >= mark.get() => MarkSide::AboveMark,
            Self::WholeFile | Self::Exactly(_) | Self::AtLeast(_) => MarkSide::BelowMark,
        }
    }

    /// Only a raft log can restore what is above the mark.
    const fn mode(self) -> Mode {
        match self {
            Self::Exactly(_) => Mode::Consensus,
            Self::WholeFile | Self::AtLeast(_) => Mode::Embedded,
        }
    }
}

/// Granularity of the labels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Detail {
    /// Consecutive frames are one part.
    #[default]
    Runs,
    /// Each frame is a separate part.
    EachFrame,
}
