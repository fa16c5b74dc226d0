//! The mutex for all state that no task locks across an `await`.

use std::sync::{MutexGuard, PoisonError};

/// A [`std::sync::Mutex`] that stays usable after a panic, so that one request cannot make all later ones fail.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
