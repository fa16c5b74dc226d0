//! Rounds against a small broker with one defect. `tools/tests` has those against real nodes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clap::Parser as _;
use tidelog_messages::kafka::{self as wire, ErrorCode, Request, Response};
use tidelog_wire::batch::{Batch, BatchLimits};
use tidelog_wire::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::arguments::{Kafka, Kind};
use super::fault::Fault;
use super::figures::Figures;
use super::producer::Tally;
use super::report::{Measurements, verdict};
use super::round::Round;
use super::schedule::{Recorder, Schedule, Timeline};
use super::template::Template;
use super::{chart, reach, run_rounds};
use crate::arguments::{Arguments, Command};
use crate::commands::bench::Bench;
use crate::error::Result;
use crate::output::Answer as _;

/// The produce request at which a defect shows. In the load `single`, it belongs to the measurement.
const FAULTY_REQUEST: u64 = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Defect {
    #[default]
    Healthy,
    /// Stores the first request, but answers with an error.
    NewLeader,
    /// Needs several attempts for the first producer id, and for the leaders of a new topic.
    Starting,
    Refusal,
    LostBatch,
    Election,
    ReplicaBehind,
    NameTaken,
    NoDeletion,
    /// Serves no batch at offset 1.
    Gap,
    /// Closes a connection that was silent while others have produced.
    ClosesIdle,
}

#[derive(Default)]
struct Broker {
    defect: Defect,
    port: u16,
    created: Vec<wire::CreatableTopic>,
    deleted: Vec<String>,
    producers: i64,
    requests: u64,
    /// Requests for the metadata of a topic.
    lookups: u64,
    /// The next sequence of each producer and partition.
    sequences: BTreeMap<(i64, i32), i32>,
    ends: BTreeMap<i32, i64>,
    /// The batches, by partition and base offset.
    batches: BTreeMap<(i32, i64), Bytes>,
}

