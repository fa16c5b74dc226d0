//! Transfers into staging: which bytes are fetched, which are not, and how an interrupted transfer
//! continues.

use std::path::PathBuf;

use tidelog_engine::log::AppendStamp;
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation};
use tidelog_wire::ids::{LeaderEpoch, Offset, RaftIndex, TimestampMs};

use super::super::*;
use super::site::{LARGE_SEGMENTS, Leader, Site, batch, log};

#[test]
fn a_manifest_lists_exactly_the_files_of_its_checkpoint() {
    let leader = Leader::new();
    let logs: Vec<_> = leader.manifest.logs.iter().map(|files| files.log).collect();
    assert_eq!(logs, [log(0), log(1)], "the empty log has no file");

    let [first, trimmed] = &leader.manifest.logs[..] else { panic!() };
    assert_eq!(first.files[0].base, Offset(0));
    assert_eq!(first.files.last().unwrap().end, Offset(180), "records after the checkpoint are not in it");
    assert!(trimmed.files[0].base > Offset(0) && trimmed.files[0].base <= Offset(100));
    assert!(first.files.len() > 3);
    let checkpoint = leader.manifest.checkpoint().unwrap();
    assert_eq!(checkpoint.last_durable, checkpoint.applied, "state of one replica only is left out");
}

#[test]
fn two_replicas_create_the_same_manifest() {
    let leader = Leader::new();
    let mut other = Site::format(2);
    other.create_logs(3);
    other.append(0, 60);
    other.writers[1].set_log_start(Offset(100)).unwrap();

    let applied = leader.manifest.snapshot;
    let checkpoint = other.checkpoint(applied, applied);
    let manifest =
        build_manifest(&*other.storage, &other.dir, super::site::CLUSTER, &checkpoint, &[]).unwrap();
    assert_eq!(digest(&manifest.encode()), leader.metadata.digest);
}

#[test]
fn an_empty_replica_fetches_every_byte_once() {
    let leader = Leader::new();
    let follower = Site::format(1);
    let staged = leader.fetch(&follower).unwrap();
    assert_eq!(staged.fetched_bytes, leader.manifest.file_bytes() + leader.metadata.manifest_bytes);
    assert!(staged.reused.is_empty());
}

#[test]
fn progress_rises_to_the_length_of_all_files_and_counts_reused_ones() {
    let leader = Leader::new();
    let follower = leader.follower(40);
    let mut fetcher = leader.fetcher(&follower);
    let all = leader.manifest.file_bytes();
    let mut seen = vec![fetcher.progress()];
    while let ask @ FetchStep::Ask { .. } = fetcher.next_step().unwrap() {
        leader.serve(&mut fetcher, &ask, 500).unwrap();
        seen.push(fetcher.progress());
    }

    assert_eq!((seen[0], fetcher.progress()), ((0, None), (all, Some(all))));
    assert!(seen.is_sorted() && seen.iter().any(|(done, _)| (1..all).contains(done)), "{seen:?}");
}

#[test]
fn local_segments_are_reused_and_the_active_one_is_continued() {
    let leader = Leader::new();
    let follower = leader.follower(40);
    let staged = leader.fetch(&follower).unwrap();
    assert!(staged.reused.len() > 3, "sealed segments are used in place: {:?}", staged.reused);
    let all = leader.manifest.file_bytes();
    assert!(staged.fetched_bytes < all / 2, "{} of {all} bytes", staged.fetched_bytes);
    let untouched = follower.read_all(0);
    assert_eq!(untouched.len(), 40, "the current state has not changed");
}

/// A leader wrote a batch ahead and was cut off. Its successor committed the producer's retry. The snapshot then kept
/// the frame of the former leader, because it has the same chain. So the replicas differed in its stamp for good.
#[test]
fn a_frame_that_was_written_ahead_and_never_committed_is_not_reused() {
    let leader = Leader::new();
    let mut follower = leader.follower(41);
    let stamp = AppendStamp {
        raft_index: RaftIndex(43),
        append_time: TimestampMs(9_000),
        leader_epoch: LeaderEpoch(1),
        chain: None,
    };

    let writer = &mut follower.writers[0];
    writer.write_ahead(&[(&batch(41), stamp)]).unwrap();
    assert_eq!(writer.ahead().len(), 1);
    let base = writer.state().active_base;
    let place = writer.ahead()[0].place;
    leader.fetch(&follower).unwrap();

    let staging = staging::Staging::new(follower.disk.storage(), &follower.dir, leader.metadata.group);
    let staged = follower.bytes(&staging.path(log(0), base, staging::Kind::Whole));
    assert!(staged == leader.site.bytes(&place.path(&leader.site.dir)), "the segments differ");
}

