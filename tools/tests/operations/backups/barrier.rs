//! docs/reference/backups.md: a backup is a consistent point, and waits for nothing that it does not need.

use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use tidelog_client::{BackupProgress, BackupStep, Client};
use tidelog_messages::protocol::{self, Answer, BarrierStep, Request, RequestError};
use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use super::queues::{accept, client_of, start};
use super::{archived_cluster, incomplete, objects, records};
use crate::cluster::{Cluster, eventually, number, output};

fn three_archived_nodes() -> (Cluster, tempfile::TempDir) {
    let store = tempfile::tempdir().unwrap();
    (Cluster::with(3, &["--archive", &format!("file://{}", store.path().display())]), store)
}

fn leader_of(cluster: &Cluster, channel: &str) -> u64 {
    let describe = ["channel", "describe", channel];
    let leader = "/partitions/0/leader";
    let found =
        cluster.wait_for(&describe, "a leader", |it| it.pointer(leader).is_some_and(|it| it.is_u64()));
    number(&found, leader)
}

/// Takes one step of a barrier. A copy returns its last entry.
pub(super) async fn take_step(
    client: &Client,
    token: u64,
    group: GroupId,
    step: BarrierStep,
) -> Result<Option<(Term, RaftIndex)>, RequestError> {
    let answer =
        protocol::Cluster::call(client, Request::Barrier { token, group, step }, Bytes::new()).await?;
    let Answer::Barrier { noted } = answer else { panic!("{answer:?}") };
    Ok(noted)
}

async fn save(client: &Client, step: BackupStep) {
    for _ in 0..120 {
        match client.admin().back_up(step.clone()).await.unwrap() {
            BackupProgress::Working { .. } => {}
            BackupProgress::Failed { reason, .. } => panic!("{reason}"),
            BackupProgress::Saved { .. } | BackupProgress::Complete { .. } => return,
        }
    }
    panic!("the step does not end");
}

/// Regression: each raft group noted its readers and its log ends at a moment of its own. So a backup had accepted jobs
/// without their results.
#[tokio::test]
async fn a_restore_takes_all_readers_from_the_first_copy_and_the_logs_from_the_second() {
    let (cluster, store, _) = archived_cluster();
    let client = client_of(&cluster);
    cluster.create("jobs", &[]);

    let step = |token, group, saved| {
        let name = "night".to_owned();
        let channels = Vec::new();
        BackupStep { name, token, channels, reads_back: true, group, saved }
    };
    let mut saved = Vec::new();

    for (token, position) in [(1, "3"), (2, "6")] {
        cluster.send("jobs", &records(0..5));
        accept(&client, "senders", "jobs", 3).await;
        cluster.json(&["cursor", "set", "jobs", "mirror", position]);
        cluster.json(&["group", "reset", "billing", "--channel", "jobs", "--to", position, "--apply"]);
        for group in client.admin().archive().await.unwrap().groups {
            let (term, index) = take_step(&client, token, group, BarrierStep::Note).await.unwrap().unwrap();
            save(&client, step(token, group, Vec::new())).await;
            saved.push((group, term, index));
        }
    }

    saved.sort_unstable();
    save(&client, step(2, GroupId::META, saved.clone())).await;

    let restored = cluster.json(&["restore", "--backup", "night", "--channel", "jobs", "--as", "copy"]);
    assert_eq!(number(&restored, "/partitions/0/offsets/1"), 10);
    let log = client.log("copy", 0).await.unwrap();
    let cursor = client.cursors("copy", log).await.unwrap()[0].offset.get();
    let billing = cluster.json(&["group", "describe", "billing"]);
    let commit = billing["partitions"].as_array().unwrap().iter().find(|it| it["channel"] == "copy").unwrap();
    assert_eq!(
        (cursor, number(commit, "/committed"), start(&client, "senders", "copy").await),
        (3, 3, Some(3))
    );

    // The second copy never takes the place of a lost first one.
    let of_jobs = client.channel("jobs").await.unwrap().partitions[0].group;
    let (group, term, index) = saved.into_iter().find(|(group, ..)| *group == of_jobs).unwrap();
    for path in objects(store.path(), &format!("/{group}/{term}-{index}-")) {
        std::fs::remove_file(path).unwrap();
    }

    incomplete(&cluster, &["--backup", "night", "--channel", "jobs", "--as", "rest"]);
    assert!(start(&client, "senders", "rest").await <= Some(3));
}

/// Regression: the empty raft group of a deleted channel stays, and every backup waited for it.
#[test]
fn a_backup_does_not_wait_for_the_only_node_of_a_deleted_channel() {
    let (cluster, _store) = three_archived_nodes();
    cluster.create("orders", &[]);
    cluster.send("orders", &records(0..10));
    cluster.create("scratch", &["--replicas", "1"]);

    let node = leader_of(&cluster, "scratch");
    let saved = cluster.json(&["backup"]);
    assert_eq!(saved["partitions"].as_array().unwrap().len(), 2);
    cluster.delete("scratch");
    cluster.kill(node);
    let saved = cluster.json(&["backup", "--wait-seconds", "30"]);
    assert_eq!(number(&saved, "/partitions/0/archived"), 10);
}

/// Regression: a backup waited for the repair of a segment, and asked for a checkpoint each second. The repair needed
/// another node with a checkpoint that was as new, and never found one.
#[test]
fn a_node_that_writes_a_checkpoint_each_second_repairs_its_damage() {
    let (cluster, _store) = three_archived_nodes();
    cluster.create("orders", &[]);
    cluster.send("orders", &records(0..100));

    let read = ["consume", "orders", "--until-end", "--node", "0"];
    let write_until_readable = || {
        eventually("node 0 serves the records", || {
            cluster.send("orders", &records(0..1));
            output(&mut cluster.command(&read)).stdout.starts_with(&records(0..100))
        });
    };

    write_until_readable();
    cluster.down();
    let config = cluster.dir().join("node-0/config.toml");
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap() + "\n[checkpoint]\nseconds = 1\n")
        .unwrap();

    let path = objects(&cluster.dir().join("node-0/data/logs"), ".seg").remove(0);
    let position = std::fs::read(&path).unwrap().windows(4).position(|bytes| bytes == b"50,,").unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"?", position.try_into().unwrap()).unwrap();
    cluster.up();

    output(&mut cluster.command(&read));
    eventually("node 0 repairs the segment", || {
        cluster.send("orders", &records(0..1));
        cluster.log(0).contains("repaired damaged records")
    });
    write_until_readable();
}
