//! Builds and parses the names of the objects in an archive.
//!
//! A node or a restore must find out what the archive has from a listing, without downloading each object. So
//! the name of an object says what it contains:
//!
//! | name | object |
//! |---|---|
//! | `clusters/<id>` | shows that a cluster can use this store |
//! | `<id>/logs/<generation>/<partition>/<segment>.json` | manifest of a segment |
//! | `<id>/logs/<generation>/<partition>/<offset>-<digest>.start` | shows that the records below `<offset>` were removed on purpose |
//! | `<id>/pieces/<generation>/<partition>/<base>-<chain_end>/<number>-<digest>` | piece of a segment |
//! | `<id>/pieces/<generation>/<partition>/<base>-<chain_end>/<offset>.json` | manifest of an older copy that a compacted copy has replaced |
//! | `<id>/groups/<group>/<raft term>-<raft index>-<digest>.checkpoint` | checkpoint of a raft group |
//! | `<id>/backups/<name>/<group>/<raft term>-<raft index>-<digest>.checkpoint` | checkpoint of a backup |
//! | `<id>/backups/<name>/manifest.json` | manifest of a backup |
//! | `<id>/keys/<generation>/<key>-<master key>.key` | a wrapped key of a channel |
//! | `<id>/coverage/<node>.json` | coverage report of a node |
//!
//! `<id>` is an [`ArchiveId`]. `<generation>` is the number of a channel. A piece has up to 8 MiB of a
//! segment file, and a manifest lists the pieces. A chain is the running hash of the log's history up to an
//! offset. `<segment>` is `<base>-<end>-<chain_start>-<chain_end>`. Offsets have a fixed width, so a sorted
//! listing is in the order of the log. `<digest>` is the first half of the SHA-256.
//!
//! **Pieces belong to one segment, not to one base offset.** An unsafe recovery discards the end of a log,
//! and the log then gets other records. So two different segments may have the same base offset. Removing one
//! of these segments must not touch the other segment. Their chains differ, so the folder of the pieces
//! contains the chain.
//!
//! Names have less than 160 characters for usual numbers. They must be short, because some S3 servers store
//! an object in a file with a longer form of its name.
//!
//! The parser accepts a name only if the parsed values produce exactly this name again.

use std::fmt;
use std::str::FromStr;

use tidelog_engine::encryption::{KeyId, MasterKeyId, key_file};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::{
    Chain, ClusterId, Generation, GroupId, Incarnation, LogId, NodeId, Offset, Partition, RaftIndex, Term,
};

use crate::digest::{Digest, HALF_DIGITS};

/// Bytes of a piece. Only the last piece of a segment is shorter.
pub const PIECE_BYTES: u64 = 8 << 20;

/// Folder of the markers of clusters.
pub(crate) const CLUSTERS: &str = "clusters/";

/// Longest name of a backup.
pub const BACKUP_NAME_BYTES_MAX: usize = 40;

/// Names the archive of one cluster: `<cluster id>-<origin>`.
///
/// The cluster id alone is not enough. It comes from the certificates, so a cluster that is bootstrapped
/// again has the id of its predecessor, and numbers its channels from 1 again. Its origin is new.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchiveId {
    /// The id in the certificates of the cluster.
    pub cluster: ClusterId,
    /// The first incarnation that its catalogue registered.
    pub origin: Incarnation,
}

impl fmt::Display for ArchiveId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.cluster, self.origin)
    }
}

impl FromStr for ArchiveId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(cluster, origin): (&str, &str)| {
            Some(Self { cluster: cluster.parse().ok()?, origin: origin.parse().ok()? })
        };
        let id = text.split_once('-').and_then(parse).filter(|id| id.to_string() == text);
        id.ok_or("expected the cluster id, `-` and the origin, each with 32 hexadecimal digits")
    }
}

/// The name of a backup: 1 to [`BACKUP_NAME_BYTES_MAX`] lower-case letters, digits, `-` and `.`. It begins and
/// ends with a letter or digit. So every store and file system keeps different names apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName(String);

impl fmt::Display for BackupName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl FromStr for BackupName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
        let is_valid = text.len() <= BACKUP_NAME_BYTES_MAX
            && text.starts_with(is_plain)
            && text.ends_with(is_plain)
            && text.chars().all(|letter| is_plain(letter) || letter == '-' || letter == '.');
        is_valid.then(|| Self(text.to_owned())).ok_or(
            "expected 1 to 40 lower-case letters, digits, `-` and `.`, with a letter or digit at both ends",
        )
    }
}

