//! docs/reference/restore.md: a restore returns the whole state of work queues, and they read from the archive.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tidelog_archive::{Archive, ArchiveId, remote};
use tidelog_client::{
    AcknowledgeType, Client, ClientOptions, DEAD_LETTER_CHANNEL, DeadLetterAction, FailureReport, Job,
    Profile, QueueInfo, SettleResult, WorkerOptions,
};
use tidelog_messages::protocol::{self, QueueRequest, Request};
use tidelog_state::archived::ArchivedState;
use tidelog_testkit::eventually_async;
use tidelog_wire::ids::{GroupId, LogId, Offset};

use super::{incomplete, objects, records};
use crate::cluster::{Cluster, eventually, flights};
use crate::operations::restored_clients::archived_cluster;

const PRINCIPAL: &str = "errors.deadletterqueue.principal";

pub(super) fn client_of(cluster: &Cluster) -> Client {
    Client::new(Profile::load(&cluster.0).unwrap(), ClientOptions::default()).unwrap()
}

async fn subscribe(client: &Client, group: &str, channel: &str, start: u64) {
    let log = client.log(channel, 0).await.unwrap();
    client.admin().subscribe(group, channel, &[(log, Offset(start))]).await.unwrap();
}

/// The queue of a group in the only partition of a channel.
async fn queue(client: &Client, group: &str, channel: &str) -> Option<QueueInfo> {
    let log = client.log(channel, 0).await.unwrap();
    client.admin().share_group(group).await.unwrap()?.queues.into_iter().find(|queue| queue.log == log)
}

/// The first unfinished offset of that queue.
pub(super) async fn start(client: &Client, group: &str, channel: &str) -> Option<u64> {
    Some(queue(client, group, channel).await?.start.get())
}

/// Locks the next job of `senders`, and acknowledges it.
async fn next_job(client: &Client, channel: &str, kind: AcknowledgeType) -> Job {
    let worker = client.worker(channel, WorkerOptions::new("senders")).await.unwrap();
    let mut jobs = worker.take_within(1, Duration::from_secs(60)).await.unwrap();
    worker
        .fail(&jobs, kind, FailureReport { exit_code: Some(65), ..FailureReport::default() })
        .await
        .unwrap();
    jobs.pop().unwrap()
}

/// Retries the dead letter of `senders` at offset 0.
async fn retry(client: &Client, channel: &str) -> SettleResult {
    let log = client.log(channel, 0).await.unwrap();
    client
        .admin()
        .settle_dead_letters("senders", channel, log, &[Offset::ZERO], DeadLetterAction::Retry)
        .await
        .unwrap()
}

/// Takes and accepts so many records, and returns their offsets.
pub(super) async fn accept(client: &Client, group: &str, channel: &str, count: usize) -> Vec<u64> {
    let worker = client.worker(channel, WorkerOptions::new(group)).await.unwrap();
    let mut offsets = Vec::new();
    while offsets.len() < count {
        let left = u32::try_from(count - offsets.len()).unwrap();
        let jobs = worker.take_within(left, Duration::from_secs(60)).await.unwrap();
        assert!(!jobs.is_empty(), "only {offsets:?} are delivered");
        worker.accept(&jobs).await.unwrap();
        offsets.extend(jobs.iter().map(|job| job.record.offset.get()));
    }
    offsets
}

async fn removes_finished(client: &Client, channel: &str) -> bool {
    let settings = client.admin().settings(channel).await.unwrap();
    settings.iter().any(|setting| setting.name == "retention.finished" && setting.value == "true")
}

fn has_line(result: &Value, list: &str, parts: &[&str]) -> bool {
    let has_all = |line: &Value| parts.iter().all(|part| line.as_str().unwrap().contains(part));
    result.get(list).unwrap().as_array().unwrap().iter().any(has_all)
}

/// A backup `monday` with 10 jobs. `senders` has finished 6 and has dead letters, and `auditors` has finished 2.
async fn backed_up_jobs() -> (Cluster, tempfile::TempDir, String) {
    let (cluster, store, url) = archived_cluster();
    let client = client_of(&cluster);
    cluster.create("jobs", &["--set", "retention.finished=true", "--set", "delivery.delay.enable=true"]);
    for job in 0..10 {
        cluster.send("jobs", &records(job..job + 1));
    }

    subscribe(&client, "auditors", "jobs", 2).await;
    client.admin().subscribe("auditors", "reports", &[]).await.unwrap();
    accept(&client, "senders", "jobs", 6).await;
    cluster.json(&["backup", "--name", "monday"]);
    (cluster, store, url)
}

