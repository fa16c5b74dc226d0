//! One message of each kind about the cut of a backup.

use super::frames;
use crate::ids::{GroupId, RaftIndex, Term};
use crate::protocol::{Answer, CutStep, ErrorReply, Request};

pub(super) fn requests() -> Vec<Request> {
    let steps = [CutStep::Probe, CutStep::Hold, CutStep::Note, CutStep::Release];
    steps.map(|step| Request::Cut { token: 7, group: GroupId(2), step }).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    [None, Some((Term(3), RaftIndex(41)))].map(|noted| Ok(Answer::Cut { noted })).into()
}

#[test]
fn version_1_bytes_of_a_cut_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-cut.bin").as_slice());
}
