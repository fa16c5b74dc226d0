//! One random run.
//!
//! 1. Clients write to the old cluster. The new one begins to mirror it.
//! 2. Faults strike both clusters and the way between them, and an operator changes topics.
//! 3. The faults end. Each copy must become equal to its source, or say why it cannot.
//! 4. The clients move over after a promotion or a failover, again with faults.
//! 5. In half of the runs, the records return to the old cluster.
//!
//! Clients, faults and this story are futures of one task. A violated property is a panic whose message begins with its name.

mod clients;
mod cutover;
mod faults;
mod keys;
mod oracles;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::select;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tidelog_messages::access::{Acl, Effect, Operation, Principal, Resource, ResourceKind};
use tidelog_messages::protocol::{AccessRequest, QueueRequest, Request};
use tidelog_sim::chance::Chance;
use tidelog_wire::ids::LogId;

use crate::Place;
use crate::cluster::{Cluster, EncryptionStart, Shape};
use crate::journal::Journal;
use crate::ledger::Ledger;
use crate::source::{Product, READER};
use crate::world::{Time, World};

/// The topic that is trimmed and grows, the compacted one, and a later one whose history is rewritten.
const PLAIN: &str = "m-plain";
const KEYS: &str = "m-keys";
const EXTRA: &str = "m-extra";
const PATTERN: &str = "m-*";
/// The consumer group and the share group.
const BILLING: &str = "billing";
const JOBS: &str = "jobs";
/// A `delete.retention.ms` that an outage exceeds.
const SHORT_DEADLINE_MS: u64 = 5_000;
/// When the old and the new cluster encrypt, in every other seed.
const ENCRYPTION: [(EncryptionStart, EncryptionStart); 5] = [
    (EncryptionStart::Never, EncryptionStart::Always),
    (EncryptionStart::Never, EncryptionStart::Later),
    (EncryptionStart::Always, EncryptionStart::Always),
    (EncryptionStart::Always, EncryptionStart::Never),
    (EncryptionStart::Later, EncryptionStart::Later),
];

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) old: Shape,
    pub(crate) new: Shape,
    has_short_deadline: bool,
    has_retention: bool,
    has_queue: bool,
    fails_over: bool,
    returns: bool,
    /// Longest time between two faults of nodes.
    fault_ms: u64,
    storm_ms: u64,
}

impl Settings {
    pub(crate) fn of(seed: u64) -> Self {
        let mut chance = Chance::new(seed).fork(611);
        let products = [Product::Tidelog, Product::Tidelog, Product::Kafka, Product::OldKafka];
        let product = chance.pick(&products).unwrap_or(Product::Tidelog);
        let encryption = Chance::new(seed).fork(613).pick(&ENCRYPTION).filter(|_| seed % 2 == 1);
        let (of_old, of_new) = encryption.unwrap_or((EncryptionStart::Never, EncryptionStart::Never));
        let mut shape = |product, three_one_in, encrypts| Shape {
            nodes: if chance.one_in(three_one_in) { 3 } else { 1 },
            product,
            has_archive: chance.one_in(8),
            encrypts,
        };

        Self {
            old: shape(product, 4, of_old),
            new: shape(Product::Tidelog, 2, of_new),
            has_short_deadline: chance.one_in(3),
            has_retention: chance.one_in(3),
            has_queue: product == Product::Tidelog && chance.one_in(2),
            fails_over: chance.one_in(2),
            returns: chance.one_in(2),
            fault_ms: chance.between(1_000, 8_000),
            storm_ms: chance.between(8_000, 16_000),
        }
    }
}

/// Clients or faults that the story starts and stops together.
#[derive(Debug, Default)]
struct Activity {
    is_on: Cell<bool>,
    /// The steps that have begun and not ended.
    steps: Cell<u32>,
}

