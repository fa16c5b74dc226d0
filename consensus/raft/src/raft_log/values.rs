//! Code that the raft logs of the server and of the simulator share.
//!
//! Both raft logs must behave alike. So they use the same checks of entries, and the same encoding of the small
//! values beside the entries, such as raft's hard state (term, vote and commit index). These values have no
//! checksum of their own, because both raft logs store them with a checksum.

use std::borrow::Borrow;
use std::path::Path;

use raft::eraftpb::{Entry, HardState};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId, Term};

use super::references::is_reference;
use super::{GroupLog, InstallMark, RaftLogError, Span, TermRun, read_patiently};

/// Length of an encoded [`HardState`] and of an encoded [`InstallMark`].
pub(super) const VALUE_BYTES: usize = 25;
const FORMAT: u8 = 1;

/// Encodes a hard state.
///
/// | at | size | field    | meaning                               |
/// |---:|-----:|----------|---------------------------------------|
/// |  0 |    1 | `format` | 1; every other value is refused       |
/// |  1 |    8 | `term`   | little-endian, as the rest            |
/// |  9 |    8 | `vote`   | replica id, 0 for none                |
/// | 17 |    8 | `commit` | index known committed when written    |
pub(super) fn encode_hard_state(state: &HardState) -> Vec<u8> {
    encode([state.term, state.vote, state.commit])
}

/// Encodes an install mark.
///
/// | at | size | field    | meaning                                  |
/// |---:|-----:|----------|------------------------------------------|
/// |  0 |    1 | `format` | 1; every other value is refused          |
/// |  1 |    8 | `index`  | last entry in the snapshot               |
/// |  9 |    8 | `term`   | of that entry                            |
/// | 17 |    8 | `digest` | of the manifest; names its staging place |
pub(super) fn encode_install_mark(mark: &InstallMark) -> Vec<u8> {
    encode([mark.index.get(), mark.term.get(), mark.digest])
}

/// Encodes the first index kept: format (1 byte, always 1), index (8 bytes, little-endian).
pub(super) fn encode_index(index: RaftIndex) -> Vec<u8> {
    encode([index.get()])
}

/// Encodes the owner of the log: format (1 byte, always 1), replica id (8 bytes, little-endian, not
/// 0).
pub(super) fn encode_replica(replica: ReplicaId) -> Vec<u8> {
    encode([replica.get()])
}

/// Encodes entry ids: for each one, format (1 byte, always 1), index and term (8 bytes each, little-endian).
pub(super) fn encode_entry_ids(ids: &[EntryId]) -> Vec<u8> {
    ids.iter().flat_map(|id| encode([id.index.get(), id.term.get()])).collect()
}

pub(super) fn decode_entry_ids(bytes: &[u8]) -> Option<Vec<EntryId>> {
    let id = |[index, term]: [u64; 2]| EntryId { index: RaftIndex(index), term: Term(term) };
    bytes.chunks(17).map(|one| decode(one).map(id)).collect()
}

pub(super) fn decode_index(bytes: &[u8]) -> Option<RaftIndex> {
    decode::<1>(bytes).map(|[index]| RaftIndex(index))
}

pub(super) fn decode_replica(bytes: &[u8]) -> Option<ReplicaId> {
    decode::<1>(bytes).filter(|replica| *replica != [0]).map(|[replica]| ReplicaId(replica))
}

pub(super) fn decode_hard_state(bytes: &[u8]) -> Option<HardState> {
    decode::<3>(bytes).map(|[term, vote, commit]| HardState { term, vote, commit, ..HardState::default() })
}

pub(super) fn decode_install_mark(bytes: &[u8]) -> Option<InstallMark> {
    let [index, term, digest] = decode(bytes)?;
    Some(InstallMark { index: RaftIndex(index), term: Term(term), digest })
}

/// Encodes the format and the numbers.
fn encode<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    [FORMAT].into_iter().chain(numbers.into_iter().flat_map(u64::to_le_bytes)).collect()
}

