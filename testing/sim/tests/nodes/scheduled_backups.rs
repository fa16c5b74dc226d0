//! The cluster takes backups by itself, and they survive slow requests and moves.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use tidelog_archive::Archive;
use tidelog_broker::Broker;
use tidelog_messages::protocol::{
    self, BarrierStep, Finding, FindingKind, PendingAnswer, Request, RequestError, RequestErrorKind,
};
use tidelog_node::runtime::BackupSchedule;
use tidelog_operations::AdminClient;
use tidelog_operations::backup::{self, Options, schedule};
use tidelog_sim::backups::restore;
use tidelog_sim::node::NodeProcess;

use super::*;

const EVERY: Duration = Duration::from_secs(120);

impl Cluster {
    fn with_backups(schedule: Option<BackupSchedule>) -> Self {
        let mut cluster = Self::new(1).with_ordered_messages().with_archive();
        cluster.settings.drill_micros = 86_400_000_000;
        cluster.settings.backups.schedule = schedule;
        cluster
    }

    fn with_schedule() -> Self {
        Self::with_backups(Some(BackupSchedule {
            every: EVERY,
            offset: Duration::ZERO,
            keep: None,
            reads_back: true,
        }))
    }

    /// Starts the task of the schedule on each node, as the server does.
    fn follow_schedule(&self) {
        self.follow_slow_schedule(Duration::ZERO);
    }

    /// The first backup of each node takes so much longer.
    fn follow_slow_schedule(&self, delay: Duration) {
        for (number, node) in (0..).zip(&self.nodes) {
            let NodeProcess { process, broker, .. } = node.running.as_ref().unwrap();
            let link = Link {
                broker: Arc::clone(broker),
                node: self.node(number),
                process: process.clone(),
                trouble: Trouble::SlowAnswer(Mutex::new(delay)),
            };

            let client =
                AdminClient::new(Arc::new(link), Arc::new(process.clone()), Arc::new(process.clone()));
            let date = |time: TimestampMs| format!("{:015}", time.get());
            process.spawn(Box::pin(schedule::run(client, self.node(number), date, number)));
        }
    }

    fn complete_backups(&self) -> Vec<String> {
        let names = self.store.as_ref().unwrap().names();
        let backup =
            |name: &String| Some(name.strip_suffix("/manifest.json")?.rsplit_once('/')?.1.to_owned());
        names.iter().filter_map(backup).collect()
    }

    async fn missed_backup(&self) -> Option<Finding> {
        let health = self.broker(2).monitoring().health().await.unwrap();
        health.findings.iter().find(|found| found.kind == FindingKind::BackupMissed).cloned()
    }
}

/// Plays a scenario, and returns the number of records in the last backup.
fn records_in_last_backup(cluster: Cluster, scenario: impl AsyncFnOnce(&mut Cluster)) -> usize {
    let settings = cluster.settings.clone();
    let mut last = None;
    cluster.play(async |cluster| {
        scenario(cluster).await;
        let archive = Archive::new(cluster.store.clone().unwrap(), cluster.node(2).archive_id().unwrap());
        last = Some((archive, cluster.complete_backups().pop().unwrap()));
    });
    let (archive, name) = last.unwrap();
    restore(archive, &name, &settings).unwrap().logs.values().map(|log| log.records.len()).sum()
}

#[test]
fn each_interval_gets_one_backup_also_after_a_failover() {
    let records = records_in_last_backup(Cluster::with_schedule(), async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        cluster.follow_schedule();
        cluster.wait("the leader catches up", |cluster| !cluster.complete_backups().is_empty()).await;
        cluster.kill(0);
        cluster.append(group, log, 3).await;

        let before = cluster.complete_backups().len();
        cluster.pause(EVERY + Duration::from_secs(20)).await;
        let names = cluster.complete_backups();
        assert!((before + 1..=before + 2).contains(&names.len()), "{names:?}");
        assert!(cluster.missed_backup().await.is_none());
    });
    assert_eq!(records, 4);
}

#[test]
fn a_missed_backup_is_a_finding_until_the_cluster_has_caught_up() {
    Cluster::with_schedule().play(async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster.settle(group).await;
        cluster.follow_schedule();
        cluster.wait("the first backup is there", |cluster| !cluster.complete_backups().is_empty()).await;
        cluster.pause(Duration::from_secs(1)).await;

        let store = cluster.store.clone().unwrap();
        store.fall_silent();
        cluster.pause(2 * EVERY + Duration::from_secs(20)).await;
        let newest = cluster.complete_backups().pop().unwrap();
        let finding = cluster.missed_backup().await.unwrap();
        assert!(finding.evidence[1].ends_with(&newest), "{finding:?}");

        store.end_silence();
        cluster.pause(Duration::from_secs(60)).await;
        assert!(cluster.complete_backups().pop().unwrap() > newest);
        assert!(cluster.missed_backup().await.is_none());
    });
}

/// Regression: a leader that had never listed the store made no attempt, and so missed no backup.
#[test]
fn a_store_that_is_down_from_the_start_misses_backups() {
    Cluster::with_schedule().play(async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster.settle(group).await;
        cluster.store.as_ref().unwrap().fall_silent();
        cluster.follow_schedule();
        cluster.pause(2 * EVERY).await;
        assert!(cluster.missed_backup().await.is_some());
    });
}