#[tokio::test]
async fn a_restore_returns_share_groups_and_names_those_that_it_cannot() {
    let (old, _store, url) = backed_up_jobs().await;
    drop(old);
    let new = Cluster::of(1);
    let monday = ["--from", &url, "--backup", "monday"];
    let client = client_of(&new);

    // A client has created the channel, which would deliver delayed records at once.
    new.create("jobs", &[]);
    assert!(has_line(&incomplete(&new, &monday), "missing", &["E3420"]));
    assert!(new.consume(&["jobs", "--until-end"]).is_empty());
    new.delete("jobs");

    // A consumer group has taken a name, so nothing may remove the records that this share group needs.
    client.admin().delete_share_group("auditors", None).await.unwrap();
    new.create("reports", &[]);
    new.send("reports", &records(0..3));
    new.json(&["group", "reset", "auditors", "--channel", "reports", "--to", "0", "--apply"]);

    let partly = incomplete(&new, &monday);
    assert!(has_line(&partly, "missing", &["share group auditors", "`jobs`"]), "{partly}");
    assert!(!removes_finished(&client, "jobs").await, "{partly}");

    client.admin().delete_consumer_group("auditors").await.unwrap();
    let whole = new.json(&[&["restore"], &monday[..]].concat());
    assert_eq!(
        (&whole["share_groups"], &whole["may_lack_dead_letters"]),
        (&json!(2), &Value::Null),
        "{whole}"
    );
    assert!(removes_finished(&client, "jobs").await, "{whole}");
    assert_eq!(start(&client, "auditors", "jobs").await, Some(2));
    assert_eq!(
        start(&client, "auditors", "reports").await,
        Some(0),
        "a later channel begins at its first record"
    );

    let settings = client.admin().share_group("senders").await.unwrap().unwrap().settings;
    assert!(settings.iter().any(|own| own.name == DEAD_LETTER_CHANNEL && own.value == "dlq.senders"));
    assert_eq!(accept(&client, "senders", "jobs", 4).await, [6, 7, 8, 9]);
}

#[tokio::test]
async fn retention_keeps_a_record_that_every_group_has_skipped_also_after_a_restore() {
    let (old, _store, url) = archived_cluster();
    // Each record fills a segment.
    old.create("jobs", &["--set", "segment.bytes=4096"]);
    for header in ["type=a", "type=b", "type=c", "type=a", "type=b"] {
        old.send_with(&["jobs", "--header", header], &[b'x'; 5_000]);
    }

    for (group, offsets) in [("a", [0, 3]), ("b", [1, 4])] {
        old.json(&["group", "configure", group, "--set", &format!("share.filter=type={group}")]);
        assert_eq!(accept(&client_of(&old), group, "jobs", 2).await, offsets);
    }
    old.json(&["backup", "--name", "night"]);
    drop(old);

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url, "--backup", "night"]);
    new.json(&["channel", "configure", "jobs", "--set", "retention.finished=true"]);

    let start_from = |offset: u64| {
        let has_moved = |channel: &Value| channel["starts"][0]["log"]["offset"].as_u64() >= Some(offset);
        new.wait_for(&["channel", "describe", "jobs"], "the log start moves", has_moved)["starts"][0]["log"]
            .take()
    };
    let start = start_from(2);
    assert_eq!((&start["offset"], &start["held_by"]), (&json!(2), &json!("filter")));

    let group = new.json(&["group", "describe", "b"]);
    assert_eq!((&group["skipped"], &group["partitions"][0]["unclaimed"]), (&json!(3), &json!(2)));

    new.json(&["group", "configure", "c", "--set", "share.filter=type=c"]);
    assert_eq!(accept(&client_of(&new), "c", "jobs", 1).await, [2]);
    start_from(4);
}

#[tokio::test]
async fn a_restore_replaces_a_queue_only_until_a_worker_has_used_it() {
    let (old, _store, url) = backed_up_jobs().await;
    drop(old);
    let new = Cluster::of(1);
    let monday = ["restore", "--from", &url, "--backup", "monday"];
    let client = client_of(&new);
    new.json(&monday);

    // As a worker does that comes before the restore.
    let subscribe_too_late = async || {
        client.admin().delete_share_group("auditors", Some("jobs")).await.unwrap();
        subscribe(&client, "auditors", "jobs", 9).await;
    };

    subscribe_too_late().await;
    new.json(&monday);
    assert_eq!(start(&client, "auditors", "jobs").await, Some(2));

    subscribe_too_late().await;
    accept(&client, "auditors", "jobs", 1).await;
    let skipped = incomplete(&new, &monday[1..]);
    assert!(has_line(&skipped, "missing", &["auditors", "E3421", "offset 10", "source at 2"]), "{skipped}");
    assert_eq!(start(&client, "auditors", "jobs").await, Some(10));
}

