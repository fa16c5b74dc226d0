//! A test must be able to control the order of threads in the combining queue. So the queue imports its locks
//! from this file, which has the locks of the standard library.
//!
//! `tests/cluster/combining_queue.rs` compiles the queue with the locks of a scheduler instead. At each lock
//! the scheduler decides which thread runs.

pub(super) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
