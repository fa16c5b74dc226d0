//! docs/operations/doctor.md. `cargo xtask faults` has the faults of running clusters.

#![expect(clippy::disallowed_methods, reason = "a test harms and looks at the files of its own cluster")]

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::cluster::{Cluster, Tuning, flights, output, program, replicas_agree, tidelog};

/// The report and the exit code.
fn doctor(command: &mut Command) -> (Value, Option<i32>) {
    let output = output(command);
    let report = serde_json::from_slice(&output.stdout);
    (report.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr))), output.status.code())
}

fn kinds(report: &Value) -> Vec<&str> {
    report["findings"].as_array().unwrap().iter().map(|finding| finding["kind"].as_str().unwrap()).collect()
}

fn shell(command: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).current_dir("/").env_remove("TIDELOG_PROFILE");
    shell
}

/// The content of each file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![dir.to_owned()];
    while let Some(path) = waiting.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => waiting.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => drop(found.insert(path.clone(), fs::read(&path).unwrap())),
        }
    }
    found
}

#[test]
fn the_doctor_finds_the_damage_of_a_stopped_node_and_changes_nothing() {
    let cluster = Cluster::of(1);
    cluster.create("flights", &[]);
    cluster.send("flights", &flights());

    let data = cluster.dir().join("node-0/data");
    let examine = || doctor(tidelog().args(["doctor", "--json", "--data-dir"]).arg(&data));
    assert_eq!(kinds(&examine().0), ["directory_in_use"]);
    cluster.down();
    let (sound, exit_code) = examine();
    assert_eq!((kinds(&sound), exit_code), (vec![], Some(0)), "{sound}");

    for (path, mut bytes) in files(&data) {
        match path.extension().and_then(|end| end.to_str()) {
            Some("seg") => bytes[30_000] ^= 1,
            Some("raftlog") => bytes = vec![0xa5; 4096],
            Some(_) | None => continue,
        }
        fs::write(path, bytes).unwrap();
    }

    let before = files(&data);
    let (damaged, exit_code) = examine();

    assert_eq!((kinds(&damaged), exit_code), (vec!["lost_state", "damaged_records"], Some(6)), "{damaged}");
    assert!(damaged["findings"][0]["next"]["command"].as_str().unwrap().contains(" cluster recover "));
    assert!(damaged["findings"][1]["evidence"][0].as_str().unwrap().starts_with("flights/0: "), "{damaged}");
    assert!(files(&data) == before, "no byte has changed, and no file is new");

    fs::remove_dir_all(data.join("logs")).unwrap();
    assert_eq!(kinds(&examine().0), ["lost_state", "damaged_records"], "the checkpoint knows of the records");
}

/// Regression: without checkpoints, the doctor knew no replica that could have lost something, and found nothing.
#[test]
fn segments_without_any_checkpoint_are_a_finding() {
    let cluster = Cluster::of(1);
    cluster.create("orders", &[]);
    cluster.send_with(&["orders"], b"paid\n");
    cluster.down();
    let data = cluster.dir().join("node-0/data");
    fs::remove_dir_all(data.join("checkpoints")).unwrap();
    fs::create_dir(data.join("checkpoints")).unwrap();

    let (report, exit_code) = doctor(tidelog().args(["doctor", "--json", "--data-dir"]).arg(&data));

    assert!(kinds(&report).contains(&"check_failed") && exit_code != Some(0), "{report}");
    assert!(report["findings"].to_string().contains("has segments, but no checkpoint"), "{report}");
}

/// Regression: the doctor printed the command that recovers the last running node, while the segments of a node that
/// could not start had further acknowledged records.
#[test]
fn the_doctor_offers_no_recovery_while_a_node_that_cannot_start_has_segments() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    cluster.create("orders", &[]);
    cluster.send_with(&["orders"], b"paid\n");
    cluster.wait_until("all nodes have the record", |status| replicas_agree(status, 1));

    let data = |node: u64| cluster.dir().join(format!("node-{node}/data"));
    cluster.kill(1);
    cluster.kill(2);
    fs::remove_dir_all(data(1).join("identity")).unwrap();
    fs::remove_dir_all(data(2)).unwrap();

    let offers_recovery = |report: &Value| {
        let commands = report["findings"].as_array().unwrap().iter().map(|found| &found["next"]["command"]);
        commands.filter_map(Value::as_str).any(|command| command.contains(" cluster recover "))
    };

    let report = cluster.wait_for(&["doctor"], "the doctor knows that the majority is lost", |report| {
        offers_recovery(report) || report.to_string().contains("Node 1 cannot start, but its segments")
    });
    assert!(!offers_recovery(&report), "{report}");

    fs::remove_dir_all(data(1)).unwrap();
    cluster.wait_for(&["doctor"], "only the recovery is left", offers_recovery);
}

