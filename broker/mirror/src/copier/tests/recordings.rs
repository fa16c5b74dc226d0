//! Kafka's recorded answers.

use bytes::Bytes;
use serde_json::{Value, json};
use tidelog_broker::Isolation;
use tidelog_messages::kafka::{ApiKey, Response};
use tidelog_wire::batch::{AnyBatch, BatchError, BatchLimits};
use tidelog_wire::ids::{ChannelUuid, LeaderEpoch, Offset, ProducerId};
use tidelog_wire::records::{Record, Records};

use crate::copier::Fault;
use crate::copier::answer::{Answer, Position};
use crate::scripted::{Fixture, Log, NAME, recorded, recorded_fetch, testdata};
use crate::source::Bound;

/// Topic, partition, the offsets of its recorded fetches, and its log start, last stable offset and log end.
pub(crate) const PARTITIONS: [(&str, usize, &[i64], [u64; 3]); 15] = [
    ("m-plain", 0, &[0], [0, 80, 80]),
    ("m-plain", 1, &[0], [0, 12, 12]),
    ("m-plain", 2, &[0], [0, 0, 0]),
    ("m-append-time", 0, &[0], [0, 80, 80]),
    ("m-recompressed", 0, &[0], [0, 80, 80]),
    ("m-odd-times", 0, &[0], [0, 16, 16]),
    ("m-trimmed", 0, &[36], [36, 40, 40]),
    ("m-trimmed", 1, &[40], [40, 40, 40]),
    ("m-trimmed", 2, &[31], [31, 36, 36]),
    ("m-transactions", 0, &[0], [0, 396, 396]),
    ("m-transactions", 1, &[0], [0, 16, 16]),
    ("m-open", 0, &[0], [0, 13, 17]),
    ("m-compacted", 0, &[0, 111], [0, 112, 112]),
    ("m-compacted-transactions", 0, &[0, 159], [0, 160, 160]),
    ("m-expired-markers", 0, &[0, 160], [0, 161, 161]),
];

/// The records that clients read, as the lines of `expected-records.jsonl`.
async fn lines(fixture: &Fixture, topic: &str, partition: usize) -> Vec<Value> {
    let log = fixture.log(topic, partition);
    let [start, stable, _] = fixture.bounds(log).unwrap();
    let records = |batches: Vec<AnyBatch>| -> Vec<Record> {
        let all = batches.iter().flat_map(|batch| Records::of(batch).unwrap()).map(Result::unwrap);
        all.filter(|record| record.offset.get() >= start).collect()
    };
    let visible = records(fixture.read(log, Isolation::Committed).await);
    let text = |bytes: &Bytes| bytes.iter().copied().map(char::from).collect::<String>();
    let line = |record: &Record| {
        let hidden = if record.offset.get() < stable { "aborted" } else { "held" };
        let state = if visible.contains(record) { "visible" } else { hidden };
        let headers: Vec<_> =
            record.headers.iter().map(|one| (text(&one.key), one.value.as_ref().map(text))).collect();
        let key = record.key.as_ref().map(text);
        let value = record.value.as_ref().map(text);
        json!([topic, partition, record.offset, state, record.timestamp, key, value, headers])
    };
    records(fixture.read(log, Isolation::Uncommitted).await).iter().map(line).collect()
}

async fn check_all(fixture: &Fixture) {
    let file = testdata("expected-records.jsonl");
    let expected: Vec<Value> =
        serde_json::Deserializer::from_slice(&file).into_iter().map(Result::unwrap).collect();
    for (topic, partition, _, bounds) in PARTITIONS {
        let log = fixture.log(topic, partition);
        assert_eq!(fixture.bounds(log), Some(bounds), "{topic} {partition}");
        let own: Vec<_> =
            expected.iter().filter(|line| line[0] == topic && line[1] == partition).cloned().collect();
        assert_eq!(lines(fixture, topic, partition).await, own);

        let source = fixture.source.with(|script| script.log(topic, partition).batches.clone());
        for batch in fixture.read(log, Isolation::Uncommitted).await {
            let is_data = batch.count() > 0 && !batch.is_control();
            assert!(!is_data || source.values().any(|bytes| bytes == batch.bytes()), "{topic}: {batch:?}");
        }
        assert_eq!((fixture.marks(log).halt, fixture.marks(log).unproven), (None, None), "{topic}");
    }
}

