//! The harness, the input of many tests, and how to read the results of commands.

#![expect(clippy::disallowed_methods, reason = "a test reads its input")]

use std::io::Read as _;

use serde_json::Value;
pub(crate) use tidelog_harness::commands::{
    Cluster, Follower, Producer, Profile, Terminal, leader_of, output, tidelog, tidelogd,
};
pub(crate) use tidelog_harness::{Kafka, Process, Sandbox, Tuning, program};
pub(crate) use tidelog_testkit::{TIMEOUT, eventually};

/// The first 2,000 flights of 2013, one per line.
pub(crate) fn flights() -> Vec<u8> {
    let packed = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/data/flights-extract.csv.gz");
    let mut text = Vec::new();
    flate2::read::GzDecoder::new(std::fs::File::open(packed).unwrap()).read_to_end(&mut text).unwrap();
    let header = text.iter().position(|byte| *byte == b'\n').unwrap();
    text.split_off(header + 1)
}

/// The first `count` lines, and the rest.
pub(crate) fn split_lines(text: &[u8], count: usize) -> (&[u8], &[u8]) {
    let end = text.iter().enumerate().filter(|(_, byte)| **byte == b'\n').nth(count - 1).unwrap().0;
    text.split_at(end + 1)
}

/// A number in a result.
#[track_caller]
pub(crate) fn number(answer: &Value, pointer: &str) -> u64 {
    answer.pointer(pointer).and_then(Value::as_u64).unwrap_or_else(|| panic!("no {pointer} in {answer}"))
}

/// The high watermark of the only partition.
pub(crate) fn high_watermark(status: &Value) -> u64 {
    status.pointer("/channels/0/partitions/0/high_watermark").and_then(Value::as_u64).unwrap_or(0)
}

/// Whether all three replicas of the only partition have `offset` records and the same chain.
pub(crate) fn replicas_agree(status: &Value, offset: u64) -> bool {
    let replicas = status.pointer("/channels/0/partitions/0/replicas").and_then(Value::as_array);
    replicas.is_some_and(|replicas| {
        let chains: Vec<_> = replicas.iter().map(|replica| replica.get("chain")).collect();
        replicas.len() == 3
            && replicas.iter().all(|replica| replica.get("offset").and_then(Value::as_u64) == Some(offset))
            && chains.iter().all(|chain| chain.is_some_and(Value::is_string) && *chain == chains[0])
    })
}
