//! Two clusters in one virtual time, and the loop that runs them beside a scenario.
//!
//! Each cluster has its own id, network, disks and object store. Each is the source of the other one's mirrors.

use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::future::join;
use tidelog_node::runtime::Executor;
use tidelog_sim::chance::Chance;
use tidelog_sim::environment::processes::{Process, Processes};
use tidelog_sim::node::{Report, run_nodes};

use crate::cluster::{Cluster, Shape};
use crate::journal::Journal;
use crate::source::Product;

/// Longest delay of a scenario that can continue, and the time between two checks of the connections.
const STEP_MICROS: u64 = 5_000;
const TEND_MICROS: u64 = 100_000;
/// No run takes so long.
const RUN_MICROS_MAX: u64 = 1_800_000_000;
/// Longest wait for a condition.
const WAIT_MS: u64 = 90_000;

/// Two clusters.
#[derive(Debug)]
pub struct World {
    /// The cluster that has the records first.
    pub old: Arc<Cluster>,
    /// The cluster that copies them.
    pub new: Arc<Cluster>,
    /// What has happened.
    pub journal: Arc<Journal>,
    /// The virtual time.
    pub time: Time,
    processes: Arc<Processes<Report>>,
}

/// The virtual time.
#[derive(Clone, Debug)]
pub struct Time(Process<Report>);

impl Time {
    /// Milliseconds since the run began.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.0.time().0 / 1_000
    }

    /// Lets time pass.
    pub async fn pass(&self, ms: u64) {
        self.0.sleep(Duration::from_millis(ms)).await;
    }

    /// The result of `work`, unless it takes longer than `ms`. Then it is dropped.
    pub async fn within<T>(&self, ms: u64, work: impl Future<Output = T>) -> Option<T> {
        let executor: &dyn Executor = &self.0;
        executor.timeout(Duration::from_millis(ms), Box::pin(work)).await.ok()
    }

    /// Repeats `attempt` until it succeeds.
    ///
    /// # Panics
    /// With `property` and the last error, if that takes 90 s.
    pub async fn until<T, E: Debug>(
        &self,
        property: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, E>,
    ) -> T {
        let deadline = self.now_ms() + WAIT_MS;
        let mut pause = 50;
        loop {
            match Box::pin(attempt()).await {
                Ok(result) => return result,
                Err(error) => assert!(self.now_ms() < deadline, "{property}: {error:?}"),
            }
            self.pass(pause).await;
            pause = (pause * 2).min(1_500);
        }
    }
}

/// Whether the scenario can continue.
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl World {
    /// Two clusters that do not run yet.
    #[must_use]
    pub fn new(seed: u64, old: Shape, new: Shape) -> Self {
        let mut chance = Chance::new(seed).fork(610);
        let processes = Processes::new(chance.fork(1), 500);
        let journal = Arc::new(Journal::new(Arc::clone(&processes)));
        let time = Time(processes.begin(Arc::default()));
        let mut cluster =
            |name, shape| Arc::new(Cluster::new(name, shape, chance.fork(2), &processes, &journal, &time));
        let old = cluster("old", old);
        let new = cluster("new", new);

        old.other.get_or_init(|| Arc::downgrade(&new));
        new.other.get_or_init(|| Arc::downgrade(&old));
        Self { old, new, journal, time, processes }
    }

    /// Two single nodes. The old one answers as `product`.
    #[must_use]
    pub fn small(product: Product) -> Self {
        Self::new(1, Shape { product, ..Shape::SINGLE }, Shape::SINGLE)
    }

    /// Starts all nodes, and runs them until `scenario` ends.
    ///
    /// # Panics
    /// If the scenario does, or a node fails.
    pub fn play(&self, scenario: impl AsyncFnOnce(&Self)) {
        let mut scenario = pin!(async {
            Box::pin(join(self.old.begin(), self.new.begin())).await;
            Box::pin(scenario(self)).await;
        });
        let woken = Arc::new(WakeFlag(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&woken));
        let mut tend_at = 0;

        while !woken.0.swap(false, Ordering::Relaxed)
            || scenario.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        {
            let now = self.processes.now();
            assert!(now.0 < RUN_MICROS_MAX, "the run ends");
            if now.0 >= tend_at {
                self.old.links.tend(now);
                self.new.links.tend(now);
                tend_at = now.0 + TEND_MICROS;
            }

            for (process, report) in run_nodes(&self.processes, now.after(STEP_MICROS)) {
                let has_failed =
                    matches!(report, Report::NotStarted(_) | Report::Fatal(_) | Report::Rejoins(_));
                assert!(!has_failed, "no node fails: {report:?}");
                if let Report::Started(handle) = report {
                    self.old.note_start(process, &handle);
                    self.new.note_start(process, &handle);
                }
            }
        }
    }
}

impl Drop for World {
    /// Tasks refer to their processes, so only this frees them.
    fn drop(&mut self) {
        self.old.end();
        self.new.end();
    }
}
