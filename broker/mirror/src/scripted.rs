//! A source in memory for tests, so that they need no Kafka. It can serve answers that were recorded from a
//! real Kafka.
//!
//! The fixture in this file starts a real node that mirrors the source.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::future::BoxFuture;
use tidelog_broker::test_node::TestNode;
use tidelog_broker::{FetchLimits, Isolation, LogFetch, ResponseBudget, Setting};
use tidelog_messages::kafka::{
    self, ApiKey, ApiVersion, Batches, ErrorCode, FetchPartition, FetchRequest, FetchResponse, PartitionData,
    Request, Response,
};
use tidelog_messages::protocol::{
    self, Answer, JobProgress, MirrorAnswer, MirrorJob, MirrorRequest, MirrorSpec,
};
use tidelog_state::channels::NewChannel;
use tidelog_state::channels::settings::Settings;
use tidelog_state::mirrors::{MirrorChange, MirrorMarks, MirroredChannel};
use tidelog_testkit::eventually_async;
use tidelog_wire::batch::{AnyBatch, Batch, BatchHeader, BatchLimits};
use tidelog_wire::ids::{ChannelUuid, LeaderEpoch, LogId, Offset, Partition};
use tokio::sync::watch;

use crate::source::{Link, SourceError, Sources};
use crate::{Mirrors, copier};

/// The name of the mirror and of its source.
pub(crate) const NAME: &str = "old";

/// A file of `testdata/kafka-4.3`.
#[expect(clippy::disallowed_methods, reason = "tests read their data")]
pub(crate) fn testdata(path: &str) -> Bytes {
    std::fs::read(format!("{}/testdata/kafka-4.3/{path}", env!("CARGO_MANIFEST_DIR"))).expect(path).into()
}

/// Kafka's response in the exchange `name`.
pub(crate) fn recorded(name: &str) -> Response {
    let mut bytes = testdata(&format!("exchanges/{name}.bin"));
    let length = usize::try_from(bytes.get_u32()).unwrap();
    let header = kafka::decode_header(&bytes.split_to(length)).unwrap();
    kafka::decode_response(header.api, header.version, bytes.slice(4..)).unwrap().1
}

/// The only partition of a recorded fetch.
pub(crate) fn recorded_fetch(name: &str) -> PartitionData {
    let Response::Fetch(mut response) = recorded(name) else { panic!("{name} is no fetch") };
    response.responses.remove(0).partitions.remove(0)
}

/// A partition of the source.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    pub(crate) leader: i32,
    pub(crate) epoch: i32,
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// By their last offsets.
    pub(crate) batches: BTreeMap<i64, Bytes>,
    /// Fixed answers, by the offset of the fetch and by whether they need a last fetched epoch.
    pub(crate) answers: BTreeMap<(i64, bool), PartitionData>,
    /// The answer to each fetch of committed records, if the log has transactions.
    pub(crate) committed: Option<PartitionData>,
}

impl Log {
    /// Appends one batch.
    pub(crate) fn append(&mut self, values: &[&str]) {
        let batch = Batch::parse(tidelog_broker::test_node::batch_of(values), BatchLimits::CAP).unwrap();
        let bytes = batch.stamped_bytes(Offset(self.end.unsigned_abs()), LeaderEpoch(self.epoch));
        self.end += i64::from(batch.count());
        self.batches.insert(self.end - 1, bytes);
    }

    /// Takes the bounds and batches of a recorded fetch, and gives its very answer to each fetch at `offset`.
    pub(crate) fn replay(&mut self, offset: i64, name: &str) {
        let data = recorded_fetch(name);
        self.start = data.log_start_offset;
        self.end = data.high_watermark;

        let mut rest = data.records.clone().joined();
        while let Ok(Some(batch)) = AnyBatch::take_first(&mut rest, BatchLimits::CAP) {
            let BatchHeader { base_offset, last_offset_delta, leader_epoch, .. } = *batch.header();
            self.epoch = self.epoch.max(leader_epoch);
            self.batches.insert(base_offset + i64::from(last_offset_delta), batch.bytes().clone());
        }
        self.answers.insert((offset, false), data);
    }

