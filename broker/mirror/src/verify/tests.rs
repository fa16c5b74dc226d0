//! Copies of a scripted source. To get a wrong copy, a test pauses the mirror and changes the source.

use bytes::Bytes;
use serde_json::Value;
use tidelog_messages::kafka::{AbortedTransaction, Batches, PartitionData};
use tidelog_messages::protocol::{JobOutcome, JobProgress, MirrorJob, MirrorRequest, MirrorWork, Request};
use tidelog_wire::batch::{AnyBatch, BatchHeader, BatchLimits, Codec};
use tidelog_wire::ids::{LeaderEpoch, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, retain};

use super::*;
use crate::copier::tests::recordings::{PARTITIONS, replay_all};
use crate::scripted::{Fixture, Log, NAME, Script, recorded_fetch, testdata};

async fn verify(fixture: &Fixture, topic: &str, partition: usize) -> LogResult {
    let run = u64::try_from(fixture.mirrors.effects().now().as_nanos()).unwrap();
    let job = MirrorJob { run, work: MirrorWork::VerifyLog(fixture.log(topic, partition)) };
    loop {
        if let JobProgress::Log(result) = fixture.job(job.clone()).await {
            return result;
        }
    }
}

/// A complete copy that no longer follows.
async fn paused(settings: &[(&str, &str)], script: impl FnOnce(&mut Script)) -> Fixture {
    let fixture = Fixture::copying(settings, script).await;
    let pause = MirrorRequest::Pause { name: NAME.to_owned(), paused: true };
    fixture.mirrors.broker.call(Request::Mirror(Box::new(pause)), Bytes::new()).await.unwrap();
    let copies = |log| fixture.mirrors.copier.progress(log).is_some();
    fixture.until("the pause", || !fixture.mirrors.handle.readers().logs().into_iter().any(copies)).await;
    fixture
}

/// The result for partition 0 while the source is changed, as one line.
async fn after(fixture: &Fixture, topic: &str, change: impl FnOnce(&mut Log)) -> String {
    let before = fixture.source.with(|script| {
        let log = script.log(topic, 0);
        log.answers.clear();
        let before = log.clone();
        change(log);
        before
    });

    let LogResult { outcome, end, messages, .. } = verify(fixture, topic, 0).await;
    fixture.source.with(|script| *script.log(topic, 0) = before);
    format!("{outcome:?} at {end}: {}", messages.join("; "))
}

#[track_caller]
fn assert_says(found: &str, outcome: &str, cause: &str) {
    assert!(found.starts_with(outcome) && found.contains(cause), "{found}");
}

/// What librdkafka has read of a partition.
fn expected(topic: &str, partition: usize) -> Vec<Value> {
    let file = testdata("expected-records.jsonl");
    let all = serde_json::Deserializer::from_slice(&file).into_iter::<Value>().map(|line| line.unwrap());
    all.filter(|line| line[0] == topic && line[1] == partition).collect()
}

/// Where no committed fetch is recorded, its list follows from what librdkafka has read.
fn recordings(script: &mut Script) {
    replay_all(script);
    for (topic, partition, _, [_, stable, _]) in PARTITIONS {
        let log = script.log(topic, partition);
        let aborted =
            expected(topic, partition).into_iter().filter(|line| line[3] == "aborted").map(|line| {
                let first_offset = line[2].as_i64().unwrap();
                let header = BatchHeader::parse(log.batches.range(first_offset..).next().unwrap().1).unwrap();
                AbortedTransaction { producer_id: header.producer_id, first_offset }
            });

        let aborted_transactions = Some(aborted.collect());
        let records = Batches(log.batches.values().cloned().collect());
        let data = PartitionData {
            last_stable_offset: stable.cast_signed(),
            aborted_transactions,
            records,
            ..Default::default()
        };
        log.committed = (topic != "m-plain").then_some(data);
    }

    script.log("m-open", 0).committed = Some(recorded_fetch("fetch-committed-m-open-0-at-0"));
    script.log("m-transactions", 1).committed = Some(recorded_fetch("fetch-committed-m-transactions-1-at-0"));
    script.log("m-trimmed", 2).committed = Some(recorded_fetch("fetch-committed-m-trimmed-2-at-31"));
}

