//! One message of each kind about transactions.

use tidelog_wire::ids::{GroupId, Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::{LOG, frames};
use crate::protocol::*;

const PRODUCER: ProducerEpoch = ProducerEpoch { id: ProducerId(9), epoch: 2 };
const TIME: TimestampMs = TimestampMs(1_800_000_000_000);

pub(super) fn requests() -> Vec<Request> {
    let id = || "billing-0".to_owned();
    let group = GroupId(2);
    let selection = OpenSelection::OldestOf(LOG.generation);
    let about = [
        TransactionRequest::List { coordinator: group, with_idle: true, after: Some(id()) },
        TransactionRequest::Describe { id: id() },
        TransactionRequest::Abort { id: id(), number: 41 },
        TransactionRequest::Open { group, selection, after: Some((LOG, Offset(7))) },
        TransactionRequest::Open { group, selection: OpenSelection::Copied, after: None },
        TransactionRequest::AbortCopied { log: LOG, producer: PRODUCER.id },
        TransactionRequest::Held,
    ];
    let stable = Request::OffsetAt { log: LOG, at: OffsetSpec::Stable, any_replica: true };
    about.map(Request::Transactions).into_iter().chain([stable]).collect()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let summary = |status| TransactionSummary {
        id: "billing-0".to_owned(),
        producer: PRODUCER,
        coordinator: GroupId(2),
        timeout_ms: 60_000,
        status,
        number: Some(41),
        opened: Some(TIME),
    };

    let logs = vec![LOG];
    let consumer_groups = vec!["billing".to_owned()];
    let info = TransactionInfo { summary: summary(TransactionStatus::Open), logs, consumer_groups };
    let last_stable_offset = Offset(7);
    let high_watermark = Offset(12);
    let open = |owner| OpenRecords {
        log: LOG,
        first: Offset(5),
        last_stable_offset,
        high_watermark,
        producer: PRODUCER,
        owner,
        since: TIME,
    };

    let owners = [Owner::Producer { id: Some("billing-0".to_owned()), timeout_ms: 60_000 }, Owner::Copied];
    let about = [
        TransactionAnswer::Listed(TransactionStatus::ALL.map(summary).into()),
        TransactionAnswer::Described(Some(Box::new(info))),
        TransactionAnswer::Open(owners.map(open).into()),
    ];
    about.map(Answer::Transactions).map(Ok).into()
}

#[test]
fn bytes_about_transactions_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-transactions.bin").as_slice());
}