/// Regression: a restore kept only the first unfinished offset. Behind one job that was delayed by 30 days, all 200
/// accepted ones ran again.
#[tokio::test]
async fn a_restore_repeats_no_accepted_job_and_keeps_counts_back_offs_and_delays() {
    let (old, _store, url) = archived_cluster();
    let client = client_of(&old);
    old.create("jobs", &["--set", "delivery.delay.enable=true"]);
    old.send_with(&["jobs", "--delay", "30d"], b"reminder\n");
    old.send("jobs", &records(1..204));
    next_job(&client, "jobs", AcknowledgeType::Release { delay_ms: Some(3_600_000) }).await;
    assert_eq!(accept(&client, "senders", "jobs", 200).await, Vec::from_iter(2..202));

    old.json(&["group", "configure", "senders", "--set", "share.record.lock.duration.ms=3600000"]);
    next_job(&client, "jobs", AcknowledgeType::Renew).await;
    old.json(&["backup", "--name", "night"]);
    drop(old);

    let new = Cluster::of(1);
    for attempt in ["first", "repeated"] {
        let restored = new.json(&["restore", "--from", &url, "--backup", "night"]);
        assert_eq!(restored["queue_notes"], json!([]), "{attempt}");
    }

    let client = client_of(&new);
    for expected in [(202, 2), (203, 1)] {
        let job = next_job(&client, "jobs", AcknowledgeType::Accept).await;
        assert_eq!((job.record.offset.get(), job.deliveries), expected);
    }

    let left = queue(&client, "senders", "jobs").await.unwrap();
    assert_eq!((left.accepted, left.delayed, left.waiting, left.unfinished()), (202, 1, 1, 2), "{left:?}");
}

/// A backup `night` in which the jobs 0 and 1 are dead letters. Only its letter has job 0.
async fn backed_up_dead_letters() -> (Cluster, tempfile::TempDir, String) {
    let (cluster, store, url) = archived_cluster();
    let client = client_of(&cluster);
    // So the letters have another generation in a new cluster.
    cluster.create("deleted", &[]);
    cluster.delete("deleted");
    cluster.create("jobs", &["--set", "retention.finished=true"]);
    cluster.send_with(&["jobs"], b"trimmed\nkept\n");
    for _ in 0..2 {
        next_job(&client, "jobs", AcknowledgeType::Reject).await;
    }

    eventually_async("two dead letters", async || {
        queue(&client, "senders", "jobs").await.unwrap().dead_letters >= 2
    })
    .await;
    cluster.json(&["channel", "trim", "jobs", "--to", "1"]);
    cluster.json(&["backup", "--name", "night"]);
    (cluster, store, url)
}

/// Retries job 0 of [`backed_up_dead_letters`], and checks that a worker gets it.
async fn run_from_letter(client: &Client) {
    assert_eq!(retry(client, "jobs").await.done, [Offset::ZERO]);
    assert_eq!(next_job(client, "jobs", AcknowledgeType::Accept).await.record.value.unwrap(), "trimmed");
}

/// Regression: a restore without the dead-letter channel dropped dead letters, and called itself complete.
#[tokio::test]
async fn dead_letters_are_retried_from_restored_letters_and_a_restore_names_those_without() {
    let (old, _store, url) = backed_up_dead_letters().await;
    drop(old);
    let new = Cluster::of(1);
    let jobs = ["restore", "--from", &url, "--backup", "night", "--channel", "jobs"];
    let client = client_of(&new);

    let alone = incomplete(&new, &jobs[1..]);
    assert!(has_line(&alone, "missing", &["senders", "1 dead letters need their letters"]), "{alone}");
    assert!(has_line(&alone, "queue_notes", &["1 dead letters are without their letters"]), "{alone}");
    assert!(has_line(&alone, "queue_notes", &["1 dead letters count as removed"]), "{alone}");
    let found = queue(&client, "senders", "jobs").await.unwrap();
    assert_eq!((found.dead_letters, found.removed, found.unfinished()), (1, 1, 0), "{found:?}");
    assert!(!removes_finished(&client, "jobs").await, "only the channel has job 1");

    let both = new.json(&[&jobs[..], &["--channel", "dlq.senders"]].concat());
    assert!(both["queue_notes"] == json!([]) && removes_finished(&client, "jobs").await, "{both}");
    let log = client.log("jobs", 0).await.unwrap();
    let listed = client.admin().dead_letters("senders", "jobs", log, Offset::ZERO, 10, true).await.unwrap();
    assert_eq!(Vec::from_iter(listed.into_iter().map(|dead| dead.report?.exit_code)), [Some(65); 2]);
    run_from_letter(&client).await;
}

