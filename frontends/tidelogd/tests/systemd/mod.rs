//! What systemd sees of a real process: its messages and its exit codes.

use std::path::Path;
use std::process::{Command, Stdio};

use tidelog_tls::Authority;
use tidelog_wire::ids::{ClusterId, NodeId};
use tokio::net::UnixDatagram;

use crate::cluster::{Ports, Process, TIMEOUT, Tuning, program, run};

/// Starts node 0 of two. The other one never starts.
fn first_of_two(folder: &Path, ports: &Ports, flags: &[&str]) -> Process {
    let authority = Authority::create(ClusterId(0xabc)).unwrap();
    let pair = authority.issue_node(NodeId(0)).unwrap();
    for (name, text) in [("ca.pem", authority.cert_pem()), ("n.pem", &pair.cert), ("n.key", &pair.key)] {
        std::fs::write(folder.join(name), text).unwrap();
    }
    let port = ports.first();
    let mut command = Command::new(program("tidelogd"));
    Tuning::Failovers.apply(&mut command);
    command
        .args(["--data-dir", "data", "--tls-ca", "ca.pem", "--tls-cert", "n.pem", "--tls-key", "n.key"])
        .args(["--base-port", &port.to_string()])
        .args(["--peers", &format!("0=127.0.0.1:{},1=127.0.0.1:{}", port + 1, port + 11)])
        .args(flags)
        .current_dir(folder)
        .env("NOTIFY_SOCKET", folder.join("notify"))
        .stderr(Stdio::null());
    Process::spawn(&mut command).unwrap()
}

/// Receives messages until the node has said that it is ready, then three times that it is alive, and `status`.
async fn ready_and_alive(systemd: &UnixDatagram, status: &str) {
    let mut received: Vec<String> = Vec::new();
    let is_complete = |received: &[String]| {
        let after_ready = received.iter().skip_while(|message| *message != "READY=1");
        after_ready.filter(|message| *message == "WATCHDOG=1").count() >= 3
            && received.iter().any(|message| message.starts_with(status))
    };
    let receiving = async {
        while !is_complete(&received) {
            let mut message = [0; 1024];
            let length = systemd.recv(&mut message).await.unwrap();
            received.push(String::from_utf8_lossy(&message[..length]).trim_end().to_owned());
        }
    };
    let outcome = tokio::time::timeout(TIMEOUT, receiving).await;
    assert!(outcome.is_ok(), "{received:?}");
}

#[tokio::test]
async fn a_node_without_a_majority_tells_systemd_that_it_has_started_and_runs() {
    let (folder, ports) = (tempfile::tempdir().unwrap(), Ports::reserve());
    let systemd = UnixDatagram::bind(folder.path().join("notify")).unwrap();
    let _node = first_of_two(folder.path(), &ports, &["--bootstrap"]);
    ready_and_alive(&systemd, "STATUS=not ready: ").await;
}

/// Otherwise `systemctl start` on the first machine would not return before the others are started.
#[tokio::test]
async fn an_empty_node_that_waits_for_the_others_tells_systemd_that_it_has_started_and_runs() {
    let (folder, ports) = (tempfile::tempdir().unwrap(), Ports::reserve());
    let systemd = UnixDatagram::bind(folder.path().join("notify")).unwrap();
    let _node = first_of_two(folder.path(), &ports, &[]);
    ready_and_alive(&systemd, "STATUS=not ready: E1281").await;
}

/// The unit restarts a node after code 5, and not after code 1.
#[tokio::test]
async fn an_address_in_use_has_the_exit_code_that_asks_for_another_start() {
    let folder = tempfile::tempdir().unwrap();
    let taken = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (data, address) = (folder.path().join("data"), taken.local_addr().unwrap().to_string());
    let flags = ["--data-dir", data.to_str().unwrap(), "--base-port", "0", "--listen-native", &address];
    let output = run(&flags).await;
    assert_eq!(output.status.code(), Some(5), "{}", String::from_utf8_lossy(&output.stderr));
}
