//! Dead letters.
//!
//! | file | contents |
//! |---|---|
//! | `writing`, `notices` | how a queue writes letters; what they contain |
//! | `operations` | how operators list, retry and discard them |
//! | `reports` | how the report of a worker is encrypted until its letter is written |
//! | `copies` | how a retried record comes from its letter |
//! | `gaps` | how a node learns which letters still exist |
//! | `lost` | how a queue learns that the only copy of a job is gone |

pub(super) mod copies;
pub(super) mod gaps;
pub(super) mod lost;
pub(super) mod notices;
mod operations;
pub(super) mod reports;
pub(super) mod writing;
