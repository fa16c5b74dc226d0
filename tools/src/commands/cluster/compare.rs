//! `tidelog cluster compare`: verifies that the replicas of each log have the same history.
//!
//! Equal chains at one offset prove equal histories. So the command asks every replica for its
//! chain at the smallest log end of all replicas. This reads nothing from disk. A replica that is
//! behind lowers the offset. The output says so, but it is no error, because followers always lag
//! while producers write. A replica that does not answer is listed, and is not a difference.
//!
//! Chains do not show damaged bytes. With `--deep` every node also reads and verifies its replicas,
//! see `bytes`.
//!
//! Offline, the command compares data directories or copies of them, and finds the place where two
//! histories diverge.

mod bytes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Serialize;
use tidelog_client::Client;
use tidelog_engine::offline::{self, LogFiles};
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::{ChannelInfo, NodeStatus, PartitionInfo};
use tidelog_operations::chain_text;
use tidelog_operations::replicas::{self, Chains, ComparedLog, ComparedReplica};
use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::arguments::Compare;
use crate::commands::status::{CHAIN_LIMITS, ask_all};
use crate::error::{CliError, Result};
use crate::log_names::{in_channel, on_disk};
use crate::online::{self, Answers, Timeouts};
use crate::output::{Answer, Output};
use crate::progress;
use bytes::{Bytes, MissingReplica, Replica};

#[derive(Debug, Default, Serialize)]
pub(crate) struct ComparisonReport {
    /// Number of logs whose replicas are all equal.
    equal: usize,
    /// Logs with different histories.
    differ: Vec<Difference>,
    /// Replicas that could not be compared, with the reason.
    missing: Vec<MissingReplica>,
    /// Replicas that end before another replica of their log.
    behind: Vec<ReplicaLag>,
    /// The result of `--deep`.
    verified: Option<Bytes>,
    /// The command that verifies the bytes, if this one did not.
    #[serde(skip)]
    reads_bytes: &'static str,
    /// Whether directories were compared. Their logs have generations in the place of channel names.
    #[serde(skip)]
    is_offline: bool,
}

/// Offsets that a replica lacks, and another one has.
#[derive(Debug, Serialize)]
struct ReplicaLag {
    log: String,
    node: NodeId,
    start: Offset,
    end: Offset,
}

/// A log whose replicas differ.
#[derive(Debug, Serialize)]
struct Difference {
    log: String,
    /// The compared offset. Offline: the end of the common history.
    offset: Option<u64>,
    /// Each side with its chain. Offline: with the first different frame.
    sides: Vec<(String, String)>,
}

impl Answer for ComparisonReport {
    fn text(&self) -> String {
        let mut lines = Vec::new();
        for difference in &self.differ {
            let at = difference.offset.map_or_else(|| "the first record".to_owned(), |at| at.to_string());
            lines.push(format!("{}: DIFFERS at {at}", self.describe(&difference.log)));
            lines.extend(difference.sides.iter().map(|(side, what)| format!("  {side}: {what}")));
        }

        for MissingReplica { log, side, why } in &self.missing {
            lines.push(format!("{}: not compared on {side}: {why}", self.describe(log)));
        }

        lines.extend(self.behind_line());
        match &self.verified {
            Some(bytes) => lines.extend(bytes.lines()),
            None => lines.push(format!(
                "compared only chains, which prove equal histories; to verify the bytes on the disks too, use {}",
                self.reads_bytes
            )),
        }

        lines.push(format!(
            "logs with equal replicas: {}; logs that differ: {}; replicas not compared: {}",
            self.equal,
            self.differ.len(),
            self.missing.len()
        ));
        lines.join("\n")
    }
}

impl ComparisonReport {
    /// Number of replicas that could not be compared.
    pub(crate) const fn not_compared(&self) -> usize {
        self.missing.len()
    }

    /// The words for the `log` field of an item of this report.
    fn describe(&self, log: &str) -> String {
        if self.is_offline { on_disk(log) } else { in_channel(log) }
    }

