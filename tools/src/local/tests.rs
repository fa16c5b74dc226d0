//! Processes, ports and directories. Small programs stand in for the server.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidelog_harness::Ports;
use tidelog_testkit::eventually;
use tidelog_wire::ids::NodeId;

use super::layout::{Layout, Shape};
use super::ports;
use super::process::{Identity, NodeProcess, StopMethod};
use super::{RestartGoal, StopOutcome, end_node, replace_node, restart_node, start, stop};
use crate::error::{CliError, Result};
use crate::files::{self, Access};

const LONG: Duration = Duration::from_secs(20);

/// Stands in for a server that fails: it prints its arguments and exits.
const FAILING_SERVER: &str = "/bin/echo";

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

/// A cluster of one node, and ports that are free for more nodes. Other tests search for free ports
/// at the same time, and use each one for a moment.
fn single_node(ports: &Ports) -> Shape {
    Shape { nodes: Some(1), base_port: Some(ports.first()), ..Shape::default() }
}

/// The check that allows a replacement.
async fn safe() -> Result<()> {
    Ok(())
}

fn sleeper(folder: &Path) -> (NodeProcess, Identity) {
    let process = NodeProcess::of(0, folder);
    let identity = process.start(Path::new("/bin/sleep"), &["600"]).unwrap();
    (process, identity)
}

#[tokio::test]
async fn a_started_process_is_found_until_it_stops() {
    let dir = folder();
    let (process, identity) = sleeper(dir.path());
    assert_eq!(process.running().unwrap(), Some(identity.clone()));
    assert!(!process.ended_within(Duration::from_millis(1)).await.unwrap());

    assert_eq!(process.signal(StopMethod::Graceful).unwrap(), Some(identity));
    assert!(process.ended_within(LONG).await.unwrap());

    assert_eq!(process.running().unwrap(), None, "a zombie does not run");
    assert_eq!(process.signal(StopMethod::Kill).unwrap(), None);
}

/// Another process has the recorded process id by now. It must get no signal.
#[tokio::test]
async fn a_process_that_reuses_the_id_is_never_signalled() {
    let dir = folder();
    let mut bystander = Command::new("/bin/sleep").arg("600").spawn().unwrap();
    let current = Identity::of(bystander.id()).unwrap().unwrap();
    let text = toml::to_string(&current).unwrap();
    let (key, started) = text.lines().find_map(|line| line.split_once("started = ")).unwrap();
    assert_eq!(key, "");

    let stale = text.replace(&format!("started = {started}"), "started = 1");
    files::replace(&dir.path().join("process.toml"), &stale, Access::Public).unwrap();

    let process = NodeProcess::of(0, dir.path());
    assert_eq!(process.running().unwrap(), None);
    assert_eq!(process.signal(StopMethod::Kill).unwrap(), None);

    assert!(bystander.try_wait().unwrap().is_none(), "the bystander still runs");
    bystander.kill().unwrap();
    bystander.wait().unwrap();
}

#[test]
fn an_invalid_process_record_is_an_error_that_names_the_file() {
    let dir = folder();
    files::replace(&dir.path().join("process.toml"), "pid = 'x'", Access::Public).unwrap();
    let error = NodeProcess::of(0, dir.path()).running().unwrap_err();
    assert!(matches!(&error, CliError::Layout { path, .. } if path.ends_with("process.toml")), "{error}");
}

#[test]
fn a_free_block_contains_the_ports_of_all_nodes() {
    // Tests that create clusters at the same time try other blocks first.
    let seed = std::process::id().wrapping_mul(7).wrapping_add(64);
    let base_port = ports::free_block_in(ports::PORTS, 3, seed).unwrap();
    let nodes: Vec<_> =
        (0..3).map(|node| ports::addresses(Ipv4Addr::LOCALHOST, base_port, node).unwrap()).collect();
    assert_eq!(nodes[0].native.port(), base_port);
    assert_eq!(nodes[2].peers.port(), base_port + 21);
    assert_eq!(nodes[2].admin.port(), base_port + 23);

    let taken = std::net::UdpSocket::bind(nodes[1].peers).unwrap();
    assert_ne!(
        ports::free_block_in(ports::PORTS, 3, seed).unwrap(),
        base_port,
        "one port of the block is in use"
    );
    drop(taken);
    assert_eq!(ports::addresses(Ipv4Addr::LOCALHOST, 65_530, 1), None);
}

