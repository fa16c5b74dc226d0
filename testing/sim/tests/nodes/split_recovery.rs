//! Unsafe recoveries of a node that has stopped at each step of a split. `copies` has backups, restores and imports.

mod copies;
mod dropped;
mod obsolete;
mod other_groups;
mod real_files;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tidelog_engine::directory::Options;
use tidelog_engine::offline;
use tidelog_engine::replica::{Checkpoint, Engine, Members};
use tidelog_engine::storage::sim_disk::Operation;
use tidelog_engine::storage::{Position, create_dir_durably, read_whole, replace_file};
use tidelog_node::unsafe_recovery::survey::survey;
use tidelog_node::unsafe_recovery::{self, RecoverError, majority};
use tidelog_sim::node::DATA;
use tidelog_state::cluster::{BalanceChange, Replication};
use tidelog_state::logs::LogCommand;
use tidelog_state::splits::{SplitPlan, split_checkpoint, splits_in};
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::ids::Generation;

use super::missed_splits::refuse;
use super::*;

const PARENT: GroupId = GroupId(1);
/// Three nodes get three data groups.
const CHILD: GroupId = GroupId(4);
const KEPT: LogId = LogId { generation: Generation(1), partition: Partition(0) };
const MOVED: LogId = LogId { generation: Generation(1), partition: Partition(1) };
const CURSOR: &str = "audit";
const NOW: TimestampMs = TimestampMs(0);

/// The disk of a killed node.
struct Image {
    name: String,
    disk: SimDisk,
    /// The end of the moved log in its segments.
    end: u64,
}

/// Node 0 at each step of a split. The cursor of the moved log is at 1, until the child sets it to 2.
struct Steps {
    before: Image,
    /// Only the raft logs have the split and its report.
    logged: Image,
    /// The child has its first checkpoint, and that of the parent still has the log.
    named_twice: Image,
    /// All groups have a checkpoint of the split.
    unstarted: Image,
    /// The child has taken a record.
    done: Image,
}

fn data() -> &'static Path {
    Path::new(DATA)
}

fn checkpoint_dir(group: GroupId) -> PathBuf {
    data().join("checkpoints").join(group.to_string())
}

impl Image {
    fn copy(&self, change: &str) -> Self {
        Self { name: format!("{}{change}", self.name), disk: self.disk.fork(), end: self.end }
    }

    fn files(&self, dir: &Path) -> Vec<PathBuf> {
        self.disk.files().into_iter().filter(|path| path.starts_with(dir)).collect()
    }

    fn without(&self, dir: &Path) -> Self {
        let copy = self.copy(&format!(", without {}", dir.display()));
        for path in self.files(dir) {
            copy.disk.storage().remove(&path).unwrap();
        }
        copy
    }

    fn with_checkpoints(&self, group: GroupId, of: &Self) -> Self {
        let copy = self.without(&checkpoint_dir(group));
        let storage = copy.disk.storage();
        create_dir_durably(storage.as_ref(), data(), &checkpoint_dir(group)).unwrap();
        for path in of.files(&checkpoint_dir(group)) {
            let bytes = read_whole(of.disk.storage().as_ref(), &path, 1 << 20).unwrap();
            replace_file(storage.as_ref(), &path, &bytes).unwrap();
        }
        Self { name: format!("{}, group {group} of `{}`", self.name, of.name), ..copy }
    }

    fn with_damage(&self, groups: &[GroupId]) -> Self {
        let copy = self.copy(&format!(", damage in {groups:?}"));
        for path in groups.iter().flat_map(|group| self.files(&checkpoint_dir(*group))) {
            copy.disk.flip_bit(&path, Position(30), 0).unwrap();
        }
        copy.disk.drop_caches();
        copy
    }

    fn checkpoints(&self) -> Vec<Checkpoint> {
        offline::find(self.disk.storage().as_ref(), data()).unwrap().checkpoints
    }

