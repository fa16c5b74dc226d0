//! Faults of single nodes, between the other steps. None of them may cost a record or a backup.
//!
//! Each takes seconds, so a seed has it once: in the first cluster that has enough nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_wire::ids::{Incarnation, LogId};
use tokio::time::sleep;

use super::backups::BackupActivity;
use super::kafka::retry;
use super::model::RETENTION_MS;
use super::plan::Feature;
use super::steps::Step;
use super::world::World;
use crate::cluster::ProcessSignal;
use crate::error::{ChaosError, Result};

/// Each fault, its step, and the nodes that it needs.
pub(super) const FAULTS: [(Feature, Step, usize); 5] = [
    (Feature::WrongClock, Step::WrongClock, 3),
    (Feature::ClockJump, Step::ClockJump, 1),
    (Feature::MissingVolume, Step::MissingVolume, 3),
    (Feature::DamagedSegment, Step::DamagedSegment, 3),
    (Feature::NodeDown, Step::NodeDown, 3),
];
/// Errors of a clock, in seconds.
const SHIFTS: [i64; 4] = [-8 * 86_400, -7_200, 7_200, 8 * 86_400];
/// A cluster accepts an empty node 5 s after it has lost the old one.
const WITHOUT_VOLUME: Duration = Duration::from_secs(8);
/// A node gets the groups that it is to lead 5 s after its start.
const LEADERS_MOVED: Duration = Duration::from_secs(6);
/// No step adds this user.
const NO_USER: &str = "nobody";

