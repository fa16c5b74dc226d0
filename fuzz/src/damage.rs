//! Damages a data directory: as a faulty disk does, or with forged checksums.

use std::path::{Path, PathBuf};

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::sim_disk::SimDisk;

use crate::{LOGS, checksums, data, read, write};

/// Largest size to which a file is extended.
const FILE_BYTES_MAX: usize = 2 << 20;

/// One damage. `file` selects one of the files of logs and checkpoints.
#[derive(Arbitrary, Clone, Debug)]
pub enum Damage {
    /// Flips a bit.
    Flip { file: u8, at: u32, bit: u8 },
    /// Sectors read as zeros.
    Zero { file: u8, sector: u16, count: u8 },
    /// Truncates the file.
    Cut { file: u8, to: u32 },
    /// Appends bytes to the file.
    Grow { file: u8, bytes: u16, with: u8 },
    /// Swaps two sectors.
    Swap { file: u8, one: u16, other: u16 },
    /// Writes a sector of one file into another, like a misdirected write.
    Splice { from: u8, from_sector: u16, to: u8, to_sector: u16 },
    /// Copies a file to another name.
    Copy { file: u8, name: Name },
    /// Renames a file.
    Rename { file: u8, name: Name },
    /// Removes a file.
    Remove { file: u8 },
    /// Overwrites bytes.
    Write { file: u8, at: u32, bytes: Vec<u8> },
    /// Changes a field of a frame header and corrects the checksum.
    ForgeFrame { file: u8, frame: u8, field: u8, value: u64 },
    /// Changes a field of a segment header and corrects the checksum.
    ForgeHeader { file: u8, field: u8, value: u64 },
    /// Changes a field of a footer and corrects the checksum.
    ForgeFooter { file: u8, field: u8, value: u64 },
    /// Corrects all checksums of a file.
    FixChecksums { file: u8 },
}

/// New name for a file.
#[derive(Arbitrary, Clone, Debug)]
pub enum Name {
    /// The name of a segment.
    Segment { log: bool, base: u8 },
    /// Another name in the directory of a log.
    Other { log: bool, number: u8 },
}

impl Name {
    fn path(&self) -> PathBuf {
        let (log, name) = match self {
            Self::Segment { log, base } => (log, format!("{base:020}.seg")),
            Self::Other { log, number } => (log, format!("{number}.seg.tmp")),
        };
        let log = LOGS[usize::from(*log)];
        data().join(format!("logs/{}/{}/{name}", log.generation, log.partition))
    }
}

/// Offsets and sizes of the fields of a frame header.
const FRAME_FIELDS: [(usize, usize); 9] =
    [(0, 4), (4, 4), (8, 8), (16, 8), (24, 8), (32, 8), (40, 4), (44, 2), (46, 2)];
/// Offsets and sizes of the fields of a segment header.
const HEADER_FIELDS: [(usize, usize); 9] =
    [(8, 2), (10, 2), (12, 4), (16, 8), (32, 8), (40, 8), (48, 8), (56, 8), (64, 8)];
/// Offsets and sizes of the fields of a footer.
const FOOTER_FIELDS: [(usize, usize); 9] =
    [(8, 2), (10, 2), (12, 4), (16, 8), (24, 8), (32, 8), (40, 8), (48, 8), (56, 4)];

impl Damage {
    /// Whether the damage forges checksums, so that data may be readable that was never written.
    pub fn forges(&self) -> bool {
        matches!(
            self,
            Self::ForgeFrame { .. }
                | Self::ForgeHeader { .. }
                | Self::ForgeFooter { .. }
                | Self::FixChecksums { .. }
        )
    }

    /// Applies the damage.
    pub fn strike(&self, disk: &SimDisk) {
        let files: Vec<PathBuf> = disk.files().into_iter().filter(|path| is_target(path)).collect();
        let pick = |number: u8| files.get(usize::from(number) % files.len().max(1));
        match self {
            Self::Copy { file, name } => {
                if let Some(bytes) = pick(*file).and_then(|path| read(disk, path)) {
                    write(disk, &name.path(), &bytes);
                }
            }
            Self::Rename { file, name } => {
                if let Some(path) = pick(*file)
                    && disk.create_dir(name.path().parent().unwrap_or(data())).is_ok()
                {
                    disk.rename(path, &name.path()).expect("the file exists");
                }
            }
            Self::Remove { file } => {
                if let Some(path) = pick(*file) {
                    disk.remove(path).expect("the file exists");
                }
            }
            Self::Splice { from, from_sector, to, to_sector } => {
                let source = pick(*from).and_then(|path| read(disk, path)).unwrap_or_default();
                let sector =
                    source.chunks(512).nth(usize::from(*from_sector) % source.len().div_ceil(512).max(1));
                let sector = sector.unwrap_or_default().to_vec();
                change(disk, pick(*to), |bytes| {
                    let at = sector_at(bytes, *to_sector);
                    put(bytes, at, &sector);
                });
            }
            Self::Flip { file, .. }
            | Self::Zero { file, .. }
            | Self::Cut { file, .. }
            | Self::Grow { file, .. }
            | Self::Swap { file, .. }
            | Self::Write { file, .. }
            | Self::ForgeFrame { file, .. }
            | Self::ForgeHeader { file, .. }
            | Self::ForgeFooter { file, .. }
            | Self::FixChecksums { file } => {
                let path = pick(*file);
                let checkpoint = path.is_some_and(|path| path.starts_with(data().join("checkpoints")));
                change(disk, path, |bytes| self.alter(bytes, checkpoint));
            }
        }
    }