    /// As Kafka, it cuts the last batch, unless that is the first one after so many `sent` bytes of the response.
    fn read(&self, broker: i32, asked: &FetchPartition, sent: usize, bytes_max: usize) -> PartitionData {
        let from = asked.fetch_offset;
        let fixed =
            [asked.last_fetched_epoch >= 0, false].map(|with_epoch| self.answers.get(&(from, with_epoch)));
        match fixed.into_iter().flatten().next() {
            _ if broker != self.leader => return failed(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            _ if (0..self.epoch).contains(&asked.current_leader_epoch) => {
                return recorded_fetch("fetch-error-old-epoch");
            }
            Some(fixed) => return fixed.clone(),
            None if from < self.start => return recorded_fetch("fetch-error-below-start"),
            None if from > self.end => return recorded_fetch("fetch-error-beyond-end"),
            None => {}
        }

        let batches: Vec<_> = self.batches.range(from..).map(|(_, batch)| batch.clone()).collect();
        let whole = batches.first().filter(|_| sent == 0).map_or(0, Bytes::len);
        let limit = bytes_max.saturating_sub(sent).min(asked.partition_max_bytes.try_into().unwrap());
        let mut records = Batches(batches).joined();
        records.truncate(limit.max(whole));

        let log_start_offset = self.start;
        let high_watermark = self.end;
        let records = Batches(vec![records]);
        PartitionData {
            log_start_offset,
            high_watermark,
            last_stable_offset: high_watermark,
            records,
            ..failed(ErrorCode::NONE)
        }
    }
}

fn failed(error_code: ErrorCode) -> PartitionData {
    PartitionData { error_code, ..PartitionData::default() }
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) id: ChannelUuid,
    /// The answer to each request for it.
    pub(crate) error: ErrorCode,
    pub(crate) logs: Vec<Log>,
}

/// What the two brokers of the source have, and what they were asked.
#[derive(Debug, Default)]
pub(crate) struct Script {
    pub(crate) cluster_id: String,
    pub(crate) topics: BTreeMap<String, Topic>,
    /// It has neither topic ids, nor epochs in fetches, nor sessions.
    pub(crate) is_old: bool,
    /// The highest version of `Metadata`.
    pub(crate) metadata_version: Option<i16>,
    /// Only the addresses of the brokers work.
    pub(crate) lacks_bootstrap: bool,
    /// What broker 0, the bootstrap server, had when it was cut off from its cluster.
    pub(crate) cut_off: Option<Box<Self>>,
    /// The result of each connection and request.
    pub(crate) outage: Option<SourceError>,
    /// A connection fails at a larger response.
    pub(crate) frame_bytes_max: Option<usize>,
    /// The answer to each request of these APIs.
    pub(crate) fixed: BTreeMap<ApiKey, Response>,
    /// The last request that got such an answer.
    pub(crate) asked: BTreeMap<ApiKey, Request>,
    /// Answers the next fetch.
    pub(crate) next_fetch: Option<FetchResponse>,
    /// Each fetch that a broker has got.
    pub(crate) fetches: Vec<FetchRequest>,
    /// The number of connections that have fetched.
    pub(crate) fetchers: usize,
}

impl Script {
    /// Creates the topic and the partition if they are missing.
    pub(crate) fn log(&mut self, topic: &str, partition: usize) -> &mut Log {
        let id = ChannelUuid(if self.is_old { 0 } else { xxhash_rust::xxh3::xxh3_128(topic.as_bytes()) });
        let new = Topic { id, error: ErrorCode::NONE, logs: Vec::new() };
        let logs = &mut self.topics.entry(topic.to_owned()).or_insert(new).logs;
        logs.resize(logs.len().max(partition + 1), Log::default());
        &mut logs[partition]
    }

    fn view(&self, address: &str) -> &Self {
        self.cut_off.as_deref().filter(|_| address == "broker:0").unwrap_or(self)
    }

