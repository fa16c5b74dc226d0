//! Outages, damage and limits.

use std::time::Duration;

use tidelog_broker::Isolation;
use tidelog_messages::kafka::{EpochEndOffset, ErrorCode, FetchResponse, PartitionData};
use tidelog_state::command::Command;
use tidelog_state::mirrors::{CopyNote, LogsCommand};
use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::copier::feed::NextFetch;
use crate::copier::session::Target;
use crate::copier::upstream::Upstream;
use crate::scripted::{Fixture, Log, NAME, Script};
use crate::source::SourceError;

/// A control batch at offset 1, with a record of type 9.
fn unknown_control() -> Vec<u8> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(builder.push(TimestampMs(0), Some(&[0, 0, 0, 9]), Some(&[0; 6]), &[]), Ok(PushOutcome::Taken));
    let mut bytes = builder.build(None).unwrap().into_bytes().to_vec();
    bytes[7] = 1;
    bytes[22] = 48;

    let Err(tidelog_wire::batch::BatchError::Crc { found, .. }) =
        Batch::parse(bytes.clone().into(), BatchLimits::CAP)
    else {
        panic!("the checksum covers the attributes")
    };
    bytes[17..21].copy_from_slice(&found.to_be_bytes());
    bytes
}

#[tokio::test]
async fn a_bad_batch_halts_only_its_partition_and_is_never_skipped() {
    type Damage = fn(&mut Vec<u8>);
    let cases: [(&str, &str, Damage); 7] = [
        ("crc", "checksum", |batch| batch[65] ^= 1),
        ("format", "message format 1", |batch| batch[16] = 1),
        ("large", "the limit is 16777216", |batch| batch[8] = 1),
        ("length", "it ends after", |batch| batch[10] = 1),
        ("offset", "base offset 257", |batch| batch[6] = 1),
        ("control", "neither a commit nor an abort", |batch| *batch = unknown_control()),
        ("frame", "too many bytes", |batch| batch.resize(200_000, 0)),
    ];

    let fixture = Fixture::copying(&[], |script| {
        script.frame_bytes_max = Some(100_000);
        script.log("healthy", 0).append(&["first"]);
        cases.iter().for_each(|(topic, ..)| script.log(topic, 0).append(&["first"]));
    })
    .await;

    fixture.source.with(|script| {
        for (topic, _, damage) in cases {
            let log = script.log(topic, 0);
            log.append(&["damaged"]);
            log.append(&["last"]);
            let mut batch = log.batches[&1].to_vec();
            damage(&mut batch);
            log.batches.insert(1, batch.into());
        }
    });
    for (topic, text, _) in cases {
        fixture.halts(topic, text, 1).await;
    }

    let healthy = fixture.log("healthy", 0);
    let repaired = fixture.log("crc", 0);
    assert_eq!(fixture.marks(repaired).source_end, Offset(3), "a failover can state its loss");

    fixture.source.with(|script| {
        script.log("healthy", 0).append(&["second"]);
        script.log("crc", 0).start = 2;
    });

    let resume = Command::Mirrors(LogsCommand::Note { notes: vec![(repaired, CopyNote::Resume)] });
    let group = tidelog_broker::test_node::GROUP;
    let within = tidelog_broker::test_node::TIMEOUT;
    fixture.mirrors.handle.submit(group, resume, within).await.unwrap();
    fixture
        .until("both copies", || {
            [healthy, repaired].map(|log| fixture.bounds(log)) == [Some([0, 2, 2]), Some([2, 3, 3])]
        })
        .await;
}

#[tokio::test]
async fn a_deleted_or_shorter_topic_and_another_cluster_halt_but_a_hidden_topic_only_waits() {
    let fixture = Fixture::copying(&[], |script| {
        ["deleted", "shorter", "hidden"].iter().for_each(|topic| script.log(topic, 0).append(&["a", "b"]));
    })
    .await;
    fixture.source.with(|script| {
        script.topics.remove("deleted");
        *script.log("shorter", 0) = Log::default();
        script.topics.get_mut("hidden").unwrap().error = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    });
    fixture.halts("deleted", "E2522", 2).await;
    fixture.halts("shorter", "E2521", 2).await;

    let hidden = fixture.log("hidden", 0);
    assert_eq!(fixture.marks(hidden).halt, None);
    assert!(fixture.progress(hidden).error.unwrap().message.contains("TOPIC_AUTHORIZATION_FAILED"));

    fixture.unnoticed(|script| script.cluster_id = "second".to_owned()).await;
    fixture.halts("hidden", "`second`", 2).await;
}

