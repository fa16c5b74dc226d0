//! docs/reference/restore.md: a restore leaves no transaction open, and shows no aborted record.

use serde_json::{Value, json};
use tidelog_client::{BackupProgress, BackupStep, Client, ClientOptions, Profile};
use tidelog_messages::kafka::{self, ErrorCode, Request, Response};
use tidelog_messages::protocol::BarrierStep;
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::barrier::take_step;
use super::{archived_cluster, create_trimmed_orders, damage_a_trimmed_record, incomplete, objects};
use crate::cluster::{Cluster, Kafka, eventually, number};
use crate::operations::import::segment;

/// A producer of the new protocol, which writes to the channel `orders`.
struct Producer {
    kafka: Kafka,
    id: String,
    run: (i64, i16),
    sequences: [i32; 2],
}

impl Producer {
    fn new(cluster: &Cluster, id: &str) -> Self {
        let mut new =
            Self { kafka: Kafka::connect(cluster), id: id.to_owned(), run: (0, 0), sequences: [0; 2] };
        let transactional_id = Some(id.to_owned());
        let transaction_timeout_ms = 600_000;
        let init =
            kafka::InitProducerIdRequest { transactional_id, transaction_timeout_ms, ..Default::default() };
        new.ask(4, &Request::InitProducerId(init));
        new
    }

    /// Repeats a request until it succeeds.
    #[track_caller]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the producer sends no other request")]
    fn ask(&mut self, version: i16, request: &Request) {
        for _ in 0..10_000 {
            let (code, run) = match self.kafka.ask(version, request) {
                Response::InitProducerId(it) => (it.error_code, (it.producer_id, it.producer_epoch)),
                Response::EndTxn(it) => (it.error_code, (it.producer_id, it.producer_epoch)),
                Response::Produce(it) => (it.responses[0].partition_responses[0].error_code, self.run),
                Response::TxnOffsetCommit(it) => (it.topics[0].partitions[0].error_code, self.run),
                other => panic!("{other:?}"),
            };
            if code == ErrorCode::NONE {
                self.run = run;
                return;
            }
        }
        panic!("{:?}", self.kafka.ask(version, request));
    }

    fn write(&mut self, partition: u8, value: &str) -> &mut Self {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        assert_eq!(builder.push(TimestampMs(1), None, Some(value.as_bytes()), &[]), Ok(PushOutcome::Taken));
        let next = &mut self.sequences[usize::from(partition)];
        let stamp = ProducerStamp { id: ProducerId(self.run.0), epoch: self.run.1, first_sequence: *next };
        *next += 1;

        let records = Some(builder.build(Some(stamp)).unwrap().in_transaction().into_bytes());
        let partition_data = vec![kafka::PartitionProduceData { index: partition.into(), records }];
        let topic =
            kafka::TopicProduceData { name: "orders".to_owned(), partition_data, ..Default::default() };
        let transactional_id = Some(self.id.clone());
        let topic_data = vec![topic];
        let produce = kafka::ProduceRequest { transactional_id, acks: -1, timeout_ms: 10_000, topic_data };
        self.ask(12, &Request::Produce(produce));
        self
    }