fn aborted(log: &mut Log) -> &mut Vec<AbortedTransaction> {
    log.committed.as_mut().unwrap().aborted_transactions.as_mut().unwrap()
}

/// Puts a batch at `base`. A record is `KEY=VALUE`, or `KEY` for a tombstone.
fn put(log: &mut Log, base: u64, records: &str) {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for record in records.split(' ') {
        let (key, value) =
            record.split_once('=').map_or((record, None), |(key, value)| (key, Some(value.as_bytes())));
        assert_eq!(builder.push(TimestampMs(0), Some(key.as_bytes()), value, &[]), Ok(PushOutcome::Taken));
    }

    let end = base.cast_signed() + i64::from(builder.count());
    log.batches.insert(end - 1, builder.build(None).unwrap().stamped_bytes(Offset(base), LeaderEpoch(0)));
    log.end = log.end.max(end);
}

/// Removes records as compaction does.
fn remove(log: &mut Log, offsets: &[u64]) {
    for bytes in log.batches.values_mut() {
        let batch = AnyBatch::parse(bytes.clone(), BatchLimits::CAP).unwrap();
        let kept = retain(&batch, |record| !offsets.contains(&record.offset.get())).unwrap();
        *bytes = kept.unwrap_or(batch).bytes().clone();
    }
}

#[tokio::test]
async fn the_copy_of_each_recorded_partition_is_equal_and_each_change_is_found() {
    let fixture = paused(&[], recordings).await;
    for (topic, partition, _, [start, _, end]) in PARTITIONS {
        let found = verify(&fixture, topic, partition).await;

        let records = u64::try_from(expected(topic, partition).len()).unwrap();
        let equal = LogResult {
            outcome: JobOutcome::Ok,
            start: Offset(start),
            end: Offset(end),
            records,
            groups: 0,
            messages: Vec::new(),
        };
        assert_eq!(found, equal, "{topic} {partition}");
    }

    type Change = fn(&mut Log);
    let changes: [(&str, Change, &str, &str); 11] = [
        ("m-plain", |log| put(log, 0, "a b c d"), "Different at 0", "other bytes"),
        ("m-plain", |log| drop(log.batches.remove(&7)), "Different at 4", "only the copy"),
        ("m-compacted", |log| put(log, 1, "a"), "Different at 1", "only the source"),
        ("m-plain", |log| log.end = 76, "Different at 76", "the source ends there"),
        ("m-trimmed", |log| log.start = 35, "Ok", "shows the offsets 35..36 again"),
        ("m-plain", |log| log.start = 5, "Behind", "deleted everything below 5"),
        ("m-plain", |log| log.append(&["later"]), "Behind at 80", "the source ends at 81"),
        (
            "m-transactions",
            |log| aborted(log).clear(),
            "Different",
            "committed at the source, and aborted here",
        ),
        (
            "m-open",
            |log| log.committed.as_mut().unwrap().last_stable_offset = 1,
            "Different",
            "not decided at the source",
        ),
        ("m-open", |log| log.committed = None, "Different", "committed at the source"),
        (
            "m-plain",
            |log| drop(log.batches.insert(3, [&log.batches[&3][..240], b"!"].concat().into())),
            "Failed",
            "E2573",
        ),
    ];

    for (topic, change, outcome, cause) in changes {
        assert_says(&after(&fixture, topic, change).await, outcome, cause);
    }

    let all_aborted = after(&fixture, "m-transactions", |log| {
        let headers = log.batches.values().map(|batch| BatchHeader::parse(batch).unwrap());
        let all = headers
            .map(|header| AbortedTransaction {
                producer_id: header.producer_id,
                first_offset: header.base_offset,
            })
            .collect();
        *aborted(log) = all;
    });

    assert_says(&all_aborted.await, "Different", "aborted at the source, and committed here");
    fixture.source.with(|script| script.topics.get_mut("m-plain").unwrap().id.0 = 1);
    assert_says(&after(&fixture, "m-plain", |_| {}).await, "Different", "created its topic again");
    fixture.source.with(|script| script.cluster_id = "second".to_owned());
    assert_says(&after(&fixture, "m-open", |_| {}).await, "Failed", "E2568");
}

