//! Dead letters: their reports, their copies, and what operators do with them.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_messages::protocol::FailureReport;
use tidelog_state::command::Command;
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::Outcome;
use tidelog_state::queues::{
    Failure, Outbox, QueueChange, QueueCommand, QueueKey, RecordState, UnfinishedRecord,
};
use tidelog_wire::ids::TimestampMs;

use super::*;
use DeadLetterAction::{Discard, Retry};

impl Jobs {
    /// Takes these records, and rejects them.
    pub(super) async fn reject(&self, first: u64, last: u64) {
        let count = usize::try_from(last - first + 1).unwrap();
        assert_eq!(self.take(&worker(1), count).await.len(), count);
        self.acknowledge(&worker(1), first, last, Reject).await.unwrap();
    }

    /// Puts the queue back to the moment at which the target had the first letter, and the leader did not know that yet.
    async fn forget_first_letter(&self) {
        let handle = self.node.handle();
        let mut stored = self.stored();
        let state = RecordState::Dead(Failure::Rejected);
        let dead = UnfinishedRecord {
            state,
            deliveries: 1,
            failures: 1,
            is_suspect: false,
            batch_max: None,
            copy: None,
        };
        stored.set(Offset(0), Some(dead));

        let outbox = Some(Outbox { sequence: 0, offsets: vec![Offset(0)], ..stored.outbox.take().unwrap() });
        let revision = stored.revision;
        let dead_letters = [(Offset(0), None)].into();
        let change = Box::new(QueueChange { revision, outbox, dead_letters, ..stored.into_change() });
        let queue = handle.catalogue().share_groups().of_channel("jobs").next().unwrap();
        let command = QueueCommand::Change { key: QueueKey { log: self.log, queue }, change };
        let outcome = handle.submit(GROUP, Command::Queues(command), TIMEOUT).await;
        assert!(matches!(outcome, Ok(Outcome::QueuesChanged { .. })), "{outcome:?}");
    }

    async fn take_records(&self) -> Vec<Record> {
        let queues = self.broker.queues();
        let limits = TakeLimits { records_max: 9, bytes_max: 1 << 20, wait: PROMPT, asks_in_turn: false };
        let taken = queues
            .take(NAME, &worker(2), &[self.log], limits, queues.pending(), &mut CountingBudget::default())
            .await;
        records(taken.unwrap().logs.remove(0).1.unwrap().batches)
    }
}

#[tokio::test]
async fn a_letter_has_the_report_of_its_worker_also_after_a_failover() {
    let mut jobs = Jobs::start(&[LETTERS]).await;
    jobs.append_plain(1).await;
    jobs.take(&worker(1), 1).await;

    let report = FailureReport {
        message: "exit: 65".to_owned(),
        exit_code: Some(65),
        output: "no such user".to_owned(),
    };
    let reject = vec![Acknowledgement { first: Offset(0), last: Offset(0), kind: Reject }];
    jobs.broker.queues().acknowledge(NAME, &worker(1), jobs.log, reject, Some(report.clone())).await.unwrap();

    jobs.fail_over();
    let letters = create(&jobs.broker, "letters", &[]).await;
    jobs.until(|info| info.dead_letters == 1).await;
    assert_eq!(jobs.letters(letters).await[0].1["__dlq.errors.exit.code"], "65");
    let listed = jobs.broker.queues().dead_letters(NAME, jobs.log, Offset(0), 9, true).await.unwrap();
    assert_eq!((listed[0].letter, &listed[0].report), (Some((letters, Offset(0))), &Some(report)));
}

/// Regression: the queue took such a report for an encrypted one, and the letter said that the node had no key.
#[tokio::test]
async fn a_report_whose_message_is_the_marker_of_encrypted_reports_is_kept() {
    let jobs = Jobs::start(&[LETTERS]).await;
    create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(1).await;
    jobs.take(&worker(1), 1).await;

    let report = FailureReport {
        message: "\0encrypted".to_owned(),
        exit_code: None,
        output: "no such user".to_owned(),
    };
    let reject = vec![Acknowledgement { first: Offset(0), last: Offset(0), kind: Reject }];
    jobs.broker.queues().acknowledge(NAME, &worker(1), jobs.log, reject, Some(report)).await.unwrap();

    jobs.until(|info| info.dead_letters == 1).await;
    let listed = jobs.broker.queues().dead_letters(NAME, jobs.log, Offset(0), 9, true).await.unwrap();
    assert_eq!(listed[0].report.as_ref().unwrap().output, "no such user");
}

