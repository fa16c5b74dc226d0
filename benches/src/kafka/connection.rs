//! A small Kafka client: one TCP connection, used by one thread.
//!
//! Requests are collected until [`Connection::flush`], so several small ones share a system call. A
//! record batch is written from where it is. The client may send further requests before it
//! receives an answer; answers arrive in the order of the requests.

use std::io::{BufReader, BufWriter, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use tidelog_messages::kafka::{
    ApiKey, ErrorCode, FetchPartition, FetchRequest, FetchTopic, InitProducerIdRequest, PartitionData,
    PartitionProduceData, ProduceRequest, Request, Response, TopicProduceData, decode_response,
    encode_request_parts, frame_bytes,
};
use tidelog_wire::batch::{Batch, ProducerStamp};
use tidelog_wire::ids::ProducerId;

/// Versions that widespread clients use: without topic ids, and without compact lengths.
const PRODUCE_VERSION: i16 = 7;
pub(super) const FETCH_VERSION: i16 = 11;
const INIT_VERSION: i16 = 1;
const ANSWER_BYTES_MAX: usize = 64 << 20;
const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Connection {
    read: BufReader<TcpStream>,
    write: BufWriter<TcpStream>,
    requests: i32,
}

impl Connection {
    pub(super) fn open(address: SocketAddr) -> Result<Self> {
        let opened = TcpStream::connect(address).and_then(|stream| {
            stream.set_nodelay(true)?;
            Ok((stream.try_clone()?, stream))
        });
        let (read, write) = opened.context(format!("connect to {address}"))?;
        let read = BufReader::with_capacity(BUFFER_BYTES, read);
        Ok(Self { read, write: BufWriter::with_capacity(BUFFER_BYTES, write), requests: 0 })
    }

    /// Returns a new producer, whose first batch has the sequence number 0.
    pub(super) fn init_producer(&mut self) -> Result<ProducerStamp> {
        self.put(INIT_VERSION, &Request::InitProducerId(InitProducerIdRequest::default()))?;
        self.flush()?;
        let Response::InitProducerId(answer) = self.answer(ApiKey::InitProducerId, INIT_VERSION)? else {
            bail!("the answer is not one to InitProducerId");
        };
        check(answer.error_code, "get a producer id")?;
        let id = ProducerId(answer.producer_id);
        Ok(ProducerStamp { id, epoch: answer.producer_epoch, first_sequence: 0 })
    }

    /// Collects a request to append `batch`. The node acknowledges it once it is durable.
    pub(super) fn put_batch(&mut self, topic: &str, index: i32, batch: Batch) -> Result<()> {
        let partition_data = vec![PartitionProduceData { index, records: Some(batch.into_bytes()) }];
        let data = TopicProduceData { name: topic.to_owned(), partition_data, ..TopicProduceData::default() };
        let request =
            ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: vec![data], ..Default::default() };
        self.put(PRODUCE_VERSION, &Request::Produce(request))
    }

    /// Waits for the answer to the next batch, and checks that the batch is durable.
    pub(super) fn acknowledged(&mut self) -> Result<()> {
        let Response::Produce(answer) = self.answer(ApiKey::Produce, PRODUCE_VERSION)? else {
            bail!("the answer is not one to Produce");
        };
        let partitions = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
        partitions.map(|partition| partition.error_code).try_for_each(|code| check(code, "append a batch"))
    }

    /// Sends a request for the batches of a partition.
    pub(super) fn send_fetch(&mut self, topic: &str, from: FetchPartition) -> Result<()> {
        self.put(FETCH_VERSION, &fetch(topic, from))?;
        self.flush()
    }

    /// Waits for the answer to a fetch.
    pub(super) fn fetched(&mut self) -> Result<PartitionData> {
        let Response::Fetch(mut answer) = self.answer(ApiKey::Fetch, FETCH_VERSION)? else {
            bail!("the answer is not one to Fetch");
        };
        let partition = answer.responses.pop().and_then(|mut topic| topic.partitions.pop());
        let partition = partition.context("the answer to a fetch names no partition")?;
        check(partition.error_code, "fetch")?;
        Ok(partition)
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        self.write.flush().context("send a request")
    }

    /// Whether a part of the next answer has arrived and was read already.
    pub(super) fn has_more(&self) -> bool {
        !self.read.buffer().is_empty()
    }

    fn put(&mut self, version: i16, request: &Request) -> Result<()> {
        self.requests = self.requests.wrapping_add(1);
        let parts = encode_request_parts(version, self.requests, Some("bench"), request);
        parts.iter().try_for_each(|part| self.write.write_all(part)).context("send a request")
    }

    fn answer(&mut self, api: ApiKey, version: i16) -> Result<Response> {
        let mut prefix = [0; 4];
        self.read.read_exact(&mut prefix).context("receive an answer")?;
        let length = frame_bytes(prefix, ANSWER_BYTES_MAX).context("receive an answer")?;
        let mut frame = Vec::with_capacity(length);
        let rest = u64::try_from(length).unwrap_or(u64::MAX);
        (&mut self.read).take(rest).read_to_end(&mut frame).context("receive an answer")?;
        let (_, response) = decode_response(api, version, Bytes::from(frame)).context("decode an answer")?;
        Ok(response)
    }
}

/// A request for the batches of a partition. It waits half a second for records.
pub(super) fn fetch(topic: &str, from: FetchPartition) -> Request {
    let topics =
        vec![FetchTopic { topic: topic.to_owned(), partitions: vec![from], ..FetchTopic::default() }];
    Request::Fetch(FetchRequest { max_wait_ms: 500, min_bytes: 1, topics, ..FetchRequest::default() })
}

fn check(code: ErrorCode, action: &str) -> Result<()> {
    ensure!(code == ErrorCode::NONE, "{action}: the node answered {code:?}");
    Ok(())
}