    fn owners(&self) -> Vec<GroupId> {
        let has_log = |known: &Checkpoint| known.logs.iter().any(|log| log.log == MOVED);
        self.checkpoints().into_iter().filter(has_log).map(|known| known.group).collect()
    }

    /// Recovers the only node of a cluster.
    fn recover_alone(&self) -> Self {
        self.after(|storage, dir| {
            let would = match unsafe_recovery::examine(storage, dir, NOW) {
                // The parent has applied its split again, and so replaced the first checkpoint of the child.
                Err(RecoverError::NothingLost { .. }) => return,
                would => would.expect(&self.name),
            };
            let loss = unsafe_recovery::accept_loss(storage, dir, NOW).expect(&self.name);
            assert!(
                would.unknown_logs.is_empty() && loss.unknown_logs.is_empty(),
                "{}: {would:?} {loss:?}",
                self.name
            );
        })
    }

    /// Recovers the last node of a cluster.
    fn recover_without(&self, lost: impl IntoIterator<Item = u64>) -> Self {
        self.after(|storage, dir| {
            let lost = lost.into_iter().map(NodeId).collect();
            let would = majority::examine(storage, dir, NOW, &lost, &[], &[]).expect(&self.name);
            let left = majority::accept(storage, dir, NOW, &lost, &[], &[]).expect(&self.name);
            assert_eq!(would.groups, left.groups, "{}", self.name);
            assert!(
                left.elsewhere.is_empty() && left.lost_channels.is_empty() && left.unknown_logs.is_empty(),
                "{}: {left:?}",
                self.name
            );
        })
    }

    /// After its `start`, the only node takes records and checkpoints in the parent. A recovery must then find the moved log.
    fn run_parent(mut self, start: impl AsyncFnOnce(&mut Cluster)) {
        let mut cluster = Cluster::new(1);
        cluster.insert_image(0, &self);
        cluster.play(async |cluster| {
            start(cluster).await;
            for number in 0..4 {
                cluster.append(PARENT, KEPT, number).await;
                cluster.node(0).request_checkpoints();
                cluster.pause(Duration::from_secs(5)).await;
            }
            self = cluster.image(0, &self.name, self.end);
        });
        assert!(!self.files(&data().join("logs/1/1")).is_empty(), "{}", self.name);
        self.recover_alone().run(0);
    }

    /// Starts the node twice. Each time it has all records and takes more, and in the end one group has the moved log. Returns
    /// the cursor of that.
    fn run(&self, number: u64) -> Option<Offset> {
        let mut cluster = Cluster::new(1);
        let mut cursor = None;
        cluster.insert_image(number, self);
        cluster.play(async |cluster| {
            for end in [self.end, self.end + 1] {
                cluster.start(number).await;
                cluster.expect_moved_end(number, &self.name, end).await;
                cursor = cursor_of(&cluster.node(number), MOVED);
                cluster.kill(number);
            }
            assert_eq!(cluster.image(number, "", 0).owners().len(), 1, "{}", self.name);
        });
        cursor
    }
}

fn cursor_of(node: &NodeHandle, log: LogId) -> Option<Offset> {
    node.readers().cursors(log)?.get(CURSOR).copied()
}

impl Steps {
    fn of_size(size: u64) -> Self {
        let mut steps = None;
        Cluster::of_size(1, size)
            .with_ordered_messages()
            .play(async |cluster| steps = Some(cluster.split_in_steps().await));
        steps.unwrap()
    }

    fn all(&self) -> [&Image; 4] {
        [&self.logged, &self.named_twice, &self.unstarted, &self.done]
    }

    /// Each step without its raft log, with a catalogue from before the split and with one from after it.
    fn without_raft_logs(&self) -> Vec<Image> {
        let mixed = |image: &Image| {
            [&self.before, &self.done]
                .map(|of| image.without(&data().join("raft")).with_checkpoints(GroupId::META, of))
        };
        self.all().into_iter().flat_map(mixed).collect()
    }
}

