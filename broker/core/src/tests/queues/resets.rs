//! Resets of several queues.

use std::future::poll_fn;
use std::task::Poll;

use tidelog_messages::protocol::Retry;

use super::*;

/// Regression: a worker locked a record of the second channel while the first one was reset. The error said that nothing
/// was done.
#[tokio::test]
async fn a_reset_that_fails_after_its_first_queue_says_so() {
    let mut jobs = Jobs::start(&[]).await;
    let broker = Arc::clone(&jobs.broker);
    let first = jobs.log;
    jobs.append_plain(1).await;

    let second = create(&broker, "more", &[]).await;
    broker.queues().subscribe(NAME, "more", Vec::new()).await.unwrap();
    jobs.log = second;
    jobs.append_plain(1).await;
    // A new coordinator does not know the members for a moment.
    once_ready(async || broker.queues().reset(NAME, Vec::new()).await).await.unwrap();

    // The reset advances only while the test polls it.
    let mut reset = Box::pin(broker.queues().reset(NAME, vec![(first, Offset(1)), (second, Offset(1))]));
    poll_fn(|context| {
        if jobs.stored().progress.next == Offset(1) {
            return Poll::Ready(());
        }

        let polled = reset.as_mut().poll(context);
        assert!(polled.is_pending(), "{polled:?}");
        Poll::Pending
    })
    .await;
    assert_eq!(jobs.take(&worker(1), 1).await, [(0, 1)]);

    let reply = reset.await.unwrap_err().reply();
    assert_eq!(reply.retry, Retry::MayHaveCommitted, "{reply}");
    assert!(reply.message.starts_with("E2436") && !reply.message.contains("nothing was done"), "{reply}");
}