    fn find(&self, (name, id, partition): &Key) -> Result<&Log, ErrorCode> {
        let topic = match id.0 {
            0 => self.topics.get(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?,
            _ => self
                .topics
                .values()
                .find(|topic| topic.id == *id)
                .ok_or_else(|| recorded_fetch("recreated-2-by-old-id").error_code)?,
        };
        if topic.error == ErrorCode::NONE {
            Ok(&topic.logs[usize::try_from(*partition).unwrap()])
        } else {
            Err(topic.error)
        }
    }

    fn metadata(&self, request: kafka::MetadataRequest) -> kafka::MetadataResponse {
        let names: Vec<String> = match request.topics {
            Some(topics) => topics.into_iter().filter_map(|topic| topic.name).collect(),
            None => {
                let is_shown =
                    |name: &&String| self.topics[*name].error != ErrorCode::TOPIC_AUTHORIZATION_FAILED;
                self.topics.keys().filter(is_shown).cloned().collect()
            }
        };

        let describe = |name: String| {
            let error_code =
                self.topics.get(&name).map_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, |topic| topic.error);
            let topic = self.topics.get(&name).filter(|_| error_code == ErrorCode::NONE);
            let partitions =
                (0..).zip(topic.into_iter().flat_map(|topic| &topic.logs)).map(|(partition_index, log)| {
                    kafka::MetadataResponsePartition {
                        partition_index,
                        leader_id: log.leader,
                        leader_epoch: log.epoch,
                        ..Default::default()
                    }
                });

            let topic_id = topic.map_or(ChannelUuid(0), |topic| topic.id);
            let partitions = partitions.collect();
            kafka::MetadataResponseTopic {
                error_code,
                name: Some(name),
                topic_id,
                partitions,
                ..Default::default()
            }
        };

        let broker = |node_id| kafka::MetadataResponseBroker {
            node_id,
            host: "broker".to_owned(),
            port: node_id,
            rack: None,
        };

        kafka::MetadataResponse {
            brokers: vec![broker(0), broker(1)],
            cluster_id: Some(self.cluster_id.clone()),
            topics: names.into_iter().map(describe).collect(),
            ..Default::default()
        }
    }

    fn offsets(&self, request: kafka::ListOffsetsRequest) -> kafka::ListOffsetsResponse {
        let topics = request.topics.into_iter().map(|kafka::ListOffsetsTopic { name, partitions }| {
            let partitions = partitions.iter().map(
                |&kafka::ListOffsetsPartition { partition_index, timestamp, .. }| {
                    let log = self.find(&(name.clone(), ChannelUuid(0), partition_index));
                    let offset = log.map_or(-1, |log| match &log.committed {
                        _ if timestamp == -2 => log.start,
                        Some(data) if request.isolation_level == 1 => data.last_stable_offset,
                        Some(_) | None => log.end,
                    });
                    let error_code = log.err().unwrap_or_default();
                    kafka::ListOffsetsPartitionResponse {
                        partition_index,
                        error_code,
                        offset,
                        ..Default::default()
                    }
                },
            );
            kafka::ListOffsetsTopicResponse { partitions: partitions.collect(), name }
        });
        kafka::ListOffsetsResponse { throttle_time_ms: 0, topics: topics.collect() }
    }
}

/// The source. Its clones share the script.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptedSource {
    script: Arc<Mutex<Script>>,
    changed: watch::Sender<()>,
}

impl ScriptedSource {
    /// Reads or changes the script. Waiting fetches then look again.
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Script) -> T) -> T {
        let result = change(&mut self.script.lock().unwrap());
        self.changed.send_replace(());
        result
    }
}

