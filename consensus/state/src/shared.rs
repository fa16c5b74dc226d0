//! State that apply changes while threads that serve clients read it.
//!
//! A read-write lock protects the value. Only apply writes, and it waits for readers, so each read must be
//! short.

use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A value that its clones share. Only apply changes it.
#[derive(Clone, Debug, Default)]
pub struct SharedState<T>(Arc<RwLock<T>>);

impl<T> SharedState<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(RwLock::new(value)))
    }

    /// Returns what `read` returns for the current value. Apply waits meanwhile, so `read` must be quick.
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.view())
    }

    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        change(&mut self.write())
    }

    pub(crate) fn view(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write()
    }
}