/// Regression: the queue still named the deleted log. The restore printed "verified", and the retry dropped the jobs.
#[tokio::test]
async fn a_queue_finds_its_letters_in_the_restored_dead_letter_channel() {
    let (cluster, _store, _) = backed_up_dead_letters().await;
    let letters = ["restore", "--backup", "night", "--channel", "dlq.senders"];
    cluster.delete("dlq.senders");

    let beside = incomplete(&cluster, &[&letters[1..], &["--as", "to-look-at"]].concat());
    assert!(has_line(&beside, "missing", &["senders", "depend on a deleted channel"]), "{beside}");

    cluster.json(&letters);
    cluster.delete("to-look-at");
    run_from_letter(&client_of(&cluster)).await;
}

/// Removes the manifest of the first segment of a log from the archive.
fn lose_first_segment(store: &Path, log: LogId) {
    let manifests = objects(store, &format!("/logs/{}/0/{:020}-0000", log.generation, 0));
    std::fs::remove_file(manifests.first().unwrap()).unwrap();
}

/// The logs in which the dead letters of `senders` in `jobs` have their letters.
async fn logs_of_letters(client: &Client) -> Vec<Option<LogId>> {
    let log = client.log("jobs", 0).await.unwrap();
    let listed = client.admin().dead_letters("senders", "jobs", log, Offset::ZERO, 10, false).await.unwrap();
    listed.into_iter().map(|dead| dead.letter.map(|(log, _)| log)).collect()
}

/// Regression: the archive had no segment of the dead-letter channel, so its copy began behind the letters. They passed for
/// expired ones, and `retention.finished` removed the only copies of their jobs.
#[tokio::test]
async fn a_dead_letter_has_no_copy_if_the_archive_has_lost_the_start_of_its_dead_letter_channel() {
    let (old, store, url) = backed_up_dead_letters().await;
    let letters = client_of(&old).log("dlq.senders", 0).await.unwrap();
    drop(old);
    lose_first_segment(store.path(), letters);

    let new = Cluster::of(1);
    let client = client_of(&new);
    let partly = incomplete(&new, &["--from", &url, "--backup", "night"]);
    assert!(has_line(&partly, "queue_notes", &["1 dead letters are without their letters"]), "{partly}");
    assert!(has_line(&partly, "queue_notes", &["1 dead letters count as removed"]), "{partly}");
    assert!(!removes_finished(&client, "jobs").await, "only the channel has job 1");
    assert_eq!(logs_of_letters(&client).await, [None], "so its record also stays if somebody sets that");
}

/// Regression: the same happened to a queue whose deleted dead-letter channel was restored without its first letters.
#[tokio::test]
async fn a_queue_does_not_look_for_lost_letters_in_the_restored_dead_letter_channel() {
    let (cluster, store, _) = backed_up_dead_letters().await;
    let client = client_of(&cluster);
    let deleted = client.log("dlq.senders", 0).await.unwrap();
    cluster.delete("dlq.senders");
    lose_first_segment(store.path(), deleted);

    let partly = incomplete(&cluster, &["--backup", "night", "--channel", "dlq.senders"]);
    assert!(has_line(&partly, "missing", &["senders", "depend on a deleted channel"]), "{partly}");
    assert_eq!(logs_of_letters(&client).await, [Some(deleted); 2]);
}

/// Regression: a deleted group returned to its original channel without its dead letters, and the restore printed "verified".
#[tokio::test]
async fn a_deleted_group_returns_to_its_original_channel_with_its_dead_letters() {
    let (cluster, _store, _) = backed_up_dead_letters().await;
    let client = client_of(&cluster);
    let jobs = ["restore", "--backup", "night", "--channel", "jobs"];

    client.admin().delete_share_group("senders", Some("jobs")).await.unwrap();
    client
        .admin()
        .reset_queues("senders", &[(client.log("jobs", 0).await.unwrap(), Offset(2))])
        .await
        .unwrap();

    let used = incomplete(&cluster, &jobs[1..]);
    assert!(has_line(&used, "missing", &["senders", "E3422"]), "{used}");

    client.admin().delete_share_group("senders", None).await.unwrap();
    cluster.json(&jobs);
    run_from_letter(&client).await;
}

