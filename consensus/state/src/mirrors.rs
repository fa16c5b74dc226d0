//! Mirrors and read-only channels: who may append to a log, and what is known about its source. A *mirror*
//! keeps copies of the topics of another cluster, its *source*.
//!
//! A copy must have the same offsets as its source. So no client's record may take an offset of the source,
//! and no copy may follow a client's record. A check on the leader is not enough, because its catalogue may
//! lag.
//!
//! So each log has its own *mode*: writable, read-only or mirrored. The catalogue (the cluster's metadata)
//! says which mode a log should have, and an entry of the log's raft group sets it. Apply checks the mode for
//! each batch.
//!
//! | file | content |
//! |---|---|
//! | `catalogue` | stores the mirrors and their channels, and refuses clients' changes of these channels |
//! | `change`, `lifecycle` | the commands for a mirror, and their effects |
//! | `rules` | the permissions that a mirror has copied |
//! | `intent` | gives the mode of a channel to its logs, and reports where their copies end |
//! | `log_command`, `log_state` | the commands for logs, and what a log stores about its copy |
//! | `copies`, `frames` | appends the batches of a source, with the ends of transactions, and fills missing offsets |
//! | `log_modes` | changes the mode of a log |
//!
//! Not here: everything that talks to a source (`tidelog-mirror`).

mod catalogue;
mod change;
mod copies;
mod frames;
mod intent;
mod lifecycle;
mod log_command;
mod log_modes;
mod log_state;
#[cfg(test)]
mod log_tests;
mod rules;
#[cfg(test)]
mod tests;

pub(crate) use catalogue::Mirrors;
pub use catalogue::{LEFT_BEHIND_MAX, Link, MIRRORS_MAX, Mirror};
pub use change::{AdoptedChannel, MirrorChange, MirrorRefusal, MirroredChannel, ModeReport, PromotedChannel};
pub use frames::GAP_PRODUCER;
pub use log_command::{
    CopyNote, GAP_MAX, LogsCommand, ModeChange, ModeRefusal, SourceFetch, epoch_base_above,
};
pub use log_modes::follow_modes;
pub use log_state::{Cutover, Gaps, Halt, LogMode, MirrorMarks};