/// Under consensus, a sealed segment is synced by the next checkpoint and not when it is sealed. If
/// a snapshot reuses it in place, no such checkpoint follows, so the fetch must sync it.
#[test]
fn a_segment_reused_in_place_survives_a_power_cut_after_the_installation() {
    let leader = Leader::new();
    let mut follower = leader.follower(5);
    follower.append(5, 40);

    let staged = leader.fetch(&follower).unwrap();
    assert!(staged.reused.len() > 3);
    follower.close();
    follower.disk.crash(Crash::LoseUnsynced);
    for (log, file) in leader.manifest.files() {
        if staged.reused.contains(&(log, file.base)) {
            let path = format!("logs/{}/{}/{:020}.seg", log.generation, log.partition, file.base.get());
            let theirs = leader.site.bytes(&leader.site.dir.join(&path));
            assert_eq!(follower.bytes(&follower.dir.join(&path)), theirs, "{path}");
        }
    }
}

/// Regression: the sync of a follower's segments failed, and its replica did not open them again. A snapshot reused
/// them from the page cache, and the next power cut left holes in them.
#[test]
fn a_segment_that_a_failed_sync_has_left_is_written_again_before_its_reuse() {
    let leader = Leader::new();
    let mut follower = leader.follower(5);
    follower.append(5, 40);
    let mut fetcher = leader.fetcher(&follower);
    follower.disk.crash(Crash::FailedSyncs);

    let staged = leader.finish(&mut fetcher).unwrap();
    follower.disk.crash(Crash::LoseUnsynced);

    assert!(staged.reused.len() > 3);
    for (log, base) in staged.reused {
        let path = staging::place(&follower.dir, log, base);
        assert!(follower.bytes(&path) == leader.site.bytes(&path), "{} differs", path.display());
    }
}

/// The cache may drop a page of a failed sync at any time. The file then has its header and its footer, but not all frames.
#[test]
fn a_segment_that_no_checkpoint_covers_is_reused_only_if_it_verifies() {
    let leader = Leader::new();
    let mut follower = leader.follower(5);
    follower.append(5, 40);
    let base = leader.manifest.logs[0].files[2].base;
    follower.disk.flip_bit(&staging::place(&follower.dir, log(0), base), Position(1_000), 0).unwrap();

    let staged = leader.fetch(&follower).unwrap();

    assert!(staged.reused.len() > 3 && !staged.reused.contains(&(log(0), base)), "{:?}", staged.reused);
}

/// Regression: the sync of a fetched segment failed, and the process ended. The next one verified the file in the
/// page cache and synced it, which wrote nothing. A power cut after the installation lost its records.
#[test]
fn a_fetched_segment_whose_sync_has_failed_is_written_again() {
    let leader = Leader::new();
    let mut follower = Site::format(1);
    follower.disk.inject(Fault::next(Operation::Sync, Failure::Io).on_path(".part"));
    assert!(leader.fetch(&follower).unwrap_err().leaves_disk_unknown());
    follower.close();
    follower.disk.crash(Crash::ProcessOnly);
    follower.open();

    leader.fetch(&follower).unwrap();
    follower.disk.crash(Crash::LoseUnsynced);

    let (log, first) = leader.manifest.files().next().unwrap();
    let staging = staging::Staging::new(follower.disk.storage(), &follower.dir, leader.metadata.group);
    let staged = follower.bytes(&staging.path(log, first.base, staging::Kind::Whole));
    assert!(staged == leader.site.bytes(&staging.place(log, first.base)), "the segments differ");
}

#[test]
fn an_interrupted_transfer_continues_where_it_stopped() {
    let leader = Leader::new();
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    let mut breaks = 0;
    let staged = loop {
        match fetcher.next_step().unwrap() {
            FetchStep::Staged(staged) => break staged,
            ask @ FetchStep::Ask { .. } => {
                breaks += 1;
                leader.serve(&mut fetcher, &ask, 1_500).unwrap();
            }
        }
    };
    assert!(breaks > 10);
    assert_eq!(staged.fetched_bytes, leader.manifest.file_bytes() + leader.metadata.manifest_bytes);
}

#[test]
fn a_restart_during_a_fetch_keeps_complete_files_and_fetches_the_rest() {
    let leader = Leader::new();
    for seed in 0..20 {
        let mut follower = Site::format(1);
        let mut fetcher = leader.fetcher(&follower);
        for _ in 0..12 {
            let ask = fetcher.next_step().unwrap();
            leader.serve(&mut fetcher, &ask, 2_500).unwrap();
        }

        drop(fetcher);
        follower.close();
        follower.disk.crash(Crash::PowerCut { seed });
        follower.open();
        leader.fetch(&follower).unwrap();
    }
}

#[test]
fn a_fetch_fails_after_several_rounds_without_a_byte() {
    let leader = Leader::new();
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    let gave_up = loop {
        match fetcher.next_step() {
            Ok(_) => fetcher.ended(TransferEnd::Broken("no route".to_owned())).unwrap(),
            Err(error) => break error,
        }
    };
    let SnapshotError::GaveUp { attempts: 5, last, .. } = gave_up else { panic!("{gave_up}") };
    assert_eq!(last, "no route");
}