    /// Adds the offset of the consumer group `billing` in partition 0.
    fn stage(&mut self, committed_offset: i64) -> &mut Self {
        let partitions =
            vec![kafka::TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let request = kafka::TxnOffsetCommitRequest {
            transactional_id: self.id.clone(),
            group_id: "billing".to_owned(),
            producer_id: self.run.0,
            producer_epoch: self.run.1,
            topics: vec![kafka::TxnOffsetCommitRequestTopic { name: "orders".to_owned(), partitions }],
            ..Default::default()
        };
        self.ask(5, &Request::TxnOffsetCommit(request));
        self
    }

    fn end(&mut self, committed: bool) {
        let transactional_id = self.id.clone();
        let (producer_id, producer_epoch) = self.run;
        let end = kafka::EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        self.ask(5, &Request::EndTxn(end));
        self.sequences = [0; 2];
    }
}

/// The committed records of a partition.
fn read(cluster: &Cluster, channel: &str, partition: &str) -> String {
    let read = cluster.consume(&[channel, "--until-end", "--partition", partition]);
    String::from_utf8(read).unwrap().trim().replace('\n', " ")
}

fn ended(committed: u32, aborted: u32, restored: &Value) -> bool {
    let found = &restored["transactions"];
    (&found["committed"], &found["aborted"]) == (&json!(committed), &json!(aborted))
}

/// Regression: the node moved a restored queue over the aborted records by itself. The restore took them for skipped jobs,
/// and failed with E3421.
#[test]
fn a_restore_can_be_repeated_after_a_queue_has_passed_aborted_jobs() {
    let (old, _store, url) = archived_cluster();
    old.create("orders", &["--set", "delivery.delay.enable=true"]);
    old.json(&["work", "orders", "--json", "--until-empty", "--", "true"]);
    Producer::new(&old, "slow").write(0, "open");
    old.json(&["backup", "--name", "night"]);
    drop(old);

    let new = Cluster::of(1);
    let restore = ["restore", "--from", &url, "--backup", "night"];
    assert!(ended(0, 1, &new.json(&restore)));
    new.wait_for(&["group", "describe", "orders"], "the queue passes the job", |group| group["ready"] == 0);
    let repeated = new.json(&restore);
    assert_eq!((&repeated["share_groups"], &repeated["queue_notes"]), (&json!(1), &json!([])), "{repeated}");
}

/// Regression: a backup advised saving the records of a damaged segment, and then trimming them. But nobody can save those of
/// an open transaction, which then committed without them.
#[test]
fn a_backup_names_no_trim_that_would_delete_records_of_an_open_transaction() {
    let (cluster, _store, _) = archived_cluster();
    create_trimmed_orders(&cluster);
    let mut slow = Producer::new(&cluster, "slow");
    slow.write(0, "open");
    cluster.down();
    damage_a_trimmed_record(&cluster);
    cluster.up();

    let advice = || cluster.refused(1, &["backup", "--wait-seconds", "3"]);
    eventually("a backup names the open transaction", || {
        let advice = advice();
        assert!(!advice.contains("channel trim"), "{advice}");
        advice.contains("when the open transaction has ended")
    });

    slow.kafka = Kafka::connect(&cluster);
    slow.end(true);
    eventually("a backup names the trim", || advice().contains("tidelog channel trim"));
    assert!(read(&cluster, "orders", "0").ends_with("open"));
}

#[test]
fn a_backup_has_each_transaction_with_its_offsets_or_not_at_all() {
    let (old, _store, url) = archived_cluster();
    old.create("orders", &["--partitions", "2"]);
    let [mut slow, mut quick] = ["slow", "quick"].map(|id| Producer::new(&old, id));
    quick.write(0, "aborted").write(1, "aborted").end(false);
    slow.write(0, "open").write(1, "open");

    // So the open transaction begins in a segment that a repeated restore would skip.
    old.json(&["backup", "--name", "sunday"]);
    quick.write(0, "paid").write(1, "paid").stage(1).end(true);
    slow.stage(2);
    old.json(&["backup", "--name", "monday"]);
    slow.end(true);
    old.json(&["backup", "--name", "tuesday"]);
    drop(old);

    let new = Cluster::of(1);
    for attempt in ["first", "repeated"] {
        let restored = new.json(&["restore", "--from", &url, "--backup", "monday"]);
        let whole = json!({ "committed": 0, "aborted": 2, "may_be_torn": null });
        assert_eq!(restored["transactions"], whole, "{attempt}");
        assert_eq!([read(&new, "orders", "0"), read(&new, "orders", "1")], ["paid", "paid"]);
        assert_eq!(number(&new.json(&["group", "describe", "billing"]), "/partitions/0/committed"), 1);
    }

    Producer::new(&new, "slow").write(0, "new").end(true);
    assert_eq!(read(&new, "orders", "0"), "paid new");

    let newest = new.json(&["restore", "--from", &url, "--channel", "orders", "--as", "newest"]);
    assert!(newest["transactions"]["may_be_torn"].as_str().unwrap().contains("without --backup"), "{newest}");
    assert_eq!(read(&new, "newest", "0"), "open paid");
}

#[test]
fn a_lost_control_batch_changes_no_outcome() {
    let (cluster, store, _) = archived_cluster();
    cluster.create("orders", &[]);
    let [mut one, mut two, mut three] = ["one", "two", "three"].map(|id| Producer::new(&cluster, id));
    one.write(0, "aborted");
    two.write(0, "paid");
    cluster.json(&["backup"]);
    one.end(false);
    two.end(true);
    cluster.json(&["backup"]);
    three.write(0, "later").end(true);
    cluster.json(&["backup", "--name", "monday"]);

    // The nodes would upload the segment of a living channel again.
    cluster.delete("orders");
    std::fs::remove_file(&objects(store.path(), "/logs/1/0/00000000000000000002-")[0]).unwrap();

    for attempt in ["first", "repeated"] {
        let restored = incomplete(&cluster, &["--backup", "monday"]);
        assert_eq!(restored["partitions"][0]["lost"], json!([[2, 4]]), "{attempt}: {restored}");
        assert!(ended(1, 1, &restored) && restored["transactions"]["may_be_torn"].is_string(), "{restored}");
        assert_eq!(read(&cluster, "orders", "0"), "paid later");
    }
}

#[test]
fn until_commits_only_a_transaction_without_later_records() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    let [mut whole, mut long, mut failed] = ["whole", "long", "failed"].map(|id| Producer::new(&cluster, id));
    whole.write(0, "whole");
    long.write(0, "first half");
    failed.write(0, "aborted");
    cluster.json(&["backup"]);
    long.write(0, "second half").end(true);
    failed.end(false);
    whole.end(true);
    cluster.json(&["backup"]);

