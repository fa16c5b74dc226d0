//! Operators need an alert when a mirror, which copies the topics of another cluster, falls behind. Every node
//! exports the metrics of all mirrors of the cluster, as its newest health check has seen them. A promoted
//! mirror copies nothing, so it has no gauges for its lag.
//!
//! Only operators create mirrors, and no label names a channel. So the cluster that a mirror copies cannot
//! flood Prometheus with series by creating topics.

use tidelog_consensus::metrics::{Registry, register};
use tidelog_messages::protocol::{CopyState, MirrorState, MirrorStatus};
use tidelog_wire::lengths::wide;

use super::samples::{Samples, label};

/// Name, help and value.
type Gauge = (&'static str, &'static str, fn(&MirrorStatus) -> Option<u64>);

const GAUGES: [Gauge; 3] = [
    (
        "tidelog_mirror_lag_seconds",
        "Time since the copies of a `mirror` last had all records of the source. Missing while it is unknown.",
        |mirror| Some(mirror.lag.ms? / 1_000),
    ),
    (
        "tidelog_mirror_lag_offsets",
        "Offsets that a `mirror` lacks up to the last known ends of the source. Missing while it is unknown.",
        |mirror| mirror.lag.offsets,
    ),
    (
        "tidelog_mirror_sync_age_seconds",
        "Age of the topics, settings and group offsets that a `mirror` has copied. Missing while it is unknown.",
        |mirror| {
            Some(
                u64::try_from(mirror.time.get().saturating_sub(mirror.synced_at?.get()) / 1_000).unwrap_or(0),
            )
        },
    ),
];

pub(super) fn publish(page: &mut Registry, mirrors: &[MirrorStatus]) {
    for (name, help, read) in GAUGES {
        let copying = mirrors.iter().filter(|mirror| mirror.state != MirrorState::Promoted);
        let samples = copying.filter_map(|mirror| Some((vec![label("mirror", &mirror.name)], read(mirror)?)));
        register(page, name, help, Samples::gauges(samples));
    }

    let channels = mirrors.iter().flat_map(|mirror| {
        CopyState::ALL.map(|state| {
            let count = mirror.channels.iter().filter(|channel| channel.lag.state == state).count();
            (vec![label("mirror", &mirror.name), label("state", state.name())], wide(count))
        })
    });
    let help = "Channels of a `mirror`, by the `state` of their worst partition.";
    register(page, "tidelog_mirror_channels", help, Samples::gauges(channels));
}
