//! Checks the cluster against the acknowledged records at the end of a phase.
//!
//! 1. Every generation of a channel that was not deleted exists.
//! 2. The check reads every replica up to the leader's high watermark, and compares its records
//!    with the [`Ledger`] ([`Checker`]).
//! 3. All replicas have the same chain at that offset, and report no damaged range.
//! 4. After all nodes have stopped, the segment files of the replicas are equal, byte by byte.
//!
//! The load must have stopped before.

#![expect(clippy::disallowed_methods, reason = "compares the files of stopped nodes")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use tidelog_client::{Client, ClientError, Consumer, ConsumerOptions, Start};
use tidelog_messages::protocol::{ChannelInfo, OffsetSpec};
use tidelog_tools::checker::Checker;
use tidelog_tools::files::failed;
use tidelog_tools::ledger::Ledger;
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tokio::time::Instant;

use crate::error::Result;
use crate::keys::{CONTROL, MARKER};
use crate::load::RECREATED;
use crate::returns::segments;

/// Timeout for the replicas to receive all committed records.
const CATCH_UP: Duration = Duration::from_secs(90);
/// Most file names to list per node.
const NAMES_SHOWN: usize = 3;
/// Interval between two requests.
const ASK_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct CheckReport {
    pub(crate) logs: u64,
    pub(crate) replicas: u64,
    /// Number of records read, over all replicas.
    pub(crate) records: u64,
    /// Number of segment files compared with another replica.
    pub(crate) files: u64,
    pub(crate) violations: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct LogReplicas {
    channel: String,
    log: LogId,
    nodes: Vec<NodeId>,
}

/// The end of the log, the deadline, and the checker for one replica.
struct ReplicaCheck<'a, 'b> {
    start: Offset,
    end: Offset,
    deadline: Instant,
    checker: &'a mut Checker<'b>,
}

impl CheckReport {
    /// Reads all records of all replicas. Returns the existing logs, for [`CheckReport::files`].
    ///
    /// # Errors
    /// [`ChaosError::Client`](crate::error::ChaosError::Client) if no node returns the list of channels.
    pub(crate) async fn read_back(&mut self, client: &Client, ledger: &Ledger) -> Result<Vec<LogReplicas>> {
        let deadline = Instant::now() + CATCH_UP;
        let ask = async || Ok(client.metadata(None).await?.channels);
        let channels = self.wait_for_generations(ledger, deadline, ask).await?;
        let kept = logs_of(channels.iter().filter(|channel| !ledger.is_deleted(channel.generation)));
        for kept in &kept {
            self.logs += 1;
            if let Err(error) = self.read_log(client, kept, ledger, deadline).await {
                self.violations.push(format!("log {} of `{}`: {error}", kept.log, kept.channel));
            }
        }
        Ok(kept)
    }

    /// Requests the metadata until it contains every generation that was not deleted. A node that
    /// was offline may answer first and not know the newest one. A generation that is still missing
    /// at the deadline is lost.
    async fn wait_for_generations(
        &mut self,
        ledger: &Ledger,
        deadline: Instant,
        mut ask: impl AsyncFnMut() -> Result<Vec<ChannelInfo>, ClientError>,
    ) -> Result<Vec<ChannelInfo>, ClientError> {
        loop {
            let channels = ask().await?;
            let there: BTreeSet<_> = channels.iter().map(|channel| channel.generation).collect();
            let is_missing =
                |log: &LogId| !ledger.is_deleted(log.generation) && !there.contains(&log.generation);
            let missing: Vec<LogId> = ledger.logs().filter(is_missing).collect();

            if missing.is_empty() || Instant::now() > deadline {
                self.violations.extend(missing.iter().map(|log| {
                    format!(
                        "log {log}: the whole log is lost, with {} acknowledged records",
                        ledger.count_in(*log)
                    )
                }));
                return Ok(channels);
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    async fn read_log(
        &mut self,
        client: &Client,
        kept: &LogReplicas,
        ledger: &Ledger,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        let end = client.offset_at(&kept.channel, kept.log, OffsetSpec::Latest).await?;
        let start = client.offset_at(&kept.channel, kept.log, OffsetSpec::Earliest).await?;
        let before = ledger.end_before(kept.log);
        if kept.channel == RECREATED && start < before {
            let log = kept.log;
            self.violations.push(format!(
                "log {log} starts at {start}, but an earlier generation of its channel ended at {before} or later"
            ));
        }

        let mut chains = BTreeMap::new();
        for node in &kept.nodes {
            self.replicas += 1;
            let named = |what: &str| format!("log {}, replica of node {node}: {what}", kept.log);
            let mut checker = Checker::new(kept.log, ledger).starting_at(start);
            let mut reading = ReplicaCheck { start, end, deadline, checker: &mut checker };
            if let Err(error) = self.read_replica(client, kept, *node, &mut reading).await {
                self.violations.push(named(&error.to_string()));
                continue;
            }

            self.violations.extend(checker.finish().iter().map(|finding| named(&finding.to_string())));
            chains.insert(*node, client.admin().chain_at(*node, kept.log, end).await?);
        }

        if chains.values().collect::<BTreeSet<_>>().len() > 1 {
            self.violations.push(format!("log {}: chains differ at offset {end}: {chains:?}", kept.log));
        }
        Ok(())
    }

    /// Reads a replica from its first offset to the end. Waits for records that it does not have
    /// yet.
    async fn read_replica(
        &mut self,
        client: &Client,
        kept: &LogReplicas,
        node: NodeId,
        reading: &mut ReplicaCheck<'_, '_>,
    ) -> Result<(), ClientError> {
        let ReplicaCheck { start, end, deadline, .. } = *reading;
        let mut consumer = consumer_of(client, kept, node, start, deadline).await?;
        while consumer.position() < end {
            let fetched = match consumer.poll().await {
                Ok(fetched) => fetched.records,
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(
                    ClientError::Timeout { .. }
                    | ClientError::Unreachable { .. }
                    | ClientError::Refused { .. },
                ) => {
                    tokio::time::sleep(ASK_EVERY).await;
                    Vec::new()
                }
                Err(error) => return Err(error),
            };

            let came_nothing = fetched.is_empty();
            for mut record in fetched {
                // The ledger does not know the marker. A record without one counts as altered.
                if record.headers.pop_if(|last| last.key == MARKER || last.key == CONTROL).is_none() {
                    record.key = Some("without a marker".into());
                }
                self.records += 1;
                reading.checker.record(&record);
            }

            if came_nothing && Instant::now() > deadline {
                let position = consumer.position();
                let seconds = CATCH_UP.as_secs();
                let what = format!("it has {position} of {end} records, {seconds} s after the load ended");
                self.violations.push(format!("log {}, replica of node {node}: {what}", kept.log));
                return Ok(());
            }
        }
        Ok(())
    }

    /// Compares the segment files of the logs in `kept`. All nodes must have stopped.
    pub(crate) fn files(&mut self, kept: &[LogReplicas], data: impl Fn(u64) -> PathBuf) -> Result<()> {
        for LogReplicas { log, nodes, .. } in kept {
            let mut first: Option<Segments> = None;
            for node in nodes {
                let folder = data(node.get()).join(format!("logs/{}/{}", log.generation, log.partition));
                let found = Segments { node: *node, lengths: segments(&folder)?, folder };
                match &first {
                    None => first = Some(found),
                    Some(expected) => self.compare(*log, expected, &found)?,
                }
            }
        }
        Ok(())
    }

    fn compare(&mut self, log: LogId, expected: &Segments, found: &Segments) -> Result<()> {
        let first = expected.node;
        let second = found.node;
        if !expected.lengths.keys().eq(found.lengths.keys()) {
            let odd = |one: &Segments, other: &Segments| {
                let names = one.lengths.keys().filter(|name| !other.lengths.contains_key(*name));
                names.take(NAMES_SHOWN).cloned().collect::<Vec<_>>()
            };
            let left = odd(expected, found);
            let right = odd(found, expected);
            let names = format!("only node {first} has {left:?}, only node {second} has {right:?}");
            self.violations.push(format!("log {log}: other segments: {names}"));
            return Ok(());
        }

        for name in expected.lengths.keys() {
            self.files += 1;
            let left = expected.folder.join(name);
            let right = found.folder.join(name);
            if let Some(position) = first_difference(&left, &right)? {
                let left = left.display();
                let right = right.display();
                self.violations.push(format!("log {log}: {left} and {right} differ at byte {position}"));
            }
        }
        Ok(())
    }
}

/// The segment files of a log on one node.
struct Segments {
    node: NodeId,
    folder: PathBuf,
    lengths: BTreeMap<PathBuf, u64>,
}

pub(crate) fn logs_of<'a>(channels: impl IntoIterator<Item = &'a ChannelInfo>) -> Vec<LogReplicas> {
    let logs = channels.into_iter().flat_map(|channel| {
        channel.partitions.iter().map(|partition| LogReplicas {
            channel: channel.name.clone(),
            log: partition.log,
            nodes: partition.replicas.clone(),
        })
    });
    logs.collect()
}

/// Creates a consumer for exactly the checked log. A node that was offline may know an older
/// generation of the channel, or none.
async fn consumer_of(
    client: &Client,
    kept: &LogReplicas,
    node: NodeId,
    start: Offset,
    deadline: Instant,
) -> Result<Consumer, ClientError> {
    let options = ConsumerOptions { node: Some(node.get()), uncommitted: true, ..ConsumerOptions::default() };
    let start = Start::Offset(start);
    let partition = kept.log.partition.get();
    loop {
        let consumer = client.consumer(&kept.channel, partition, start, options.clone()).await;
        let is_late = Instant::now() > deadline;
        match consumer {
            Ok(consumer) if consumer.log() == kept.log => return Ok(consumer),
            Ok(_) if is_late => return Err(ClientError::UnknownChannel { channel: kept.channel.clone() }),
            Err(error) if is_late => return Err(error),
            Ok(_) | Err(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}

/// Returns the first position at which two files differ. Files of different length differ at the
/// end of the shorter one.
fn first_difference(left: &Path, right: &Path) -> Result<Option<usize>> {
    let left = fs::read(left).map_err(failed(left, "read it"))?;
    let right = fs::read(right).map_err(failed(right, "read it"))?;
    if left == right {
        return Ok(None);
    }

    let same = left.iter().zip(&right).take_while(|(left, right)| left == right).count();
    Ok(Some(same))
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::ChannelState;
    use tidelog_wire::ids::{ChannelUuid, Generation, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(3), partition: Partition(1) };

    fn compare(files: &[(u64, &str, &[u8])]) -> CheckReport {
        let folder = tempfile::tempdir().unwrap();
        for (node, name, bytes) in files {
            let path = folder.path().join(format!("{node}/logs/3/1"));
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join(name), bytes).unwrap();
        }

        let nodes = vec![NodeId(0), NodeId(1), NodeId(2)];
        let kept = [LogReplicas { channel: "steady".to_owned(), log: LOG, nodes }];
        let mut checked = CheckReport::default();
        checked.files(&kept, |node| folder.path().join(node.to_string())).unwrap();
        checked
    }

    #[test]
    fn equal_segments_match_and_other_files_are_ignored() {
        let files: [(u64, &str, &[u8]); 4] =
            [(0, "0.seg", b"same"), (1, "0.seg", b"same"), (2, "0.seg", b"same"), (1, "note.txt", b"x")];
        let checked = compare(&files);
        assert_eq!((checked.files, checked.violations.len()), (2, 0));
        assert!(compare(&[]).violations.is_empty(), "a log without records has no files");
    }

    #[test]
    fn a_byte_a_tail_and_a_missing_file_are_found() {
        let same: (u64, &str, &[u8]) = (0, "0.seg", b"same");
        for (other, expected) in [(&b"sane"[..], "at byte 2"), (&b"same and more"[..], "at byte 4")] {
            let checked = compare(&[same, (1, "0.seg", other), (2, "0.seg", b"same")]);
            assert_eq!(checked.violations.len(), 1);
            assert!(checked.violations[0].contains(expected), "{:?}", checked.violations);
        }

        let checked = compare(&[same, (1, "0.seg", b"same")]);
        assert!(checked.violations[0].contains("other segments"), "{:?}", checked.violations);
    }

    /// A generation that was not deleted and is missing in the metadata is lost with all its
    /// records.
    #[tokio::test]
    async fn a_missing_generation_is_found_unless_it_was_deleted() {
        let mut ledger = Ledger::default();
        let writer = ledger.add_writer(LOG.generation);
        let written = ledger.send(writer);
        ledger.acknowledged(written, LOG, Offset::ZERO);

        let mut checked = CheckReport::default();
        checked.wait_for_generations(&ledger, Instant::now(), async || Ok(Vec::new())).await.unwrap();
        assert!(checked.violations[0].contains("the whole log is lost, with 1"), "{:?}", checked.violations);
        ledger.deleted(LOG.generation);
        let mut checked = CheckReport::default();
        checked.wait_for_generations(&ledger, Instant::now(), async || Ok(Vec::new())).await.unwrap();
        assert!(checked.violations.is_empty());
    }

    /// Regression test. A node that had been paused answered first and did not know the newest
    /// generation of the channel. The check reported that generation as lost, although all nodes
    /// had it.
    #[tokio::test]
    async fn a_generation_missing_in_the_first_answer_is_requested_again() {
        let mut ledger = Ledger::default();
        let writer = ledger.add_writer(LOG.generation);
        let written = ledger.send(writer);
        ledger.acknowledged(written, LOG, Offset::ZERO);

        let channel = ChannelInfo {
            name: "recreated".to_owned(),
            generation: LOG.generation,
            uuid: ChannelUuid(0),
            state: ChannelState::Active,
            replicas: 3,
            segment_bytes: 0,
            batch_bytes_max: None,
            partitions: Vec::new(),
        };

        let mut answers = vec![vec![channel], Vec::new()];
        let mut checked = CheckReport::default();
        let deadline = Instant::now() + CATCH_UP;
        let ask = async || Ok(answers.pop().unwrap());
        assert_eq!(checked.wait_for_generations(&ledger, deadline, ask).await.unwrap().len(), 1);
        assert!(checked.violations.is_empty(), "{:?}", checked.violations);
    }
}