impl Cluster {
    fn image(&self, number: u64, name: &str, end: u64) -> Image {
        let disk = self.nodes[usize::try_from(number).unwrap()].disk.fork();
        disk.crash(Crash::ProcessOnly);
        Image { name: name.to_owned(), disk, end }
    }

    fn insert_image(&mut self, number: u64, image: &Image) {
        let node = &mut self.nodes[usize::try_from(number).unwrap()];
        node.disk = image.disk.fork();
        node.start = Start::Resume;
        node.sessions = 10;
    }

    /// Waits until all groups of a node run. The moved log then has `end` records, and both logs take another one.
    async fn expect_moved_end(&self, number: u64, what: &str, end: u64) {
        let node = self.node(number);
        let is_ready = |_: &Self| {
            let catalogue = node.catalogue();
            let is_current =
                |group| node.status(group).is_some_and(|now| now.leader.is_some() && now.applied == now.last);
            catalogue.groups().all(|(group, _)| is_current(group) && !catalogue.is_splitting(group))
                && node.readers().splits(PARENT).is_some() == catalogue.group(CHILD).is_some()
                && node.reader(MOVED).is_some_and(|reader| reader.end() == Offset(end))
        };

        self.wait(what, is_ready).await;
        node.reader(MOVED).unwrap().verify(Offset::ZERO, u64::MAX).unwrap();
        assert!(node.reader(KEPT).unwrap().end() >= Offset(2), "{what}");
        for (log, group) in node.catalogue().channel("orders").unwrap().logs() {
            self.append(group, log, 9).await;
        }
    }

    async fn move_cursor(&self, group: GroupId, offset: u64) {
        let command = LogCommand::SetCursor { name: CURSOR.to_owned(), offset: Offset(offset) };
        self.done(group, Command::Log { log: MOVED, command }, |outcome| {
            matches!(outcome, Outcome::CursorSet { .. })
        })
        .await;
    }

