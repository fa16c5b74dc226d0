//! One message of each kind about the barrier of a backup.

use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use super::frames;
use crate::protocol::{Answer, BarrierStep, ErrorReply, Request};

pub(super) fn requests() -> Vec<Request> {
    let steps = [BarrierStep::Probe, BarrierStep::Hold, BarrierStep::Note, BarrierStep::Release];
    steps.map(|step| Request::Barrier { token: 7, group: GroupId(2), step }).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    [None, Some((Term(3), RaftIndex(41)))].map(|noted| Ok(Answer::Barrier { noted })).into()
}

#[test]
fn version_2_bytes_of_a_cut_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-cut.bin").as_slice());
}
