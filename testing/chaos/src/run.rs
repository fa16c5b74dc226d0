//! A run has two phases. Each phase starts a new cluster, injects faults under load, and checks all
//! records at the end.
//!
//! | phase | data directories | network | faults |
//! |---|---|---|---|
//! | processes | normal folders | proxy | processes, network, lost directories |
//! | disks | simulated disks | direct | power failures, slow and full disks |
//!
//! The phases are separate because a simulated disk uses much processor time. Faults of processes
//! and of the network should hit programs at full speed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use fastrand::Rng;
use indicatif::ProgressBar;
use tidelog_tools::files::remove_folder;
use tokio::time::Instant;

use crate::cluster::{Cluster, Setup, StartMode, new_authority};
use crate::disk::Disk;
use crate::error::{ChaosError, Result};
use crate::faults::{Fault, FaultSequence};
use crate::keys::KeyFile;
use crate::load::Load;
use crate::network::Proxy;
use crate::report::Report;
use crate::test_cluster::TestCluster;

/// Number of nodes in a cluster.
const NODES: u64 = 3;
/// Number of additional nodes that may join.
const SPARE_NODES: u64 = 2;
/// Small files and frequent checkpoints, so that even a short run creates many.
const SETTINGS: [&str; 4] =
    ["--segment-bytes=256KiB", "--checkpoint-bytes=2MiB", "--checkpoint-seconds=4", "--raft-apply-threads=3"];
/// Time between two faults, in milliseconds.
const CALM_MS: RangeInclusive<u64> = 500..=2500;
/// A run of this length or more must include every kind of fault.
const ALL_DEMANDED: Duration = Duration::from_secs(600);

