//! docs/operations/archive.md: Kafka clients of a restored cluster log in and continue as before.

use serde_json::{Value, json};
use tidelog_client::{Client, ClientOptions, Profile};
use tidelog_messages::kafka::{
    ErrorCode, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequest, Request, Response, SaslAuthenticateRequest, SaslHandshakeRequest, Secret,
};
use tidelog_messages::protocol;

use crate::cluster::{Cluster, Kafka, eventually, output};

/// Sends the first message of a login. Returns the answer, unless the node refuses the login.
fn begin_login(cluster: &Cluster, mechanism: &str, message: String) -> Option<String> {
    let mut kafka = Kafka::connect(cluster);
    kafka.ask(1, &Request::SaslHandshake(SaslHandshakeRequest { mechanism: mechanism.to_owned() }));
    let request = Request::SaslAuthenticate(SaslAuthenticateRequest { auth_bytes: Secret(message.into()) });
    let Response::SaslAuthenticate(answer) = kafka.ask(2, &request) else { panic!("another response") };
    (answer.error_code == ErrorCode::NONE).then(|| String::from_utf8(answer.auth_bytes.to_vec()).unwrap())
}

pub(crate) fn logs_in(cluster: &Cluster, user: &str, password: &str) -> bool {
    begin_login(cluster, "PLAIN", format!("\0{user}\0{password}")).is_some()
}

/// Salt and iterations for a user of the first cluster, one of the second, and a name that no user ever has.
fn challenges(cluster: &Cluster) -> [String; 3] {
    ["shop", "later", "nobody"].map(|user| {
        let challenge = begin_login(cluster, "SCRAM-SHA-512", format!("n,,n={user},r=client")).unwrap();
        challenge.split_once(",s=").unwrap().1.to_owned()
    })
}

fn set_password(cluster: &Cluster, user: &str, password: &str) {
    let file = cluster.dir().join("password");
    std::fs::write(&file, password).unwrap();
    cluster.json(&["user", "set", user, "--password-file", file.to_str().unwrap()]);
}

/// Restarts the only node, which then asks Kafka clients for a password.
pub(crate) fn require_logins(cluster: &Cluster) {
    cluster.down();
    let path = cluster.dir().join("node-0/config.toml");
    let section = "[kafka]\nsecurity = \"sasl_plaintext\"\nallow_plaintext = true\n";
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace("[kafka]\n", section)).unwrap();
    cluster.up();
}

/// A cluster of one node, its archive, and the URL of the archive.
pub(super) fn archived_cluster() -> (Cluster, tempfile::TempDir, String) {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    (Cluster::with(1, &["--archive", &url]), store, url)
}

/// What a restore prints that cannot restore everything.
fn incomplete_restore(cluster: &Cluster, url: &str) -> String {
    let restore = output(&mut cluster.command(&["restore", "--from", url]));
    String::from_utf8([restore.stdout, restore.stderr].concat()).unwrap()
}

/// Story: the salt of a password belonged to the lost cluster, so the new one refused every user. Accepting such
/// salts is not enough: a login would show them for restored users only.
#[test]
fn old_passwords_work_after_two_restores_and_no_challenge_changes() {
    let (first, _first_store, first_url) = archived_cluster();
    set_password(&first, "shop", "of the shop");
    first.json(&["acl", "add", "user:shop", "read", "channel:orders"]);
    first.json(&["quota", "set", "--user", "shop", "--produce", "1MiB", "--consume", "2MiB"]);

    let quota = first.json(&["quota", "remove", "--user", "shop", "--consume"]);
    assert_eq!((&quota["producer_byte_rate"], &quota["consumer_byte_rate"]), (&json!(1 << 20), &Value::Null));
    require_logins(&first);
    first.json(&["backup"]);
    let before = challenges(&first);
    let rules = first.json(&["acl", "list"]);
    drop(first);

    let (second, _second_store, second_url) = archived_cluster();
    second.json(&["restore", "--from", &first_url]);
    set_password(&second, "later", "of a later user");
    require_logins(&second);
    assert_eq!(challenges(&second), before);
    second.json(&["backup"]);
    drop(second);

    let third = Cluster::of(1);
    require_logins(&third);
    set_password(&third, "own", "of its own user");

    let own = challenges(&third);
    assert!(own.iter().zip(&before).all(|(own, before)| own != before), "unrelated clusters share no salt");
    let refused = incomplete_restore(&third, &second_url);
    assert!(refused.contains("user shop: E2171") && refused.contains("user later: E2171"), "{refused}");
    assert_eq!(challenges(&third), own);

    third.json(&["user", "remove", "own"]);
    for _ in 0..2 {
        let restored = third.json(&["restore", "--from", &second_url]);
        assert_eq!(
            (&restored["users"], &restored["failed_access"]),
            (&Value::from(2), &json!([])),
            "{restored}"
        );
    }

    assert_eq!((challenges(&third), third.json(&["acl", "list"])), (before, rules));
    assert_eq!(third.json(&["quota", "list"])["quotas"], json!([quota]));
    assert!(logs_in(&third, "shop", "of the shop") && logs_in(&third, "later", "of a later user"));
    assert!(!logs_in(&third, "shop", "of a later user"));

    set_password(&third, "shop", "a new one");
    let refused = incomplete_restore(&third, &second_url);
    assert!(refused.contains("user shop: E2170") && !refused.contains("user later"), "{refused}");
    assert!(logs_in(&third, "shop", "a new one"));

    third.json(&["user", "remove", "shop"]);
    let repeated = third.json(&["restore", "--from", &second_url]);
    assert!(!logs_in(&third, "shop", "of the shop"));
    assert_eq!(
        repeated["removed_access"],
        json!(["user shop", "permissions of user:shop for channel:orders"])
    );
    third.json(&["restore", "--from", &second_url, "--undo-removals"]);
    assert!(logs_in(&third, "shop", "of the shop"));
}