/// Regression: the backup of a channel lacked the only copies of its dead letters. And a queue did not find the letters that an
/// earlier command had restored.
#[tokio::test]
async fn the_backup_of_a_channel_has_its_letters_and_a_restore_may_take_two_steps() {
    let (old, _store, url) = backed_up_dead_letters().await;
    old.json(&["backup", "--name", "jobs", "--channel", "jobs"]);
    drop(old);
    let new = Cluster::of(1);
    for channel in ["dlq.senders", "jobs"] {
        new.json(&["restore", "--from", &url, "--backup", "jobs", "--channel", channel]);
    }
    run_from_letter(&client_of(&new)).await;
}

/// Regression: the backup of a channel had only the current dead-letter channel of its group. The only copy of a job was in the
/// former one, and the backup called itself complete.
#[tokio::test]
async fn the_backup_of_a_channel_has_the_former_dead_letter_channel_while_a_job_needs_it() {
    let (old, _store, url) = backed_up_dead_letters().await;
    let client = client_of(&old);
    let saved = |name: &str| {
        let backup = old.json(&["backup", "--name", name, "--channel", "jobs"]);
        let partitions = backup["partitions"].as_array().unwrap();
        partitions.iter().any(|partition| partition["channel"] == "dlq.senders")
    };
    old.create("other", &[]);
    old.json(&["group", "configure", "senders", "--set", &format!("{DEAD_LETTER_CHANNEL}=other")]);
    assert!(saved("dead"));

    let log = client.log("jobs", 0).await.unwrap();
    client
        .admin()
        .settle_dead_letters("senders", "jobs", log, &[Offset(1)], DeadLetterAction::Discard)
        .await
        .unwrap();
    retry(&client, "jobs").await;
    assert!(saved("retried"));

    accept(&client, "senders", "jobs", 1).await;
    assert!(!saved("accepted"));
    drop(old);

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url, "--backup", "dead"]);
    run_from_letter(&client_of(&new)).await;
}

/// Regression: a restore switched `retention.finished` on in a copy that no group had as its dead-letter channel. A group that read
/// the letters then removed the only copies of jobs.
#[tokio::test]
async fn restored_letters_have_no_retention_of_finished_records_until_their_group_names_their_channel() {
    let (old, _store, url) = backed_up_dead_letters().await;
    old.configure_channel("dlq.senders", &["--set", "retention.finished=true"]);
    old.json(&["backup", "--name", "later"]);
    let letters = ["restore", "--from", &url, "--backup", "later", "--channel", "dlq.senders"];
    let beside = old.json(&["restore", "--backup", "later", "--channel", "dlq.senders", "--as", "copy"]);
    assert!(!removes_finished(&client_of(&old), "copy").await, "{beside}");
    drop(old);

    let new = Cluster::of(1);
    let client = client_of(&new);
    let first = new.json(&letters);
    assert!(has_line(&first, "queue_notes", &["`dlq.senders`", "only copies"]), "{first}");
    assert!(!removes_finished(&client, "dlq.senders").await, "{first}");
    let both = new.json(&[&letters[..], &["--channel", "jobs"]].concat());
    assert!(removes_finished(&client, "dlq.senders").await, "{both}");
}

/// Regression: a queue that was in use at the right offset got no dead letters, and the restore called itself complete.
#[tokio::test]
async fn a_restore_fails_if_a_queue_in_use_lacks_the_dead_letters_of_its_source() {
    let (old, _store, url) = backed_up_dead_letters().await;
    drop(old);
    let new = Cluster::of(1);
    let night = ["restore", "--from", &url, "--backup", "night"];
    let client = client_of(&new);
    new.json(&night);
    let behind_the_letters = [(client.log("jobs", 0).await.unwrap(), Offset(2))];

    client.admin().reset_queues("senders", &behind_the_letters).await.unwrap();
    let repeated = new.json(&night);
    assert!(has_line(&repeated, "queue_notes", &["senders keeps the queues"]), "{repeated}");

    client.admin().delete_share_group("senders", Some("jobs")).await.unwrap();
    client.admin().reset_queues("senders", &behind_the_letters).await.unwrap();
    let lacking = incomplete(&new, &night[1..]);
    assert!(has_line(&lacking, "missing", &["senders", "E3422", "2 dead letters"]), "{lacking}");

    client.admin().delete_share_group("senders", None).await.unwrap();
    new.json(&night);
    assert_eq!(queue(&client, "senders", "jobs").await.unwrap().dead_letters, 2);
}