#[tokio::test]
async fn a_compacted_copy_is_proven_only_if_each_key_has_the_same_last_value() {
    let fixture = paused(&[("cleanup.policy", "compact")], |script| {
        // The copy never gets offset 12.
        for (base, records) in [(0, "a=1 b=1 c=1 d=1 e=1 f=1"), (6, "a=2 b=2 c=2 d=2 e=2 f"), (13, "z=1")] {
            put(script.log("keys", 0), base, records);
        }
    })
    .await;

    let log = fixture.log("keys", 0);
    let doubt = Command::Mirrors(LogsCommand::Note { notes: vec![(log, CopyNote::Unproven)] });
    fixture.mirrors.handle.submit(tidelog_broker::test_node::GROUP, doubt, CATCH_UP).await.unwrap();

    // The suspects of a test fit into no single walk, so each key has its turn.
    for deleted in 6..11 {
        let found = after(&fixture, "keys", |log| remove(log, &[0, 1, 2, 3, 4, deleted])).await;
        assert_says(&found, &format!("Different at {deleted}"), "no value at the source");
    }

    assert_says(
        &after(&fixture, "keys", |log| put(log, 12, "a")).await,
        "Different at 6",
        "no value at the source",
    );
    assert_says(&after(&fixture, "keys", |log| put(log, 12, "a=3")).await, "Different at 12", "at 6 here");
    assert_says(
        &after(&fixture, "keys", |log| put(log, 0, "a=1 b=9 c=1 d=1 e=1 f=1")).await,
        "Different at 1",
        "another record",
    );

    // Regression: a difference left no trace, and the copy could be promoted.
    assert_eq!(fixture.marks(log).halt.unwrap().code, 2570);
    let replaced_later = after(&fixture, "keys", |log| {
        put(log, 14, "a=3");
        remove(log, &[0, 6]);
    });
    assert_says(&replaced_later.await, "Behind", "the source ends at 15");
    assert!(fixture.marks(log).unproven.is_some());

    assert_says(
        &after(&fixture, "keys", |log| remove(log, &[0, 1, 2, 3, 4, 5, 11])).await,
        "Ok",
        "no longer unproven",
    );
    assert_eq!((fixture.marks(log).unproven, fixture.marks(log).halt), (None, None));
    assert_says(&after(&fixture, "keys", |log| put(log, 12, "z=0")).await, "Ok", "");
}

/// Regression: compaction had removed the only batch that the copier compared, so it joined two histories.
#[tokio::test]
async fn a_source_that_was_restored_and_then_compacted_halts_its_copy_without_a_verification() {
    let fixture = paused(&[("cleanup.policy", "compact")], |script| {
        for (base, record) in (0..).zip(["a=1", "a=lost", "x=1", "x=2"]) {
            put(script.log("keys", 0), base, record);
        }
    })
    .await;

    fixture.source.with(|script| {
        let log = script.log("keys", 0);
        log.batches.retain(|last, _| *last == 0);
        put(log, 1, "b=other");
        put(log, 4, "x=3");
    });

    let resume = MirrorRequest::Pause { name: NAME.to_owned(), paused: false };
    fixture.mirrors.broker.call(Request::Mirror(Box::new(resume)), Bytes::new()).await.unwrap();
    let log = fixture.log("keys", 0);
    fixture.until("the halt", || fixture.marks(log).halt.is_some_and(|halt| halt.code == 2520)).await;
}