#[test]
fn a_refused_start_names_the_doctor_whose_command_then_helps() {
    let cluster = Cluster::of(1);
    cluster.down();
    let folder = cluster.dir().join("node-0");
    let server = program("tidelogd");
    let advised = || {
        let refused = output(Command::new(&server).args(["--config", "config.toml"]).current_dir(&folder));
        let errors = String::from_utf8(refused.stderr).unwrap();
        let (_, command) = errors.trim_end().rsplit_once("to examine this node, run: ").expect(&errors);
        doctor(&mut shell(&format!("{command} --json"))).0
    };

    let config = fs::read_to_string(folder.join("config.toml")).unwrap();
    fs::write(folder.join("config.toml"), format!("colour = 1\n{config}")).unwrap();
    assert_eq!(kinds(&advised()), ["bad_configuration"]);
    fs::write(folder.join("config.toml"), config).unwrap();

    fs::write(cluster.dir().join("tls/node-0.pem"), "cut short").unwrap();
    let report = advised();
    assert_eq!(kinds(&report), ["bad_certificate"]);
    assert!(output(&mut shell(report["findings"][0]["next"]["command"].as_str().unwrap())).status.success());

    let (stopped, exit_code) = doctor(&mut cluster.command(&["doctor", "--json"]));
    assert_eq!((kinds(&stopped), exit_code), (vec!["no_answer", "node_down"], Some(3)), "{stopped}");
    assert!(output(&mut shell(stopped["findings"][1]["next"]["command"].as_str().unwrap())).status.success());
    cluster.wait_for(&["doctor"], "nothing is found", |report| report["level"] == "healthy");
}

/// Regression: on the machine of a healthy node, the doctor found only that its directory was in use, and `health`
/// demanded a profile. And the doctor found nothing although no Kafka client could reach the advertised address.
#[test]
fn the_configuration_of_a_running_node_suffices_to_find_its_wrong_kafka_address() {
    let cluster = Cluster::of(1);
    let config = cluster.dir().join("node-0/config.toml");
    let here = |words: &[&str]| doctor(tidelog().arg("--json").args(words).env("TIDELOG_CONFIG", &config));
    assert_eq!(here(&["health", "--wait", "60"]).1, Some(0));

    let (report, exit_code) = here(&["doctor"]);
    assert_eq!((kinds(&report), exit_code), (vec![], Some(0)), "{report}");
    let change = output(tidelog().args(["health", "--acknowledge", "1"]).env("TIDELOG_CONFIG", &config));
    assert_eq!(change.status.code(), Some(2), "a change needs a profile");

    cluster.down();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("[kafka]\n", "[kafka]\nadvertise = '127.0.0.1:1'\n")).unwrap();
    let (stopped, _) = here(&["doctor"]);
    assert_eq!(kinds(&stopped), ["node_down"], "{stopped}");
    assert!(output(&mut shell(stopped["findings"][0]["next"]["command"].as_str().unwrap())).status.success());

    assert_eq!(here(&["health", "--wait", "60"]).1, Some(0));
    let (report, exit_code) = here(&["doctor"]);
    assert_eq!((kinds(&report), exit_code), (vec!["address_unreachable"], Some(4)), "{report}");
}

#[test]
fn a_bundle_has_neither_records_nor_secrets() {
    let cluster = Cluster::with(1, &["--kafka-tls"]);
    let folder = cluster.dir().join("node-0");
    let bundle = cluster.dir().join("bundle.tar.gz");
    cluster.create("orders", &[]);
    cluster.send("orders", b"planted-value,b,c,d,e,f,g,h,i,planted-key\n");

    let password = cluster.dir().join("password");
    fs::write(&password, "planted-password").unwrap();
    cluster.json(&["user", "set", "alice", "--password-file", password.to_str().unwrap()]);

    let key = fs::read_to_string(cluster.dir().join("tls/node-0.key")).unwrap();
    let append = |name: &str, text: &str| {
        fs::write(folder.join(name), fs::read_to_string(folder.join(name)).unwrap() + text).unwrap();
    };
    append("config.toml", "# the bucket opens with planted-comment\n");
    append(
        "log",
        &format!("s3://bob:planted-url@bucket https://store/a?sig=planted-query planted-variable\n{key}"),
    );

    let mut command = cluster.command(&["doctor", "--json", "--bundle", bundle.to_str().unwrap()]);
    doctor(command.env("AWS_SECRET_ACCESS_KEY", "planted-variable"));

    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(&bundle).unwrap()));
    let mut unpacked = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        unpacked.insert(entry.path().unwrap().strip_prefix("tidelog-bundle").unwrap().to_owned(), text);
    }

    for (name, text) in &unpacked {
        for secret in ["planted", key.lines().nth(1).unwrap()] {
            assert!(!text.contains(secret), "{} has {secret}", name.display());
        }
    }

    for (name, expected) in [
        ("doctor.json", "\"findings\""),
        ("health.json", "\"loss_budget\""),
        ("events.json", "\"events\""),
        ("versions.txt", env!("CARGO_PKG_VERSION")),
        ("node-0/metrics.txt", "tidelog_"),
        ("node-0/config.toml", "sasl_tls"),
        ("node-0/log.txt", "s3://REMOVED@bucket"),
        ("node-0/recovery/00000000000000000001.jsonl", "\"directory\""),
        ("node-0/files.txt", ".seg"),
    ] {
        let found = unpacked.get(Path::new(name)).is_some_and(|text| text.contains(expected));
        assert!(
            found,
            "{name} lacks {expected}: {:?}, {}",
            unpacked.keys(),
            unpacked[Path::new("missing.txt")]
        );
    }
    assert_eq!(output(&mut command).status.code(), Some(1), "it overwrites no file");
}
