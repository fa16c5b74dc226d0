//! One message of each kind about the starts of logs, and the expiry of backups.

use super::frames;
use crate::ids::{Generation, GroupId, Offset, Partition};
use crate::protocol::{
    Answer, BackupStep, ErrorReply, HeldStart, Holder, LogStarts, Request, UsageAnswer, UsageRequest,
};

pub(super) fn requests() -> Vec<Request> {
    let (name, channels, saved) = ("night".to_owned(), Vec::new(), Vec::new());
    let step = BackupStep { name, token: 7, channels, reads_back: true, group: GroupId::META, saved };
    vec![
        Request::ExpiringBackup { step, keep_ms: 200 },
        Request::Usage(UsageRequest::Starts { channel: "jobs".to_owned() }),
        Request::Usage(UsageRequest::NodeStarts(Generation(3))),
    ]
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    use Holder::{Archive, Backup, Queue, Retention, RunningBackup, Transaction, UnknownBackup};
    let starts =
        [Retention, Transaction, Queue, Archive, RunningBackup, Backup, UnknownBackup].map(|held_by| {
            let log = HeldStart { offset: Offset(9), held_by, name: None };
            let archive = Some(HeldStart { name: Some("night".to_owned()), ..log });
            LogStarts { partition: Partition(1), log, nodes: None, archive }
        });
    vec![Ok(Answer::Usage(UsageAnswer::Starts(starts.into())))]
}

#[test]
fn version_1_bytes_about_removal_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-removal.bin").as_slice());
}
