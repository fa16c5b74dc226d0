//! One message of each kind about the preview of a change.

use super::{LOG, frames};
use crate::protocol::{
    Answer, ChangePreview, ChannelPreview, ErrorReply, Losses, ProposedChange, Request, UsageAnswer,
    UsageRequest,
};

pub(super) fn requests() -> Vec<Request> {
    let change = Box::new(ProposedChange {
        channel: "jobs".to_owned(),
        partitions: Some(6),
        set: vec![("retention.ms".to_owned(), "10".to_owned())],
        reset: vec!["cleanup.policy".to_owned()],
    });
    [UsageRequest::Preview(change.clone()), UsageRequest::NodePreview(change)].map(Request::Usage).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let losses = Losses { stored: 9, records: 8, jobs: 7, delayed: 6, unexamined: 1 };
    let channel = ChannelPreview {
        name: "jobs".to_owned(),
        generation: LOG.generation,
        partitions: 4,
        unknown_partitions: 2,
        losses,
        more_partitions: Some(6),
        was_compacted: true,
        is_compacted: false,
        unused_ms: Some(200),
        compaction_lag_ms: Some(10),
        tombstones_ms: Some(20),
    };

    let preview = ChangePreview { channels: vec![channel], unlisted: 5, unknown_partitions: 3 };
    vec![
        Ok(Answer::Usage(UsageAnswer::Preview(preview))),
        Ok(Answer::Usage(UsageAnswer::NodePreview(vec![(LOG, losses)]))),
    ]
}

#[test]
fn version_2_bytes_of_previews_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-preview.bin").as_slice());
}
