//! `tidelog bench`. No test looks at a measured time.

#![expect(clippy::disallowed_methods, reason = "a test reads the picture that the command wrote")]

use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::{Cluster, Process, high_watermark, number, output, tidelog};

#[test]
fn bench_latency_counts_every_record_draws_a_picture_and_deletes_its_channel() {
    let cluster = Cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let line = "bench latency --json --rate 200 --seconds 1 --warm-up-seconds 0 --partitions 3 --svg run.svg";

    let done = output(cluster.command(&Vec::from_iter(line.split(' '))).current_dir(dir.path()));

    let errors = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{errors}");
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    for (key, expected) in [("/due", 200), ("/never_acknowledged", 0), ("/never_received", 0)] {
        assert_eq!(number(&report, key), expected, "{report}");
    }

    for row in ["/latencies/0", "/latencies/1", "/latencies/2"].map(|row| report.pointer(row).unwrap()) {
        assert!(row["samples"] == 200 && row["p90_us"].is_number() && row["p99_us"].is_null(), "{report}");
    }

    let svg = std::fs::read_to_string(dir.path().join("run.svg")).unwrap();
    assert!(svg.contains("200 records/s of 1024 bytes for 1 s; partitions: 3, replicas: 3"), "{svg}");
    // An election may leave the outcome of the deletion unknown. Then the command says so.
    if !errors.contains("the channel may remain") {
        cluster.wait_for(&["channel", "list"], "the channel is deleted", |listed| {
            listed["channels"].is_array() && !listed.to_string().contains("-latency")
        });
    }
}

/// `bench kafka` without a profile. In `line`, `BROKER` stands for the address of the first node.
fn bench_kafka(cluster: &Cluster, line: &str) -> Command {
    let line = line.replace("BROKER", &cluster.kafka_address());
    let mut command = tidelog();
    command.args(["bench", "kafka", "--json", "--warm-up-seconds", "0", "--pause-seconds", "0"]);
    command.args(line.split(' ')).current_dir(cluster.dir());
    command
}

fn wait_for_channels(cluster: &Cluster, count: usize) -> Value {
    cluster.wait_for(&["channel", "list"], "the topics of the benchmark are deleted", |listed| {
        listed["channels"].as_array().is_some_and(|channels| channels.len() == count)
    })
}

#[test]
fn bench_kafka_runs_all_loads_draws_a_chart_and_deletes_only_its_topics() {
    let cluster = Cluster::of(1);
    cluster.create("tidelog-bench-other", &[]);
    let line = "--servers one=BROKER --rounds 1 --requests 6 --set flush.messages=1 --svg run.svg";

    let done = output(&mut bench_kafka(&cluster, line));

    assert!(done.status.success(), "{}{}", String::from_utf8_lossy(&done.stderr), cluster.logs());
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    let svg = std::fs::read_to_string(cluster.dir().join("run.svg")).unwrap();
    // Each load with its connections, and the records of a request.
    let loads =
        [("single", 1, 1), ("services", 64, 1), ("keyed", 4, 50), ("spread", 4, 375), ("large", 4, 960)];

    for (place, (load, connections, records)) in loads.into_iter().enumerate() {
        let round = &report["rounds"][place];
        assert!(round["load"] == load && svg.contains(load), "{report}");
        assert_eq!(number(round, "/requests"), 6 * connections, "{report}");
        assert_eq!(number(round, "/records"), 6 * connections * records, "{report}");
    }
    assert!(wait_for_channels(&cluster, 1).to_string().contains("tidelog-bench-other"));
}

#[test]
fn bench_kafka_reads_what_it_has_written_to_a_real_node() {
    let cluster = Cluster::of(1);
    let line =
        "--servers BROKER --loads replay-single,fan-out,lagging --rounds 1 --requests 6 --lag-seconds 0";

    let done = output(&mut bench_kafka(&cluster, line));

    assert!(done.status.success(), "{}{}", String::from_utf8_lossy(&done.stderr), cluster.logs());
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    // Each fetch of the replay gets all 7 batches of each of the 8 producers of its partition.
    assert_eq!(number(&report, "/rounds/0/records"), 4 * 6 * 7 * 8, "{report}");
    assert_eq!(number(&report, "/rounds/1/records"), 100 * 6, "{report}");
    assert_eq!(number(&report, "/rounds/2/records"), 4 * 6 * 20, "{report}");
    wait_for_channels(&cluster, 0);
}