impl Broker {
    fn closes_connection_idle_since(&self, requests: u64) -> bool {
        self.defect == Defect::ClosesIdle && self.requests > requests
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the benchmark uses few APIs")]
    fn answer(&mut self, version: i16, request: Request) -> Response {
        match request {
            Request::ApiVersions(_) => {
                let mut response = wire::api_versions_response(version);
                response.api_keys.iter_mut().for_each(|api| api.max_version = api.max_version.min(7));
                Response::ApiVersions(response)
            }
            Request::Metadata(request) => {
                self.lookups += u64::from(request.topics.as_ref().is_some_and(|topics| !topics.is_empty()));
                Response::Metadata(self.metadata(request))
            }
            Request::Produce(request) => Response::Produce(self.produce(&request)),
            Request::Fetch(request) => Response::Fetch(self.fetch(&request.topics[0].partitions[0])),
            Request::CreateTopics(request) => {
                self.created.extend(request.topics);
                self.ends.clear();
                self.batches.clear();
                let error_code = code(self.defect == Defect::NameTaken, ErrorCode::TOPIC_ALREADY_EXISTS);
                let topics = vec![wire::CreatableTopicResult { error_code, ..Default::default() }];
                Response::CreateTopics(wire::CreateTopicsResponse { topics, throttle_time_ms: 0 })
            }
            Request::DeleteTopics(request) => {
                self.deleted.extend(request.topics.into_iter().filter_map(|topic| topic.name));
                let error_code = code(self.defect == Defect::NoDeletion, ErrorCode::POLICY_VIOLATION);
                let responses = vec![wire::DeletableTopicResult { error_code, ..Default::default() }];
                Response::DeleteTopics(wire::DeleteTopicsResponse { responses, throttle_time_ms: 0 })
            }
            Request::InitProducerId(_) => {
                self.producers += 1;
                let producer_id = self.producers;
                let producer_epoch = 0;
                let error_code = match (self.defect, producer_id) {
                    (Defect::Starting, 1) => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
                    (Defect::Starting, 2) => ErrorCode::BROKER_NOT_AVAILABLE,
                    _ => ErrorCode::NONE,
                };
                let given = wire::InitProducerIdResponse {
                    producer_id,
                    producer_epoch,
                    error_code,
                    throttle_time_ms: 0,
                };
                Response::InitProducerId(given)
            }
            Request::ListOffsets(_) => {
                let end = |(&partition_index, &offset): (&i32, &i64)| wire::ListOffsetsPartitionResponse {
                    partition_index,
                    offset,
                    ..Default::default()
                };
                let partitions = self.ends.iter().map(end).collect();
                let topics = vec![wire::ListOffsetsTopicResponse { name: String::new(), partitions }];
                Response::ListOffsets(wire::ListOffsetsResponse { topics, throttle_time_ms: 0 })
            }
            other => panic!("{other:?}"),
        }
    }

    fn metadata(&self, request: wire::MetadataRequest) -> wire::MetadataResponse {
        assert!(!request.allow_auto_topic_creation);
        let shows = |defect: Defect| self.defect == defect && self.requests >= FAULTY_REQUEST;
        let starts = |lookup: u64| self.defect == Defect::Starting && self.lookups == lookup;
        let partition = |partition_index: i32| wire::MetadataResponsePartition {
            partition_index,
            leader_id: if starts(2) { -1 } else { 1 },
            leader_epoch: i32::from(shows(Defect::Election)),
            replica_nodes: vec![1, 2],
            isr_nodes: if shows(Defect::ReplicaBehind) { vec![1] } else { vec![1, 2] },
            ..Default::default()
        };

        let topics = request.topics.unwrap().into_iter().map(|topic| wire::MetadataResponseTopic {
            error_code: code(starts(1), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            name: topic.name,
            partitions: (0..self.created.last().unwrap().num_partitions).map(partition).collect(),
            ..Default::default()
        });

        let host = "127.0.0.1".to_owned();
        let port = i32::from(self.port);
        let brokers = vec![wire::MetadataResponseBroker { node_id: 1, host, port, rack: None }];
        wire::MetadataResponse { brokers, topics: topics.collect(), ..Default::default() }
    }

    /// Answers at once, with two batches and the beginning of a third.
    fn fetch(&self, asked: &wire::FetchPartition) -> wire::FetchResponse {
        let stored = self.batches.range((asked.partition, asked.fetch_offset)..(asked.partition, i64::MAX));
        let served = stored.filter(|((_, offset), _)| self.defect != Defect::Gap || *offset != 1);
        let mut batches: Vec<Bytes> = served.map(|(_, batch)| batch.clone()).take(3).collect();
        if let Some(third) = batches.get_mut(2) {
            third.truncate(100);
        }

        let partitions = vec![wire::PartitionData {
            partition_index: asked.partition,
            high_watermark: self.ends[&asked.partition],
            records: wire::Batches(batches),
            ..Default::default()
        }];
        let responses = vec![wire::FetchableTopicResponse { partitions, ..Default::default() }];
        wire::FetchResponse { responses, ..Default::default() }
    }

    fn produce(&mut self, request: &wire::ProduceRequest) -> wire::ProduceResponse {
        assert_eq!(request.acks, -1);
        self.requests += 1;
        let shows = |defect: Defect, at: u64| self.defect == defect && self.requests == at;
        let is_lost = shows(Defect::LostBatch, FAULTY_REQUEST);
        let fails = shows(Defect::NewLeader, 1) || shows(Defect::Refusal, FAULTY_REQUEST);
        let error_code = code(fails, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let mut partition_responses = Vec::new();

        for data in &request.topic_data[0].partition_data {
            let batch = Batch::parse(data.records.clone().unwrap(), BatchLimits::default()).unwrap();
            let header = batch.header();
            let index = data.index;
            let next = self.sequences.entry((header.producer_id, index)).or_default();
            if header.base_sequence == *next {
                *next += header.record_count;
                let end = self.ends.entry(index).or_default();
                if !is_lost {
                    let stored = batch.stamped_bytes(Offset(end.unsigned_abs()), LeaderEpoch(0));
                    self.batches.insert((index, *end), stored);
                    *end += i64::from(header.record_count);
                }
            }

            partition_responses.push(wire::PartitionProduceResponse {
                index,
                error_code,
                ..Default::default()
            });
        }

        let responses = vec![wire::TopicProduceResponse { partition_responses, ..Default::default() }];
        wire::ProduceResponse { responses, ..Default::default() }
    }
}

fn code(fails: bool, error: ErrorCode) -> ErrorCode {
    if fails { error } else { ErrorCode::NONE }
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    broker: Arc<Mutex<Broker>>,
) -> std::io::Result<()> {
    loop {
        let requests_before = broker.lock().unwrap().requests;
        let mut frame = vec![0_u8; usize::try_from(stream.read_u32().await?).unwrap()];
        stream.read_exact(&mut frame).await?;
        if broker.lock().unwrap().closes_connection_idle_since(requests_before) {
            return Ok(());
        }

        let frame = Bytes::from(frame);
        let wire::RequestHeader { api, version, correlation_id, .. } = wire::decode_header(&frame).unwrap();
        assert!(version <= 7, "the broker does not offer version {version} of {api:?}");
        let response = broker.lock().unwrap().answer(version, wire::decode_request(frame).unwrap());
        stream.write_all(&wire::encode_response(api, version, correlation_id, &response)).await?;
        stream.flush().await?;
    }
}

fn flags(line: &str) -> Kafka {
    let line = format!("tidelog bench kafka {line}");
    let Command::Bench(Bench::Kafka(asked)) = Arguments::try_parse_from(line.split(' ')).unwrap().command
    else {
        panic!("{line}");
    };
    asked
}

/// Starts a broker, and returns its address.
async fn listen(defect: Defect) -> (String, Arc<Mutex<Broker>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let broker = Arc::new(Mutex::new(Broker { defect, port: address.port(), ..Broker::default() }));
    let shared = Arc::clone(&broker);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            tokio::spawn(serve(stream, Arc::clone(&shared)));
        }
    });
    (address.to_string(), broker)
}

