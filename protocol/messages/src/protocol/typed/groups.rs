//! Requests about consumer groups, share groups and transactions.

use bytes::Bytes;
use tidelog_wire::ids::{GroupId, LogId, Offset, QueueId};

use super::TypedRequest;
use crate::protocol::{
    Answer, ConsumerGroupInfo, ConsumerGroupSummary, ConsumerRequest, DeadLetterAction, DeadLetterInfo,
    LetterGaps, OpenRecords, OpenSelection, QueueAnswer, QueueInfo, QueueRequest, QueueStart, QueueStep,
    Request, Reservation, SettleResult, ShareGroupInfo, ShareGroupSummary, TakeRequest, TakeResult,
    TransactionAnswer, TransactionInfo, TransactionRequest, TransactionSummary,
};

/// The consumer groups that one raft group stores.
pub fn consumer_groups(stored_by: GroupId) -> TypedRequest<Vec<ConsumerGroupSummary>> {
    let request = Request::Consumers(ConsumerRequest::List { stored_by });
    TypedRequest::new(request, content!(Answer::ConsumerGroups(all) => all))
}

/// One consumer group, if it exists.
pub fn consumer_group(name: &str) -> TypedRequest<Option<ConsumerGroupInfo>> {
    let request = Request::Consumers(ConsumerRequest::Describe { name: name.to_owned() });
    TypedRequest::new(request, content!(Answer::ConsumerGroup(found) => found.map(|found| *found)))
}

/// Deletes those of these consumer groups that have no members. The answer has those that no longer exist.
pub fn delete_empty_consumer_groups(
    stored_by: GroupId,
    names: Vec<String>,
) -> TypedRequest<Vec<ConsumerGroupSummary>> {
    let request = Request::Consumers(ConsumerRequest::DeleteEmpty { stored_by, names });
    TypedRequest::new(request, content!(Answer::ConsumerGroups(gone) => gone))
}

/// All share groups.
pub fn share_groups() -> TypedRequest<Vec<ShareGroupSummary>> {
    let request = Request::Queues(QueueRequest::List);
    TypedRequest::new(request, content!(Answer::Queues(QueueAnswer::Listed(all)) => all))
}

/// One share group, if it exists.
pub fn share_group(group: &str) -> TypedRequest<Option<ShareGroupInfo>> {
    let request = Request::Queues(QueueRequest::Describe { group: group.to_owned() });
    TypedRequest::new(
        request,
        content!(Answer::Queues(QueueAnswer::Described(found)) => found.map(|found| *found)),
    )
}

/// Takes records for a worker of another node. The answer has their batches, because it has no payload between nodes.
pub fn forwarded_take(take: TakeRequest) -> TypedRequest<(TakeResult, Vec<Vec<u8>>)> {
    let request = Request::Queues(QueueRequest::Take(take));
    TypedRequest::new(
        request,
        content!(Answer::Queues(QueueAnswer::TakenWithBatches(taken, batches)) => (taken, batches)),
    )
}

/// Up to `count` dead letters of a queue, from the offset `from` on. Only an empty list shows the end.
pub fn dead_letters(
    group: &str,
    log: LogId,
    from: Offset,
    count: u32,
    with_reports: bool,
) -> TypedRequest<Vec<DeadLetterInfo>> {
    let request = Request::Queues(QueueRequest::DeadLetters {
        group: group.to_owned(),
        log,
        from,
        count,
        with_reports,
    });
    TypedRequest::new(request, content!(Answer::Queues(QueueAnswer::DeadLetters(found)) => found))
}

/// Retries or discards the dead letters with these offsets.
pub fn settle_dead_letters(
    group: &str,
    log: LogId,
    offsets: Vec<Offset>,
    action: DeadLetterAction,
) -> TypedRequest<SettleResult> {
    let request = Request::Queues(QueueRequest::Settle { group: group.to_owned(), log, offsets, action });
    TypedRequest::new(request, content!(Answer::Queues(QueueAnswer::Settled(settled)) => settled))
}

/// The batches of the first of these letters in a log of a dead-letter channel.
pub fn read_letters(
    log: LogId,
    offsets: Vec<Offset>,
    with_records: bool,
) -> TypedRequest<Vec<Option<Vec<u8>>>> {
    let request = Request::Queues(QueueRequest::ReadLetters { log, offsets, with_records });
    TypedRequest::new(request, content!(Answer::Queues(QueueAnswer::Letters(letters)) => letters))
}

/// The gaps in a log of a dead-letter channel, and whether each of these letters exists.
pub fn check_letters(
    log: LogId,
    known: Option<LetterGaps>,
    offsets: Vec<Offset>,
) -> TypedRequest<(LetterGaps, Vec<bool>)> {
    let request = Request::Queues(QueueRequest::CheckLetters { log, known, offsets });
    TypedRequest::new(
        request,
        content!(Answer::Queues(QueueAnswer::CheckedLetters(gaps, exist)) => (gaps, exist)),
    )
}

/// Tells a node of a reservation. The answer is whether the member is clear on that node.
pub fn reserve_member(reservation: Reservation) -> TypedRequest<bool> {
    let request = Request::Queues(QueueRequest::Reserve(reservation));
    TypedRequest::new(request, content!(Answer::Queues(QueueAnswer::Reserved(is_clear)) => is_clear))
}

