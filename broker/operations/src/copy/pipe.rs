//! A bounded pipe from the thread that reads a file to the async task that sends its batches to the cluster.
//!
//! The thread blocks while the pipe is full, so a fast disk cannot fill the memory.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender, TryRecvError};
use std::task::Poll;

use futures_util::task::AtomicWaker;

use super::{Step, WINDOW};

/// The thread's end of the pipe.
pub(crate) struct Sender {
    steps: SyncSender<Step>,
    /// Dropped after `steps`, so the woken task sees that the pipe is closed.
    waker: WakeOnDrop,
}

struct WakeOnDrop(Arc<AtomicWaker>);

/// The task's end of the pipe.
pub(crate) struct Receiver {
    steps: mpsc::Receiver<Step>,
    waker: Arc<AtomicWaker>,
}

pub(crate) fn with_capacity(steps: usize) -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::sync_channel(steps);
    let waker = Arc::default();
    (Sender { steps: sender, waker: WakeOnDrop(Arc::clone(&waker)) }, Receiver { steps: receiver, waker })
}

impl Sender {
    /// Returns `false` if the receiver has ended. It does so after a failure, which it reports.
    pub(crate) fn send(&self, step: Step) -> bool {
        let is_sent = self.steps.send(step).is_ok();
        self.waker.0.wake();
        is_sent
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl Receiver {
    /// Waits for 1 to [`WINDOW`] steps. `None` after the last one.
    pub(crate) async fn next_window(&mut self) -> Option<Vec<Step>> {
        let Self { steps, waker } = self;
        poll_fn(move |context| {
            waker.register(context.waker());
            match steps.try_recv() {
                Ok(first) => {
                    Poll::Ready(Some([first].into_iter().chain(steps.try_iter()).take(WINDOW).collect()))
                }
                Err(TryRecvError::Empty) => Poll::Pending,
                Err(TryRecvError::Disconnected) => Poll::Ready(None),
            }
        })
        .await
    }
}
