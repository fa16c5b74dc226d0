//! The result of `bench append`, compared with the hardware baseline.

use serde::Serialize;
use tidelog_tools::figures::{Percentiles, float, ratio, rounded};
use tidelog_tools::load::{Loaded, Sample};

use super::arguments::Append;
use super::baseline::Baseline;
use super::pages::Seen;
use crate::output::{Answer, table};

/// The result. Times are in microseconds.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    nodes: usize,
    clients: u32,
    in_flight: u32,
    connections: u32,
    channels: u32,
    record_bytes: u32,
    seconds: u64,
    records: usize,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
    records_per_s: f64,
    /// `None` if the disk of the nodes is unknown. The same holds for all values below that depend
    /// on it.
    baseline_sync_p50_us: Option<f64>,
    baseline_sync_p99_us: Option<f64>,
    /// Time until a majority of parallel syncs has finished; `None` unless several nodes share this
    /// machine's disk.
    quorum_sync_p50_us: Option<f64>,
    client_echo_p50_us: f64,
    client_echo_p99_us: f64,
    /// `None` with one node.
    peer_echo_p50_us: Option<f64>,
    peer_echo_p99_us: Option<f64>,
    baseline_p50_us: Option<f64>,
    /// p50 divided by the sum of the baselines' p50.
    ratio_to_baseline: Option<f64>,
    /// The same with the majority's sync instead of a single sync.
    ratio_to_quorum_baseline: Option<f64>,
    /// p50 divided by the p50 of a single sync.
    ratio_to_sync: Option<f64>,
    /// How many sequential syncs the disk can do per second.
    baseline_syncs_per_s: Option<f64>,
    /// Acknowledged records per second divided by that number.
    records_per_baseline_sync: Option<f64>,
    /// Average number of records that one raft log sync made durable. Not finite if the nodes
    /// reported no sync.
    records_per_fsync: f64,
    /// Number of checkpoints during the run, on all nodes.
    checkpoints: u64,
    records_during_checkpoints: usize,
    p99_during_checkpoints_us: Option<f64>,
    p99_outside_checkpoints_us: Option<f64>,
}

impl Report {
    pub(super) fn new(
        append: &Append,
        nodes: usize,
        loaded: &Loaded,
        baseline: &Baseline,
        seen: &Seen,
    ) -> Self {
        let (mut during, mut outside) = (Vec::new(), Vec::new());
        for Sample { ended, took } in &loaded.samples {
            let begun = *ended - *took;
            let met = seen.during.iter().any(|during| begun < during.end && *ended >= during.start);
            if met { &mut during } else { &mut outside }.push(*took);
        }
        let records = loaded.samples.len();
        let all = Percentiles::of(&[during.as_slice(), &outside].concat()).unwrap_or_default();
        let client_echo = Percentiles::of(&baseline.client_echo).unwrap_or_default();
        let (disk, peer_echo) = (Percentiles::of(&baseline.sync), Percentiles::of(&baseline.peer_echo));
        let (p50, sync) = (all.p50, disk.map(|disk| disk.p50));
        let quorum_sync = Percentiles::of(&baseline.quorum_sync).map(|quorum| quorum.p50);
        let with = |sync: f64| rounded(sync + client_echo.p50 + peer_echo.unwrap_or_default().p50, 1);
        let rate = float(records) / loaded.busy.as_secs_f64();
        let syncs_per_s = sync.map(|sync| 1e6 / sync);
        Self {
            nodes,
            clients: append.clients,
            in_flight: append.in_flight,
            connections: append.connections,
            channels: append.channels,
            record_bytes: append.record_bytes,
            seconds: append.seconds,
            records,
            p50_us: p50,
            p99_us: all.p99,
            p999_us: all.p999,
            max_us: all.max,
            records_per_s: rounded(rate, 1),
            baseline_sync_p50_us: sync,
            baseline_sync_p99_us: disk.map(|disk| disk.p99),
            quorum_sync_p50_us: quorum_sync,
            client_echo_p50_us: client_echo.p50,
            client_echo_p99_us: client_echo.p99,
            peer_echo_p50_us: peer_echo.map(|echo| echo.p50),
            peer_echo_p99_us: peer_echo.map(|echo| echo.p99),
            baseline_p50_us: sync.map(with),
            ratio_to_baseline: sync.map(|sync| ratio(p50, with(sync))),
            ratio_to_quorum_baseline: quorum_sync.map(|quorum| ratio(p50, with(quorum))),
            ratio_to_sync: sync.map(|sync| ratio(p50, sync)),
            baseline_syncs_per_s: syncs_per_s.map(|syncs| rounded(syncs, 1)),
            records_per_baseline_sync: syncs_per_s.map(|syncs| ratio(rate, syncs)),
            records_per_fsync: ratio(float(records) * float(nodes), float(seen.syncs)),
            checkpoints: seen.checkpoints,
            records_during_checkpoints: during.len(),
            p99_during_checkpoints_us: Percentiles::of(&during).map(|during| during.p99),
            p99_outside_checkpoints_us: Percentiles::of(&outside).map(|outside| outside.p99),
        }
    }