/// Topic, partition, offset and metadata.
type Commit = (String, i32, i64, String);

fn commit(cluster: &Cluster, commits: &[Commit]) {
    let topic = |(name, partition_index, committed_offset, metadata): Commit| {
        let committed_metadata = Some(metadata);
        let partition = OffsetCommitRequestPartition {
            partition_index,
            committed_offset,
            committed_leader_epoch: 7,
            committed_metadata,
        };
        OffsetCommitRequestTopic { name, partitions: vec![partition] }
    };
    let request = Request::OffsetCommit(OffsetCommitRequest {
        group_id: "billing".to_owned(),
        generation_id_or_member_epoch: -1,
        topics: commits.iter().cloned().map(topic).collect(),
        ..OffsetCommitRequest::default()
    });
    eventually("the coordinator accepts the commit", || {
        let Response::OffsetCommit(answer) = Kafka::connect(cluster).ask(7, &request) else { return false };
        answer.topics.iter().flat_map(|topic| &topic.partitions).all(|at| at.error_code == ErrorCode::NONE)
    });
}

fn committed(cluster: &Cluster) -> Vec<Commit> {
    let request =
        OffsetFetchRequest { group_id: "billing".to_owned(), topics: None, ..OffsetFetchRequest::default() };
    let Response::OffsetFetch(answer) = Kafka::connect(cluster).ask(7, &Request::OffsetFetch(request)) else {
        panic!("another response")
    };
    let commits = answer.topics.into_iter().flat_map(|topic| {
        let partitions = topic.partitions.into_iter();
        partitions.map(move |at| {
            (topic.name.clone(), at.partition_index, at.committed_offset, at.metadata.unwrap())
        })
    });
    commits.collect()
}

/// Story: a restore dropped the metadata of commits. The second of two restores or imports set no offsets at all,
/// because the group existed. And a group that had read an earlier channel of the same name lost its place.
#[test]
fn a_group_gets_its_commits_channel_by_channel() {
    let at = |topic: &str, partition, offset, metadata: &str| {
        (topic.to_owned(), partition, offset, metadata.to_owned())
    };
    let (old, _store, url) = archived_cluster();
    old.create("again", &[]);
    old.create("orders", &[]);
    old.create("wide", &["--partitions", "20"]);

    let line = b"a,b,c,d,e,f,g,h,i,key\n";
    for channel in ["again", "orders", "orders"] {
        old.send(channel, line);
    }

    // More metadata than one request can have. kafkajs commits -2 for "earliest".
    let wide: Vec<Commit> =
        (0..20).map(|partition| at("wide", partition, -2, &format!("{partition:4096}"))).collect();
    commit(
        &old,
        &[&[at("again", 0, 1, "earlier"), at("orders", 0, 2, "done-beyond=93")], wide.as_slice()].concat(),
    );
    old.delete("again");
    old.create("again", &[]);
    old.send("again", line);

    let again = committed(&old).remove(0);
    assert_eq!(again.0, "again");
    old.down();
    old.up();
    old.json(&["backup"]);
    old.down();

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url, "--channel", "orders", "--until", "1"]);
    assert_eq!(committed(&new), [at("orders", 0, 1, "done-beyond=93")], "at most at the end of the log");

    let data = old.dir().join("node-0/data");
    new.json(&["import", "again", "--data-dir", data.to_str().unwrap()]);
    // As after an interruption: the channel exists, and the group has a commit for only one partition.
    new.create("wide", &["--partitions", "20"]);
    commit(&new, &[at("wide", 0, 0, "newer")]);

    let restored = new.json(&["restore", "--from", &url, "--channel", "wide"]);
    assert_eq!(restored["failed_groups"], json!([]));
    let expected =
        [&[again, at("orders", 0, 1, "done-beyond=93"), at("wide", 0, 0, "newer")], &wide[1..]].concat();
    assert!(committed(&new) == expected, "{restored}");
}

#[tokio::test]
async fn a_group_gets_commits_for_10_000_partitions() {
    let cluster = Cluster::of(1);
    let client = Client::new(Profile::load(&cluster.0).unwrap(), ClientOptions::default()).unwrap();
    let mut commits = Vec::new();
    let mut expected = Vec::new();
    for name in ["a", "b", "c", "d"] {
        cluster.create(name, &["--partitions", "2500"]);
        for (number, partition) in (0..).zip(&client.channel(name).await.unwrap().partitions) {
            // The number of commits limits the first requests, and their size the later ones.
            let metadata = if name == "a" { String::new() } else { format!("{name}{number:100}") };
            expected.push((name.to_owned(), number, 0, metadata.clone()));
            commits.push(protocol::Commit { log: partition.log, offset: 0, metadata });
        }
    }

    client.admin().add_commits("billing", &commits).await.unwrap();
    assert!(expected.len() == 10_000 && committed(&cluster) == expected);
}