impl World<'_> {
    /// Creates a channel that no other step has used.
    pub(super) async fn fresh_log(
        &mut self,
        replicas: Option<u32>,
        settings: &[(&str, &str)],
    ) -> Result<(String, LogId)> {
        let name = format!("fresh-{}", self.unique());
        self.create_with(&name, 1, replicas, settings).await?;
        let found = self.model.current_logs().into_iter().find(|(channel, _)| *channel == name);
        found.ok_or_else(|| ChaosError::broken(format!("{name} has no log")))
    }

    pub(super) async fn leader_of(&self, channel: &str, partition: usize) -> Result<u64> {
        retry("has a leader", async || {
            let info = self.site.client.channel(channel).await.map_err(|error| error.to_string())?;
            info.partitions
                .get(partition)
                .and_then(|one| Some(one.leader?.get()))
                .ok_or_else(|| format!("{info:?}"))
        })
        .await
    }

    /// Gives all `nodes` the same wrong time.
    pub(super) fn shift_clocks(&mut self, nodes: &[u64], fault: Feature) -> Result<()> {
        let seconds = self.rng.choice(SHIFTS).unwrap_or_default();
        self.history.note(&format!("SHIFT the clocks of {nodes:?} by {seconds} s"));
        self.history.used(fault);
        nodes.iter().try_for_each(|node| self.site.cluster.shift_clock(*node, seconds))
    }

    fn correct_clocks(&mut self) -> Result<()> {
        self.history.note("correct all clocks");
        self.site.nodes.iter().try_for_each(|node| self.site.cluster.shift_clock(*node, 0))
    }

    /// One clock is wrong, and a record arrives while another node is down. The clock may stay wrong.
    pub(super) async fn wrong_clock(&mut self) -> Result<()> {
        let (channel, log) = self.fresh_log(None, &[(RETENTION_MS, "3600000")]).await?;
        let mut nodes = self.site.nodes.clone();
        let mut producer = self.site.kafka.new_producer().await?;
        self.rng.shuffle(&mut nodes);

        let &[wrong, down, ..] = nodes.as_slice() else { return Ok(()) };
        self.shift_clocks(&[wrong], Feature::WrongClock)?;
        self.history.note(&format!("kill node {down}, and append to {channel}"));
        self.site.cluster.end(&[down], ProcessSignal::Kill).await?;
        sleep(Duration::from_millis(self.rng.u64(1000..6000))).await;

        let records = [self.new_record(&channel)];
        self.model.append(log, &records);
        let kafka = self.site.kafka.clone();
        // The cluster may refuse the record until it knows the time again.
        let restart = async {
            sleep(Duration::from_secs(1)).await;
            self.site.resume(&[down]).await
        };

        tokio::try_join!(kafka.produce(&mut producer, &channel, log.partition, &records), restart)?;
        self.pause().await;
        self.read_all().await?;
        if self.rng.bool() { self.correct_clocks() } else { Ok(()) }
    }

    /// All clocks jump, as with a wrong time server, and return.
    pub(super) async fn clock_jump(&mut self) -> Result<()> {
        self.correct_clocks()?;
        let (channel, log) = self.fresh_log(None, &[(RETENTION_MS, "3600000")]).await?;
        if self.rng.bool() {
            self.append_to(&channel, log).await?;
        }

        self.shift_clocks(&self.site.nodes.clone(), Feature::ClockJump)?;
        self.pause().await;
        self.append_to(&channel, log).await?;
        self.correct_clocks()?;
        self.pause().await;
        self.read_all().await
    }

    /// A minority of the nodes boots without its volumes. Each gets them back, unless the cluster has replaced them.
    pub(super) async fn missing_volume(&mut self) -> Result<()> {
        let mut nodes = self.site.nodes.clone();
        self.rng.shuffle(&mut nodes);
        nodes.truncate(nodes.len() / 2);
        self.site.settle().await?;

        let before = self.incarnations().await?;
        self.history.note(&format!("BOOT {nodes:?} without their volumes"));
        self.history.used(Feature::MissingVolume);
        self.site.cluster.end(&nodes, ProcessSignal::Kill).await?;
        nodes.iter().try_for_each(|node| self.site.cluster.start_without_volumes(*node))?;
        sleep(WITHOUT_VOLUME).await;
        self.site.cluster.end(&nodes, ProcessSignal::Kill).await?;

        // A killed node may have asked to join. A later change of the catalogue commits behind that request.
        retry("changes its catalogue", async || self.site.client.admin().remove_user(NO_USER).await).await?;
        let after = self.incarnations().await?;
        for node in &nodes {
            if before.get(node) == after.get(node) {
                self.history.note(&format!("node {node} gets its volumes back"));
                self.history.count("empty nodes that waited for their volumes");
                self.site.cluster.mount_volumes(*node)?;
            } else {
                self.history.count("empty nodes that replaced their volumes");
            }
        }

        self.site.resume(&nodes).await?;
        self.site.settle().await?;
        self.read_all().await
    }

    async fn incarnations(&self) -> Result<BTreeMap<u64, Incarnation>> {
        retry("lists its nodes", async || {
            let info = self.site.client.admin().cluster().await.map_err(|error| error.to_string())?;
            let all = info.nodes.iter().map(|node| (node.info.node.get(), node.incarnation));
            info.current.then(|| all.collect()).ok_or_else(|| "no majority".to_owned())
        })
        .await
    }

    /// The disk of a leader changes a record that is not archived. A backup follows, while records arrive.
    pub(super) async fn damaged_segment(&mut self) -> Result<()> {
        self.site.store.set_available(true)?;
        self.site.settle().await?;
        let (channel, log) = self.fresh_log(None, &[]).await?;
        self.append_batch(&channel, log, 10).await?;

        // After a restart, a node has to read the segment to seal it. Otherwise only its upload finds the damage.
        if self.rng.u8(..4) > 0 {
            self.history.note("restart all nodes");
            let nodes = self.site.nodes.clone();
            self.site.cluster.end(&nodes, ProcessSignal::Terminate).await?;
            self.site.resume(&nodes).await?;
            sleep(LEADERS_MOVED).await;
        }

        let node = self.leader_of(&channel, 0).await?;
        if self.site.cluster.damage_record(node, log)? {
            self.history.note(&format!("DAMAGE a record of {channel} on node {node}"));
            self.history.used(Feature::DamagedSegment);
        }
        self.back_up_during(BackupActivity::Appends(&channel, log)).await?;
        self.read(&channel, log).await
    }

    /// A backup runs while a node is down. The channels that only this node had are deleted.
    pub(super) async fn node_down(&mut self) -> Result<()> {
        self.site.store.set_available(true)?;
        self.site.settle().await?;
        let (channel, log) = self.fresh_log(Some(1), &[]).await?;
        self.append_to(&channel, log).await?;

        let node = self.leader_of(&channel, 0).await?;
        for info in
            retry("lists its channels", async || self.site.client.metadata(None).await).await?.channels
        {
            if info.partitions.iter().any(|one| one.replicas.iter().all(|on| on.get() == node)) {
                self.delete(&info.name).await?;
            }
        }

        self.delete(&channel).await?;
        self.history.note(&format!("KILL node {node} for a backup"));
        self.history.used(Feature::NodeDown);
        self.site.cluster.end(&[node], ProcessSignal::Kill).await?;
        self.back_up(&[]).await?;
        self.site.resume(&[node]).await
    }
}
