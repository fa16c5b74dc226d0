//! The node retries for a client that takes no answers.
//!
//! 1. Such a batch waits for space before its proposal (`super::shares`). The raft core may still be busy, because
//!    followers and administrators use its memory too.
//! 2. The node then proposes the batch again, until the core takes it or refuses it for another reason. A busy core has
//!    appended nothing, so no record is stored twice.
//! 3. The next request of the connection waits for all earlier ones. So only batches that were proposed already can overtake.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tokio::sync::RwLock;

use crate::{BrokerError, Effects, Later};

/// Pause before a batch is proposed again.
const PAUSE: Duration = Duration::from_millis(10);
/// A node that has just started is ready within this time. Otherwise the client must try another one.
const NOT_READY_MAX: Duration = Duration::from_secs(10);

/// The batches of one connection that get no answer.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    /// Each batch without an outcome is a reader.
    unfinished: Arc<RwLock<()>>,
    was_refused: Arc<AtomicBool>,
}

impl Unanswered {
    /// Completes when the next request may begin.
    pub(super) async fn turn(&self) {
        if self.was_refused.load(Ordering::Relaxed) {
            let _all_finished = self.unfinished.write().await;
            self.was_refused.store(false, Ordering::Relaxed);
        }
    }

    /// Calls `propose`. The returned future calls it again for as long as the node is busy.
    pub(super) async fn append<T: Send + 'static>(
        &self,
        effects: Effects,
        mut propose: impl FnMut() -> Later<Result<T, BrokerError>> + Send + 'static,
    ) -> Later<Result<T, BrokerError>> {
        let unfinished = Arc::clone(&self.unfinished).read_owned().await;
        let (first, was_refused) = (propose(), Arc::clone(&self.was_refused));
        Box::pin(async move {
            let (mut result, ready_by) = (first.await, effects.after(NOT_READY_MAX));
            while matches!(result, Err(BrokerError::Propose(ProposeError::Busy { .. })))
                || matches!(result, Err(BrokerError::Propose(ProposeError::NotReady { .. })))
                    && !effects.has_passed(ready_by)
            {
                was_refused.store(true, Ordering::Relaxed);
                effects.sleep(PAUSE).await;
                result = propose().await;
            }
            drop(unfinished);
            result
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::test_node::GROUP;

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_repeated_while_the_core_is_busy_and_the_next_request_waits_for_it() {
        let busy = || Err(ProposeError::Busy { group: GROUP, retry_after_ms: 1 }.into());
        let (unanswered, mut results) = (
            Unanswered::default(),
            [busy(), Err(ProposeError::NotReady { group: GROUP }.into()), Ok(7)].into_iter(),
        );
        let propose = move || std::future::ready(results.next().unwrap()).boxed();
        let mut appended = unanswered.append(Effects::paused(), propose).await;
        assert_eq!(unanswered.turn().now_or_never(), Some(()));
        assert_eq!((&mut appended).now_or_never(), None);
        assert_eq!(unanswered.turn().now_or_never(), None);
        assert_eq!(appended.await, Ok(7));
        assert_eq!(unanswered.turn().now_or_never(), Some(()));
    }
}
