//! One message of each kind about quotas.

use super::frames;
use crate::protocol::{AccessRequest, Answer, ErrorReply, Request};
use crate::quotas::{Entity, QuotaChange, Rates};

const RATES: Rates = Rates { produce: Some(1000), consume: None };

fn entity() -> Entity {
    Entity::of_texts(Some("alice"), Some("*"))
}

pub(super) fn requests() -> Vec<Request> {
    let change = Box::new(QuotaChange::replace(entity(), RATES));
    [AccessRequest::Quotas, AccessRequest::ChangeQuota { change, dry_run: true }].map(Request::Access).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    vec![Ok(Answer::Quotas(vec![(entity(), RATES)]))]
}

#[test]
fn version_2_bytes_of_quotas_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-quotas.bin").as_slice());
}