    /// Notes the replicas of a log that do not reach the largest of these `ends`.
    fn note_behind(&mut self, name: &str, ends: &[(NodeId, Offset)]) {
        let end = ends.iter().map(|(_, end)| *end).max().unwrap_or_default();
        for &(node, start) in ends.iter().filter(|(_, own)| *own < end) {
            self.behind.push(ReplicaLag { log: name.to_owned(), node, start, end });
        }
    }

    /// Counts the replicas that are behind, and names the one that lacks most.
    fn behind_line(&self) -> Option<String> {
        let ReplicaLag { log, node, start, end } =
            self.behind.iter().max_by_key(|one| one.end.get() - one.start.get())?;
        Some(format!(
            "replicas that are behind: {}; their logs were compared only up to the shortest replica; node {node} lacks \
             most: offsets {start}..{end} of {}",
            self.behind.len(),
            self.describe(log)
        ))
    }

    /// One line for each log whose replicas differ.
    pub(crate) fn differences(&self) -> Vec<String> {
        let line = |Difference { log, offset, sides }: &Difference| {
            let sides: Vec<String> =
                sides.iter().map(|(side, chain)| format!("{side} has {chain}")).collect();
            format!("{} at offset {}: {}", self.describe(log), offset.unwrap_or(0), sides.join(", "))
        };
        self.differ.iter().map(line).collect()
    }

    /// Prints the result. Returns an error if anything differs, is damaged or was not compared.
    fn verdict(self, output: &Output) -> Result<()> {
        output.print(&self);
        let damaged = self.verified.as_ref().map_or(&[][..], |bytes| &bytes.damaged);
        if let (true, Some(first)) = (self.differ.is_empty(), damaged.first()) {
            let log = self.describe(&first.log);
            let node = first.node;
            return Err(CliError::DamagedReplicas { ranges: damaged.len(), log, node });
        }

        let compacted = self.verified.as_ref().map_or(0, |bytes| bytes.differ.len());
        match (self.differ.len().saturating_add(compacted), self.missing.first()) {
            (0, None) => Ok(()),
            (0, Some(MissingReplica { log, side, why })) => Err(CliError::ReplicasNotCompared {
                replicas: self.missing.len(),
                log: self.describe(log),
                side: side.clone(),
                why: why.clone(),
            }),
            (logs, _) => Err(CliError::LogsDiffer { logs }),
        }
    }
}

/// Compares the replicas of a running cluster, or of one channel.
pub(crate) async fn online(compare: &Compare, profile: Option<&Path>, output: &Output) -> Result<()> {
    // The command fails if a replica cannot be compared, so it waits for nodes that answer late.
    let client = &online::reach(profile, Timeouts::Work).await?;
    let metadata = match &compare.channel {
        Some(name) => {
            client.channel(name).await?;
            client.metadata(Some(vec![name.clone()])).await?
        }
        None => client.metadata(None).await?,
    };

    let nodes = ask_all(client, &metadata).await;
    let mut compared = chains_of(client, &metadata.channels, &nodes).await;
    if compare.deep {
        let client = online::connect(profile, Timeouts::Read)?;
        let replicas = replicas(&metadata.channels, &nodes);
        compared.verified = Some(bytes::verify(&client, replicas, compare.rate, &mut compared.missing).await);
    }
    compared.verdict(output)
}

/// Compares the chains of all logs, and prints nothing.
pub(crate) async fn by_chains(client: &Client) -> Result<ComparisonReport> {
    let metadata = client.metadata(None).await?;
    Ok(chains_of(client, &metadata.channels, &ask_all(client, &metadata).await).await)
}

async fn chains_of(client: &Client, channels: &[ChannelInfo], nodes: &Answers) -> ComparisonReport {
    let mut compared = ComparisonReport { reads_bytes: "`--deep`", ..ComparisonReport::default() };
    let mut names = Vec::new();
    let mut logs = Vec::new();
    for (channel, partition) in partitions(channels) {
        let name = format!("{}/{}", channel.name, partition.log.partition);
        let ends = ends(&name, partition, nodes, &mut compared.missing);
        compared.note_behind(&name, &ends);
        let replica = |(node, end)| replicas::Replica { node, end: Ok(end), chain_at_end: None };
        logs.push((partition.log, ends.into_iter().map(replica).collect()));
        names.push(name);
    }

    let bar = progress::Bar(progress::steps(0, "comparing replicas"));
    let found = replicas::compare(&online::admin(client), logs, CHAIN_LIMITS, &bar).await;
    for (name, log) in names.into_iter().zip(found) {
        compared.add(name, &log);
    }
    compared
}