/// Runs rounds of 10 requests on each connection. In `line`, `BROKER` stands for the address.
async fn bench(defect: Defect, line: &str) -> (Result<()>, Vec<Round>, Broker) {
    let (address, broker) = listen(defect).await;
    let line = line.replace("BROKER", &address);
    let asked = flags(&format!("--requests 10 --warm-up-seconds 0 --pause-seconds 0 {line}"));
    let clusters = Box::pin(reach(&asked)).await.unwrap();
    let mut rounds = Vec::new();
    let mut current = None;
    let done = Box::pin(run_rounds(&asked, &clusters, &mut rounds, &mut current)).await;
    let seen = std::mem::take(&mut *broker.lock().unwrap());
    (done, rounds, seen)
}

fn one_second(tally: Tally) -> Figures {
    Figures { tally, took: Duration::from_secs(1), cpu: None, server_cpu: None, replicas: 3, timeline: None }
}

const ONE_ROUND: &str = "--servers BROKER --loads single --rounds 1";

#[tokio::test]
async fn clusters_take_turns_with_their_own_settings_and_each_topic_is_deleted() {
    let line = "--servers a=BROKER --servers b=BROKER --loads keyed --rounds 2 --set x=0 --set b:x=1";

    let (done, rounds, broker) = bench(Defect::Healthy, line).await;

    done.and(verdict(&rounds)).unwrap();
    assert_eq!(Vec::from_iter(rounds.iter().map(|round| round.cluster.as_str())), ["a", "b", "b", "a"]);
    for ((round, topic), value) in rounds.iter().zip(&broker.created).zip(["0", "1", "1", "0"]) {
        let Figures { tally, replicas, .. } = round.result.as_ref().unwrap();
        assert_eq!((tally.latencies.len(), tally.records, *replicas), (40, 2_000, 2));
        let expected = wire::CreatableTopicConfig { name: "x".to_owned(), value: Some(value.to_owned()) };
        assert_eq!(topic.configs, [expected]);
    }
    assert_eq!(broker.deleted, Vec::from_iter(broker.created.iter().map(|topic| topic.name.clone())));
}

