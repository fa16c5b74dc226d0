//! Asks the leaders of logs with letters where compaction may have left gaps.
//!
//! 1. The timer collects the logs whose letters are the only copies of jobs, or will be after `retention.finished`.
//! 2. It asks for each log without a current answer: at first, and after each change of its channel.
//! 3. It asks again now and then, because the local start rises, and a goal may be committed just after such a change.
//!
//! Not here: keeping the answers ([`NodeHandle::letter_gaps`]), and reading the letters among the gaps (`super::compacted`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tidelog_wire::protocol::{Answer, LetterGaps, QueueAnswer, QueueRequest, Request};
use tokio::sync::Mutex;

use super::lost::with_dead_letters;
use crate::effects::Deadline;
use crate::error::BrokerError;
use crate::place::read_barrier;
use crate::queues::{QueueLocation, WorkQueues};

/// The time between two questions about one log. Each one wakes its raft group.
const REFRESH: Duration = Duration::from_secs(60);

/// Asks for the queues of the `led` groups, unless the last questions still have the `turn`. That has the next refresh.
pub(in crate::queues) fn ask_leaders(
    queues: WorkQueues<'_>,
    handle: &NodeHandle,
    led: &BTreeSet<GroupId>,
    turn: &Arc<Mutex<Deadline>>,
) {
    let Ok(mut refresh) = Arc::clone(turn).try_lock_owned() else { return };
    let (catalogue, effects) = (handle.catalogue(), queues.context.effects());
    let mut logs = needed(handle, &catalogue, led);
    handle.retain_letter_gaps(&logs);
    if effects.has_passed(*refresh) {
        *refresh = effects.after(REFRESH);
    } else {
        logs.retain(|log| handle.letter_gaps(&catalogue, *log).is_none());
    }
    if logs.is_empty() {
        return;
    }
    let (cluster, handle) = (Arc::clone(&queues.shared.cluster), handle.clone());
    effects.executor.spawn(Box::pin(async move {
        for log in logs {
            let answer = cluster.call(Request::Queues(QueueRequest::LetterGaps { log }), Bytes::new()).await;
            if let Ok(Answer::Queues(QueueAnswer::LetterGaps(gaps))) = answer {
                handle.note_letter_gaps(log, gaps, Arc::clone(&catalogue));
            }
        }
        drop(refresh);
    }));
}

fn needed(handle: &NodeHandle, catalogue: &Catalogue, led: &BTreeSet<GroupId>) -> BTreeSet<LogId> {
    let mut logs = BTreeSet::new();
    for QueueLocation { key, group } in with_dead_letters(handle, led) {
        let (Some(channel), Some(start), Some(stored)) = (
            catalogue.channel_of(key.log.generation),
            handle.log_start(key.log),
            handle.readers().queues(group),
        ) else {
            continue;
        };
        let end = if catalogue.settings(channel).removes_finished() { Offset(u64::MAX) } else { start };
        stored.read(|queues| {
            let dead = queues.all().get(&key).into_iter().flat_map(|queue| queue.dead_letters.range(..end));
            logs.extend(dead.filter_map(|(_, dead)| Some(dead.letter?.0)));
        });
    }
    logs.retain(|log| catalogue.channel_of(log.generation).is_some_and(Channel::is_live));
    logs
}

impl WorkQueues<'_> {
    /// Answers [`QueueRequest::LetterGaps`], with each goal that was committed before.
    pub(in crate::queues) async fn letter_gaps(self, log: LogId) -> Result<LetterGaps, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        read_barrier(handle, self.context.led_group(handle, log)?, self.context.limits().request).await?;
        let found = handle.reader(log).zip(handle.compaction_goal(log));
        let (reader, goal) = found.ok_or_else(|| BrokerError::NotReady { what: format!("log {log}") })?;
        Ok(LetterGaps { compacted_to: goal.keys, local_start: reader.start() })
    }
}
