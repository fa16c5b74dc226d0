//! `tidelog bench`. No test looks at a measured time.

#![expect(clippy::disallowed_methods, reason = "a test reads the picture that the command wrote")]

use serde_json::Value;

use crate::cluster::{Cluster, number, output};

#[test]
fn bench_latency_counts_every_record_draws_a_picture_and_deletes_its_channel() {
    let (cluster, dir) = (Cluster::shared(), tempfile::tempdir().unwrap());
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
