//! Retries, reads and compaction of encrypted records.

use tidelog_broker::{
    BrokerError, ChannelAppend, ChannelRef, Isolation, NewRecord, NoBudget, PartitionBatch, Protocol,
    TransactionContext, TransactionSession,
};
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_messages::protocol::{ErrorCode, FetchRequest, Request};
use tidelog_sim::keys::MARKER;
use tidelog_state::logs::LogCommand;
use tidelog_wire::batch::{AnyBatch, Batch, BatchLimits, ProducerStamp, StoredBatch};
use tidelog_wire::keys::KeyId;
use tidelog_wire::records::{Records, TransactionEnd};

use super::*;

/// A marked record for each key. The key is also its time.
fn with_keys(keys: &[u8], producer: Option<ProducerStamp>) -> Batch {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for key in keys {
        assert_eq!(
            batch.push(TimestampMs((*key).into()), Some(&[*key]), Some(MARKER), &[]),
            Ok(PushOutcome::Taken)
        );
    }
    batch.build(producer).unwrap()
}

impl Cluster {
    fn broker_that_leads(&self, group: GroupId) -> Arc<tidelog_broker::Broker> {
        self.broker(usize::try_from(self.node(0).leader(group).unwrap().0).unwrap())
    }

    async fn produce_keys(&self, group: GroupId, log: LogId, keys: &[u8]) {
        let broker = self.broker_that_leads(group);
        let batch = with_keys(keys, None).into_bytes();
        broker.records().append(&Request::Produce { log }, batch).await.await.unwrap();
    }

    /// The offsets of the records in one fetch from node 2.
    async fn fetch_offsets(&self, log: LogId, offset: u64) -> Result<Vec<u64>, BrokerError> {
        let offset = Offset(offset);
        let broker = self.broker(2);
        let request = FetchRequest {
            log,
            offset,
            max_bytes: 1 << 20,
            min_bytes: 1,
            max_wait_ms: 0,
            any_replica: true,
            isolation: Isolation::Committed,
        };

        broker.records().catch_up(log).await?;
        let batches = broker.records().fetch(&request, &mut NoBudget).await?.batches;
        let records = |bytes| Records::of(AnyBatch::parse(bytes, BatchLimits::CAP).unwrap()).unwrap();
        Ok(batches.into_iter().flat_map(records).map(|record| record.unwrap().offset.get()).collect())
    }

    /// Ends the segment at `base`, and sets the goal behind it.
    async fn compact_segment(&self, group: GroupId, log: LogId, base: u64, end: u64) -> CompactionGoal {
        let goal = CompactionGoal { keys: Offset(end), tombstones: Offset::ZERO };
        let ending = Command::Log { log, command: LogCommand::EndSegment { base: Offset(base) } };
        self.done(group, ending, |outcome| *outcome == Outcome::SegmentEnded).await;
        // A replica compacts only after two checkpoints.
        for key in 100..104 {
            self.produce_keys(group, log, &[key]).await;
            let compact = Command::Log { log, command: LogCommand::Compact { goal } };
            self.done(group, compact, |outcome| *outcome == Outcome::CompactionGoalSet(goal)).await;
            self.pause(Duration::from_secs(10)).await;
        }
        goal
    }

    /// Enables encryption in round 0, and rotates the keys in round 1.
    async fn enable_or_rotate(&self, round: u8) {
        if round == 0 { self.enable_keys().await } else { self.rotate_keys(round).await }
    }
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(1).with_keys().with_ordered_messages();
    cluster.settings.archived_beyond = None;
    cluster
}

#[test]
fn a_retry_after_an_abort_is_recognized_across_enable_and_rotate() {
    cluster().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        let broker = cluster.broker_that_leads(group);
        let session = TransactionSession::default();
        let id = "payments";
        let protocol = Protocol::Old;
        let pipeline = broker.records().pipeline();
        let coordinator = || {
            Ok::<_, BrokerError>(
                cluster.broker(usize::try_from(broker.transactions().coordinator_of(id)?.0).unwrap()),
            )
        };
        let run = cluster.retried(async || coordinator()?.transactions().init(id, 600_000, None).await).await;
        let send = async |first_sequence, key| {
            let stamp = ProducerStamp { id: run.id, epoch: run.epoch, first_sequence };
            let records = with_keys(&[key], Some(stamp)).in_transaction().into_bytes();
            let batch = PartitionBatch::new(ChannelRef::Name("orders"), 0, records);
            loop {
                let produced =
                    pipeline.produce(Some(TransactionContext { id, protocol }), vec![batch.clone()], TIMEOUT);
                match produced.await.await.remove(0).result.unwrap() {
                    Err(BrokerError::Transaction(tidelog_broker::TransactionRefusal::FollowsAbort)) => {}
                    result => break result.map(|acknowledged| acknowledged.duplicate),
                }
            }
        };

        for (sequence, round) in [(0, None), (1, Some(0)), (2, Some(1))] {
            cluster
                .retried(async || coordinator()?.transactions().add_logs(&session, id, run, &[log]).await)
                .await;
            assert_eq!(send(sequence, 1).await, Ok(false));
            if let Some(round) = round {
                cluster.enable_or_rotate(round).await;
                assert_eq!(send(sequence, 1).await, Ok(true), "round {round}");
                assert!(matches!(send(sequence, 2).await, Err(BrokerError::OutOfOrderSequence { .. })));
            }

            coordinator()
                .unwrap()
                .transactions()
                .end(&session, id, run, TransactionEnd::Aborted, protocol)
                .await
                .unwrap();
        }
    });
}

