//! Disaster test: loses all nodes of a cluster, restores it from its archive, and checks the result.
//!
//! Each seed draws a [`plan`] of features and faults. Then a [`world`] does this twice:
//! 1. It runs a random history of [`steps`] and [`backups`] on real processes, while the [`store`]
//!    and single [`nodes`] fail. The [`model`] records each state of the cluster.
//! 2. It kills all nodes, starts a new cluster and [restores](restore) the old one into it.
//! 3. It [reads](observe) the whole new cluster, and [compares](check) it with the model.
//!
//! Then it does the same with a [`pipeline`], work [`queues`] and a [`ledger`] of transactions, which run during the backups.
//!
//! A seed mostly waits, so several run at the same time, each with its own ports and folder.
//!
//! Not here: power cuts, and faults of the network between nodes (`crate::faults`).

mod backups;
mod check;
mod encryption;
mod kafka;
mod ledger;
mod model;
mod nodes;
mod observe;
mod pipeline;
mod plan;
mod queues;
mod restore;
mod retention;
mod site;
mod steps;
mod store;
mod world;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use tidelog_pairs::Pairs;
use tidelog_tools::files::{failed, remove_folder};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::Instant;

use crate::error::{ChaosError, Result};
use crate::run::RunFlags;
use plan::Feature;
use world::{History, World};

/// Ports of one job: enough for two attempts to place five nodes.
const PORTS_PER_JOB: u16 = 100;
/// The file with the report of a failed seed, in its kept folder.
const REPORT: &str = "report.txt";

/// The flags of the disaster test.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Seeds to run, both ends included, or one seed. The default is that of the gate: its seeds draw every fault.
    #[arg(long, value_name = "A..B", default_value = "2..5", value_parser = seeds)]
    seeds: RangeInclusive<u64>,
    /// Seeds that run at the same time.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=30))]
    jobs: u16,
    /// Directory with `tidelog` and `tidelogd`. Default: that of this program.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// First port of the nodes. Each job uses 100 ports.
    #[arg(long, default_value_t = 16_000, value_parser = clap::value_parser!(u16).range(1024..=60_000))]
    first_port: u16,
}

fn seeds(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(format!("`{text}` is not a range of seeds: write A..B, both included, such as 1..100")),
    }
}

/// The result of all seeds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Summary {
    seeds: u64,
    /// The seeds that have enabled encryption.
    encrypted: u64,
    seconds: u64,
    /// How often each notable event occurred, in all seeds.
    events: BTreeMap<&'static str, u64>,
    #[serde(rename = "never_met", serialize_with = "never_met")]
    pairs: Pairs,
    failed: BTreeMap<u64, FailedHistory>,
}

fn never_met<S: serde::Serializer>(pairs: &Pairs, out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(pairs.never())
}

#[derive(Debug, Serialize)]
struct FailedHistory {
    history: Vec<String>,
    violations: String,
    kept: PathBuf,
}

impl FailedHistory {
    fn text(&self, seed: u64) -> String {
        let mut lines = vec![format!("history of seed {seed}:")];
        lines.extend(self.history.iter().cloned());
        lines.extend(self.violations.lines().map(|line| format!("BROKEN: seed {seed}: {line}")));
        lines.push(format!("kept {}\n", self.kept.display()));
        lines.join("\n")
    }

    /// Writes the report at once, because an interrupted run prints no summary.
    #[expect(clippy::disallowed_methods, reason = "writes the report beside the files of the nodes")]
    fn save(&self, seed: u64) -> Result<()> {
        let path = self.kept.join(REPORT);
        Ok(std::fs::write(&path, self.text(seed)).map_err(failed(&path, "write it"))?)
    }
}

impl Summary {
    pub(crate) fn is_good(&self) -> bool {
        self.failed.is_empty()
    }

    /// The violations come last, because some CI systems keep only the end of a log.
    pub(crate) fn text(&self) -> String {
        let mut lines: Vec<String> =
            self.events.iter().map(|(event, count)| format!("{count:>8}  {event}")).collect();
        lines.push(self.pairs.to_string().trim_end().to_owned());
        lines.extend(self.failed.iter().map(|(seed, failure)| failure.text(*seed).trim_end().to_owned()));

        let failed: Vec<&u64> = self.failed.keys().collect();
        let result =
            if failed.is_empty() { "no violation".to_owned() } else { format!("failed: {failed:?}") };
        lines.push(format!(
            "{} seeds in {} s, {} of them encrypted, {result}",
            self.seeds, self.seconds, self.encrypted
        ));
        lines.join("\n")
    }

