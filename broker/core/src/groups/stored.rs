//! A consumer group must survive a failover, but writing the whole group for each change would be too
//! expensive. So the replicated form of a consumer group has one record for the group itself, and one record
//! for each member.
//!
//! A write usually names only the members that have changed. So a rebalance of a thousand members writes each
//! member a few times, and not the whole group a thousand times. A write has all members in three cases: a
//! classic group has ended a phase of a rebalance, the stored state is uncertain (such as after a failed
//! write), or more members have changed than remain. The raft group stores these bytes and does not decode
//! them.
//!
//! Each type of group has its own fields, which `docs/formats/consumer-groups.md` lists. The session timers
//! of the members are not replicated: the next coordinator starts each session anew.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tidelog_state::groups::{MembershipChange, OpaqueBytes};
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};

/// First byte of the state of a classic group.
pub(super) const CLASSIC_KIND: u8 = 1;
/// First byte of the state of a consumer protocol group.
pub(super) const CONSUMER_KIND: u8 = 2;
/// The size of a group limits its lists.
pub(super) const ANY: usize = usize::MAX;

/// What has changed in a group since its last write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum UnsavedChanges {
    #[default]
    Nothing,
    /// The state of the group, and these members.
    Members(BTreeSet<String>),
    Everything,
}

impl UnsavedChanges {
    /// Notes that the state of the group has changed.
    pub(super) fn note_state(&mut self) {
        if *self == Self::Nothing {
            *self = Self::Members(BTreeSet::new());
        }
    }

    /// Notes that a member was added, changed or removed.
    pub(super) fn note(&mut self, id: &str) {
        self.note_state();
        if let Self::Members(ids) = self {
            ids.insert(id.to_owned());
        }
    }

    /// Returns the write that saves a group with this `epoch`, `state` and `members`.
    pub(super) fn take<M>(
        &mut self,
        epoch: i32,
        state: FieldWriter,
        members: &BTreeMap<String, M>,
        encode: impl Fn(&M, &mut FieldWriter),
    ) -> MembershipChange {
        let (is_complete, ids) = match std::mem::take(self) {
            Self::Members(ids) if ids.len() <= members.len() => (false, ids),
            Self::Nothing | Self::Members(_) | Self::Everything => (true, members.keys().cloned().collect()),
        };
        let record = |member: &M| {
            let mut out = FieldWriter::new();
            encode(member, &mut out);
            OpaqueBytes(out.into_bytes().into())
        };
        let members = ids.into_iter().map(|id| (members.get(&id).map(record), id));
        let members = members.map(|(record, id)| (id, record)).collect();
        MembershipChange { epoch, state: OpaqueBytes(state.into_bytes().into()), is_complete, members }
    }
}

/// Decodes the records of all members.
pub(super) fn read_members<M>(
    records: &BTreeMap<String, OpaqueBytes>,
    decode: impl Fn(&mut FieldReader<'_>) -> Result<M, MalformedField>,
) -> Result<BTreeMap<String, M>, MalformedField> {
    let member = |(id, record): (&String, &OpaqueBytes)| {
        let mut from = FieldReader::new(&record.0);
        let member = decode(&mut from)?;
        from.end().map(|()| (id.clone(), member))
    };
    records.iter().map(member).collect()
}

/// A text of a client. It may be longer than the texts of other formats.
pub(super) fn text(text: &str) -> OpaqueBytes {
    OpaqueBytes(Bytes::copy_from_slice(text.as_bytes()))
}

pub(super) fn text_of(OpaqueBytes(bytes): OpaqueBytes) -> Result<String, MalformedField> {
    String::from_utf8(bytes.into()).map_err(|_| MalformedField { field: "text", problem: "not UTF-8" })
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
