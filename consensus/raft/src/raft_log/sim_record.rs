//! The format of a record in the simulator's raft log.
//!
//! After a crash, a write must exist completely or not at all. So one record has all changes of a write, with
//! one checksum.
//!
//! | at | size | field  | meaning                                                        |
//! |---:|-----:|--------|----------------------------------------------------------------|
//! |  0 |    4 | crc32c | of the record's position in the file and all bytes from 4 on    |
//! |  4 |    4 | length | of the body in bytes; little-endian, like the rest              |
//! |  8 |   .. | body   | changes: kind (1), group (8), data of the kind                  |
//!
//! Kinds: 1 clear; 2 entry: length (4), protobuf bytes; 3 hard state (25); 4 install mark (25); 5
//! no install mark; 6 compact: first kept index (8); 7 owner of the log: replica (8).

use protobuf::Message;
use raft::eraftpb::{Entry, HardState};
use tidelog_engine::storage::Position;
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId};

use super::InstallMark;
use super::values::{
    VALUE_BYTES, decode_hard_state, decode_install_mark, encode_hard_state, encode_install_mark,
};

const HEADER_BYTES: usize = 8;

/// One change of one group.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    Clear(GroupId),
    Entry(GroupId, Entry),
    HardState(GroupId, HardState),
    Install(GroupId, Option<InstallMark>),
    Compact(GroupId, RaftIndex),
    Replica(GroupId, ReplicaId),
}

/// Encodes `changes` as a record for `position`. `None` if it is too long.
pub(super) fn encode_record(position: Position, changes: &[Change]) -> Option<Vec<u8>> {
    let mut body = FieldWriter::new();
    for change in changes {
        encode_change(&mut body, change)?;
    }

    let len = u32::try_from(body.as_slice().len()).ok()?.to_le_bytes();
    let crc = checksum(position, len, body.as_slice()).to_le_bytes();
    Some([&crc, &len, body.as_slice()].concat())
}

fn checksum(position: Position, len: [u8; 4], body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&position.get().to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &len), body)
}

fn encode_change(body: &mut FieldWriter, change: &Change) -> Option<()> {
    match change {
        Change::Clear(group) => body.put(&1_u8).put(group),
        Change::Entry(group, entry) => {
            let bytes = entry.write_to_bytes().ok()?;
            body.put(&2_u8).put(group).put(&u32::try_from(bytes.len()).ok()?).bytes(&bytes)
        }
        Change::HardState(group, state) => body.put(&3_u8).put(group).bytes(&encode_hard_state(state)),
        Change::Install(group, Some(mark)) => body.put(&4_u8).put(group).bytes(&encode_install_mark(mark)),
        Change::Install(group, None) => body.put(&5_u8).put(group),
        Change::Compact(group, first_kept) => body.put(&6_u8).put(group).put(first_kept),
        Change::Replica(group, replica) => body.put(&7_u8).put(group).put(replica),
    };
    Some(())
}

/// Decodes the record at the start of `bytes`, which is at `position` in the file. Returns its
/// changes and length, or `None` if it does not verify.
pub(super) fn decode_record(position: Position, bytes: &[u8]) -> Option<(Vec<Change>, u64)> {
    let mut record = FieldReader::new(bytes);
    let (crc, len): (u32, [u8; 4]) = record.get("header").ok()?;
    let body_len = usize::try_from(u32::from_le_bytes(len)).ok()?;
    let body = record.bytes("body", body_len).ok()?;
    if body.is_empty() || checksum(position, len, body) != crc {
        return None;
    }

    let mut body = FieldReader::new(body);
    let mut changes = Vec::new();
    while !body.left().is_empty() {
        changes.push(decode_change(&mut body)?);
    }
    Some((changes, u64::try_from(body_len.checked_add(HEADER_BYTES)?).ok()?))
}

fn decode_change(from: &mut FieldReader<'_>) -> Option<Change> {
    let (kind, group): (u8, GroupId) = from.get("change").ok()?;
    Some(match kind {
        1 => Change::Clear(group),
        2 => {
            let len = usize::try_from(from.get::<u32>("length").ok()?).ok()?;
            Change::Entry(group, Entry::parse_from_bytes(from.bytes("entry", len).ok()?).ok()?)
        }
        3 => Change::HardState(group, decode_hard_state(from.bytes("hard state", VALUE_BYTES).ok()?)?),
        4 => Change::Install(group, Some(decode_install_mark(from.bytes("mark", VALUE_BYTES).ok()?)?)),
        5 => Change::Install(group, None),
        6 => Change::Compact(group, from.get("first kept index").ok()?),
        7 => Change::Replica(group, from.get("replica").ok()?),
        _ => return None,
    })
}