impl Sources for ScriptedSource {
    fn connect<'a>(
        &'a self,
        _: &'a str,
        address: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SourceError>> {
        let Response::ApiVersions(kafka::ApiVersionsResponse { api_keys: mut versions, .. }) =
            recorded("api-versions")
        else {
            panic!("no versions")
        };
        let Script { is_old, metadata_version, lacks_bootstrap, .. } = *self.script.lock().unwrap();
        if lacks_bootstrap && address.is_none() {
            let [name, address, cause] = [NAME, "bootstrap:0", "it is down"].map(str::to_owned);
            return Box::pin(std::future::ready(Err(SourceError::Unreachable { name, address, cause })));
        }

        let metadata = versions.iter_mut().find(|one| one.api_key == ApiKey::Metadata.number()).unwrap();
        metadata.max_version = metadata_version.unwrap_or(metadata.max_version);
        for (api, last) in [(ApiKey::Fetch, 4), (ApiKey::Metadata, 4), (ApiKey::ListOffsets, 1)] {
            let offered = versions.iter_mut().filter(|offered| is_old && offered.api_key == api.number());
            offered.for_each(|offered| offered.max_version = last);
        }

        let source = self.clone();
        let address = address.unwrap_or("broker:0").to_owned();
        let link: Box<dyn Link> = Box::new(ScriptedLink { source, address, versions, session: None });
        Box::pin(std::future::ready(Ok(link)))
    }
}

/// The name of a topic, its id, and a partition.
type Key = (String, ChannelUuid, i32);
/// The partitions of a fetch session in their order, each with the last bounds that it was told.
type Session = Vec<(Key, FetchPartition, Option<(i64, i64)>)>;

struct ScriptedLink {
    source: ScriptedSource,
    address: String,
    versions: Vec<ApiVersion>,
    /// `None` before the first fetch.
    session: Option<Session>,
}

impl ScriptedLink {
    async fn fetch(&mut self, request: &FetchRequest) -> FetchResponse {
        let fixed = {
            let mut script = self.source.script.lock().unwrap();
            script.fetchers += usize::from(self.session.is_none());
            script.fetches.push(request.clone());
            script.next_fetch.take()
        };

        let kept = self.session.get_or_insert_default();
        let mut session = if request.session_epoch > 0 { kept.clone() } else { Session::new() };
        for topic in &request.topics {
            for asked in &topic.partitions {
                let key = (topic.topic.clone(), topic.topic_id, asked.partition);
                match session.iter_mut().find(|member| member.0 == key) {
                    Some(member) => member.1 = asked.clone(),
                    None => session.push((key, asked.clone(), None)),
                }
            }
        }

        for gone in &request.forgotten_topics_data {
            session.retain(|((name, id, partition), ..)| {
                (name, *id) != (&gone.topic, gone.topic_id) || !gone.partitions.contains(partition)
            });
        }

        let mut changed = self.source.changed.subscribe();
        let news = async {
            while fixed.is_none()
                && !self.read(request, &mut session.clone()).1
                && changed.changed().await.is_ok()
            {}
        };

        tokio::time::timeout(Duration::from_millis(request.max_wait_ms.try_into().unwrap()), news)
            .await
            .unwrap_or_default();

        let response = fixed.unwrap_or_else(|| self.read(request, &mut session).0);
        if request.session_epoch < 0 {
            return response;
        }
        self.session = Some(session);
        FetchResponse { session_id: 7, ..response }
    }

    /// The partitions that have changed, and whether one has records or an error. Those move to the end of the session.
    fn read(&self, request: &FetchRequest, session: &mut Session) -> (FetchResponse, bool) {
        let script = self.source.script.lock().unwrap();
        let broker = i32::from(self.address.ends_with('1'));
        let mut response = FetchResponse::default();
        let mut sent = 0;
        let mut served = Vec::new();

        for (key, asked, told) in session.iter_mut() {
            let read = |log: &Log| match &log.committed {
                Some(data) if request.isolation_level == 1 => data.clone(),
                Some(_) | None => log.read(broker, asked, sent, request.max_bytes.try_into().unwrap()),
            };
            let data = PartitionData {
                partition_index: key.2,
                ..script.view(&self.address).find(key).map_or_else(failed, read)
            };
            let size: usize = data.records.0.iter().map(Bytes::len).sum();
            let is_news =
                size > 0 || data.error_code != ErrorCode::NONE || data.diverging_epoch.end_offset >= 0;

            sent += size;
            served.extend(is_news.then(|| key.clone()));
            let bounds = (data.log_start_offset, data.high_watermark);
            if told.replace(bounds) != Some(bounds) || is_news {
                let topic = key.0.clone();
                let topic_id = key.1;
                response.responses.push(kafka::FetchableTopicResponse {
                    topic,
                    topic_id,
                    partitions: vec![data],
                });
            }
        }

        session.sort_by_key(|(key, ..)| served.contains(key));
        (response, !served.is_empty())
    }
}

