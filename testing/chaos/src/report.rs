//! The report of a run: the injected faults and the results of the check.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use crate::check::CheckReport;
use crate::faults::Fault;

/// Statistics of one kind of fault.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct FaultStatistics {
    /// How often it was injected.
    pub(crate) times: u64,
    /// Longest time without an acknowledgement in any log, between the start of the fault and the
    /// recovery of the cluster.
    pub(crate) longest_pause_ms: u64,
    /// Longest time between the start of the fault and the recovery of the cluster.
    pub(crate) longest_ms: u64,
}

/// Number of records by outcome.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Records {
    /// Reported as durable.
    pub(crate) acknowledged: u64,
    /// Reported as not in the log.
    pub(crate) refused: u64,
    /// No outcome reported.
    pub(crate) unknown: u64,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Report {
    /// Seed of the run. It repeats the same faults.
    pub(crate) seed: u64,
    pub(crate) seconds: u64,
    /// Statistics of the injected faults.
    pub(crate) faults: BTreeMap<Fault, FaultStatistics>,
    /// Kinds of faults that did not occur.
    pub(crate) not_done: BTreeSet<Fault>,
    /// Whether the run was long enough to require every kind of fault.
    pub(crate) all_demanded: bool,
    pub(crate) records: Records,
    /// How often a channel was created with the name of a deleted one.
    pub(crate) recreated: u64,
    /// Number of disks that lost unsynced data in a power failure.
    pub(crate) disks_that_lost: u64,
    /// Number of datagrams between nodes that the proxy forwarded, and that it dropped.
    pub(crate) datagrams: (u64, u64),
    /// In an encrypted run: the commands about keys, and the files that have no marker.
    pub(crate) key_changes: u64,
    pub(crate) searched: u64,
    pub(crate) checked: CheckReport,
    /// Folder with all files of the run, if it failed.
    pub(crate) kept: Option<PathBuf>,
}

impl Report {
    /// The report of a run that has not started.
    pub(crate) fn new(seed: u64, kinds: &[Fault]) -> Self {
        Self { seed, not_done: kinds.iter().copied().collect(), ..Self::default() }
    }

    /// Adds a fault to the statistics.
    pub(crate) fn done(&mut self, fault: Fault, took: Duration, pause: Duration) {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.not_done.remove(&fault);
        let done = self.faults.entry(fault).or_default();
        done.times += 1;
        done.longest_ms = done.longest_ms.max(ms(took));
        done.longest_pause_ms = done.longest_pause_ms.max(ms(pause));
    }

    /// Whether the run passed: no violation, and every required fault occurred.
    pub(crate) fn is_good(&self) -> bool {
        let cuts_took = self.disks_that_lost > 0 || !self.faults.contains_key(&Fault::PowerCut);
        let covered = (self.not_done.is_empty() && cuts_took) || !self.all_demanded;
        self.checked.violations.is_empty() && covered && self.records.acknowledged > 0
    }

    pub(crate) fn text(&self) -> String {
        let mut text =
            format!("\n{:<16} {:>5} {:>18} {:>12}\n", "fault", "times", "longest pause, ms", "longest, ms");
        for (fault, done) in &self.faults {
            let name = named(*fault);
            let FaultStatistics { times, longest_pause_ms, longest_ms } = done;
            text.push_str(&format!("{name:<16} {times:>5} {longest_pause_ms:>18} {longest_ms:>12}\n"));
        }

        let Records { acknowledged, refused, unknown } = self.records;
        let CheckReport { logs, replicas, records, files, violations } = &self.checked;
        let recreated = self.recreated;
        let (sent_on, lost) = self.datagrams;
        text.push_str(&format!(
            "\nacknowledged   {acknowledged} records ({refused} rejected, {unknown} with unknown outcome)\n\
             recreated      a channel {recreated} times\n\
             power cuts     lost unsynced data on {} disks\n\
             datagrams      {sent_on} between nodes, {lost} more dropped\n\
             read back      {records} records from {replicas} replicas of {logs} logs\n\
             compared       {files} segment files\n",
            self.disks_that_lost
        ));

        if let Self { key_changes: changes @ 1.., searched, .. } = self {
            text.push_str(&format!(
                "encrypted      {changes} commands about keys, {searched} files without the marker\n"
            ));
        }
        if !self.not_done.is_empty() {
            let kinds: Vec<String> = self.not_done.iter().map(|fault| named(*fault)).collect();
            text.push_str(&format!("not done       {}\n", kinds.join(", ")));
        }

        for violation in violations {
            text.push_str(&format!("BROKEN: {violation}\n"));
        }

        if let Some(kept) = &self.kept {
            text.push_str(&format!("kept           {}\n", kept.display()));
        }

        let verdict = if self.is_good() { "passed" } else { "FAILED" };
        text.push_str(&format!("seed {}, {} s: {verdict}\n", self.seed, self.seconds));
        text
    }
}

/// The name of the kind, as in JSON.
fn named(fault: Fault) -> String {
    let json = serde_json::to_string(&fault).unwrap_or_default();
    json.trim_matches('"').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let mut report = Report::new(7, &[Fault::Kill, Fault::Pause]);
        report.records.acknowledged = 5;
        report.done(Fault::Kill, Duration::from_millis(30), Duration::from_millis(20));
        report.done(Fault::Kill, Duration::from_millis(20), Duration::from_millis(25));
        report
    }

    #[test]
    fn faults_are_counted_with_their_longest_times() {
        let report = report();
        let done = report.faults[&Fault::Kill];
        assert_eq!((done.times, done.longest_ms, done.longest_pause_ms), (2, 30, 25));
        assert!(report.text().contains("not done       pause"), "{}", report.text());
    }

    #[test]
    fn a_run_fails_with_violations_missing_faults_or_no_records() {
        let mut good = report();
        assert!(good.is_good(), "a short run need not include every fault");
        good.all_demanded = true;
        assert!(!good.is_good());
        good.done(Fault::Pause, Duration::ZERO, Duration::ZERO);
        assert!(good.is_good(), "no power cut was requested");

        good.done(Fault::PowerCut, Duration::ZERO, Duration::ZERO);
        assert!(!good.is_good(), "power cuts without lost data test nothing");
        good.disks_that_lost = 1;
        assert!(good.is_good());

        let mut empty = good.clone();
        empty.records.acknowledged = 0;
        assert!(!empty.is_good());
        good.checked.violations.push("log 1/0: chains differ".to_owned());
        assert!(!good.is_good());
        assert!(good.text().contains("BROKEN: log 1/0: chains differ"), "{}", good.text());
    }
}