/// Regression: an administrator restores, so each group became a tenant of its own. A principal with many groups then had as
/// many shares.
#[tokio::test]
async fn a_restore_keeps_the_tenants_of_subscriptions() {
    let (old, _store, url) = archived_cluster();
    old.create("jobs", &[]);
    old.send("jobs", &records(0..1));

    let client = client_of(&old);
    for (channel, tenant) in [("jobs", 7), ("not-created", 8)] {
        let group = "senders".to_owned();
        let channel = channel.to_owned();
        let subscribe = QueueRequest::Subscribe { group, channel, starts: Vec::new(), tenant: Some(tenant) };
        protocol::Cluster::call(&client, Request::Queues(subscribe), Bytes::new()).await.unwrap();
    }

    old.json(&["backup", "--name", "night"]);
    drop(old);
    let (new, _new_store, new_url) = archived_cluster();
    new.json(&["restore", "--from", &url, "--backup", "night"]);

    // Only a checkpoint shows tenants.
    let id: ArchiveId =
        new.json(&["backup", "--name", "after"])["cluster"].as_str().unwrap().parse().unwrap();
    let archive = Archive::new(remote::open(&new_url).unwrap(), id);
    let mut state = ArchivedState::default();
    let stored = archive.checkpoints_of(&"after".parse().unwrap()).await.unwrap();
    let meta = stored.iter().rfind(|checkpoint| checkpoint.group == GroupId::META).unwrap();
    state.add(GroupId::META, &archive.checkpoint(meta).await.unwrap()).unwrap();

    let catalogue = state.catalogue.unwrap();
    let subscriptions = catalogue.share_groups().get("senders").unwrap().channels.values();
    assert_eq!(Vec::from_iter(subscriptions.map(|found| found.tenant.0)), [7, 8]);
}

#[tokio::test]
async fn a_copy_beside_its_original_retries_from_the_original_letters() {
    let (cluster, _store, _) = backed_up_dead_letters().await;
    let client = client_of(&cluster);
    cluster.json(&["restore", "--backup", "night", "--channel", "jobs", "--as", "copy"]);
    assert_eq!(retry(&client, "copy").await.done, [Offset::ZERO]);
    assert_eq!(next_job(&client, "copy", AcknowledgeType::Accept).await.record.value.unwrap(), "trimmed");
    assert_eq!(queue(&client, "senders", "jobs").await.unwrap().dead_letters, 2);
}

#[tokio::test]
async fn a_restore_keeps_the_principal_of_letters_and_groups_without_subscriptions() {
    let (old, _store, url) = archived_cluster();
    let client = client_of(&old);
    old.json(&["group", "configure", "senders", "--set", &format!("{PRINCIPAL}=user:alice")]);
    // This one still copies records, and has neither a dead-letter channel nor a principal.
    old.json(&["group", "configure", "silent"]);
    old.json(&["group", "configure", "silent", "--reset", DEAD_LETTER_CHANNEL]);
    client.admin().subscribe("emptied", "jobs", &[]).await.unwrap();
    client.admin().delete_share_group("emptied", Some("jobs")).await.unwrap();

    let groups = client.admin().share_groups().await.unwrap();
    old.json(&["backup", "--name", "night"]);
    drop(old);

    let new = Cluster::of(1);
    for attempt in ["first", "repeated"] {
        let restored = new.json(&["restore", "--from", &url, "--backup", "night"]);
        assert_eq!(
            (&restored["share_groups"], &restored["queue_notes"]),
            (&json!(3), &json!([])),
            "{attempt}"
        );
    }

    let client = client_of(&new);
    assert_eq!(client.admin().share_groups().await.unwrap(), groups);
    let settings = client.admin().share_group("senders").await.unwrap().unwrap().settings;
    assert!(settings.iter().any(|own| own.name == PRINCIPAL && own.value == "user:alice"), "{settings:?}");
}

#[tokio::test]
async fn queues_of_the_running_cluster_stay_and_those_of_restored_channels_begin_in_their_records() {
    let (cluster, _store, _) = backed_up_jobs().await;
    let client = client_of(&cluster);
    let monday = ["restore", "--backup", "monday", "--channel", "jobs"];
    accept(&client, "senders", "jobs", 2).await;
    cluster.json(&monday);
    assert_eq!(start(&client, "senders", "jobs").await, Some(8), "the original keeps its queue");

    let early = cluster.json(&[&monday[..], &["--as", "early", "--until", "4"]].concat());
    assert!(early["may_lack_dead_letters"].as_str().unwrap().contains("--until"), "{early}");
    assert_eq!(start(&client, "auditors", "early").await, Some(2));
    cluster.send("early", &records(100..101));
    assert_eq!(accept(&client, "senders", "early", 1).await, [4], "a new record below the saved offset");

    // The subscriptions outlive the channel, and would begin at its first record.
    cluster.delete("jobs");
    let returned = cluster.json(&monday);
    assert_eq!(start(&client, "senders", "jobs").await, Some(6), "{returned}");
    assert!(removes_finished(&client, "jobs").await, "{returned}");

    // An operator wants all records again.
    client
        .admin()
        .reset_queues("senders", &[(client.log("jobs", 0).await.unwrap(), Offset::ZERO)])
        .await
        .unwrap();

    let repeated = cluster.json(&monday);
    assert!(has_line(&repeated, "queue_notes", &["senders keeps the queues"]), "{repeated}");
    assert_eq!(start(&client, "senders", "jobs").await, Some(0));
}

