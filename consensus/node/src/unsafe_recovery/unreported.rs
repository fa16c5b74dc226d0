//! The cluster's health report must show that an unsafe recovery may have lost records. The file
//! `DATA/losses` keeps each such loss until the catalogue (the cluster's replicated metadata) has it.
//!
//! 1. A recovery adds its loss to the file before it discards anything. So no crash leaves a loss without
//!    evidence.
//! 2. Each start of the node sends the losses of the file to the meta group (`crate::runtime`). Each loss has
//!    a key, which makes a repetition harmless.
//! 3. The node removes the file once the catalogue has all of them.
//!
//! The recovery cannot write into the catalogue itself, because the meta group (the raft group that
//! replicates the catalogue) may continue on other nodes. A damaged or unreadable file counts as a loss of
//! unknown size.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use tidelog_engine::directory::OpenError;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::{is_full, is_gone, read_whole, replace_file};
use tidelog_messages::protocol::AffectedPartitions;
use tidelog_state::channels::Channel;
use tidelog_state::cluster::events::{Note, Topic};
use tidelog_state::machine::Catalogue;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{GroupId, TimestampMs};

const NAME: &str = "losses";
const FORMAT: u16 = 1;
/// Most losses in the file. A further one replaces the newest.
const LOSSES_MAX: usize = 16;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The file: 12 bytes, little-endian, then the notes as in raft entries.
///
/// | at | size | field    | meaning                                     |
/// |---:|-----:|----------|---------------------------------------------|
/// |  0 |    4 | `crc32c` | of everything after it                      |
/// |  4 |    2 | `format` | 1; any other value counts as a damaged file |
/// |  6 |    2 | reserved | zero, enforced                              |
/// |  8 |    4 | `count`  | number of notes                             |
#[derive(Debug, PartialEq, Eq)]
struct UnreportedLosses(Vec<Note>);

impl UnreportedLosses {
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = FieldWriter::new();
        out.put(&FORMAT).put(&0_u16).list(&self.0, LOSSES_MAX);
        [crc32c::crc32c(out.as_slice()).to_le_bytes().as_slice(), out.as_slice()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        if from.get::<u32>("crc32c")? != crc32c::crc32c(from.left()) {
            return Err(MalformedField { field: "crc32c", problem: "does not match" });
        }
        from.only("format", FORMAT)?;
        from.only("reserved", 0_u16)?;
        let notes = from.list("count", LOSSES_MAX)?;
        from.end().map(|()| Self(notes))
    }
}

fn path(engine: &Engine) -> PathBuf {
    engine.dir().join(NAME)
}

/// A loss with a key that no other opening of any data directory has.
fn loss(engine: &Engine, now: TimestampMs, affected: AffectedPartitions, what: &str) -> Note {
    let identity = engine.identity();
    let key = format!("recovery:{}:{}:{}", identity.node, identity.incarnation, identity.boot_epoch);
    let text = format!("unsafe recovery on node {}: {what}", identity.node);
    Note::new(now, Topic::Loss { key, affected }, &text)
}

/// The losses in the file. Empty if there is no file.
pub(crate) fn read(engine: &Engine, now: TimestampMs) -> io::Result<Vec<Note>> {
    let bytes = match read_whole(engine.storage().as_ref(), &path(engine), FILE_BYTES_MAX) {
        Err(error) if is_gone(&error) => return Ok(Vec::new()),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Vec::new(),
        bytes => bytes?,
    };
    Ok(UnreportedLosses::from_bytes(&bytes)
        .map_or_else(|fault| of_unknown_size(engine, now, &fault), |found| found.0))
}

/// As [`read`], but a file that exists and cannot be read is a loss too.
pub(crate) fn read_or_assume(engine: &Engine, now: TimestampMs) -> io::Result<Vec<Note>> {
    read(engine, now)
        .or_else(|error| Ok(if exists(engine)? { of_unknown_size(engine, now, &error) } else { Vec::new() }))
}

/// Whether there is a loss that no start has reported.
pub(super) fn exists(engine: &Engine) -> io::Result<bool> {
    Ok(engine.storage().list(engine.dir())?.iter().any(|found| found.name == NAME))
}

fn of_unknown_size(engine: &Engine, now: TimestampMs, fault: &dyn Display) -> Vec<Note> {
    let what = format!("records may be lost; the file `{NAME}` with the details is damaged ({fault})");
    vec![loss(engine, now, AffectedPartitions::default(), &what)]
}

pub(crate) fn remove(engine: &Engine) -> io::Result<()> {
    engine.storage().remove(&path(engine))?;
    engine.storage().sync_dir(engine.dir())
}

/// Adds the loss of a recovery of `groups`. Durable on return.
pub(super) fn add(
    engine: &Engine,
    now: TimestampMs,
    catalogue: &Catalogue,
    groups: &BTreeSet<GroupId>,
    what: &str,
) -> Result<(), OpenError> {
    let logs = catalogue.channels().filter(|channel| channel.is_live()).flat_map(Channel::logs);
    let affected = catalogue.affected(logs.filter(|(_, group)| groups.contains(group)).map(|(log, _)| log));
    let failed = |action| move |source| OpenError::Io { path: path(engine), action, source };
    let mut notes = read(engine, now).map_err(failed("read"))?;
    let is_repeated = |old: &Note, new: &Note| {
        matches!((&old.topic, &new.topic), (Topic::Loss { affected: before, .. }, Topic::Loss { affected, .. })
            if before == affected && old.text == new.text)
    };
    let new = loss(engine, now, affected, what);

    // A recovery that failed is repeated, and that is one loss.
    notes.retain(|old| !is_repeated(old, &new));
    notes.truncate(LOSSES_MAX - 1);
    notes.push(new);

    let bytes = UnreportedLosses(notes).to_bytes();
    let write = || replace_file(engine.storage().as_ref(), &path(engine), &bytes);
    engine.with_reserve(write, is_full).map_err(failed("write"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_bytes_of_unreported_losses_never_change() {
        let golden = include_bytes!("../../testdata/format-1/losses.bin");
        let topic = Topic::Loss { key: "recovery:0:1:2".to_owned(), affected: AffectedPartitions::default() };
        let losses = UnreportedLosses(vec![Note::new(TimestampMs(1000), topic, "lost")]);
        assert_eq!(losses.to_bytes(), golden);
        assert_eq!(UnreportedLosses::from_bytes(golden), Ok(losses));

        for at in 0..golden.len() {
            let mut damaged = golden.to_vec();
            damaged[at] ^= 1;
            assert!(UnreportedLosses::from_bytes(&damaged).is_err(), "byte {at}");
        }
    }
}
