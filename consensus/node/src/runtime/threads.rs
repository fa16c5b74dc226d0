//! The threads of a node, and the queues between them. Separate threads keep a slow disk from delaying the
//! raft core. The comment of the runtime (`super`) has a picture.
//!
//! | file | content |
//! |---|---|
//! | `inbox`, `raft_thread`, `deferred` | the queue of the raft core, and the executor of its effects |
//! | `bundler` | small appends that wait together share an entry |
//! | `writer_queue`, `writer` | write the raft log and the votes |
//! | `apply_queue`, `apply_thread` | apply committed entries to logs and catalogue |
//! | `pool` | the threads with which apply works on several raft groups at once |
//! | `checkpoint_pace`, `checkpointer` | when a group takes a checkpoint; writing it |
//! | `log_reader` | reads old entries for lagging followers |
//! | `combining_queue`, `locks` | a queue whose producers do the work themselves |
//! | `waiters` | callers that wait for the result of a proposal |
//! | `published` | publishes what the threads know |
//! | `retries` | errors of apply that stay in the health report until the restarted replica has got past them |

pub(super) mod apply_queue;
pub(super) mod apply_thread;
pub(super) mod bundler;
pub(super) mod checkpoint_pace;
pub(super) mod checkpointer;
pub(super) mod combining_queue;
pub(super) mod deferred;
pub(super) mod inbox;
mod locks;
pub(super) mod log_reader;
pub(super) mod pool;
pub(super) mod published;
pub(super) mod raft_thread;
mod retries;
pub(super) mod waiters;
pub(super) mod writer;
pub(super) mod writer_queue;