/// The state of a run.
pub(crate) struct Story<'a> {
    settings: Settings,
    world: &'a World,
    time: &'a Time,
    journal: &'a Journal,
    chance: RefCell<Chance>,
    ledger: RefCell<Ledger>,
    /// The cluster that the clients use, and the other one.
    sides: Cell<(&'a Arc<Cluster>, &'a Arc<Cluster>)>,
    /// The number of partitions of each topic.
    topics: RefCell<BTreeMap<&'static str, u32>>,
    /// The log starts before the mirror existed.
    first_starts: RefCell<BTreeMap<Place, u64>>,
    /// For each commit of [`BILLING`], the ends that copies must reach before it. Its metadata is its position here.
    commits: RefCell<Vec<Vec<(Place, LogId, u64)>>>,
    /// The producers learn of no stored batch. So each has a retry for the other cluster.
    loses_answers: Cell<bool>,
    /// [`EXTRA`] was truncated or recreated, so its copy may halt.
    is_rewritten: Cell<bool>,
    /// Kafka has moved [`KEYS`] to another broker, so its copy may be unproven.
    was_reassigned: Cell<bool>,
    /// A single node has no other clock to compare its own with. Its time was ahead by at most so many ms.
    believed_ahead_ms: Cell<i64>,
    had_damage: Cell<bool>,
    producers: Activity,
    transactors: Activity,
    consumers: Activity,
    /// The clients of the copy.
    watchers: Activity,
    faults: Activity,
    /// Outages and changes of topics.
    changes: Activity,
}

/// The rules that the mirror must copy.
fn rules_of_reader() -> [Acl; 2] {
    let resource = Resource { kind: ResourceKind::Channel, name: PLAIN.to_owned() };
    let allowance = Acl::allow(Principal::User(READER.to_owned()), resource, [Operation::Read].into());
    [Acl { effect: Effect::Deny, from: "192.0.2.7".parse().ok(), ..allowance.clone() }, allowance]
}

fn start(activities: &[&Activity]) {
    activities.iter().for_each(|activity| activity.is_on.set(true));
}

impl<'a> Story<'a> {
    pub(crate) fn new(seed: u64, settings: Settings, world: &'a World) -> Self {
        Self {
            settings,
            world,
            time: &world.time,
            journal: &world.journal,
            chance: RefCell::new(Chance::new(seed).fork(612)),
            ledger: RefCell::default(),
            sides: Cell::new((&world.old, &world.new)),
            topics: RefCell::default(),
            first_starts: RefCell::default(),
            commits: RefCell::default(),
            loses_answers: Cell::new(false),
            is_rewritten: Cell::new(false),
            was_reassigned: Cell::new(false),
            believed_ahead_ms: Cell::new(0),
            had_damage: Cell::new(false),
            producers: Activity::default(),
            transactors: Activity::default(),
            consumers: Activity::default(),
            watchers: Activity::default(),
            faults: Activity::default(),
            changes: Activity::default(),
        }
    }

    pub(crate) async fn run(&self) {
        let beside = FuturesUnordered::from_iter([
            self.produce(PLAIN).boxed_local(),
            self.produce(KEYS).boxed_local(),
            self.produce(EXTRA).boxed_local(),
            self.transact("bank").boxed_local(),
            self.transact("shop").boxed_local(),
            self.read_copies().boxed_local(),
            self.repeat(&self.consumers, 2_500, async || self.commit().await).boxed_local(),
            self.repeat(&self.consumers, 2_500, async || self.work().await).boxed_local(),
            self.repeat(&self.watchers, 2_000, async || self.watch_commits().await).boxed_local(),
            self.repeat(&self.watchers, 8_000, async || self.watch_refusals().await).boxed_local(),
            self.repeat(&self.producers, 2_000, async || self.clean().await).boxed_local(),
            self.repeat(&self.faults, self.settings.fault_ms, async || self.strike().await).boxed_local(),
            self.repeat(&self.changes, 7_000, async || self.disturb_mirror().await).boxed_local(),
            self.repeat(&self.changes, 4_000, async || self.change_topics().await).boxed_local(),
            self.change_keys().boxed_local(),
        ]);
        select(self.tell().boxed_local(), beside.count().boxed_local()).await;
    }

    async fn tell(&self) {
        self.create_topics().await;
        self.start_clients();
        self.time.pass(self.between(0, 4_000)).await;
        if self.one_in(2) {
            let trimmed = self.trim().await;
            self.first_starts.borrow_mut().extend(trimmed);
        }

        self.standby().follow(PATTERN).await;
        start(&[&self.watchers, &self.faults, &self.changes]);
        self.home().behaviour().is_unreliable = true;
        self.time.pass(self.settings.storm_ms).await;
        self.stop(&[&self.changes]).await;
        self.check_secrecy();

        if !self.settings.fails_over || self.one_in(2) {
            self.calm_down().await;
            self.converge().await;
            if self.one_in(4) {
                self.verify_forgery().await;
            }
        }

        let promotions = match self.settings.fails_over {
            true => Box::pin(self.fail_over()).await,
            false => Box::pin(self.promote()).await,
        };
        self.check_watch(&promotions).await;

        match (self.settings.returns, self.settings.old.product) {
            (false, _) => {}
            (true, Product::Tidelog) => Box::pin(self.return_to_tidelog(&promotions)).await,
            (true, Product::Kafka | Product::OldKafka) => Box::pin(self.return_to_kafka(&promotions)).await,
        }
        self.check_secrecy();
    }

