//! Real `tidelogd` processes: starts, stops, kills and restarts.

use std::io::Write as _;
use std::net::UdpSocket;
use std::process::Command;

use rustix::process::Signal;
use tidelog_messages::protocol::{ErrorCode, Request};
use tidelog_tls::{Authority, Credentials, PemFile, Protocol};
use tidelog_wire::ids::{NodeId, Offset, TimestampMs};
use tokio::io::AsyncWriteExt as _;

use crate::cluster::{
    Cluster, Ports, Process, Tuning, alone, batch_of, eventually_async, get, numbered, program, run,
};

/// The first steps of a new user: start, write, stop, start, read.
///
/// Regression: when a cluster of one was stopped, it waited 2 s for another node to take leadership, then
/// warned that none did.
#[tokio::test(flavor = "multi_thread")]
async fn a_bare_start_makes_a_cluster_of_one_that_keeps_its_records_over_a_stop() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let (mut node, mut client) = alone(&data).await;
    let log = client.create("orders").await.unwrap();
    for number in 0..100 {
        let offset = client.produce(log, &numbered(number..number + 1)).await.unwrap();
        assert_eq!(offset, Offset(u64::from(number)));
    }

    let profile = std::fs::read_to_string(data.join("client.toml")).unwrap();
    assert!(profile.contains("tls/client.pem") && profile.contains(&node.native.to_string()), "{profile}");
    let logged = node.logged();
    assert!(
        logged.lines().any(|line| line.contains("tidelogd runs") && line.contains("cluster=")),
        "{logged}"
    );
    assert_eq!(node.terminate().await.code(), Some(0));

    let logged = node.logged();
    assert!(!logged.contains("not transferred"), "it does not wait for another node to take over: {logged}");

    let (mut node, mut client) = alone(&data).await;
    assert_eq!(client.values(log).await, numbered(0..100));
    let status = client.status().await;
    assert!(status.ready);
    assert_eq!(status.logs[0].end, Offset(100));
    assert_eq!(node.terminate().await.code(), Some(0));
}

/// The node is killed three times during writes. Every acknowledged record is still there, in order
/// and exactly once.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_acknowledged_survives_sigkill() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut acknowledged = Vec::new();
    let mut log = None;
    for round in 0..3 {
        let (node, mut client) = alone(&data).await;
        let log = match log {
            Some(log) => log,
            None => *log.insert(client.create("orders").await.unwrap()),
        };
        let before = client.values(log).await;
        assert_eq!(before[..acknowledged.len()], acknowledged[..], "round {round}");

        // A batch without a response may or may not be there. A record that is there now must stay.
        acknowledged = before;
        for number in 0..200_u64 {
            let value = vec![format!("round {round} value {number}")];
            assert!(client.send(number, &Request::Produce { log }, &batch_of(&value)).await);
        }

        for _ in 0..150 {
            let answer = client.answer().await.unwrap();
            answer.answer.unwrap();
        }
        acknowledged.extend((0..150).map(|number| format!("round {round} value {number}")));
        node.kill().await;
    }

    let (_node, mut client) = alone(&data).await;
    let found = client.values(log.unwrap()).await;
    assert_eq!(found[..acknowledged.len()], acknowledged[..]);
}

/// If the disk refuses writes, the node exits at once with its own exit code. After the repair of
/// the disk, every acknowledged record is still there.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_refuses_writes_ends_the_node_and_takes_nothing_acknowledged() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let (mut node, mut client) = alone(&data).await;
    let log = client.create("orders").await.unwrap();
    client.produce(log, &numbered(0..10)).await.unwrap();
    node.refuse_writes();
    assert!(client.send(1, &Request::Produce { log }, &batch_of(&numbered(10..20))).await);
    assert_eq!(node.ended().await.code(), Some(3));

    let answer = client.answer().await;
    assert!(
        answer.is_none_or(|frame| frame.answer.is_err()),
        "a batch that is not durable is not acknowledged"
    );

    let (_node, mut client) = alone(&data).await;
    assert_eq!(client.values(log).await[..10], numbered(0..10)[..]);
}

/// A request for an old generation of a channel gets the current generation in the error, and never
/// its records.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_for_an_old_generation_gets_the_current_one() {
    let folder = tempfile::tempdir().unwrap();
    let (_node, mut client) = alone(&folder.path().join("data")).await;
    let old = client.create("orders").await.unwrap();
    client.produce(old, &numbered(0..3)).await.unwrap();

    let deletion = Request::DeleteChannel { name: "orders".to_owned(), generation: Some(old.generation) };
    client.ask(deletion, &[]).await.0.unwrap();
    let error = client.produce(old, &numbered(0..1)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownChannel);

    let new = client.create("orders").await.unwrap();
    let error = client.produce(old, &numbered(0..1)).await.unwrap_err();
    let asked = old.generation;
    let current = new.generation;
    assert_eq!(error.code, ErrorCode::GenerationMismatch { asked, current });
    assert_eq!(client.values(new).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_is_in_use_is_refused_and_its_owner_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let (_node, mut client) = alone(&data).await;
    let second = run(&["--data-dir", data.to_str().unwrap(), "--base-port", "0"]).await;
    assert_eq!(second.status.code(), Some(1));
    let text = String::from_utf8(second.stderr).unwrap();
    assert!(text.contains("E0"), "the error has a code: {text}");
    client.create("orders").await.unwrap();
}

