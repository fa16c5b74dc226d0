//! Channels (Kafka's topics): their generations, settings and partitions. A *generation* is the number of one
//! channel. A channel that is created again under the same name gets a higher number. The catalogue (the
//! cluster's metadata) stores them.
//!
//! The logs of a channel are in several data groups (the raft groups with logs), and no entry can change two
//! raft groups. So a creation or a deletion takes three steps:
//! 1. A command creates or deletes the channel in the catalogue. That only records what should happen.
//! 2. The leaders of the data groups open or close its logs, and report that to the catalogue.
//! 3. After the last report the channel takes records, or its name is free again.
//!
//! Each step can be repeated, so a new leader continues where the old leader stopped.
//!
//! | file | content |
//! |---|---|
//! | `command`, `refusal` | the parts of the commands; why a name is refused |
//! | `channel` | the state of one channel |
//! | `generations` | creation, deletion, and reports about logs |
//! | `reconcile` | the commands of step 2 |
//! | `changes` | settings and more partitions for a channel |
//! | [`settings`], `defaults` | the table of settings; default settings for a name prefix |
//! | `ends`, `recent_ends` | where the next generation of a name continues |
//! | `replicas` | the number of replicas, and its changes |
//! | `spread` | chooses the raft groups for new partitions |
//!
//! Not here: the records of a channel ([`crate::logs`]).

mod changes;
mod channel;
mod command;
mod defaults;
mod ends;
mod generations;
mod recent_ends;
mod reconcile;
mod refusal;
mod replicas;
pub mod settings;
mod spread;
#[cfg(test)]
mod tests;

pub use channel::{Channel, ChannelEvent, ChannelState, PARTITIONS_PER_CHANNEL_MAX, check_name};
pub use command::{ChannelChange, ChannelStart, NewChannel};
pub use defaults::DEFAULTS_MAX;
pub(crate) use defaults::check_prefix;
pub use ends::{CURSORS_CONTINUED_MAX, ClosedLogs, Ends, LogBeginning, LogEnd};
pub(crate) use generations::{ALL_CHANNELS_MAX, EndedGeneration};
pub use generations::{
    ALL_PARTITIONS_MAX, AUTO_COPIES, CHANNELS_MAX, ENDED_GENERATIONS_MAX, PARTITIONS_MAX, REPLICAS_MAX,
    START_OFFSET_MAX,
};
pub(crate) use recent_ends::RecentEnds;
pub use reconcile::{GroupProgress, reconcile};
pub use refusal::NameProblem;
