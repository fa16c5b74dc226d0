//! Backups, restores and imports that meet a split.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};

use tidelog_archive::{Archive, Objects as _};
use tidelog_broker::Broker;
use tidelog_messages::protocol::{self, BackupProgress, BackupStep, PendingAnswer, Request, RequestError};
use tidelog_node::unsafe_recovery::survey::uncovered;
use tidelog_operations::restore::{ChannelSelection, Scratch};
use tidelog_operations::{AdminClient, backup, import, restore};
use tidelog_sim::backups::Tool;
use tidelog_state::checkpoint::UncoveredChanges;

use super::*;

const BACKUP: &str = "nightly";

/// The way to a node. It counts the steps of a backup in the parent and the meta group, and lets only some pass.
#[derive(Debug)]
struct Gate {
    broker: Arc<Broker>,
    asked: Mutex<Vec<Request>>,
    allowed: AtomicU64,
}

impl Gate {
    fn count(&self) -> u64 {
        self.asked.lock().unwrap().len().try_into().unwrap()
    }
}

impl protocol::Cluster for Gate {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            let counts = matches!(
                request,
                Request::Barrier { group, .. } | Request::Backup { step: BackupStep { group, .. }, .. } if group <= PARENT
            );
            if counts && !self.asked.lock().unwrap().contains(&request) {
                self.asked.lock().unwrap().push(request.clone());
            }

            poll_fn(|context| {
                if self.count() <= self.allowed.load(Ordering::Relaxed) {
                    return Poll::Ready(());
                }
                context.waker().wake_by_ref();
                Poll::Pending
            })
            .await;
            Ok(self.broker.call(request, payload).await?)
        })
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        protocol::Cluster::send(self.broker.as_ref(), node, request)
    }
}

impl Cluster {
    fn with_one_store(size: u64) -> Self {
        let mut cluster = Self::of_size(1, size).with_ordered_messages();
        let store = Arc::new(Store::new(Chance::new(1)));
        store.calm_down();
        cluster.settings.archived_beyond = Some(0);
        cluster.settings.backups.new_nodes = 1;
        Self { store: Some(store), ..cluster }
    }

    fn own_archive(&self) -> Archive {
        Archive::new(self.store.clone().unwrap(), self.node(0).archive_id().unwrap())
    }

    fn tool_client(&self) -> AdminClient {
        let tool = Tool::new(self.test.clone(), Chance::new(1), 200);
        tool.add(&self.nodes[0]);
        tool.client()
    }

    /// Takes a backup, and lets `event` happen after so many steps.
    async fn back_up_around(&self, steps: u64, event: impl Future<Output = ()>) {
        let gate = Arc::new(Gate { broker: self.broker(0), asked: Mutex::default(), allowed: steps.into() });
        let client = AdminClient::new(
            Arc::<Gate>::clone(&gate),
            Arc::new(self.test.clone()),
            Arc::new(self.test.clone()),
        );
        let name = BACKUP.to_owned();
        let channels = Vec::new();
        let options =
            backup::Options { name, channels, keep: None, reads_back: true, timeout: TIMEOUT, seed: 1 };
        let interrupt = async {
            self.wait("the backup reaches the step", |_| gate.count() > steps).await;
            event.await;
            gate.allowed.store(u64::MAX, Ordering::Relaxed);
        };
        tokio::join!(Box::pin(backup::take(&client, options, &())), interrupt).0.unwrap();
    }

    /// The end and the cursor of the copy of the moved log in a channel.
    fn copy_of_moved(&self, channel: &str) -> (u64, Option<u64>) {
        let node = self.node(0);
        let log = LogId { generation: node.catalogue().channel(channel).unwrap().generation, ..MOVED };
        (node.reader(log).unwrap().end().get(), cursor_of(&node, log).map(Offset::get))
    }
}

