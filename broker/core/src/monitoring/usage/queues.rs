//! A subscription of a share group has one queue in each partition, on many nodes. An operator wants their
//! sums, and wants to know which queues are stuck.
//!
//! 1. Each node looks at the applied state of the queues in the logs that it leads. That sends no message, so
//!    idle raft groups stay asleep.
//! 2. The node finds the age of each queue's oldest unfinished record as for the lag of consumer groups
//!    ([`super::unread`]), but reads at most [`READS_MAX`] batches. The queues that may be oldest come first.
//!    The other queues get an upper [`Bound`] for their age from earlier measurements, which needs no read.
//! 3. The node that a client asks adds up the parts of all nodes.
//!
//! A queue is *stalled* while it has a deliverable record and delivers no record. That alone is no problem,
//! because the workers may be busy with long jobs, perhaps in other partitions. So only step 3 can tell that
//! there is no worker.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_messages::protocol::{
    QueueTotals, QueueUsage, ReadPosition, StuckCause, StuckQueues, SubscriptionUsage, typed,
};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::queues::QueueKey;
use tidelog_wire::ids::{Offset, QueueId, TimestampMs};
use tidelog_wire::lengths::wide;

use super::cache::{ANSWER_WITHIN, Cache};
use super::lag::LIST_BYTES_MAX;
use crate::monitoring::Monitoring;
use crate::place;
use crate::queues::QueueState;

/// A queue that is stalled for so long may be stuck. The alert rules have the same number.
const STALLED_SECONDS_MAX: u64 = 300;
/// Until a queue is idle for so long, its oldest record stands in for its first ready one. That saves a read.
const BUSY_SECONDS: u64 = 60;
/// Most append times that one measurement reads.
const READS_MAX: usize = 512;

/// The sums of the queues that one node leads, by subscription.
pub(crate) type NodeQueues = BTreeMap<QueueId, QueueTotals>;

#[derive(Debug, Default)]
pub(super) struct QueueUsageCaches {
    with_ages: Cache<Option<NodeQueues>>,
    without_ages: Cache<Option<NodeQueues>>,
    of_cluster: Cache<Vec<SubscriptionUsage>>,
    bounds: Mutex<BTreeMap<QueueKey, Bound>>,
}

/// One queue during a measurement.
#[derive(Debug)]
struct QueueMeasurement {
    key: QueueKey,
    state: QueueState,
    /// The high watermark of its log.
    end: Offset,
    /// The ages of its oldest unfinished record and of its first ready one, in seconds.
    oldest: Option<u64>,
    first_ready: Option<u64>,
}

/// How old the oldest record of a queue can be. In each pair, no record from the offset on is older than the time.
#[derive(Clone, Copy, Debug)]
struct Bound {
    /// The newest pair that the queue's start has reached.
    reached: Option<(Offset, TimestampMs)>,
    /// The end of the log at an earlier measurement.
    ahead: (Offset, TimestampMs),
}

impl Bound {
    /// The bound of a queue that is now at `start`, in a log that ends at `end`.
    fn after(known: Option<Self>, start: Offset, end: Offset, now: TimestampMs) -> Self {
        match known {
            Some(Self { ahead, .. }) if ahead.0 <= start => Self { reached: Some(ahead), ahead: (end, now) },
            // A reset or a retry moves the start back.
            Some(known) => Self { reached: known.reached.filter(|(offset, _)| *offset <= start), ..known },
            None => Self { reached: None, ahead: (end, now) },
        }
    }

    fn seconds(self, now: TimestampMs) -> Option<u64> {
        self.reached.map(|(_, time)| seconds_between(time, now))
    }
}

pub(in crate::monitoring) fn seconds_between(earlier: TimestampMs, later: TimestampMs) -> u64 {
    u64::try_from(later.get().saturating_sub(earlier.get()) / 1_000).unwrap_or(0)
}

impl QueueMeasurement {
    fn idle_seconds(&self, now: TimestampMs) -> u64 {
        seconds_between(self.state.info.delivered_at, now)
    }

