//! The votes file: a second copy of the term and the vote of each raft group.
//!
//! A replica that forgets its vote could vote twice in one term, and two leaders could be elected. The raft
//! log stores the votes, but it cannot always tell that it has lost its own end. The second copy *detects*
//! such a loss. A node records a vote here only after it has synced the raft log with that vote. So a votes
//! file that is ahead of the raft log proves that the raft log has lost data.
//!
//! 1. Each raft group has a pair of slots, each in its own sector. A change overwrites the older slot and is
//!    synced. After a torn write the newer slot is still valid.
//! 2. Opening reads the newer valid slot of each pair. It writes the file again and syncs it before
//!    the votes are used. After a failed sync the page cache may hold data that no later sync would
//!    write.
//! 3. A crash cannot damage both slots of a pair. Such a pair is reported, and the raft log then has the only
//!    record of that raft group's vote. Opening overwrites a block that the disk keeps refusing to read, so its
//!    pairs count as damaged too.
//!
//! Not here: the decision that a replica has lost state (`crate::core`).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_engine::storage::salvage::Salvage;
use tidelog_engine::storage::{File, OpenMode, Position, Storage, is_full, is_refusal, parent, write_again};
use tidelog_wire::codes::Coded;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{GroupId, ReplicaId, Term};

use crate::raft_log::READ_ATTEMPTS;

#[cfg(test)]
mod tests;

/// Name of the file in the data directory.
pub const VOTES_FILE: &str = "votes";
/// Largest number of groups in the file.
pub const GROUPS_MAX: u64 = 65_536;

const SLOT_BYTES: usize = 48;
const SECTOR: u64 = 512;
/// The zeros that fill the rest of a slot's sector.
const BEHIND_SLOT: [u8; 512 - SLOT_BYTES] = [0; 512 - SLOT_BYTES];
const PAIR: u64 = 2 * SECTOR;
/// The file grows by this many groups at a time.
const GROW_PAIRS: u64 = 16;
const FORMAT: u16 = 1;

/// A replica's term, and its vote in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote {
    /// The group.
    pub group: GroupId,
    /// The voter. Votes of other replicas of the group do not count for this one.
    pub replica: ReplicaId,
    /// The latest term that the voter has seen.
    pub term: Term,
    /// The candidate that got the vote.
    pub vote: Option<ReplicaId>,
}

/// Errors of the votes file.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum VotesError {
    /// The disk failed.
    #[error(
        "E1110 {path}: cannot {action}: {source}; the recorded votes on disk are unknown: check the disk, \
         then restart the node"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// The disk has no space for the pair of a new group, or it copies on write and has none for any vote. The same votes may be recorded again.
    #[error("E1135 {path}: the disk is full: {source}; a vote waits: free space on the disk")]
    DiskFull { path: PathBuf, source: io::Error },
    /// The file is full.
    #[error("E1111 {path}: cannot add raft group {group}: a node can have at most {GROUPS_MAX} groups")]
    TooManyGroups { path: PathBuf, group: GroupId },
}

/// A pair of slots that does not verify. A crash cannot cause this.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1112 {path}: both slots at byte {position} are damaged, and a vote was lost; the node uses the raft \
     log's hard state instead: check the disk"
)]
pub struct VoteDamage {
    /// The votes file.
    pub path: PathBuf,
    /// Position of the pair.
    pub position: Position,
}

/// Votes and damage found when opening the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredVotes {
    /// The vote of each group.
    pub votes: BTreeMap<GroupId, Vote>,
    /// Pairs that do not verify.
    pub damage: Vec<VoteDamage>,
}

/// The open votes file of a node.
#[derive(Debug)]
pub struct Votes {
    path: PathBuf,
    file: Arc<dyn File>,
    /// Position and newest slot of each group's pair.
    pairs: BTreeMap<GroupId, Pair>,
    next_pair: u64,
    /// A write or sync failed, so the file must not be used any more.
    fenced: bool,
}

#[derive(Clone, Copy, Debug)]
struct Pair {
    number: u64,
    newest: Slot,
    /// Whether the newest slot is the second of the pair.
    second: bool,
}

/// One slot: 48 bytes at the start of a 512-byte sector, little-endian. The rest of the sector is
/// zero.
///
/// | at | size | field      | meaning                                                     |
/// |---:|-----:|------------|-------------------------------------------------------------|
/// |  0 |    4 | `crc32c`   | of the slot's position in the file (8 bytes) and bytes 4..48 |
/// |  4 |    2 | `format`   | 1; a reader refuses every value it does not know            |
/// |  6 |    2 | reserved   | zero, enforced                                              |
/// |  8 |    8 | `group`    | the group                                                   |
/// | 16 |    8 | `sequence` | starts at 1, wraps to 0; the later one of a pair counts     |
/// | 24 |    8 | `term`     | the term                                                    |
/// | 32 |    8 | `vote`     | replica id voted for, 0 for none                            |
/// | 40 |    8 | `replica`  | replica id of the voter, not 0                              |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    sequence: u64,
    vote: Vote,
}

