//! The faults, and the order in which a run injects them.
//!
//! A run shuffles all kinds of faults and injects them in that order, then shuffles again. So every
//! kind occurs before any occurs twice, and the seed determines the order. Each fault starts with a
//! healthy cluster. Afterwards the run repairs the network, restarts killed nodes, and waits until
//! all nodes are ready and every steady log acknowledges new records. If the cluster does not
//! recover, the run fails.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::ValueEnum;
use fastrand::Rng;
use serde::Serialize;

use crate::cluster::{ProcessSignal, StartMode};
use crate::error::Result;
use crate::network::Rule;
use crate::test_cluster::TestCluster;

/// Time between a kill and the next start, in milliseconds.
const DEAD_MS: RangeInclusive<u64> = 200..=3000;
/// Duration of a pause or a network fault, in milliseconds.
const BAD_MS: RangeInclusive<u64> = 800..=4000;
/// Delay of datagrams, in milliseconds.
const LATE_MS: RangeInclusive<u64> = 20..=120;
const LOSS_PERCENT: RangeInclusive<u64> = 5..=30;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(crate) enum Fault {
    /// SIGKILL of a node that leads a group.
    KillLeader,
    /// SIGKILL of any node.
    Kill,
    /// SIGKILL of all nodes at once. The page cache of the system remains.
    KillAll,
    /// SIGSTOP of a node, and later SIGCONT.
    Pause,
    /// A node and the others cannot reach each other.
    Isolate,
    /// One other node does not receive the datagrams of a node. The other direction works.
    OneWay,
    /// No other node receives the datagrams of a node. The other direction works.
    Mute,
    /// All datagrams from and to a node are delayed.
    Delay,
    /// Many datagrams from and to a node are lost.
    Loss,
    /// All nodes are restarted cleanly, one after the other.
    RollingRestart,
    /// A node loses its data directory and joins again.
    Wipe,
    /// All nodes lose their data directories, one after the other. The next one follows as soon as
    /// the previous one is ready.
    ReplaceInTurn,
    /// The data directory of a node is replaced by a copy that is some seconds old.
    OldCopy,
    /// Nodes join, and the same number of nodes leaves.
    Membership,
    /// The power of all nodes fails at once.
    PowerCut,
    /// Every sync of one disk is slow.
    SlowDisk,
    /// One disk is full.
    FullDisk,
}

impl Fault {
    /// Faults for clusters with normal folders and the proxy.
    pub(crate) const ON_PROCESSES: [Self; 14] = [
        Self::KillLeader,
        Self::Pause,
        Self::Isolate,
        Self::Kill,
        Self::OneWay,
        Self::Loss,
        Self::RollingRestart,
        Self::Mute,
        Self::Delay,
        Self::KillAll,
        Self::Wipe,
        Self::ReplaceInTurn,
        Self::OldCopy,
        Self::Membership,
    ];
    /// Faults for clusters with simulated disks.
    pub(crate) const ON_DISKS: [Self; 5] =
        [Self::PowerCut, Self::SlowDisk, Self::PowerCut, Self::FullDisk, Self::PowerCut];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Directions {
    Both,
    /// Only datagrams from the node.
    From,
}

/// An endless sequence of faults.
#[derive(Debug)]
pub(crate) struct FaultSequence {
    kinds: Vec<Fault>,
    left: Vec<Fault>,
    rng: Rng,
}

impl FaultSequence {
    /// Creates a sequence of these kinds. The first kind is always injected first, so that even a
    /// short run includes it.
    pub(crate) fn new(kinds: &[Fault], mut rng: Rng) -> Self {
        let mut left: Vec<Fault> = kinds.iter().skip(1).copied().collect();
        rng.shuffle(&mut left);
        left.extend(kinds.first());
        Self { kinds: kinds.to_vec(), left, rng }
    }