#[test]
fn bench_kafka_holds_idle_connections_during_a_round() {
    let cluster = Cluster::of(1);
    let line = "--servers BROKER --loads single --seconds 600 --idle-connections 40";
    let _bench = Process::spawn(bench_kafka(&cluster, line).stdout(Stdio::null())).unwrap();

    cluster.wait_for(&["connections"], "the idle connections are open", |listed| {
        listed.to_string().matches("tidelog-bench").count() > 40
    });
}

#[test]
fn bench_kafka_logs_in_over_tls_with_the_properties_of_librdkafka_and_of_java() {
    let cluster = Cluster::with(1, &["--kafka-tls"]);
    let password = cluster.dir().join("password");
    std::fs::write(&password, "open sesame\n").unwrap();
    cluster.json(&["user", "set", "shop", "--password-file", password.to_str().unwrap()]);
    cluster.json(&["acl", "add", "user:shop", "all", "channel:tidelog-bench-*"]);

    let written = std::fs::read_to_string(cluster.dir().join("kafka.properties")).unwrap();
    let own = format!("{written}sasl.username=shop\nsasl.password=open sesame\n");
    let java = "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\nssl.truststore.type=PEM\n\
                ssl.truststore.location=kafka-tls/ca.pem\n\
                sasl.jaas.config=ScramLoginModule required \\\n  username=\"shop\" password=\"open sesame\";\n";
    let run = |properties: &str| {
        std::fs::write(cluster.dir().join("bench.properties"), properties).unwrap();
        let line = "--servers BROKER --command-config bench.properties --loads large --rounds 1 --requests 2";
        let done = output(&mut bench_kafka(&cluster, line));
        let printed = [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).unwrap()).concat();
        assert!(!printed.contains("sesame"), "{printed}");
        (done.status.success(), printed)
    };

    let plain = format!("{own}sasl.mechanism=PLAIN\nlinger.ms=5\n");
    for properties in [own.as_str(), java, plain.as_str()] {
        let (succeeded, printed) = run(properties);
        assert!(succeeded, "{properties}{printed}{}", cluster.logs());
        assert_eq!(printed.contains("ignores linger.ms"), properties.contains("linger.ms"), "{printed}");
    }

    let wrong = format!("{own}sasl.password=shut sesame\n");
    for (properties, cause) in
        [(wrong.as_str(), "SASL_AUTHENTICATION_FAILED"), (written.as_str(), "E3453"), ("", "E3450")]
    {
        let (succeeded, printed) = run(properties);
        assert!(!succeeded && printed.contains(cause), "{printed}");
    }
    wait_for_channels(&cluster, 0);
}

#[test]
fn bench_kafka_finds_the_leaders_of_three_nodes_through_one_of_them() {
    /// An election fails a round, and may happen at any time on a busy machine.
    const ATTEMPTS_MAX: usize = 5;
    let cluster = Cluster::start();
    cluster.wait_for(&["cluster", "rebalance", "--dry-run"], "the leaders are spread", |plan| {
        plan["leaders"].as_array().is_some_and(Vec::is_empty)
    });
    let mut command = bench_kafka(&cluster, "--servers BROKER --loads keyed --rounds 1 --requests 2");

    let mut done = output(&mut command);
    for _ in 1..ATTEMPTS_MAX {
        if !done.status.success() {
            done = output(&mut command);
        }
    }

    assert!(done.status.success(), "{}{}", String::from_utf8_lossy(&done.stderr), cluster.logs());
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    assert_eq!((number(&report, "/rounds/0/records"), number(&report, "/results/0/replicas")), (400, 3));
}

#[test]
fn an_interrupted_bench_kafka_deletes_its_topic_and_prints_no_figure() {
    let cluster = Cluster::of(1);
    let mut command = bench_kafka(&cluster, "--servers BROKER --loads single --seconds 600");
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.wait_until("the measurement runs", |status| high_watermark(status) > 1);

    kill_process(Pid::from_child(&child), Signal::INT).unwrap();

    let done = child.wait_with_output().unwrap();
    let answer: Value = serde_json::from_slice(&done.stdout).unwrap();
    assert!(answer["error"].as_str().is_some_and(|error| error.starts_with("E3219")), "{answer}");
    assert_eq!(done.status.code(), Some(1));
    wait_for_channels(&cluster, 0);
}