#[test]
fn a_cluster_is_created_once_and_loaded_again() {
    let dir = folder();
    assert!(matches!(Layout::existing(dir.path()), Err(CliError::NoCluster { .. })));
    let made = Layout::make(dir.path(), Shape { nodes: Some(3), ..Shape::default() }).unwrap();
    let found = Layout::existing(dir.path()).unwrap();
    assert_eq!(found.cluster_id(), made.cluster_id());
    assert_eq!(found.nodes().collect::<Vec<_>>(), [0, 1, 2]);

    let profile = files::read(&found.profile()).unwrap();
    assert!(profile.contains(&format!("cluster_id = \"{}\"", made.cluster_id())), "{profile}");
    assert!(profile.contains("ca = \"tls/ca.pem\""), "{profile}");

    let config = files::read(&dir.path().join("node-2/config.toml")).unwrap();
    for line in ["node = 2", "data_dir = \"data\"", "cert = \"../tls/node-2.pem\"", "data_groups = 4"] {
        assert!(config.contains(line), "{line}: {config}");
    }

    let modes = [
        ("tls", 0o700),
        ("node-0", 0o700),
        ("tls/ca.key", 0o600),
        ("tls/node-0.key", 0o600),
        ("tls/client.key", 0o600),
        ("tls/node-0.pem", 0o644),
    ];

    for (name, expected) in modes {
        assert_eq!(mode(&dir.path().join(name)), expected, "{name}");
    }
}

/// The permissions of a path.
fn mode(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt as _;
    files::open(path).unwrap().metadata().unwrap().permissions().mode() & 0o777
}

/// The certificate and the key of an authority were written through the same temporary file. After
/// an interruption at the certificate, the next call wrote the key into a file that everyone could
/// read.
#[test]
fn a_key_is_readable_by_its_owner_only_after_an_interrupted_call() {
    let dir = folder();
    let key = dir.path().join("ca.key");
    files::replace(&dir.path().join("ca.tidelog-new"), "half a certificate", Access::Public).unwrap();
    files::replace(&key, "secret", Access::Owner).unwrap();
    assert_eq!((mode(&key), files::read(&key).unwrap().as_str()), (0o600, "secret"));
}

#[test]
fn settings_that_differ_from_the_cluster_are_refused() {
    let dir = folder();
    let made = Layout::make(dir.path(), Shape { nodes: Some(3), ..Shape::default() }).unwrap();
    made.check(&Shape { nodes: Some(3), base_port: Some(0), groups: Some(4), ..Shape::default() }).unwrap();
    let error = made.check(&Shape { nodes: Some(5), ..Shape::default() }).unwrap_err();
    assert!(error.to_string().contains("nodes 3, not 5"), "{error}");
    let error = made.check(&Shape { kafka_tls: true, ..Shape::default() }).unwrap_err();
    assert!(error.to_string().contains("kafka-tls off, not on"), "{error}");
}

#[tokio::test]
async fn a_server_that_exits_at_once_is_reported_with_its_log() {
    let dir = folder();
    let shape = Shape { nodes: Some(1), ..Shape::default() };
    let error = start(&dir.path().join("cluster"), shape, FAILING_SERVER.as_ref(), 20).await.unwrap_err();
    assert!(error.to_string().starts_with("E3205 node 0 exited"), "{error}");
}

