//! `tidelog transaction`, and how `consume` and `channel describe` show transactions.

use serde_json::json;
use tidelog_messages::kafka::{
    ErrorCode, InitProducerIdRequest, PartitionProduceData, ProduceRequest, Request, Response,
    TopicProduceData,
};
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::cluster::{Cluster, Kafka, eventually};

/// Opens a transaction of `id` with two records in partition 0 of the channel `t`, and abandons it.
pub(super) fn abandon(cluster: &Cluster, id: &str) {
    let mut kafka = Kafka::connect(cluster);
    let transactional_id = Some(id.to_owned());
    let init = Request::InitProducerId(InitProducerIdRequest {
        transactional_id: transactional_id.clone(),
        transaction_timeout_ms: 600_000,
        ..InitProducerIdRequest::default()
    });
    let run = eventually("a new cluster supports transactions", || {
        let Response::InitProducerId(run) = kafka.ask(4, &init) else { panic!("another response") };
        if run.error_code == ErrorCode::NONE { Ok(run) } else { Err(run.error_code) }
    });
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());

    for value in [b"x", b"y"] {
        assert_eq!(builder.push(TimestampMs(1), None, Some(value), &[]), Ok(PushOutcome::Taken));
    }

    let stamp =
        ProducerStamp { id: ProducerId(run.producer_id), epoch: run.producer_epoch, first_sequence: 0 };
    let records = Some(builder.build(Some(stamp)).unwrap().in_transaction().into_bytes());
    let partition_data = vec![PartitionProduceData { index: 0, records }];
    let topic_data = vec![TopicProduceData { name: "t".to_owned(), partition_data, ..Default::default() }];
    let produce = ProduceRequest { transactional_id, acks: -1, timeout_ms: 10_000, topic_data };
    let Response::Produce(answer) = kafka.ask(12, &Request::Produce(produce)) else {
        panic!("another response")
    };
    assert_eq!(answer.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
}

#[test]
fn an_abandoned_transaction_holds_consumers_back_until_an_operator_aborts_it() {
    let cluster = Cluster::of(1);
    cluster.create("t", &[]);
    cluster.send_with(&["t"], b"a\n");
    abandon(&cluster, "billing");
    cluster.send_with(&["t"], b"b\n");
    assert_eq!(cluster.consume(&["t", "--group", "g"]), b"a\n");
    assert!(cluster.refused(0, &["consume", "t"]).contains("an open transaction holds"));

    // Regression: a copy through `consume --json` lacked the acknowledged record b, and exited with 0.
    let copied = crate::cluster::output(&mut cluster.command(&["consume", "t", "--json"]));
    assert_eq!(copied.status.code(), Some(3), "{copied:?}");
    assert_eq!(cluster.consume(&["t", "--uncommitted", "--group", "all"]), b"a\nx\ny\nb\n");
    assert_eq!(cluster.consume(&["t", "--group", "all"]), b"");

    let held = &cluster.json(&["channel", "describe", "t"])["held"][0];
    assert_eq!((&held["id"], &held["last_stable_offset"]), (&json!("billing"), &json!(1)), "{held}");
    assert_eq!(cluster.json(&["transaction", "list"])["transactions"][0]["state"], "open");
    let described = cluster.json(&["transaction", "describe", "billing"]);
    assert_eq!(described["partitions"], json!([{ "channel": "t", "partition": 0 }]));

    assert_eq!(cluster.json(&["transaction", "abort", "billing"])["number"], described["number"]);
    assert_eq!(cluster.consume(&["t", "--group", "g"]), b"b\n");
    assert_eq!(cluster.consume(&["t", "--group", "all"]), b"", "its commit has not moved back");
    assert_eq!(cluster.consume(&["t", "--from", "2"]), b"b\n");
    assert_eq!(cluster.json(&["transaction", "list"])["transactions"], json!([]));
    assert_eq!(cluster.json(&["transaction", "list", "--all"])["transactions"][0]["state"], "aborted");
    assert!(cluster.refused(1, &["transaction", "abort", "billing"]).contains("E3391"));
    assert!(cluster.refused(1, &["transaction", "describe", "nobody"]).contains("E3390"));
}