/// A checkpoint in the archive. Those of one raft group are ordered from the oldest to the newest.
///
/// An entry of a higher term is newer. So after an unsafe recovery, which lowers the raft index of a group,
/// its new checkpoints come last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredCheckpoint {
    /// The raft group.
    pub group: GroupId,
    /// Term of the last entry that it includes.
    pub term: Term,
    /// Index of that entry.
    pub index: RaftIndex,
    /// The backup that keeps it. `None`: newer checkpoints of the raft group replace it.
    pub backup: Option<BackupName>,
    /// First half of its SHA-256.
    pub(crate) digest: String,
}

impl StoredCheckpoint {
    /// The last entry that it includes.
    #[must_use]
    pub const fn at(&self) -> EntryId {
        EntryId { index: self.index, term: self.term }
    }
}

/// A sealed segment in the archive. Equal chains at both ends prove equal records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ArchivedSegment {
    /// The log.
    pub log: LogId,
    /// First offset.
    pub base: Offset,
    /// Next offset after the last record.
    pub end: Offset,
    /// Chain of the log before `base`.
    pub chain_start: Chain,
    /// Chain of the log at `end`.
    pub chain_end: Chain,
}

impl ArchivedSegment {
    /// The part of its names that identifies this segment within its log.
    fn key(&self) -> String {
        let chain_start = self.chain_start.get();
        let chain_end = self.chain_end.get();
        format!("{:020}-{:020}-{chain_start:016x}-{chain_end:016x}", self.base.get(), self.end.get())
    }
}

/// The names of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Names {
    pub(crate) id: ArchiveId,
}

impl Names {
    pub(crate) fn marker(self) -> String {
        format!("{CLUSTERS}{}", self.id)
    }

    /// The folder of all manifests.
    pub(crate) fn logs(self) -> String {
        format!("{}/logs/", self.id)
    }

    /// The folder of the manifests of one log.
    pub(crate) fn log(self, log: LogId) -> String {
        format!("{}{log}/", self.logs())
    }

    pub(crate) fn manifest(self, segment: &ArchivedSegment) -> String {
        format!("{}{}.json", self.log(segment.log), segment.key())
    }

    /// The name of the object that records a log start. Only the name is ever read, and it makes missing
    /// records count as removed on purpose. So the name ends with a digest of its own beginning, and an
    /// object that was renamed or copied to another folder does not count.
    pub(crate) fn start(self, log: LogId, start: Offset) -> String {
        let name = format!("{}{:020}", self.log(log), start.get());
        format!("{name}-{}.start", Digest::of(name.as_bytes()).half())
    }

    /// The folder of all pieces.
    pub(crate) fn all_pieces(self) -> String {
        format!("{}/pieces/", self.id)
    }

    /// The folder of the pieces of one log.
    pub(crate) fn log_pieces(self, log: LogId) -> String {
        format!("{}{log}/", self.all_pieces())
    }

    /// The folder of the pieces of one segment.
    pub(crate) fn pieces(self, segment: &ArchivedSegment) -> String {
        let base = segment.base.get();
        let chain_end = segment.chain_end.get();
        format!("{}{base:020}-{chain_end:016x}/", self.log_pieces(segment.log))
    }

    pub(crate) fn piece(self, segment: &ArchivedSegment, number: u32, digest: Digest) -> String {
        format!("{}{number:04}-{}", self.pieces(segment), digest.half())
    }

    /// The name under which the manifest of a replaced copy is kept. It is in the folder of the pieces, so it
    /// is removed with them.
    pub(crate) fn replaced(self, segment: &ArchivedSegment, compacted_to: Offset) -> String {
        format!("{}{:020}.json", self.pieces(segment), compacted_to.get())
    }

    /// The folder of the checkpoints that belong to no backup.
    pub(crate) fn groups(self) -> String {
        format!("{}/groups/", self.id)
    }

    /// The folder of the checkpoints of one raft group, without the checkpoints of backups.
    pub(crate) fn group(self, group: GroupId) -> String {
        format!("{}{group}/", self.groups())
    }

    /// The folder of all backups.
    pub(crate) fn backups(self) -> String {
        format!("{}/backups/", self.id)
    }

    /// The folder of one backup.
    pub(crate) fn backup(self, name: &BackupName) -> String {
        format!("{}{name}/", self.backups())
    }

    pub(crate) fn backup_manifest(self, name: &BackupName) -> String {
        format!("{}manifest.json", self.backup(name))
    }

