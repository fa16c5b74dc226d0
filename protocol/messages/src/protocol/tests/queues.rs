//! One message of each kind about work queues.

use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Offset, Partition, QueueId, TimestampMs};

use super::frames;
use crate::protocol::*;

const LOG: LogId = LogId { generation: Generation(3), partition: Partition(1) };

fn report() -> FailureReport {
    FailureReport { message: "m".to_owned(), exit_code: Some(65), output: "o".to_owned() }
}

const GAPS: LetterGaps = LetterGaps { log_start: Offset(7), end: Offset(8), reached: Some(9) };

pub(super) fn requests() -> Vec<Request> {
    let group = || "mail".to_owned();
    let channel = || "jobs".to_owned();
    let starts = || vec![(LOG, Offset(7))];
    let kinds = [
        AcknowledgeType::Accept,
        AcknowledgeType::Release { delay_ms: Some(5) },
        AcknowledgeType::Reject,
        AcknowledgeType::Renew,
        AcknowledgeType::Return,
    ];

    let ranges = kinds.map(|kind| Acknowledgement { first: Offset(7), last: Offset(8), kind }).into();
    let records = Acknowledgements { log: LOG, holder: 77, ranges };
    let manage = |step| QueueRequest::Manage { queue: QueueId(6), stored_by: GroupId(2), step };
    let all = [
        QueueRequest::Configure {
            group: group(),
            set: vec![("a".into(), "b".into())],
            reset: vec!["c".into()],
            only_new: true,
        },
        QueueRequest::Subscribe { group: group(), channel: channel(), starts: starts(), tenant: Some(9) },
        QueueRequest::Take(TakeRequest {
            group: group(),
            generation: Generation(3),
            records_max: 10,
            bytes_max: 20,
            wait_ms: 30,
            acknowledgements: vec![records.clone()],
        }),
        QueueRequest::Acknowledge { group: group(), records, report: Some(report()) },
        QueueRequest::List,
        QueueRequest::Describe { group: group() },
        QueueRequest::Reset { group: group(), starts: starts() },
        QueueRequest::Settle {
            group: group(),
            log: LOG,
            offsets: vec![Offset(7)],
            action: DeadLetterAction::Discard,
        },
        QueueRequest::Delete { group: group(), channel: Some(channel()) },
        manage(QueueStep::Open(vec![
            (LOG, QueueStart::Position(OffsetSpec::Latest)),
            (LOG, QueueStart::Offset(Offset(7))),
        ])),
        manage(QueueStep::Reset(starts())),
        manage(QueueStep::Describe(vec![LOG])),
        QueueRequest::DeadLetters { group: group(), log: LOG, from: Offset(7), count: 8, with_reports: true },
        QueueRequest::Restore { group: group(), log: LOG },
        QueueRequest::WriteLetters { log: LOG, frees_space: true, exceeds_limit: false },
        QueueRequest::ReadLetters { log: LOG, offsets: vec![Offset(7)], with_records: true },
        QueueRequest::Reserve(Reservation {
            group: group(),
            member: "m".to_owned(),
            node: NodeId(2),
            ticket: 9,
            is_over: true,
        }),
        QueueRequest::Relink { group: group(), log: LOG, copies: vec![(LOG, (LOG, Offset(7)))] },
        QueueRequest::CheckLetters { log: LOG, known: Some(GAPS), offsets: vec![Offset(7)] },
    ];
    let usage = [UsageRequest::Queues, UsageRequest::NodeQueues { with_ages: true }];
    all.map(Request::Queues).into_iter().chain(usage.map(Request::Usage)).collect()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let acquired = vec![AcquiredRange { first: Offset(7), last: Offset(8), deliveries: 2 }];
    let taken = TakeResult {
        holder: 77,
        lock_ms: 30,
        has_work: false,
        jobs_max: Some(4),
        is_acknowledged: true,
        logs: vec![TakenLog { log: LOG, bytes: 0, acquired }],
    };

    let queue = QueueInfo {
        log: LOG,
        start: Offset(7),
        ready: 1,
        locked: 2,
        waiting: 3,
        delayed: 4,
        dead: 5,
        dead_letters: 10,
        accepted: 11,
        given_up: 6,
        discarded: 12,
        skipped: 14,
        unclaimed: Some(Offset(15)),
        removed_at: Some(TimestampMs(13)),
        removed: 7,
        oldest: Some(TimestampMs(8)),
        delivered_at: TimestampMs(9),
        due: None,
        trouble: Some("why".to_owned()),
        letter_channels: vec![Generation(4)],
    };

    let channels = vec!["jobs".to_owned()];
    let summary = ShareGroupSummary { name: "mail".to_owned(), channels: channels.clone() };
    let info = ShareGroupInfo {
        channels,
        settings: Vec::new(),
        members: Vec::new(),
        queues: Vec::new(),
        unknown: vec![LOG],
    };

    let all = [
        QueueAnswer::Taken(taken),
        QueueAnswer::Listed(vec![summary]),
        QueueAnswer::Described(Some(Box::new(info))),
        QueueAnswer::Settled(SettleResult { done: vec![Offset(7)], gone: vec![Offset(8)] }),
        QueueAnswer::States(vec![queue]),
        QueueAnswer::DeadLetters(vec![dead_letter()]),
        QueueAnswer::Restored(true),
        QueueAnswer::Letters(vec![None, Some(vec![1, 2])]),
        QueueAnswer::Reserved(true),
        QueueAnswer::Relinked(5),
        QueueAnswer::CheckedLetters(GAPS, vec![true, false]),
    ];

    let errors = [ErrorCode::LockLost, ErrorCode::NotSubscribed]
        .map(|code| Err(ErrorReply::new(code, &ErrorText::plain(""), Retry::Never)));
    all.into_iter().map(Answer::Queues).chain(usage().map(Answer::Usage)).map(Ok).chain(errors).collect()
}