/// Regression: `retention.finished` looked only at the segments on the nodes, so the archive kept finished ones.
#[tokio::test]
async fn a_queue_reads_from_the_archive_and_retention_removes_what_all_queues_have_finished() {
    let (cluster, store, _) = archived_cluster();
    let client = client_of(&cluster);
    cluster.create("archived", &["--local-retention-age", "1s", "--set", "retention.finished=true"]);
    cluster.create("local", &["--set", "retention.finished=true"]);

    let channels = ["archived", "local"];
    // Each backup ends a segment.
    for numbers in [0..10, 10..20] {
        for channel in channels {
            cluster.send(channel, &records(numbers.clone()));
        }
        cluster.json(&["backup", "--keep", "1s"]);
    }

    let is_removed =
        |line: &str| line.contains("from the nodes; the archive has them") && line.contains("to=20");
    eventually("only the archive has the records", || cluster.log(0).lines().any(is_removed));

    for channel in channels {
        subscribe(&client, "auditors", channel, 15).await;
        assert_eq!(accept(&client, "senders", channel, 20).await, Vec::from_iter(0..20));
    }

    let first_segments =
        || ["1", "2"].map(|log| objects(store.path(), &format!("/logs/{log}/0/{:020}-", 0)).len());
    assert!(!objects(store.path(), &format!("/logs/1/0/{:020}-", 10)).is_empty(), "the names of segments");
    eventually("the finished segments are removed", || first_segments() == [0, 0]);
    for channel in channels {
        assert!(cluster.consume(&[channel, "--until-end"]) == records(10..20), "{channel}");
    }
}

/// Regression: workers finished the jobs of a backup, and retention took them out of it. The restore had neither the jobs
/// nor their results, and printed "verified".
#[tokio::test]
async fn a_backup_keeps_the_jobs_that_workers_finish_after_it() {
    let (cluster, store, _) = archived_cluster();
    let client = client_of(&cluster);
    cluster.create("jobs", &["--set", "retention.finished=true"]);
    subscribe(&client, "senders", "jobs", 0).await;
    for (name, numbers) in [("night", 0..5), ("deleted", 5..10)] {
        cluster.send("jobs", &records(numbers));
        cluster.json(&["backup", "--name", name]);
    }

    cluster.json(&["backup", "delete", "deleted"]);
    let has_second_segment = || !objects(store.path(), &format!("/logs/1/0/{:020}-0000", 5)).is_empty();
    assert!(has_second_segment());
    // The newest segment of a log stays.
    cluster.send("jobs", &records(10..11));
    accept(&client, "senders", "jobs", 10).await;
    eventually("retention reaches the archive", || !has_second_segment());

    cluster.json(&["restore", "--backup", "night", "--channel", "jobs", "--as", "copy"]);
    assert_eq!(accept(&client, "senders", "copy", 5).await, [0, 1, 2, 3, 4]);
}

/// Regression: a copy got `retention.finished` from the defaults for its new name, and lost the finished jobs that its
/// source kept.
#[tokio::test]
async fn a_copy_keeps_finished_jobs_if_its_source_does() {
    let (cluster, _store, _) = archived_cluster();
    let client = client_of(&cluster);
    cluster.configure_channel("jobs.*", &["--set", "retention.finished=true"]);
    cluster.create("ledger", &[]);
    cluster.send("ledger", &records(0..10));
    subscribe(&client, "auditors", "ledger", 5).await;
    cluster.json(&["backup", "--name", "night"]);
    for attempt in ["first", "repeated"] {
        cluster.json(&["restore", "--backup", "night", "--channel", "ledger", "--as", "jobs.copy"]);
        assert!(!removes_finished(&client, "jobs.copy").await, "{attempt}");
    }
}