fn epoch_end(name: &str) -> (i32, i64) {
    let Response::OffsetForLeaderEpoch(kafka) = recorded(name) else { panic!() };
    let found = &kafka.topics[0].partitions[0];
    (found.leader_epoch, found.end_offset)
}

/// The mirror never asks these questions, but its copy must agree with Kafka's answers.
fn check_epochs_and_transactions(fixture: &Fixture) {
    let reader = |topic| fixture.mirrors.handle.reader(fixture.log(topic, 0)).unwrap();
    for (epoch, name) in [(0, "epoch-end-0"), (1, "epoch-end-1"), (4, "epoch-end-4")] {
        let (found, end) = reader("m-plain").epoch_end(LeaderEpoch(epoch));
        assert_eq!((found.get(), end.get().cast_signed()), epoch_end(name));
    }

    // Neither side has records of epoch 9. Only for Kafka is it a future one, because a copy has a higher epoch of its own.
    assert_eq!(
        (epoch_end("epoch-end-9"), reader("m-plain").epoch_end(LeaderEpoch(9)).0.get()),
        ((-1, -1), 4)
    );

    let open: Vec<_> = reader("m-open").transactions(|known| {
        known.open().iter().map(|(id, open)| (id.get(), open.first.get().cast_signed())).collect()
    });
    let Response::DescribeProducers(kafka) = recorded("describe-producers") else { panic!() };
    let producers = kafka.topics[0].partitions[0].active_producers.iter();
    let firsts = producers.map(|one| (one.producer_id, one.current_txn_start_offset));
    assert_eq!(open, Vec::from_iter(firsts.filter(|(_, first)| *first >= 0)));

    let Response::ListTransactions(kafka) = recorded("list-transactions") else { panic!() };
    let ongoing = kafka.transaction_states.iter().filter(|one| one.transaction_state == "Ongoing");
    assert!(ongoing.map(|one| one.producer_id).eq(open.iter().map(|(id, _)| *id)));
}

pub(crate) fn replay_all(script: &mut crate::scripted::Script) {
    for (topic, partition, offsets, _) in PARTITIONS {
        for offset in offsets {
            script.log(topic, partition).replay(*offset, &format!("fetch-{topic}-{partition}-at-{offset}"));
        }
    }
}

#[tokio::test]
async fn each_recorded_partition_has_kafkas_bytes_bounds_and_outcomes_and_continues_after_a_reconnect() {
    let limits = [("max.message.bytes", "100"), ("message.timestamp.type", "LogAppendTime")];
    let fixture = Fixture::copying(&limits, replay_all).await;
    check_all(&fixture).await;

    check_epochs_and_transactions(&fixture);

    fixture
        .unnoticed(|script| {
            for log in script.topics.values_mut().flat_map(|topic| &mut topic.logs) {
                log.answers.clear();
                log.append(&["later"]);
            }
        })
        .await;
    fixture.catches_up().await;
}

#[tokio::test]
async fn a_source_without_ids_epochs_and_sessions_gives_the_same_copy_in_fetches_of_one_batch() {
    let fixture = Fixture::copying(&[], |script| {
        script.is_old = true;
        replay_all(script);
        for log in script.topics.values_mut().flat_map(|topic| &mut topic.logs).filter(|log| log.end < 200) {
            let mut from = log.start;
            let mut data = log.answers[&(log.start, false)].clone();
            for (last, batch) in &log.batches {
                data.records.0 = vec![batch.clone()];
                log.answers.insert((std::mem::replace(&mut from, last + 1), false), data.clone());
            }
        }
    })
    .await;
    check_all(&fixture).await;
}

#[test]
fn a_cut_batch_is_dropped_and_each_version_gives_the_same_batches() {
    let read = |name| Answer::read(recorded_fetch(name), Offset::ZERO, true);
    let (cut, fault) = read("fetch-cut-last-batch");
    assert_eq!((cut.batches.len(), cut.next, cut.source_end, fault), (241, Offset(4), Offset(80), None));
    for name in ["fetch-v11", "fetch-v17"] {
        assert_eq!(read(name), read("fetch-m-plain-0-at-0"));
    }
}

