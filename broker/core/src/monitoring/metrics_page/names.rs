//! Clients choose the names of channels and consumer groups, and a series for each name could overload
//! Prometheus. So only a bounded number of names get their own series. The other names are *folded* into the
//! label value `(other)`.
//!
//! - The oldest channels keep their series. So all nodes choose the same channels, and a counter stays in its
//!   series.
//! - The consumer groups with the largest lag keep their series, because an alert should name them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tidelog_consensus::metrics::{Registry, register};
use tidelog_messages::protocol::{GroupLag, GroupState, Health, ReplicaSize, Traffic};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::Generation;
use tidelog_wire::lengths::wide;

use super::samples::{Label, Samples, label};
use crate::monitoring::usage::lag::OwnLags;
use crate::records::traffic::Meters;

/// No channel can have this name. A consumer group that has it is always folded.
pub(super) const OTHER: &str = "(other)";

/// A counter of each channel: name, help and value.
type TrafficCounter = (&'static str, &'static str, fn(&Traffic) -> u64);

const TRAFFIC: [TrafficCounter; 4] = [
    ("tidelog_channel_in_records_total", "Records that this node has acknowledged, by `channel`.", |all| {
        all.records_in
    }),
    ("tidelog_channel_in_bytes_total", "Bytes that this node has acknowledged, by `channel`.", |all| {
        all.bytes_in
    }),
    (
        "tidelog_channel_out_records_total",
        "Records that clients have fetched from this node, by `channel`.",
        |all| all.records_out,
    ),
    (
        "tidelog_channel_out_bytes_total",
        "Bytes that clients have fetched from this node, by `channel`.",
        |all| all.bytes_out,
    ),
];

/// Channels or consumer groups, divided into those with series of their own and the rest.
struct SeriesSelection<'a, T> {
    label: &'static str,
    name: fn(&T) -> &str,
    named: Vec<&'a T>,
    folded: Vec<&'a T>,
}

impl<T> SeriesSelection<'_, T> {
    /// The labels of all series: those of `named`, and then that of the rest, if there is any.
    fn labels(&self) -> impl Iterator<Item = Vec<Label>> {
        let names = self.named.iter().map(|one| (self.name)(one));
        names.chain(self.folded.first().map(|_| OTHER)).map(|name| vec![label(self.label, name)])
    }

    /// One gauge for each series whose value is known. That of the rest is unknown if any part is.
    fn gauges(&self, value: impl Fn(&T) -> Option<u64>, fold: fn(u64, u64) -> u64) -> Samples {
        let rest = self.folded.iter().try_fold(0, |rest, one| Some(fold(rest, value(one)?)));
        let values = self.named.iter().map(|one| value(one)).chain([rest]);
        Samples::gauges(self.labels().zip(values).filter_map(|(labels, value)| Some((labels, value?))))
    }
}

/// `sizes` is empty while they are unknown.
pub(super) fn channels(
    page: &mut Registry,
    names_max: usize,
    traffic: &Meters,
    catalogue: &Catalogue,
    sizes: &[ReplicaSize],
    health: Option<&Health>,
) {
    let mut named: Vec<&Channel> = catalogue.channels().filter(|channel| channel.is_live()).collect();
    named.sort_unstable_by_key(|channel| channel.generation);
    let folded = named.split_off(names_max.min(named.len()));
    let channels =
        SeriesSelection::<Channel> { label: "channel", name: |channel| &channel.name, named, folded };
    let help = "Channels whose metrics are added up as `(other)`, because of `metrics.names_max`.";
    register(page, "tidelog_channels_folded", help, Samples::gauge(Some(wide(channels.folded.len()))));

    let generations = |some: &[&Channel]| some.iter().map(|channel| channel.generation).collect::<Vec<_>>();
    let (totals, rest) = traffic.totals(&generations(&channels.named), &generations(&channels.folded));
    for (name, help, read) in TRAFFIC {
        let values = totals.iter().chain([&rest]).map(read);
        register(page, name, help, Samples::counters(channels.labels().zip(values)));
    }

    let mut bytes = BTreeMap::<Generation, u64>::new();
    for size in sizes {
        let sum = bytes.entry(size.generation).or_default();
        *sum = sum.saturating_add(size.bytes);
    }

    let here =
        |channel: &Channel| sizes.first().map(|_| bytes.get(&channel.generation).copied().unwrap_or(0));
    let help = "Size of the segments on this node in bytes, by `channel`.";
    register(page, "tidelog_channel_size_bytes", help, channels.gauges(here, u64::saturating_add));

    let partitions = |is_counted: fn(GroupState) -> bool| {
        let count = |channel: &Channel| {
            let states: Option<Vec<GroupState>> =
                channel.logs().map(|(_, group)| Some(health?.group(group)?.state)).collect();
            let states = states?;
            let count = wide(states.iter().filter(|state| is_counted(**state)).count());
            // "Unknown" is not "none".
            (count > 0 || !states.contains(&GroupState::Unknown)).then_some(count)
        };
        channels.gauges(count, u64::saturating_add)
    };

    let help = "Partitions of the cluster that are not served, by `channel`.";
    register(page, "tidelog_channel_offline_partitions", help, partitions(GroupState::is_unavailable));
    let help = "Partitions of the cluster that are served, but whose records some voter lacks, by `channel`.";
    let under_replicated = partitions(|state| state == GroupState::UnderReplicated);
    register(page, "tidelog_channel_under_replicated_partitions", help, under_replicated);
}

