//! A transactional producer with one connection.

use super::*;

/// The versions of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Versions {
    pub(super) produce: i16,
    /// Of `EndTxn` and `TxnOffsetCommit`.
    pub(super) end: i16,
}

pub(super) const OLD: Versions = Versions { produce: 9, end: 3 };
pub(crate) const NEW: Versions = Versions { produce: 12, end: 5 };

pub(crate) struct Producer {
    pub(super) client: Client,
    pub(super) versions: Versions,
    pub(super) id: &'static str,
    pub(super) run: (i64, i16),
}

/// The node that coordinates a transactional id.
pub(super) async fn coordinator(asked: SocketAddr, id: &str) -> Option<SocketAddr> {
    let request = FindCoordinatorRequest { key: id.to_owned(), key_type: 1, ..Default::default() };
    let found = ask!(Client::connect(asked).await, 2, FindCoordinator, request);
    format!("{}:{}", found.host, found.port).parse().ok().filter(|_| found.error_code == GOOD)
}

pub(super) fn init_request(id: &str, transaction_timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest {
        transactional_id: Some(id.to_owned()),
        transaction_timeout_ms,
        ..Default::default()
    }
}

impl Producer {
    /// Begins a run. The connection is to the coordinator.
    pub(crate) async fn start(asked: SocketAddr, id: &'static str, versions: Versions) -> Self {
        Self::start_with_timeout(asked, id, versions, 600_000).await
    }

    pub(super) async fn start_with_timeout(
        asked: SocketAddr,
        id: &'static str,
        versions: Versions,
        ms: i32,
    ) -> Self {
        eventually_async("a producer id", || async {
            let mut client = Client::connect(coordinator(asked, id).await?).await;
            let begun = ask!(client, 4, InitProducerId, init_request(id, ms));
            let run = (begun.producer_id, begun.producer_epoch);
            (begun.error_code == GOOD).then_some(Self { client, versions, id, run })
        })
        .await
    }

    /// The same run on another connection.
    pub(super) async fn at(&self, address: SocketAddr) -> Self {
        Self { client: Client::connect(address).await, ..*self }
    }

    pub(super) async fn add(&mut self, partitions: &[i32]) -> Vec<ErrorCode> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.to_owned(),
            v3_and_below_producer_id: self.run.0,
            v3_and_below_producer_epoch: self.run.1,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: TOPIC.to_owned(),
                partitions: partitions.to_vec(),
            }],
        };
        let added = ask!(self.client, 3, AddPartitionsToTxn, request).results_by_topic_v3_and_below.remove(0);
        added.results_by_partition.iter().map(|result| result.partition_error_code).collect()
    }

    pub(super) async fn add_group(&mut self) -> ErrorCode {
        let transactional_id = self.id.to_owned();
        let group_id = GROUP.to_owned();
        let (producer_id, producer_epoch) = self.run;
        let request = AddOffsetsToTxnRequest { transactional_id, producer_id, producer_epoch, group_id };
        ask!(self.client, 3, AddOffsetsToTxn, request).error_code
    }

    /// A plain batch with one record, whose value and time are `number`.
    pub(super) fn batch(&self, first_sequence: i32, number: u32) -> Batch {
        let stamp = ProducerStamp { id: ProducerId(self.run.0), epoch: self.run.1, first_sequence };
        Batch::parse(stamped(number..number + 1, Some(stamp)), BatchLimits::CAP).unwrap()
    }

    pub(super) async fn send_batch(&mut self, partition: i32, batch: Batch) -> ErrorCode {
        let transactional_id = Some(self.id.to_owned());
        let request = ProduceRequest { transactional_id, ..produce(partition, batch.into_bytes(), -1) };
        produced(self.client.ask(self.versions.produce, Request::Produce(request)).await).error_code
    }

    /// Sends a record of the transaction once.
    pub(super) async fn send(&mut self, partition: i32, sequence: i32, number: u32) -> ErrorCode {
        self.send_batch(partition, self.batch(sequence, number).in_transaction()).await
    }

    /// Writes a record as a client does: adds its partition if the protocol needs that, and retries.
    pub(crate) async fn write(&mut self, partition: i32, sequence: i32, number: u32) {
        if self.versions.produce < NEW.produce {
            assert_eq!(self.add(&[partition]).await, [GOOD]);
        }

        let code = eventually_async("an answer that is no retry", async || {
            Some(self.send(partition, sequence, number).await)
                .filter(|code| *code != ErrorCode::NOT_ENOUGH_REPLICAS)
        })
        .await;
        assert_eq!(code, GOOD);
    }

    /// Stages an offset of partition 0, as the `member` with this generation.
    pub(super) async fn stage_as(
        &mut self,
        committed_offset: i64,
        member: &str,
        generation_id: i32,
    ) -> ErrorCode {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: self.id.to_owned(),
            group_id: GROUP.to_owned(),
            producer_id: self.run.0,
            producer_epoch: self.run.1,
            generation_id_or_member_epoch: generation_id,
            member_id: member.to_owned(),
            group_instance_id: None,
            topics: vec![TxnOffsetCommitRequestTopic { name: TOPIC.to_owned(), partitions }],
        };
        eventually_async("a coordinator", async || {
            let staged = ask!(self.client, self.versions.end, TxnOffsetCommit, request.clone());
            Some(staged.topics[0].partitions[0].error_code)
                .filter(|code| *code != ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
        })
        .await
    }

    /// As `stage_as`, for a consumer that is no member of the group.
    pub(super) async fn stage(&mut self, committed_offset: i64) -> ErrorCode {
        self.stage_as(committed_offset, "", -1).await
    }

    /// Ends the transaction, and continues with the epoch in the answer.
    pub(crate) async fn end(&mut self, committed: bool) -> ErrorCode {
        let transactional_id = self.id.to_owned();
        let (producer_id, producer_epoch) = self.run;
        let request = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        let ended = ask!(self.client, self.versions.end, EndTxn, request);
        if ended.producer_id >= 0 {
            self.run = (ended.producer_id, ended.producer_epoch);
        }
        ended.error_code
    }
}
