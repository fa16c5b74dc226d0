//! Wakes a reader that waits for records. The reader is a sleeping thread or an async task.
//!
//! A wake-up may come before the reader sleeps, and must not be lost. It may also come late, and must not end
//! a later wait. So each wait has a number.

use std::task::Waker;
use std::time::Duration;

use crate::locks::{Condvar, Mutex, PoisonError, locked};

/// Wakes one reader. A wake after [`ReaderWaker::arm`] is never lost, even if the reader does not sleep
/// yet.
#[derive(Debug, Default)]
pub(super) struct ReaderWaker {
    state: Mutex<State>,
    woken: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Number of the present wait.
    wait: u64,
    is_woken: bool,
    task: Option<Waker>,
}

impl ReaderWaker {
    /// Begins a new wait and returns its number. `task` is woken at its end, if the reader is a
    /// task.
    pub(super) fn arm(&self, task: Option<Waker>) -> u64 {
        let mut state = locked(&self.state);
        let wait = state.wait.wrapping_add(1);
        *state = State { wait, is_woken: false, task };
        wait
    }

    /// Wakes the reader if it is still in this wait. A callback of an earlier wait may run late.
    pub(super) fn wake(&self, wait: u64) {
        self.wake_if(|present| present == wait);
    }

    /// Wakes the reader, whatever it waits for.
    pub(super) fn wake_now(&self) {
        self.wake_if(|_| true);
    }

    fn wake_if(&self, is_meant: impl FnOnce(u64) -> bool) {
        let task = {
            let mut state = locked(&self.state);
            if !is_meant(state.wait) {
                return;
            }
            state.is_woken = true;
            state.task.take()
        };
        self.woken.notify_one();
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Sleeps until the reader is woken, for `limit` at most. Returns whether it was woken.
    pub(super) fn sleep(&self, limit: Option<Duration>) -> bool {
        let mut state = locked(&self.state);
        match limit {
            None => {
                while !state.is_woken {
                    state = self.woken.wait(state).unwrap_or_else(PoisonError::into_inner);
                }
                true
            }
            Some(limit) => {
                let woken = self.woken.wait_timeout_while(state, limit, |state| !state.is_woken);
                woken.unwrap_or_else(PoisonError::into_inner).0.is_woken
            }
        }
    }
}

#[cfg(all(test, not(feature = "interleave")))]
mod tests {
    use super::*;

    /// Regression: the callback of an earlier wait ran late. `next_timeout` then returned before its
    /// time, without a record.
    #[test]
    fn a_late_wake_of_an_earlier_wait_does_nothing() {
        let wake = ReaderWaker::default();
        let earlier = wake.arm(None);
        let present = wake.arm(None);
        wake.wake(earlier);
        assert!(!wake.sleep(Some(Duration::ZERO)));
        wake.wake(present);
        assert!(wake.sleep(None));
    }
}
