//! The manifest of an archived segment: JSON that lists the pieces of the segment file.
//!
//! A reader verifies the pieces with the manifest, so it must also detect damage to the manifest itself. No
//! piece confirms fields such as the times.
//!
//! So the last field is the SHA-256 of the manifest, encoded with that field empty. A reader encodes the
//! decoded values again and compares all bytes. That detects every change.
//!
//! `docs/formats/archive.md` describes each field.
//!
//! Not here: where the objects are (`crate::names`).

use std::ops::Range;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidelog_engine::replica::{CopiedTimes, SegmentFile};
use tidelog_engine::segment::digest::Digest as FramesDigest;
use tidelog_wire::ids::{Chain, LeaderEpoch, LogId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::digest::Digest;
use crate::names::{ArchivedSegment, PIECE_BYTES};

/// The format that this version writes, and the only one that it reads.
pub(crate) const FORMAT: u16 = 1;

/// Longest manifest. The manifest of the largest segment has a third of this length.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 256 << 10;

/// When the records of a segment were appended. Append times never fall within a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendTimes {
    /// Append time of the first batch.
    pub first: TimestampMs,
    /// Append time of the last batch.
    pub last: TimestampMs,
}

/// Describes a segment whose pieces are all in the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The segment.
    pub segment: ArchivedSegment,
    /// Length of its file in bytes.
    pub len: u64,
    /// When its records were appended.
    pub appended: AppendTimes,
    /// Largest timestamp that a producer gave to one of its records.
    pub max_timestamp: TimestampMs,
    /// Leader epoch of its last record. 0 if that is removed, or was copied from another log.
    pub last_epoch: LeaderEpoch,
    /// Digest of its frames, if compaction had removed some of its records.
    pub frames: Option<FramesDigest>,
    /// Up to where the log was compacted when the segment was copied. 0 if compaction had not reached it.
    pub compacted_to: Offset,
    /// SHA-256 of each piece of the file, in order. Each piece has [`PIECE_BYTES`], except for the last.
    pub pieces: Vec<Digest>,
}

/// Why an object is not the expected manifest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ManifestFault {
    /// It is not JSON, or lacks a field.
    #[error("it is not a manifest: {said}")]
    Malformed { said: String },
    /// A newer release wrote it.
    #[error("its format is {found}, which this version cannot read: use the release that wrote it")]
    UnknownFormat { found: u16 },
    /// Its bytes are not those that its own digest covers.
    #[error("it was changed after it was written")]
    Changed,
    /// It describes another segment than its name.
    #[error("it describes another segment, or a wrong number of pieces")]
    Mismatch,
}

/// The fields as they are stored, in this order.
#[derive(Serialize, Deserialize)]
struct ManifestJson {
    format: u16,
    log: LogId,
    base: Offset,
    end: Offset,
    chain_start: String,
    chain_end: String,
    bytes: u64,
    first_append_time: TimestampMs,
    last_append_time: TimestampMs,
    max_timestamp: TimestampMs,
    last_epoch: LeaderEpoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    frames: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compacted_to: Option<Offset>,
    pieces: Vec<Digest>,
    sha256: Option<Digest>,
}

/// The only field that all formats have in the same place.
#[derive(Deserialize)]
struct ManifestHead {
    format: u16,
}

impl Manifest {
    /// Describes the copy of `file`.
    pub(crate) fn new(file: &SegmentFile, times: CopiedTimes, pieces: Vec<Digest>) -> Self {
        let appended = AppendTimes { first: times.first_append, last: times.last_append };
        let segment = ArchivedSegment::from(file);
        let frames = file.digest;
        let CopiedTimes { max_timestamp, last_epoch, .. } = times;
        let compacted_to = Offset::ZERO;
        Self { segment, len: file.len, appended, max_timestamp, last_epoch, frames, compacted_to, pieces }
    }

    /// The file as the engine describes it.
    #[must_use]
    pub const fn file(&self) -> SegmentFile {
        let ArchivedSegment { log, base, end, chain_start, chain_end } = self.segment;
        SegmentFile {
            log,
            base,
            end,
            len: self.len,
            chain_start,
            chain_end,
            sealed: true,
            digest: self.frames,
        }
    }

    /// Length of piece `number` in bytes. Zero if there is no such piece.
    #[must_use]
    pub fn piece_len(&self, number: u32) -> u64 {
        self.len.saturating_sub(u64::from(number).saturating_mul(PIECE_BYTES)).min(PIECE_BYTES)
    }

    /// The positions of the piece that contains `position`.
    pub(crate) fn piece_around(&self, position: u64) -> Range<u64> {
        let start = position - position % PIECE_BYTES;
        start..start.saturating_add(PIECE_BYTES).min(self.len)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let segment = &self.segment;
        let mut stored = ManifestJson {
            format: FORMAT,
            log: segment.log,
            base: segment.base,
            end: segment.end,
            chain_start: format!("{:016x}", segment.chain_start.get()),
            chain_end: format!("{:016x}", segment.chain_end.get()),
            bytes: self.len,
            first_append_time: self.appended.first,
            last_append_time: self.appended.last,
            max_timestamp: self.max_timestamp,
            last_epoch: self.last_epoch,
            frames: self.frames.map(|digest| format!("{:016x}", digest.0)),
            compacted_to: Some(self.compacted_to).filter(|to| *to > Offset::ZERO),
            pieces: self.pieces.clone(),
            sha256: None,
        };
        stored.sha256 = Some(Digest::of(&text(&stored)));
        text(&stored).into()
    }