    /// Returns the next fault, or `None` if there are no kinds.
    pub(crate) fn draw(&mut self) -> Option<Fault> {
        if self.left.is_empty() {
            self.left = self.kinds.clone();
            self.rng.shuffle(&mut self.left);
        }
        self.left.pop()
    }
}

impl TestCluster {
    /// Injects a fault, and waits until the cluster is healthy again.
    ///
    /// # Errors
    /// [`crate::error::ChaosError`]. Some of them mean that the cluster did not recover; see
    /// [`is_finding`](crate::error::ChaosError::is_finding).
    pub(crate) async fn inject(&mut self, fault: Fault) -> Result<()> {
        let nodes = self.nodes.clone();
        let Some(node) = self.rng.choice(&nodes).copied() else { return Ok(()) };
        let others: Vec<u64> = nodes.iter().copied().filter(|other| *other != node).collect();
        match fault {
            Fault::KillLeader => {
                let leader = self.leader().await.unwrap_or(node);
                self.kill(&[leader]).await?;
            }
            Fault::Kill => self.kill(&[node]).await?,
            Fault::KillAll => self.kill(&nodes).await?,
            Fault::Pause => {
                self.cluster.signal(node, ProcessSignal::Pause)?;
                self.wait(BAD_MS).await;
                self.cluster.signal(node, ProcessSignal::Continue)?;
            }
            Fault::RollingRestart => {
                for node in nodes {
                    self.cluster.end(&[node], ProcessSignal::Terminate).await?;
                    self.cluster.start_all(&[node], StartMode::Resume).await?;
                }
            }
            Fault::Isolate => self.bad_network(node, &others, Rule::CUT, Directions::Both).await,
            Fault::Mute => self.bad_network(node, &others, Rule::CUT, Directions::From).await,
            Fault::OneWay => {
                let other = self.rng.choice(&others).copied();
                self.bad_network(node, other.as_slice(), Rule::CUT, Directions::From).await;
            }
            Fault::Delay => {
                let delay = Duration::from_millis(self.rng.u64(LATE_MS));
                self.bad_network(node, &others, Rule { delay, ..Rule::default() }, Directions::Both).await;
            }
            Fault::Loss => {
                let loss_percent = self.rng.u64(LOSS_PERCENT);
                self.bad_network(node, &others, Rule { loss_percent, ..Rule::default() }, Directions::Both)
                    .await;
            }
            Fault::Wipe => self.wipe(node).await?,
            Fault::ReplaceInTurn => self.replace_in_turn(&nodes).await?,
            Fault::OldCopy => self.restore_old_copy(node).await?,
            Fault::Membership => self.change_members().await?,
            Fault::PowerCut => self.cut_power().await?,
            Fault::SlowDisk => self.slow_disk(node, BAD_MS).await,
            Fault::FullDisk => self.fill_disk(node, BAD_MS).await?,
        }

        // Only a node with a full disk may exit.
        let excused = (fault == Fault::FullDisk).then_some(node);
        self.wait_until_healthy(fault, excused).await
    }

    async fn wait(&mut self, for_ms: RangeInclusive<u64>) {
        tokio::time::sleep(Duration::from_millis(self.rng.u64(for_ms))).await;
    }

    async fn kill(&mut self, nodes: &[u64]) -> Result<()> {
        self.cluster.end(nodes, ProcessSignal::Kill).await?;
        self.wait(DEAD_MS).await;
        for node in nodes {
            self.cluster.start(*node, StartMode::Resume)?;
        }
        Ok(())
    }

    /// Applies `rule` to the network between a node and `others` for a while.
    async fn bad_network(&mut self, node: u64, others: &[u64], rule: Rule, ways: Directions) {
        for other in others {
            self.proxy.rules().set(node, *other, rule);
            if ways == Directions::Both {
                self.proxy.rules().set(*other, node, rule);
            }
        }
        self.wait(BAD_MS).await;
        self.proxy.rules().heal();
    }
}

/// Timeout for one step of the recovery after a fault.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_kind_occurs_before_any_repeats_and_the_seed_fixes_the_order() {
        let draw = |seed| {
            let mut faults = FaultSequence::new(&Fault::ON_PROCESSES, Rng::with_seed(seed));
            (0..Fault::ON_PROCESSES.len() * 2).filter_map(|_| faults.draw()).collect::<Vec<_>>()
        };
        let drawn = draw(3);
        let first: BTreeSet<_> = drawn[..Fault::ON_PROCESSES.len()].iter().copied().collect();
        assert_eq!(first, Fault::ON_PROCESSES.into_iter().collect());
        assert_eq!(drawn[0], Fault::ON_PROCESSES[0]);
        assert_eq!(drawn, draw(3));
        assert_ne!(drawn, draw(4));
    }
}
