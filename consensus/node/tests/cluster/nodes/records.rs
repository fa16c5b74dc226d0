//! Commands and records: what a client sends to a test cluster, and what the nodes serve.
//!
//! An election may happen at any time on a loaded machine. So these functions retry like a client,
//! and each appended record has the stamp of an idempotent producer: a retry never appends it
//! twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tidelog_consensus::core::ProposeError;
use tidelog_engine::log::{LogReader, ReadError};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::command::Command;
use tidelog_state::outcome::Outcome;
use tidelog_wire::batch::{Batch, BatchLimits, Codec, ProducerStamp};
use tidelog_wire::ids::{GroupId, LogId, Offset, ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Records};
use tokio::sync::watch;
use tokio::time::timeout;

use super::waits::something_changes_at;
use super::{Cluster, TIMEOUT, batch};

impl Cluster {
    /// Repeats a command until a leader has applied it. The command may be applied twice.
    pub(crate) async fn propose(&self, group: GroupId, command: impl Fn() -> Command) -> Outcome {
        let tried = async {
            loop {
                for node in self.running() {
                    match node.submit(group, command(), Duration::from_secs(5)).await {
                        Ok(outcome) => return outcome,
                        Err(
                            ProposeError::NotLeader { .. }
                            | ProposeError::NoLeader { .. }
                            | ProposeError::NotReady { .. }
                            | ProposeError::Busy { .. }
                            | ProposeError::Superseded { .. }
                            | ProposeError::MayHaveCommitted { .. },
                        ) => {}
                        Err(error) => panic!("group {group}: {error}"),
                    }
                }
                self.something_changes().await;
            }
        };
        match timeout(TIMEOUT, tried).await {
            Ok(outcome) => outcome,
            Err(_) => panic!("no leader of group {group} took the command: {}", self.seen()),
        }
    }

    /// Appends one record, once, and waits for its outcome.
    pub(crate) async fn append(&self, log: LogId, value: &str) -> Outcome {
        // Each append has its own epoch, so it begins at sequence 0, also after the log has lost
        // records.
        let epoch = self.appends.fetch_add(1, Ordering::Relaxed);
        let producer = ProducerStamp { id: ProducerId(1), epoch, first_sequence: 0 };
        let batch = batch_of(value, Some(producer));
        let command = || Command::Append { log, append_time: TimestampMs(1), batch: batch.clone() };
        let group = self.until_some("the channel is known", || self.known_group(log)).await;
        let outcome = self.propose(group, command).await;

        if let Outcome::Appended { last_offset, .. } = &outcome {
            self.acknowledged.lock().unwrap().insert(log, last_offset.plus(1));
        }
        outcome
    }

    /// Appends `record 0`, `record 1` and so on.
    pub(crate) async fn append_numbered(&self, log: LogId, count: u64) {
        for number in 0..count {
            self.append(log, &format!("record {number}")).await;
        }
    }

    /// Waits until `nodes` serve every record that [`Cluster::append`] has appended to a log, and
    /// checks that they serve the same ones. Returns the values.
    pub(crate) async fn records(&self, log: LogId, nodes: &[usize]) -> Vec<String> {
        let end = self.acknowledged.lock().unwrap().get(&log).copied().unwrap_or(Offset::ZERO);
        let mut found: Option<Vec<String>> = None;
        for number in nodes {
            let node = self.node(*number);
            let served = async {
                loop {
                    // A repair closes the log for a moment, also under a reader.
                    let reader = node.reader(log).filter(|reader| reader.end() >= end);
                    if let Some(Ok(values)) = reader.map(|reader| read_below(&reader, end)) {
                        return values;
                    }
                    something_changes_at(node).await;
                }
            };

            let Ok(values) = timeout(TIMEOUT, served).await else {
                panic!("node {number} does not serve all records below {end}: {}", self.seen())
            };
            assert_eq!(found.get_or_insert_with(|| values.clone()), &values, "node {number} and {nodes:?}");
        }
        found.unwrap_or_default()
    }
}

/// A batch with one record.
pub(super) fn batch_of(value: &str, producer: Option<ProducerStamp>) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(builder.push(TimestampMs(1), None, Some(value.as_bytes()), &[]), Ok(PushOutcome::Taken));
    builder.build(producer).unwrap().into_bytes()
}

/// The values of all records that a node serves for a log at this moment. The node may be behind:
/// see [`Cluster::records`].
pub(crate) fn read_all(node: &NodeHandle, log: LogId) -> Vec<String> {
    let reader = node.reader(log).expect("the log is open");
    read_below(&reader, reader.end()).unwrap()
}

/// The values of the records below `end`. Each batch has one record.
fn read_below(reader: &LogReader, end: Offset) -> Result<Vec<String>, ReadError> {
    let mut values = Vec::new();
    let start = reader.start();
    let mut from = start;
    while from < end {
        let read = reader.read(from, 1 << 20)?;
        assert!(read.next > from, "reading goes on");
        from = read.next;
        values.extend(read.batches.into_iter().flat_map(values_of));
    }

    values.truncate(usize::try_from(end.get().saturating_sub(start.get())).unwrap());
    Ok(values)
}

pub(crate) fn values_of(bytes: Bytes) -> Vec<String> {
    let batch = Batch::parse(bytes, BatchLimits::CAP).unwrap();
    let records = Records::of(&batch).unwrap();
    records.map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap()).collect()
}

/// Appends records until `count` are acknowledged, and returns them by offset. If the result of a
/// record is unknown, it is appended again with another text. Adds each acknowledged record to
/// `progress`.
pub(crate) async fn produce(
    nodes: Vec<NodeHandle>,
    group: GroupId,
    log: LogId,
    name: String,
    count: usize,
    progress: Arc<watch::Sender<u64>>,
) -> BTreeMap<u64, String> {
    let mut offsets = BTreeMap::new();
    let mut attempt = 0;
    let all = async {
        while offsets.len() < count {
            let value = format!("{name}, {}, attempt {attempt}", offsets.len());
            let mut answered = false;
            for node in &nodes {
                let command = Command::Append { log, append_time: TimestampMs(1), batch: batch(&value) };
                answered = match node.submit(group, command, Duration::from_secs(2)).await {
                    Ok(Outcome::Appended { base_offset, .. }) => {
                        progress.send_modify(|acknowledged| *acknowledged += 1);
                        offsets.insert(base_offset.get(), value.clone());
                        true
                    }
                    Ok(other) => panic!("{other:?}"),
                    Err(ProposeError::MayHaveCommitted { .. }) => {
                        attempt += 1;
                        true
                    }
                    Err(_) => false,
                };
                if answered {
                    break;
                }
            }

            if !answered {
                // An election is running.
                something_changes_at(&nodes[0]).await;
            }
        }
    };
    timeout(TIMEOUT, all).await.expect("everything is acknowledged in the end");
    offsets
}