#[tokio::test]
async fn each_dead_letter_is_retried_or_discarded_once() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(3).await;
    jobs.reject(0, 2).await;
    jobs.until(|info| info.dead_letters == 3).await;
    assert_eq!(jobs.settle(&[0], Discard).await.done, [Offset(0)]);
    assert_eq!(jobs.settle(&[0, 1], Retry).await.done, [Offset(1)]);
    assert_eq!(jobs.take(&worker(2), 9).await, [(1, 1)]);

    jobs.acknowledge(&worker(2), 1, 1, Accept).await.unwrap();
    assert_eq!(jobs.settle(&[0, 1], Retry).await, SettleResult::default());
    let info = jobs.until(|_| true).await;
    assert_eq!((info.discarded, info.accepted, info.dead_letters), (1, 1, 1));
}

/// Regression: the letter of a large job lacked the value, `retention.finished` removed the only copy, and a retry needed the
/// original.
#[tokio::test]
async fn a_large_job_is_retried_from_its_letter_after_its_log_has_lost_it() {
    let jobs =
        Jobs::with(LIMITS, &[("retention.finished", "true"), ("max.message.bytes", "6000000")], &[LETTERS])
            .await;
    create(&jobs.broker, "letters", &[]).await;

    let mut builder = BatchBuilder::new(
        Codec::None,
        BuilderLimits { batch_bytes_max: 6_000_000, ..BuilderLimits::default() },
    );
    let value = vec![7; 5_000_000];
    assert_eq!(
        builder.push(TimestampMs(17), Some(b"key"), Some(&value), &[(b"trace", Some(b"1"))]),
        Ok(PushOutcome::Taken)
    );

    jobs.broker.records().produce(jobs.log, builder.build(None).unwrap().into_bytes()).await.unwrap();
    let original = jobs.take_records().await;
    for _ in 0..2 {
        jobs.acknowledge(&worker(2), 0, 0, Reject).await.unwrap();
        jobs.until(|info| info.dead_letters == 1).await;
        jobs.broker.channels().trim(jobs.log, Offset(1)).await.unwrap();
        assert_eq!(jobs.settle(&[0], Retry).await.done, [Offset(0)]);
        assert!(jobs.take_records().await == original);
    }
}

#[tokio::test]
async fn a_retry_leaves_out_a_job_whose_record_and_letter_are_gone() {
    let jobs = Jobs::start(&[LETTERS, COPIES]).await;
    let letters = create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(2).await;
    jobs.reject(0, 1).await;
    jobs.until(|info| info.dead_letters == 2).await;
    jobs.broker.channels().trim(jobs.log, Offset(2)).await.unwrap();
    jobs.broker.channels().trim(letters, Offset(1)).await.unwrap();
    assert_eq!(jobs.settle(&[0, 1], Retry).await.done, [Offset(1)]);
    assert_eq!(jobs.until(|_| true).await.removed, 1);
}

#[tokio::test]
async fn a_record_whose_letter_cannot_be_written_can_be_retried() {
    let jobs = Jobs::start(&[LETTERS]).await;
    jobs.append_plain(1).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.trouble.is_some()).await;
    assert_eq!(jobs.settle(&[0], Retry).await.done, [Offset(0)]);
    assert_eq!(jobs.take(&worker(2), 9).await, [(0, 1)]);
    jobs.until(|info| info.trouble.is_none()).await;
}

/// Regression: a late accept of a dead letter was confirmed, and a retry then delivered the record again.
#[tokio::test]
async fn a_dead_letter_cannot_be_accepted() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(1).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.dead_letters == 1).await;
    assert!(is_lost(&jobs.acknowledge(&worker(1), 0, 0, Accept).await));
    jobs.acknowledge(&worker(1), 0, 0, Reject).await.expect("a repetition");
}

/// Regression: no reset can reach a record below the log start, so it dropped the retried job without a count.
#[tokio::test]
async fn a_reset_waits_for_a_retried_record_that_only_its_letter_has() {
    let jobs = Jobs::start(&[LETTERS, COPIES]).await;
    create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(1).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.dead_letters == 1).await;
    jobs.broker.channels().trim(jobs.log, Offset(1)).await.unwrap();
    jobs.settle(&[0], Retry).await;

    let queue = jobs.node.handle().catalogue().share_groups().of_channel("jobs").next().unwrap();
    let reset =
        QueueRequest::Manage { queue, stored_by: GROUP, step: QueueStep::Reset(vec![(jobs.log, Offset(0))]) };
    assert!(jobs.broker.queues().answer(reset, Bytes::new()).await.is_err());
    assert_eq!(jobs.take(&worker(2), 9).await, [(0, 1)]);
}

