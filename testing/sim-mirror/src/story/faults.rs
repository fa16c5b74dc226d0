//! The faults of a run, and the operator's changes. Each step ends its own fault.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::access::ResourceKind;
use tidelog_messages::protocol::{AccessRequest, Request};
use tidelog_operations::backup;
use tidelog_sim::node::FREE_BYTES;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::outcome::Outcome;
use tidelog_state::splits::SplitPlan;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};

use super::{EXTRA, KEYS, PLAIN, SHORT_DEADLINE_MS, Story};
use crate::Place;
use crate::cluster::{Cluster, rule_of_mirrors};
use crate::journal::CoverageEvent;
use crate::source::Product;

impl Story<'_> {
    /// A fault of one cluster, more often of the one that copies.
    pub(super) async fn strike(&self) -> Option<()> {
        let cluster = if self.one_in(3) { self.home() } else { self.standby() };
        let nodes = 0..cluster.shape.nodes;
        let ms = self.between(100, 3_500);
        let node = self.between(0, nodes.end - 1);
        let lasts = async |seen| {
            self.journal.note(seen, &format_args!("{cluster:?} node {node} for {ms} ms"));
            self.time.pass(ms).await;
        };

        match self.between(0, 11) {
            0..=2 => {
                let seed = self.between(0, 1 << 32);
                cluster.kill(
                    node,
                    self.pick(&[Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed }])?,
                );
                lasts(CoverageEvent::Crash).await;
                cluster.start(node);
            }
            3 => {
                nodes.clone().for_each(|node| cluster.kill(node, Crash::LoseUnsynced));
                lasts(CoverageEvent::PowerCut).await;
                nodes.for_each(|node| cluster.start(node));
            }
            4 if nodes.end > 1 => {
                for other in nodes {
                    cluster.links.cut(NodeId(node), NodeId(other));
                    cluster.links.cut(NodeId(other), NodeId(node));
                }
                lasts(CoverageEvent::Isolation).await;
                cluster.links.join();
            }
            5 => {
                cluster.processes.pause(cluster.server(node)?.process.number, ms * 1_000);
                lasts(CoverageEvent::Freeze).await;
            }
            6 => {
                cluster.server(node)?;
                cluster.machine(node, |node| node.disk.set_free_bytes(0));
                lasts(CoverageEvent::FullDisk).await;
                cluster.machine(node, |node| node.disk.set_free_bytes(FREE_BYTES));
            }
            // No mirror can know that its source removes tombstones too early.
            7 if cluster.name != self.home().name || !self.settings.has_short_deadline => {
                let ahead_ms = self.pick(&[-600_000, -8_000, 8_000, 600_000])?;
                cluster.machine(node, |node| node.ahead_ms.store(ahead_ms, Ordering::Relaxed));
                lasts(CoverageEvent::WrongClock).await;
                self.note_believed_clock(cluster);
                cluster.machine(node, |node| node.ahead_ms.store(0, Ordering::Relaxed));
            }
            8 => self.split(cluster).await?,
            _ if cluster.shape.has_archive => self.back_up(cluster).await?,
            _ => self.change_leader(cluster, NodeId(node)).await?,
        }
        Some(())
    }

    /// Notes by how much a cluster of one node has followed its clock ahead.
    fn note_believed_clock(&self, cluster: &Cluster) {
        let single = cluster.server(0).filter(|_| cluster.shape.nodes == 1);
        let Some(time) = single.and_then(|server| server.handle.cluster_time()) else { return };
        let ahead_ms = time.get() - cluster.processes.wall().get();
        self.believed_ahead_ms.update(|before| before.max(ahead_ms));
    }

    async fn change_leader(&self, cluster: &Cluster, to: NodeId) -> Option<()> {
        if cluster.shape.product != Product::Tidelog {
            let (log, _) = cluster.leader(self.any_place(&[PLAIN, KEYS])?)?;
            cluster.behaviour().log(log).elect();
        }

        let group = self.pick(&cluster.any_server()?.handle.groups()).filter(|_| cluster.shape.nodes > 1)?;
        cluster.call(Request::TransferLeader { group, to }).await.ok()?;
        self.journal.note(CoverageEvent::LeaderChange, &(cluster, group, to));
        Some(())
    }

    async fn split(&self, cluster: &Cluster) -> Option<()> {
        let (log, any) = cluster.leader(self.any_place(&[PLAIN, KEYS, EXTRA])?)?;
        let handle = cluster.server(any.handle.leader(GroupId::META)?.get())?.handle;
        let catalogue = handle.catalogue();
        let group = catalogue.channel_of(log.generation)?.group(log.partition)?;
        let child = catalogue.next_group();
        let replication = catalogue.group(group)?.replication;
        let plan = SplitPlan { child, replication, logs: [log].into() };
        let command = Command::Meta(MetaCommand::PlanSplit { group, plan });
        let outcome = handle.submit(GroupId::META, command, Duration::from_secs(2)).await.ok()?;
        (!matches!(outcome, Outcome::Refused(_)))
            .then(|| self.journal.note(CoverageEvent::Split, &(cluster, log)))
    }

    /// Takes a backup, and may leave the older records of a topic to the archive.
    async fn back_up(&self, cluster: &Cluster) -> Option<()> {
        if self.one_in(2) {
            let channel = PLAIN.to_owned();
            let set = vec![("local.retention.ms".to_owned(), "1000".to_owned())];
            cluster
                .call(Request::ConfigureChannel { channel, partitions: None, set, reset: Vec::new() })
                .await
                .ok()?;
        }

        let seed = self.time.now_ms();
        let timeout = Duration::from_secs(10);
        let options = backup::Options {
            name: format!("at-{seed}"),
            channels: Vec::new(),
            keep: None,
            reads_back: true,
            timeout,
            seed,
        };

        match Box::pin(backup::take(&cluster.tool.client(), options, &())).await {
            Ok(_) => self.journal.note(CoverageEvent::Backup, &cluster),
            Err(error) => self.journal.say(&error),
        }
        Some(())
    }

    /// Keeps the mirror from its source for a while, in some runs beyond the deadline of compaction.
    pub(super) async fn disturb_mirror(&self) -> Option<()> {
        let source = self.home();
        let copy = self.standby();
        let ms = match self.settings.has_short_deadline {
            true => self.between(2 * SHORT_DEADLINE_MS, 3 * SHORT_DEADLINE_MS),
            false => self.between(500, 7_000),
        };
        let lasts = async |seen| {
            self.journal.note(seen, &format_args!("for {ms} ms"));
            self.time.pass(ms).await;
        };
        let is_kafka = source.shape.product != Product::Tidelog;

        if is_kafka && self.one_in(3) {
            let (place, log) = self.stall_followers()?;
            self.time.pass(ms).await;
            let hidden_from = source.behaviour().log(log).high_watermark().cast_unsigned();
            source.behaviour().log(log).resume_followers();
            self.ledger.borrow_mut().reveal(place, hidden_from, source.processes.wall());
            return Some(());
        }

        let kind = self.between(0, 6);
        let meanwhile = async {
            if is_kafka && kind > 2 && self.one_in(2) {
                self.reassign(ms).await;
            }
        };
        let disturbance = async {
            match kind {
                0 if !self.had_damage.replace(true) => source.behaviour().damages_once = true,
                1 | 2 => {
                    source.behaviour().holds_fetches = true;
                    lasts(CoverageEvent::SlowFetches).await;
                    source.behaviour().holds_fetches = false;
                }
                3 => {
                    copy.pause(true).await;
                    lasts(CoverageEvent::Pause).await;
                    copy.pause(false).await;
                }
                4 => {
                    let rule = rule_of_mirrors(ResourceKind::Channel);
                    source.done(Request::Access(AccessRequest::Withdraw(rule.clone()))).await;
                    lasts(CoverageEvent::HiddenTopics).await;
                    source.done(Request::Access(AccessRequest::Allow(rule))).await;
                }
                _ => {
                    source.behaviour().is_cut = true;
                    lasts(CoverageEvent::Outage).await;
                    source.behaviour().is_cut = false;
                }
            }
        };
        join(disturbance, meanwhile).await;
        Some(())
    }

    /// Kafka acknowledges the next records of a partition, but hides them until its followers resume.
    pub(super) fn stall_followers(&self) -> Option<(Place, LogId)> {
        let place = self.any_place(&[PLAIN])?;
        let (log, _) = self.home().leader(place)?;
        self.home().behaviour().log(log).stall_followers();
        self.journal.note(CoverageEvent::StalledFollowers, &log);
        Some((place, log))
    }

    /// Kafka elects a leader of the compacted topic, and moves it to another broker after `ms`.
    async fn reassign(&self, ms: u64) -> Option<()> {
        let log = self.home().try_read((KEYS, 0)).await.ok()?.log;
        self.home().behaviour().log(log).elect();
        self.time.pass(ms * 3 / 4).await;
        self.clean().await;
        self.was_reassigned.set(true);
        self.home().behaviour().log(log).reassign();
        self.journal.note(CoverageEvent::Reassignment, &log);
        Some(())
    }

    /// Kafka forgets a deletion in a crash, and an operator verifies the copy before a client deletes the records again.
    async fn forget_trim(&self) -> Option<()> {
        let (place, _) = self.trim().await?;
        self.time.pass(self.between(0, 1_500)).await;
        let log = self.home().read(place).await.log;
        let saved = self.first_starts.borrow().get(&place).copied().unwrap_or(0);
        self.home().behaviour().log(log).forget_start(saved.cast_signed());
        self.home().behaviour().restarts += 1;
        self.journal.note(CoverageEvent::EarlierStart, &(place, saved));

        let verified = self.verify_under_load().await;
        self.home().behaviour().log(log).delete_again();
        verified
    }

    pub(super) async fn change_topics(&self) -> Option<()> {
        let source = self.home();
        let has_extra = self.topics.borrow().contains_key(EXTRA);
        let partitions = self.topics.borrow().get(PLAIN)? + 1;
        match self.between(0, 7) {
            0 if partitions <= 3 => {
                let channel = PLAIN.to_owned();
                let set = Vec::new();
                let reset = Vec::new();
                let request = Request::ConfigureChannel { channel, partitions: Some(partitions), set, reset };
                let grow = async || {
                    drop(source.call(request.clone()).await);
                    source.try_read((PLAIN, partitions - 1)).await
                };

                self.time.until("a channel grows", grow).await;
                self.topics.borrow_mut().insert(PLAIN, partitions);
                self.journal.note(CoverageEvent::MorePartitions, &partitions);
            }
            1 if !has_extra => {
                self.create_extra().await;
                self.journal.note(CoverageEvent::NewTopic, &EXTRA);
            }
            1 => self.recreate().await?,
            2 | 3 if has_extra && source.shape.product != Product::Tidelog => self.truncate().await,
            5 if source.shape.product == Product::Kafka => self.forget_trim().await?,
            4 | 5 => return self.trim().await.map(drop),
            _ => self.verify_under_load().await?,
        }
        Some(())
    }

    pub(super) async fn create_extra(&self) {
        self.home().create(EXTRA, 1, &[]).await;
        self.topics.borrow_mut().insert(EXTRA, 1);
    }

    /// Removes the records below a random offset, which may be inside a batch or a transaction.
    pub(super) async fn trim(&self) -> Option<(Place, u64)> {
        let place = self.any_place(&[PLAIN])?;
        let contents = self.home().try_read(place).await.ok()?;
        let to = if self.one_in(4) { contents.stable } else { self.between(contents.start, contents.stable) };
        self.home().call(Request::Trim { log: contents.log, to: Offset(to) }).await.ok()?;
        self.journal.note(CoverageEvent::Trim, &(place, to));
        Some((place, self.home().read(place).await.start))
    }

    async fn recreate(&self) -> Option<()> {
        let source = self.home();
        let generation = source.try_read((EXTRA, 0)).await.ok()?.log.generation;
        self.is_rewritten.set(true);
        self.journal.note(CoverageEvent::Recreation, &generation);

        let delete = async || {
            let answer = source
                .call(Request::DeleteChannel { name: EXTRA.to_owned(), generation: Some(generation) })
                .await;
            let is_gone = |node| {
                source.server(node).is_some_and(|server| server.handle.catalogue().channel(EXTRA).is_none())
            };
            (0..source.shape.nodes).all(is_gone).then_some(()).ok_or(answer)
        };

        self.time.until("a channel is deleted", delete).await;
        if source.shape.product == Product::OldKafka {
            // Without topic ids, only the comparison on a new connection can notice it.
            source.behaviour().restarts += 1;
        }
        self.create_extra().await;
        Some(())
    }

    /// An unclean election of Kafka.
    async fn truncate(&self) {
        let source = self.home();
        let records = self.pick(&[1, 2, 4]).unwrap_or(1);
        let log = source.read((EXTRA, 0)).await.log;
        self.is_rewritten.set(true);
        source.behaviour().log(log).add_doomed_tail(records);
        self.time.pass(self.between(500, 3_000)).await;
        source.behaviour().log(log).elect();
        source.behaviour().restarts += 1;
        self.journal.note(CoverageEvent::Truncation, &log);
    }

    /// One pass of Kafka's cleaner.
    pub(super) async fn clean(&self) -> Option<()> {
        let old = &self.world.old;
        let retention_ms =
            old.behaviour().compacted.get(KEYS).copied().filter(|_| old.name == self.home().name)?;
        let log = old.try_read((KEYS, 0)).await.ok()?.log;
        old.behaviour().log(log).clean(self.time.now_ms(), retention_ms, self.journal);
        Some(())
    }
}