fn dead_letter() -> DeadLetterInfo {
    let letter = Some((LOG, Offset(8)));
    let written_at = Some(TimestampMs(9));
    DeadLetterInfo {
        offset: Offset(7),
        deliveries: 5,
        reason: "why".to_owned(),
        letter,
        written_at,
        report: Some(report()),
    }
}

fn usage() -> [UsageAnswer; 2] {
    let stuck = |cause| StuckQueues { cause, partitions: vec![Partition(1)], reason: "why".to_owned() };
    let totals = QueueTotals {
        partitions: 1,
        ready: 2,
        locked: 3,
        waiting: 4,
        delayed: 5,
        dead: 6,
        dead_letters: 12,
        holding_retention: 14,
        given_up: 7,
        skipped: 15,
        unclaimed: Some((Partition(1), Offset(16))),
        removed_at: Some(TimestampMs(13)),
        removed: 8,
        oldest_seconds: Some(9),
        idle_seconds: 10,
        stalled_seconds: Some(11),
        stuck: StuckCause::ALL.map(stuck).into(),
    };

    let subscription = SubscriptionUsage {
        group: "mail".to_owned(),
        channel: "jobs".to_owned(),
        totals: Some(totals.clone()),
        stuck: vec![stuck(StuckCause::Full)],
    };

    [
        UsageAnswer::Queues(QueueUsage { subscriptions: vec![subscription], complete: true }),
        UsageAnswer::NodeQueues(vec![(QueueId(4), totals)]),
    ]
}

#[test]
fn version_2_bytes_of_queues_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-queues.bin").as_slice());
}

/// A repetition would say that the records were no dead letters.
#[test]
fn a_retry_is_not_repeated() {
    let retry = QueueRequest::Settle {
        group: "mail".to_owned(),
        log: LOG,
        offsets: vec![Offset(7)],
        action: DeadLetterAction::Retry,
    };
    assert!(!Request::Queues(retry).is_repeatable());
}

#[test]
fn a_report_keeps_the_start_of_its_message_and_the_end_of_its_output() {
    let long = format!("<{}>", "ä".repeat(999));
    let short = FailureReport { message: long.clone(), exit_code: None, output: long }.shortened();
    assert!(short.message.starts_with('<') && short.output.ends_with('>'));
    assert_eq!((short.message.len(), short.output.len()), (255, 1_023));
}