/// Regression: the source had removed jobs after its last checkpoint, and the result did not say which group skips them.
#[tokio::test]
async fn a_restore_names_the_jobs_that_were_removed_after_the_checkpoint_of_their_queue() {
    let (old, _store, url) = archived_cluster();
    old.create("jobs", &[]);
    old.send("jobs", &records(0..10));
    subscribe(&client_of(&old), "senders", "jobs", 2).await;

    let log = client_of(&old).log("jobs", 0).await.unwrap();
    let id: ArchiveId = old.json(&["backup"])["cluster"].as_str().unwrap().parse().unwrap();
    drop(old);
    Archive::new(remote::open(&url).unwrap(), id).record_start(log, Offset(10), &[]).await.unwrap();

    let new = Cluster::of(1);
    let restored = new.json(&["restore", "--from", &url]);
    assert!(has_line(&restored, "queue_notes", &["senders", "jobs 2..10"]), "{restored}");
    assert!(restored["may_lack_results"].is_string(), "{restored}");
    assert_eq!(queue(&client_of(&new), "senders", "jobs").await.unwrap().removed, 8);
}

/// A compaction takes several passes of maintenance. By default, these are 5 s apart.
const FREQUENT_MAINTENANCE: &str = "[maintenance]\ninterval_ms = 500\n";

/// Regression: compaction removed jobs that their queue had not reached. The restored log had their gaps but no compaction
/// goal, so the queue passed them without a count.
#[tokio::test]
async fn a_restored_queue_counts_the_jobs_that_its_source_had_compacted() {
    let old = Cluster::configured(1, FREQUENT_MAINTENANCE);
    let flights = flights();
    old.create("jobs", &["--compact", "--segment-bytes", "64KiB"]);
    subscribe(&client_of(&old), "senders", "jobs", 0).await;
    old.send("jobs", &flights);
    eventually("jobs are compacted", || old.consume(&["jobs", "--until-end"]).len() < flights.len());

    // So the copy gets no goal of its own.
    old.configure_channel("jobs", &["--set", "cleanup.policy=delete"]);
    // An earlier archive would have all records.
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    old.down();
    old.configure(&format!("[archive]\nurl = \"{url}\"\n"));
    old.up();
    old.json(&["backup", "--name", "night"]);
    drop(old);

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url, "--backup", "night"]);
    check_that_the_first_gap_counts(&new).await;
}

async fn check_that_the_first_gap_counts(cluster: &Cluster) {
    let client = client_of(cluster);
    let first = accept(&client, "senders", "jobs", 1).await[0];
    let found = queue(&client, "senders", "jobs").await.unwrap();
    assert!(first > 0 && found.removed == first && found.removed_at.is_some(), "{first}: {found:?}");
}

/// Fills several segments with jobs that `senders` has not reached.
async fn add_backlog(cluster: &Cluster) {
    cluster.create("jobs", &["--segment-bytes", "64KiB"]);
    subscribe(&client_of(cluster), "senders", "jobs", 0).await;
    cluster.send("jobs", &flights());
}

fn compact_backlog(cluster: &Cluster) {
    let jobs = || cluster.consume(&["jobs", "--until-end"]).len();
    let before = jobs();
    cluster.configure_channel("jobs", &["--set", "cleanup.policy=compact"]);
    eventually("jobs are compacted", || jobs() < before);
}

/// Regression: the store lost segments, and got them again in their compacted form. The checkpoint of an earlier backup had no
/// compaction goal, so its restored queue passed the gaps without a count.
#[tokio::test]
async fn a_restored_queue_counts_the_jobs_that_were_compacted_after_its_checkpoint() {
    let (old, store, url) = archived_cluster();
    old.down();
    old.configure(FREQUENT_MAINTENANCE);
    old.up();
    add_backlog(&old).await;
    old.json(&["backup", "--name", "night"]);
    compact_backlog(&old);
    objects(store.path(), "/logs/1/0/").iter().for_each(|manifest| std::fs::remove_file(manifest).unwrap());
    old.json(&["backup", "--name", "morning"]);
    drop(old);

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url, "--backup", "night"]);
    check_that_the_first_gap_counts(&new).await;
}

/// Regression: a node compacted jobs after its last checkpoint, and was killed. The imported queue passed the gaps without a count.
#[tokio::test]
async fn an_imported_queue_counts_the_jobs_that_were_compacted_after_its_checkpoint() {
    let old = Cluster::configured(1, FREQUENT_MAINTENANCE);
    add_backlog(&old).await;
    old.down();

    let data = old.dir().join("node-0/data");
    let checkpoints = || objects(&data.join("checkpoints"), "");
    let earlier: Vec<_> =
        checkpoints().into_iter().map(|path| (std::fs::read(&path).unwrap(), path)).collect();
    old.up();
    compact_backlog(&old);
    old.down();

    // As if the node had written no checkpoint since.
    checkpoints().iter().for_each(|path| std::fs::remove_file(path).unwrap());
    earlier.iter().for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap());

    let new = Cluster::of(1);
    new.json(&["import", "jobs", "--data-dir", data.to_str().unwrap()]);
    check_that_the_first_gap_counts(&new).await;
}
