//! Disk faults: a power failure of all nodes, a slow disk, and a full disk.
//!
//! Steps of a power failure:
//! 1. Each disk stops after a random number of operations. This may be between two writes, between
//!    a write and its sync, or between a rename and the sync of its directory. Earlier
//!    acknowledgements rest on completed syncs. All later operations fail, so the node can
//!    acknowledge nothing more that needs this disk.
//! 2. All processes are killed.
//! 3. Unsynced data is lost, torn or kept, with different choices for each disk. The result is
//!    mounted again.
//! 4. All nodes start. The check at the end of the phase verifies that all acknowledged records are
//!    there.
//!
//! The disks do not stop at the same instant, but within a few operations. This does not weaken the
//! test: a record is acknowledged only after a quorum of disks has synced it.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::{ProcessSignal, StartMode};
use crate::error::Result;
use crate::test_cluster::TestCluster;

/// A disk stops within this number of operations.
const WITHIN_CHANGES: u64 = 400;
/// After this time, disks without operations are stopped too.
const STOP_WAITS: Duration = Duration::from_secs(1);
/// Interval between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// Additional duration of each sync on a slow disk.
const SLOW: Duration = Duration::from_millis(60);

impl TestCluster {
    pub(crate) async fn cut_power(&mut self) -> Result<()> {
        for disk in self.disks.values() {
            disk.stop_after(self.rng.u64(..WITHIN_CHANGES));
        }

        let deadline = Instant::now() + STOP_WAITS;
        while self.disks.values().any(|disk| !disk.is_stopped()) && Instant::now() < deadline {
            tokio::time::sleep(LOOK_EVERY).await;
        }

        for disk in self.disks.values().filter(|disk| !disk.is_stopped()) {
            disk.stop_after(0);
        }

        self.cluster.end(&self.nodes, ProcessSignal::PowerCut).await?;
        for disk in self.disks.values_mut() {
            self.disks_that_lost += u64::from(disk.cut(self.rng.u64(..))?);
        }

        for node in self.nodes.clone() {
            self.cluster.start(node, StartMode::Resume)?;
        }
        Ok(())
    }

    pub(crate) async fn slow_disk(&mut self, node: u64, for_ms: RangeInclusive<u64>) {
        let Some(disk) = self.disks.get(&node) else { return };
        disk.set_sync_waits(SLOW);
        tokio::time::sleep(Duration::from_millis(self.rng.u64(for_ms))).await;
        disk.set_sync_waits(Duration::ZERO);
    }

    /// A node may exit if its full disk rejects a necessary write. The run restarts it after the
    /// disk has free space again.
    pub(crate) async fn fill_disk(&mut self, node: u64, for_ms: RangeInclusive<u64>) -> Result<()> {
        let Some(disk) = self.disks.get(&node) else { return Ok(()) };
        disk.set_full(true);
        tokio::time::sleep(Duration::from_millis(self.rng.u64(for_ms))).await;
        disk.set_full(false);
        Ok(())
    }
}
