//! docs/reference/compatibility.md: this build keeps the promises of every release.
//!
//! `testdata/releases/` has a folder for each release, which `cargo xtask release-sample` wrote. The tests open
//! its data directory and restore its archive. They compare the results of commands with what the release was
//! given to store.

#![expect(clippy::disallowed_methods, reason = "a test unpacks the files of its own cluster")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use serde_json::Value;
use tidelog_engine::directory::identity::Identity;
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::kafka::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, PartitionProduceData, ProduceRequest, Request,
    Response, TopicProduceData,
};
use tidelog_tls::Authority;
use tidelog_tools::local::{Layout, Shape};
use tidelog_wire::ids::ClusterId;

use crate::cluster::{Cluster, Kafka, eventually, number, output, program};
use crate::operations::restored_clients::{logs_in, require_logins};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// `expected.json`.
#[derive(Deserialize)]
struct Expectations {
    backup: String,
    /// When the node of the sample was killed. The archives of 0.1.0 and 0.2.0 do not show when they end.
    lost_at: Option<String>,
    /// Keys that the node of the sample had.
    configuration: String,
    /// Release 0.1.0 has none.
    master_key: Option<String>,
    passwords: BTreeMap<String, String>,
    idempotent: WrittenChannel,
    keys: Vec<String>,
    metrics: Vec<String>,
    /// Checks for the data directory and for a restore.
    both: Vec<Check>,
    directory: Vec<Check>,
    restored: Vec<Check>,
}

impl Expectations {
    /// The shape of one node in `dir`, which gets the master key of the release.
    fn single_node(&self, dir: &Path, base_port: u16) -> Shape {
        if let Some(key) = &self.master_key {
            std::fs::write(dir.join("master.keys"), key).unwrap();
        }

        let encrypt = self.master_key.is_some();
        Shape { nodes: Some(1), base_port: Some(base_port), encrypt, ..Shape::default() }
    }
}

/// A channel of one partition, and its log end.
#[derive(Deserialize)]
struct WrittenChannel {
    channel: String,
    end: i64,
}

/// A command, and the JSON objects that it prints.
#[derive(Deserialize)]
struct Check {
    command: Vec<String>,
    prints: Value,
}

/// The folders of all releases.
fn releases() -> Vec<PathBuf> {
    let folders = std::fs::read_dir(Path::new(ROOT).join("tools/testdata/releases")).unwrap();
    let folders: Vec<_> = folders.map(|folder| folder.unwrap().path()).collect();
    let version = env!("CARGO_PKG_VERSION");
    assert!(
        version.contains('-') || folders.iter().any(|folder| folder.ends_with(version)),
        "release {version} is not recorded: run `cargo xtask release-sample`"
    );
    folders
}

fn expected(release: &Path) -> Expectations {
    serde_json::from_slice(&std::fs::read(release.join("expected.json")).unwrap()).unwrap()
}

/// A copy of `data` and `archive` of the release, and the URL of that archive.
fn unpack(release: &Path) -> (tempfile::TempDir, String) {
    let copy = tempfile::tempdir().unwrap();
    let packed = release.join("sample.tar.gz");
    let packed = flate2::read::GzDecoder::new(std::fs::File::open(packed).unwrap());
    tar::Archive::new(packed).unpack(copy.path()).unwrap();
    let url = format!("file://{}", copy.path().join("archive").display());
    (copy, url)
}

/// Whether `found` has everything that `expected` has. An object may have more fields, because later releases add
/// some. A list may have more items only if it is written as `{"among": […]}`.
fn agrees(found: &Value, expected: &Value) -> bool {
    match (found, expected.get("among").unwrap_or(expected)) {
        (Value::Array(found), Value::Array(items)) => {
            let mut rest = found.iter();
            (expected.is_object() || found.len() == items.len())
                && items.iter().all(|item| rest.any(|found| agrees(found, item)))
        }
        (Value::Object(found), Value::Object(fields)) => {
            fields.iter().all(|(name, field)| found.get(name).is_some_and(|found| agrees(found, field)))
        }
        _ => found == expected,
    }
}

/// Since 0.3.0, `group describe` also lists the partitions in which a group without members has no commit.
fn remove_unread_partitions(printed: &mut Value) {
    if let Some(Value::Array(partitions)) = printed.get_mut("partitions") {
        partitions.retain(|partition| partition.get("committed") != Some(&Value::Null));
    }
}

/// Runs the command of each check, and compares what it prints. On a busy machine a node may answer late, so it
/// repeats a command that differs.
fn compare<'a>(cluster: &Cluster, checks: impl Iterator<Item = &'a Check>) {
    for Check { command, prints } in checks {
        eventually(&format!("{command:?} prints {prints}"), || {
            let ended = output(cluster.command(&["--json"]).args(command));
            let objects = serde_json::Deserializer::from_slice(&ended.stdout).into_iter::<Value>();
            let mut objects: Vec<Value> = objects.map(Result::unwrap).collect();
            if command.iter().take(2).eq(["group", "describe"]) {
                objects.iter_mut().for_each(remove_unread_partitions);
            }

            let found = Value::Array(objects);
            if ended.status.success() && agrees(&found, prints) { Ok(()) } else { Err(found) }
        });
    }
}

fn check_passwords(cluster: &Cluster, expected: &Expectations) {
    require_logins(cluster);
    for (user, password) in &expected.passwords {
        assert!(logs_in(cluster, user, password) && !logs_in(cluster, user, "wrong"), "user {user}");
    }
}