    /// Decodes the manifest of `segment`.
    pub(crate) fn decode(bytes: &[u8], segment: &ArchivedSegment) -> Result<Self, ManifestFault> {
        let stored: ManifestJson = parse(bytes, FORMAT)?;
        let chain =
            |digits: &str| u64::from_str_radix(digits, 16).map(Chain).map_err(|_| ManifestFault::Changed);
        let manifest = Self {
            segment: ArchivedSegment {
                log: stored.log,
                base: stored.base,
                end: stored.end,
                chain_start: chain(&stored.chain_start)?,
                chain_end: chain(&stored.chain_end)?,
            },
            len: stored.bytes,
            appended: AppendTimes { first: stored.first_append_time, last: stored.last_append_time },
            max_timestamp: stored.max_timestamp,
            last_epoch: stored.last_epoch,
            frames: stored
                .frames
                .map(|digits| chain(&digits))
                .transpose()?
                .map(|hash| FramesDigest(hash.get())),
            compacted_to: stored.compacted_to.unwrap_or_default(),
            pieces: stored.pieces,
        };

        if manifest.encode() != bytes {
            return Err(ManifestFault::Changed);
        }

        let pieces = manifest.len.div_ceil(PIECE_BYTES);
        if manifest.segment != *segment || wide(manifest.pieces.len()) != pieces {
            return Err(ManifestFault::Mismatch);
        }
        Ok(manifest)
    }
}

/// Reads JSON of a format up to `newest`.
pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8], newest: u16) -> Result<T, ManifestFault> {
    let malformed = |error: serde_json::Error| ManifestFault::Malformed { said: error.to_string() };
    let ManifestHead { format } = serde_json::from_slice(bytes).map_err(malformed)?;
    if !(FORMAT..=newest).contains(&format) {
        return Err(ManifestFault::UnknownFormat { found: format });
    }
    serde_json::from_slice(bytes).map_err(malformed)
}

pub(crate) fn text(stored: &impl Serialize) -> Vec<u8> {
    let Ok(mut text) = serde_json::to_vec_pretty(stored) else {
        unreachable!("numbers, texts and lists always have a JSON form");
    };
    text.push(b'\n');
    text
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../testdata/format-1/manifest.json");

    fn manifest() -> Manifest {
        Manifest {
            segment: ArchivedSegment {
                log: LogId { generation: Generation(7), partition: Partition(3) },
                base: Offset(100),
                end: Offset(250),
                chain_start: Chain(0xab),
                chain_end: Chain(u64::MAX),
            },
            len: PIECE_BYTES + 5,
            appended: AppendTimes {
                first: TimestampMs(1_790_000_000_000),
                last: TimestampMs(1_790_000_000_500),
            },
            max_timestamp: TimestampMs(1_790_000_000_400),
            last_epoch: LeaderEpoch(4),
            frames: None,
            compacted_to: Offset::ZERO,
            pieces: vec![Digest::of(b"first"), Digest::of(b"last")],
        }
    }

    #[test]
    fn a_manifest_of_format_1_never_changes() {
        let manifest = manifest();
        assert_eq!(String::from_utf8_lossy(&manifest.encode()), String::from_utf8_lossy(GOLDEN));
        assert_eq!(Manifest::decode(GOLDEN, &manifest.segment), Ok(manifest));
    }

    #[test]
    fn the_manifest_of_a_compacted_segment_has_the_digest_of_its_frames() {
        let compacted = Manifest { frames: Some(FramesDigest(0xfe)), ..manifest() };
        let text = String::from_utf8(compacted.encode().to_vec()).unwrap();
        assert!(text.contains("\"frames\": \"00000000000000fe\""), "{text}");
        assert_eq!(Manifest::decode(text.as_bytes(), &compacted.segment), Ok(compacted));
    }

    /// Changes each byte to several others. Only the value of a field can change without being noticed
    /// by the JSON decoder, and the digest covers all values.
    #[test]
    fn every_changed_byte_is_detected() {
        let segment = manifest().segment;
        for at in 0..GOLDEN.len() {
            for change in [1, 2, 16, 32] {
                let mut bytes = GOLDEN.to_vec();
                bytes[at] ^= change;
                assert!(Manifest::decode(&bytes, &segment).is_err(), "byte {at}, change {change}");
            }
        }
        for len in 0..GOLDEN.len() {
            assert!(Manifest::decode(&GOLDEN[..len], &segment).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn a_manifest_of_a_newer_format_or_another_segment_is_refused() {
        let manifest = manifest();
        let newer = br#"{"format": 2, "other": true}"#;
        let refused = Manifest::decode(newer, &manifest.segment);
        assert_eq!(refused, Err(ManifestFault::UnknownFormat { found: 2 }));

        let other = ArchivedSegment { base: Offset(101), ..manifest.segment };
        assert_eq!(Manifest::decode(GOLDEN, &other), Err(ManifestFault::Mismatch));
        let too_few = Manifest { pieces: vec![Digest::of(b"first")], ..manifest };
        assert_eq!(Manifest::decode(&too_few.encode(), &too_few.segment), Err(ManifestFault::Mismatch));
    }

    #[test]
    fn the_largest_segment_fits_into_a_manifest() {
        let len = tidelog_engine::replica::LogConfig::SEGMENT_BYTES_MAX + (64 << 20);
        let count = usize::try_from(len.div_ceil(PIECE_BYTES)).unwrap();
        let largest = Manifest { len, pieces: vec![Digest::of(b""); count], ..manifest() };
        assert!(wide(largest.encode().len()) * 3 <= MANIFEST_BYTES_MAX + (32 << 10));
    }
}