/// `cluster add-node` waited 60 s for a stopped cluster, and then did not name the reason.
#[test]
fn a_stopped_cluster_is_reported_with_the_command_that_starts_it() {
    let dir = folder();
    let layout = Layout::make(dir.path(), Shape { nodes: Some(2), ..Shape::default() }).unwrap();
    let error = layout.check_runs().unwrap_err().to_string();
    assert!(error.starts_with("E3268") && error.contains("`tidelog up --dir "), "{error}");

    layout.process(1).start(Path::new("/bin/sleep"), &["600"]).unwrap();
    layout.check_runs().unwrap();
    layout.process(1).signal(StopMethod::Kill).unwrap();
}

/// `replace-node` recorded the new directory before it had moved the old one. When the move failed,
/// the next call started the node with the old, unreliable directory.
#[tokio::test]
async fn a_directory_that_could_not_be_moved_is_moved_by_the_next_call() {
    let dir = folder();
    let layout = Layout::make(dir.path(), Shape { nodes: Some(1), ..Shape::default() }).unwrap();
    let replaced = |number| dir.path().join(format!("node-0/data.replaced-{number}"));
    files::create_folder(&layout.data_dir(0)).unwrap();
    (1..=100).for_each(|number| files::create_folder(&replaced(number)).unwrap());
    let full = replace_node(dir.path(), 0, FAILING_SERVER.as_ref(), 20, safe).await.unwrap_err();
    assert!(full.to_string().starts_with("E3202"), "{full}");

    files::remove_folder(&replaced(1)).unwrap();
    replace_node(dir.path(), 0, FAILING_SERVER.as_ref(), 20, safe).await.unwrap_err();
    assert!(files::exists(&replaced(1)) && !files::exists(&layout.data_dir(0)));
    assert!(Layout::existing(dir.path()).unwrap().is_replacing(0), "a repeated call continues from here");
}

/// Another replica fell behind while the node stopped. The node's directory was replaced anyway.
#[tokio::test]
async fn a_directory_is_not_moved_if_the_cluster_needs_it_again() {
    let dir = folder();
    let layout = Layout::make(dir.path(), Shape { nodes: Some(1), ..Shape::default() }).unwrap();
    files::create_folder(&layout.data_dir(0)).unwrap();
    let refused = || CliError::UnsafeChange { node: 0, reason: "replica 3 lacks records".to_owned() };
    let error =
        replace_node(dir.path(), 0, FAILING_SERVER.as_ref(), 20, async || Err(refused())).await.unwrap_err();
    assert!(matches!(error, CliError::UnsafeChange { .. }), "{error}");
    assert!(files::exists(&layout.data_dir(0)) && !Layout::existing(dir.path()).unwrap().is_replacing(0));
}

/// When one node did not stop, the error advised to kill all nodes.
#[tokio::test]
async fn a_node_that_does_not_stop_is_reported_with_its_process_id() {
    let dir = folder();
    let (process, identity) = sleeper(dir.path());
    let error = process.end(0).await.unwrap_err().to_string();
    assert!(error.contains(&format!("`kill -9 {}`", identity.pid)), "{error}");
    process.signal(StopMethod::Kill).unwrap();
    process.end(20).await.unwrap();
}

/// A killed node may still look alive for a moment. `up` starts it once it has ended.
///
/// Regression: `up` took a dying node for a running one, and failed when that node ended.
#[tokio::test]
async fn a_node_that_ends_during_up_is_started_again() {
    let dir = folder();
    let layout = Layout::make(dir.path(), Shape { nodes: Some(1), ..Shape::default() }).unwrap();
    layout.process(0).start(Path::new("/bin/sleep"), &["0.2"]).unwrap();
    let error = start(dir.path(), Shape::default(), FAILING_SERVER.as_ref(), 20).await.unwrap_err();
    assert!(
        error.to_string().contains("--config config.toml"),
        "the server was started, and its output is reported: {error}"
    );
}