fn decode<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (numbers, rest) = bytes.strip_prefix(&[FORMAT])?.as_chunks();
    let numbers: Vec<u64> = numbers.iter().copied().map(u64::from_le_bytes).collect();
    if rest.is_empty() { numbers.try_into().ok() } else { None }
}

/// Checks that `entries` continue or overwrite a log with the entries `held`. Returns the resulting
/// span.
///
/// # Errors
/// [`RaftLogError::Gap`] if they leave a gap, are not consecutive, or start below the first entry.
pub(super) fn span_after(
    group: GroupId,
    held: Option<Span>,
    entries: &[Entry],
) -> Result<Option<Span>, RaftLogError> {
    let Some(first) = entries.first().map(|entry| entry.index) else { return Ok(held) };
    let gap = |at: u64| RaftLogError::Gap {
        group,
        first: RaftIndex(at),
        held: held.map_or_else(
            || "no entries".to_owned(),
            |span| format!("entries {}..={}", span.first, span.last),
        ),
    };

    let mut last = first;
    for (entry, expected) in entries.iter().zip(first..) {
        if entry.index != expected {
            return Err(gap(entry.index));
        }
        last = entry.index;
    }

    let oldest = match held {
        None => first,
        Some(span) if first < span.first.get() || first > span.last.get().saturating_add(1) => {
            return Err(gap(first));
        }
        Some(span) => span.first.get(),
    };
    Ok(Some(Span { first: RaftIndex(oldest), last: RaftIndex(last) }))
}

/// Reads the entries in the span of `log`, and adds their terms. If some entries do not verify or cannot be
/// read, the span then begins after the last of them.
///
/// # Errors
/// The entries are out of order, or a read fails for another reason than damage or a refusal of the disk.
pub(super) fn load_entries<E: Borrow<Entry>>(
    log: &mut GroupLog,
    path: &Path,
    group: GroupId,
    read: impl Fn(RaftIndex) -> Result<E, RaftLogError>,
) -> Result<(), RaftLogError> {
    let Some(Span { first, last }) = log.span else { return Ok(()) };
    let read = |index| read_patiently(|| read(index));
    let mut next = first.get();
    while next <= last.get() {
        let index = RaftIndex(next);
        match read(index) {
            Ok(entry) => note_entry(log, index, entry.borrow()).map_err(|(expected, found)| {
                let place = format!("raft group {group}, entry {index}");
                RaftLogError::Damaged { path: path.to_path_buf(), place, expected, found }
            })?,
            Err(error) if error.needs_repair() => {
                log.note_refusal(index, &error);
                // From the end, because each read of a damaged entry reads its whole batch again.
                let mut later = (next.saturating_add(1)..=last.get()).rev().map(RaftIndex);
                let later = later.find_map(|index| match read(index) {
                    Err(error) if error.needs_repair() => Some((index, error)),
                    Ok(_) | Err(_) => None,
                });
                let (damaged, error) = later.unwrap_or((index, error));

                next = damaged.get();
                log.span = (damaged < last).then(|| Span { first: RaftIndex(next.saturating_add(1)), last });
                log.terms = Vec::new();
                log.references = Vec::new();
                log.damaged = Some((damaged, error.to_string()));
                log.note_refusal(damaged, &error);
            }
            Err(error) => return Err(error),
        }

        let Some(after) = next.checked_add(1) else { break };
        next = after;
    }

    log.assert_consistent();
    Ok(())
}

/// Adds the next entry to a loaded log. Its index must be the next one, and its term must not
/// decrease. The error has what was expected, and what was found.
fn note_entry(log: &mut GroupLog, index: RaftIndex, entry: &Entry) -> Result<(), (String, String)> {
    if entry.index != index.get() {
        return Err((format!("index {index}"), format!("index {}", entry.index)));
    }

    let before = log.terms.last().map_or(0, |run| run.term.get());
    if entry.term < before {
        return Err((format!("a term of at least {before}"), format!("term {}", entry.term)));
    }
    if entry.term > before || log.terms.is_empty() {
        log.terms.push(TermRun { first: index, term: Term(entry.term) });
    }
    if is_reference(entry) {
        log.references.push(index);
    }
    Ok(())
}