/// What every run and measurement needs.
#[derive(Clone, Debug)]
pub(crate) struct RunFlags {
    /// Seed for all random decisions.
    pub(crate) seed: u64,
    pub(crate) server: PathBuf,
    /// Folder for all files. Must be empty or not exist.
    pub(crate) dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Plan {
    /// Duration of the faults in minutes. From 10 minutes on, the run fails if a kind of fault
    /// never occurred.
    #[arg(long, default_value_t = 10.0, value_parser = minutes)]
    minutes: f64,
    /// Seed of an earlier run, to repeat its faults. Random by default.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Records that each of the five writers sends every 20 ms.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=1000))]
    burst: u64,
    /// Make the disks skip all syncs and report success. The run must then find violations.
    #[arg(long)]
    skip_syncs: bool,
    /// Kinds of faults to omit.
    #[arg(long, value_delimiter = ',', value_name = "FAULT,...")]
    without: Vec<Fault>,
    /// Inject only these kinds of faults, for example `replace_in_turn`.
    #[arg(long, value_delimiter = ',', value_name = "FAULT,...", conflicts_with = "without")]
    only: Vec<Fault>,
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    if (0.05..=1440.0).contains(&minutes) { Ok(minutes) } else { Err("0.05 to 1440 minutes".to_owned()) }
}

impl Plan {
    /// Duration of the faults in both phases together.
    fn time(&self) -> Duration {
        Duration::from_secs_f64(self.minutes * 60.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Processes,
    Disks,
}

impl Phase {
    /// The phases of a run in order. Omits a phase if all of its faults are omitted.
    fn of(plan: &Plan) -> Vec<Self> {
        let phases = [Self::Processes, Self::Disks];
        phases.into_iter().filter(|phase| !phase.kinds(plan).is_empty()).collect()
    }

    const fn folder(self) -> &'static str {
        match self {
            Self::Processes => "processes",
            Self::Disks => "disks",
        }
    }

    /// Duration of the phase. The first phase has twice as many kinds of faults, and each takes
    /// about as long.
    fn share(self, plan: &Plan) -> Duration {
        match self {
            _ if Self::of(plan).len() == 1 => plan.time(),
            Self::Processes => plan.time() * 2 / 3,
            Self::Disks => plan.time() / 3,
        }
    }

    fn kinds(self, plan: &Plan) -> Vec<Fault> {
        let kinds: &[Fault] = match self {
            Self::Processes => &Fault::ON_PROCESSES,
            Self::Disks => &Fault::ON_DISKS,
        };
        let is_wanted = |fault: &Fault| plan.only.is_empty() || plan.only.contains(fault);
        kinds.iter().copied().filter(|fault| is_wanted(fault) && !plan.without.contains(fault)).collect()
    }
}

/// A run in progress.
struct Run<'a> {
    plan: &'a Plan,
    place: &'a RunFlags,
    progress: &'a ProgressBar,
    is_silent: bool,
    report: Report,
}

/// Executes `plan`. The report contains all violations of the cluster. A silent run does not print single
/// faults.
///
/// # Errors
/// [`ChaosError`] if this machine cannot run the test.
pub(crate) async fn run(
    plan: &Plan,
    place: &RunFlags,
    progress: &ProgressBar,
    is_silent: bool,
) -> Result<Report> {
    let began = Instant::now();
    let phases = Phase::of(plan);
    if phases.contains(&Phase::Disks) {
        probe(place)?;
    }

    let kinds: Vec<Fault> = phases.iter().flat_map(|phase| phase.kinds(plan)).collect();
    let report = Report { all_demanded: plan.time() >= ALL_DEMANDED, ..Report::new(place.seed, &kinds) };
    let mut run = Run { plan, place, progress, is_silent, report };
    let mut rng = Rng::with_seed(place.seed);
    for phase in phases {
        match run.phase(phase, rng.fork()).await {
            Err(error) if error.is_finding() => run.report.checked.violations.push(error.to_string()),
            outcome => outcome?,
        }
        if !run.report.checked.violations.is_empty() {
            run.report.kept = Some(place.dir.clone());
            break;
        }
    }

    run.report.seconds = began.elapsed().as_secs();
    Ok(run.report)
}

/// Checks that disks can be mounted, before the first phase starts.
fn probe(place: &RunFlags) -> Result<()> {
    let mounted = Disk::mount(&place.dir.join("probe"), place.seed).map(drop);
    if mounted.is_err() {
        remove_folder(&place.dir)?;
    }
    Ok(mounted?)
}

impl Run<'_> {
    async fn phase(&mut self, phase: Phase, mut rng: Rng) -> Result<()> {
        self.progress.set_message(format!("{}: starting {NODES} nodes", phase.folder()));
        let mut test_cluster = self.set(phase, &mut rng).await?;
        let outcome = self.play(&mut test_cluster, phase, rng).await;
        // Check the acknowledged records even if the phase failed.
        let kept = self.finish(&mut test_cluster, phase).await;

        if !self.report.checked.violations.is_empty() || outcome.is_err() || kept.is_err() {
            for (node, disk) in &test_cluster.disks {
                // Report the earlier error in any case.
                if let Err(error) = disk.copy_out() {
                    self.progress.suspend(|| eprintln!("cannot copy the disk of node {node}: {error}"));
                }
            }
        }
        outcome.and(kept)
    }

    /// Starts a new cluster and its load.
    async fn set(&self, phase: Phase, rng: &mut Rng) -> Result<TestCluster> {
        let dir: &Path = &self.place.dir.join(phase.folder());
        let mut setup = Setup {
            spare: if phase == Phase::Processes { SPARE_NODES } else { 0 },
            is_proxied: true,
            writes_once: true,
            ..Setup::new(NODES, &SETTINGS)
        };

        let keys = KeyFile::of_seed(self.place.seed, dir)?;
        setup.flags.extend(keys.iter().map(KeyFile::flag));
        let cluster = Cluster::create(dir, &self.place.server, &new_authority(rng)?, setup)?;
        let nodes: Vec<u64> = (0..NODES).collect();
        let mut disks = BTreeMap::new();

        if phase == Phase::Disks {
            for node in &nodes {
                disks.insert(*node, Disk::mount(&cluster.layout.data_dir(*node), rng.u64(..))?);
            }
        }

        let addresses = cluster.setup.nodes().map(|node| Ok((node, cluster.peer_addresses(node)?)));
        let proxy =
            Proxy::start(addresses.collect::<Result<_>>()?, rng.fork()).await.map_err(ChaosError::Proxy)?;
        // After a failure, the nodes must end before their disks.
        let mut cluster = cluster;
        cluster.start_all(&nodes, StartMode::Bootstrap).await?;

        let client = cluster.client()?;
        let load = Load::start(cluster.client()?, self.plan.burst, rng.fork()).await?;
        if self.plan.skip_syncs {
            disks.values().for_each(Disk::skip_syncs);
        }

        Ok(TestCluster {
            cluster,
            nodes,
            proxy,
            disks,
            disks_that_lost: 0,
            client,
            load,
            keys,
            rng: rng.fork(),
        })
    }

