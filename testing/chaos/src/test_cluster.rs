//! A test cluster under load, with everything that faults can change.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tidelog_client::Client;
use tidelog_wire::ids::{LogId, NodeId};

use crate::cluster::Cluster;
use crate::disk::Disk;
use crate::error::Result;
use crate::faults::{Fault, RECOVERY_TIMEOUT};
use crate::keys::KeyFile;
use crate::load::{Load, STEADY};
use crate::network::Proxy;
use crate::wait;

/// Interval between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A test cluster under load.
pub(crate) struct TestCluster {
    /// Processes of the nodes.
    pub(crate) cluster: Cluster,
    /// Current member nodes.
    pub(crate) nodes: Vec<u64>,
    /// Proxy between the nodes.
    pub(crate) proxy: Proxy,
    /// Simulated disks of the nodes. Empty if the nodes use normal folders.
    pub(crate) disks: BTreeMap<u64, Disk>,
    /// Number of disks that lost data in a power failure.
    pub(crate) disks_that_lost: u64,
    pub(crate) client: Client,
    pub(crate) load: Load,
    /// `None` in a run without encryption.
    pub(crate) keys: Option<KeyFile>,
    /// Random numbers for the details of faults.
    pub(crate) rng: Rng,
}

impl TestCluster {
    /// Returns a node that currently leads a steady log.
    pub(crate) async fn leader(&mut self) -> Option<u64> {
        let (name, _) = self.rng.choice(&STEADY)?;
        let channel = self.client.channel(name).await.ok()?;
        let partition = self.rng.choice(&channel.partitions)?;
        partition.leader.map(NodeId::get)
    }

    /// Injects a fault while the next command about keys runs: `enable`, and then `rotate` and `retire` in turn.
    /// Repeats the command afterwards until it succeeds.
    pub(crate) async fn inject_during_key_change(&mut self, fault: Fault) -> Result<()> {
        let Some(keys) = &mut self.keys else { return self.inject(fault).await };
        let retired = keys.previous();
        let command = match &retired {
            _ if !self.load.is_encrypted() => "keys enable".to_owned(),
            None => format!("keys rotate --to {}", keys.add(&self.cluster)?),
            Some(id) => format!("keys retire {id} --yes"),
        };
        let arguments: Vec<&str> = command.split(' ').collect();
        let mut first = Some(self.cluster.spawn(&arguments)?);

        tokio::time::sleep(Duration::from_millis(self.rng.u64(..300))).await;
        self.inject(fault).await?;
        wait::until(&format!("`tidelog {command}` succeeds"), RECOVERY_TIMEOUT, LOOK_EVERY, async || {
            let attempt = first.take().map_or_else(|| self.cluster.spawn(&arguments), Ok)?;
            let output = tokio::time::timeout(RECOVERY_TIMEOUT / 2, attempt.wait_with_output()).await??;
            let said: Box<dyn std::error::Error> = String::from_utf8_lossy(&output.stderr).into();
            output.status.success().then_some(()).ok_or(said)
        })
        .await?;
        self.load.expect_encryption();
        if let Some((keys, _)) = self.keys.as_mut().zip(retired) {
            keys.destroy_older(&self.cluster)?;
        }
        self.progress().await
    }

    /// Waits until all nodes are ready and every steady log has acknowledged a new record. Only
    /// `excused` may have exited unexpectedly.
    pub(crate) async fn wait_until_healthy(&mut self, fault: Fault, excused: Option<u64>) -> Result<()> {
        self.cluster.revive(&format!("in or after {fault:?}"), excused)?;
        let nodes = self.nodes.clone();
        self.cluster.ready(&nodes).await?;
        self.progress().await
    }

    /// Waits until every steady log has acknowledged a new record.
    pub(crate) async fn progress(&mut self) -> Result<()> {
        let logs = self.steady_logs().await?;
        let counts = |load: &Load| -> Vec<u64> {
            let ledger = load.ledger();
            logs.iter().map(|log| ledger.count_in(*log)).collect()
        };
        let before = counts(&self.load);
        let what = "every steady log acknowledges a new record after the fault";
        wait::until(what, RECOVERY_TIMEOUT, LOOK_EVERY, async || {
            let now = counts(&self.load);
            let stuck = logs.iter().zip(before.iter().zip(&now)).find(|(_, (before, now))| now <= before);
            stuck.map_or(Ok(()), |(log, _)| Err(format!("log {log} has none")))
        })
        .await
    }

    async fn steady_logs(&self) -> Result<Vec<LogId>> {
        let names: Vec<String> = STEADY.iter().map(|(name, _)| (*name).to_owned()).collect();
        wait::until("the steady channels are in the metadata", RECOVERY_TIMEOUT, LOOK_EVERY, async || {
            let info = self.client.metadata(Some(names.clone())).await.map_err(|error| error.to_string())?;
            if info.channels.len() != names.len() {
                return Err(format!("{} of them", info.channels.len()));
            }
            Ok(info.channels.iter().flat_map(|channel| &channel.partitions).map(|found| found.log).collect())
        })
        .await
    }
}