    async fn stop_balancing(&self) {
        let pause = MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true });
        self.done(GroupId::META, Command::Meta(pause), |outcome| *outcome == Outcome::Noted).await;
    }

    /// Starts all nodes with two logs in one group. Each has two records.
    async fn begin_before_split(&mut self) {
        for number in (0..).take(self.nodes.len()) {
            self.start(number).await;
        }

        let new = NewChannel {
            name: "orders".to_owned(),
            uuid: ChannelUuid(1),
            partitions: 2,
            replicas: None,
            segment_bytes: 1 << 20,
        };

        self.done(GroupId::META, Command::Meta(MetaCommand::create(vec![new])), |_| true).await;
        self.stop_balancing().await;
        for group in [GroupId(2), GroupId(3)] {
            let nodes = self.nodes.iter().map(|node| node.id).collect();
            let create = MetaCommand::CreateGroup { group, replication: Replication::Auto, nodes };
            self.done(GroupId::META, Command::Meta(create), |outcome| {
                matches!(outcome, Outcome::GroupCreated { .. })
            })
            .await;
        }

        let is_ready = |node: &NodeHandle| {
            let catalogue = node.catalogue();
            node.readers().apply_version(PARENT) == TEST_APPLY_VERSION
                && catalogue.next_group() == CHILD
                && catalogue.channel("orders").is_some_and(|channel| channel.state == ChannelState::Active)
                && catalogue.groups().all(|(_, placement)| tidelog_node::placement::is_settled(placement))
        };

        self.wait("the channel is ready", |cluster| cluster.handles().iter().all(is_ready)).await;
        for log in [KEPT, KEPT, MOVED] {
            self.append(PARENT, log, 0).await;
        }
        self.move_cursor(PARENT, 1).await;
        self.append(PARENT, MOVED, 1).await;
        self.wait_for_records(MOVED, 2).await;
    }

    /// The disk of node 0, once its checkpoints have all entries.
    async fn image_at_rest(&self, name: &str, end: u64) -> Image {
        self.wait_for_records(MOVED, end).await;
        // A node publishes its status with a delay.
        self.pause(Duration::from_secs(1)).await;

        let statuses = self.node(0).group_status();
        self.node(0).request_checkpoints();
        let are_written = |cluster: &Self| {
            let checkpoints = cluster.nodes[0].checkpoints(false);
            statuses.iter().all(|status| checkpoints[&status.group].applied.index >= status.applied)
        };
        self.wait("the checkpoints are written", are_written).await;
        self.image(0, name, end)
    }

    async fn split_in_steps(&mut self) -> Steps {
        self.begin_before_split().await;
        let before = self.image_at_rest("before", 2).await;
        self.hang_checkpoints(&[0]);
        self.append(PARENT, MOVED, 2).await;
        assert_eq!(self.plan_split_of(&[MOVED]).await, CHILD);

        self.wait("the split is reported", |cluster| cluster.node(0).catalogue().group(CHILD).is_some())
            .await;
        // With these entries, the raft logs store that the earlier ones are committed.
        self.stop_balancing().await;
        self.append(PARENT, KEPT, 2).await;
        self.wait_for_records(KEPT, 3).await;

        let logged = self.image(0, "logged", 3);
        let unstarted = self.image(0, "unstarted", 3);
        // That applies the committed entries, and takes checkpoints.
        let unstarted =
            unstarted.after(|storage, dir| drop(majority::replica_evidence(storage, dir, NOW).unwrap()));
        let named_twice = logged.with_checkpoints(CHILD, &unstarted);
        assert_eq!(
            [&logged, &named_twice, &unstarted].map(Image::owners),
            [vec![PARENT], vec![PARENT, CHILD], vec![CHILD]]
        );

        self.kill(0);
        self.start(0).await;
        self.move_cursor(CHILD, 2).await;
        self.append(CHILD, MOVED, 3).await;
        Steps { before, logged, named_twice, unstarted, done: self.image_at_rest("done", 4).await }
    }
}

#[test]
fn no_step_of_a_split_looks_like_a_loss() {
    for image in Steps::of_size(1).all() {
        image.after(|storage, dir| {
            let found = survey(storage, dir, dir, NOW).unwrap();
            assert!(
                found.damage.is_empty() && found.replicas.values().all(|one| one.is_intact),
                "{}: {found:?}",
                image.name
            );
            let refused = unsafe_recovery::examine(storage, dir, NOW);
            assert!(matches!(refused, Err(RecoverError::NothingLost { .. })), "{}: {refused:?}", image.name);
        });

        let files = offline::find(image.disk.storage().as_ref(), data()).unwrap();
        assert_eq!(files.checkpoint_of(MOVED).map(|known| known.group), image.owners().pop());
        assert!(image.run(0).is_some());
    }
}

/// Regression: a child without entries lost its only checkpoint. The start saw no loss, and the node deleted the moved segments.
#[test]
fn a_new_child_that_loses_its_checkpoint_keeps_its_segments() {
    let steps = Steps::of_size(1);
    let mut cluster = Cluster::new(1);
    let mut images = vec![steps.unstarted.copy("")];
    cluster.insert_image(0, &steps.unstarted);
    cluster.play(async |cluster| {
        cluster.start(0).await;
        cluster.wait("the child starts", |cluster| cluster.node(0).status(CHILD).is_some()).await;
        images.push(cluster.image(0, "started", 3));
    });

    let of_any_age = |image: &Image| [image.with_checkpoints(GroupId::META, &steps.before), image.copy("")];
    for image in images.iter().rev().flat_map(of_any_age) {
        image.without(&checkpoint_dir(CHILD)).run_parent(async |cluster| cluster.start(0).await);
    }
}

