//! Events: what happened in the cluster, and who caused it.
//!
//! Operators need this history on any node, also after restarts and failovers. So the catalogue (the
//! cluster's metadata) stores it.
//!
//! | file | content |
//! |---|---|
//! | `command` | *notes*, in which nodes report what they have seen; who asked for a change |
//! | `notes`, `audit` | makes an event from a note; makes an event from a change that somebody asked for |
//! | `list` | the list of events |
//! | `losses`, `drills` | lost records until an operator acknowledges them; failed tests of restoring from the archive |

mod audit;
mod command;
mod drills;
mod list;
mod losses;
mod mirrors;
mod notes;
#[cfg(test)]
mod tests;

pub use command::{Cause, NOTES_PER_ENTRY_MAX, Note, Sender, Topic, actor_name, listed, one_line, quoted};
pub(crate) use drills::FAILED_DRILLS_MAX;
pub use drills::FailedDrill;
pub(crate) use list::Events;
pub use list::{EVENT_BYTES_PER_KIND_MAX, EVENTS_PER_KIND_MAX};
pub(crate) use losses::Losses;
pub use losses::{LOSSES_MAX, Loss};
