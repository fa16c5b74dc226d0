//! The messages with which a restore or an import uses keys.

use tidelog_wire::ids::Chain;
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::{LOG, frames};
use crate::protocol::{Answer, CopyKeysRequest, ErrorReply, Request};

pub(super) fn requests() -> Vec<Request> {
    let key = WrappedKey { id: KeyId(4), number: 1, master: MasterKeyId(5), sealed: [6; 72] };
    let requests = [
        CopyKeysRequest::MasterKeys,
        CopyKeysRequest::Adopt { generation: LOG.generation, keys: vec![key] },
        CopyKeysRequest::Chains { log: LOG, chains: vec![Chain(9)] },
    ];
    requests.map(Request::CopyKeys).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    vec![Ok(Answer::MasterKeys(Some([MasterKeyId(5)].into()))), Ok(Answer::KeyedChains(vec![Chain(8)]))]
}

#[test]
fn version_2_bytes_of_keys_for_copies_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-copy-keys.bin").as_slice());
}
