//! Requests of clients and responses of nodes: the part of the native protocol that the checkers
//! need.

use bytes::Bytes;
use tidelog_consensus::apply::catalogue::channel::ChannelState;
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::MetaCommand;
use tidelog_consensus::outcome::Outcome;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, ProducerId};

/// Identifies a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub usize);

/// A request of a client.
#[derive(Clone, Debug)]
pub enum Request {
    /// Look up the channel with this name.
    Lookup {
        /// The name.
        name: String,
    },
    /// Append a batch.
    Produce {
        /// The log.
        log: LogId,
        /// The group of the log.
        group: GroupId,
        /// The batch.
        batch: Bytes,
        /// Its producer, if the log does not know it and this is its oldest batch.
        resuming: Option<ProducerId>,
    },
    /// Change the catalogue.
    Change(MetaCommand),
    /// Raise the start of a log.
    Trim {
        /// The log.
        log: LogId,
        /// The group of the log.
        group: GroupId,
        /// The new start.
        start: Offset,
    },
    /// Set or delete a cursor.
    Cursor {
        /// The log.
        log: LogId,
        /// The group of the log.
        group: GroupId,
        /// The name of the cursor.
        name: String,
        /// The new offset. `None` deletes the cursor.
        place: Option<Offset>,
    },
    /// Read the records that this node has.
    Fetch {
        /// The log.
        log: LogId,
        /// The first offset to read.
        from: Offset,
    },
    /// Linearizable read: includes everything that was acknowledged before.
    FetchCurrent {
        /// The log.
        log: LogId,
        /// The group of the log.
        group: GroupId,
        /// The first offset to read.
        from: Offset,
    },
}

/// A response of a node.
#[derive(Clone, Debug)]
pub enum Response {
    /// The current generation of the channel name.
    Channel {
        /// The generation.
        generation: Generation,
        /// The state of the channel.
        state: ChannelState,
        /// The group of each partition's log.
        groups: Vec<GroupId>,
    },
    /// This node knows no channel with this name.
    NoChannel,
    /// The outcome of the applied command.
    Done(Outcome),
    /// The command was not applied, or the outcome is unknown.
    Failed(ProposeError),
    /// The records that were read.
    Read {
        /// The oldest offset in the log.
        start: Offset,
        /// One past the last readable offset.
        end: Offset,
        /// The offset at which the read started.
        from: Offset,
        /// The batches, one after the other.
        batches: Vec<Bytes>,
    },
    /// The log is not open on this node.
    NoLog,
}