    fn stalled_seconds(&self, now: TimestampMs) -> Option<u64> {
        let info = &self.state.info;
        let idle = self.idle_seconds(now);
        let ready = match info.ready.saturating_sub(self.state.held_back) {
            0 => Some(0),
            _ if idle < BUSY_SECONDS => Some(idle),
            _ => self.first_ready,
        };
        let due = info.due.map_or(0, |due| seconds_between(due, now));

        // A delivery time may be older than its record.
        let at_most = self.oldest.map_or(idle, |oldest| oldest.min(idle));
        longer_stall(ready.map(|ready| ready.min(at_most)), Some(due.min(at_most)))
    }

    /// The sums of this queue alone. [`StuckCause::NoWorker`] is only a suspicion here.
    fn totals(&self, now: TimestampMs) -> QueueTotals {
        let QueueState { info, cause, locks_max, .. } = &self.state;
        let stalled_seconds = self.stalled_seconds(now);
        let stall = match (stalled_seconds >= Some(STALLED_SECONDS_MAX), info.locked) {
            (true, 0) => {
                Some((StuckCause::NoWorker, "records are deliverable, and no worker takes them".to_owned()))
            }
            // With a limit of 1, the group has asked for one job at a time, however long that takes.
            (true, locked @ 2..) if locked >= *locks_max => Some((
                StuckCause::AllLocked,
                format!("workers hold all {locks_max} locks, and finish no record"),
            )),
            (_, _) => None,
        };

        let explains_stall = matches!(cause, Some(StuckCause::Full | StuckCause::Unreadable));
        let stuck = cause.zip(info.trouble.clone()).into_iter().chain(stall.filter(|_| !explains_stall));
        QueueTotals {
            partitions: 1,
            ready: info.ready,
            locked: info.locked,
            waiting: info.waiting,
            delayed: info.delayed,
            dead: info.dead,
            dead_letters: info.dead_letters,
            holding_retention: self.state.holds_retention.into(),
            given_up: info.given_up,
            skipped: info.skipped,
            unclaimed: info.unclaimed.map(|offset| (info.log.partition, offset)),
            removed: info.removed,
            removed_at: info.removed_at,
            oldest_seconds: self.oldest,
            idle_seconds: self.idle_seconds(now),
            stalled_seconds,
            stuck: stuck
                .map(|(cause, reason)| StuckQueues { cause, partitions: vec![info.log.partition], reason })
                .collect(),
        }
    }
}

/// The longer of two stalls. One that is too long stays known beside an unknown one.
fn longer_stall(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.max(other).filter(|longer| one.and(other).is_some() || *longer >= STALLED_SECONDS_MAX)
}

/// Adds `part` to the sums of its subscription.
fn add(all: &mut NodeQueues, queue: QueueId, part: QueueTotals) {
    let sum = all.entry(queue).or_insert_with(|| QueueTotals { idle_seconds: u64::MAX, ..no_queues() });
    for (sum, part) in [
        (&mut sum.partitions, part.partitions),
        (&mut sum.ready, part.ready),
        (&mut sum.locked, part.locked),
        (&mut sum.waiting, part.waiting),
        (&mut sum.delayed, part.delayed),
        (&mut sum.dead, part.dead),
        (&mut sum.dead_letters, part.dead_letters),
        (&mut sum.holding_retention, part.holding_retention),
        (&mut sum.given_up, part.given_up),
        (&mut sum.skipped, part.skipped),
        (&mut sum.removed, part.removed),
    ] {
        *sum = sum.saturating_add(part);
    }

    sum.oldest_seconds = sum.oldest_seconds.zip(part.oldest_seconds).map(|(one, other)| one.max(other));
    sum.removed_at = sum.removed_at.max(part.removed_at);
    sum.unclaimed = sum.unclaimed.into_iter().chain(part.unclaimed).min();
    sum.idle_seconds = sum.idle_seconds.min(part.idle_seconds);
    sum.stalled_seconds = longer_stall(sum.stalled_seconds, part.stalled_seconds);

    for stuck in part.stuck {
        match sum.stuck.iter_mut().find(|known| known.cause == stuck.cause) {
            Some(known) => known.partitions.extend(stuck.partitions),
            None => sum.stuck.push(stuck),
        }
    }
}

