//! Writing a log: appends, sealing, syncs and trims.

pub(crate) mod ahead;
pub(crate) mod buffer;
pub(crate) mod plan;
pub(crate) mod replay;
mod seal;
pub(crate) mod sync;
pub(crate) mod writer;