#[tokio::test]
async fn a_stopped_node_is_reported_and_parallel_commands_are_refused() {
    let dir = folder();
    Layout::make(dir.path(), Shape { nodes: Some(2), ..Shape::default() }).unwrap();
    let stopped = stop(dir.path(), 0, true).await.unwrap();
    assert_eq!(stopped, [(0, StopOutcome::NotRunning), (1, StopOutcome::NotRunning)]);

    let held = files::lock_folder(dir.path()).unwrap();
    assert!(matches!(stop(dir.path(), 0, true).await, Err(CliError::DirectoryBusy { .. })));
    drop(held);
}

/// `up` ran in one container and `down` in another. `down` reported that no node was running, while
/// all of them were.
#[tokio::test]
async fn a_node_whose_directory_is_locked_is_not_reported_as_stopped() {
    let dir = folder();
    let layout = Layout::make(dir.path(), Shape { nodes: Some(1), ..Shape::default() }).unwrap();
    files::create_folder(&layout.data_dir(0)).unwrap();
    let held = files::lock_folder(&layout.data_dir(0)).unwrap();
    assert_eq!(stop(dir.path(), 0, true).await.unwrap(), [(0, StopOutcome::Unrecorded)]);

    // The commands also start no second process and do not remove the node.
    let started = start(dir.path(), Shape::default(), FAILING_SERVER.as_ref(), 20).await.map(|_| ());
    let restarted =
        restart_node(dir.path(), 0, StopMethod::Graceful, RestartGoal::Ready, FAILING_SERVER.as_ref(), 20)
            .await
            .map(|_| ());
    for refused in [started, restarted, end_node(dir.path(), 0).await] {
        assert!(matches!(refused, Err(CliError::UnrecordedProcess { node: 0, .. })), "{refused:?}");
    }

    assert_eq!(Layout::existing(dir.path()).unwrap().nodes().collect::<Vec<_>>(), [0]);
    drop(held);
    assert_eq!(stop(dir.path(), 0, true).await.unwrap(), [(0, StopOutcome::NotRunning)]);
}

/// A server that ignores SIGTERM is reported. It is killed only with `force`.
#[tokio::test]
async fn a_process_that_does_not_stop_is_killed_only_with_force() {
    let dir = folder();
    let layout = Layout::make(dir.path(), Shape { nodes: Some(1), ..Shape::default() }).unwrap();
    let process = layout.process(0);
    let ready = dir.path().join("ready");
    let script = format!("trap '' TERM; : > {}; while :; do /bin/sleep 1; done", ready.display());
    process.start(Path::new("/bin/sh"), &["-c", &script]).unwrap();
    eventually("the shell has set its trap", || files::exists(&ready));

    assert_eq!(stop(dir.path(), 0, false).await.unwrap(), [(0, StopOutcome::StillRunning)]);
    assert_eq!(stop(dir.path(), 0, true).await.unwrap(), [(0, StopOutcome::Killed)]);
}

/// `up` ran on the data directory of a node that was started without a configuration. It created a
/// new cluster there and overwrote the old cluster's key.
#[test]
fn a_new_cluster_never_replaces_an_existing_authority() {
    let dir = folder();
    let make = || Layout::make(dir.path(), Shape { nodes: Some(1), ..Shape::default() });
    let ca = dir.path().join("tls/ca.pem");
    files::create_folder(&dir.path().join("tls")).unwrap();
    files::replace(&ca, "somebody's", Access::Public).unwrap();
    assert!(matches!(make(), Err(CliError::AuthorityExists { .. })));
    assert_eq!(files::read(&ca).unwrap(), "somebody's");

    // The next call may replace what an interrupted call left.
    files::create_folder(&dir.path().join("making")).unwrap();
    make().unwrap();
    assert!(!files::exists(&dir.path().join("making")));
}