#[test]
fn an_idempotency_key_holds_across_enable_and_rotate() {
    cluster().play(async |cluster| {
        cluster.begin().await;
        let append = async |key: u8, value: &[u8]| {
            let records = &[NewRecord { value: Some(value.into()), ..NewRecord::default() }];
            let append = ChannelAppend {
                channel: "orders",
                generation: None,
                idempotency_key: Some(&[key]),
                expected_end: None,
                records,
            };
            cluster
                .broker(2)
                .append_records(append)
                .await
                .map(|done| done.duplicate)
                .map_err(|error| error.code)
        };
        for round in [0, 1] {
            assert_eq!(append(round, b"paid").await, Ok(false));
            cluster.enable_or_rotate(round).await;
            assert_eq!(append(round, b"paid").await, Ok(true), "round {round}");
            assert_eq!(append(round, b"sent").await, Err(ErrorCode::KeyReused));
        }
    });
}

#[test]
fn compaction_writes_the_same_ciphertext_on_all_replicas_with_a_new_salt() {
    cluster().play(async |cluster| {
        let (group, log) = cluster.begin_encrypted().await;
        cluster.produce_keys(group, log, &[1, 2, 3]).await;
        cluster.produce_keys(group, log, &[2]).await;
        assert_eq!(cluster.fetch_offsets(log, 3).await, Ok(vec![3, 4, 5, 6]));

        let stored = |number| {
            let bytes =
                cluster.node(number).reader(log).unwrap().read(Offset(3), 1).unwrap().batches.remove(0);
            StoredBatch::parse(bytes, BatchLimits::CAP).unwrap()
        };
        let before = stored(2);
        cluster.rotate_keys(1).await;
        cluster.compact_segment(group, log, 3, 7).await;
        cluster.wait("all replicas compact", |_| (0..NODES).all(|number| stored(number).count() == 2)).await;
        assert_eq!([stored(0), stored(1)], [stored(2), stored(2)]);
        assert!(stored(2).key_id() == before.key_id() && stored(2).salt() != before.salt());
        assert_eq!(cluster.fetch_offsets(log, 3).await.unwrap()[..3], [3, 5, 6]);
        assert_eq!(cluster.marked(), [""; 0]);
    });
}

