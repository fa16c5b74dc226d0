//! Checkers of the raft logs and members of raft groups: the properties that Raft guarantees, and what a
//! replica must know before it votes or is deleted.

pub(crate) mod amnesia;
pub(crate) mod election_safety;
pub(crate) mod leader_append_only;
pub(crate) mod leader_completeness;
pub(crate) mod log_matching;
pub(crate) mod raft_logs;
pub(crate) mod safe_removal;
pub(crate) mod state_machine_safety;