#[tokio::test]
async fn a_copy_continues_after_a_refused_login_a_new_leader_a_high_epoch_and_a_lost_session() {
    let fixture = Fixture::copying(&[], |script| script.log("orders", 0).append(&["a"])).await;
    let log = fixture.log("orders", 0);
    fixture.source.with(|script| {
        script.outage =
            Some(SourceError::Login { name: NAME.to_owned(), cause: "wrong password".to_owned() });
        script.log("orders", 0).append(&["b"]);
    });

    let written_at = fixture.mirrors.broker.time();
    fixture
        .until("the error", || {
            fixture.progress(log).error.is_some_and(|error| error.message.contains("wrong password"))
        })
        .await;
    assert!(fixture.progress(log).complete_at <= Some(written_at));
    fixture.source.with(|script| script.outage = None);
    fixture.catches_up().await;

    for (leader, epoch) in [(1, 1), (1, 1_000_000_000)] {
        fixture.source.with(|script| {
            let log = script.log("orders", 0);
            log.leader = leader;
            log.epoch = epoch;
            log.append(&["c"]);
        });
        fixture.catches_up().await;
    }

    let lost =
        FetchResponse { error_code: ErrorCode::FETCH_SESSION_ID_NOT_FOUND, ..FetchResponse::default() };
    let fetches = fixture.source.with(|script| {
        script.next_fetch = Some(lost);
        script.fetches.len()
    });
    fixture
        .until("a new session", || {
            fixture
                .source
                .with(|script| script.fetches[fetches..].iter().any(|fetch| fetch.session_epoch == 0))
        })
        .await;
    fixture.source.with(|script| script.log("orders", 0).append(&["d"]));
    fixture.catches_up().await;

    let copied: Vec<_> =
        fixture.read(log, Isolation::Uncommitted).await.iter().map(|batch| batch.bytes().clone()).collect();
    assert!(fixture.source.with(|script| script.log("orders", 0).batches.values().eq(&copied)));
    assert_eq!(fixture.progress(log).error, None);
}

#[tokio::test]
async fn the_log_start_follows_without_records_and_may_pass_the_end_of_the_copy() {
    let fixture =
        Fixture::copying(&[], |script| script.log("open", 0).replay(0, "fetch-m-open-0-at-0")).await;
    fixture.source.with(|script| script.log("open", 0).start = 5);
    fixture.catches_up().await;
    fixture.source.with(|script| {
        let log = script.log("open", 0);
        log.append(&["never", "copied"]);
        log.append(&["deleted", "kept"]);
        log.start = 20;
    });
    fixture.catches_up().await;
    assert_eq!(fixture.bounds(fixture.log("open", 0)), Some([20, 21, 21]), "no transaction stays open");

    fixture
        .until("the event", || {
            format!("{:?}", fixture.mirrors.catalogue()).contains("deleted the offsets 17..20")
        })
        .await;
}

#[tokio::test]
async fn idle_partitions_are_in_no_request_and_stay_complete_with_one_connection_for_each_broker() {
    let fixture = Fixture::copying(&[], |script| {
        (0..20).for_each(|partition| script.log("idle", partition).leader = i32::from(partition >= 10));
    })
    .await;
    let stays_complete = async || {
        let now = Some(fixture.mirrors.broker.time());
        fixture
            .until("a later time", || {
                (0..20).all(|partition| fixture.progress(fixture.log("idle", partition)).complete_at > now)
            })
            .await;
    };

    stays_complete().await;
    fixture.source.with(|script| script.fetches.clear());
    stays_complete().await;
    fixture.source.with(|script| {
        assert!(script.fetches.iter().all(|fetch| fetch.topics.is_empty()), "{:?}", script.fetches);
        assert_eq!(script.fetchers, 2);
    });
}

