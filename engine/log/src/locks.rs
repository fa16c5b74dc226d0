//! The locks, atomics and threads of the engine. Normally they are those of the standard library.
//!
//! A race between threads shows up only in rare orders, which ordinary tests miss. So the cargo feature
//! `interleave` replaces these types by those of the crate shuttle. Its scheduler decides at every lock and
//! atomic which thread runs next. A test then repeats the same race in many orders, and a failing order can
//! be replayed (`cargo xtask interleavings`). Such a build works only inside shuttle, so a server never
//! enables the feature.
//!
//! All state that engine threads share must use this module, since the scheduler cannot see other locks.
//! `Arc`, `Weak` and `OnceLock` are always the standard library's, so the initializer of a `OnceLock` must
//! not take a lock.
//!
//! A poisoned lock is used like any other. The engine changes the guarded state only after everything that
//! can fail, so a panic elsewhere leaves it consistent. The writer of a `BatchLog` is the exception: a panic
//! may leave it half changed, so the log then refuses all appends.

#[cfg(feature = "interleave")]
use shuttle as provider;
#[cfg(not(feature = "interleave"))]
use std as provider;

pub(crate) use provider::sync::{Condvar, Mutex, MutexGuard, RwLock, atomic};
pub(crate) use provider::thread::{Scope, scope};
pub(crate) use std::sync::{Arc, OnceLock, PoisonError, TryLockError, Weak};

/// Locks `mutex`, also if it is poisoned.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a scoped thread. Fails if the operating system cannot create one.
#[cfg(not(feature = "interleave"))]
pub(crate) fn spawn_in<'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: String,
    work: impl FnOnce() + Send + 'scope,
) -> std::io::Result<()> {
    std::thread::Builder::new().name(name).spawn_scoped(scope, work).map(drop)
}

/// Starts a scoped thread of the shuttle scheduler. These have no names, and creating one never
/// fails.
#[cfg(feature = "interleave")]
pub(crate) fn spawn_in<'scope>(
    scope: &'scope Scope<'scope, '_>,
    _name: String,
    work: impl FnOnce() + Send + 'scope,
) -> std::io::Result<()> {
    drop(scope.spawn(work));
    Ok(())
}