#[test]
fn a_fetch_knows_the_space_that_it_needs_before_the_first_file() {
    let leader = Leader::new();
    let mut fetcher = leader.fetcher(&Site::format(1));
    assert_eq!(fetcher.missing_bytes(), None);
    let ask = fetcher.next_step().unwrap();
    leader.serve(&mut fetcher, &ask, u64::MAX).unwrap();
    let file_bytes = leader.manifest.files().map(|(_, file)| file.length).sum();
    assert_eq!((fetcher.progress().0, fetcher.missing_bytes()), (0, Some(file_bytes)));
}

/// Regression: one bad block in the first part of a segment failed the fetch, and each later one.
#[test]
fn an_unreadable_first_part_in_the_log_or_in_staging_is_fetched() {
    let leader = Leader::of(LARGE_SEGMENTS);
    for folder in ["/data/logs", "/data/staging"] {
        let follower = leader.follower(40);
        if folder == "/data/staging" {
            let mut interrupted = leader.fetcher(&follower);
            for bytes_max in [u64::MAX, 1_000] {
                let ask = interrupted.next_step().unwrap();
                leader.serve(&mut interrupted, &ask, bytes_max).unwrap();
            }
        }

        let is_segment = |path: &PathBuf| path.starts_with(folder) && path.extension().is_some();
        let first = follower.disk.files().into_iter().find(is_segment).unwrap();
        follower.disk.spoil(&first, 8_192..8_704).unwrap();

        leader.fetch(&follower).expect(folder);
    }
}

#[test]
fn exported_files_stay_while_they_are_pinned_and_are_refused_afterwards() {
    let mut leader = Leader::new();
    // All records are trimmed, with two checkpoints. Without the pin, the files would be deleted.
    for round in 0..2 {
        let end = leader.site.writers[0].state().end;
        leader.site.writers[0].set_log_start(end).unwrap();
        leader.site.checkpoint(super::site::entry(81 + round, 3), super::site::entry(81 + round, 3));
    }

    let follower = Site::format(1);
    leader.fetch(&follower).unwrap();

    assert_eq!(leader.exports.expire(10_000), []);
    assert_eq!(leader.exports.expire(200_000), [(super::site::GROUP, leader.manifest.snapshot)]);
    let late = Site::format(3);
    let error = leader.fetch(&late).unwrap_err();
    assert!(matches!(error, SnapshotError::GaveUp { .. }), "{error}");
}

/// Story (simulation, seed 834): an exported file was damaged, and a trim had removed it from the log, so nobody
/// repaired it. The follower fetched it again and again. That kept the export, and the follower behind, for an hour.
#[test]
fn only_new_bytes_keep_an_export() {
    let leader = Leader::new();
    assert_eq!(leader.exports.expire(50_000), []);
    leader.fetch(&Site::format(1)).unwrap();
    assert_eq!(leader.exports.expire(100_000), []);
    leader.fetch(&Site::format(1)).unwrap();
    assert_eq!(leader.exports.expire(120_000), [(super::site::GROUP, leader.manifest.snapshot)]);
}

#[test]
fn a_slow_transfer_keeps_its_export() {
    let leader = Leader::new();
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    let mut now_ms = 0;
    let manifest = fetcher.next_step().unwrap();
    leader.serve(&mut fetcher, &manifest, u64::MAX).unwrap();

    while let ask @ FetchStep::Ask { .. } = fetcher.next_step().unwrap() {
        now_ms += 50_000;
        assert_eq!(leader.exports.expire(now_ms), []);
        leader.serve(&mut fetcher, &ask, 100).unwrap();
    }
    assert!(now_ms > 3_600_000);
    assert_eq!(leader.exports.expire_old().len(), 1, "only a full disk would have ended it");
}

#[test]
fn a_newer_snapshot_continues_with_the_staged_files_of_the_older_one() {
    let mut leader = Leader::new();
    let follower = Site::format(1);
    let first = leader.fetch(&follower).unwrap();
    let checkpoint = leader.site.checkpoint(super::site::entry(81, 3), super::site::entry(81, 3));
    let manifest =
        build_manifest(&*leader.site.storage, &leader.site.dir, super::site::CLUSTER, &checkpoint, &[])
            .unwrap();
    let exported = leader.exports.offer(manifest, std::sync::Arc::new(())).unwrap();

    leader.metadata.digest = exported.digest;
    leader.metadata.manifest_bytes = exported.manifest_bytes;
    leader.metadata.snapshot = exported.snapshot;

    let second = leader.fetch(&follower).unwrap();
    assert!(
        second.fetched_bytes < first.fetched_bytes / 2,
        "{} then {}",
        first.fetched_bytes,
        second.fetched_bytes
    );
}