/// Regression: a reset forgot dead letters and retried records, in order to deliver them again from the log. But compaction
/// had removed them there, and the queue took their offsets for old gaps.
#[tokio::test]
async fn a_reset_waits_for_given_up_records_that_compaction_may_remove() {
    let jobs = Jobs::start(&[LETTERS, COPIES]).await;
    create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(2).await;
    jobs.reject(0, 1).await;
    jobs.until(|info| info.dead_letters == 2).await;

    let handle = jobs.node.handle();
    let goal = CompactionGoal { keys: Offset(1), tombstones: Offset::ZERO };
    let compact = Command::Log { log: jobs.log, command: LogCommand::Compact { goal } };
    handle.submit(GROUP, compact, TIMEOUT).await.unwrap();

    let queue = handle.catalogue().share_groups().of_channel("jobs").next().unwrap();
    let reset = || {
        let step = QueueStep::Reset(vec![(jobs.log, Offset(0))]);
        jobs.broker.queues().answer(QueueRequest::Manage { queue, stored_by: GROUP, step }, Bytes::new())
    };

    assert!(reset().await.unwrap_err().to_string().contains("dead letters below offset 1"));
    assert_eq!(jobs.settle(&[0], Retry).await.done, [Offset(0)]);
    assert!(reset().await.unwrap_err().to_string().contains("retried records"));
    assert_eq!(jobs.take(&worker(2), 9).await, [(0, 1)]);
    jobs.acknowledge(&worker(2), 0, 0, Accept).await.unwrap();
    reset().await.expect("the log has the record of the other dead letter");
}

/// Regression: without a dead-letter channel, a rejected job counted as discarded once its log had lost it. The notice about
/// dead letters ended, and neither an event nor a finding said why.
#[tokio::test]
async fn a_dead_letter_that_ends_with_its_record_counts_as_removed() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(2).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.dead_letters == 1).await;
    assert_eq!(jobs.take(&worker(1), 1).await, [(1, 1)]);

    // The first job dies before the trim, and the second one after it.
    jobs.broker.channels().trim(jobs.log, Offset(2)).await.unwrap();
    jobs.acknowledge(&worker(1), 1, 1, Reject).await.unwrap();
    let info = jobs.until(|info| info.given_up == 2 && info.dead_letters == 0).await;
    assert_eq!((info.removed, info.discarded, info.removed_at.is_some()), (2, 0, true));
}

/// Regression: the timer looked only at the oldest dead letter. If that had a letter, an idle queue never counted a later one.
#[tokio::test]
async fn an_idle_queue_counts_a_lost_dead_letter_behind_one_that_has_a_letter() {
    let mut jobs = Jobs::start(&[LETTERS, COPIES]).await;
    create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(2).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.dead_letters == 1).await;
    jobs.configure(&[(LETTERS.0, "")]).await.unwrap();
    jobs.reject(1, 1).await;
    jobs.until(|info| info.dead_letters == 2).await;

    jobs.fail_over();
    jobs.broker.channels().trim(jobs.log, Offset(2)).await.unwrap();
    assert_eq!(jobs.until(|info| info.dead_letters == 1).await.removed, 1);
}

/// Regression: a leader repeated a letter after the log had lost its record. The queue noted that this repetition had no copy, and
/// a retry called the job gone, although the stored letter had all of it.
#[tokio::test]
async fn a_job_is_retried_from_its_stored_letter_although_the_repetition_had_no_copy() {
    let jobs = Jobs::start(&[LETTERS, COPIES]).await;
    let letters = create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(1).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.dead_letters == 1).await;
    jobs.broker.channels().trim(jobs.log, Offset(1)).await.unwrap();

    jobs.forget_first_letter().await;
    jobs.until(|info| info.given_up == 2).await;
    assert_eq!(jobs.letters(letters).await.len(), 1);
    assert_eq!(jobs.settle(&[0], Retry).await.done, [Offset(0)]);
    assert_eq!(jobs.take(&worker(2), 9).await, [(0, 1)]);
}

/// Regression: a group copied no records, and its log lost a dead job. That counted as removed only at a retry.
#[tokio::test]
async fn a_dead_letter_without_a_copy_counts_as_removed_with_its_record() {
    let jobs = Jobs::start(&[LETTERS]).await;
    create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(1).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.dead_letters == 1).await;
    jobs.broker.channels().trim(jobs.log, Offset(1)).await.unwrap();
    let info = jobs.until(|info| info.dead_letters == 0).await;
    assert_eq!((info.removed, info.removed_at.is_some()), (1, true));
}
