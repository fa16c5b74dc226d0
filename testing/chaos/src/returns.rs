//! Measures how nodes recover, with real processes.
//!
//! - [`catch_up`]: a follower is offline while 1 GiB is written and channels are deleted and
//!   created again. Compares the fetched bytes with the missing ones, and measures the memory of
//!   all nodes.
//! - [`after_kill`]: a node with many GiB is killed. Measures the time until it is ready again.
//!
//! This module contains the shared parts: writing many bytes, and inspecting processes and folders.

pub(crate) mod after_kill;
pub(crate) mod catch_up;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fastrand::Rng;
use tidelog_client::{Client, ClientError, NewChannel, NewRecord, ProducerOptions};
use tidelog_tools::files::failed;
use tidelog_tools::measure::usage;
use tidelog_wire::ids::{LogId, Offset, Partition};
use walkdir::WalkDir;

use crate::cluster::{Cluster, Setup, StartMode, new_authority};
use crate::error::Result;
use crate::run::RunFlags;

/// Size of a record that fills a log.
const RECORD_BYTES: usize = 16 << 10;
/// Number of records to send before waiting for their outcomes.
const ROUND: u64 = 1024;

/// Delivery timeout of a record. Long, because the measurement starts only after the writes,
/// however slow the disk is.
const FILLED_WITHIN: Duration = Duration::from_secs(600);

/// Starts a new cluster of `nodes`, and waits until it is ready.
async fn start(place: &RunFlags, nodes: &[u64], flags: &[&str]) -> Result<Cluster> {
    let setup = Setup::new(nodes.len().try_into().unwrap_or(1), flags);
    let authority = new_authority(&mut Rng::with_seed(place.seed))?;
    let mut cluster = Cluster::create(&place.dir, &place.server, &authority, setup)?;
    cluster.start_all(nodes, StartMode::Bootstrap).await?;
    Ok(cluster)
}

/// Creates a channel with one partition.
async fn create(client: &Client, name: &str) -> Result<LogId, ClientError> {
    let new = NewChannel { name: name.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    let (generation, _) = client.admin().create_channel(new).await?;
    Ok(LogId { generation, partition: Partition(0) })
}

/// Appends about `bytes` of incompressible records. Returns the offset after the last one.
async fn fill(client: &Client, channel: &str, bytes: u64, seed: u64) -> Result<Offset, ClientError> {
    let options = ProducerOptions { delivery_timeout: FILLED_WITHIN, ..ProducerOptions::default() };
    let producer = client.producer(channel, options).await?;
    let mut rng = Rng::with_seed(seed);
    let mut left = bytes.div_ceil(u64::try_from(RECORD_BYTES).unwrap_or(1));
    let mut end = Offset::ZERO;

    while left > 0 {
        let round = left.min(ROUND);
        let mut under_way = Vec::new();
        for _ in 0..round {
            let mut noise = vec![0; RECORD_BYTES];
            rng.fill(&mut noise);
            under_way.push(producer.send(NewRecord::value(noise)).await?);
        }

        for delivery in under_way {
            let delivered = delivery.await?;
            end = end.max(Offset(delivered.offset.get().saturating_add(1)));
        }
        left = left.saturating_sub(round);
    }

    producer.close().await?;
    Ok(end)
}

/// Resident memory of a process in MiB. 0 if it has exited.
fn resident_mib(process: Option<u32>) -> u64 {
    process.and_then(|pid| usage::resident_kib(pid).ok()).unwrap_or(0) >> 10
}

/// The segments below a folder with their lengths. The keys are relative paths. The folder may be missing,
/// because a log without records has no files.
pub(crate) fn segments(root: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let mut found = BTreeMap::new();
    for entry in WalkDir::new(root) {
        let (path, metadata) = match entry.and_then(|entry| Ok((entry.path().to_owned(), entry.metadata()?)))
        {
            // A running node may delete files and folders.
            Err(error) if error.io_error().is_some_and(|error| error.kind() == ErrorKind::NotFound) => {
                continue;
            }
            entry => entry.map_err(|error| failed(root, "list it")(error.into()))?,
        };
        if metadata.is_file()
            && path.extension().is_some_and(|extension| extension == "seg")
            && let Ok(place) = path.strip_prefix(root)
        {
            found.insert(place.to_owned(), metadata.len());
        }
    }
    Ok(found)
}

/// Number of bytes in `theirs` that are missing in `ours`: the amount that a follower has to fetch.
fn lacking(ours: &BTreeMap<PathBuf, u64>, theirs: &BTreeMap<PathBuf, u64>) -> u64 {
    let lacks =
        theirs.iter().map(|(place, length)| length.saturating_sub(ours.get(place).copied().unwrap_or(0)));
    lacks.fold(0, u64::saturating_add)
}

/// Converts bytes to MiB, rounded down.
const fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_and_missing_tails_are_counted() {
        let files = |files: &[(&str, u64)]| {
            files.iter().map(|(name, length)| (PathBuf::from(name), *length)).collect()
        };
        let ours = files(&[("1/0/a.seg", 100), ("1/0/b.seg", 40), ("2/0/a.seg", 7)]);
        let theirs = files(&[("1/0/a.seg", 100), ("1/0/b.seg", 100), ("3/0/a.seg", 5)]);
        assert_eq!(lacking(&ours, &theirs), 65);
    }
}
