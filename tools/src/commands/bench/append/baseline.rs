//! The hardware baseline: operations that every acknowledged append includes, measured alone.
//!
//! | baseline | operation |
//! |---|---|
//! | sync | writes the bytes of the batch to a preallocated file on the same file system, and syncs it; only if that file system is known |
//! | client echo | sends 1 KiB to the leader and back, on the connection and the stream of the batches |
//! | majority sync | does the same as sync in one file per node, in parallel, until a majority has finished: see `quorum` |
//! | peer echo | the leader sends 1 KiB to a follower and back, on the connection and the stream of the raft appends, and measures the time |

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tidelog_client::Client;
use tidelog_engine::storage::sync_baseline::SyncBaseline;
use tidelog_wire::ids::NodeId;
use tidelog_wire::limits::KIB;
use tokio::time::Instant;

use super::quorum::{QuorumSync, prefilled};
use crate::error::{CliError, Result};
use crate::measure::load::Load;

/// Samples for warming up, which do not count.
const WARM_UP: u32 = 50;

/// Measures the baseline and keeps the results.
pub(super) struct Baseline {
    /// `None` if the file system of the nodes' data is unknown.
    disk: Option<SyncBaseline>,
    /// `None` unless several nodes share this machine's disk.
    disks: Option<QuorumSync>,
    client: Client,
    leader: NodeId,
    /// Another node, if there is one.
    peer: Option<NodeId>,
    batch: Bytes,
    echo: Bytes,
    /// Every second round runs in reverse order, so that no measurement always follows the same
    /// one.
    backwards: bool,
    pub(super) sync: Vec<Duration>,
    pub(super) quorum_sync: Vec<Duration>,
    pub(super) client_echo: Vec<Duration>,
    pub(super) peer_echo: Vec<Duration>,
}

impl Baseline {
    /// Creates the file at `path`, if given, and one for each of `sharing` nodes that use the same
    /// disk. `batch` is what they write.
    pub(super) fn prepare(
        path: Option<&Path>,
        sharing: usize,
        client: Client,
        leader: NodeId,
        peer: Option<NodeId>,
        batch: Bytes,
    ) -> Result<Self> {
        let disk = path.map(prefilled);
        let shared = path.filter(|_| sharing > 1);
        Ok(Self {
            disk: disk.transpose()?,
            disks: shared.map(|path| QuorumSync::prepare(path, sharing, &batch)).transpose()?,
            client,
            leader,
            peer,
            batch,
            echo: Bytes::from(vec![7; KIB]),
            backwards: false,
            sync: Vec::new(),
            quorum_sync: Vec::new(),
            client_echo: Vec::new(),
            peer_echo: Vec::new(),
        })
    }

    pub(super) async fn warm_up(&mut self) -> Result<()> {
        for _ in 0..WARM_UP {
            self.sample().await?;
        }
        for samples in [&mut self.sync, &mut self.quorum_sync, &mut self.client_echo, &mut self.peer_echo] {
            samples.clear();
        }
        Ok(())
    }

    /// Measures each baseline once.
    pub(super) async fn sample(&mut self) -> Result<()> {
        self.sync()?;
        self.quorum_sync()?;
        self.client_echo().await?;
        self.peer_echo().await
    }

    /// Measures each baseline and an append of `load` once, in turn, with a pause after each.
    pub(super) async fn sample_around(&mut self, pause: Duration, load: &mut Load) -> Result<()> {
        self.backwards = !self.backwards;
        for turn in 0..5 {
            match if self.backwards { 4 - turn } else { turn } {
                0 => self.sync()?,
                1 => self.client_echo().await?,
                2 => self.quorum_sync()?,
                3 => self.peer_echo().await?,
                _ => load.once().await?,
            }
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        let Some(disk) = &mut self.disk else { return Ok(()) };
        let begun = Instant::now();
        disk.write_and_sync(&self.batch).map_err(not_synced)?;
        self.sync.push(begun.elapsed());
        Ok(())
    }

    fn quorum_sync(&mut self) -> Result<()> {
        let Some(disks) = &self.disks else { return Ok(()) };
        let begun = Instant::now();
        self.quorum_sync.push(disks.sync().map_err(not_synced)? - begun);
        Ok(())
    }

    async fn client_echo(&mut self) -> Result<()> {
        let begun = Instant::now();
        self.client.admin().echo(self.leader, None, self.echo.clone()).await?;
        self.client_echo.push(begun.elapsed());
        Ok(())
    }

    async fn peer_echo(&mut self) -> Result<()> {
        let Some(peer) = self.peer else { return Ok(()) };
        let ns = self.client.admin().echo(self.leader, Some(peer), self.echo.clone()).await?;
        self.peer_echo.push(Duration::from_nanos(ns.unwrap_or_default()));
        Ok(())
    }
}

fn not_synced(source: std::io::Error) -> CliError {
    CliError::File { path: "sync-baseline".into(), action: "write and sync it", source }
}