impl Slot {
    fn encode(&self, position: Position) -> Vec<u8> {
        let Vote { group, replica, term, vote } = self.vote;
        let mut out = FieldWriter::new();
        out.put(&FORMAT).put(&0_u16).put(&group).put(&self.sequence).put(&term);
        out.put(&vote.unwrap_or_default()).put(&replica);
        let fields = out.into_bytes();
        [checksum(position, &fields).to_le_bytes().as_slice(), &fields].concat()
    }

    fn decode(position: Position, sector: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(sector);
        from = FieldReader::new(from.bytes("slot", SLOT_BYTES)?);
        let crc: u32 = from.get("crc32c")?;
        let rest = sector.iter().skip(SLOT_BYTES);
        if crc != checksum(position, from.left()) || rest.into_iter().any(|byte| *byte != 0) {
            return Err(MalformedField { field: "crc32c", problem: "does not match" });
        }

        from.only("format", FORMAT)?;
        from.only("reserved", 0_u16)?;
        let group = from.get("group")?;
        let sequence = from.get("sequence")?;
        let term = from.get("term")?;
        let vote = Some(from.get("vote")?).filter(|vote| *vote != ReplicaId::ZERO);
        let replica = from.get("replica")?;
        if replica == ReplicaId::ZERO {
            return Err(MalformedField { field: "replica", problem: "0" });
        }
        Ok(Self { sequence, vote: Vote { group, replica, term, vote } })
    }

    /// Whether this slot of a pair is newer than the other. Sequence numbers wrap around like the
    /// serial numbers of RFC 1982, so the next write always counts, whatever the disk has.
    fn follows(&self, other: &Self) -> bool {
        self.sequence.wrapping_sub(other.sequence).wrapping_sub(1) < u64::MAX / 2
    }
}

fn checksum(position: Position, fields: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&position.get().to_le_bytes()), fields)
}

/// Content of a pair of sectors.
enum PairContent {
    Free,
    Vote { newest: Slot, second: bool },
    Damaged,
}

fn read_pair(position: Position, bytes: &[u8]) -> PairContent {
    let (first, second) =
        bytes.split_at_checked(usize::try_from(SECTOR).unwrap_or(512)).unwrap_or((bytes, &[]));
    let slots = (Slot::decode(position, first).ok(), Slot::decode(second_slot(position), second).ok());
    let is_zero = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
    match slots {
        (Some(one), Some(two)) if one.vote.group != two.vote.group => PairContent::Damaged,
        (Some(one), Some(two)) if two.follows(&one) => PairContent::Vote { newest: two, second: true },
        (Some(one), _) => PairContent::Vote { newest: one, second: false },
        (None, Some(two)) => PairContent::Vote { newest: two, second: true },
        // The first write of a pair goes to its first slot. If it is torn, the vote was never used.
        (None, None) if is_zero(second) => PairContent::Free,
        (None, None) => PairContent::Damaged,
    }
}

fn second_slot(pair: Position) -> Position {
    Position(pair.get() + SECTOR)
}

fn position_of(pair: u64) -> Position {
    Position(pair * PAIR)
}

impl Votes {
    /// Opens the votes file in the data directory `dir`, or creates it.
    ///
    /// On return, the returned votes are durable.
    ///
    /// # Errors
    /// [`VotesError::Io`] if the disk failed, or the file is longer than a votes file can be.
    pub fn open(storage: &dyn Storage, dir: &Path) -> Result<(Self, RecoveredVotes), VotesError> {
        let path = dir.join(VOTES_FILE);
        let (file, bytes) = open_file(storage, &path).map_err(|source| VotesError::Io {
            path: path.clone(),
            action: "open the votes file",
            source,
        })?;
        let mut found = RecoveredVotes::default();
        let mut votes = Self { path, file, pairs: BTreeMap::new(), next_pair: 0, fenced: false };
        let pair_bytes = usize::try_from(PAIR).unwrap_or(1024);

        for (number, bytes) in (0..).zip(bytes.chunks(pair_bytes)) {
            match read_pair(position_of(number), bytes) {
                PairContent::Free => continue,
                PairContent::Vote { newest, second } => {
                    votes.found(&mut found, Pair { number, newest, second });
                }
                PairContent::Damaged => {
                    found.damage.push(VoteDamage { path: votes.path.clone(), position: position_of(number) });
                }
            }
            votes.next_pair = number + 1;
        }

        let len = votes.file.len().map_err(votes.io("read the length of the votes file"))?;
        write_again(votes.file.as_ref(), 0..len).map_err(votes.io("write the votes again"))?;
        votes.file.sync().map_err(votes.io("sync the votes file"))?;
        Ok((votes, found))
    }

    /// Writes the newest slot of a pair, and zeros to the rest of its sector, which must be zero.
    fn write(&self, pair: &Pair) -> Result<(), VotesError> {
        let first = position_of(pair.number);
        let position = if pair.second { second_slot(first) } else { first };
        let slot = pair.newest.encode(position);
        self.file.write_at(position, &[&slot, &BEHIND_SLOT]).map_err(self.write_error("write a vote"))
    }

