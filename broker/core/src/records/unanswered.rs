//! A producer that takes no answers (`acks=0`) never learns that a batch was refused, so it cannot retry. The
//! node retries for it.
//!
//! 1. The batch waits for space in the node's queue of appends before its proposal (`super::budget`). The
//!    raft core may still be busy, because followers and administrators use its memory too.
//! 2. The node proposes the batch again while the core is busy, and for up to 10 s while the raft group is
//!    not ready. Only then does the node propose the next batch of the connection, so no batch overtakes
//!    another. The node does not wait for the commit.
//! 3. While the encryption key of the log changes, the replicas may still refuse the batch when they apply
//!    it. In that case the node does wait for the outcome.
//! 4. If another node leads, the front-end may forward the batch there.
//!
//! The node repeats a batch only after an error that says that nothing was appended. So no record is stored
//! twice.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::protocol::{Answer, Condition, Request};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::LogId;
use tidelog_wire::keys::KeyId;

use super::Records;
use super::produce::{AcknowledgedBatch, Append};
use crate::effects::{BoxedFuture, Effects};
use crate::error::BrokerError;
use crate::forwarding::is_worth_repeating;
use crate::place;

/// Pause before a batch is proposed again.
const PAUSE: Duration = Duration::from_millis(10);
/// A node that has just started is ready within this time, and an election has ended.
const NOT_READY_MAX: Duration = Duration::from_secs(10);

/// The key that a log demands before the proposal of a batch.
#[derive(Clone, Copy)]
pub(super) struct AppliedKey {
    log: LogId,
    key: Option<KeyId>,
}

impl AppliedKey {
    /// `None` while an entry of an earlier leader may still change the key.
    pub(super) fn of(node: &NodeHandle, &Append { log, group, .. }: &Append) -> Option<Self> {
        let serves = group.and_then(|group| node.status(group)).is_some_and(|status| status.serves);
        (serves || node.keyring().master_keys().is_empty())
            .then(|| Self { log, key: node.readers().log_key(log).map(|mark| mark.key) })
    }

    /// Ask after the core has taken the batch. A leader gives a log only the key in its catalogue. If the
    /// catalogue still has this key, no change of the key precedes the batch.
    pub(super) fn is_newest(self, node: &NodeHandle) -> bool {
        node.catalogue().current_key(self.log.generation) == self.key
    }
}

/// Calls `propose` until the raft core has taken the batch, or has refused it for good. Returns the outcome to come.
/// `barrier` waits until the core has decided that, and returns false if it cannot tell, or if apply may refuse the key.
pub(super) async fn append<T: Send + 'static, F: Future<Output = bool>>(
    effects: &Effects,
    mut propose: impl FnMut() -> BoxedFuture<Result<T, BrokerError>>,
    mut barrier: impl FnMut() -> F,
) -> BoxedFuture<Result<T, BrokerError>> {
    let ready_by = effects.after(NOT_READY_MAX);
    loop {
        let mut outcome = propose();
        let known = if barrier().await {
            // Otherwise tokio could hide a refusal, to give other tasks a turn.
            tokio::task::unconstrained(&mut outcome).now_or_never()
        } else {
            Some(outcome.as_mut().await)
        };

        match known {
            None => return outcome,
            Some(Err(BrokerError::Propose(ProposeError::Busy { .. }))) => {}
            Some(Err(BrokerError::Propose(ProposeError::NotReady { .. })))
                if !effects.has_passed(ready_by) => {}
            Some(result) => return Box::pin(std::future::ready(result)),
        }
        effects.sleep(PAUSE).await;
    }
}

/// Waits while one of the `logs` is between the plan of its split and the first leader of the child.
pub(super) async fn await_splits(records: Records<'_>, logs: Vec<LogId>) {
    let is_moving = |catalogue: &Catalogue, log: &LogId| {
        place::group_of(catalogue, *log).is_ok_and(|group| {
            catalogue.planned_split(group).is_some_and(|plan| plan.logs.contains(log))
                || catalogue.awaits_first_leader(group)
        })
    };
    let ready_by = records.context.effects().after(NOT_READY_MAX);
    drop(
        records.context.until(ready_by, |catalogue| !logs.iter().any(|log| is_moving(catalogue, log))).await,
    );
}

/// Catches up with the catalogue, also through an election of the meta group. Returns whether it has.
pub(super) async fn catch_up_catalogue(records: Records<'_>) -> bool {
    let effects = records.context.effects();
    let ready_by = effects.after(NOT_READY_MAX);
    while !records.context.catch_up_catalogue().await {
        if effects.has_passed(ready_by) || records.context.is_stopping() {
            return false;
        }
        effects.sleep(PAUSE).await;
    }
    true
}

/// Appends `batch` on the leader of `log`, with the permissions of the client. `None` unless that has acknowledged it.
pub(super) async fn forward(records: Records<'_>, log: LogId, batch: Bytes) -> Option<AcknowledgedBatch> {
    let effects = records.context.effects();
    let ready_by = effects.after(NOT_READY_MAX);
    while !effects.has_passed(ready_by) && !records.context.is_stopping() {
        let request = Request::ProduceIf { log, condition: Condition::InHeaders };
        match records.forwarder().route(request, batch.clone()).await {
            Ok(Answer::Produced { base_offset, last_offset, chain, append_time, duplicate }) => {
                return Some(AcknowledgedBatch { base_offset, last_offset, chain, append_time, duplicate });
            }
            // `route` has paused between its attempts.
            Err(error) if is_worth_repeating(&error) => {}
            Ok(_) | Err(_) => break,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::test_node::GROUP;

    /// Regression: the node repeated a refused batch after it had proposed the next ones, and so changed their order.
    #[tokio::test(start_paused = true)]
    async fn the_next_batch_waits_until_the_core_has_taken_this_one_but_not_for_the_commit() {
        let mut refusals = vec![
            ProposeError::Busy { group: GROUP, retry_after_ms: 1 },
            ProposeError::NotReady { group: GROUP },
        ];
        let propose = || -> BoxedFuture<Result<(), BrokerError>> {
            let Some(refusal) = refusals.pop() else { return Box::pin(pending()) };
            Box::pin(ready(Err(BrokerError::Propose(refusal))))
        };
        let outcome = append(&Effects::paused(), propose, || ready(true)).await;
        assert!(refusals.is_empty());
        assert_eq!(outcome.now_or_never(), None);
    }
}
