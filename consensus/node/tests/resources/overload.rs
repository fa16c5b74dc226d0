//! Overload: many times more load than three nodes can handle.

use bytes::Bytes;
use tidelog_consensus::core::ProposeError;
use tidelog_state::command::Command;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::TimestampMs;
use tokio::task::JoinSet;

use crate::PROCESS;
use crate::nodes::{Cluster, TIMEOUT, batch};

/// Approximate size of each batch in bytes.
const BATCH_BYTES: usize = 16 << 10;
/// Batches sent as fast as possible. The nodes can handle far fewer in that time.
const OFFERED: usize = 32_768;
/// Batches that are accepted before the node knows its rate.
const ALWAYS: usize = 256;

/// Resident memory of this process.
fn resident_bytes() -> usize {
    let pages = procfs::process::Process::myself().unwrap().statm().unwrap().resident;
    usize::try_from(pages * procfs::page_size()).unwrap()
}

/// The answers to the offered batches.
#[derive(Debug, Default)]
struct Answers {
    taken: usize,
    refused: usize,
    /// The node did not lead any more. An overloaded leader may lose an election.
    moved: usize,
}

impl Answers {
    fn add(&mut self, answer: Result<Outcome, ProposeError>) {
        match answer {
            Ok(outcome) => {
                assert!(matches!(outcome, Outcome::Appended { .. }), "{outcome:?}");
                self.taken += 1;
            }
            Err(ProposeError::Busy { retry_after_ms, .. }) => {
                assert!((1..=1000).contains(&retry_after_ms), "a hint of {retry_after_ms} ms");
                self.refused += 1;
            }
            Err(
                ProposeError::NotLeader { .. }
                | ProposeError::NoLeader { .. }
                | ProposeError::NotReady { .. }
                | ProposeError::Superseded { .. }
                | ProposeError::MayHaveCommitted { .. },
            ) => self.moved += 1,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Accepted batches are acknowledged, and refused ones get a retry hint. Neither the queue nor the
/// memory grows with the offered load. Afterwards the node works as before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_load_is_refused_with_a_retry_hint_and_memory_stays_constant() {
    let _process = PROCESS.lock().await;
    let cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let group = cluster.group_of(log);
    let template = batch(&"x".repeat(BATCH_BYTES));
    for _ in 0..50 {
        cluster.append(log, "warm up").await;
    }

    let before = resident_bytes();
    let mut most_bytes = 0;
    let mut most_waiting = 0;
    let mut moved = 0;
    let mut node = cluster.node(cluster.leader_of(log).await);
    let mut answers = Answers::default();
    let mut under_way = JoinSet::new();

    for number in 0..OFFERED {
        if answers.moved > moved {
            node = cluster.node(cluster.leader_of(log).await);
            moved = answers.moved;
        }

        // A separate allocation, as for a batch from the network.
        let batch = Bytes::copy_from_slice(&template);
        let command = Command::Append { log, append_time: TimestampMs(1), batch };
        under_way.spawn(node.submit(group, command, TIMEOUT));
        while let Some(answer) = under_way.try_join_next() {
            answers.add(answer.unwrap());
        }

        if number % 64 == 0 {
            most_waiting = most_waiting.max(node.waiting());
            most_bytes = most_bytes.max(resident_bytes());
            tokio::task::yield_now().await;
        }
    }

    while let Some(answer) = under_way.join_next().await {
        answers.add(answer.unwrap());
    }

    assert!(answers.taken > 0 && answers.refused > 0, "{answers:?}");
    let done = answers.taken + answers.moved;
    assert!(most_waiting <= ALWAYS.max(done), "{most_waiting} waited at a time: {answers:?}");
    let grown = most_bytes.saturating_sub(before);
    assert!(grown < OFFERED * BATCH_BYTES / 2, "{grown} bytes more for {} offered", OFFERED * BATCH_BYTES);
    println!("{answers:?}, {most_waiting} waited at most, {grown} bytes more at most");

    let outcome = cluster.append(log, "after").await;
    assert!(matches!(outcome, Outcome::Appended { .. }), "{outcome:?}");
    cluster.until("no request waits", || cluster.handles().iter().all(|node| node.waiting() == 0)).await;
}
