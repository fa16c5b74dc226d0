//! One message of each kind about the starts of logs, the expiry of backups, and the time.

use tidelog_wire::ids::{Generation, GroupId, Offset, Partition, TimestampMs};

use super::frames;
use crate::protocol::{
    Answer, BackupStep, ErrorReply, HealthRequest, HeldStart, Holder, LogStarts, Request, UsageAnswer,
    UsageRequest,
};

pub(super) fn requests() -> Vec<Request> {
    let name = "night".to_owned();
    let channels = Vec::new();
    let saved = Vec::new();
    let step = BackupStep { name, token: 7, channels, reads_back: true, group: GroupId::META, saved };
    vec![
        Request::Backup { step, keep_ms: Some(200) },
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
fn version_2_bytes_about_removal_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-removal.bin").as_slice());
}

#[test]
fn version_2_bytes_of_a_confirmation_of_the_time_never_change() {
    let request = Request::Health(HealthRequest::ConfirmTime { time: TimestampMs(1_700_000_000_000) });
    let found = frames(&[request], &[]);
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-time.bin").as_slice());
}