#[tokio::test]
async fn a_log_that_stores_nothing_holds_two_answers_and_delays_no_other_one() {
    let fixture = Box::pin(Fixture::start(None)).await;
    fixture.source.with(|script| (0..40).for_each(|number| script.log("orders", number % 2).append(&["a"])));
    let upstream = Upstream::new(&fixture.mirrors, NAME, "first");
    // Each batch exceeds the limit, so a partition gets one only as the first of a response.
    let [slow, quick] = [0, 1].map(|partition| {
        upstream.feed("broker:0", false).subscribe(NextFetch {
            target: Target { topic: "orders".into(), id: tidelog_wire::ids::ChannelUuid(0), partition },
            leader_epoch: 0,
            from: Offset::ZERO,
            last_epoch: -1,
            bytes_max: 0,
            is_probe: false,
            begins_alone: false,
        })
    });

    while quick.next().await.unwrap().answer.next < Offset(20) {}
    let furthest = fixture.source.with(|script| {
        let asked = script.fetches.iter().flat_map(|fetch| &fetch.topics).flat_map(|topic| &topic.partitions);
        asked.filter(|asked| asked.partition == 0).map(|asked| asked.fetch_offset).max()
    });
    assert_eq!(furthest, Some(1));
    while slow.next().await.unwrap().answer.next < Offset(20) {}
}

#[tokio::test]
async fn the_rate_and_the_throttle_time_of_the_source_slow_the_copy_down() {
    let fixture = Box::pin(Fixture::start(Some(10_000))).await;
    fixture.source.with(|script| {
        (0..25).for_each(|_| script.log("orders", 0).append(&[&"x".repeat(1_000)]));
        script.next_fetch = Some(FetchResponse { throttle_time_ms: 2_000, ..FetchResponse::default() });
    });
    let begun = fixture.mirrors.effects().now();
    fixture.add_channels(&[]).await;
    fixture.catches_up().await;
    assert!(fixture.mirrors.effects().now() >= begun + Duration::from_secs(4));
}

/// Regression: only bootstrap servers were asked for leaders. Without one, the copy stopped at the next election.
#[tokio::test]
async fn a_known_broker_replaces_the_bootstrap_servers() {
    let fixture = Fixture::copying(&[], |script| script.log("orders", 0).append(&["a"])).await;
    fixture
        .unnoticed(|script| {
            script.lacks_bootstrap = true;
            script.log("orders", 0).append(&["b"]);
        })
        .await;
    fixture.catches_up().await;
}

/// Regression: a bootstrap server that was cut off named itself as the leader for ever, and the copy seemed complete.
#[tokio::test]
async fn another_broker_names_the_successor_of_a_deposed_leader() {
    let fixture = Fixture::copying(&[], |script| {
        ["orders", "hidden"].iter().for_each(|topic| script.log(topic, 0).append(&["a"]));
    })
    .await;
    fixture.source.with(|script| {
        // Its follower keeps asking for leaders, so the test need not wait for the regular question.
        script.topics.get_mut("hidden").unwrap().error = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        let cluster_id = script.cluster_id.clone();
        let topics = script.topics.clone();
        script.cut_off = Some(Box::new(Script { cluster_id, topics, ..Script::default() }));
        let log = script.log("orders", 0);
        log.leader = 1;
        log.epoch = 1;
        log.append(&["b"]);
    });
    fixture.catches_up().await;
}

/// Regression: fetches had the epochs of Kafka 2.3, which are too low for as long as a partition is reassigned.
#[tokio::test]
async fn no_fetch_has_a_leader_epoch_from_old_metadata() {
    let fixture = Fixture::copying(&[], |script| {
        script.metadata_version = Some(8);
        script.log("orders", 0).append(&["a"]);
    })
    .await;
    assert_eq!(
        fixture.source.with(|script| script.fetches[0].topics[0].partitions[0].current_leader_epoch),
        -1
    );
}

/// Only compaction may explain a missing epoch. Here an old leader has come back with records that the copy never had.
#[tokio::test]
async fn a_compacted_source_that_has_continued_an_earlier_epoch_halts_its_copy() {
    let fixture = Fixture::copying(&[("cleanup.policy", "compact")], |script| {
        let log = script.log("keys", 0);
        log.append(&["common"]);
        log.epoch = 1;
        log.append(&["lost"]);
    })
    .await;
    fixture
        .unnoticed(|script| {
            let log = script.log("keys", 0);
            log.batches.remove(&1);
            log.epoch = 0;
            log.append(&["of the old leader"]);
            log.epoch = 2;
            log.append(&["later"]);
            let diverging_epoch = EpochEndOffset { epoch: 0, end_offset: 3 };
            log.answers.insert((2, true), PartitionData { diverging_epoch, ..PartitionData::default() });
        })
        .await;
    fixture.halts("keys", "epoch 0 ends at offset 3", 2).await;
}
