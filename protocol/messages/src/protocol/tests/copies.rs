//! The messages for imports and restores.

use tidelog_wire::ids::{Chain, Offset};

use super::{LOG, frames};
use crate::protocol::{AccessRequest, Answer, ArchivedAccess, CopyPurpose, ErrorReply, Request};
use crate::quotas::{Entity, Rates};

pub(super) fn requests() -> Vec<Request> {
    let entity = Entity::of_texts(Some("alice"), Some("*"));
    let rates = Rates { produce: Some(1000), consume: None };
    vec![
        Request::Copy {
            log: LOG,
            base: Offset(7),
            chain: Chain(9),
            after: Some(Chain(5)),
            purpose: CopyPurpose::Import,
        },
        Request::Access(AccessRequest::Restore(Box::new(ArchivedAccess::Quota { entity, rates }))),
    ]
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    vec![Ok(Answer::StaysRemoved)]
}

#[test]
fn version_2_bytes_of_imports_and_restores_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-copies.bin").as_slice());
}
