//! The commands of work queues.

use tidelog_messages::protocol::FailureReport;
use tidelog_wire::ids::{ProducerId, QueueId};

use super::*;
use crate::channels::settings::Settings;
use crate::queues::{
    DeadLetter, Failure, Filter, FilterHistory, Holder, Outbox, Progress, QueueChange, QueueKey,
    QueueOpening, RecordState, ShareChange, Span, UnfinishedRecord,
};

fn change(time: TimestampMs) -> QueueChange {
    let record = |state| {
        Some(UnfinishedRecord {
            state,
            deliveries: 3,
            failures: 2,
            is_suspect: true,
            batch_max: Some(16),
            copy: Some((log(), Offset(7))),
        })
    };

    let dead = DeadLetter {
        deliveries: 5,
        failure: Failure::Released,
        letter: Some((log(), Offset(8))),
        has_copy: true,
    };

    let report = FailureReport { message: "m".to_owned(), exit_code: Some(65), output: "o".to_owned() };
    QueueChange {
        revision: RaftIndex(40),
        progress: Progress {
            mark: (time, Offset(1)),
            wake: TimestampMs(2_000),
            given_up: 4,
            removed: 5,
            removed_at: Some(time),
            accepted: 6,
            discarded: 7,
            filtered: 3,
            goal_sum: 8,
            source_lost_to: Offset(30),
            tenant: Owner(9),
            is_used: true,
            ..Progress::at(Offset(20), time)
        },
        records: vec![
            (Offset(2)..Offset(4), None),
            (Offset(4)..Offset(5), record(RecordState::Locked(Holder::Worker(77)))),
            (Offset(5)..Offset(6), record(RecordState::Waiting(time))),
            (Offset(6)..Offset(7), record(RecordState::Dead(Failure::Expired))),
        ],
        spans: [
            (Offset(0), None),
            (Offset(10), Some(Span { end: Offset(12), lowest: time, last: (time, Offset(11)), count: 2 })),
        ]
        .into(),
        outbox: Some(Outbox {
            target: log(),
            producer: ProducerId(8),
            sequence: 9,
            offsets: vec![Offset(6)],
        }),
        dead_letters: [(Offset(0), None), (Offset(2), Some(dead))].into(),
        reports: [(Offset(6), report)].into(),
        filters: Some(FilterHistory {
            applied: [(Offset(7), Filter::parse("t=a,b")), (Offset(15), None)].into(),
        }),
    }
}

pub(super) fn golden() -> Vec<Golden> {
    let queue = QueueId(6);
    let time = TimestampMs(1_000);
    let key = QueueKey { log: log(), queue };
    let change = change(time);
    let restore = QueueCommand::Restore { key, change: Box::new(change.clone()) };
    let opening = QueueOpening { unseen: Offset(3)..Offset(20), goal_sum: 8 };
    let open =
        QueueCommand::Open { queue, starts: vec![(log(), opening)], replaces: true, time, filter: None };
    let group = |change| Command::Meta(MetaCommand::ChangeShareGroup { name: "mail".to_owned(), change });
    let changes = [("a".to_owned(), None), ("b".to_owned(), Some("c".to_owned()))].into();
    let channel = || "jobs".to_owned();

    vec![
        case!("format-2", "open-queues", Command::Queues(open)),
        case!(
            "format-2",
            "change-queue",
            Command::Queues(QueueCommand::Change { key, change: Box::new(change) })
        ),
        case!("format-2", "restore-queue", Command::Queues(restore)),
        case!("format-2", "delete-queues", Command::Queues(QueueCommand::Delete { keys: vec![key] })),
        case!("format-2", "configure-share-group", group(ShareChange::Configure { changes, only_new: true })),
        case!(
            "format-2",
            "subscribe",
            group(ShareChange::Subscribe { channel: channel(), tenant: Owner(9) })
        ),
        case!(
            "format-2",
            "activate-subscription",
            group(ShareChange::Activate { channel: channel(), queue })
        ),
        case!(
            "format-2",
            "delete-subscriptions",
            group(ShareChange::Delete { queues: vec![queue], with_group: true })
        ),
    ]
}

/// Release 0.1 halts a replica at an entry that it cannot decode, and a new setting is enough for that.
#[test]
fn queues_and_their_settings_wait_for_apply_version_2() {
    let defaults =
        |set, reset| Command::Meta(MetaCommand::ChangeDefaults { prefix: String::new(), set, reset });
    let settings = [(Setting::DeliveryDelay, 1)].into();
    let others = [
        Command::Meta(MetaCommand::CreateChannels {
            channels: Vec::new(),
            settings,
            start: ChannelStart::Continue,
        }),
        defaults([(Setting::RetentionFinished, 1)].into(), Vec::new()),
        defaults(Settings::new(), vec![Setting::DeadLetterGroups]),
    ];

    for command in golden().into_iter().map(|(_, _, command)| command).chain(others) {
        assert_eq!(command.since(), 2, "{command:?}");
    }
    assert_eq!(defaults(Settings::new(), vec![Setting::RemoteDeleteOnDisable]).since(), 1);
}
