//! Mirrors and read-only channels: who may append to a log, and what is known about its source.
//!
//! The catalogue has the intent, and each log has its own mode. Apply checks the mode of the log. So no copy follows a
//! client's record, and no client's record takes an offset of the source, whichever node lags.
//!
//! | file | content |
//! |---|---|
//! | `catalogue` | mirrors, the links of their channels, and what they forbid to clients |
//! | `change`, `lifecycle` | the commands for a mirror, and their effects |
//! | `rules` | the permissions that a mirror has copied |
//! | `intent` | brings the mode of a channel to its logs, and their ends back |
//! | `log_command`, `log_state` | the commands for logs, and the marks of a log |
//! | `copies`, `frames` | appends the batches of a source, with markers and gaps |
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
pub use log_command::{CopyNote, Fetched, GAP_MAX, LogsCommand, ModeChange, ModeRefusal, epoch_base_above};
pub use log_modes::follow_modes;
pub use log_state::{Cutover, Gaps, Halt, LogMode, MirrorMarks};
