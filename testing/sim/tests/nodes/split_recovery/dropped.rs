//! What the tools say about a node that has dropped obsolete records, and has not got its snapshot.

use tidelog_engine::storage::sim_disk::{Failure, Fault, Recurrence};
use tidelog_node::unsafe_recovery::dropped::take_dropped;

use super::*;
use crate::returning::OldRecords;

const WAYS: [OldRecords; 2] = [OldRecords::Trimmed, OldRecords::TrimmedInActiveSegment];

impl Cluster {
    /// Node 2 drops its old records, and the snapshot still does not fit.
    async fn drop_old_records(&mut self, old: OldRecords) -> (GroupId, LogId) {
        let (group, _, log) = self.return_to_small_disk(old).await;
        self.fill(group, log).await;
        self.links.join();
        self.wait("node 2 drops its records", |cluster| cluster.has_dropped_old_records(log)).await;
        (group, log)
    }
}

fn image_without(old: OldRecords) -> (Image, GroupId, LogId) {
    let mut left = None;
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, log) = cluster.drop_old_records(old).await;
        cluster.kill(2);
        left = Some((cluster.image(2, "without old records", 0), group, log));
    });
    left.unwrap()
}

/// Regression: `cluster compare --deep` skipped the dropped records in silence, and called the replica verified.
#[test]
fn a_verification_counts_the_dropped_records() {
    for old in WAYS {
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            let (_, log) = cluster.drop_old_records(old).await;
            let verify =
                |number| cluster.node(number).reader(log).unwrap().verify(Offset::ZERO, u64::MAX).unwrap();

            assert!(verify(2).dropped_offsets > 0, "{old:?}");
            assert_eq!((verify(2).bad, verify(1).dropped_offsets), (Vec::new(), 0), "{old:?}");
            let answer = cluster.broker(2).records().verify(log, Offset::ZERO).await.unwrap();
            assert!(answer.dropped_offsets > 0, "{old:?}");
        });
    }
}

/// Regression: the doctor took the dropped records for damage, and advised to replace the disk.
#[test]
fn the_offline_tools_tell_dropped_records_from_damage() {
    for old in WAYS {
        let (image, _, _) = image_without(old);
        let damage_of = |image: &Image| {
            let storage = image.disk.storage();
            let target = offline::find(storage.as_ref(), data()).unwrap();
            let mut damage = offline::verify(storage.as_ref(), &target, &mut |_| {}).damage;
            take_dropped(&storage, &target, &mut damage);
            damage
        };

        assert_eq!(damage_of(&image), [], "{old:?}");
        assert_ne!(damage_of(&image.without(&data().join("staging"))), [], "{old:?}");
    }
}

/// Regression: the recovered node could give no snapshot to a new node, and nothing named the trim that it needed.
#[test]
fn a_recovery_names_the_trim_that_removes_the_dropped_records() {
    for old in WAYS {
        let (image, group, log) = image_without(old);
        let mut trims = Vec::new();
        let recovered = image.after(|storage, dir| {
            let lost = [0, 1].map(NodeId).into();
            trims = majority::accept(storage, dir, NOW, &lost, &[], &[]).unwrap().trims;
        });
        let [trim] = trims.as_slice() else { panic!("{old:?}: {trims:?}") };
        assert_eq!((trim.channel.as_str(), trim.log), ("orders", log));

        let mut cluster = Cluster::new(1);
        cluster.insert_image(2, &recovered);
        cluster.play(async |cluster| {
            cluster.start_without_links(log).await;
            let command = LogCommand::SetLogStart { start: trim.to };
            let is_set = |outcome: &Outcome| *outcome == Outcome::LogStartSet { start: trim.to };
            cluster.done(group, Command::Log { log, command }, is_set).await;

            let reader = cluster.node(2).reader(log).unwrap();
            assert_eq!(reader.verify(Offset::ZERO, u64::MAX).unwrap().bad, [], "{old:?}");
            assert_eq!(reader.file_damage(), [], "{old:?}");
        });
    }
}

/// Writes the file `obsolete` as after a snapshot in which `log` begins at `trimmed`.
fn record_obsolete(disk: &SimDisk, group: GroupId, log: LogId, end: u64, trimmed: u64) {
    let mut content = tidelog_wire::fields::FieldWriter::new();
    for offset in [end, trimmed] {
        content.put(&1_u32).put(&log).put(&offset);
    }

    let content = content.into_bytes();
    let file = [crc32c::crc32c(&content).to_le_bytes().as_slice(), &content[..]].concat();
    let storage = disk.storage();
    let dir = data().join("staging").join(group.to_string());
    create_dir_durably(storage.as_ref(), data(), &dir).unwrap();
    replace_file(storage.as_ref(), &dir.join("obsolete"), &file).unwrap();
}

/// Regression: the node had cut its segments elsewhere than the others. The trim went to the end of its segment, and so
/// deleted records that the group had kept.
#[test]
fn a_recovery_names_no_trim_beyond_that_of_the_group() {
    let trim_of = |image: &Image| {
        let mut trims = Vec::new();
        image.after(|storage, dir| {
            let lost = [0, 1].map(NodeId).into();
            trims = majority::accept(storage, dir, NOW, &lost, &[], &[]).unwrap().trims;
        });
        Vec::from_iter(trims.iter().map(|trim| trim.to.get()))
    };

    let mut left = None;
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, _, log) = cluster.return_to_small_disk(OldRecords::Trimmed).await;
        cluster.kill(2);
        left = Some((cluster.image(2, "with all records", 0), group, log));
    });

    let (whole, group, log) = left.unwrap();
    record_obsolete(&whole.disk, group, log, 5, 10);
    let without_hole = trim_of(&whole);

    let (punched, group, log) = image_without(OldRecords::TrimmedInActiveSegment);
    record_obsolete(&punched.disk, group, log, 5, 10);

    assert_eq!((without_hole, trim_of(&punched)), (vec![5], vec![10]));
}

/// Regression: a recovery on another node had lost the trim, so the snapshot had the dropped records again. They still counted
/// as obsolete. Their damage was ignored, and a start removed them if the staging directory had stayed.
#[test]
fn no_record_of_an_installed_snapshot_is_obsolete() {
    for restarts in [false, true] {
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            let (group, _, log) = cluster.return_to_small_disk(OldRecords::Kept).await;
            cluster.kill(2);
            let disk = cluster.nodes[2].disk.clone();
            disk.set_free_bytes(1 << 30);
            record_obsolete(&disk, group, log, 90, 90);
            cluster.start_without_links(log).await;
            assert!(cluster.has_dropped_old_records(log));

            cluster.links.join();
            // The first removal is that of the manifest's temporary file.
            let manifest = data().join("staging").join(group.to_string()).join("manifest");
            let fault = Fault::next(Operation::Remove, Failure::Io).on_path(manifest.to_str().unwrap());
            disk.inject(Fault { after: 1, lasting: Recurrence::Always, ..fault });
            cluster.wait("node 2 catches up", |cluster| cluster.has_caught_up(log)).await;
            disk.clear_faults();
            assert!(disk.files().contains(&manifest), "the staging directory stays");
            if restarts {
                cluster.kill(2);
                cluster.start_without_links(log).await;
            }

            let reader = cluster.node(2).reader(log).unwrap();
            reader.read(Offset(1), 1).unwrap();
            disk.flip_bit(&reader.segment_path(Offset::ZERO), Position(20_000), 0).unwrap();
            let verified = reader.verify(Offset::ZERO, u64::MAX).unwrap();
            assert_eq!((verified.bad.len(), verified.dropped_offsets), (1, 0), "restarts: {restarts}");
        });
    }
}