fn no_queues() -> QueueTotals {
    QueueTotals { oldest_seconds: Some(0), stalled_seconds: Some(0), ..QueueTotals::default() }
}

/// Adds up the answers to [`typed::node_queues`].
pub(crate) fn merged(answers: impl Iterator<Item = Vec<(QueueId, QueueTotals)>>) -> NodeQueues {
    let mut all = NodeQueues::new();
    for (queue, part) in answers.flatten() {
        add(&mut all, queue, part);
    }
    for stuck in all.values_mut().flat_map(|totals| &mut totals.stuck) {
        stuck.partitions.sort_unstable();
        stuck.partitions.dedup();
    }
    all
}

/// The result for a subscription whose channel has so many `partitions`.
fn judged(mut totals: QueueTotals, partitions: u64) -> (Option<QueueTotals>, Vec<StuckQueues>) {
    let mut stuck = std::mem::take(&mut totals.stuck);
    let is_whole = totals.partitions == partitions;
    let has_no_worker = is_whole && totals.locked == 0 && totals.idle_seconds >= STALLED_SECONDS_MAX;
    stuck.retain(|stuck| stuck.cause != StuckCause::NoWorker || has_no_worker);
    stuck.sort_unstable_by_key(|stuck| stuck.cause);
    (is_whole.then_some(totals), stuck)
}

