//! A record that fails again and again must neither block its queue nor vanish. So the queue gives the record
//! up, and writes a *dead letter* about it to the dead-letter channel of the share group, if there is one. An
//! operator can retry or discard the record later.
//!
//! | file | contents |
//! |---|---|
//! | `writing`, `notices` | how a queue writes letters; what they contain |
//! | `operations` | how operators list, retry and discard dead letters |
//! | `reports` | how a worker's failure report is encrypted until the letter is written |
//! | `copies` | how a retried record is read from its letter if its own log has removed it |
//! | `gaps` | how a node learns which letters still exist |
//! | `lost` | how a queue learns that both a record and its letter are gone |

pub(super) mod copies;
pub(super) mod gaps;
pub(super) mod lost;
pub(super) mod notices;
mod operations;
pub(super) mod reports;
pub(super) mod writing;