#[tokio::test]
async fn a_truncated_or_recreated_topic_halts_and_keeps_its_records() {
    let fixture = Fixture::copying(&[], |script| {
        script.log("cut", 0).replay(0, "truncated-1-before-at-0");
        script.log("again", 0).replay(0, "recreated-1-before");
    })
    .await;
    fixture.source.with(|script| {
        // The connection stays, so only the epoch shows it.
        let answers = &mut script.log("cut", 0).answers;
        answers.insert((20, false), recorded_fetch("truncated-2-without-epoch"));
        answers.insert((20, true), recorded_fetch("truncated-2-with-epoch"));
        script.log("again", 0).replay(5, "recreated-2-by-name");
        script.topics.get_mut("again").unwrap().id = ChannelUuid(2);
    });

    let (epoch, end) = epoch_end("truncated-2-epoch-end");
    fixture.halts("cut", &format!("epoch {epoch} ends at offset {end}"), 20).await;
    fixture.halts("again", "E2523", 5).await;
}

#[tokio::test]
async fn the_last_batch_shows_the_same_at_a_source_without_ids_and_epochs() {
    let fixture = Fixture::copying(&[], |script| {
        script.is_old = true;
        script.log("cut", 0).replay(0, "truncated-1-before-at-0");
        script.log("again", 0).replay(0, "recreated-1-before");
    })
    .await;

    fixture
        .unnoticed(|script| {
            script.log("cut", 0).replay(19, "truncated-2-last-batch-again");
            script.log("cut", 0).replay(20, "truncated-2-without-epoch");
            *script.log("again", 0) = Log::default();
            script.log("again", 0).append(&["new"; 5]);
            script.log("again", 0).replay(5, "recreated-2-by-name");
        })
        .await;
    fixture.halts("cut", "E2520", 20).await;
    fixture.halts("again", "E2520", 5).await;
}

#[tokio::test]
async fn a_copy_that_has_missed_a_compaction_is_unproven_and_halts_if_a_transaction_is_open() {
    let fixture =
        Fixture::copying(&[("cleanup.policy", "compact"), ("delete.retention.ms", "1")], |script| {
            script.log("missed", 0).replay(0, "missed-1-before-at-0");
            script.log("plain", 0).append(&["deleted", "later"]);
        })
        .await;

    fixture
        .unnoticed(|script| {
            for topic in ["missed", "plain"] {
                *script.log(topic, 0) = Log::default();
                script.log(topic, 0).replay(2, "missed-2-after-at-2");
                script.log(topic, 0).replay(15, "missed-2-after-at-15");
            }
        })
        .await;
    fixture.halts("missed", "E2525", 2).await;
    assert_eq!(fixture.bounds(fixture.log("missed", 0)), Some([0, 1, 2]), "the aborted record stays hidden");

    let plain = fixture.log("plain", 0);
    fixture.until("the copy", || fixture.bounds(plain) == Some([0, 16, 16])).await;
    assert!(fixture.marks(plain).unproven.is_some());
}

#[tokio::test]
async fn a_deadline_that_the_source_has_shortened_counts_before_the_setting_is_copied() {
    let compact = [("cleanup.policy", "compact")];
    let fixture =
        Fixture::copying(&compact, |script| script.log("missed", 0).replay(0, "missed-1-before-at-0")).await;
    let Response::DescribeConfigs(mut described) = recorded("describe-configs") else { panic!() };
    let topic = &mut described.results[0];
    topic.resource_name = "missed".to_owned();
    topic.configs.iter_mut().find(|one| one.name == "delete.retention.ms").unwrap().value =
        Some("1".to_owned());
    fixture
        .unnoticed(|script| {
            script.fixed.insert(ApiKey::DescribeConfigs, Response::DescribeConfigs(described));
            script.log("missed", 0).replay(2, "missed-2-after-at-2");
        })
        .await;
    fixture.halts("missed", "E2525", 2).await;
}

#[test]
fn only_a_late_copy_doubts_missing_offsets_and_only_compaction_explains_them() {
    let (answer, _) = Answer::read(recorded_fetch("missed-2-after-at-2"), Offset(2), true);
    let is_unproven = |end, is_late| {
        let copy = Position {
            end: Offset(end),
            open: [(ProducerId(8), Offset(1))].into(),
            is_late,
            ..Position::default()
        };
        answer.entry(&copy).map(|entry| entry.unwrap().is_unproven)
    };

    assert_eq!(is_unproven(2, false), Ok(false));
    assert_eq!(is_unproven(2, true), Err(Fault::OutcomeMissed { first: Offset(1), missing: Offset(2) }));
    assert_eq!(is_unproven(4, true), Ok(true), "the marker comes before the first missing offset");

    let mut before = recorded_fetch("missed-1-before-at-0").records.joined();
    let own = AnyBatch::take_first(&mut before, BatchLimits::CAP).unwrap().unwrap();
    assert_eq!(answer.compare(&own, true), Ok(None));
    assert_eq!(answer.compare(&own, false), Err(Fault::Thinned { offset: Offset(0) }));
}

