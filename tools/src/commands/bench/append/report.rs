//! The result of `bench append`, compared with the hardware baseline.

use std::time::Duration;

use super::arguments::Append;
use super::baseline::Baseline;
use super::pages::NodeActivity;
use crate::measure::figures::{Percentiles, float, ratio, rounded};
use crate::measure::load::{LoadResult, Sample};
use crate::measure::report::Report;

/// If the disk of the nodes is unknown, all figures that depend on it are missing.
pub(super) fn report(
    append: &Append,
    nodes: usize,
    loaded: &LoadResult,
    baseline: &Baseline,
    seen: &NodeActivity,
) -> Report {
    let mut during = Vec::new();
    let mut outside = Vec::new();
    for Sample { ended, took } in &loaded.samples {
        let begun = *ended - *took;
        let met = seen.during.iter().any(|during| begun < during.end && *ended >= during.start);
        if met { &mut during } else { &mut outside }.push(*took);
    }

    let all = [during.as_slice(), &outside].concat();
    let p50 = |samples: &[Duration]| Percentiles::of(samples).map(|us| us.p50);
    let appended = p50(&all).unwrap_or_default();
    let sync = p50(&baseline.sync);
    let echoes =
        p50(&baseline.client_echo).unwrap_or_default() + p50(&baseline.peer_echo).unwrap_or_default();
    let with_echoes = |sync: f64| ratio(appended, sync + echoes);
    let rate = float(all.len()) / loaded.busy.as_secs_f64();
    let latencies = [
        Report::latency("acknowledged append", &all),
        Report::latency("  during checkpoints", &during),
        Report::latency("  outside checkpoints", &outside),
        Report::latency("baseline: write + fdatasync", &baseline.sync),
        Report::latency("baseline: parallel syncs, majority", &baseline.quorum_sync),
        Report::latency("baseline: client echo", &baseline.client_echo),
        Report::latency("baseline: peer echo", &baseline.peer_echo),
    ];

    let report = Report::of("nodes", nodes)
        .with("clients", append.clients)
        .with("in_flight", append.in_flight)
        .with("connections", append.connections)
        .with("channels", append.channels)
        .with("record_bytes", append.record_bytes)
        .with("seconds", append.seconds)
        .with("records_per_s", rounded(rate, 1))
        // The sum of the baselines' p50, and the ratio of the appends' p50 to it.
        .with("baseline_p50_us", sync.map(|sync| rounded(sync + echoes, 1)))
        .with("ratio_to_baseline", sync.map(with_echoes))
        // The same with the majority's sync instead of a single sync, and with a single sync alone.
        .with("ratio_to_quorum_baseline", p50(&baseline.quorum_sync).map(with_echoes))
        .with("ratio_to_sync", sync.map(|sync| ratio(appended, sync)))
        // How many sequential syncs the disk can do, and the acknowledged records for each of them.
        .with("baseline_syncs_per_s", sync.map(|sync| rounded(1e6 / sync, 1)))
        .with("records_per_baseline_sync", sync.map(|sync| ratio(rate, 1e6 / sync)))
        // Average number of records that one raft log sync made durable.
        .with("records_per_fsync", ratio(float(all.len()) * float(nodes), float(seen.syncs)))
        .with("checkpoints", seen.checkpoints);
    let hint = "the disk was not measured: name a directory on the disk of the nodes with --dir";
    if sync.is_some() { report } else { report.with("note", hint) }.table("latencies", latencies)
}
