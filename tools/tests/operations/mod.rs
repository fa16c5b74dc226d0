//! The procedures of `docs/operations/`, as their pages describe them. Records are written
//! meanwhile, and the replicas are compared at the end.

#![expect(clippy::disallowed_methods, reason = "a test makes and looks at the files of its own cluster")]

mod access;
mod addresses;
mod archive;
mod backups;
mod by_hand;
mod certificates;
mod cluster_settings;
mod compaction;
mod groups;
mod import;
mod kafka_log;
mod members;
mod outcomes;
mod rebalance;
pub(crate) mod recovery;
mod recreated;
pub(crate) mod restored_clients;
mod rust_client;
mod settings;
mod stores;
mod two_histories;
mod upgrade;

use serde_json::Value;

use crate::cluster::{Cluster, Producer, flights, number, split_lines};

/// Whether a command failed with this text in its error.
fn failed_with(answer: &Value, text: &str) -> bool {
    answer.get("error").and_then(Value::as_str).is_some_and(|error| error.contains(text))
}

/// A stream of records that is written during a procedure.
struct Stream {
    producer: Producer,
    rest: Vec<u8>,
    all: Vec<u8>,
}

impl Stream {
    /// Creates the channel and sends the first records.
    fn begin(cluster: &Cluster) -> Self {
        cluster.create("flights", &[]);
        let all = flights();
        let (first, rest) = split_lines(&all, 500);
        let mut producer = cluster.produce("flights", "10");
        producer.feed(first);
        Self { producer, rest: rest.to_vec(), all }
    }

    /// Sends more records.
    fn go_on(&mut self, lines: usize) {
        let (next, rest) = split_lines(&self.rest, lines);
        self.producer.feed(next);
        self.rest = rest.to_vec();
    }

    /// Sends the remaining records. All of them must be acknowledged, equal on all replicas, and
    /// complete on each of `nodes`.
    #[track_caller]
    fn finish(mut self, cluster: &Cluster, nodes: &[u64]) {
        self.producer.feed(&self.rest);
        let (summary, exit_code) = self.producer.finish();
        assert_eq!((exit_code, number(&summary, "/records")), (Some(0), 2_000), "{summary}");

        let replicas = u64::try_from(nodes.len()).unwrap();
        cluster.wait_until("all replicas have everything", |status| {
            let replicas_now = status.pointer("/channels/0/partitions/0/replicas").and_then(Value::as_array);
            replicas_now.is_some_and(|found| {
                u64::try_from(found.len()).unwrap() == replicas
                    && found
                        .iter()
                        .all(|replica| replica.get("offset").and_then(Value::as_u64) == Some(2_000))
            })
        });
        cluster.wait_for(&["cluster", "compare"], "equal replicas", |compared| {
            compared.get("equal").and_then(Value::as_u64) == Some(1)
        });
        for node in nodes {
            assert!(cluster.consume_from(*node) == self.all, "node {node} returns the input, byte for byte");
        }
    }
}