impl Monitoring<'_> {
    /// The queues of all subscriptions, by share group and channel.
    pub(super) async fn queue_usage(self, handle: &NodeHandle) -> Arc<Vec<SubscriptionUsage>> {
        let measure = async {
            let catalogue = handle.catalogue();
            let mut list = Vec::new();
            if catalogue.share_groups().subscriptions() == 0 {
                return (list, 0);
            }

            let answers = self.forwarder().ask_all(typed::node_queues(true), ANSWER_WITHIN).await;
            let mut all = merged(answers.into_iter().map(|(_, answer)| answer));
            for (group, found) in catalogue.share_groups().iter() {
                for (channel, subscription) in found.channels.iter().filter(|(_, one)| one.is_active) {
                    let live = place::live(&catalogue, channel);
                    let sums = all.remove(&subscription.queue).unwrap_or_else(no_queues);
                    let (totals, stuck) = judged(sums, wide(live.map_or(0, |live| live.groups.len())));
                    list.push(SubscriptionUsage {
                        group: group.to_owned(),
                        channel: channel.clone(),
                        totals,
                        stuck,
                    });
                }
            }

            let items = list.len();
            (list, items)
        };
        self.shared.usage.queues.of_cluster.get(self.context.effects(), |_| true, measure).await
    }

    /// The sums of the queues that this node leads. Without `with_ages` it reads nothing, and has only the queues that are
    /// stuck, or have dead letters, lost or unclaimed records. `None` if the node stops.
    pub(crate) async fn own_queues(self, handle: &NodeHandle, with_ages: bool) -> Arc<Option<NodeQueues>> {
        let effects = self.context.effects();
        let measures = &self.shared.usage.queues;
        let measure = async {
            let shared = Arc::clone(self.shared);
            let node = handle.clone();
            let mut all = NodeQueues::new();
            if handle.catalogue().share_groups().subscriptions() == 0 {
                measures.bounds.lock().clear();
                return (Some(all), 0);
            }

            // There may be 100,000 queues, which is too much work for a network thread.
            let Ok(mut queues) = effects.blocking(async move { shared.own().led_queues(&node) }).await else {
                return (None, 0);
            };
            let now = handle.append_time();
            let items = queues.len();

            match with_ages {
                true => Box::pin(self.add_ages(handle, &mut queues, now)).await,
                false => {
                    queues.retain(|QueueMeasurement { state: QueueState { info, cause, .. }, .. }| {
                        cause.is_some()
                            || info.dead > 0
                            || info.dead_letters > 0
                            || info.removed > 0
                            || info.unclaimed.is_some()
                    });
                }
            }

            queues.iter().for_each(|queue| add(&mut all, queue.key.queue, queue.totals(now)));
            (Some(all), items)
        };
        let cache = if with_ages { &measures.with_ages } else { &measures.without_ages };
        cache.get(effects, |known| known.is_some(), measure).await
    }

    /// Keeps the remembered ages and the bounds current, also while nobody asks.
    pub(super) async fn follow_queues(self) {
        if let Ok(handle) = self.context.attached() {
            self.own_queues(handle, true).await;
        }
    }

    fn led_queues(self, handle: &NodeHandle) -> Vec<QueueMeasurement> {
        let catalogue = handle.catalogue();
        let led = self.served_groups(handle);
        let mut all = Vec::new();
        let subscriptions = catalogue.share_groups().iter().flat_map(|(_, group)| &group.channels);
        for (name, subscription) in subscriptions.filter(|(_, subscription)| subscription.is_active) {
            let live = place::live(&catalogue, name);
            let logs = live.into_iter().flat_map(|channel| channel.logs());
            all.extend(logs.filter(|(_, group)| led.contains(group)).filter_map(|(log, group)| {
                let key = QueueKey { log, queue: subscription.queue };
                let mut state = self.queues().queue_state(handle, &catalogue, key, group)?;
                if catalogue.mirrored_by(log.generation).is_some() {
                    // Its workers are at the source, and its position follows the log start only later.
                    state.info.delivered_at = handle.append_time();
                    state.info.removed = 0;
                } else if state.next < handle.log_start(log)? {
                    // A queue without workers has not stored the time of this removal yet.
                    state.info.removed_at = Some(handle.append_time());
                }
                Some(QueueMeasurement {
                    key,
                    state,
                    end: handle.reader(log)?.end(),
                    oldest: None,
                    first_ready: None,
                })
            }));
        }
        all
    }

    async fn add_ages(self, handle: &NodeHandle, queues: &mut [QueueMeasurement], now: TimestampMs) {
        let known = &self.shared.usage.queues.bounds;
        let mut bounds: Vec<(Bound, &mut QueueMeasurement)> = {
            let known = known.lock();
            let bound = |one: &QueueMeasurement| {
                Bound::after(known.get(&one.key).copied(), one.state.info.start, one.end, now)
            };
            queues.iter_mut().map(|queue| (bound(queue), queue)).collect()
        };

        bounds.sort_by_key(|(bound, _)| bound.reached.map(|(_, time)| time));
        let at =
            |queue: &QueueMeasurement, offset| ReadPosition { log: queue.key.log, committed: Some(offset) };
        let wanted = bounds.iter().flat_map(|(_, queue)| {
            let QueueState { info, next, held_back, .. } = &queue.state;
            let needs_next =
                info.ready > *held_back && *next != info.start && queue.idle_seconds(now) >= BUSY_SECONDS;
            let offsets = [(info.unfinished() > 0).then_some(info.start), needs_next.then_some(*next)];
            offsets.into_iter().flatten().map(|offset| at(queue, offset))
        });

        let wanted: Vec<ReadPosition> = wanted.collect();
        let found = wanted.iter().zip(self.unread_with(handle, &wanted, READS_MAX).await);
        let ages: BTreeMap<_, _> =
            found.filter_map(|(position, unread)| Some((*position, unread?.seconds?))).collect();
        for (bound, queue) in &mut bounds {
            let start = queue.state.info.start;
            let read = ages.get(&at(queue, start)).copied().filter(|_| queue.state.info.unfinished() > 0);
            let time =
                |seconds: u64| TimestampMs(now.get().saturating_sub_unsigned(seconds.saturating_mul(1_000)));
            bound.reached = read.map(|seconds| (start, time(seconds))).or(bound.reached);
            queue.oldest = if queue.state.info.unfinished() > 0 { bound.seconds(now) } else { Some(0) };
            queue.first_ready = ages.get(&at(queue, queue.state.next)).copied();
        }
        *known.lock() = bounds.into_iter().map(|(bound, queue)| (queue.key, bound)).collect();
    }
}