#[tokio::test]
async fn the_first_request_is_repeated_without_a_duplicate() {
    let (done, rounds, broker) = bench(Defect::NewLeader, ONE_ROUND).await;

    done.and(verdict(&rounds)).unwrap();
    assert_eq!((broker.requests, broker.ends[&0]), (12, 11));
}

/// Regression: `BROKER_NOT_AVAILABLE` for a producer id failed the round. Redpanda sends it when it
/// cannot allocate an id yet.
#[tokio::test]
async fn a_round_waits_for_producer_ids_and_for_the_leaders_of_its_topic() {
    let (done, rounds, broker) = bench(Defect::Starting, ONE_ROUND).await;

    done.and(verdict(&rounds)).unwrap();
    assert_eq!((broker.producers, broker.ends[&0]), (3, 11));
}

#[test]
fn the_properties_with_the_name_of_a_cluster_replace_those_for_all() {
    let asked = flags("--servers a=h:1 --servers b=h:2 --command-config b=own --command-config ./a=all");

    assert_eq!(asked.wrong_name(), None);
    assert_eq!(asked.properties("a"), Some(Path::new("./a=all")));
    assert_eq!(asked.properties("b"), Some(Path::new("own")));
    assert!(flags("--servers a=h:1 --command-config c=file").wrong_name().unwrap().contains("`c`"));
}

#[test]
fn a_request_of_each_load_fits_the_default_limits_of_brokers() {
    /// librdkafka's limit of a request. Apache Kafka and Redpanda accept batches of 1 MiB.
    const BYTES_MAX: usize = 1_000_000;
    for load in flags("--servers h:1").loads {
        let partitions = Vec::from_iter((0..load.partitions).take(load.width));
        let id = ProducerEpoch { id: ProducerId(7), epoch: 0 };

        let bytes = Template::new(7, "t", &partitions, load.records, id).bytes().len();

        assert!(bytes <= BYTES_MAX, "{}: {bytes}", load.name);
    }
}

#[tokio::test]
async fn a_fault_during_the_measurement_fails_the_round_and_its_topic_is_deleted() {
    for (defect, cause) in [
        (Defect::Refusal, "answered Produce with NOT_LEADER_OR_FOLLOWER (6)"),
        (Defect::LostBatch, "partition 0 ends at offset 10, but 11 records were acknowledged"),
        (Defect::Election, "the leader of partition 0 changed"),
        (Defect::ReplicaBehind, "partition 0 has 1 replicas in sync, expected 2"),
    ] {
        let (done, rounds, broker) = bench(defect, ONE_ROUND).await;

        done.unwrap();
        let error = verdict(&rounds).unwrap_err().to_string();
        assert!(error.starts_with("E3451 1 of 1 rounds") && error.contains(cause), "{defect:?}: {error}");
        assert_eq!(broker.deleted.len(), 1, "{defect:?}");
    }
}

#[tokio::test]
async fn the_topic_of_somebody_else_is_neither_written_nor_deleted() {
    let (done, rounds, broker) = bench(Defect::NameTaken, ONE_ROUND).await;

    done.unwrap();
    assert!(rounds[0].failure().unwrap().contains("TOPIC_ALREADY_EXISTS"));
    assert_eq!((broker.requests, broker.deleted.len()), (0, 0));
}