    async fn create_topics(&self) {
        let old = self.home();
        let Settings { has_retention, has_short_deadline, .. } = self.settings;
        let partitions = if self.one_in(2) { 1 } else { 2 };
        old.create(
            PLAIN,
            partitions,
            &[("retention.records", if has_retention { "15" } else { "-1" }), ("segment.ms", "4000")],
        )
        .await;

        let deadline_ms = if has_short_deadline { SHORT_DEADLINE_MS } else { 86_400_000 };
        let deadline = deadline_ms.to_string();
        let mut settings = vec![("segment.ms", "2000"), ("min.cleanable.dirty.ratio", "0.1")];
        if old.shape.product == Product::Tidelog {
            settings.extend([("cleanup.policy", "compact"), ("delete.retention.ms", deadline.as_str())]);
        } else {
            old.behaviour().compacted.insert(KEYS, deadline_ms);
        }

        old.create(KEYS, 1, &settings).await;
        self.topics.borrow_mut().extend([(PLAIN, partitions), (KEYS, 1)]);
        if self.one_in(3) {
            self.create_extra().await;
        }

        for rule in rules_of_reader() {
            old.done(Request::Access(AccessRequest::Allow(rule))).await;
        }

        if self.settings.has_queue {
            let group = JOBS.to_owned();
            let channel = PLAIN.to_owned();
            old.done(Request::Queues(QueueRequest::Subscribe {
                group,
                channel,
                starts: Vec::new(),
                tenant: None,
            }))
            .await;
        }
    }

    /// Takes a `step` after each random pause, while the activity is on. A step may give up at any point.
    async fn repeat(
        &self,
        activity: &Activity,
        pause_ms_max: u64,
        mut step: impl AsyncFnMut() -> Option<()>,
    ) {
        loop {
            self.time.pass(self.between(1, pause_ms_max)).await;
            if activity.is_on.get() {
                activity.steps.set(activity.steps.get() + 1);
                Box::pin(step()).await;
                activity.steps.set(activity.steps.get() - 1);
            }
        }
    }

    /// Waits until the current steps have ended.
    async fn stop(&self, activities: &[&Activity]) {
        activities.iter().for_each(|activity| activity.is_on.set(false));
        while activities.iter().any(|activity| activity.steps.get() > 0) {
            self.time.pass(50).await;
        }
    }

    fn start_clients(&self) {
        start(&[&self.producers, &self.transactors, &self.consumers]);
    }

    /// Ends the faults and the load.
    async fn calm_down(&self) {
        self.stop(&[&self.faults, &self.producers, &self.transactors, &self.consumers]).await;
        for cluster in [self.home(), self.standby()] {
            let mut behaviour = cluster.behaviour();
            behaviour.is_unreliable = false;
            behaviour.damages_once = false;
            behaviour.is_cut = false;
            behaviour.holds_fetches = false;
        }
        self.journal.say(&"calm");
    }

    /// The cluster that the clients use.
    const fn home(&self) -> &'a Arc<Cluster> {
        self.sides.get().0
    }

    const fn standby(&self) -> &'a Arc<Cluster> {
        self.sides.get().1
    }

    fn places(&self) -> Vec<Place> {
        self.topics
            .borrow()
            .iter()
            .flat_map(|(topic, count)| (0..*count).map(|partition| (*topic, partition)))
            .collect()
    }

    /// A random partition of these topics.
    fn any_place(&self, topics: &[&str]) -> Option<Place> {
        let mut places = self.places();
        places.retain(|(topic, _)| topics.contains(topic));
        self.pick(&places)
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> Option<T> {
        self.chance.borrow_mut().pick(choices)
    }

    fn between(&self, low: u64, high: u64) -> u64 {
        self.chance.borrow_mut().between(low, high)
    }

    fn one_in(&self, count: u64) -> bool {
        self.chance.borrow_mut().one_in(count)
    }
}
