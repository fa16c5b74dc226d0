//! Waits for a rare event, without a cost for each request of the task.
//!
//! A task polls all its futures whenever one of them wakes it. So the event gets a waker of its own, which sets a flag.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

struct Flag {
    is_set: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// The output of `event`, which is polled only after its own wake-up.
pub fn seldom<F: Future>(event: F) -> impl Future<Output = F::Output> {
    let flag = Arc::new(Flag { is_set: AtomicBool::new(true), task: AtomicWaker::new() });
    let mut event = Box::pin(event);
    poll_fn(move |context| {
        // In this order, so that a wake-up in between is not lost.
        flag.task.register(context.waker());
        if !flag.is_set.swap(false, Ordering::Acquire) {
            return Poll::Pending;
        }
        event.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&flag))))
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::{Pin, pin};

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn an_event_is_polled_once_and_then_only_after_it_has_happened() {
        let (sender, mut receiver) = oneshot::channel();
        let polls = Cell::new(0);
        let mut event = pin!(seldom(poll_fn(|context| {
            polls.set(polls.get() + 1);
            Pin::new(&mut receiver).poll(context)
        })));
        assert!((0..10).all(|_| event.as_mut().now_or_never().is_none()));
        tokio::spawn(async move { sender.send(7) });
        assert_eq!((event.await, polls.get()), (Ok(7), 2));
    }
}