#[tokio::test]
async fn a_wrong_configuration_starts_nothing_and_exits_with_2() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let data = data.to_str().unwrap();
    let cases: [(&[&str], &str); 3] = [
        (&["--raft-data-groups", "none"], "E2204"),
        (&["--host", "10.1.2.3"], "E2206"),
        (&["--tick", "5"], "unexpected argument"),
    ];

    for (flags, expected) in cases {
        let output = run(&[&["--data-dir", data], flags].concat()).await;
        assert_eq!(output.status.code(), Some(2), "{flags:?}");
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(text.contains(expected), "{text}");
    }
    assert!(!folder.path().join("data").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_in_maintenance_is_alive_but_not_ready_and_opens_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let ports = Ports::reserve();
    let probes = std::net::SocketAddr::from(([127, 0, 0, 1], ports.first()));
    let mut command = Command::new(program("tidelogd"));
    command.args(["--data-dir", data.to_str().unwrap(), "--listen-metrics", &probes.to_string()]);

    let mut node = Process::spawn(command.args(["--maintenance", "0"])).unwrap();
    assert_eq!(eventually_async("an answer", || get(probes, "/healthz")).await.0, 200);
    node.signal(Signal::HUP).unwrap();

    let (status, reason) = get(probes, "/readyz").await.unwrap();
    assert!(status == 503 && reason.starts_with("E2900 node 0"), "{status} {reason}");
    node.signal(Signal::TERM).unwrap();
    assert_eq!(node.ended().await.code(), Some(0));
    assert!(!data.exists());
}

/// Regression: a container served HTTP only on its own loopback address, so a published port got no answer.
#[tokio::test(flavor = "multi_thread")]
async fn in_development_the_api_and_the_console_answer_on_every_address() {
    let folder = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut command = Command::new(program("tidelogd"));
    command.args(["--data-dir", folder.path().to_str().unwrap(), "--base-port", &ports.first().to_string()]);
    Tuning::Alone.apply(&mut command);

    let _node =
        Process::spawn(command.args(["--development", "true", "--kafka-listen", "0.0.0.0:0"])).unwrap();
    // A listener on 127.0.0.1 would not answer here.
    let other = std::net::SocketAddr::from(([127, 0, 0, 2], ports.first() + 3));
    for path in ["/v1/users", "/console/channels"] {
        eventually_async(path, || async { get(other, path).await.filter(|(status, _)| *status == 200) })
            .await;
    }
}

/// Story: a SIGHUP during the start ended the node without a log line. In this test a pipe delays
/// the start, because the node reads its certificate from it.
#[tokio::test]
async fn a_sighup_during_the_start_does_not_end_the_node() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let pipe = path("ca.pem");
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, rustix::fs::Mode::RWXU, 0)
        .unwrap();

    let mut command = Command::new(program("tidelogd"));
    command.args(["--data-dir", &path("data"), "--base-port", "0", "--bootstrap"]);
    command.args(["--tls-ca", &pipe, "--tls-cert", &path("n.pem"), "--tls-key", &path("n.key")]);

    let mut node = Process::spawn(&mut command).unwrap();
    let process = procfs::process::Process::new(node.id().cast_signed()).unwrap();
    eventually_async("a handler for SIGHUP, which has number 1", async || {
        process.stat().unwrap().sigcatch & 1 == 1
    })
    .await;
    node.signal(Signal::HUP).unwrap();

    // An empty file is not a valid certificate, so the node exits with an error.
    tokio::task::spawn_blocking(move || std::fs::write(pipe, "")).await.unwrap().unwrap();
    assert_eq!(node.ended().await.code(), Some(1));
}

/// Story: the journal had stopped, so nobody read the log of the node. The node stopped responding,
/// even to SIGTERM.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_nobody_reads_serves_and_stops() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let (reader, log) = std::io::pipe().unwrap();
    let mut filler = log.try_clone().unwrap();

    // Keeps the pipe full until its reader is dropped.
    let full = std::thread::spawn(move || while filler.write_all(&[b'.'; 4096]).is_ok() {});
    let ports = Ports::reserve();
    let mut command = Command::new(program("tidelogd"));
    command.args(["--data-dir", data.to_str().unwrap(), "--base-port", &ports.first().to_string()]);
    Tuning::Alone.apply(&mut command);

    let mut node = Process::spawn(command.stderr(log)).unwrap();
    eventually_async("a node that is ready", || async {
        let text = std::fs::read_to_string(data.join("addresses.json")).ok()?;
        let addresses: serde_json::Value = serde_json::from_str(&text).ok()?;
        let admin = addresses["admin"].as_str()?.parse().ok()?;
        (get(admin, "/readyz").await?.0 == 200).then_some(())
    })
    .await;
    node.signal(Signal::TERM).unwrap();
    assert_eq!(node.ended().await.code(), Some(0));
    drop(reader);
    full.join().unwrap();
}