/// Regression: each replica of Kafka sets its own delete horizon, so a new leader there halted the copy for good.
#[test]
fn the_last_batch_may_have_another_delete_horizon_at_another_replica() {
    let mut rest = recorded_fetch("fetch-m-compacted-0-at-0").records.joined();
    let mut all = std::iter::from_fn(|| AnyBatch::take_first(&mut rest, BatchLimits::CAP).unwrap());
    let own = all.find(|batch| batch.count() > 0 && batch.header().attributes & 64 != 0).unwrap();
    let mut bytes = own.bytes().to_vec();
    bytes[34] ^= 1;

    let Err(BatchError::Crc { found, .. }) = AnyBatch::parse(bytes.clone().into(), BatchLimits::CAP) else {
        panic!()
    };
    bytes[17..21].copy_from_slice(&found.to_be_bytes());

    let answer = Answer { batches: bytes.into(), ..Answer::default() };
    assert_eq!(answer.compare(&own, true), Ok(Some(own.header().leader_epoch)));
    assert!(answer.compare(&own, false).is_err());
}

#[tokio::test]
async fn a_client_finds_the_recorded_leaders_bounds_and_retention() {
    let fixture = Box::pin(Fixture::start(None)).await;
    let client = fixture.mirrors.client(NAME, None);
    let serve =
        |name| fixture.source.with(|script| script.fixed.insert(recorded(name).api(), recorded(name)));
    let lists = [
        ("list-offsets-earliest", Bound::Start),
        ("list-offsets-stable", Bound::Stable),
        ("list-offsets-latest", Bound::End),
    ];

    for (name, has_ids) in [("metadata-v9", false), ("metadata-v12", true)] {
        serve(name);
        let metadata = client.metadata(None).await.unwrap();
        for (topic, partition, _, bounds) in PARTITIONS {
            let key = (topic.to_owned(), i32::try_from(partition).unwrap());
            assert_eq!(metadata.leader(topic, key.1), Ok("127.0.0.1:13100"));
            assert_eq!(metadata.topics[topic].topic_id.0 != 0, has_ids);
            for ((name, bound), expected) in lists.into_iter().zip(bounds) {
                serve(name);
                assert_eq!(client.offset(&metadata, &key, bound).await, Ok(expected), "{name} {key:?}");
            }
        }
    }

    // A topic shows the value of its broker, so the mirror need not ask for that.
    let number = async |name, kind, of: &str, key: &str| -> u64 {
        serve(name);
        let all = client.settings(kind, &[of.to_owned()]).await.unwrap().remove(of).unwrap().unwrap();
        all.into_iter().find(|one| one.name == key).unwrap().value.unwrap().parse().unwrap()
    };
    let hours = number("describe-configs-broker", 4, "1", "log.retention.hours").await;
    assert_eq!(number("describe-configs", 2, "m-plain", "retention.ms").await, hours * 3_600_000);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "tests read their data")]
fn a_test_names_each_recording() {
    let tests = concat!(
        include_str!("recordings.rs"),
        include_str!("../../scripted.rs"),
        include_str!("../../sync/tests.rs"),
        include_str!("../../sync/tests/offsets.rs"),
        include_str!("../../sync/tests/rules.rs"),
        include_str!("../../verify/tests.rs"),
    );

    let files =
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/kafka-4.3/exchanges")).unwrap();
    let mut unused =
        Vec::from_iter(files.map(|file| file.unwrap().file_name().to_string_lossy().replace(".bin", "")));
    assert_eq!(unused.len(), 63);

    unused.retain(|name| !tests.contains(&format!("{name:?}")));
    for (topic, partition, offsets, _) in PARTITIONS {
        unused.retain(|name| offsets.iter().all(|at| *name != format!("fetch-{topic}-{partition}-at-{at}")));
    }
    assert_eq!(unused, [""; 0]);
}
