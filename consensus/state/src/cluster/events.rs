//! Events: what happened in the cluster, and who caused it. The catalogue stores them.
//!
//! | file | content |
//! |---|---|
//! | `command` | the notes of nodes, and the cause of a change |
//! | `notes`, `audit` | a note becomes an event; so does a change with a cause |
//! | `list` | the list of events |
//! | `losses`, `drills` | lost records until an operator acknowledges them; failed restore drills |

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