    /// Changes the bytes of one file.
    fn alter(&self, bytes: &mut Vec<u8>, checkpoint: bool) {
        match self {
            Self::Flip { at, bit, .. } => {
                let at = within(bytes, *at);
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << (bit % 8);
                }
            }
            Self::Zero { sector, count, .. } => {
                let at = sector_at(bytes, *sector);
                let zeros = vec![0; 512 * usize::from(*count % 4 + 1)];
                put(bytes, at, &zeros);
            }
            Self::Cut { to, .. } => bytes.truncate(within(bytes, *to)),
            Self::Grow { bytes: more, with, .. } => {
                bytes.resize((bytes.len() + usize::from(*more)).min(FILE_BYTES_MAX), *with);
            }
            Self::Swap { one, other, .. } => {
                let one = sector_at(bytes, *one);
                let other = sector_at(bytes, *other);
                let first = bytes.get(one..one + 512).map(<[u8]>::to_vec);
                let second = bytes.get(other..other + 512).map(<[u8]>::to_vec);
                if let (Some(first), Some(second)) = (first, second) {
                    put(bytes, one, &second);
                    put(bytes, other, &first);
                }
            }
            Self::Write { at, bytes: new, .. } => {
                let at = within(bytes, *at);
                put(bytes, at, new);
            }
            Self::ForgeFrame { frame, field, value, .. } => {
                let all = checksums::frames(bytes);
                if let Some(position) = all.get(usize::from(*frame) % all.len().max(1)) {
                    field_of(bytes, *position, &FRAME_FIELDS, *field, *value);
                    checksums::frame(bytes, *position);
                }
            }
            Self::ForgeHeader { field, value, .. } => {
                field_of(bytes, 0, &HEADER_FIELDS, *field, *value);
                checksums::header(bytes);
            }
            Self::ForgeFooter { field, value, .. } => {
                if let Some(begin) = bytes.len().checked_sub(64) {
                    field_of(bytes, begin, &FOOTER_FIELDS, *field, *value);
                    checksums::footer(bytes);
                }
            }
            Self::FixChecksums { .. } if checkpoint => checksums::checkpoint(bytes),
            Self::FixChecksums { .. } => checksums::segment(bytes),
            Self::Splice { .. } | Self::Copy { .. } | Self::Rename { .. } | Self::Remove { .. } => {}
        }
    }
}

fn is_target(path: &Path) -> bool {
    path.starts_with(data().join("logs")) || path.starts_with(data().join("checkpoints"))
}

fn change(disk: &SimDisk, path: Option<&PathBuf>, alter: impl FnOnce(&mut Vec<u8>)) {
    let Some(path) = path else { return };
    let mut bytes = read(disk, path).expect("the file exists");
    alter(&mut bytes);
    write(disk, path, &bytes);
}

/// A position in the file. Most are near the start, where the frames are, and not in the
/// preallocated zeros after them.
fn within(bytes: &[u8], at: u32) -> usize {
    let at = at as usize;
    if at >= 0x8000_0000 { bytes.len().saturating_sub(at % 256) } else { at % bytes.len().clamp(1, 8192) }
}

fn sector_at(bytes: &[u8], sector: u16) -> usize {
    512 * (usize::from(sector) % (bytes.len() / 512).clamp(1, 16))
}

fn put(bytes: &mut [u8], at: usize, new: &[u8]) {
    for (to, from) in bytes.iter_mut().skip(at).zip(new) {
        *to = *from;
    }
}

fn field_of(bytes: &mut [u8], at: usize, fields: &[(usize, usize)], field: u8, value: u64) {
    let (offset, size) = fields[usize::from(field) % fields.len()];
    put(bytes, at + offset, &value.to_le_bytes()[..size]);
}