/// The replicas of these channels that the nodes report.
fn replicas(channels: &[ChannelInfo], nodes: &Answers) -> Vec<Replica> {
    let mut replicas = Vec::new();
    for (node, status) in nodes {
        let logs = status.as_ref().map_or(&[][..], |status| &status.logs);
        for (channel, partition) in partitions(channels) {
            let held = logs.iter().find(|info| info.log == partition.log);
            replicas.extend(held.map(|info| Replica {
                node: *node,
                name: format!("{}/{}", channel.name, info.log.partition),
                log: info.log,
                start: info.log_start,
                end: info.end,
            }));
        }
    }
    replicas
}

fn partitions(channels: &[ChannelInfo]) -> impl Iterator<Item = (&ChannelInfo, &PartitionInfo)> {
    channels.iter().flat_map(|channel| channel.partitions.iter().map(move |partition| (channel, partition)))
}

/// The replicas that have the log, with their log ends. Adds replicas that should have the
/// log, but do not report it, to `missing`.
fn ends(
    name: &str,
    partition: &PartitionInfo,
    nodes: &Answers,
    missing: &mut Vec<MissingReplica>,
) -> Vec<(NodeId, Offset)> {
    let mut ends = Vec::new();
    let has_log = |status: &NodeStatus| status.logs.iter().any(|info| info.log == partition.log);
    let holders = nodes.iter().filter(|(_, status)| status.as_ref().is_ok_and(has_log)).map(|(node, _)| node);
    let sides: BTreeSet<NodeId> = partition.replicas.iter().chain(holders).copied().collect();
    if sides.is_empty() {
        let why = "no replica is left: see `tidelog health`".to_owned();
        missing.push(MissingReplica { log: name.to_owned(), side: "any node".to_owned(), why });
    }

    for node in sides {
        let why = match nodes.get(&node) {
            None => "the node is unknown".to_owned(),
            Some(Err(error)) => error.to_string(),
            Some(Ok(status)) => match status.logs.iter().find(|info| info.log == partition.log) {
                Some(info) => {
                    ends.push((node, info.end));
                    continue;
                }
                None => "it does not have the log (yet)".to_owned(),
            },
        };
        missing.push(MissingReplica { log: name.to_owned(), side: format!("node {node}"), why });
    }
    ends
}

impl ComparisonReport {
    /// Adds the result for one log. A log with a single replica counts as equal.
    fn add(&mut self, name: String, log: &ComparedLog) {
        let mut sides = Vec::new();
        for ComparedReplica { node, chain, .. } in &log.replicas {
            let side = format!("node {node}");
            match chain {
                Ok(chain) => sides.push((side, chain_text(*chain))),
                Err(why) => self.missing.push(MissingReplica { log: name.clone(), side, why: why.clone() }),
            }
        }
        if log.chains() == Chains::Differ {
            self.differ.push(Difference { log: name, offset: log.offset.map(Offset::get), sides });
        } else if !sides.is_empty() && sides.len() == log.replicas.len() {
            self.equal += 1;
        }
    }
}