#[tokio::test]
async fn a_topic_that_remains_is_named_and_ends_the_benchmark() {
    let (done, rounds, broker) = bench(Defect::NoDeletion, "--servers BROKER --loads single").await;

    let error = done.unwrap_err().to_string();
    assert!(error.starts_with("E3452") && error.contains(&broker.created[0].name), "{error}");
    assert_eq!(rounds.len(), 1);
}

#[tokio::test]
async fn a_server_of_another_protocol_is_refused_without_waiting_for_its_frame() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let asked = flags(&format!("--servers web={}", listener.local_addr().unwrap()));
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap();
        stream
    };

    let (reached, _open) = tokio::join!(Box::pin(reach(&asked)), server);

    let Err(error) = reached else { panic!("no error") };
    let error = error.to_string();
    assert!(
        error.starts_with("E3450 cluster `web`") && error.contains("a frame of 1213486160 bytes"),
        "{error}"
    );
}

#[test]
fn each_request_of_a_template_is_valid_in_each_version_also_where_the_sequence_wraps() {
    let id = ProducerEpoch { id: ProducerId(7), epoch: 3 };
    for version in 3..=12 {
        let mut template = Template::new(version, "t", &[4, 9], 15, id);
        template.header.base_sequence = i32::MAX - 20;
        for (number, sequence) in [(1, i32::MAX - 20), (2, i32::MAX - 5), (3, 9)] {
            template.advance(number, TimestampMs(i64::from(number)));

            let frame = Bytes::copy_from_slice(&template.bytes()[4..]);
            assert_eq!(wire::decode_header(&frame).unwrap().correlation_id, number);
            let Ok(Request::Produce(request)) = wire::decode_request(frame) else { panic!("{version}") };
            let data = &request.topic_data[0].partition_data;
            assert_eq!((data.len(), data[0].index, data[1].index), (2, 4, 9));
            assert_ne!(data[0].records, data[1].records);

            for one in data {
                let batch = Batch::parse(one.records.clone().unwrap(), BatchLimits::default()).unwrap();
                let header = batch.header();
                assert_eq!((header.producer_id, header.producer_epoch, header.record_count), (7, 3, 15));
                assert_eq!((header.base_sequence, header.max_timestamp), (sequence, i64::from(number)));
            }
        }
    }
}

#[test]
fn a_summary_has_median_range_and_ratio_of_the_rounds_that_succeeded() {
    let asked = flags("--servers a=h:1 --servers b=h:2 --servers c=h:3 --loads single");
    let round = |cluster: &str, rate: Option<u64>| {
        let figures = rate.map(|records| {
            let mut tally = Tally { records, ..Tally::empty() };
            tally.latencies.record_n(100, records).unwrap();
            one_second(tally)
        });
        let result = figures.ok_or(Fault::NoLeader { partition: 0 });
        Round { number: 3, load: asked.loads[0], cluster: cluster.to_owned(), result }
    };

    let a = [Some(800), Some(100), Some(200)].map(|rate| round("a", rate));
    let b = [Some(400), None, Some(300)].map(|rate| round("b", rate));
    let rounds: Vec<Round> = a.into_iter().chain(b).chain([round("c", None)]).collect();

    let measured = Measurements::new(&asked, &rounds);

    let json = serde_json::to_value(&measured).unwrap();
    let column =
        |name: &str| serde_json::json!([0_usize, 1, 2].map(|row| &json["results"][row][name])).to_string();
    for (name, expected) in [
        ("records_per_s", "[200,300,null]"),
        ("min_per_s", "[100,300,null]"),
        ("max_per_s", "[800,400,null]"),
        ("ratio", "[1.0,1.5,null]"),
        ("failed", "[0,1,1]"),
        ("p50_us", "[100,100,null]"),
        ("p99_us", "[100,null,null]"),
    ] {
        assert_eq!(column(name), expected, "{name}");
    }

    let caption = "300 records/s, 1.50 x, replicas: 3, 1 of 3 rounds failed";
    let text = measured.text();
    assert!(text.contains(&format!("\n  b  {:40}  {caption}\n", "█".repeat(15))), "{text}");
    let svg = chart::svg(&measured.title, &measured.loads).unwrap();
    assert!(svg.contains(caption) && svg.contains("c: no figure, 1 of 1 rounds failed"), "{svg}");
    assert_eq!(svg.matches("<rect").count(), 3, "the background and two bars: {svg}");
}

