//! The requests of a mirror for records and offsets.

use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::{BrokerError, ChannelRef, FetchLimits, Fetched, Isolation, LogFetch, OffsetQuery};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    Batches, EpochEndOffset, ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchTopic,
    FetchableTopicResponse, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsTopicResponse, PartitionData,
};
use tidelog_sim::Unlimited;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset};
use tidelog_wire::records::instead_of_removed;

use super::Listener;
use super::apis::code;
use super::kafka_log::placed;
use crate::contents::{batches_of, fetch_from};
use crate::journal::Seen;
use crate::ledger::foreign_batch;

/// The time that stands for the end of a log. Any other one gets the start.
const LATEST: i64 = -1;

/// What the source knows of a partition before it reads.
enum Asked {
    Read(LogFetch),
    Diverged(EpochEndOffset),
}

const fn isolation(level: i8) -> Isolation {
    if level == 0 { Isolation::Uncommitted } else { Isolation::Committed }
}

const fn signed(offset: Offset) -> i64 {
    offset.0.cast_signed()
}

impl Listener {
    pub(super) async fn fetch(&self, version: i16, request: FetchRequest) -> FetchResponse {
        let (isolation, mut wait_ms) = (isolation(request.isolation_level), request.max_wait_ms);
        let (mut all, mut reads) = (Vec::new(), Vec::new());
        for topic in &request.topics {
            for partition in &topic.partitions {
                let asked = self.resolve(version, topic, partition, isolation).await;
                match &asked {
                    Ok(Asked::Read(read)) => reads.push(*read),
                    Ok(Asked::Diverged(_)) | Err(_) => wait_ms = 0,
                }
                all.push(asked);
            }
        }
        if self.is_kafka() && reads.iter().any(|read| self.cluster.behaviour().log(read.log).doomed.is_some())
        {
            // The real log has other offsets, so it cannot say how long to wait.
            self.cluster.time.pass(200).await;
            wait_ms = 0;
        }
        let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
        let wait = Duration::from_millis(wait_ms.unsigned_abs().into());
        let limits =
            FetchLimits { bytes_min: size(request.min_bytes), bytes_max: size(request.max_bytes), wait };
        let mut results =
            Box::pin(self.broker.records().fetch_many(&reads, limits, &mut Unlimited)).await.into_iter();
        let (mut all, mut responses) = (all.into_iter(), Vec::new());
        for FetchTopic { topic, topic_id, partitions: asked } in request.topics {
            let mut partitions = Vec::new();
            for partition in asked {
                let data = match all.next().unwrap_or(Err(ErrorCode::UNKNOWN_SERVER_ERROR)) {
                    Ok(Asked::Read(read)) => self.data(read, &partition, results.next()).await,
                    Ok(Asked::Diverged(diverging_epoch)) => {
                        Ok(PartitionData { diverging_epoch, ..Default::default() })
                    }
                    Err(error_code) => Err(error_code),
                };
                let data =
                    data.unwrap_or_else(|error_code| PartitionData { error_code, ..Default::default() });
                self.trace(&partition, &data);
                partitions.push(PartitionData { partition_index: partition.partition, ..data });
            }
            responses.push(FetchableTopicResponse { topic, topic_id, partitions });
        }
        FetchResponse { responses, ..FetchResponse::default() }
    }

    fn trace(&self, asked: &FetchPartition, data: &PartitionData) {
        if data.error_code != ErrorCode::NONE || data.diverging_epoch.epoch >= 0 {
            let FetchPartition { partition, fetch_offset, last_fetched_epoch, .. } = asked;
            self.cluster.journal.say(&format_args!(
                "fetch of partition {partition} at {fetch_offset} after epoch {last_fetched_epoch}: {}, {:?}",
                data.error_code, data.diverging_epoch
            ));
        }
    }

    async fn resolve(
        &self,
        version: i16,
        topic: &FetchTopic,
        asked: &FetchPartition,
        isolation: Isolation,
    ) -> Result<Asked, ErrorCode> {
        let channel =
            if version >= 13 { ChannelRef::Uuid(topic.topic_id) } else { ChannelRef::Name(&topic.topic) };
        let log = match self.broker.channels().find_channel(channel, Operation::Read) {
            Err(BrokerError::UnknownChannel { .. }) if version >= 13 => {
                return Err(ErrorCode::UNKNOWN_TOPIC_ID);
            }
            found => found.and_then(|found| found.log(asked.partition)).map_err(code)?,
        };
        self.check_epoch(log, asked.current_leader_epoch)?;
        let offset =
            u64::try_from(asked.fetch_offset).map(Offset).map_err(|_| ErrorCode::OFFSET_OUT_OF_RANGE)?;
        if !self.is_kafka() && asked.last_fetched_epoch >= 0 {
            let parts =
                self.broker.records().divergence(log, offset, LeaderEpoch(asked.last_fetched_epoch)).await;
            if let Some((epoch, end)) = parts.map_err(code)? {
                return Ok(Asked::Diverged(EpochEndOffset { epoch: epoch.get(), end_offset: signed(end) }));
            }
        }
        let bytes_max = usize::try_from(asked.partition_max_bytes).unwrap_or(0);
        Ok(Asked::Read(LogFetch { log, offset, bytes_max, any_replica: false, isolation }))
    }