/// A new node got ports that a node of another cluster used. It could not start, `up` failed from
/// then on, and no command removed the node.
#[test]
fn a_new_node_is_refused_if_its_ports_are_in_use() {
    let dir = folder();
    let ports = Ports::reserve();
    let mut layout = Layout::make(dir.path(), single_node(&ports)).unwrap();
    let taken = std::net::UdpSocket::bind(layout.addresses(1).unwrap().peers).unwrap();
    assert!(matches!(layout.begin_node(NodeId(0)), Err(CliError::PortsTaken { node: 1, .. })));
    assert_eq!(Layout::existing(dir.path()).unwrap().nodes().collect::<Vec<_>>(), [0]);

    drop(taken);
    // A child process of another test has a copy of the socket until it executes its program.
    let begun = eventually("the ports are free", || match layout.begin_node(NodeId(0)) {
        Err(taken @ CliError::PortsTaken { .. }) => Err(taken),
        begun => Ok(begun.unwrap()),
    });
    assert_eq!(begun, 1);
}

/// A node with a folder of its own joined a cluster of `tidelog up`. The next node in the cluster's
/// directory got the same id. The other members took it for the first node with a new disk.
#[test]
fn a_new_node_never_gets_the_id_of_a_member() {
    let dir = folder();
    let ports = Ports::reserve();
    let mut layout = Layout::make(dir.path(), single_node(&ports)).unwrap();
    assert_eq!(layout.begin_node(NodeId(3)).unwrap(), 3);
    let mut again = Layout::existing(dir.path()).unwrap();
    assert_eq!(again.begin_node(NodeId(5)).unwrap(), 3, "the node that was created continues");
    again.set_joined(3).unwrap();
    assert_eq!(again.begin_node(NodeId(4)).unwrap(), 4);
}

/// The first node of a cluster that had started with one node was replaced. Its configuration named
/// no other member, so it could not join.
#[tokio::test]
async fn a_joining_node_gets_the_addresses_of_all_members() {
    let dir = folder();
    let ports = Ports::reserve();
    let mut layout = Layout::make(dir.path(), single_node(&ports)).unwrap();
    layout.begin_node(NodeId(1)).unwrap();
    let error = replace_node(dir.path(), 0, FAILING_SERVER.as_ref(), 20, safe).await.unwrap_err().to_string();
    let peers = [0, 1].map(|node| format!("{node}={}", layout.addresses(node).unwrap().peers)).join(",");
    assert!(error.contains(&format!("--join --peers {peers}")), "{error}");
}

/// Regression: after an interrupted `add-node`, every later start of that node had `--join`. Without its volume, it
/// would have given up all of its replicas.
#[tokio::test]
async fn a_restart_never_forces_the_replacement_of_a_directory() {
    let dir = folder();
    let ports = Ports::reserve();
    Layout::make(dir.path(), single_node(&ports)).unwrap().begin_node(NodeId(1)).unwrap();
    let restart =
        restart_node(dir.path(), 1, StopMethod::Graceful, RestartGoal::Ready, FAILING_SERVER.as_ref(), 20);
    let error = restart.await.unwrap_err().to_string();
    assert!(error.contains("config.toml --peers") && !error.contains("--join"), "{error}");
}

/// Regression: a repeated `add-node` passed `--join`. If the volume of the node was missing, that gave its replicas up.
#[tokio::test]
async fn a_repeated_addition_never_forces_the_replacement_of_a_directory() {
    let dir = folder();
    let ports = Ports::reserve();
    Layout::make(dir.path(), single_node(&ports)).unwrap();
    for starts in [1, 2] {
        let added = super::change::add_node(dir.path(), NodeId(1), FAILING_SERVER.as_ref(), 20);
        let error = added.await.unwrap_err().to_string();
        // The error quotes the arguments of all starts.
        assert_eq!(["--peers", "--join"].map(|flag| error.matches(flag).count()), [starts, 1], "{error}");
    }
}

/// `replace-node` moved the directory of a node that someone had started by hand, while the node
/// wrote to it.
#[tokio::test]
async fn the_directory_of_an_unrecorded_process_is_not_moved() {
    let dir = folder();
    let layout = Layout::make(dir.path(), Shape { nodes: Some(1), ..Shape::default() }).unwrap();
    files::create_folder(&layout.data_dir(0)).unwrap();
    let held = files::lock_folder(&layout.data_dir(0)).unwrap();
    let busy = replace_node(dir.path(), 0, Path::new("/bin/true"), 20, safe).await;
    assert!(matches!(busy, Err(CliError::DirectoryBusy { .. })), "{busy:?}");
    assert!(files::exists(&layout.data_dir(0)) && !Layout::existing(dir.path()).unwrap().is_replacing(0));
    drop(held);
}

