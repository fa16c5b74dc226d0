//! Recovery and the offline tools use one classifier. These tests cover the cases in which they used
//! to disagree.

use tidelog_engine::offline::{self, DamageCause, Finding, VerificationReport};
use tidelog_engine::segment::frame::{FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES};
use tidelog_engine::segment::header::SegmentHeader;
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_wire::ids::{LogId, Offset, Partition, TimestampMs};

use crate::offline::doubts::{assert_left_alone, embedded, last, mend};
use crate::offline::repair::{bases, frames, replace, stopped};
use crate::world::{LOG, append_durably, batch, data, empty_embedded, read_file, segment_path, shared};

fn verify(disk: &SimDisk) -> VerificationReport {
    let target = offline::find(disk.storage().as_ref(), data()).unwrap();
    offline::verify(disk.storage().as_ref(), &target, &mut |_| {})
}

fn index(position: u64) -> usize {
    usize::try_from(position).unwrap()
}

/// Regression: a misdirected write had replaced only the header of a segment. Recovery used its
/// frames, but a repair moved the whole segment to quarantine.
#[test]
fn a_segment_under_a_foreign_header_keeps_its_frames() {
    let disk = stopped();
    let healthy = read_file(&disk, &segment_path(0));
    let own = SegmentHeader::decode(&healthy).unwrap();
    let foreign = SegmentHeader { log: LogId { partition: Partition(4), ..LOG }, ..own };
    replace(&disk, &segment_path(0), &[&foreign.encode(), &healthy[80..]].concat());

    let damage = verify(&disk).damage;
    assert!(matches!(damage[..], [Finding { why: DamageCause::Overwritten { .. }, .. }]), "{damage:#?}");
    let done = mend(&disk, data(), None);
    assert!(done.left.is_empty(), "{done:#?}");
    assert!(read_file(&disk, &segment_path(0)) == healthy, "{done:#?}");
}

/// Regression: a repair cut frames of a newer release as a torn tail. Recovery refuses to open such
/// a log.
#[test]
fn a_tail_of_a_newer_release_is_not_cut() {
    let disk = embedded();
    let at = frames(&disk, &last(&disk)).last().unwrap().start;
    let mut bytes = read_file(&disk, &last(&disk));
    let (header, batch) = bytes[index(at)..].split_at_mut(FRAME_HEADER_BYTES);
    let newer = FrameHeader { format: 2, ..FrameHeader::decode(header).unwrap() };
    header.copy_from_slice(&newer.sealed(Position(at), &batch[..PREFIX_BYTES]).encode());
    replace(&disk, &last(&disk), &bytes);
    let left = assert_left_alone(&disk, data());
    assert!(left.iter().any(|one| one.why.is_newer()), "{left:#?}");
}

/// Regression: `segment verify` called the unreadable end of an embedded log a torn tail, which was
/// never acknowledged. Recovery makes the log read-only, because it may contain acknowledged records.
#[test]
fn the_unreadable_end_of_an_embedded_log_is_no_torn_tail() {
    let disk = embedded();
    let path = last(&disk);
    let at = frames(&disk, &path).last().unwrap().start;
    disk.spoil(&path, at..at + 1).unwrap();
    let verified = verify(&disk);
    assert_eq!(verified.torn, []);
    let is_told = |one: &Finding| one.path == path && matches!(one.why, DamageCause::Unreadable { .. });
    assert!(verified.damage.iter().any(is_told), "{verified:#?}");
    assert_eq!(shared(&disk).1.read_only, Some(path));
}

/// Regression: behind damage followed a stale frame that a misdirected write had put there. The
/// intact frame after it was reported as damaged too.
#[test]
fn an_intact_frame_behind_a_stale_one_is_not_damaged() {
    let disk = stopped();
    let path = segment_path(bases(&disk)[1]);
    let all = frames(&disk, &path);
    assert_eq!(frames(&disk, &segment_path(0))[..4], all[..4], "both segments have the same layout");

    let stale = index(all[2].start)..index(all[2].end);
    let mut bytes = read_file(&disk, &path);
    bytes[stale.clone()].copy_from_slice(&read_file(&disk, &segment_path(0))[stale]);
    bytes[index(all[1].start) + 70] ^= 1;
    replace(&disk, &path, &bytes);

    let damage: Vec<_> =
        verify(&disk).damage.into_iter().map(|one| (one.bytes.start, one.bytes.end)).collect();
    assert_eq!(damage, [(all[1].start, all[2].end)]);
}

/// Regression: a trim had recorded how far the last segment of an embedded log was durable. When its
/// last frame was damaged later, recovery cut it like a torn tail.
#[test]
fn durable_bytes_stay_in_the_last_segment_of_an_embedded_log() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..8, 1, 100, TimestampMs(5));
    log.trim(Offset(1)).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);

    let path = segment_path(0);
    let lost = frames(&disk, &path).last().unwrap().clone();
    disk.flip_bit(&path, Position(lost.start + 70), 2).unwrap();

    let before = read_file(&disk, &path);
    let (log, recovery) = shared(&disk);
    assert_eq!(recovery.damage, [Offset(7)..Offset(8)]);
    assert!(read_file(&disk, &path)[..index(lost.end)] == before[..index(lost.end)], "{recovery:#?}");
    assert_eq!(log.append_durable(&batch(8, 1, 100), TimestampMs(5)).unwrap().base_offset, Offset(8));
}
