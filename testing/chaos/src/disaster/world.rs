//! One seed: a cluster, its successors, and the clients that outlive them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use tidelog_tls::Authority;
use tokio::time::Instant;

use super::kafka::Producer;
use super::model::Model;
use super::nodes::FAULTS;
use super::plan::{Feature, Plan};
use super::site::Site;
use super::steps::Step;
use super::store::Store;
use crate::cluster::new_authority;
use crate::error::{ChaosError, Result};
use crate::keys::{CONTROL, KeyFile};
use crate::run::RunFlags;

/// Clusters that one seed loses.
const LOSSES: u64 = 2;
/// Steps of a cluster before its loss.
const STEPS: Range<usize> = 25..50;

/// What happened in one seed.
#[derive(Debug)]
pub(super) struct History {
    began: Instant,
    pub(super) lines: Vec<String>,
    pub(super) events: BTreeMap<&'static str, u64>,
    /// The features and faults that the seed has used.
    pub(super) features: BTreeSet<Feature>,
}

impl History {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), lines: Vec::new(), events: BTreeMap::new(), features: BTreeSet::new() }
    }

    pub(super) fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    pub(super) fn note(&mut self, what: &str) {
        self.lines.push(format!("{:>7.2}  {what}", self.seconds()));
    }

    pub(super) fn used(&mut self, feature: Feature) {
        self.features.insert(feature);
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }
}

/// What a new cluster needs.
struct Ground {
    place: RunFlags,
    ports: Range<u16>,
    authority: Authority,
    key_flag: Option<String>,
    plan: Plan,
}

impl Ground {
    async fn start(&self, number: u64, store: Store, rng: &mut Rng, history: &mut History) -> Result<Site> {
        // The last cluster only receives restores.
        let nodes = rng
            .choice([1, 1, 1, 1, 3, 3, 3, 3, 3, 5])
            .filter(|_| number <= LOSSES || rng.bool())
            .unwrap_or(1);

        // The cluster with the load needs a second link that is not slow.
        let nodes =
            if number == LOSSES && self.plan.has(Feature::SlowLink) { u64::max(nodes, 3) } else { nodes };
        let groups = rng.u64(2..=3);
        let url = store.url();
        history.note(&format!(
            "start cluster-{number} with {nodes} nodes, {groups} groups and the archive {url}"
        ));

        let place = RunFlags { dir: self.place.dir.join(format!("cluster-{number}")), ..self.place.clone() };
        let flags = self.key_flag.iter().cloned().chain([format!("--raft-data-groups={groups}")]).collect();
        Site::start(place, nodes, flags, &self.plan, self.ports.clone(), &self.authority, store).await
    }

    fn new_store(&self, number: u64) -> Result<Store> {
        Store::create(self.place.dir.join(format!("archive-{number}")))
    }
}

/// A cluster whose nodes are lost.
pub(super) struct LostCluster {
    pub(super) model: Model,
    pub(super) store: Store,
    /// Its name in the archive.
    pub(super) name: String,
    at: Instant,
}

impl LostCluster {
    /// The flag that tells a restore when it was lost.
    pub(super) fn time_flag(&self) -> String {
        format!("--lost-at={}s", self.at.elapsed().as_secs() + 1)
    }
}

pub(super) struct World<'a> {
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    pub(super) history: &'a mut History,
    /// The running cluster, and its model.
    pub(super) site: Site,
    pub(super) model: Model,
    pub(super) producers: Vec<Producer>,
    /// Ids and epochs that any cluster has given to a producer.
    pub(super) producer_ids: BTreeSet<(i64, i16)>,
    /// Every user and password that was ever set, the newest first.
    pub(super) passwords: Vec<(String, String)>,
    /// `None` in a seed without encryption.
    pub(super) keys: Option<KeyFile>,
    /// Makes records, passwords and names unique.
    serial: u32,
}

impl<'a> World<'a> {
    /// Runs one seed up to its first violation. No process is left on return.
    pub(super) async fn run(place: &RunFlags, ports: Range<u16>, history: &'a mut History) -> Result<()> {
        let mut rng = Rng::with_seed(place.seed);
        let plan = Plan::draw(place.seed, &mut rng);
        let keys = KeyFile::of_seed(place.seed, &place.dir)?;
        history.note(&format!("{plan:?}"));
        history.features.extend(plan.flags().map(|(feature, _)| feature));
        history.features.extend(Some(Feature::RaftVolume).filter(|feature| plan.has(*feature)));

        let mut ground = Ground {
            place: place.clone(),
            ports,
            plan: plan.clone(),
            key_flag: keys.as_ref().map(KeyFile::flag),
            authority: new_authority(&mut rng)?,
        };

        let site = ground.start(0, ground.new_store(0)?, &mut rng, history).await?;
        let producers = Default::default();
        let producer_ids = Default::default();
        let passwords = Default::default();
        let mut world = Self {
            rng,
            plan,
            history,
            site,
            model: Model::new(),
            producers,
            producer_ids,
            passwords,
            keys,
            serial: 0,
        };

        let outcome = Box::pin(world.lose_and_restore(&mut ground)).await;
        // A node that has exited by itself explains other violations.
        world.site.kill().await.and(outcome)?;
        world.search_marker().await
    }

