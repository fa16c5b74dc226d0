//! What systemd sees of a real process: its messages and its exit codes.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;
use tidelog_tls::Authority;
use tidelog_wire::ids::{ClusterId, NodeId};
use tokio::net::UnixDatagram;

use crate::cluster::{Ports, Process, TIMEOUT, Tuning, program, run};

/// Starts node 0 of two. The other one never starts. It has one processor, so one thread runs all its tasks.
fn first_of_two(folder: &Path, ports: &Ports, flags: &[&str]) -> Process {
    let authority = Authority::create(ClusterId(0xabc)).unwrap();
    let pair = authority.issue_node(NodeId(0)).unwrap();
    for (name, text) in [("ca.pem", authority.cert_pem()), ("n.pem", &pair.cert), ("n.key", &pair.key)] {
        if !folder.join(name).exists() {
            std::fs::write(folder.join(name), text).unwrap();
        }
    }

    let port = ports.first();
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let (_, allowed) = status.split_once("Cpus_allowed_list:").unwrap();
    let mut command = Command::new("taskset");
    command
        .args(["--cpu-list", allowed.trim().split(['-', ',', '\n']).next().unwrap()])
        .arg(program("tidelogd"));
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

/// Receives messages until they are complete.
async fn receive(systemd: &UnixDatagram, is_complete: impl Fn(&[String]) -> bool) -> Vec<String> {
    let mut received: Vec<String> = Vec::new();
    let receiving = async {
        while !is_complete(&received) {
            let mut message = [0; 1024];
            let length = systemd.recv(&mut message).await.unwrap();
            received.push(String::from_utf8_lossy(&message[..length]).trim_end().to_owned());
        }
    };

    let outcome = tokio::time::timeout(TIMEOUT, receiving).await;
    assert!(outcome.is_ok(), "{received:?}");
    received
}

fn times_alive(received: &[String]) -> usize {
    received.iter().filter(|message| *message == "WATCHDOG=1").count()
}

/// Receives messages until the node has said that it is ready, then three times that it is alive, and `status`.
async fn ready_and_alive(systemd: &UnixDatagram, status: &str) {
    let is_complete = |received: &[String]| {
        let ready = received.iter().position(|message| message == "READY=1");
        ready.is_some_and(|ready| times_alive(&received[ready..]) >= 3)
            && received.iter().any(|message| message.starts_with(status))
    };
    receive(systemd, is_complete).await;
}

/// Creates a file that nobody can open: a pipe without a writer.
fn hanging_file(path: &Path) {
    mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).unwrap();
}

/// Regression: the start read files on the thread that also reports to systemd. So systemd ended a node with a slow disk after
/// its timeout, again and again.
#[tokio::test]
async fn a_start_that_waits_for_a_file_asks_systemd_for_more_time() {
    let oidc = ["--oidc-issuer", "pods", "--oidc-audience", "tidelog", "--oidc-jwks-file", "keys.json"];
    for name in ["ca.pem", "keys.json"] {
        let folder = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let systemd = UnixDatagram::bind(folder.path().join("notify")).unwrap();
        hanging_file(&folder.path().join(name));
        let _node = first_of_two(folder.path(), &ports, &oidc);

        let asks = |message: &&String| message.starts_with("EXTEND_TIMEOUT_USEC=");
        let received = receive(&systemd, |received| received.iter().filter(asks).count() >= 3).await;
        assert!(!received.iter().any(|message| message == "READY=1"), "{name}: {received:?}");
    }
}

/// Regression: a running node read its certificates again on a thread that serves clients. If a file hung, so did the node.
#[tokio::test]
async fn a_node_stays_alive_while_a_reload_waits_for_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let systemd = UnixDatagram::bind(folder.path().join("notify")).unwrap();
    let node = first_of_two(folder.path(), &ports, &["--bootstrap"]);
    ready_and_alive(&systemd, "STATUS=not ready: ").await;

    std::fs::remove_file(folder.path().join("ca.pem")).unwrap();
    hanging_file(&folder.path().join("ca.pem"));
    node.signal(Signal::HUP).unwrap();

    receive(&systemd, |received| times_alive(received) >= 3).await;
}

#[tokio::test]
async fn a_node_without_a_majority_tells_systemd_that_it_has_started_and_runs() {
    let folder = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let systemd = UnixDatagram::bind(folder.path().join("notify")).unwrap();
    let _node = first_of_two(folder.path(), &ports, &["--bootstrap"]);
    ready_and_alive(&systemd, "STATUS=not ready: ").await;
}

/// Otherwise `systemctl start` on the first machine would not return before the others are started.
#[tokio::test]
async fn an_empty_node_that_waits_for_the_others_tells_systemd_that_it_has_started_and_runs() {
    let folder = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let systemd = UnixDatagram::bind(folder.path().join("notify")).unwrap();
    let _node = first_of_two(folder.path(), &ports, &[]);
    ready_and_alive(&systemd, "STATUS=not ready: E1281").await;
}

/// The unit restarts a node after code 5, and not after code 1.
#[tokio::test]
async fn an_address_in_use_has_the_exit_code_that_asks_for_another_start() {
    let folder = tempfile::tempdir().unwrap();
    let taken = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let data = folder.path().join("data");
    let address = taken.local_addr().unwrap().to_string();
    let flags = ["--data-dir", data.to_str().unwrap(), "--base-port", "0", "--listen-native", &address];
    let output = run(&flags).await;
    assert_eq!(output.status.code(), Some(5), "{}", String::from_utf8_lossy(&output.stderr));
}
