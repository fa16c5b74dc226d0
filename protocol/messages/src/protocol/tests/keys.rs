//! One message of each kind about the keys of encryption.

use tidelog_wire::ids::{Generation, NodeId, Offset, Partition};
use tidelog_wire::keys::MasterKeyId;

use super::{LOG, frames};
use crate::protocol::{
    Answer, DeletedChannel, ErrorReply, KeyAnswer, KeyProblems, KeyRequest, KeyStatus, MasterKeyUse,
    PlainChannel, PlainRange, Request,
};

const MASTER: MasterKeyId = MasterKeyId(7);

pub(super) fn requests() -> Vec<Request> {
    let all = [
        KeyRequest::Enable { master: Some(MASTER) },
        KeyRequest::Rotate { to: MASTER },
        KeyRequest::Finish { master: MASTER },
        KeyRequest::Retire { master: MASTER },
        KeyRequest::Status { with_archive: true },
        KeyRequest::Problems,
        KeyRequest::PlainStarts,
    ];
    all.map(Request::Keys).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let key = MasterKeyUse {
        id: MASTER,
        retired: true,
        loaded_by: vec![NodeId(1)],
        nodes: vec![NodeId(2)],
        channels: 3,
        deleted_channels: vec![DeletedChannel { generation: Generation(4), name: Some("d".into()) }],
        backups: vec!["e".into()],
    };

    let range = PlainRange { partition: Partition(1), start: Offset(5), end: Some(Offset(6)) };
    let status = KeyStatus {
        current: Some(MASTER),
        unfinished: vec!["b".into()],
        unknown: vec!["c".into()],
        keys: vec![key],
        plain_channels: vec![PlainChannel { name: "f".into(), partitions: vec![range] }],
        plain_backups: vec!["g".into()],
    };

    let problems = KeyProblems {
        missing: vec![MASTER],
        reload_error: Some("h".into()),
        undecryptable: vec![(LOG, "i".into())],
        stalled_seconds: 8,
    };

    let all = [
        KeyAnswer::Done(MASTER),
        KeyAnswer::Working { node: NodeId(1), left: 2, waits_for: "a".into() },
        KeyAnswer::Status(Box::new(status)),
        KeyAnswer::Problems(Box::new(problems)),
        KeyAnswer::PlainStarts(vec![(LOG, Offset(9))]),
    ];
    all.map(|answer| Ok(Answer::Keys(answer))).into()
}

#[test]
fn version_2_bytes_of_keys_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-keys.bin").as_slice());
}