#[test]
fn an_unknown_key_and_a_wrong_tag_stop_readers_and_compaction_and_are_no_damage() {
    for unknown in [None, Some(KeyId(7))] {
        cluster().play(async |cluster| {
            let (group, log) = cluster.begin_encrypted().await;
            cluster.produce_keys(group, log, &[1]).await;
            let key = unknown.or(cluster.node(0).catalogue().current_key(log.generation)).unwrap();
            let bad =
                StoredBatch::encrypt_with(with_keys(&[50], None).as_ref(), key, &[0; 24], |_, _| [0; 16]);
            let append = Command::Append { log, append_time: TimestampMs(1), batch: bad.into_bytes() };
            cluster.done(group, append, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
            cluster.produce_keys(group, log, &[1]).await;

            let goal = cluster.compact_segment(group, log, 3, 6).await;
            let error = match unknown {
                Some(key) => BrokerError::UnknownKey { log, offset: Offset(4), key },
                None => BrokerError::WrongTag { log, offset: Offset(4), key },
            };
            assert_eq!(cluster.fetch_offsets(log, 3).await, Ok(vec![3]));
            assert_eq!(cluster.fetch_offsets(log, 4).await, Err(error.clone()));
            assert_eq!(
                cluster.broker(2).records().record_at_time(log, true, TimestampMs(50)).await,
                Err(error)
            );

            let reader = cluster.node(2).reader(log).unwrap();
            assert!(reader.damage().is_empty() && !reader.compacted().has_reached(goal));
        });
    }
}

#[test]
fn records_that_only_the_archive_has_are_read_and_found_by_time() {
    cluster().with_archive().play(async |cluster| {
        let (group, log) = cluster.begin_encrypted().await;
        cluster.produce_keys(group, log, &[10, 20, 30]).await;
        assert_eq!(cluster.fetch_offsets(log, 3).await, Ok(vec![3, 4, 5]));
        cluster.rotate_keys(1).await;
        cluster.leave_to_archive(log).await;
        assert_eq!(cluster.fetch_offsets(log, 3).await, Ok(vec![3, 4, 5]));
        let found = cluster.broker(2).records().record_at_time(log, true, TimestampMs(15)).await;
        assert_eq!(found, Ok(Some((Offset(4), TimestampMs(20)))));
    });
}

/// The batch of a new producer with these keys, as the leader of `group` answers it: whether it is a duplicate.
async fn first_batch(
    cluster: &Cluster,
    group: GroupId,
    log: LogId,
    keys: &[u8],
) -> Result<bool, BrokerError> {
    let stamp = ProducerStamp { id: tidelog_wire::ids::ProducerId(7), epoch: 0, first_sequence: 0 };
    let broker = cluster.broker_that_leads(group);
    let batch = with_keys(keys, Some(stamp)).into_bytes();
    Ok(broker.records().append(&Request::Produce { log }, batch).await.await?.duplicate)
}

/// Waits until the leader of `group` has no record of `log` on its disk.
async fn leave_only_to_archive(cluster: &Cluster, group: GroupId, log: LogId) {
    cluster.leave_to_archive(log).await;
    let leader = cluster.node(cluster.node(0).leader(group).unwrap().0);
    let is_empty = |_: &Cluster| leader.reader(log).is_some_and(|reader| reader.start() == reader.end());
    cluster.wait("the leader has no record", is_empty).await;
}

#[test]
fn a_retry_is_compared_with_the_encrypted_records_that_compaction_has_left() {
    cluster().play(async |cluster| {
        let (group, log) = cluster.begin_encrypted().await;
        let send = async |keys: &[u8]| first_batch(cluster, group, log, keys).await;
        let other_at = |offset| Err(BrokerError::OtherRecords { log, offset: Offset(offset) });
        assert_eq!(send(&[1, 2, 3]).await, Ok(false));
        cluster.produce_keys(group, log, &[1, 3]).await;
        cluster.rotate_keys(1).await;
        assert_eq!(send(&[1, 2, 3]).await, Ok(true));
        assert_eq!(send(&[9, 2, 3]).await, other_at(3));

        let goal = cluster.compact_segment(group, log, 3, 8).await;
        let has_compacted = |number| cluster.node(number).reader(log).unwrap().compacted().has_reached(goal);
        cluster.wait("all replicas compact", |_| (0..NODES).all(has_compacted)).await;
        assert_eq!(send(&[1, 2, 3]).await, Ok(true));
        assert_eq!(send(&[9, 2, 9]).await, Ok(true));
        assert_eq!(send(&[1, 9, 3]).await, other_at(4));
    });
}

#[test]
fn a_retry_is_compared_with_records_that_only_the_archive_has() {
    cluster().with_archive().play(async |cluster| {
        let (group, log) = cluster.begin_encrypted().await;
        assert_eq!(first_batch(cluster, group, log, &[1, 2]).await, Ok(false));
        leave_only_to_archive(cluster, group, log).await;
        cluster.store.as_ref().unwrap().calm_down();
        assert_eq!(first_batch(cluster, group, log, &[1, 2]).await, Ok(true));
        let refused = BrokerError::OtherRecords { log, offset: Offset(4) };
        assert_eq!(first_batch(cluster, group, log, &[1, 9]).await, Err(refused));
    });
}

#[test]
fn a_retry_whose_original_cannot_be_read_is_neither_acknowledged_nor_refused_for_good() {
    cluster().with_archive().play(async |cluster| {
        let (group, log) = cluster.begin_encrypted().await;
        assert_eq!(first_batch(cluster, group, log, &[1, 2]).await, Ok(false));
        leave_only_to_archive(cluster, group, log).await;
        cluster.store.as_ref().unwrap().fall_silent();
        let error = first_batch(cluster, group, log, &[1, 2]).await.unwrap_err();
        assert!(matches!(error, BrokerError::RetryUnverified { .. }), "{error}");
        assert_eq!(error.reply().retry, tidelog_messages::protocol::Retry::MayHaveCommitted);
    });
}

#[test]
fn these_scenarios_catch_their_defects() {
    assert_caught(Defect::AckOtherRecords, a_retry_is_compared_with_records_that_only_the_archive_has);
    assert_caught(
        Defect::RetryHashesCiphertext,
        a_retry_after_an_abort_is_recognized_across_enable_and_rotate,
    );
    for defect in [Defect::CompactionKeepsSalt, Defect::CompactionWritesPlain] {
        assert_caught(defect, compaction_writes_the_same_ciphertext_on_all_replicas_with_a_new_salt);
    }
}