    pub(crate) fn checkpoint(self, checkpoint: &StoredCheckpoint) -> String {
        let StoredCheckpoint { group, term, index, backup, digest } = checkpoint;
        let folder = backup.as_ref().map_or_else(|| self.groups(), |name| self.backup(name));
        format!("{folder}{group}/{}-{}-{digest}.checkpoint", term.get(), index.get())
    }

    /// The folder of all coverage reports.
    pub(crate) fn all_coverage(self) -> String {
        format!("{}/coverage/", self.id)
    }

    pub(crate) fn coverage(self, node: NodeId) -> String {
        format!("{}{node}.json", self.all_coverage())
    }

    pub(crate) fn parse_coverage(self, name: &str) -> Option<NodeId> {
        let node = NodeId(name.strip_prefix(&self.all_coverage())?.strip_suffix(".json")?.parse().ok()?);
        (self.coverage(node) == name).then_some(node)
    }

    /// The folder of all key files.
    pub(crate) fn all_keys(self) -> String {
        format!("{}/keys/", self.id)
    }

    /// The folder of the key files of one channel.
    pub(crate) fn keys(self, generation: Generation) -> String {
        format!("{}{generation}/", self.all_keys())
    }

    pub(crate) fn key(self, generation: Generation, (key, master): (KeyId, MasterKeyId)) -> String {
        format!("{}{}", self.keys(generation), key_file::name_of(key, master))
    }

    pub(crate) fn parse_key(self, name: &str) -> Option<(Generation, (KeyId, MasterKeyId))> {
        let (generation, file) = name.strip_prefix(&self.all_keys())?.split_once('/')?;
        let generation = Generation(generation.parse().ok()?);
        let ids = key_file::parse_name(file)?;
        (self.key(generation, ids) == name).then_some((generation, ids))
    }

    /// The segment of a manifest's name.
    pub(crate) fn parse_manifest(self, name: &str) -> Option<ArchivedSegment> {
        let (log, file) = parse_log(name.strip_prefix(&self.logs())?)?;
        let mut parts = file.strip_suffix(".json")?.split('-');
        let segment = ArchivedSegment {
            log,
            base: Offset(parts.next()?.parse().ok()?),
            end: Offset(parts.next()?.parse().ok()?),
            chain_start: Chain(u64::from_str_radix(parts.next()?, 16).ok()?),
            chain_end: Chain(u64::from_str_radix(parts.next()?, 16).ok()?),
        };
        (segment.base < segment.end && self.manifest(&segment) == name).then_some(segment)
    }

    /// Log and offset in the name of a start.
    pub(crate) fn parse_start(self, name: &str) -> Option<(LogId, Offset)> {
        let (log, file) = parse_log(name.strip_prefix(&self.logs())?)?;
        let start = Offset(file.strip_suffix(".start")?.split_once('-')?.0.parse().ok()?);
        (self.start(log, start) == name).then_some((log, start))
    }

    /// Log, first offset and last chain of the segment that a piece belongs to.
    pub(crate) fn parse_piece(self, name: &str) -> Option<(LogId, Offset, Chain)> {
        let (log, rest) = parse_log(name.strip_prefix(&self.all_pieces())?)?;
        let (base, chain_end) = rest.split_once('/')?.0.split_once('-')?;
        Some((log, Offset(base.parse().ok()?), Chain(u64::from_str_radix(chain_end, 16).ok()?)))
    }

    /// The backup in whose folder an object is, and the rest of its name.
    pub(crate) fn parse_backup(self, name: &str) -> Option<(BackupName, &str)> {
        let (backup, rest) = name.strip_prefix(&self.backups())?.split_once('/')?;
        Some((backup.parse().ok()?, rest))
    }

    pub(crate) fn parse_checkpoint(self, name: &str) -> Option<StoredCheckpoint> {
        let of_backup = self.parse_backup(name).map(|(backup, rest)| (Some(backup), rest));
        let (backup, rest) = of_backup.or_else(|| Some((None, name.strip_prefix(&self.groups())?)))?;
        let (group, file) = rest.split_once('/')?;
        let (term, rest) = file.strip_suffix(".checkpoint")?.split_once('-')?;
        let (index, digest) = rest.split_once('-').filter(|(_, digest)| digest.len() == HALF_DIGITS)?;
        let checkpoint = StoredCheckpoint {
            group: GroupId(group.parse().ok()?),
            term: Term(term.parse().ok()?),
            index: RaftIndex(index.parse().ok()?),
            backup,
            digest: digest.to_owned(),
        };
        (self.checkpoint(&checkpoint) == name).then_some(checkpoint)
    }
}

