//! Writing a log: appends, sealing (completing a full segment), syncs, and trims (raising the log start).

pub(crate) mod ahead;
pub(crate) mod buffer;
pub(crate) mod plan;
pub(crate) mod replay;
mod seal;
pub(crate) mod sync;
pub(crate) mod writer;