/// Sends the last batch of a channel again, as its producer would after a lost answer. The log must know it.
fn check_retry(cluster: &Cluster, WrittenChannel { channel, end }: &WrittenChannel) {
    let mut kafka = Kafka::connect(cluster);
    let last = FetchPartition { fetch_offset: end - 1, partition_max_bytes: 1 << 20, ..Default::default() };
    let topic = FetchTopic { topic: channel.clone(), partitions: vec![last], ..Default::default() };
    let fetch = FetchRequest { max_bytes: 1 << 20, topics: vec![topic], ..Default::default() };
    let Response::Fetch(mut fetched) = kafka.ask(11, &Request::Fetch(fetch)) else {
        panic!("another response")
    };
    let records = Some(fetched.responses.remove(0).partitions.remove(0).records.joined());

    let partition_data = vec![PartitionProduceData { index: 0, records }];
    let topic = TopicProduceData { name: channel.clone(), partition_data, ..Default::default() };
    let retry =
        ProduceRequest { acks: -1, timeout_ms: 10_000, topic_data: vec![topic], ..Default::default() };
    let Response::Produce(mut answer) = kafka.ask(8, &Request::Produce(retry)) else {
        panic!("another response")
    };
    let answer = answer.responses.remove(0).partition_responses.remove(0);
    assert!(answer.error_code == ErrorCode::NONE && answer.base_offset < *end, "{answer:?}");
}

/// The node has new certificates and ports. The last changes are only in its raft log.
#[test]
fn the_data_directory_of_every_release_opens_with_all_its_contents() {
    for release in releases() {
        let (copy, url) = unpack(&release);
        let expected = expected(&release);
        let data = copy.path().join("data");
        let owner = Identity::read(&OsStorage, &data).unwrap().identity;
        let cluster = Cluster::prepared(|dir, base_port| {
            let shape = Shape { archive: Some(url), ..expected.single_node(dir, base_port) };
            let layout = Layout::make_with(dir, shape, &Authority::create(owner.cluster).unwrap()).unwrap();
            std::fs::rename(&data, layout.data_dir(0)).unwrap();
            let config = dir.join("node-0/config.toml");
            let keys = expected.configuration.clone() + &std::fs::read_to_string(&config).unwrap();
            std::fs::write(config, keys).unwrap();
        });

        check_retry(&cluster, &expected.idempotent);
        compare(&cluster, expected.both.iter().chain(&expected.directory));
        cluster.json(&["cluster", "compare", "--deep"]);
        let appended = cluster.send(&expected.idempotent.channel, b"0,1,2,3,4,5,6,7,8,9\n");
        assert_eq!(number(&appended, "/first_offset"), expected.idempotent.end.unsigned_abs());
        check_passwords(&cluster, &expected);
    }
}

#[test]
fn the_archive_of_every_release_restores_its_backup_and_its_newest_state() {
    for release in releases() {
        let (_copy, url) = unpack(&release);
        let expected = expected(&release);
        let backup = vec!["--backup", expected.backup.as_str()];
        // Without that time, the restore would report the records from the release until today as missing.
        let newest: Vec<&str> =
            expected.lost_at.iter().flat_map(|time| ["--lost-at", time.as_str()]).collect();
        for (point, is_backup) in [(backup, true), (newest, false)] {
            let cluster = Cluster::prepared(|dir, base_port| {
                let shape = Shape { groups: Some(1), ..expected.single_node(dir, base_port) };
                Layout::make_with(dir, shape, &Authority::create(ClusterId(7)).unwrap()).unwrap();
            });
            cluster.json(&[&["restore", "--from", &url][..], &point[..]].concat());
            compare(&cluster, expected.both.iter().chain(&expected.restored));
            if is_backup {
                check_passwords(&cluster, &expected);
            }
        }
    }
}

/// Other tests compare the code with the golden files. So the code cannot change a format without a new file.
#[test]
fn the_golden_files_and_samples_of_a_release_never_change() {
    for release in releases() {
        let mut check = Command::new("sha256sum");
        let checked =
            output(check.args(["--check", "--quiet"]).arg(release.join("SHA256SUMS")).current_dir(ROOT));
        assert!(
            checked.status.success(),
            "{}a released file has changed: restore it, and give the format a new version (docs/reference/compatibility.md)",
            String::from_utf8_lossy(&checked.stdout)
        );
    }
}

/// Other tests compare both reference pages with the code.
#[test]
fn the_configuration_keys_and_metrics_of_every_release_still_exist() {
    let server = program("tidelogd");
    let keys =
        String::from_utf8(output(Command::new(server).arg("--print-config-reference")).stdout).unwrap();
    let metrics = std::fs::read_to_string(Path::new(ROOT).join("docs/reference/metrics.md")).unwrap();
    let words = |text: &str| -> Vec<String> {
        let is_of_name = |letter: char| letter.is_alphanumeric() || "_.".contains(letter);
        text.split(|letter| !is_of_name(letter)).map(str::to_owned).collect()
    };

    for release in releases() {
        let expected = expected(&release);
        for (names, known) in [(expected.keys, words(&keys)), (expected.metrics, words(&metrics))] {
            let gone: Vec<_> = names.iter().filter(|name| !known.contains(name)).collect();
            assert!(!names.is_empty() && gone.is_empty(), "{}: {gone:?}", release.display());
        }
    }
}
