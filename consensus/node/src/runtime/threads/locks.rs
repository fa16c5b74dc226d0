//! The locks of the combining queue: those of the standard library. `tests/combining_queue.rs`
//! compiles the queue with the locks of a scheduler instead. At each lock the scheduler decides
//! which thread runs.

pub(super) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
