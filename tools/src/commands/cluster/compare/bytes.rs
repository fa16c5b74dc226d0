//! `cluster compare --deep`: every node reads and verifies the bytes of its replicas.
//!
//! Chains prove that the nodes report equal histories. Only reading the files shows whether their
//! bytes are intact. Each request reads a few MiB, so every answer is quick, even for large logs.
//! The nodes work in parallel, each on one log at a time. `--rate` limits each node.
//!
//! A node repairs damage during the run. So the result may omit ranges that were repaired before
//! they were read.
//!
//! A replica that has dropped obsolete records has no damage, but counts as not compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tidelog_client::{BadRange, Client, VerifiedPart};
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tokio::time::{Instant, sleep, sleep_until};

use crate::log_names::in_channel;
use crate::progress;

/// Pause before the next request to a replica that became shorter.
const SHORT_PAUSE: Duration = Duration::from_millis(100);
/// Number of such requests.
const SHORT_MAX: u32 = 100;

/// A replica that could not be compared.
#[derive(Debug, Serialize)]
pub(super) struct MissingReplica {
    pub(super) log: String,
    pub(super) side: String,
    pub(super) why: String,
}

/// The result of all nodes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Bytes {
    /// Replicas that were read completely.
    pub(super) replicas: usize,
    /// Number of intact bytes.
    pub(super) bytes: u64,
    pub(super) damaged: Vec<DamagedRange>,
    /// Logs whose compacted records differ.
    pub(super) differ: Vec<String>,
    /// The contents of each compacted replica.
    #[serde(skip)]
    compacted: Vec<(CompactionState, u64)>,
}

/// Replicas for which this is equal have the same compacted records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CompactionState {
    log: String,
    start: Offset,
    compacted_to: Offset,
    tombstones_to: Offset,
}

/// Offsets that a replica cannot serve.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct DamagedRange {
    pub(super) log: String,
    pub(super) node: NodeId,
    /// First offset.
    pub(super) start: Offset,
    /// End of the range (exclusive).
    pub(super) end: Offset,
    /// The error of the system if the disk refused to return the bytes.
    pub(super) refused: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) node: NodeId,
    /// The log as `channel/partition`.
    pub(super) name: String,
    pub(super) log: LogId,
    pub(super) start: Offset,
    pub(super) end: Offset,
}

impl Replica {
    fn records(&self) -> u64 {
        self.end.get().saturating_sub(self.start.get())
    }
}

/// Makes the nodes read all `replicas`. Adds replicas that could not be read completely to
/// `missing`.
pub(super) async fn verify(
    client: &Client,
    replicas: Vec<Replica>,
    rate: Option<u64>,
    missing: &mut Vec<MissingReplica>,
) -> Bytes {
    let records = replicas.iter().map(Replica::records).fold(0, u64::saturating_add);
    let bar = progress::steps(usize::try_from(records).unwrap_or(usize::MAX), "verifying records");
    let mut by_node = BTreeMap::<NodeId, Vec<Replica>>::new();
    for replica in replicas {
        by_node.entry(replica.node).or_default().push(replica);
    }

    let read_all = async |replicas: Vec<Replica>| {
        let mut found = Bytes::default();
        let mut missing = Vec::new();
        for replica in replicas {
            match read(client, &replica, rate, &mut found, |records| bar.inc(records)).await {
                Ok(()) => found.replicas += 1,
                Err(why) => {
                    let log = replica.name;
                    let side = format!("node {}", replica.node);
                    missing.push(MissingReplica { log, side, why });
                }
            }
        }
        (found, missing)
    };

    let mut all = Bytes::default();
    for (found, lacking) in join_all(by_node.into_values().map(read_all)).await {
        all.replicas += found.replicas;
        all.bytes = all.bytes.saturating_add(found.bytes);
        all.damaged.extend(found.damaged);
        all.compacted.extend(found.compacted);
        missing.extend(lacking);
    }

    bar.finish_and_clear();
    all.compare_compacted();
    all.damaged.sort_by(|a, b| (&a.log, a.node, a.start).cmp(&(&b.log, b.node, b.start)));
    all
}