/// `own` is `None` if this node could not measure them in time.
pub(super) fn consumer_groups(page: &mut Registry, names_max: usize, own: Option<&OwnLags>) {
    let lags = own.map(|own| &own.groups);
    let (mut named, mut folded): (Vec<_>, Vec<_>) =
        lags.into_iter().flatten().partition(|lag| lag.name != OTHER);
    if named.len() > names_max {
        named.sort_by_key(|lag| Reverse((lag.seconds, lag.records)));
        folded.extend(named.split_off(names_max));
    }

    let groups =
        SeriesSelection::<GroupLag> { label: "consumer_group", name: |lag| &lag.name, named, folded };
    let help = "Consumer groups of this node whose metrics are combined as `(other)`, because of `metrics.names_max`.";
    let folded = lags.map(|_| wide(groups.folded.len()));
    register(page, "tidelog_consumer_groups_folded", help, Samples::gauge(folded));

    let unknown =
        lags.map(|lags| wide(lags.iter().filter(|lag| lag.records.and(lag.seconds).is_none()).count()));
    let help = "Consumer groups of this node whose lag is unknown, in records or in seconds.";
    register(page, "tidelog_consumer_groups_lag_unknown", help, Samples::gauge(unknown));

    let help = "Unread records, by `consumer_group`. Missing while it is unknown.";
    let records = groups.gauges(|lag| lag.records, u64::saturating_add);
    register(page, "tidelog_consumer_group_lag_records", help, records);

    let help =
        "Time since the oldest unread record was appended, by `consumer_group`. Missing while it is unknown.";
    register(page, "tidelog_consumer_group_lag_seconds", help, groups.gauges(|lag| lag.seconds, u64::max));

    let help =
        "1 if the `consumer_group` has committed an offset. Otherwise its lag counts from the log start.";
    let has_commits = |lag: &GroupLag| Some(u64::from(!own?.without_commits.contains(&lag.name)));
    register(page, "tidelog_consumer_group_has_commits", help, groups.gauges(has_commits, u64::max));
    let members = groups.gauges(|lag| Some(lag.members.into()), u64::saturating_add);
    register(page, "tidelog_consumer_group_members", "Members, by `consumer_group`.", members);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::metrics_page::text;

    fn lag(name: &str, behind: Option<u64>) -> GroupLag {
        GroupLag { name: name.to_owned(), records: behind, seconds: behind, ..GroupLag::default() }
    }

    fn samples(names_max: usize, lags: &[GroupLag]) -> Vec<String> {
        let mut page = Registry::default();
        consumer_groups(&mut page, names_max, Some(&OwnLags { groups: lags.to_vec(), ..OwnLags::default() }));
        let shown = |line: &str| Some(line.strip_prefix("tidelog_consumer_")?.replace("consumer_group=", ""));
        text(&page)
            .lines()
            .filter(|line| !line.contains("members") && !line.contains("commits"))
            .filter_map(shown)
            .collect()
    }

    #[test]
    fn the_consumer_groups_that_are_furthest_behind_keep_their_series() {
        let lags = [lag(OTHER, Some(1)), lag("a", Some(2)), lag("b", Some(9)), lag("c", Some(4))];
        let expected = [
            "groups_folded 3",
            "groups_lag_unknown 0",
            r#"group_lag_records{"b"} 9"#,
            r#"group_lag_records{"(other)"} 7"#,
            r#"group_lag_seconds{"b"} 9"#,
            r#"group_lag_seconds{"(other)"} 4"#,
        ];
        assert_eq!(samples(1, &lags), expected);
    }

    #[test]
    fn an_unknown_lag_is_counted_and_has_no_sample() {
        assert_eq!(
            samples(1, &[lag("a", None), lag("b", None)]),
            ["groups_folded 1", "groups_lag_unknown 2"]
        );
    }

    #[test]
    fn a_hostile_name_cannot_forge_a_sample() {
        let found = samples(1, &[lag("\"} 0\ntidelog_consumer_x \\", Some(3))]);
        assert_eq!((found.len(), &*found[2]), (4, r#"group_lag_records{"\"} 0\ntidelog_consumer_x \\"} 3"#));
    }
}