/// Regression: only the memory of the leader had the missed backup. Its successor could not list the store, and so
/// reported nothing.
#[test]
fn a_missed_backup_stays_a_finding_after_a_failover() {
    Cluster::with_schedule().play(async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster.settle(group).await;
        cluster.follow_schedule();
        cluster.wait("the first backup is there", |cluster| !cluster.complete_backups().is_empty()).await;
        cluster.pause(Duration::from_secs(1)).await;
        cluster.store.as_ref().unwrap().fall_silent();
        cluster.pause(2 * EVERY + Duration::from_secs(20)).await;
        let due = cluster.missed_backup().await.unwrap().since;

        cluster.kill(0);
        for second in 0..70 {
            cluster.pause(Duration::from_secs(1)).await;
            assert_eq!(cluster.missed_backup().await.map(|found| found.since), Some(due), "after {second} s");
        }
    });
}

/// Regression: the leader missed a backup that only the new schedule would have had in the past. So the first backup after
/// the change was a finding if it took over a minute.
#[test]
fn a_shorter_interval_makes_no_backup_of_the_past_missing() {
    let daily = BackupSchedule { every: 720 * EVERY, offset: Duration::ZERO, keep: None, reads_back: true };
    Cluster::with_backups(Some(daily)).play(async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster.settle(group).await;
        cluster.follow_schedule();
        cluster.wait("the daily backup is there", |cluster| !cluster.complete_backups().is_empty()).await;
        cluster.pause(2 * EVERY).await;

        cluster.settings.backups.schedule = Some(BackupSchedule { every: EVERY, ..daily });
        for number in 0..NODES {
            cluster.kill(number);
            cluster.start(number).await;
            cluster.settle(group).await;
        }

        cluster.follow_slow_schedule(Duration::from_secs(80));
        for _ in 0..20 {
            cluster.pause(Duration::from_secs(5)).await;
            assert_eq!(cluster.missed_backup().await, None);
        }
        assert!(cluster.complete_backups().len() > 1);
    });
}

/// What happens to the requests of a backup.
#[derive(Debug)]
enum Trouble {
    /// The first answer to each kind of request comes too late. The set has the kinds so far.
    LateAnswers(Mutex<BTreeSet<&'static str>>),
    /// The leader of a group moves after each of so many barriers.
    Moves(AtomicU64),
    /// The first answer takes this time.
    SlowAnswer(Mutex<Duration>),
}

/// The way to a node.
#[derive(Debug)]
struct Link {
    broker: Arc<Broker>,
    node: NodeHandle,
    process: Process<Report>,
    trouble: Trouble,
}

impl Link {
    async fn move_leader(&self, group: GroupId) {
        let to = NodeId((self.node.leader(group).unwrap().get() + 1) % NODES);
        while self.node.leader(group) != Some(to) {
            drop(self.broker.call(Request::TransferLeader { group, to }, Bytes::new()).await);
            self.process.sleep(Duration::from_millis(50)).await;
        }
    }
}

impl protocol::Cluster for Link {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            let answer = self.broker.call(request.clone(), payload).await?;
            match &self.trouble {
                Trouble::LateAnswers(seen) => {
                    if seen.lock().unwrap().insert(request.name()) {
                        let kind = match request.has_side_effects() {
                            true => RequestErrorKind::MayHaveCommitted,
                            false => RequestErrorKind::Unavailable,
                        };
                        return Err(RequestError {
                            kind,
                            code: None,
                            message: "too late".to_owned(),
                            reply: None,
                        });
                    }
                }
                Trouble::SlowAnswer(delay) => {
                    let delay = std::mem::take(&mut *delay.lock().unwrap());
                    self.process.sleep(delay).await;
                }
                Trouble::Moves(left) => {
                    if let Request::Barrier { group, step: BarrierStep::Release, .. } = request
                        && left.load(Ordering::Relaxed) > 0
                    {
                        left.fetch_sub(1, Ordering::Relaxed);
                        self.move_leader(group).await;
                    }
                }
            }
            Ok(answer)
        })
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        protocol::Cluster::send(self.broker.as_ref(), node, request)
    }
}

fn records_despite(trouble: Trouble) -> usize {
    records_in_last_backup(Cluster::with_backups(None), async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster.pause(Duration::from_secs(5)).await;
        cluster.settle(group).await;

        let process = cluster.test.clone();
        let link = Arc::new(Link {
            broker: cluster.broker(0),
            node: cluster.node(0),
            process: process.clone(),
            trouble,
        });

        let client =
            AdminClient::new(Arc::<Link>::clone(&link), Arc::new(process.clone()), Arc::new(process));
        let name = "nightly".to_owned();
        let options =
            Options { name, channels: Vec::new(), keep: None, reads_back: true, timeout: TIMEOUT, seed: 1 };
        Box::pin(backup::take(&client, options, &())).await.unwrap();
        if let Trouble::Moves(left) = &link.trouble {
            assert_eq!(left.load(Ordering::Relaxed), 0, "each move costs a barrier");
        }
    })
}

/// Regression: one request that timed out ended the backup, although each of them is safe to repeat.
#[test]
fn a_backup_survives_late_answers() {
    assert_eq!(records_despite(Trouble::LateAnswers(Mutex::default())), 3);
}

/// Regression: a backup gave up after eight barriers, because only moves of replicas excused a failed one.
#[test]
fn a_backup_survives_many_moves_of_a_leader() {
    assert_eq!(records_despite(Trouble::Moves(12.into())), 3);
}