    async fn play(&mut self, test_cluster: &mut TestCluster, phase: Phase, mut rng: Rng) -> Result<()> {
        let mut faults = FaultSequence::new(&phase.kinds(self.plan), rng.fork());
        test_cluster.progress().await?;
        let until = Instant::now() + phase.share(self.plan);
        while Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(rng.u64(CALM_MS))).await;
            let Some(fault) = faults.draw() else { break };
            let acknowledged = test_cluster.load.ledger().counts().0;
            self.progress.set_message(format!("{}: {fault:?}, {acknowledged} acknowledged", phase.folder()));

            let began = Instant::now();
            test_cluster.load.forget_pauses();
            if test_cluster.keys.is_some() && (!test_cluster.load.is_encrypted() || rng.bool()) {
                Box::pin(test_cluster.inject_during_key_change(fault)).await?;
                self.report.key_changes += 1;
            } else {
                test_cluster.inject(fault).await?;
            }

            let took = began.elapsed();
            let pause = test_cluster.load.longest_pause();
            self.report.done(fault, took, pause);
            if !self.is_silent {
                let took = took.as_millis();
                let pause = pause.as_millis();
                self.progress.suspend(|| {
                    eprintln!("{fault:?}: recovered after {took} ms, longest pause of a log {pause} ms");
                });
            }
        }
        Ok(())
    }

    /// Stops the load and checks the cluster.
    async fn finish(&mut self, test_cluster: &mut TestCluster, phase: Phase) -> Result<()> {
        self.progress.set_message(format!("{}: checking all records", phase.folder()));
        test_cluster.load.stop().await;
        let outcome = self.check(test_cluster).await;
        let report = &mut self.report;
        report.checked.violations.extend(test_cluster.cluster.ended().iter().cloned());

        let ledger = test_cluster.load.ledger();
        let (acknowledged, refused, unknown) = ledger.counts();
        report.records.acknowledged += acknowledged;
        report.records.refused += refused;
        report.records.unknown += unknown;
        report.disks_that_lost += test_cluster.disks_that_lost;
        report.recreated += test_cluster.load.recreated().saturating_sub(1);

        let (sent_on, lost) = test_cluster.proxy.counts();
        report.datagrams = (report.datagrams.0 + sent_on, report.datagrams.1 + lost);
        outcome
    }

    async fn check(&mut self, test_cluster: &mut TestCluster) -> Result<()> {
        let ledger = test_cluster.load.ledger().clone();
        let kept = self.report.checked.read_back(&test_cluster.client, &ledger).await;
        // Stop the nodes in any case, because the report includes unclean shutdowns.
        test_cluster.cluster.stop_all().await?;
        self.report.checked.files(&kept?, |node| test_cluster.cluster.layout.data_dir(node))?;
        if let Some(keys) = &test_cluster.keys {
            self.report.searched += keys.search_with_control().await?.files;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test. On machines that cannot mount disks, `--without` with all disk faults did
    /// not help: the phase still started and ended the run.
    #[test]
    fn a_phase_without_faults_is_omitted() {
        let time = Duration::from_secs(600);
        let plan = |without: &[Fault]| Plan {
            minutes: 10.0,
            seed: None,
            burst: 1,
            skip_syncs: false,
            without: without.to_vec(),
            only: Vec::new(),
        };

        assert_eq!(Phase::of(&plan(&[Fault::Wipe])), [Phase::Processes, Phase::Disks]);
        let alone = plan(&Fault::ON_DISKS);
        assert_eq!(Phase::of(&alone), [Phase::Processes]);
        assert_eq!(Phase::Processes.share(&alone), time);
    }
}