    async fn lose_and_restore(&mut self, ground: &mut Ground) -> Result<()> {
        if self.uses(Feature::Quota) {
            let quota = ["quota", "set", "--client-id", "disaster", "--produce", "256KiB"];
            self.site.ask::<serde_json::Value>(&quota).await?;
        }

        for step in [Step::SetDefault, Step::Create, Step::Create, Step::Append] {
            self.take(step).await?;
        }

        for number in 1..=LOSSES {
            self.take_steps().await?;
            self.lose().await?;
            let mut lost = self.replace(ground, number).await?;
            Box::pin(self.restore(&mut lost)).await?;

            // A new producer first, so that it can collide with an old one.
            self.add_producer().await?;
            for (channel, log) in self.model.current_logs() {
                self.append_to(&channel, log).await?;
            }
            self.back_up(&[]).await?;
        }
        Box::pin(self.lose_under_load(ground)).await
    }

    /// The last loss. Its backups run beside clients that never pause.
    async fn lose_under_load(&mut self, ground: &mut Ground) -> Result<()> {
        if self.plan.has(Feature::WrongClock) && self.site.nodes.len() > 1 {
            let node = Vec::from_iter(self.rng.choice(self.site.nodes.clone()));
            self.shift_clocks(&node, Feature::WrongClock)?;
        }

        let mut jobs = None;
        let mut ledger = None;
        if self.uses(Feature::Pipeline) {
            Box::pin(self.run_pipeline()).await?;
        }
        if self.uses(Feature::Queues) {
            jobs = Some(Box::pin(self.work_on_jobs()).await?);
        }
        if self.uses(Feature::Transactions) {
            ledger = Some(Box::pin(self.keep_ledger()).await?);
        } else {
            self.must_back_up(&["--name", "last"]).await?;
        }

        if !self.plan.has(Feature::Pipeline) {
            self.rotate_keys().await?;
        }

        self.retire_keys().await?;
        self.history.note("LOSE ALL NODES");
        self.site.kill().await?;

        let lost = self.replace(ground, LOSSES + 1).await?;
        match ledger {
            Some(ledger) => Box::pin(self.restore_ledger(&ledger, &lost)).await?,
            None => self.must_restore(&lost, &["--backup", "last"]).await?,
        }

        if self.plan.has(Feature::Pipeline) {
            Box::pin(self.restore_pipeline(&lost)).await?;
        }

        let Some(jobs) = jobs else { return Ok(()) };
        Box::pin(self.restore_jobs(&jobs, &lost)).await
    }

    /// Whether the seed has drawn a feature. If so, the caller must use it.
    pub(super) fn uses(&mut self, feature: Feature) -> bool {
        self.history.features.extend(self.plan.has(feature).then_some(feature));
        self.plan.has(feature)
    }

    async fn take_steps(&mut self) -> Result<()> {
        let count = self.rng.usize(STEPS);
        let mut steps: Vec<Step> = (0..count).map(|_| Step::random(&mut self.rng, &self.plan)).collect();
        // The first wait is early, so that faults and backups follow it.
        let wait =
            if self.plan.has(Feature::Compaction) && self.rng.bool() { Step::Compact } else { Step::Pause };
        steps.insert(self.rng.usize(..count / 2), wait);
        steps.insert(self.rng.usize(count / 2..=count), Step::Pause);

        for (fault, step, nodes) in FAULTS {
            if self.plan.has(fault)
                && self.site.nodes.len() >= nodes
                && !self.history.features.contains(&fault)
            {
                steps.insert(self.rng.usize(count / 4..=count), step);
            }
        }

        if self.keys.is_some() {
            steps.insert(self.rng.usize(count / 2..=count), Step::RotateKeys);
            if self.site.kafka.marker == CONTROL {
                steps.insert(self.rng.usize(..count / 3), Step::EnableKeys);
            }
        }

        for step in steps {
            self.take(step).await?;
        }
        // The cluster must still have everything that the restore is then asked for.
        self.read_all().await
    }

    /// Kills all nodes: right after a backup, during a backup, during an append, or between two steps.
    async fn lose(&mut self) -> Result<()> {
        match self.rng.u8(..4) {
            0 => self.back_up(&[]).await?,
            1 => self.interrupt_backup().await?,
            2 => {
                let within = Duration::from_millis(self.rng.u64(..20));
                tokio::time::timeout(within, self.take(Step::Append)).await.unwrap_or(Ok(()))?;
            }
            _ => {}
        }

        self.history.note("LOSE ALL NODES");
        self.site.kill().await?;
        self.site.store.set_available(true)
    }

    /// Starts the next cluster, with the old certificates or new ones.
    async fn replace(&mut self, ground: &mut Ground, number: u64) -> Result<LostCluster> {
        let mut store = self.site.store.clone();
        let at = Instant::now();
        if self.rng.bool() {
            self.history.note("keep the certificates");
            self.history.count("new clusters with the old certificates");
        } else {
            self.history.count("new clusters with new certificates");
            ground.authority = new_authority(&mut self.rng)?;
            if self.rng.bool() {
                store = ground.new_store(number)?;
            }
        }

        let site = ground.start(number, store, &mut self.rng, self.history).await?;
        let Site { store, name, .. } = std::mem::replace(&mut self.site, site);
        self.enable_keys().await?;
        Ok(LostCluster { model: std::mem::replace(&mut self.model, Model::new()), store, name, at })
    }

    /// A number that this seed has not used yet.
    pub(super) const fn unique(&mut self) -> u32 {
        self.serial += 1;
        self.serial
    }
}

/// Fails if there are violations.
pub(super) fn ensure_none(violations: Vec<String>) -> Result<()> {
    if violations.is_empty() { Ok(()) } else { Err(ChaosError::Broken { violations }) }
}