/// A member had a host name as its address. The check accepted only IP addresses as remote, so the
/// new node listened on loopback, where that member could not reach it.
#[test]
fn a_member_is_remote_by_host_name_and_by_address() {
    assert!(!ports::is_remote("localhost:7401") && !ports::is_remote("127.0.0.1:7401"));
    assert!(ports::is_remote("192.0.2.1:7401"));
}

/// Regression: somebody copied the directory of a running cluster. `up` took the processes of the original for
/// those of the copy, and `down` of the copy stopped them.
#[tokio::test]
async fn a_copy_of_a_running_cluster_neither_starts_nor_stops_the_original() {
    let dir = folder();
    let other = folder();
    let original = dir.path();
    let copy = other.path().join("copy");
    let layout = Layout::make(original, Shape { nodes: Some(2), ..Shape::default() }).unwrap();

    // Node 0 is down, so its ports are free for the copy.
    let running = layout.process(1).start(Path::new("/bin/sleep"), &["60"]).unwrap();
    assert!(Command::new("cp").arg("-a").arg(original).arg(&copy).status().unwrap().success());

    let stopped = stop(&copy, 20, true).await.unwrap();
    let refused = start(&copy, Shape::default(), FAILING_SERVER.as_ref(), 20).await.unwrap_err();

    assert_eq!(stopped, [(0, StopOutcome::NotRunning), (1, StopOutcome::NotRunning)]);
    assert!(matches!(refused, CliError::CopyOfRunning { pid, .. } if pid == running.pid), "{refused}");
    assert!(!files::exists(&copy.join("node-0/log")), "no node of the copy was started");
    // A renamed directory is still the original.
    let renamed = other.path().join("renamed");
    assert!(Command::new("mv").arg(original).arg(&renamed).status().unwrap().success());
    assert_eq!(
        stop(&renamed, 20, true).await.unwrap(),
        [(0, StopOutcome::NotRunning), (1, StopOutcome::Gracefully)]
    );
}

/// Regression: the node failed at its start, and the message named a configuration file that was already removed.
#[test]
fn a_new_cluster_is_refused_if_a_kafka_port_is_also_an_http_port() {
    let dir = folder();
    let ports = Ports::reserve();
    let shape = Shape { nodes: Some(2), kafka_port: Some(ports.first() + 2), ..single_node(&ports) };

    assert!(matches!(Layout::make(dir.path(), shape), Err(CliError::PortsOverlap { node: 0, .. })));
    assert!(Layout::load(dir.path()).unwrap().is_none());
}

/// Regression: another program had the Kafka port of one node. `up` created that node without a listener and said
/// "ready", so the partitions that it led had no leader for Kafka clients.
#[test]
fn a_new_cluster_is_refused_if_the_kafka_port_of_a_node_is_in_use() {
    let dir = folder();
    let ports = Ports::reserve();
    let make = || Layout::make(dir.path(), Shape { nodes: Some(3), ..single_node(&ports) });
    let taken = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, ports.first() + 22)).unwrap();
    assert!(matches!(make(), Err(CliError::PortsTaken { node: 2, .. })));
    assert!(Layout::load(dir.path()).unwrap().is_none());

    // A process that another test is starting has a copy of the socket. Only a shutdown frees the port in that one, too.
    std::net::TcpStream::from(std::os::fd::OwnedFd::from(taken)).shutdown(std::net::Shutdown::Read).unwrap();
    make().unwrap();
    let config = files::read(&dir.path().join("node-2/config.toml")).unwrap();
    assert!(config.contains("[kafka]\nlisten"), "{config}");
}