    fn found(&mut self, found: &mut RecoveredVotes, pair: Pair) {
        let vote = pair.newest.vote;
        let newer = found.votes.get(&vote.group).is_none_or(|known| (known.term) < vote.term);
        if newer {
            found.votes.insert(vote.group, vote);
            self.pairs.insert(vote.group, pair);
        }
    }

    /// Records `votes` with one sync. Of several votes for one group, only the last is recorded.
    /// Unchanged votes are skipped.
    ///
    /// Call it only after the raft log with these votes was synced.
    ///
    /// # Errors
    /// [`VotesError`]: do not act on any of these votes. After [`VotesError::Io`] the file takes no
    /// more votes: stop the node. After [`VotesError::DiskFull`], record the same votes again before any others.
    pub fn record(&mut self, votes: &[Vote]) -> Result<(), VotesError> {
        if self.fenced {
            return Err(self.io("write to a fenced votes file")(ErrorKind::Other.into()));
        }

        // Never write both slots of a pair before one sync: a crash could tear both.
        let last: BTreeMap<GroupId, Vote> = votes.iter().map(|vote| (vote.group, *vote)).collect();
        let mut changed = false;
        for vote in last.into_values() {
            changed |= self.put(vote)?;
        }

        if changed {
            self.fenced = true;
            self.file.sync().map_err(self.io("sync the votes file"))?;
            self.fenced = false;
        }
        Ok(())
    }

    fn put(&mut self, vote: Vote) -> Result<bool, VotesError> {
        let pair = match self.pairs.get(&vote.group) {
            Some(pair) if pair.newest.vote == vote => return Ok(false),
            Some(pair) => Pair {
                newest: Slot { sequence: pair.newest.sequence.wrapping_add(1), vote },
                second: !pair.second,
                ..*pair
            },
            None => {
                Pair { number: self.new_pair(vote.group)?, newest: Slot { sequence: 1, vote }, second: false }
            }
        };

        let written = self.write(&pair);
        // A write without space changes at most the older slot, and the next attempt writes that again.
        self.fenced = matches!(written, Err(VotesError::Io { .. }));
        written?;
        self.next_pair = self.next_pair.max(pair.number + 1);
        self.pairs.insert(vote.group, pair);
        Ok(true)
    }

    /// Number of a free pair. Extends the file if necessary.
    fn new_pair(&self, group: GroupId) -> Result<u64, VotesError> {
        let number = self.next_pair;
        if number >= GROUPS_MAX {
            return Err(VotesError::TooManyGroups { path: self.path.clone(), group });
        }

        let end = position_of(number + 1);
        if self.file.len().map_err(self.io("read the length of the votes file"))? < end.get() {
            let grow = GROW_PAIRS * PAIR;
            self.file.prefill(position_of(number), grow).map_err(self.write_error("grow the votes file"))?;
        }
        Ok(number)
    }

    fn write_error(&self, action: &'static str) -> impl FnOnce(io::Error) -> VotesError {
        let path = self.path.clone();
        move |source| {
            if is_full(&source) {
                VotesError::DiskFull { path, source }
            } else {
                VotesError::Io { path, action, source }
            }
        }
    }

    fn io(&self, action: &'static str) -> impl FnOnce(io::Error) -> VotesError {
        let path = self.path.clone();
        move |source| VotesError::Io { path, action, source }
    }
}

fn open_file(storage: &dyn Storage, path: &Path) -> io::Result<(Arc<dyn File>, Vec<u8>)> {
    let file = match storage.open(path, OpenMode::ReadWrite) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => storage.open(path, OpenMode::CreateNew)?,
        Err(error) => return Err(error),
    };
    let len = file.len()?;
    if len > GROUPS_MAX.saturating_add(GROW_PAIRS).saturating_mul(PAIR) {
        return Err(ErrorKind::FileTooLarge.into());
    }

    let mut bytes = vec![0; usize::try_from(len).map_err(|_| ErrorKind::FileTooLarge)?];
    read_without_bad_blocks(&file, &mut bytes)?;
    // Treat missing bytes as zeros, because growing the file fills them with zeros.
    bytes.resize(bytes.len().next_multiple_of(usize::try_from(PAIR).unwrap_or(1024)), 0);
    storage.sync_dir(parent(path))?;
    Ok((file, bytes))
}

/// Reads the whole file. A block that stays unreadable is overwritten first, because nobody could write a slot in it.
fn read_without_bad_blocks(file: &Arc<dyn File>, bytes: &mut [u8]) -> io::Result<()> {
    for _ in 0..READ_ATTEMPTS {
        match file.read_at(Position::ZERO, bytes) {
            Err(error) if is_refusal(&error) => {}
            read => return read,
        }
    }
    Salvage::new(Arc::clone(file)).overwrite_refused(0..file.len()?)?;
    file.read_at(Position::ZERO, bytes)
}