/// Replaces a queue by the `encoded` one of a checkpoint. The answer is `false`, and nothing changes, if a worker or an
/// operator has used the queue.
pub fn restore_queue(group: &str, log: LogId, encoded: Bytes) -> TypedRequest<bool> {
    let request = Request::Queues(QueueRequest::Restore { group: group.to_owned(), log });
    TypedRequest::new(request, content!(Answer::Queues(QueueAnswer::Restored(is_replaced)) => is_replaced))
        .with_payload(encoded)
}

/// Points the dead letters of a queue to the `copies` of deleted logs. The answer is how many records still depend on a
/// letter in a deleted log.
pub fn relink_letters(group: &str, log: LogId, copies: Vec<(LogId, (LogId, Offset))>) -> TypedRequest<u64> {
    let request = Request::Queues(QueueRequest::Relink { group: group.to_owned(), log, copies });
    TypedRequest::new(request, content!(Answer::Queues(QueueAnswer::Relinked(left)) => left))
}

/// A page of the transactional ids of one coordinator.
pub fn transactions(
    coordinator: GroupId,
    with_idle: bool,
    after: Option<String>,
) -> TypedRequest<Vec<TransactionSummary>> {
    let request = Request::Transactions(TransactionRequest::List { coordinator, with_idle, after });
    TypedRequest::new(request, content!(Answer::Transactions(TransactionAnswer::Listed(page)) => page))
}

/// One transactional id, if it exists.
pub fn transaction(id: &str) -> TypedRequest<Option<TransactionInfo>> {
    let request = Request::Transactions(TransactionRequest::Describe { id: id.to_owned() });
    TypedRequest::new(
        request,
        content!(Answer::Transactions(TransactionAnswer::Described(found)) => found.map(|found| *found)),
    )
}

/// A page of the open transactions in the logs of one raft group.
pub fn open_records(
    group: GroupId,
    selection: OpenSelection,
    after: Option<(LogId, Offset)>,
) -> TypedRequest<Vec<OpenRecords>> {
    let request = Request::Transactions(TransactionRequest::Open { group, selection, after });
    TypedRequest::new(request, content!(Answer::Transactions(TransactionAnswer::Open(page)) => page))
}

/// The oldest open transaction of each partition that the answering node leads.
pub fn held_partitions() -> TypedRequest<Vec<OpenRecords>> {
    let request = Request::Transactions(TransactionRequest::Held);
    TypedRequest::new(request, content!(Answer::Transactions(TransactionAnswer::Open(held)) => held))
}

/// The states of the `logs` of a queue, from the leader of the raft group that stores them.
pub fn queue_states(queue: QueueId, stored_by: GroupId, logs: Vec<LogId>) -> TypedRequest<Vec<QueueInfo>> {
    let request = QueueRequest::Manage { queue, stored_by, step: QueueStep::Describe(logs) };
    TypedRequest::new(
        Request::Queues(request),
        content!(Answer::Queues(QueueAnswer::States(states)) => states),
    )
}

/// Opens the queue in the logs of a raft group, at these starts.
pub fn open_queue(queue: QueueId, stored_by: GroupId, starts: Vec<(LogId, QueueStart)>) -> TypedRequest<()> {
    super::done(Request::Queues(QueueRequest::Manage { queue, stored_by, step: QueueStep::Open(starts) }))
}

/// Checks that [`reset_queue`] is possible, and changes nothing.
pub fn check_queue_reset(
    queue: QueueId,
    stored_by: GroupId,
    starts: Vec<(LogId, Offset)>,
) -> TypedRequest<()> {
    super::done(Request::Queues(QueueRequest::Manage {
        queue,
        stored_by,
        step: QueueStep::CheckReset(starts),
    }))
}

/// Moves the queue in the logs of a raft group to these offsets.
pub fn reset_queue(queue: QueueId, stored_by: GroupId, starts: Vec<(LogId, Offset)>) -> TypedRequest<()> {
    super::done(Request::Queues(QueueRequest::Manage { queue, stored_by, step: QueueStep::Reset(starts) }))
}

/// As [`reset_queue`], for the offsets that a mirror has copied. It leaves out the logs that no longer take those.
pub fn copy_queue_starts(
    queue: QueueId,
    stored_by: GroupId,
    starts: Vec<(LogId, Offset)>,
) -> TypedRequest<()> {
    super::done(Request::Queues(QueueRequest::Manage { queue, stored_by, step: QueueStep::Copy(starts) }))
}

/// Appends a batch of dead letters. The answer is its base offset, and whether the log had it already.
pub fn write_letters(
    log: LogId,
    frees_space: bool,
    exceeds_limit: bool,
    batch: Bytes,
) -> TypedRequest<(Offset, bool)> {
    let request = Request::Queues(QueueRequest::WriteLetters { log, frees_space, exceeds_limit });
    TypedRequest::new(
        request,
        content!(Answer::Produced { base_offset, duplicate, .. } => (base_offset, duplicate)),
    )
    .with_payload(batch)
}