impl Link for ScriptedLink {
    fn address(&self) -> &str {
        &self.address
    }

    fn versions(&self) -> &[ApiVersion] {
        &self.versions
    }

    /// Both messages pass the codec, so they have only the fields of their version.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other APIs have fixed responses")]
    fn ask(&mut self, version: i16, request: Request) -> BoxFuture<'_, Result<Response, SourceError>> {
        Box::pin(async move {
            let api = request.api();
            let name = NAME.to_owned();
            let address = self.address.clone();
            let frame = kafka::encode_request(version, 0, None, &request).freeze().slice(4..);
            let fixed = self.source.script.lock().unwrap().fixed.get(&api).cloned();
            let response = match kafka::decode_request(frame).unwrap() {
                request if fixed.is_some() => {
                    self.source.script.lock().unwrap().asked.insert(api, request);
                    fixed.unwrap()
                }
                Request::Fetch(request) => Response::Fetch(self.fetch(&request).await),
                Request::Metadata(request) => {
                    Response::Metadata(self.source.with(|script| script.view(&address).metadata(request)))
                }
                Request::ListOffsets(request) => {
                    Response::ListOffsets(self.source.with(|script| script.offsets(request)))
                }
                _ => return Err(SourceError::Unsupported { name, address, api }),
            };

            tokio::task::yield_now().await;
            let frame = kafka::encode_response(api, version, 0, &response).freeze().slice(4..);
            let script = self.source.script.lock().unwrap();
            if script.frame_bytes_max.is_some_and(|max| frame.len() > max) {
                return Err(SourceError::Malformed { name, address, found: "too many bytes".to_owned() });
            }

            script
                .outage
                .clone()
                .map_or_else(|| Ok(kafka::decode_response(api, version, frame).unwrap().1), Err)
        })
    }
}

/// A real node with the mirror [`NAME`]. Of the mirror's tasks, only the copier runs.
pub(crate) struct Fixture {
    pub(crate) source: ScriptedSource,
    pub(crate) mirrors: Arc<Mirrors>,
    _node: TestNode,
}

impl Fixture {
    /// Starts a job of the mirror, or asks for its result.
    pub(crate) async fn job(&self, job: MirrorJob) -> JobProgress {
        let request = protocol::Request::Mirror(Box::new(MirrorRequest::Job { name: NAME.to_owned(), job }));
        let answer = Box::pin(self.mirrors.broker.answer(request)).await.unwrap();
        let Answer::Mirror(answer) = answer else { panic!("{answer:?}") };
        let MirrorAnswer::Job(progress) = *answer else { panic!("{answer:?}") };
        progress
    }

    pub(crate) async fn start(rate: Option<u64>) -> Self {
        let (node, broker) = TestNode::start_with_broker().await;
        let source = ScriptedSource::default();
        source.with(|script| script.cluster_id = "first".to_owned());

        let mirrors = Mirrors::new(broker, node.handle(), Arc::new(source.clone()));
        mirrors.spawn(Box::pin(copier::run(Arc::clone(&mirrors))));
        let spec =
            Box::new(MirrorSpec { topics: vec!["*".to_owned()], groups: Vec::new(), acls: false, rate });
        let fixture = Self { source, mirrors, _node: node };
        fixture
            .change(MirrorChange::Create {
                spec,
                cluster_id: "first".to_owned(),
                paused: false,
                adopted: Vec::new(),
            })
            .await;
        fixture
    }