/// Story: a node with an expired certificate could not connect, and the other nodes did not report
/// that.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_an_expired_certificate_is_seen_in_log_and_metrics() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let (node, _client) = alone(&data).await;
    let read = |name: &str| std::fs::read_to_string(data.join("tls").join(name)).unwrap();
    let ca = read("ca.pem");
    let ca_key = read("ca.key");
    let file = |text| PemFile { path: &data, text };
    let authority = Authority::load(&file(&ca), &file(&ca_key)).unwrap();
    let expired = authority.expiring(TimestampMs(1_000_000_000_000)).issue_node(NodeId(1)).unwrap();
    let credentials = Credentials::parse(&file(&ca), &file(&expired.cert), &file(&expired.key)).unwrap();
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let config = tidelog_tls::client_config(&credentials, Protocol::Peer).unwrap();
    let peers = std::net::SocketAddr::new(node.native.ip(), node.native.port() + 1);
    let name = tidelog_tls::node_name(NodeId(0), credentials.cluster());

    // The client may seem connected for a moment.
    drop(endpoint.connect_with(config, peers, &name).unwrap().await);
    eventually_async("a line and a metric about it", || async {
        let metrics = get(node.admin, "/metrics").await?.1;
        let logged = node.logged();
        let mut lines = logged.lines();
        let is_logged = lines.any(|line| line.contains("refused a connection") && line.contains("expired"));
        (is_logged && metrics.contains("tidelog_peer_handshakes_failed_total 1\n")).then_some(())
    })
    .await;
}

/// With `--resume`, a member that lost its data directory does not even ask the other nodes.
#[tokio::test]
async fn a_member_without_its_directory_does_not_start_by_itself() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let output = run(&[
        "--resume",
        "--data-dir",
        &path("data"),
        "--peers",
        "1=127.0.0.1:7411",
        "--tls-ca",
        &path("ca"),
        "--tls-cert",
        &path("c"),
        "--tls-key",
        &path("k"),
    ])
    .await;

    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains("E2210"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_on_every_port_leaves_the_node_unharmed() {
    let folder = tempfile::tempdir().unwrap();
    let (node, mut client) = alone(&folder.path().join("data")).await;
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let peers = std::net::SocketAddr::new(node.native.ip(), node.native.port() + 1);
    for size in [1_usize, 20, 1200, 1400] {
        for fill in [0x00, 0x40, 0xc3, 0xff] {
            udp.send_to(&vec![fill; size], node.native).unwrap();
            udp.send_to(&vec![fill; size], peers).unwrap();
        }
    }

    let mut tcp = tokio::net::TcpStream::connect(node.admin).await.unwrap();
    tcp.write_all(&[0xff; 1000]).await.unwrap();
    let log = client.create("orders").await.unwrap();
    client.produce(log, &numbered(0..3)).await.unwrap();
    assert_eq!(client.values(log).await, numbered(0..3));
    assert_eq!(get(node.admin, "/healthz").await.unwrap().0, 200);
    assert!(client.is_open());
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_lose_their_leader_and_nothing_else() {
    let mut cluster = Cluster::start(3, Tuning::Failovers, &[]).await;
    let log = cluster.create("orders").await;
    cluster.append(0, log, 0..50).await;

    let leader = cluster.leader_of(log).await;
    cluster.nodes.remove(&leader).unwrap().kill().await;
    let next = cluster.leader_of(log).await;
    assert_ne!(next, leader);
    cluster.append(next, log, 50..100).await;

    // The killed node restarts and catches up. Then all three nodes have the same history.
    cluster.start_node(leader, &[]).await;
    cluster.ready().await;
    for node in 0..3 {
        eventually_async("every node to have every record", || async {
            let status = cluster.client(node).await.status().await;
            status.logs.iter().any(|found| found.log == log && found.end == Offset(100)).then_some(())
        })
        .await;
    }

    let mut chains = Vec::new();
    for node in 0..3 {
        let mut client = cluster.client(node).await;
        assert_eq!(client.values(log).await, numbered(0..100), "node {node}");
        chains.push(client.chain_at(log, Offset(100)).await);
    }

    assert_eq!(chains[0], chains[1]);
    assert_eq!(chains[1], chains[2]);
    for node in cluster.nodes.values_mut() {
        assert_eq!(node.terminate().await.code(), Some(0));
    }
}

/// Both signals arrive at once, while the node is paused. The first one begins the stop, and the
/// second one interrupts it.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_signal_interrupts_a_stop() {
    let folder = tempfile::tempdir().unwrap();
    let (mut node, _client) = alone(&folder.path().join("data")).await;
    for signal in [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT] {
        node.signal(signal);
    }
    assert_eq!(node.ended().await.code(), Some(4));
}