/// Takes a backup around `event`, and checks that its restore has all that was there before.
fn expect_whole_backup(steps: u64, event: impl AsyncFnOnce(&Cluster)) {
    let cluster = Cluster::with_one_store(3);
    let mut archive = None;
    let settings = cluster.settings.clone();
    cluster.play(async |cluster| {
        cluster.begin_before_split().await;
        cluster.settle(PARENT).await;
        cluster.back_up_around(steps, event(cluster)).await;
        archive = Some(cluster.own_archive());
    });

    let logs = tidelog_sim::backups::restore(archive.unwrap(), BACKUP, &settings).unwrap().logs;
    assert_eq!([KEPT, MOVED].map(|log| logs[&log].records.len()), [2, 2], "after {steps} steps");
    assert_eq!(logs[&MOVED].cursors.get(CURSOR), Some(&Offset(1)), "after {steps} steps");
}

/// The steps are: probe, hold, two copies, release, saving both copies, and the manifest.
#[test]
fn a_backup_has_the_moved_log_whichever_step_meets_the_split() {
    for steps in 0..8 {
        expect_whole_backup(steps, async |cluster| {
            cluster.plan_split_of(&[MOVED]).await;
            let has_split = |node: &NodeHandle| node.readers().splits(PARENT).is_some();
            cluster.wait("the parent splits", |cluster| cluster.handles().iter().any(has_split)).await;
        });
    }
}

#[test]
fn the_leader_of_a_child_keeps_the_segments_that_its_parent_has_saved() {
    expect_whole_backup(7, async |cluster| {
        cluster.split_logs(&[MOVED]).await;
        let node = cluster.node(0);
        let leaders = [(PARENT, NodeId(1)), (CHILD, NodeId(2))];
        cluster
            .done(GroupId::META, Command::Meta(MetaCommand::PreferLeaders(leaders.into())), |outcome| {
                *outcome == Outcome::Noted
            })
            .await;
        cluster
            .wait("the groups have two leaders", |_| {
                leaders.iter().all(|(group, one)| node.leader(*group) == Some(*one))
            })
            .await;

        let trim = Command::Log { log: MOVED, command: LogCommand::SetLogStart { start: Offset(2) } };
        cluster.done(CHILD, trim, |outcome| matches!(outcome, Outcome::LogStartSet { .. })).await;
        // Ten passes of the task that deletes archived segments.
        cluster.pause(Duration::from_secs(3)).await;
    });
}

/// The tool of release 0.1 asks only once which groups there are.
#[test]
fn a_backup_without_the_child_is_not_completed() {
    Cluster::with_one_store(1).play(async |cluster| {
        cluster.begin_before_split().await;
        cluster.split_logs(&[MOVED]).await;
        let take = async |group: GroupId, saved: Vec<_>| {
            let step = BackupStep {
                name: BACKUP.to_owned(),
                token: 1,
                channels: Vec::new(),
                reads_back: false,
                group,
                saved,
            };
            let ended = async || {
                let progress = cluster.node(0).back_up(step.clone(), None, None).await.unwrap();
                if matches!(progress, BackupProgress::Working { .. }) { Err(progress) } else { Ok(progress) }
            };
            cluster.retried(ended).await
        };

        let BackupProgress::Saved { term, index } = take(PARENT, Vec::new()).await else {
            panic!("not saved")
        };
        let ended = take(GroupId::META, vec![(PARENT, term, index)]).await;
        assert!(
            matches!(&ended, BackupProgress::Failed { reason, .. } if reason.starts_with("E1279")),
            "{ended:?}"
        );
    });
}

