//! When a work queue gives a record up, it writes a *dead letter* to another channel. That letter may be the
//! only copy of the record, but the dead-letter channel can lose letters too, and may have its leader on
//! another node. So this node asks the leaders of the letters' logs which letters still exist.
//!
//! 1. The node's timer for queues collects the letters that may be the only copies of their records. That
//!    includes the letters of records that the setting `retention.finished` will remove.
//! 2. The leader of each dead-letter log names the offsets that may have gaps: the offsets that it has
//!    compacted, or copied from another log.
//! 3. The leader reads each letter among these offsets once, and again after a further compaction.
//! 4. The timer repeats the question after each change of the channel, and every 10 s.
//!
//! The leader asks a majority to confirm an answer only if the answer is new. So a repeated question wakes no
//! idle raft group.
//!
//! Not here: what the answers mean for retention ([`NodeHandle::first_without_copy`]), and for a queue (`super::lost`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{DEAD_LETTERS_PER_REQUEST_MAX, Isolation, LetterGaps, QueueAnswer, typed};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::goal_sum;
use tidelog_wire::ids::{GroupId, LeaderEpoch, LogId, Offset};
use tokio::sync::Mutex;

use super::lost::{read_exposed, with_dead_letters};
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};
use crate::place::log_barrier;
use crate::queues::WorkQueues;
use crate::queues::pages::Pages;

/// The time between two questions about a log, if nothing is unknown.
const REFRESH: Duration = Duration::from_secs(10);
/// A leader begins no further read for one answer after this time.
const READ_TIME: Duration = Duration::from_millis(200);

/// Asks for the queues of the `led` raft groups, unless the last questions still have the `turn`. The `turn`
/// holds the time of the next refresh.
pub(in crate::queues) fn ask_leaders(
    queues: WorkQueues<'_>,
    handle: &NodeHandle,
    led: &BTreeSet<GroupId>,
    turn: &Arc<Mutex<Deadline>>,
) {
    let Ok(mut refresh) = Arc::clone(turn).try_lock_owned() else { return };
    let catalogue = handle.catalogue();
    let effects = queues.context.effects();
    let mut logs = unread_letters(handle, &catalogue, led);
    handle.retain_checked_letters(|log| logs.contains_key(log));

    if effects.has_passed(*refresh) {
        *refresh = effects.after(REFRESH);
    } else {
        logs.retain(|log, unread| !unread.is_empty() || handle.checked_letters(&catalogue, *log).is_none());
    }
    if logs.is_empty() {
        return;
    }

    let cluster = Arc::clone(&queues.shared.cluster);
    let handle = handle.clone();
    effects.executor.spawn(Box::pin(async move {
        for (log, mut offsets) in logs {
            // The newest ones first, so that a failed archive holds no others back.
            offsets.sort_unstable_by_key(|offset| Reverse(*offset));
            offsets.truncate(DEAD_LETTERS_PER_REQUEST_MAX);
            let known = handle.checked_letters(&catalogue, log).map(|checked| checked.gaps);
            let request = typed::check_letters(log, known, offsets.clone());
            if let Ok((gaps, exist)) = request.call(|request, payload| cluster.call(request, payload)).await {
                let read = offsets.into_iter().zip(exist).collect();
                handle.note_checked_letters(Arc::clone(&catalogue), log, gaps, read);
            }
        }
        drop(refresh);
    }));
}

/// The logs to ask about, each with the letters that its leader should read now.
fn unread_letters(
    handle: &NodeHandle,
    catalogue: &Catalogue,
    led: &BTreeSet<GroupId>,
) -> BTreeMap<LogId, Vec<Offset>> {
    let mut logs = BTreeMap::new();
    for place in with_dead_letters(handle, led) {
        let needs_copies = catalogue.needs_copies(place.key);
        read_exposed(handle, place, |queue, end| {
            let needed = queue.dead_letters.iter().take_while(|(offset, _)| needs_copies || **offset < end);
            for (log, offset) in needed.filter_map(|(_, dead)| dead.copy()) {
                let (checked, unread) =
                    logs.entry(log).or_insert_with(|| (handle.checked_letters(catalogue, log), Vec::new()));
                let is_due = checked
                    .as_ref()
                    .is_some_and(|checked| checked.gaps.reached.is_some() && checked.has(offset).is_none());
                unread.extend(is_due.then_some(offset));
            }
        });
    }

    logs.retain(|log, _| catalogue.channel_of(log.generation).is_some_and(Channel::is_live));
    logs.into_iter().map(|(log, (_, unread))| (log, unread)).collect()
}

impl WorkQueues<'_> {
    /// Answers `QueueRequest::CheckLetters`. A failed read ends the list.
    pub(in crate::queues) async fn check_letters(
        self,
        log: LogId,
        known: Option<LetterGaps>,
        offsets: Vec<Offset>,
    ) -> Result<QueueAnswer, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        let effects = self.context.effects();
        let group = self.context.led_group(handle, log)?;
        if known.is_none() || known != gaps_of(handle, log) {
            log_barrier(handle, group, log, self.context.limits().request).await?;
        }

        let gaps = gaps_of(handle, log).ok_or_else(|| not_ready!("{log:#}"))?;
        let mut pages = Pages::new(log, Isolation::Uncommitted);
        let mut exist = Vec::new();
        let deadline = effects.after(READ_TIME);
        for offset in offsets {
            if gaps.reached.is_none() || effects.has_passed(deadline) {
                break;
            }

            let Ok(letter) = pages.decoded(self, offset).await else { break };
            exist.push(letter.is_some());
        }
        Ok(QueueAnswer::CheckedLetters(gaps, exist))
    }
}

fn gaps_of(handle: &NodeHandle, log: LogId) -> Option<LetterGaps> {
    let reader = handle.reader(log)?;
    let goal = handle.compaction_goal(log)?;
    let log_start = handle.log_start(log)?;
    // Only copied records have epoch 0.
    let is_copy = reader.epoch_at(log_start) == Some(LeaderEpoch::ZERO);
    let copied_to = if is_copy { reader.epoch_end(LeaderEpoch::ZERO).1 } else { Offset::ZERO };

    // Segments that have left the node never change.
    let has_reached = reader.compacted().has_reached(goal) || goal.keys <= reader.start();
    Some(LetterGaps {
        log_start,
        end: goal.keys.max(copied_to),
        reached: has_reached.then(|| goal_sum(goal)),
    })
}