    let restored = cluster.json(&["restore", "--channel", "orders", "--as", "early", "--until", "3"]);
    assert!(ended(1, 2, &restored) && restored["transactions"]["may_be_torn"].is_string(), "{restored}");
    assert_eq!(read(&cluster, "early", "0"), "whole");
}

/// Commits continue long before the segments of a backup are in the store.
#[tokio::test]
async fn a_step_saves_the_state_of_its_barrier() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    let mut producer = Producer::new(&cluster, "shop");
    producer.write(0, "open");

    let client = Client::new(Profile::load(&cluster.0).unwrap(), ClientOptions::default()).unwrap();
    let group = client.channel("orders").await.unwrap().partitions[0].group;
    take_step(&client, 7, group, BarrierStep::Hold).await.unwrap();

    let (term, index) = take_step(&client, 7, group, BarrierStep::Note).await.unwrap().unwrap();
    take_step(&client, 7, group, BarrierStep::Release).await.unwrap();
    let ended = take_step(&client, 7, group, BarrierStep::Release).await.unwrap_err();
    assert!(ended.to_string().contains("E2415"), "{ended}");
    producer.end(true);

    let name = "monday".to_owned();
    let channels = Vec::new();
    let saved = Vec::new();
    let step = BackupStep { name, token: 7, channels, reads_back: true, group, saved };
    for _ in 0..120 {
        let progress = client.admin().back_up(step.clone()).await.unwrap();
        if !matches!(progress, BackupProgress::Working { .. }) {
            return assert_eq!(progress, BackupProgress::Saved { term, index });
        }
    }
    panic!("the step does not end");
}

/// Regression: a power cut took the control batch of a commit. An import omitted the records as unfinished, and the
/// offsets without a word.
#[test]
fn an_import_refuses_a_node_whose_raft_log_alone_has_a_commit() {
    let old = Cluster::of(1);
    let new = Cluster::of(1);
    old.create("orders", &[]);

    let mut producer = Producer::new(&old, "shop");
    producer.write(0, "paid");
    old.down();

    let data = old.dir().join("node-0/data");
    let path = segment(&data.join("logs"));
    let synced = std::fs::read(&path).unwrap();
    old.configure("[checkpoint]\nseconds = 3600\n");
    old.up();
    producer.kafka = Kafka::connect(&old);
    producer.stage(1).end(true);
    old.kill(0);
    let import = ["import", "orders", "--data-dir", data.to_str().unwrap()];

    let whole = new.json(&import);
    assert!(whole["warnings"].to_string().contains("may get records again"), "{whole}");
    assert_eq!(read(&new, "orders", "0"), "paid");

    std::fs::write(&path, synced).unwrap();
    let refused = new.refused(1, &import);
    assert!(refused.contains("only the raft log"), "{refused}");
}