#[test]
fn a_chart_names_an_unfinished_round_and_a_result_that_the_benchmark_has_limited() {
    let asked = flags("--servers a=h:1 --servers b=h:2 --loads single");
    let rounds = [(1, "a", 900), (1, "b", 500), (2, "b", 950)].map(|(number, cluster, cpu_ms)| {
        let cpu = Some(Duration::from_millis(cpu_ms));
        let result = Ok(Figures { cpu, ..one_second(Tally { records: 10, ..Tally::empty() }) });
        Round { number, load: asked.loads[0], cluster: cluster.to_owned(), result }
    });

    let measured = Measurements::new(&asked, &rounds);

    let title = &measured.title;
    assert!(title.contains("rounds: 1 of") && title.ends_with("each, and one unfinished"), "{title}");
    assert!(Measurements::new(&asked, &rounds[..2]).title.ends_with("each"));
    for shown in [measured.text(), chart::svg(title, &measured.loads).unwrap()] {
        assert_eq!(shown.matches("limited by the benchmark").count(), 1, "{shown}");
    }
}

#[test]
fn each_name_of_a_cluster_must_be_unique_and_known() {
    let wrong = |line: &str| flags(line).wrong_name();
    assert_eq!(wrong("--servers h:1,[::1]:2 --servers b=h:1 --set h:1:x=1 --set b:x=2"), None);
    assert!(wrong("--servers h:1 --servers h:1").unwrap().contains("two clusters"));
    assert!(wrong("--servers a=h:1 --set b:x=1").unwrap().contains("`b`"));
    assert!(wrong("--servers a=h:1 --pid c=1").unwrap().contains("`c`"));
    assert_eq!(flags("--servers h:1").loads.len(), 5);
}

#[tokio::test]
async fn a_replay_counts_only_complete_batches_and_starts_again_at_the_end() {
    let line = "--servers BROKER --loads replay-spread --rounds 1";

    let (done, rounds, _) = bench(Defect::Healthy, line).await;

    done.and(verdict(&rounds)).unwrap();
    let tally = &rounds[0].result.as_ref().unwrap().tally;
    // Six fetches read the 11 batches of a partition, and four more read 8 of them again.
    assert_eq!((tally.requests, tally.records), (4 * 10, 4 * 19 * 15));
}

#[tokio::test]
async fn each_follower_gets_each_record_of_a_fixed_rate_and_none_before_it_is_due() {
    let line = "--servers BROKER --loads latency,fan-out,lagging --rounds 1 --rate 4000 --lag-seconds 0";

    let (done, rounds, _) = bench(Defect::Healthy, line).await;

    done.and(verdict(&rounds)).unwrap();
    for (round, records) in rounds.iter().zip([4 * 10, 100 * 10, 4 * 10 * 20]) {
        let Figures { tally, timeline, .. } = round.result.as_ref().unwrap();
        assert_eq!((tally.records, tally.latencies.len()), (records, records), "{}", round.load.name);
        assert!(tally.latencies.min() > 0, "{}", round.load.name);
        assert!(round.load.name == "lagging" || timeline.as_ref().unwrap().lagging_records == 0);
    }
}