    /// Compares an append with the baseline, if the disk was measured.
    fn beside_the_disk(&self) -> Option<String> {
        let quorum = self.ratio_to_quorum_baseline.map(|ratio| {
            format!("; {ratio:.2} x the baseline with parallel syncs of all nodes on this disk")
        });
        Some(format!(
            "p50 is {:.2} x the baseline ({:.1} us), {:.2} x a sync{}\n\
             {:.2} x the records per second of sequential syncs",
            self.ratio_to_baseline?,
            self.baseline_p50_us?,
            self.ratio_to_sync?,
            quorum.unwrap_or_default(),
            self.records_per_baseline_sync?
        ))
    }
}

impl Answer for Report {
    fn text(&self) -> String {
        let shown = |us: Option<f64>| us.map_or_else(|| "-".to_owned(), |us| format!("{us:.1}"));
        let row = |name: &str, times: [Option<f64>; 4]| {
            let mut cells = vec![name.to_owned()];
            cells.extend(times.map(shown));
            cells
        };
        let (client_p50, client_p99) = (Some(self.client_echo_p50_us), Some(self.client_echo_p99_us));
        let rows = [
            row("acknowledged append", [self.p50_us, self.p99_us, self.p999_us, self.max_us].map(Some)),
            row(
                "baseline: write + fdatasync",
                [self.baseline_sync_p50_us, self.baseline_sync_p99_us, None, None],
            ),
            row("baseline: parallel syncs, majority", [self.quorum_sync_p50_us, None, None, None]),
            row("baseline: client echo", [client_p50, client_p99, None, None]),
            row("baseline: peer echo", [self.peer_echo_p50_us, self.peer_echo_p99_us, None, None]),
        ];
        let checkpoints = format!(
            "{} checkpoints; p99 during them {} us ({} records), outside {} us",
            self.checkpoints,
            shown(self.p99_during_checkpoints_us),
            self.records_during_checkpoints,
            shown(self.p99_outside_checkpoints_us),
        );
        [
            format!(
                "{} nodes, {} clients x {} in flight over {} connections, {} channels, records of {} bytes, {} s",
                self.nodes,
                self.clients,
                self.in_flight,
                self.connections,
                self.channels,
                self.record_bytes,
                self.seconds
            ),
            table(&["microseconds", "p50", "p99", "p99.9", "max"], rows),
            self.beside_the_disk().unwrap_or_else(|| {
                "the disk was not measured: name a directory on the disk of the nodes with --dir".to_owned()
            }),
            format!("{:.0} records/s; {:.1} records per sync", self.records_per_s, self.records_per_fsync),
            checkpoints,
        ]
        .join("\n")
    }
}
