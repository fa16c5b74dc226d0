//! What the tools say about a node that has dropped obsolete records, and has not got its snapshot.

use tidelog_node::unsafe_recovery::dropped::take_dropped;

use super::*;
use crate::returning::Old;

const WAYS: [Old; 2] = [Old::Trimmed, Old::TrimmedInActiveSegment];

impl Cluster {
    /// Node 2 drops its old records, and the snapshot still does not fit.
    async fn drop_old_records(&mut self, old: Old) -> (GroupId, LogId) {
        let (group, _, log) = self.return_to_small_disk(old).await;
        self.fill(group, log).await;
        self.links.join();
        self.wait("node 2 drops its records", |cluster| cluster.has_dropped_old_records(log)).await;
        (group, log)
    }
}

fn image_without(old: Old) -> (Image, GroupId, LogId) {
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