    /// Repeats the change, because a new cluster needs a moment to adopt the apply version.
    pub(crate) async fn change(&self, change: MirrorChange) {
        let id = self.mirrors.catalogue().mirror(NAME).map_or(0, |mirror| mirror.id);
        eventually_async("the change of the mirror", async || {
            Box::pin(self.mirrors.broker.change_mirror(NAME, id, change.clone())).await.map(drop)
        })
        .await;
    }

    /// Creates a channel with these `values` for each topic of the source that has none.
    pub(crate) async fn add_channels(&self, values: &[(&str, &str)]) {
        let mut settings = Settings::new();
        for (name, value) in values {
            let setting = Setting::named(name).unwrap();
            settings.set(setting, setting.parse(value).unwrap());
        }

        let mut topics = self.source.with(|script| script.topics.clone());
        topics.retain(|name, _| self.mirrors.catalogue().channel(name).is_none());
        let channel = |(name, topic): (String, Topic)| {
            let uuid = ChannelUuid(self.mirrors.effects().random.number().unwrap());
            let partitions = topic.logs.len().try_into().unwrap();
            let new = NewChannel { name, uuid, partitions, replicas: None, segment_bytes: 1 << 24 };
            MirroredChannel { new, topic: topic.id, settings: settings.clone() }
        };

        let names: Vec<_> = topics.keys().cloned().collect();
        self.change(MirrorChange::AddChannels {
            channels: topics.into_iter().map(channel).collect(),
            epoch_base: 1,
        })
        .await;
        self.until("the channels", || {
            names.iter().all(|name| self.mirrors.catalogue().channel(name).is_some())
        })
        .await;
    }

    pub(crate) fn log(&self, topic: &str, partition: usize) -> LogId {
        let generation = self.mirrors.catalogue().channel(topic).unwrap().generation;
        LogId { generation, partition: Partition(partition.try_into().unwrap()) }
    }

    pub(crate) fn marks(&self, log: LogId) -> MirrorMarks {
        self.mirrors.handle.readers().mirror_marks(log).unwrap_or_default()
    }

    /// The log start, the last stable offset and the log end.
    pub(crate) fn bounds(&self, log: LogId) -> Option<[u64; 3]> {
        let reader = self.mirrors.handle.reader(log)?;
        Some([self.mirrors.handle.log_start(log)?, reader.stable_end(), reader.end()].map(Offset::get))
    }

    /// All batches that a client gets.
    pub(crate) async fn read(&self, log: LogId, isolation: Isolation) -> Vec<AnyBatch> {
        let mut offset = self.mirrors.handle.log_start(log).unwrap();
        let mut batches = Vec::new();
        loop {
            let asked = [LogFetch { log, offset, bytes_max: 1 << 20, any_replica: false, isolation }];
            let limits = FetchLimits { bytes_min: 0, bytes_max: 1 << 20, wait: Duration::ZERO };
            let fetched =
                Box::pin(self.mirrors.broker.records().fetch_many(&asked, limits, &mut UnlimitedBudget))
                    .await
                    .remove(0)
                    .unwrap();
            batches.extend(
                fetched.batches.into_iter().map(|bytes| AnyBatch::parse(bytes, BatchLimits::CAP).unwrap()),
            );
            if std::mem::replace(&mut offset, fetched.next_offset) == fetched.next_offset {
                return batches;
            }
        }
    }

    /// Waits for a condition. A failure shows the state of all logs.
    pub(crate) async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let describe = |log| {
            format!(
                "\n{log}: {:?} {:?} {:?}",
                self.bounds(log),
                self.mirrors.copier.progress(log),
                self.marks(log).halt
            )
        };
        let logs = || self.mirrors.handle.readers().logs().into_iter().map(describe).collect::<String>();
        eventually_async(what, async || if holds() { Ok(()) } else { Err(logs()) }).await;
    }
}

struct UnlimitedBudget;

impl ResponseBudget for UnlimitedBudget {
    async fn grow(&mut self, _: usize) {}

    fn shrink(&mut self, _: usize) {}
}
