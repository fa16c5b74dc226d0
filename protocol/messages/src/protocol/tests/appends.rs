//! The messages for appends over HTTP.

use tidelog_wire::ids::{Generation, Offset, Partition};

use super::frames;
use crate::protocol::{
    Answer, AppendRequest, AppendedPart, Condition, ErrorCode, ErrorReply, IdempotencyKey, Request, Retry,
};

pub(super) fn requests() -> Vec<Request> {
    let key = Some(IdempotencyKey { id: [7; 16], content: 9, partitions: 3 });
    let batches = vec![(Partition(2), b"a batch".to_vec())];
    let expected_end = Some(Offset(6));
    vec![
        Request::Append(AppendRequest { generation: Generation(4), key, expected_end, batches }),
        Request::ProduceIf { log: super::LOG, condition: Condition::EndsAt(Offset(6)) },
        Request::ProduceIf { log: super::LOG, condition: Condition::InHeaders },
    ]
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    vec![Ok(Answer::Appended(vec![
        Ok(AppendedPart::Stored { base_offset: Offset(5), duplicate: true }),
        Ok(AppendedPart::Reserved { partitions: 3 }),
        Err(ErrorReply::new(ErrorCode::KeyReused, &super::only_code(2180), Retry::Never)),
        Err(ErrorReply::new(
            ErrorCode::Conflict { expected: Offset(6), end: Offset(8) },
            &super::only_code(2184),
            Retry::Never,
        )),
    ]))]
}

#[test]
fn version_2_bytes_of_forwarded_appends_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-appends.bin").as_slice());
}