/// The items that fit into one answer, in their order. `size` returns the stuck queues of an item, which have priority,
/// and the bytes of its names.
fn fitting<'a, T>(all: Vec<T>, size: impl Fn(&T) -> (&'a [StuckQueues], usize)) -> Vec<T> {
    let mut all = all.into_iter().enumerate().collect::<Vec<_>>();
    let mut bytes = 0;
    all.sort_by_key(|(_, item)| Reverse(size(item).0.len()));
    all.retain(|(_, item)| {
        let (stuck, names) = size(item);
        bytes += 128
            + names
            + stuck.iter().map(|one| 16 + one.reason.len() + 5 * one.partitions.len()).sum::<usize>();
        bytes <= LIST_BYTES_MAX
    });
    all.sort_unstable_by_key(|(place, _)| *place);
    all.into_iter().map(|(_, item)| item).collect()
}

/// The part of a node. The sums of a subscription that it leaves out become unknown.
pub(super) fn node_part(all: &NodeQueues) -> Vec<(QueueId, QueueTotals)> {
    let kept = fitting(all.iter().collect(), |&(_, totals)| (&totals.stuck, 0));
    kept.into_iter().map(|(queue, totals)| (*queue, totals.clone())).collect()
}

/// The subscriptions whose group and channel a client may see.
pub(super) fn visible(all: &[SubscriptionUsage], may_see: impl Fn(&str, &str) -> bool) -> QueueUsage {
    let all: Vec<_> = all.iter().filter(|one| may_see(&one.group, &one.channel)).collect();
    let count = all.len();
    let kept = fitting(all, |&one| (&one.stuck, one.group.len() + one.channel.len()));
    QueueUsage { complete: kept.len() == count, subscriptions: kept.into_iter().cloned().collect() }
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::QueueInfo;
    use tidelog_wire::ids::{LogId, Partition};

    use super::*;

    const NOW: TimestampMs = TimestampMs(1_000_000_000);
    const HOUR: u64 = 3_600;

    fn ago(seconds: i64) -> TimestampMs {
        TimestampMs(NOW.get() - seconds * 1_000)
    }

    /// A queue with five ready records of one hour ago. It has delivered nothing since then.
    fn backlog(partition: u32, change: impl FnOnce(&mut QueueMeasurement)) -> QueueMeasurement {
        let log = LogId { partition: Partition(partition), ..LogId::default() };
        let info = QueueInfo {
            log,
            start: Offset::ZERO,
            ready: 5,
            locked: 0,
            waiting: 0,
            delayed: 0,
            dead: 0,
            dead_letters: 0,
            accepted: 0,
            given_up: 0,
            discarded: 0,
            skipped: 0,
            unclaimed: None,
            removed: 0,
            removed_at: None,
            oldest: None,
            delivered_at: ago(3_600),
            due: None,
            trouble: None,
            letter_channels: Vec::new(),
        };

        let state = QueueState {
            info,
            cause: None,
            next: Offset::ZERO,
            held_back: 0,
            locks_max: 100,
            holds_retention: false,
        };

        let key = QueueKey { log, queue: QueueId(1) };
        let mut queue =
            QueueMeasurement { key, state, end: Offset(5), oldest: Some(HOUR), first_ready: Some(HOUR) };
        change(&mut queue);
        queue
    }

    /// The result for a channel with so many `partitions`, if each queue is on its own node.
    fn judge(queues: &[QueueMeasurement], partitions: u64) -> (Option<QueueTotals>, Vec<StuckCause>) {
        let answer = |queue: &QueueMeasurement| vec![(QueueId(1), queue.totals(NOW))];
        let (totals, stuck) =
            judged(merged(queues.iter().map(answer)).remove(&QueueId(1)).unwrap(), partitions);
        (totals, stuck.iter().map(|stuck| stuck.cause).collect())
    }

    fn causes(change: impl FnOnce(&mut QueueMeasurement)) -> Vec<StuckCause> {
        judge(&[backlog(0, change)], 1).1
    }

    #[test]
    fn deliverable_records_that_nobody_takes_for_five_minutes_are_stuck() {
        assert_eq!(causes(|queue| queue.first_ready = Some(300)), [StuckCause::NoWorker]);
        assert_eq!(causes(|queue| queue.first_ready = Some(299)), []);
        assert_eq!(causes(|queue| queue.state.info.delivered_at = ago(299)), []);
        assert_eq!(causes(|queue| queue.first_ready = None), []);
        assert_eq!(causes(|queue| queue.state.held_back = 4), [StuckCause::NoWorker]);
        assert_eq!(causes(|queue| queue.state.held_back = 5), [], "all wait for a transaction");
    }

    #[test]
    fn a_delay_or_a_back_off_counts_only_from_its_end() {
        let due = |since, oldest| {
            causes(|queue| {
                let info = &mut queue.state.info;
                info.ready = 0;
                info.waiting = 1;
                info.due = Some(ago(since));
                queue.oldest = Some(oldest);
            })
        };
        assert_eq!([due(-60, HOUR), due(299, HOUR), due(9_000, 10)], [[], [], []]);
        assert_eq!(due(300, HOUR), [StuckCause::NoWorker]);
    }

    #[test]
    fn a_long_job_in_any_partition_is_no_stuck_queue_unless_all_locks_are_held() {
        assert_eq!(causes(|queue| queue.state.info.locked = 99), []);
        assert_eq!(causes(|queue| (queue.state.info.locked, queue.state.locks_max) = (1, 1)), []);
        assert_eq!(causes(|queue| queue.state.info.locked = 100), [StuckCause::AllLocked]);
        assert_eq!(causes(|queue| (queue.state.info.locked, queue.state.info.ready) = (100, 0)), []);
        let beside =
            |change: fn(&mut QueueMeasurement)| judge(&[backlog(0, |_| ()), backlog(1, change)], 2).1;
        assert_eq!(beside(|queue| queue.state.info.locked = 1), []);
        assert_eq!(beside(|queue| queue.state.info.delivered_at = ago(10)), []);
        assert_eq!(beside(|queue| queue.first_ready = None), [StuckCause::NoWorker]);
    }

    #[test]
    fn a_partition_without_an_answer_makes_the_sums_unknown_and_hides_no_trouble() {
        let full = backlog(1, |queue| {
            queue.state.cause = Some(StuckCause::Full);
            queue.state.info.trouble = Some(String::new());
            queue.oldest = None;
        });
        let queues = [backlog(0, |_| ()), full];
        assert_eq!(judge(&queues, 3), (None, vec![StuckCause::Full]));
        let totals = judge(&queues, 2).0.unwrap();
        assert_eq!((totals.ready, totals.oldest_seconds), (10, None));
    }

    #[test]
    fn an_age_without_a_read_counts_from_the_measurement_before_the_append() {
        let mut known = None;
        let mut measure = |start, end, before| {
            known = Some(Bound::after(known, Offset(start), Offset(end), ago(before)));
            known?.seconds(ago(before))
        };
        assert_eq!(measure(0, 10, 40), None);
        assert_eq!(measure(9, 20, 30), None);
        assert_eq!(measure(10, 30, 20), Some(20));
        assert_eq!(measure(29, 40, 10), Some(30));
        assert_eq!(measure(5, 40, 0), None, "a reset has brought older records back");
    }

    #[test]
    fn a_list_that_is_too_long_for_an_answer_says_so_and_keeps_the_stuck_queues() {
        let named =
            |number| SubscriptionUsage { group: format!("{number:0250}"), ..SubscriptionUsage::default() };
        let mut all: Vec<_> = (0..10_000).map(named).collect();
        all[9_999].stuck = backlog(0, |_| ()).totals(NOW).stuck;
        let shown = visible(&all, |_, _| true);
        assert_eq!((shown.complete, shown.subscriptions.last()), (false, all.last()));
    }
}