#[test]
fn the_archive_gets_a_checkpoint_of_a_child_without_a_leader() {
    Cluster::with_one_store(3).play(async |cluster| {
        cluster.begin_before_split().await;
        cluster.settle(PARENT).await;
        let leader = usize::try_from(cluster.node(0).leader(PARENT).unwrap().get()).unwrap();
        cluster.hang_checkpoints(&[(leader + 1) % 3, (leader + 2) % 3]);
        cluster.plan_split_of(&[MOVED]).await;
        cluster
            .retried(async || {
                cluster.own_archive().newest_checkpoint(CHILD).await.unwrap().whole.ok_or("none")
            })
            .await;
        assert!(cluster.node(0).catalogue().awaits_first_leader(CHILD));
    });
}

#[test]
fn the_newest_state_has_the_newest_cursor_in_any_mix_of_checkpoints() {
    let cluster = Cluster::with_one_store(1);
    let mut source = None;
    let store = cluster.store.clone().unwrap();
    cluster.play(async |cluster| {
        let steps = cluster.split_in_steps().await;
        cluster.back_up_around(0, async {}).await;
        source = Some((steps, cluster.own_archive()));
    });

    let (steps, archive) = source.unwrap();
    let old = steps.before.checkpoints();
    let new = steps.done.checkpoints();
    let mut cluster = Cluster::with_one_store(1);
    cluster.nodes[0].sessions = 10;
    cluster.play(async |cluster| {
        cluster.begin_before_split().await;
        archive.remove_backup(&BACKUP.parse().unwrap()).await.unwrap();
        // Each bit adds the newer checkpoint of one group: of the catalogue, of the parent, of the child.
        for mix in 0..8_u64 {
            for object in store
                .list("")
                .await
                .unwrap()
                .iter()
                .filter(|object| ["/groups/", "/coverage/"].iter().any(|part| object.name.contains(part)))
            {
                store.delete(&object.name).await.unwrap();
            }

            assert!(archive.checkpoints().await.unwrap().is_empty());
            for known in
                old.iter().chain(new.iter().filter(|known| mix & (1 << known.group.get().min(2)) != 0))
            {
                archive.store_checkpoint(None, known.group, known.applied, known.encode()).await.unwrap();
            }

            let name = format!("mix-{mix}");
            let has_child = mix >= 4;
            let wanted = ChannelSelection {
                channels: vec!["orders".to_owned()],
                generation: None,
                new_name: Some(name.clone()),
            };
            let options = restore::Options { wanted, ..restore::Options::default() };
            let scratch = Scratch {
                storage: SimDisk::new(0).storage(),
                dir: PathBuf::from("/"),
                next_number: 0.into(),
            };
            let client = cluster.tool_client();
            let own = cluster.own_archive().id();
            let restored =
                Box::pin(restore::run(&client, &archive, own, options, scratch, Arc::new(()))).await.unwrap();
            assert_eq!(cluster.copy_of_moved(&name), (4, Some(1 + u64::from(has_child))), "{name}");
            assert_eq!(restored.complete, has_child || mix == 0, "{restored:?}");
        }
    });
}

#[test]
fn an_import_has_the_records_and_the_newest_cursor_after_each_step() {
    let steps = Steps::of_size(1);
    // As with the directories of two nodes, of which one lags.
    let mixed = steps.done.with_checkpoints(PARENT, &steps.before);
    Cluster::of_size(1, 1).play(async |cluster| {
        cluster.begin_before_split().await;
        for (number, image) in steps.all().into_iter().chain([&mixed]).enumerate() {
            let name = format!("copy-{number}");
            let client = cluster.tool_client();
            let mut in_raft_log = UncoveredChanges::default();
            image.after(|storage, dir| in_raft_log = uncovered(storage, dir, dir, NOW).unwrap());

            let source =
                import::Source::open(image.disk.storage(), vec![DATA.into()], |_| Ok(in_raft_log.clone()))
                    .unwrap();
            let imported = import::run(&client, name.clone(), source, None, import::Choices::default(), &());
            assert!(Box::pin(imported).await.expect(&image.name).skipped.is_empty());
            assert_eq!(cluster.copy_of_moved(&name), (image.end, Some(image.end - 2)), "{}", image.name);
        }
    });
}