    /// Adds the result of a seed, and deletes its files if it has passed. Otherwise adds its report to them.
    fn add(&mut self, place: RunFlags, history: History, outcome: Result<()>) -> Result<()> {
        self.seeds += 1;
        self.encrypted += u64::from(history.features.contains(&Feature::Encryption));
        let seed = place.seed;
        let seconds = history.seconds();
        self.pairs.add(history.features.iter().map(|feature| feature.name()));
        for (event, count) in history.events {
            *self.events.entry(event).or_default() += count;
        }

        match outcome {
            Ok(()) => {
                eprintln!("seed {seed} passed in {seconds:.0} s");
                Ok(remove_folder(&place.dir)?)
            }
            Err(error) if error.is_finding() => {
                let violations = error.to_string();
                eprintln!("seed {seed} FAILED: {}", violations.lines().next().unwrap_or_default());
                let failure = FailedHistory { history: history.lines, violations, kept: place.dir };
                failure.save(seed)?;
                self.failed.insert(seed, failure);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

/// Runs all seeds, each in a folder below that of `place`.
///
/// # Errors
/// This machine cannot run the test. Violations are no errors, but part of the summary.
pub(crate) async fn run(options: &Options, place: &RunFlags) -> Result<Summary> {
    let path = options.programs.as_ref().map_or_else(|| place.server.clone(), |dir| dir.join("tidelogd"));
    let server = std::path::absolute(&path).map_err(|source| ChaosError::Start { path, source })?;
    let pairs = Pairs::new(Feature::ALL.iter().map(|(feature, _)| feature.name()));
    let began = Instant::now();
    let mut summary = Summary { pairs, ..Summary::default() };
    let mut seeds = options.seeds.clone();
    let mut idle: Vec<u16> = (0..options.jobs).collect();
    let tasks = LocalSet::new();
    let mut running = JoinSet::new();

    loop {
        while let Some((job, seed)) = idle.pop().and_then(|job| Some((job, seeds.next()?))) {
            let first = options.first_port + job * PORTS_PER_JOB;
            let place =
                RunFlags { seed, dir: place.dir.join(format!("seed-{seed}")), server: server.clone() };
            let task = async move {
                let mut history = History::new();
                let run = World::run(&place, first..first + PORTS_PER_JOB, &mut history);
                let outcome = Box::pin(run).await;
                (job, place, history, outcome)
            };
            running.spawn_local_on(task, &tasks);
        }

        let Some(ended) = tasks.run_until(running.join_next()).await else { break };
        // Nothing cancels a task, so only a panic ends one without a result.
        let (job, place, history, outcome) =
            ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        idle.push(job);
        summary.add(place, history, outcome)?;
    }

    summary.seconds = began.elapsed().as_secs();
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use tidelog_tools::files::last_lines;

    use super::*;

    #[test]
    fn a_failed_seed_leaves_its_report_in_its_folder() {
        let dir = tempfile::tempdir().unwrap();
        let mut history = History::new();
        history.note("LOSE ALL NODES");
        let place = RunFlags { seed: 7, dir: dir.path().to_owned(), server: PathBuf::new() };
        Summary::default().add(place, history, Err(ChaosError::broken("a gap".to_owned()))).unwrap();
        let report = last_lines(&dir.path().join(REPORT), 10);
        assert!(report.contains("LOSE ALL NODES | BROKEN: seed 7: a gap"), "{report}");
    }

    /// Regression: a seed failed in CI, which kept only the last ten lines. These listed the pairs that
    /// had never met, so the violation was unknown.
    #[test]
    fn the_summary_ends_with_the_violations() {
        let dir = tempfile::tempdir().unwrap();
        let mut history = History::new();
        history.count("backups");
        let place = RunFlags { seed: 7, dir: dir.path().to_owned(), server: PathBuf::new() };
        let mut summary = Summary::default();
        summary.add(place, history, Err(ChaosError::broken("a gap".to_owned()))).unwrap();

        let text = summary.text();
        assert_eq!(text.lines().nth_back(2), Some("BROKEN: seed 7: a gap"), "{text}");
    }
}