/// Makes a node read one replica, piece by piece, up to its log end at the start.
async fn read(
    client: &Client,
    replica: &Replica,
    rate: Option<u64>,
    found: &mut Bytes,
    progress: impl Fn(u64),
) -> Result<(), String> {
    let mut at = replica.start;
    let mut short = 0;
    let mut states = BTreeSet::new();
    let mut dropped = 0_u64;
    let mut contents = 0_u64;
    let damaged = found.damaged.len();

    while at < replica.end {
        let begun = Instant::now();
        let verified = client.admin().verify(replica.node, replica.log, at).await;
        let part = verified.map_err(|error| error.to_string())?;
        let VerifiedPart { next, bytes, bad, compacted_to, tombstones_to, .. } = part;
        states.insert((compacted_to, tombstones_to));
        contents = contents.wrapping_add(part.contents);
        found.bytes = found.bytes.saturating_add(bytes);
        found.add(replica, bad);
        dropped = dropped.saturating_add(part.dropped_offsets);

        if next <= at {
            // A replica that restarts for a repair is shorter until it has applied its last entries
            // again.
            short += 1;
            if short > SHORT_MAX {
                return Err(format!("it now ends at offset {at}, and ended at {} before", replica.end));
            }
            sleep(SHORT_PAUSE).await;
            continue;
        }

        short = 0;
        progress(next.min(replica.end).get().saturating_sub(at.get()));
        at = next;
        if let Some(rate) = rate {
            sleep_until(begun + time_of(bytes, rate)).await;
        }
    }

    if dropped > 0 {
        return Err(format!(
            "it has dropped {dropped} obsolete offsets to make space, and waits for a snapshot (see `tidelog health`)"
        ));
    }

    // While a replica compacts, its contents change.
    if let (1, Some((compacted_to, tombstones_to))) = (states.len(), states.pop_first())
        && found.damaged.len() == damaged
        && compacted_to > Offset::ZERO
    {
        let log = replica.name.clone();
        let start = replica.start;
        found.compacted.push((CompactionState { log, start, compacted_to, tombstones_to }, contents));
    }
    Ok(())
}

/// How long `bytes` take at `rate` bytes per second.
fn time_of(bytes: u64, rate: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1000) / rate.max(1))
}

impl Bytes {
    /// Adds the damage of one piece. Merges a range that continues from the previous piece.
    fn add(&mut self, replica: &Replica, bad: Vec<BadRange>) {
        for BadRange { start, end, refused } in bad {
            let before = self.damaged.last_mut().filter(|last| {
                last.log == replica.name
                    && last.node == replica.node
                    && last.end == start
                    && last.refused == refused
            });

            if let Some(before) = before {
                before.end = end;
                continue;
            }

            let log = replica.name.clone();
            let node = replica.node;
            self.damaged.push(DamagedRange { log, node, start, end, refused });
        }
    }

    /// Finds the logs whose replicas have compacted equally far, but have other records.
    fn compare_compacted(&mut self) {
        self.compacted.sort();
        let pairs = self.compacted.windows(2).filter_map(|pair| match pair {
            [(one, contents), (other, others)] if one == other && contents != others => Some(one.log.clone()),
            _ => None,
        });
        let differ: BTreeSet<String> = pairs.collect();
        self.differ = differ.into_iter().collect();
    }

    /// One line per damaged range or different log, and the totals.
    pub(super) fn lines(&self) -> Vec<String> {
        let line = |damaged: &DamagedRange| {
            let DamagedRange { log, node, start, end, refused } = damaged;
            let why = refused.as_ref().map_or_else(
                || "damaged".to_owned(),
                |error| format!("the disk refuses to return them: {error}"),
            );
            format!("{}: offsets {start}..{end} on node {node}: {why}", in_channel(log))
        };

        let mut lines: Vec<String> = self.damaged.iter().map(line).collect();
        let differs =
            |log: &String| format!("{}: the compacted records DIFFER between replicas", in_channel(log));
        lines.extend(self.differ.iter().map(differs));

        let bytes = self.bytes;
        let replicas = self.replicas;
        let ranges = self.damaged.len();
        lines.push(format!("verified {bytes} bytes of {replicas} replicas; damaged ranges: {ranges}"));
        lines
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    #[test]
    fn a_damaged_range_across_two_pieces_is_listed_once() {
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let start = Offset(0);
        let end = Offset(100);
        let replica = Replica { node: NodeId(1), name: "flights/0".to_owned(), log, start, end };
        let bad = |start, end| BadRange { start: Offset(start), end: Offset(end), refused: None };
        let mut found = Bytes::default();
        found.add(&replica, vec![bad(10, 20), bad(40, 50)]);
        found.add(&replica, vec![bad(50, 60)]);
        found.add(&Replica { node: NodeId(2), ..replica }, vec![bad(60, 61)]);

        let lines = found.lines();
        assert_eq!(lines.len(), 4, "{lines:?}");
        assert_eq!(lines[1], "partition 0 of channel `flights`: offsets 40..60 on node 1: damaged");
    }

    #[test]
    fn replicas_that_have_compacted_equally_far_must_have_the_same_records() {
        let state = |to| {
            let log = "flights/0".to_owned();
            let start = Offset(0);
            CompactionState { log, start, compacted_to: Offset(to), tombstones_to: Offset(0) }
        };
        let differ = |compacted| {
            let mut found = Bytes { compacted, ..Bytes::default() };
            found.compare_compacted();
            found.differ
        };
        assert!(differ(vec![(state(10), 7), (state(20), 8), (state(10), 7)]).is_empty());
        assert_eq!(differ(vec![(state(10), 7), (state(20), 8), (state(10), 9)]), ["flights/0"]);
    }

    #[test]
    fn the_rate_determines_how_long_a_piece_takes() {
        assert_eq!(time_of(8 << 20, 4 << 20), Duration::from_secs(2));
        assert_eq!(time_of(8 << 20, u64::MAX), Duration::ZERO);
    }
}
