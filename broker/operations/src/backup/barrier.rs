//! The *barrier* of a backup finds a consistent point of all raft groups that have logs.
//!
//! If each raft group saved its state at a time of its own, a backup could have only a part of a transaction.
//! It could also have a consumer's offset without the results that the consumer had written before. So all
//! raft groups finish each of these steps before any raft group begins the next step:
//!
//! 1. They delay all commits of transactions. This is the *hold*.
//! 2. They copy their state. A restore takes the positions of readers from this copy: cursors, offsets of
//!    consumer groups, and queues of share groups.
//! 3. They copy their state again. A restore takes the logs from this copy.
//! 4. They let commits continue.
//!
//! A reader moves its position only after its results are acknowledged. So the second copies have the results
//! for every position in the first copies, however late a request arrives.
//!
//! The barrier counts only if every hold has lasted from before the first copy until after the last copy. So
//! no transaction commits between the copy of its offsets and the copy of its records.
//!
//! Not here: what a hold does (`tidelog_broker`), and saving the copies.

use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_messages::protocol::{BarrierStep, HOLD_MAX, NodeState, RequestError, typed};
use tidelog_node::runtime::Executor;
use tidelog_state::versions::TRANSACTIONS_VERSION;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use super::{Barrier, Entries, GROUPS_AT_ONCE, PAUSE, stalled};
use crate::client::{AdminClient, is_transient};
use crate::concurrently::each;
use crate::error::{OperationError, Result};

/// The answer of a raft group to a step. If it has copied its state, the last entry of that copy.
type StepResult = Result<Option<(Term, RaftIndex)>, RequestError>;

/// Whether every node supports transactions. Until then there are none, and no raft group can apply a hold.
pub(super) async fn is_needed(client: &AdminClient) -> Result<bool> {
    let nodes = client.call(typed::cluster()).await?.nodes;
    Ok(nodes
        .iter()
        .all(|node| node.state == NodeState::Removed || node.apply_version >= TRANSACTIONS_VERSION))
}

/// Waits at most `limit` until all `groups` answer.
pub(super) async fn probe(client: &AdminClient, groups: &[GroupId], limit: Duration) -> Result<()> {
    let deadline = client.now() + limit;
    let probe = |group| async move {
        let mut cause = "no leader has answered".to_owned();
        while client.now() < deadline {
            let left = deadline.saturating_sub(client.now());
            match client
                .executor
                .timeout(left, client.call(typed::barrier(0, group, BarrierStep::Probe)))
                .await
            {
                Ok(Err(error)) if is_transient(&error) => {
                    cause = error.to_string();
                    client.sleep(PAUSE).await;
                }
                Ok(answer) => return answer.map(drop).map_err(OperationError::from),
                Err(_) => {}
            }
        }
        Err(stalled(group, limit, &cause))
    };
    each(groups.iter().copied(), GROUPS_AT_ONCE, probe).await.map(drop)
}

/// Makes a barrier. The token of the ends is that of the backup. After an error, another attempt with new tokens may
/// succeed.
pub(super) async fn make(
    client: &AdminClient,
    tokens: &Barrier<u64>,
    groups: &[GroupId],
) -> Result<Barrier<Entries>, String> {
    let ask = |token: u64, group: GroupId, step: BarrierStep| client.call(typed::barrier(token, group, step));
    take_steps(client.executor.as_ref(), &ask, tokens, groups).await
}

async fn take_steps<F: Future<Output = StepResult>>(
    executor: &dyn Executor,
    ask: &impl Fn(u64, GroupId, BarrierStep) -> F,
    tokens: &Barrier<u64>,
    groups: &[GroupId],
) -> Result<Barrier<Entries>, String> {
    let token = tokens.ends;
    let late = |_| format!("the groups have not answered within {} s", HOLD_MAX.as_secs());
    let noted = async {
        in_all(ask, token, groups, BarrierStep::Hold).await?;
        let positions = in_all(ask, tokens.positions, groups, BarrierStep::Note).await?;
        if seeded!(ReleaseBeforeEnds) {
            in_all(ask, token, groups, BarrierStep::Release).await?;
        }

        let ends = in_all(ask, token, groups, BarrierStep::Note).await?;
        Ok::<_, String>(Barrier { positions, ends })
    };

    // This time begins before every hold. So it also excludes a hold that ended, and that a late request began again.
    let noted = executor.timeout(HOLD_MAX, noted).await.map_err(late).and_then(|noted| noted);
    let released = executor.timeout(HOLD_MAX, in_all(ask, token, groups, BarrierStep::Release)).await;
    let noted = noted?;
    if !seeded!(ReleaseBeforeEnds) {
        released.map_err(late)??;
    }
    Ok(noted)
}

/// Takes a step in all raft groups, also if some fail.
async fn in_all<F: Future<Output = StepResult>>(
    ask: &impl Fn(u64, GroupId, BarrierStep) -> F,
    token: u64,
    groups: &[GroupId],
    step: BarrierStep,
) -> Result<Entries, String> {
    let take = |group| {
        let answer = ask(token, group, step);
        async move { Ok::<_, String>((group, answer.await)) }
    };
    let mut entries = Entries::new();
    for (group, answer) in each(groups.iter().copied(), GROUPS_AT_ONCE, take).await? {
        let noted = answer.map_err(|error| format!("raft group {group}: {error}"))?;
        entries.extend(noted.map(|(term, index)| (group, term, index)));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use tidelog_node::runtime::TokioExecutor;
    use tokio::time::Instant;

    use super::*;

    /// Regression: each raft group noted its readers and its log ends at a moment of its own. The group behind a slow
    /// link had accepted jobs, and the other one lacked their results.
    #[tokio::test]
    async fn no_group_notes_its_log_ends_before_the_slowest_has_noted_its_readers() {
        let begun = Instant::now();
        // Each group applies one entry in a millisecond.
        let ask = |_: u64, group: GroupId, _: BarrierStep| async move {
            tokio::time::sleep(Duration::from_millis(if group == GroupId(2) { 30 } else { 1 })).await;
            StepResult::Ok(Some((Term(1), RaftIndex(begun.elapsed().as_millis().try_into().unwrap()))))
        };
        let executor = TokioExecutor::current();
        let tokens = Barrier { positions: 1, ends: 2 };
        let barrier = take_steps(&executor, &ask, &tokens, &[GroupId(1), GroupId(2)]).await.unwrap();
        let last_position = barrier.positions.iter().map(|(.., index)| *index).max().unwrap();
        let first_end = barrier.ends.iter().map(|(.., index)| *index).min().unwrap();
        assert!(last_position <= first_end, "{barrier:?}");
    }
}