/// Compares data directories or copies of them. A log in only one directory counts as equal,
/// because a node need not have a replica of every log.
pub(crate) fn offline(dirs: &[PathBuf], output: &Output) -> Result<()> {
    let mut logs: BTreeMap<LogId, Vec<(&Path, LogFiles)>> = BTreeMap::new();
    for dir in dirs {
        for files in offline::find(&OsStorage, dir)?.logs {
            if let Some(log) = files.log {
                logs.entry(log).or_default().push((dir, files));
            }
        }
    }

    let bar = progress::steps(logs.len(), "comparing logs");
    let mut compared = ComparisonReport {
        reads_bytes: "`tidelog segment verify`",
        is_offline: true,
        ..ComparisonReport::default()
    };
    for (log, copies) in &logs {
        let mut differs = false;
        // Compare every pair: a short copy may be a common prefix of two copies that diverge after
        // its end.
        let pairs = copies
            .iter()
            .enumerate()
            .flat_map(|(at, one)| copies.iter().skip(at + 1).map(move |other| (one, other)));

        for ((one_dir, one), (other_dir, other)) in pairs {
            let found = offline::compare(&OsStorage, one, other)?;
            let [a, b] = &found.ranges;
            if found.difference.is_none() && found.equal_to.is_none() && !a.is_empty() && !b.is_empty() {
                let why =
                    format!("it shares no offsets with {} that are intact in both", other_dir.display());
                let side = one_dir.display().to_string();
                compared.missing.push(MissingReplica { log: log.to_string(), side, why });
                differs = true;
            }
            if let Some([a, b]) = &found.difference {
                differs = true;
                let side = |dir: &Path, frame: &offline::FrameLocation| {
                    let place = format!("byte {} of {}", frame.position.get(), frame.path.display());
                    (dir.display().to_string(), format!("{place}, chain {}", chain_text(frame.chain)))
                };
                let sides = vec![side(one_dir, a), side(other_dir, b)];
                let offset = found.equal_to.map(Offset::get);
                compared.differ.push(Difference { log: log.to_string(), offset, sides });
            }
        }

        compared.equal += usize::from(!differs);
        bar.inc(1);
    }

    bar.finish_and_clear();
    compared.verdict(output)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Chain;

    use super::*;

    fn chains(chains: &[Option<u64>]) -> ComparedLog {
        let replica = |(node, chain): (u64, &Option<u64>)| {
            let chain = chain.map(Chain).ok_or_else(|| "no answer".to_owned());
            ComparedReplica { node: NodeId(node), end: None, chain }
        };
        ComparedLog { offset: Some(Offset(7)), replicas: (0..).zip(chains).map(replica).collect() }
    }

    #[test]
    fn different_chains_are_a_difference_and_a_missing_answer_is_not() {
        let counts = |found: &[Option<u64>]| {
            let mut compared = ComparisonReport::default();
            compared.add("flights/0".to_owned(), &chains(found));
            (compared.equal, compared.differ.len(), compared.missing.len())
        };
        assert_eq!(counts(&[Some(1), Some(1), Some(1)]), (1, 0, 0));
        assert_eq!(counts(&[Some(1), Some(2), Some(1)]), (0, 1, 0));
        assert_eq!(counts(&[Some(1), None, Some(1)]), (0, 0, 1));
        assert_eq!(counts(&[Some(1), None, Some(2)]), (0, 1, 1));
        assert_eq!(counts(&[]), (0, 0, 0));
    }

    /// Regression: a replica lacked most of its log, and the output said only that all replicas are equal.
    #[test]
    fn a_replica_that_is_behind_is_named_and_is_no_error() {
        let ends = |ends: [u64; 3]| (0..).map(NodeId).zip(ends.map(Offset)).collect::<Vec<_>>();
        let mut compared = ComparisonReport::default();
        compared.note_behind("flights/0", &ends([7, 7, 7]));
        assert!(!compared.text().contains("behind"));

        compared.note_behind("flights/1", &ends([500, 499, 43]));

        let text = compared.text();
        assert!(text.starts_with("replicas that are behind: 2;"), "{text}");
        assert!(
            text.contains("node 2 lacks most: offsets 43..500 of partition 1 of channel `flights`"),
            "{text}"
        );
        assert!(compared.verdict(&Output::new(false, false)).is_ok());
    }

    /// The error for a node that was down described copies without common offsets, and operators
    /// searched for damage.
    #[test]
    fn a_replica_that_does_not_answer_is_reported_with_its_reason() {
        let mut compared = ComparisonReport::default();
        compared.add("flights/0".to_owned(), &chains(&[Some(1), None, Some(1)]));
        let error = compared.verdict(&Output::new(false, false)).unwrap_err().to_string();
        let expected = "E3241 cannot compare partition 0 of channel `flights` on node 1: no answer";
        assert!(error.starts_with(expected), "{error}");
    }
}