#[tokio::test]
async fn a_record_that_no_consumer_gets_fails_the_round() {
    for (defect, load, cause) in [
        (Defect::Gap, "replay-single", "got a batch at offset 2, expected 1"),
        (Defect::Gap, "latency", "expected 1"),
        (Defect::LostBatch, "replay-spread", "ends at offset 150, but 165 records were acknowledged"),
        (Defect::LostBatch, "latency", "but 11 records were acknowledged"),
    ] {
        let line = format!("--servers BROKER --loads {load} --rounds 1 --rate 100");

        let (done, rounds, _) = bench(defect, &line).await;

        done.unwrap();
        let error = verdict(&rounds).unwrap_err().to_string();
        assert!(error.contains(cause), "{defect:?} in {load}: {error}");
    }
}

#[test]
fn a_stall_shows_in_each_record_that_was_due_during_it_and_in_its_second() {
    let asked = flags("--servers h:1 --loads fan-out --rate 100 --warm-up-seconds 1 --seconds 3");
    let Kind::Paced(pace) = asked.loads[0].kind else { panic!("no fixed rate") };
    let schedule = Schedule::new(Instant::now(), asked.loads[0], pace, &asked);
    let at = |ms: u64| schedule.window().start + Duration::from_millis(ms);
    let mut recorder = Recorder::new(schedule.clone());

    // The warm-up and the first second arrive in time. All other records arrive together, 1 s after the end.
    for offset in 0..201 {
        recorder.received(0, offset..offset + 1, schedule.due(0, offset));
    }
    recorder.received(0, 201..401, at(4_000));
    recorder.finish(at(4_000));

    let longest = Vec::from_iter(recorder.timeline.seconds.iter().map(|second| second.received_us));
    assert_eq!(longest, [0, 3_000_000, 2_000_000]);
    assert_eq!(recorder.tally.records, 300);
    assert_eq!(recorder.tally.latencies.count_between(1_000_000, 4_000_000), 200);
    assert!(recorder.timeline.has_backlog);
}

#[test]
fn a_fixed_rate_compares_latencies_and_names_a_backlog_and_the_time_of_the_servers() {
    let asked = flags("--servers a=h:1 --servers b=h:2 --loads latency");
    let rounds = [("a", 200, false), ("b", 50, false), ("b", 100, true)].map(|(cluster, us, has_backlog)| {
        let mut tally = Tally { records: 1_000, requests: 500, ..Tally::empty() };
        tally.latencies.record_n(us, 1_000).unwrap();
        let timeline = Timeline { has_backlog, ..Timeline::default() };
        let server_cpu = Some(Duration::from_millis(30));
        let result = Ok(Figures { server_cpu, timeline: Some(timeline), ..one_second(tally) });
        Round { number: 1, load: asked.loads[0], cluster: cluster.to_owned(), result }
    });

    let measured = Measurements::new(&asked, &rounds);

    let svg = chart::svg(&measured.title, &measured.loads).unwrap();
    assert!(svg.contains("b: 100 us, 0.50 x, p99: 100 us, replicas: 3, backlog in 1 of 2 rounds"), "{svg}");
    assert!(svg.contains("shorter is better"), "{svg}");
    let json = serde_json::to_value(&measured).unwrap();
    assert_eq!(json["results"][1]["server_us_per_record"].to_string(), "30.0");
    assert_eq!(json["results"][1]["server_us_per_request"].to_string(), "60.0");
}

#[tokio::test]
async fn a_round_fails_if_the_broker_closes_an_idle_connection() {
    let line = "--servers BROKER --loads single --rounds 1";
    let with_idle = format!("{line} --idle-connections 2");
    for (defect, line, succeeds) in [
        (Defect::Healthy, with_idle.as_str(), true),
        (Defect::ClosesIdle, line, true),
        (Defect::ClosesIdle, &with_idle, false),
    ] {
        let (_, rounds, _) = bench(defect, line).await;
        assert_eq!(rounds[0].result.is_ok(), succeeds, "{defect:?}, {line}: {:?}", rounds[0].result);
    }
}
