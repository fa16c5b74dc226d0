//! New replicas of a log whose old records are only in the archive.

use super::*;
use crate::nodes::records::values_of;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_copies_only_the_local_records_and_reads_the_others_from_the_archive() {
    let mut archived = ArchivedCluster::start(|_| {}).await;
    let cluster = &mut archived.cluster;
    let log = archived.log;
    let written: Vec<_> = (0..100).map(|number| format!("{number:3000}")).collect();
    for value in &written {
        cluster.append(log, value).await;
    }

    cluster.until("local retention", || cluster.node(0).reader(log).unwrap().start() >= Offset(95)).await;
    cluster.join().await;
    cluster.join().await;
    cluster.voters_are(&[0, 1, 2]).await;
    cluster.caught_up(1, log, Offset(100)).await;
    cluster.kill(0).await;

    let node = cluster.node(1);
    let fetched = node.metrics().snapshot_bytes_fetched.get();
    assert!((3_000..30_000).contains(&fetched), "{fetched} of 300,000 bytes");
    assert_eq!(node.log_start(log), Some(Offset(0)));
    cluster.until("the node knows its archive", || node.archive_reader().is_some()).await;

    let archive = node.archive_reader().unwrap().before(&node.reader(log).unwrap()).unwrap();
    let mut values = Vec::new();
    let mut from = Offset(0);
    while from < Offset(95) {
        let read = archive.read(log, from, 1 << 20).await.unwrap();
        from = read.next;
        values.extend(read.batches.into_iter().flat_map(values_of));
    }

    assert_eq!(values[..95], written[..95]);
    let downloaded = node.metrics().archive_downloaded_bytes.get();
    assert!(downloaded > 250_000, "the metric has {downloaded} bytes");
}
