//! For tests: the entries and batches of transactions.

use tidelog_state::command::{Command, Owner};
use tidelog_state::transactions::{Permit, Transaction, TransactionCommand};
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::ids::{GroupId, LogId, ProducerEpoch, ProducerId, RaftIndex, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, TransactionEnd};

pub(crate) const TIME: TimestampMs = TimestampMs(1_000);
/// A coordinator that is another group than the one under test.
pub(crate) const ELSEWHERE: GroupId = GroupId(9);

pub(crate) const fn run(id: i64, epoch: i16) -> ProducerEpoch {
    ProducerEpoch { id: ProducerId(id), epoch }
}

/// The permit for the transaction `number` of a producer in epoch 0.
pub(crate) fn permit(producer: i64, number: u64) -> Permit {
    let id = format!("id-{producer}");
    let producer = run(producer, 0);
    let transaction =
        Transaction { id, producer, coordinator: ELSEWHERE, number, timeout_ms: 60_000, opened: TIME };
    Permit { transaction, follows_abort: false, confirmed_at: RaftIndex::ZERO }
}

/// One record in a transaction.
pub(crate) fn batch(ProducerEpoch { id, epoch }: ProducerEpoch, first_sequence: i32, value: &[u8]) -> Batch {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(builder.push(TIME, None, Some(value), &[]), Ok(PushOutcome::Taken));
    builder.build(Some(ProducerStamp { id, epoch, first_sequence })).unwrap().in_transaction()
}

pub(crate) fn append_value(log: LogId, permit: &Permit, sequence: i32, value: &[u8]) -> Command {
    let batch = batch(permit.transaction.producer, sequence, value).into_bytes();
    Command::AppendInTransaction {
        log,
        append_time: TIME,
        owner: Owner::NODES,
        permit: Box::new(permit.clone()),
        resumes: None,
        batch,
    }
}

pub(crate) fn append(log: LogId, permit: &Permit, sequence: i32) -> Command {
    append_value(log, permit, sequence, b"paid")
}

pub(crate) fn finish(permit: &Permit, end: TransactionEnd) -> Command {
    Command::Transactions(TransactionCommand::Finish(permit.transaction.decision(end, TIME)))
}