    fn check_epoch(&self, log: LogId, known: i32) -> Result<(), ErrorCode> {
        match self.epoch(log) {
            Some(own) if (0..own).contains(&known) => Err(ErrorCode::FENCED_LEADER_EPOCH),
            Some(own) if known > own => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn epoch(&self, log: LogId) -> Option<i32> {
        if self.is_kafka() {
            return Some(self.cluster.behaviour().log(log).epoch());
        }
        self.broker.channels().leader_epoch(log).map(LeaderEpoch::get)
    }

    async fn data(
        &self,
        read: LogFetch,
        asked: &FetchPartition,
        result: Option<Result<Fetched, BrokerError>>,
    ) -> Result<PartitionData, ErrorCode> {
        let (result, only_committed) = (
            result.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?.map_err(code),
            read.isolation == Isolation::Committed,
        );
        let mut data = if self.is_kafka() && matches!(result, Ok(_) | Err(ErrorCode::OFFSET_OUT_OF_RANGE)) {
            let bounds =
                result.ok().map(|fetched| (signed(fetched.log_start), signed(fetched.high_watermark)));
            self.follow(read.log, bounds).await?;
            self.cluster.behaviour().log(read.log).fetch(asked, only_committed)?
        } else {
            let Fetched { log_start, last_stable_offset, high_watermark, next_offset, mut batches, .. } =
                result?;
            if only_committed && batches.is_empty() && (log_start..next_offset).contains(&read.offset) {
                batches.push(instead_of_removed(signed(next_offset) - 1));
            }
            PartitionData {
                log_start_offset: signed(log_start),
                last_stable_offset: signed(last_stable_offset),
                high_watermark: signed(high_watermark),
                aborted_transactions: only_committed.then(Vec::new),
                records: Batches(batches),
                ..PartitionData::default()
            }
        };
        self.spoil(read.log, &mut data.records.0);
        Ok(data)
    }

    /// Brings the log of Kafka up to date, unless it has the `bounds` of the real one.
    async fn follow(&self, log: LogId, bounds: Option<(i64, i64)>) -> Result<(), ErrorCode> {
        let (start, end, is_doomed) = {
            let mut behaviour = self.cluster.behaviour();
            let shown = behaviour.log(log);
            (shown.start, shown.end, shown.doomed.is_some())
        };
        if !is_doomed && bounds != Some((start, end)) {
            let fetched = fetch_from(&self.broker, log, end.cast_unsigned(), Isolation::Uncommitted).await;
            let (last, batches) = fetched.map_err(|_| ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
            self.cluster.behaviour().log(log).follow(last.log_start.get(), batches);
        }
        Ok(())
    }

    /// Forges, cuts or damages batches on their way.
    fn spoil(&self, log: LogId, parts: &mut Vec<Bytes>) {
        let mut behaviour = self.cluster.behaviour();
        if let Some((_, base)) = behaviour.forged.filter(|(forged, _)| *forged == log) {
            let forged =
                batches_of(parts).into_iter().filter_map(|batch| match batch.header().base_offset == base {
                    true => placed(&foreign_batch(batch.count())?, base, batch.header().leader_epoch),
                    false => Some(batch),
                });
            *parts = forged.map(|batch| batch.bytes().clone()).collect();
        }
        let may_cut = self.is_kafka() && parts.len() > 1;
        let Some(last) = parts.last_mut() else { return };
        if may_cut && behaviour.fails(3) {
            last.truncate(behaviour.chance.pick(&[1, 11, 12, 17, 60, last.len() - 1]).unwrap_or(1));
            self.cluster.journal.note(Seen::CutBatch, &log);
        } else if std::mem::take(&mut behaviour.damages_once) {
            let mut bytes = last.to_vec();
            bytes.last_mut().into_iter().for_each(|byte| *byte ^= 1);
            *last = bytes.into();
            self.cluster.journal.note(Seen::DamagedBatch, &log);
        }
    }

    pub(super) async fn list_offsets(&self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let mut topics = Vec::new();
        for topic in request.topics {
            let mut partitions = Vec::new();
            for asked in &topic.partitions {
                let found = self.bound(&topic.name, asked, isolation(request.isolation_level)).await;
                partitions.push(ListOffsetsPartitionResponse {
                    partition_index: asked.partition_index,
                    error_code: found.err().unwrap_or(ErrorCode::NONE),
                    offset: found.unwrap_or(-1),
                    ..Default::default()
                });
            }
            topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
        }
        ListOffsetsResponse { topics, ..Default::default() }
    }

    async fn bound(
        &self,
        topic: &str,
        asked: &ListOffsetsPartition,
        isolation: Isolation,
    ) -> Result<i64, ErrorCode> {
        let log = self.broker.channels().find_log(
            ChannelRef::Name(topic),
            asked.partition_index,
            Operation::Describe,
        );
        let log = log.map_err(code)?;
        self.check_epoch(log, asked.current_leader_epoch)?;
        let query = if asked.timestamp == LATEST { OffsetQuery::Latest } else { OffsetQuery::Earliest };
        let found = self.broker.records().list_offsets(&[(log, query)], isolation).await.pop();
        let found = found.unwrap_or(Ok(None)).map_err(code)?.map_or(-1, |(offset, _)| signed(offset));
        if !self.is_kafka() {
            return Ok(found);
        }
        self.follow(log, None).await?;
        let mut behaviour = self.cluster.behaviour();
        let shown = behaviour.log(log);
        Ok(match (asked.timestamp, isolation) {
            (LATEST, Isolation::Uncommitted) => shown.end,
            (LATEST, Isolation::Committed) => shown.stable(),
            _ => shown.start,
        })
    }
}