/// Regression: only the start of a node looked for such a child, and only among the parents that could run.
#[test]
fn it_also_keeps_them_if_its_parent_runs_only_after_a_restart() {
    Steps::of_size(1).unstarted.without(&checkpoint_dir(CHILD)).run_parent(async |cluster| {
        refuse(&cluster.nodes[0], Operation::List, "logs", PARENT);
        cluster.start(0).await;
        assert!(cluster.node(0).status(PARENT).unwrap().halted.is_some());
        cluster.nodes[0].disk.clear_faults();
    });
}

/// Regression: the replica was halted for good, and the recovery said that nothing was lost.
#[test]
fn a_group_whose_checkpoint_files_are_all_missing_is_rebuilt() {
    let steps = Steps::of_size(1);
    let mut cluster = Cluster::new(1);
    // The child has run, and the raft log of the parent still begins before the split.
    let mut fresh = steps.unstarted.copy("");
    cluster.insert_image(0, &fresh);
    cluster.play(async |cluster| {
        cluster.start(0).await;
        cluster.append(CHILD, MOVED, 3).await;
        fresh = cluster.image(0, "fresh", 4);
    });

    let images = [&steps.before, &steps.done, &fresh].map(|image| (image, PARENT));
    for (image, group) in images.into_iter().chain([(&steps.done, CHILD), (&fresh, CHILD)]) {
        let image = image.without(&checkpoint_dir(group));
        image.after(|storage, dir| {
            let found = survey(storage, dir, dir, NOW).unwrap();
            assert_eq!(
                found.replicas.get(&group).map(|one| (one.is_intact, one.has_others)),
                Some((false, false)),
                "{}",
                image.name
            );
            assert_eq!(unsafe_recovery::examine(storage, dir, NOW).expect(&image.name).by_files, [group]);
        });
        image.recover_alone().run(0);
    }
}

#[test]
fn a_single_node_without_its_raft_log_keeps_a_moved_log_with_a_catalogue_of_any_age() {
    for image in Steps::of_size(1).without_raft_logs() {
        let recovered = image.recover_alone();
        assert_eq!(recovered.run(0), Some(Offset(image.end - 2)), "{}", image.name);
        // A recovery writes the child first, and may be killed then.
        let interrupted = image.with_checkpoints(CHILD, &recovered).recover_alone();
        assert_eq!(interrupted.run(0), Some(Offset(image.end - 2)), "{}", interrupted.name);
    }
}

#[test]
fn rebuilt_checkpoints_give_a_moved_log_to_one_group() {
    let steps = Steps::of_size(1);
    for image in steps.all().into_iter().chain(&steps.without_raft_logs()) {
        for groups in [&[PARENT][..], &[CHILD], &[PARENT, CHILD]] {
            if image.owners().contains(&CHILD) || !groups.contains(&CHILD) {
                image.with_damage(groups).recover_alone().run(0);
            }
        }
    }
}

#[test]
fn the_last_node_continues_parent_and_child_after_each_step() {
    let steps = Steps::of_size(3);
    let lagging = steps.before.with_checkpoints(GroupId::META, &steps.done);
    // A snapshot of the parent that skips the split leaves such a checkpoint.
    let skipped = steps.unstarted.without(&checkpoint_dir(CHILD)).after(|storage, dir| {
        let split = splits_in(&steps.done.checkpoints()[1]).remove(0);
        let child = split_checkpoint(&mut steps.before.checkpoints()[1], &split).unwrap();
        let engine = Engine::open(Arc::clone(storage), dir, Options::new(NOW)).unwrap();
        engine.write_checkpoint(&Checkpoint { members: Members::default(), ..child }).unwrap();
    });

    let mixed = steps.without_raft_logs();
    for image in steps.all().into_iter().chain([&lagging, &skipped]).chain(&mixed) {
        assert_eq!(
            image.recover_without([1, 2]).run(0),
            Some(Offset(image.end.max(3) - 2)),
            "{}",
            image.name
        );
    }
}