/// The log at the beginning of a name, and the rest.
fn parse_log(name: &str) -> Option<(LogId, &str)> {
    let (generation, rest) = name.split_once('/')?;
    let (partition, rest) = rest.split_once('/')?;
    let generation = Generation(generation.parse().ok()?);
    let partition = Partition(partition.parse().ok()?);
    Some((LogId { generation, partition }, rest))
}

/// The archive that an object belongs to.
pub(crate) fn parse_archive(name: &str) -> Option<ArchiveId> {
    name.strip_prefix(CLUSTERS).or_else(|| Some(name.split_once('/')?.0))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: Names = Names { id: ArchiveId { cluster: ClusterId(0xc1), origin: Incarnation(0xa) } };

    fn checkpoint(backup: Option<&str>) -> StoredCheckpoint {
        let backup = backup.map(|name| name.parse().unwrap());
        let digest = Digest::of(b"abc").half();
        StoredCheckpoint { group: GroupId(5), term: Term(2), index: RaftIndex(9), backup, digest }
    }

    fn segment() -> ArchivedSegment {
        ArchivedSegment {
            log: LogId { generation: Generation(7), partition: Partition(3) },
            base: Offset(100),
            end: Offset(250),
            chain_start: Chain(0xab),
            chain_end: Chain(u64::MAX),
        }
    }

    #[test]
    fn names_of_format_1_never_change() {
        let id = "000000000000000000000000000000c1-0000000000000000000000000000000a";
        let digest = "ba7816bf8f01cfea414140de5dae2223";
        let key = "00000000000000000100-00000000000000000250-00000000000000ab-ffffffffffffffff";
        let names = [
            (
                NAMES.key(Generation(7), (KeyId(1), MasterKeyId(2))),
                format!("{id}/keys/7/0000000000000001-0000000000000002.key"),
            ),
            (NAMES.coverage(NodeId(4)), format!("{id}/coverage/4.json")),
            (NAMES.marker(), format!("clusters/{id}")),
            (NAMES.manifest(&segment()), format!("{id}/logs/7/3/{key}.json")),
            (
                NAMES.start(segment().log, Offset(100)),
                format!("{id}/logs/7/3/00000000000000000100-2e36a75d40ef83fdc95eaf5467f3fc56.start"),
            ),
            (
                NAMES.piece(&segment(), 12, Digest::of(b"abc")),
                format!("{id}/pieces/7/3/00000000000000000100-ffffffffffffffff/0012-{digest}"),
            ),
            (NAMES.checkpoint(&checkpoint(None)), format!("{id}/groups/5/2-9-{digest}.checkpoint")),
            (
                NAMES.checkpoint(&checkpoint(Some("monday"))),
                format!("{id}/backups/monday/5/2-9-{digest}.checkpoint"),
            ),
            (NAMES.backup_manifest(&"monday".parse().unwrap()), format!("{id}/backups/monday/manifest.json")),
        ];

        for (name, expected) in names {
            assert_eq!(name, expected);
            assert!(name.len() < 160);
            assert_eq!(parse_archive(&name), Some(NAMES.id));
        }
    }

    #[test]
    fn only_exact_names_are_accepted() {
        let manifest = NAMES.manifest(&segment());
        assert_eq!(NAMES.parse_manifest(&manifest), Some(segment()));
        for stored in [checkpoint(None), checkpoint(Some("monday"))] {
            let name = NAMES.checkpoint(&stored);
            assert_eq!(NAMES.parse_checkpoint(&name), Some(stored));
            assert_eq!(NAMES.parse_checkpoint(&name.replace("/5/", "/+5/")), None);
        }

        for (one, other) in
            [("/7/", "/07/"), ("00100-", "0100-"), (".json", ".jso"), ("00ab", "00AB"), ("250", "099")]
        {
            assert_eq!(NAMES.parse_manifest(&manifest.replace(one, other)), None, "{other}");
        }

        assert_eq!(NAMES.parse_manifest(&format!("{manifest}/more")), None);
        assert_eq!(parse_archive("clusters/readme"), None);
        for name in ["", "..", "a/b", "Monday", "-a", "a.", &"a".repeat(BACKUP_NAME_BYTES_MAX + 1)] {
            assert!(name.parse::<BackupName>().is_err(), "{name}");
        }
    }
}
