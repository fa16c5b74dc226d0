//! Notes of nodes, and commands with a cause.

use tidelog_messages::protocol::{AffectedChannel, AffectedPartitions, EventKind};

use super::*;
use crate::audit::AuditCommand;
use crate::cluster::events::{Cause, Note, Sender, Topic, listed, one_line, quoted};
use crate::command::meta::Proposer;

pub(super) fn cause() -> Cause {
    let actor = Some("user:ann".to_owned());
    let reason = Some("why".to_owned());
    Cause { node: NodeId(2), time: TimestampMs(1000), actor, reason, address: None }
}

pub(super) fn golden() -> Vec<Golden> {
    let sender = Sender { node: NodeId(2), incarnation: Incarnation(0x1122), boot_epoch: BootEpoch(7) };
    let channel = AffectedChannel { name: "flights".to_owned(), partition_count: 2, partitions: vec![0, 7] };
    let affected = AffectedPartitions { channel_count: 1, partition_count: 2, channels: vec![channel] };
    let notes = [
        (Topic::Event { kind: EventKind::Leader, actor: Some("user:ann".to_owned()) }, "a"),
        (Topic::Loss { key: "key".to_owned(), affected }, "b"),
        (Topic::DrillFailed { log: log(), records: Offset(5)..Offset(8) }, "c"),
        (Topic::Verified { log: log(), failed: TimestampMs(900) }, "d"),
    ];

    let notes = notes.map(|(topic, text)| Note::new(TimestampMs(1000), topic, text)).into();
    vec![
        case!("record-notes", Command::Meta(MetaCommand::Record { sender, first: 3, notes })),
        case!("acknowledge-loss", Command::Meta(MetaCommand::AcknowledgeLoss { number: 4 })),
        case!("audited", Command::Meta(MetaCommand::DrainNode { node: NodeId(1) }.caused_by(cause()))),
    ]
}

pub(super) fn golden_of_audit() -> Vec<Golden> {
    let sender = Sender { node: NodeId(2), incarnation: Incarnation(0x1122), boot_epoch: BootEpoch(7) };
    let topic =
        Topic::Request { kind: EventKind::Trim, actor: cause().actor, address: "10.0.0.7".to_owned() };
    let notes = vec![Note::new(TimestampMs(1000), topic, "a")];
    let with_address = Cause { address: Some("10.0.0.7".to_owned()), ..cause() };
    let drain = MetaCommand::DrainNode { node: NodeId(1) }.caused_by(with_address);
    let audit = |command| Command::Meta(MetaCommand::ChangeAudit(command));
    vec![
        case!("format-3", "create-audit-log", audit(AuditCommand::Create { uuid: ChannelUuid(0xa0d1) })),
        case!("format-3", "audit-written", audit(AuditCommand::Written { last: 9 })),
        case!("format-3", "audited-with-address", Command::Meta(drain)),
        case!("format-3", "record-request", Command::Meta(MetaCommand::Record { sender, first: 3, notes })),
    ]
}

#[test]
fn a_cause_neither_nests_nor_changes_the_rules_of_its_command() {
    let drain = MetaCommand::DrainNode { node: NodeId(1) }.caused_by(cause());
    assert_eq!(drain.plain().proposer(), Proposer::Leader);
    assert!(!MetaCommand::create(vec![new_channel()]).caused_by(cause()).is_repeatable());
    for inner in [drain, MetaCommand::JoinNode(record())] {
        let nested = MetaCommand::Audited(AuditedCommand { cause: cause(), command: Box::new(inner) });
        let (context, data) = encode(Command::Meta(nested));
        assert!(matches!(decode(GroupId::META, &entry(context, data)), Err(EntryError::Malformed { .. })));
    }
}

#[test]
fn hostile_and_long_texts_stay_one_short_line() {
    assert_eq!(quoted("a`\r\n\u{1b}[2J\u{202e}\\n"), r"`a\u{60}\r\n\u{1b}[2J\u{202e}\\n`");
    let cut = one_line(&"\u{e4}".repeat(100), 10);
    assert_eq!((cut.as_str(), one_line(&cut, 10)), ("\u{e4}\u{e4}\u{e4}...", cut.clone()));
    assert!(listed((0..4096).map(|number| format!("channel-{number:04}"))).ends_with(" and 4060 more"));
}