#[test]
fn a_split_that_may_be_uncommitted_is_finished() {
    let mut left = None;
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        cluster.begin_before_split().await;
        cluster.settle(PARENT).await;
        let leader = cluster.node(0).leader(PARENT).unwrap().get();
        cluster.append(PARENT, MOVED, 2).await;
        (0..NODES).filter(|number| *number != leader).for_each(|number| cluster.kill(number));
        let plan = SplitPlan { child: CHILD, replication: Replication::Auto, logs: [MOVED].into() };
        assert_eq!(cluster.submit(PARENT, Command::Split(plan)).await, None);
        left = Some((leader, cluster.image(leader, "uncommitted", 3)));
    });

    let (leader, image) = left.unwrap();
    let image = image.recover_without((0..NODES).filter(|number| *number != leader));
    assert_eq!(image.owners(), [CHILD]);
    assert_eq!(image.run(leader), Some(Offset(1)));
}

/// Of two nodes one votes. The other one is no member of the child until that has a leader.
#[test]
fn a_learner_of_the_parent_continues_the_child() {
    let mut left = None;
    Cluster::of_size(1, 2).with_ordered_messages().play(async |cluster| {
        cluster.begin_before_split().await;
        let learner = 1 - cluster.node(0).leader(PARENT).unwrap().get();
        cluster.hang_checkpoints(&[0, 1]);
        cluster.plan_split_of(&[MOVED]).await;
        cluster
            .wait("the split is reported", |cluster| cluster.node(learner).catalogue().group(CHILD).is_some())
            .await;
        cluster.append(PARENT, KEPT, 2).await;
        cluster.wait_for_records(KEPT, 3).await;
        left = Some((learner, cluster.image(learner, "learner", 2)));
    });

    let (learner, image) = left.unwrap();
    assert_eq!(image.recover_without([1 - learner]).run(learner), Some(Offset(1)));
}

#[test]
fn a_parent_that_lags_gives_up_the_log_if_another_node_has_more_of_the_child() {
    let steps = Steps::of_size(3);
    let lagging = steps.before.with_checkpoints(GroupId::META, &steps.done);
    let mut evidence = Vec::new();
    steps.done.after(|storage, dir| evidence = majority::replica_evidence(storage, dir, NOW).unwrap());
    evidence.retain(|other| other.group == CHILD);
    evidence[0].node = NodeId(3);

    let lost = BTreeSet::from([NodeId(1), NodeId(2)]);
    let mut left = majority::SurvivingNode::default();
    let lagging = lagging
        .after(|storage, dir| left = majority::accept(storage, dir, NOW, &lost, &evidence, &[]).unwrap());
    let longer: Vec<_> = left.groups.iter().filter_map(|group| group.judge(&evidence).longer).collect();
    assert_eq!(longer, evidence);
    assert!(lagging.owners().is_empty());
    assert_eq!(
        lagging.files(&checkpoint_dir(PARENT)).len(),
        1,
        "an older one would keep the child from starting"
    );
}

/// Regression: a replica with a damaged raft log moved away, and its staged files stayed for ever.
#[test]
fn staged_files_of_a_damaged_replica_without_checkpoints_are_removed() {
    let steps = Steps::of_size(3);
    let mut cluster = Cluster::new(1);
    let image = steps.done.without(&checkpoint_dir(CHILD));
    let staging = data().join("staging/4");
    let storage = image.disk.storage();
    create_dir_durably(storage.as_ref(), data(), &staging).unwrap();
    for path in [staging.join("manifest"), data().join("raft/group-4-1")] {
        replace_file(storage.as_ref(), &path, b"x").unwrap();
    }

    cluster.insert_image(0, &image);
    cluster.play(async |cluster| {
        cluster.start(0).await;
        cluster.pause(Duration::from_mins(11)).await;
        assert!(cluster.image(0, "", 0).files(&staging).is_empty());
    });
}
