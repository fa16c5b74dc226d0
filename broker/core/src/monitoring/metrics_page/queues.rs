//! Operators need metrics of work queues, but clients can create many *subscriptions*: pairs of a share group
//! and a channel, with one queue in each partition. So only the oldest subscriptions have their own series,
//! which protects Prometheus. The other subscriptions are combined into one series, whose share group and
//! channel are `(other)`.
//!
//! Each node exports the queues of the logs that it leads. All nodes choose the same subscriptions, so a
//! query can add up their series.

use tidelog_consensus::metrics::{Registry, register};
use tidelog_messages::protocol::{QueueTotals, StuckCause};
use tidelog_state::machine::Catalogue;
use tidelog_wire::lengths::wide;

use super::names::OTHER;
use super::samples::{Label, Samples, label};
use crate::monitoring::usage::queues::NodeQueues;

/// A state of records, and their number.
type State = (&'static str, fn(&QueueTotals) -> u64);

const STATES: [State; 5] = [
    ("ready", |totals| totals.ready),
    ("locked", |totals| totals.locked),
    ("waiting", |totals| totals.waiting),
    ("delayed", |totals| totals.delayed),
    ("dead", |totals| totals.dead),
];

/// Name, help, value, and how two values are folded.
type Gauge = (&'static str, &'static str, fn(&QueueTotals) -> Option<u64>, fn(u64, u64) -> u64);

const GAUGES: [Gauge; 7] = [
    (
        "tidelog_queue_dead_letters",
        "Records that were given up, and that nobody has retried or discarded. Without those in the state `dead`.",
        |totals| Some(totals.dead_letters),
        u64::saturating_add,
    ),
    (
        "tidelog_queue_lost_records",
        "Unfinished records that were removed since the queues were opened or reset.",
        |totals| Some(totals.removed),
        u64::saturating_add,
    ),
    (
        "tidelog_queue_skipped_records",
        "Records that the filter of the group has skipped since the queues were opened or reset.",
        |totals| Some(totals.skipped),
        u64::saturating_add,
    ),
    (
        "tidelog_queue_oldest_seconds",
        "Time since the oldest unfinished record was appended; 0 without one. Missing while it is unknown.",
        |totals| totals.oldest_seconds,
        u64::max,
    ),
    (
        "tidelog_queue_idle_seconds",
        "Time since any of the queues has delivered or skipped a record for a worker, or was opened.",
        |totals| Some(totals.idle_seconds),
        u64::min,
    ),
    (
        "tidelog_queue_stalled_seconds",
        "Longest time for which a queue has had a deliverable record and has delivered none. Missing while it is unknown.",
        |totals| totals.stalled_seconds,
        u64::max,
    ),
    (
        "tidelog_queue_all_locked_partitions",
        "Partitions that are stalled for 5 minutes, because workers hold all their locks.",
        |totals| {
            let all_locked = totals.stuck.iter().filter(|stuck| stuck.cause == StuckCause::AllLocked);
            Some(all_locked.map(|stuck| wide(stuck.partitions.len())).sum())
        },
        u64::saturating_add,
    ),
];

/// `queues` is `None` if this node could not measure them in time.
pub(super) fn publish(
    page: &mut Registry,
    names_max: usize,
    catalogue: &Catalogue,
    queues: Option<&NodeQueues>,
) {
    let subscriptions = catalogue.share_groups().iter().flat_map(|(group, found)| {
        found
            .channels
            .iter()
            .map(move |(channel, subscription)| (subscription.queue, group, channel.as_str()))
    });

    let mut all: Vec<_> = subscriptions.collect();
    all.sort_unstable_by_key(|(queue, ..)| *queue);
    let (named, folded) = all.split_at(names_max.min(all.len()));
    let here = |queue| queues?.get(&queue);
    let labels = |group, channel| vec![label("share_group", group), label("channel", channel)];
    let mut series: Vec<(Vec<Label>, Vec<&QueueTotals>)> = named
        .iter()
        .filter_map(|&(queue, group, channel)| {
            here(queue).map(|totals| (labels(group, channel), vec![totals]))
        })
        .collect();
    series.push((labels(OTHER, OTHER), folded.iter().filter_map(|(queue, ..)| here(*queue)).collect()));
    series.retain(|(_, parts)| !parts.is_empty());

    let records = series.iter().flat_map(|(labels, parts)| {
        STATES.map(|(state, count)| {
            let labels = labels.iter().cloned().chain([label("state", state)]).collect();
            (labels, parts.iter().map(|totals| count(totals)).fold(0, u64::saturating_add))
        })
    });

    let help = "Unfinished records, by `state`: `ready`, `locked`, `waiting`, `delayed` or `dead`.";
    register(page, "tidelog_queue_records", help, Samples::gauges(records));
    for (name, help, read, fold) in GAUGES {
        let samples = series.iter().filter_map(|(labels, parts)| {
            let value = parts.iter().map(|totals| read(totals)).reduce(|one, other| Some(fold(one?, other?)));
            Some((labels.clone(), value??))
        });
        register(page, name, help, Samples::gauges(samples));
    }

    let is_unknown = |totals: &&QueueTotals| totals.oldest_seconds.and(totals.stalled_seconds).is_none();
    let unknown = queues.map(|queues| wide(queues.values().filter(is_unknown).count()));
    let help = "Subscriptions with queues on this node whose age or stall is unknown.";
    register(page, "tidelog_queue_subscriptions_unknown", help, Samples::gauge(unknown));
    let help = "Subscriptions whose metrics are combined as `(other)`, because of `metrics.names_max`.";
    register(page, "tidelog_queue_subscriptions_folded", help, Samples::gauge(Some(wide(folded.len()))));
}
