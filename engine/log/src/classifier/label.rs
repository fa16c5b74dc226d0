//! The words in which the classifier describes a segment file.
//!
//! A [`Label`] says what a range of bytes contains. A [`DamageCause`] says why bytes are damaged, torn (left
//! incomplete by a crash) or from another log.

use std::io;
use std::ops::Range;

use tidelog_wire::ids::{Chain, ClusterId, LogId, Offset};

use crate::checkpoint::CheckpointFault;
use crate::segment::LogTag;
use crate::segment::footer::{Footer, FooterFault};
use crate::segment::frame::FrameFault;
use crate::segment::header::{HeaderFault, SegmentHeader};
use crate::segment::summary::Summary;

/// What a range of bytes contains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the labels explain the fields")]
pub enum Label {
    /// The valid segment header.
    Header,
    /// Consecutive valid frames: their number, including markers, and the chain after the last one.
    Frames { count: u64, records: Range<Offset>, chain: Chain },
    /// Preallocated zeros.
    Padding,
    /// The sparse index.
    Index { entries: u32 },
    /// The footer.
    Footer,
    /// Bytes above the durable mark that do not verify, left by a crash. They were never
    /// acknowledged, and the next start moves them to quarantine.
    TornTail { why: DamageCause },
    /// Bytes that were durable once, or that are missing. `offsets` are those of the lost records.
    Damage { why: DamageCause, offsets: Option<Range<Offset>> },
    /// Valid bytes that belong elsewhere. `offsets` are those of the records that should be here.
    Foreign { why: DamageCause, offsets: Option<Range<Offset>> },
}

impl Label {
    /// Damage that loses no records.
    pub(super) const fn damage(why: DamageCause) -> Self {
        Self::Damage { why, offsets: None }
    }

    /// Name of the label in the output of the tools.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Header => "header",
            Self::Frames { .. } => "frames",
            Self::Padding => "padding",
            Self::Index { .. } => "index",
            Self::Footer => "footer",
            Self::TornTail { .. } => "torn tail",
            Self::Damage { .. } => "damage",
            Self::Foreign { .. } => "foreign",
        }
    }

    /// Whether the bytes are damaged or foreign.
    #[must_use]
    pub const fn is_bad(&self) -> bool {
        self.bad().is_some()
    }

    /// The reason for damaged or foreign bytes, and the offsets of the lost records.
    #[must_use]
    pub const fn bad(&self) -> Option<(&DamageCause, Option<&Range<Offset>>)> {
        if let Self::Damage { why, offsets } | Self::Foreign { why, offsets } = self {
            Some((why, offsets.as_ref()))
        } else {
            None
        }
    }

    /// The reason for a torn tail.
    #[must_use]
    pub const fn torn(&self) -> Option<&DamageCause> {
        if let Self::TornTail { why } = self { Some(why) } else { None }
    }

    /// The offsets of frames and the chain after them.
    #[must_use]
    pub const fn frames(&self) -> Option<(&Range<Offset>, Chain)> {
        if let Self::Frames { records, chain, .. } = self { Some((records, *chain)) } else { None }
    }
}

/// A labelled byte range of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The byte range.
    pub bytes: Range<u64>,
    /// Its label.
    pub label: Label,
}

