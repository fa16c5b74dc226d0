//! Decodes a raft log entry, and the state machine data in a checkpoint.
//!
//! If the bytes decode, encoding the result must return bytes that decode to the same value.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use raft::eraftpb::Entry;
use tidelog_state::command::{decode, encode};
use tidelog_state::fuzzing::data_state;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::GroupId;

fuzz_target!(|input: (&[u8], &[u8])| {
    let (context, data) = input;
    let of = |context: &[u8], data: &[u8]| Entry {
        index: 1,
        term: 1,
        context: Bytes::copy_from_slice(context),
        data: Bytes::copy_from_slice(data),
        ..Entry::default()
    };
    for group in [GroupId::META, GroupId(1)] {
        if let Ok(Some(command)) = decode(group, &of(context, data)) {
            let (context, data) = encode(command.clone());
            assert_eq!(decode(group, &of(&context, &data)).ok().flatten(), Some(command));
        }
    }
    if let Ok(catalogue) = Catalogue::decode(data) {
        assert_eq!(catalogue.encode(), data, "the encoding is unique");
    }
    assert!(data_state(data).is_none_or(|again| again == data));
});
