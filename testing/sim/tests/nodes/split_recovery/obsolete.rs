//! The unsafe recovery of a node that has dropped obsolete records, and has not got its snapshot.

use super::*;
use crate::returning::OldRecords;

/// Regression: the trim was lost with the other nodes. The records before it were missing, and nothing reported that.
#[test]
fn records_that_were_dropped_for_a_lost_snapshot_count_as_damaged() {
    let mut left = None;
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, _, log) = cluster.return_to_small_disk(OldRecords::Trimmed).await;
        // Now the snapshot does not fit.
        cluster.fill(group, log).await;
        cluster.links.join();
        cluster.wait("node 2 drops its records", |cluster| cluster.has_dropped_old_records(log)).await;
        cluster.kill(2);
        left = Some((cluster.image(2, "without old records", 0), log));
    });
    let (image, log) = left.unwrap();

    let recovered = image.recover_without([0, 1]);

    let mut cluster = Cluster::new(1);
    cluster.insert_image(2, &recovered);
    cluster.play(async |cluster| {
        cluster.start_without_links(log).await;
        let damage = cluster.node(2).reader(log).unwrap().damage();
        assert_eq!(damage.first().map(|range| range.start), Some(Offset::ZERO));
    });
}