/// Why bytes are damaged, torn or foreign.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum DamageCause {
    /// The segment header is invalid.
    #[error("{0}")]
    Header(HeaderFault),
    /// A misdirected write replaced the segment header by that of another segment.
    #[error("the header of {log:#}, offset {base}, replaced that of this segment")]
    Overwritten { log: LogId, base: Offset },
    /// The bytes are not a valid next frame.
    #[error("{0}")]
    Frame(FrameFault),
    /// A frame of this log in the wrong position.
    #[error("this frame of offsets {}..{} belongs at byte {belongs}", .offsets.start, .offsets.end)]
    Displaced { belongs: u64, offsets: Range<Offset> },
    /// Zeros in place of data.
    #[error("zeros where frames were")]
    Zeros,
    /// The file ends before its last record.
    #[error("the file ends before its last record")]
    CutShort,
    /// A full segment that has a successor but no index and footer.
    #[error("no index and footer, though another segment follows")]
    NoFooter,
    /// Index or footer do not match the frames.
    #[error("index or footer do not match the frames")]
    Seal,
    /// A segment of another log, base offset or cluster.
    #[error("segment of {log:#}, offset {base}, cluster {cluster}, does not belong here")]
    OtherSegment { cluster: ClusterId, log: LogId, base: Offset },
    /// A valid frame of another log.
    #[error("a frame of another log (tag {tag:#010x})")]
    OtherFrame { tag: u32 },
    /// The name is not a segment name.
    #[error("its name is not a segment name")]
    Name,
    /// A segment is missing.
    #[error("the segment is missing")]
    Missing,
    /// Two segments contain the same offsets.
    #[error("it begins at offset {base}, but the previous segment ends at {end}")]
    Overlap { base: Offset, end: Offset },
    /// A segment does not continue the previous one.
    #[error("its chain starts with {found}, the previous segment ends with {expected}")]
    ChainBreak { expected: u64, found: u64 },
    /// The files do not match the checkpoint.
    #[error("the checkpoint has chain {expected} at offset {offset}, the file has {}", .found.map_or_else(|| "no frame that ends there".to_owned(), |found| found.to_string()))]
    Checkpoint { offset: Offset, expected: u64, found: Option<u64> },
    /// An invalid checkpoint.
    #[error("{0}")]
    CheckpointFile(CheckpointFault),
    /// One or both copies of the identity are invalid.
    #[error("{error}")]
    Identity {
        error: String,
        /// A newer release wrote the file.
        is_newer: bool,
    },
    /// A key file is invalid.
    #[error(
        "this key file is damaged; the next start writes it again from the catalogue, or from its other copy"
    )]
    KeyFile,
    /// The bytes cannot be read because of a disk error.
    #[error("cannot be read: {error}; check the disk, then verify again")]
    Unreadable { error: String },
    /// The segment header cannot be read because of a disk error.
    #[error("the segment header cannot be read: {error}; check the disk, then verify again")]
    UnreadableHeader { error: String },
    /// Index or footer cannot be read because of a disk error.
    #[error("index and footer cannot be read: {error}; check the disk, then verify again")]
    UnreadableSeal { error: String },
    /// This release cannot evaluate the footer.
    #[error("{0}")]
    Footer(FooterFault),
    /// A tail that must not be cut, because valid frames follow its first bytes.
    #[error("it does not verify, but valid frames of offsets {}..{} follow: they may have been acknowledged, so it is not cut", .behind.start, .behind.end)]
    FramesBehind { behind: Range<Offset> },
    /// A tail that must not be cut, because the other copy has frames in its place.
    #[error(
        "it does not verify, but the other copy continues here up to offset {end}: there is no proof that the history is the same, so it is neither filled nor cut"
    )]
    CopyGoesOn { end: Offset },
    /// A tail that must not be cut, because a raft log may refer to a frame in it.
    #[error(
        "it does not verify, but may have been acknowledged, so it is not cut: start the node, which judges it by its raft log"
    )]
    MayBeAcknowledged,
}

impl DamageCause {
    /// A failed read or listing.
    #[must_use]
    pub fn unreadable(error: &io::Error) -> Self {
        Self::Unreadable { error: error.to_string() }
    }

    /// Turns a fault into the error for unreadable bytes, with the operating system's message.
    pub(super) fn refused(&self, error: String) -> Self {
        if self.is_header() {
            Self::UnreadableHeader { error }
        } else if self.is_seal() {
            Self::UnreadableSeal { error }
        } else {
            Self::Unreadable { error }
        }
    }

    /// Whether the fault concerns the segment header.
    #[must_use]
    pub const fn is_header(&self) -> bool {
        matches!(self, Self::Header(_) | Self::Overwritten { .. } | Self::UnreadableHeader { .. })
    }

    /// Whether the fault concerns index or footer, or these are missing.
    #[must_use]
    pub const fn is_seal(&self) -> bool {
        matches!(self, Self::Seal | Self::NoFooter | Self::UnreadableSeal { .. })
    }

    /// Whether it is unknown if a tail may be cut. Verification calls it torn; repair leaves it.
    #[must_use]
    pub const fn is_undecided(&self) -> bool {
        matches!(self, Self::FramesBehind { .. } | Self::CopyGoesOn { .. } | Self::MayBeAcknowledged)
    }

    /// Whether a newer release wrote the data. This one must not change it.
    #[must_use]
    pub const fn is_newer(&self) -> bool {
        matches!(
            self,
            Self::Header(HeaderFault::UnknownFormat { .. })
                | Self::Frame(FrameFault::UnknownFormat { .. })
                | Self::Footer(FooterFault::UnknownFormat { .. })
                | Self::CheckpointFile(CheckpointFault::UnknownFormat { .. })
                | Self::Identity { is_newer: true, .. }
        )
    }
}

/// A segment file with a label for every byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentMap {
    /// Length of the file.
    pub len: u64,
    /// The header, if it is valid.
    pub header: Option<SegmentHeader>,
    /// The footer, if it and the index are valid.
    pub footer: Option<Footer>,
    /// The labelled ranges, in order, without gaps or overlaps.
    pub parts: Vec<Part>,
    /// Data that is missing after the end of the file. Its label is [`Label::Damage`].
    pub lacks: Option<Part>,
    /// Tag of the log that the frames belong to, if known.
    pub tag: Option<LogTag>,
    /// Next offset after the last relevant frame.
    pub end: Offset,
    /// Chain at that offset, if known.
    pub chain: Option<Chain>,
    /// Whether the frames came from a raft log. `None` if there is no frame.
    pub consensus: Option<bool>,
    /// Summary of all frames, if there is no hole between them.
    pub(crate) whole: Option<Summary>,
}

impl SegmentMap {
    /// All damaged or foreign parts, followed by the missing part.
    pub fn bad(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().filter(|part| part.label.is_bad()).chain(&self.lacks)
    }

    /// Whether nothing is damaged, foreign or missing.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.bad().next().is_none()
    }
}
