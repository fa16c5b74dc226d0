//! Channels: their generations, settings and partitions. The catalogue stores them.
//!
//! 1. A command creates or deletes a channel in the catalogue. That is only the intent.
//! 2. The leaders of the data groups open or close its logs, and report that to the catalogue.
//! 3. After the last report the channel takes records, or its name is free again.
//!
//! Each step can be repeated, so a new leader continues where the old one stopped.
//!
//! | file | content |
//! |---|---|
//! | `command`, `refusal` | the parts of the commands; why a name is refused |
//! | `channel` | the state of one channel |
//! | `generations` | creation, deletion, and reports about logs |
//! | `reconcile` | the commands of step 2 |
//! | `changes` | settings and more partitions for a channel |
//! | [`settings`], `defaults` | the table of settings; those of all channels whose names begin alike |
//! | `ends`, `recent_ends` | where the next generation of a name continues |
//! | `replicas` | the number of replicas, and its changes |
//! | `spread` | the groups of new partitions |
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
pub use ends::{Beginning, CURSORS_CONTINUED_MAX, ClosedLogs, Ends, LogEnd};
pub(crate) use generations::{ALL_CHANNELS_MAX, EndedGeneration};
pub use generations::{
    ALL_PARTITIONS_MAX, AUTO_COPIES, CHANNELS_MAX, ENDED_GENERATIONS_MAX, PARTITIONS_MAX, REPLICAS_MAX,
    START_OFFSET_MAX,
};
pub(crate) use recent_ends::RecentEnds;
pub use reconcile::{GroupProgress, reconcile};
pub use refusal::NameProblem;
