//! The life of a node inside a program, also with bad input.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::test_node::TIMEOUT;
use tidelog_engine::storage::Storage as _;
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::ErrorCode;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::session::Login;
use crate::{
    BoxedFuture, Builder, ChannelAppend, Code, Coded as _, FrontEnd, Host, NewRecord, Phase, Ports, Server,
    ServerError, SessionError,
};

fn builder(data_dir: &Path) -> Builder {
    Server::builder(data_dir.join("data"))
        .set("raft.prefill", 0)
        .set("disk_reserve", "1MiB")
        .set("raft.data_groups", 1)
}

/// Starts a node, and appends one record.
async fn start_with_record(builder: Builder) -> Server {
    let server = builder.start().await.unwrap();
    server.ready().await.unwrap();
    server.create_channel("orders", 1).await.unwrap();
    server.append("orders", &[NewRecord::of(b"order-1", b"paid")]).await.unwrap();
    server
}

/// Starts the node again, and checks that it has the record.
async fn check_record(data_dir: &Path) {
    let server = builder(data_dir).start().await.unwrap();
    server.ready().await.unwrap();
    let mut search = server.search("orders").await.unwrap();
    let page = server.read(&mut search, TIMEOUT).await.unwrap();
    let values: Vec<_> = page.records.into_iter().map(|found| found.record.value.unwrap().bytes).collect();
    assert_eq!(values, [b"paid"]);
    server.stop().await.unwrap();
}

/// A front-end on one port, whose task is the result of `serve`.
struct ScriptedFrontEnd<F> {
    address: SocketAddr,
    serve: F,
}

fn scripted<F: Fn(Host) -> io::Result<BoxedFuture<()>>>(serve: F) -> ScriptedFrontEnd<F> {
    ScriptedFrontEnd { address: ([127, 0, 0, 1], 0).into(), serve }
}

impl<F: Fn(Host) -> io::Result<BoxedFuture<()>> + Send + Sync + 'static> FrontEnd for ScriptedFrontEnd<F> {
    const NAME: &'static str = "scripted";
    type Sockets = TcpListener;

    fn bind(&self, ports: &mut Ports) -> Result<TcpListener, ServerError> {
        ports.tcp("scripted", self.address)
    }

    fn serve(&self, _: TcpListener, host: Host) -> io::Result<BoxedFuture<()>> {
        (self.serve)(host)
    }
}

/// The runtime of this test has only one thread.
#[tokio::test]
async fn a_node_without_front_ends_appends_reads_stops_and_starts_again_in_one_process() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_with_record(builder(dir.path())).await;
    let addresses = server.addresses().unwrap();
    assert_eq!((addresses.native, addresses.admin), (None, None));
    server.create_channel("orders", 1).await.unwrap();
    server.stop().await.unwrap();

    check_record(dir.path()).await;
}

#[tokio::test]
async fn a_stop_ends_a_read_that_waits_and_later_calls_get_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_with_record(builder(dir.path())).await;
    let session = server.session().await.unwrap();
    let mut search = session.search("orders").await.unwrap();
    session.read(&mut search, TIMEOUT).await.unwrap();

    let stopping = async {
        server.begin_stop();
        server.ended().await
    };
    let (read, ended) = tokio::join!(timeout(TIMEOUT, session.read(&mut search, Duration::MAX)), stopping);

    ended.unwrap();
    assert!(read.unwrap().map_or(true, |page| page.records.is_empty()));
    assert_eq!(server.append("orders", &[NewRecord::of(b"", b"")]).await, Err(SessionError::Stopped));
}

#[tokio::test]
async fn a_dropped_handle_stops_the_node_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_with_record(builder(dir.path())).await;
    let mut phase = server.watch_phase();

    drop(server);

    timeout(TIMEOUT, phase.wait_for(|phase| matches!(phase, Phase::Stopped))).await.unwrap().unwrap();
    super::start::released(&dir.path().join("data")).await.unwrap();
    check_record(dir.path()).await;
}

#[tokio::test]
async fn a_directory_in_use_is_refused_and_its_node_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_with_record(builder(dir.path())).await;

    let refused = builder(dir.path()).start().await.unwrap_err();

    assert!(refused.to_string().starts_with("E0207"), "{refused}");
    server.create_channel("payments", 1).await.unwrap();
    server.stop().await.unwrap();
    check_record(dir.path()).await;
}

#[tokio::test]
async fn a_port_in_use_and_a_wrong_key_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let front_end = ScriptedFrontEnd {
        address: taken.local_addr().unwrap(),
        ..scripted(|_| Err(io::ErrorKind::Other.into()))
    };
    let refused = builder(dir.path()).front_end(front_end).start().await.unwrap_err();
    assert!(matches!(refused, ServerError::Address { key: "scripted", .. }), "{refused}");

    let refused = builder(dir.path()).set("limits.memry", "1GiB").start().await.unwrap_err();
    assert!(refused.to_string().contains("did you mean `limits.memory`"), "{refused}");

    start_with_record(builder(dir.path())).await.stop().await.unwrap();
}

#[tokio::test]
async fn a_front_end_that_panics_stops_the_node_with_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let trigger = Arc::new(Notify::new());
    let triggered = Arc::clone(&trigger);
    let front_end = scripted(move |_| {
        let triggered = Arc::clone(&triggered);
        Ok(Box::pin(async move {
            triggered.notified().await;
            panic!("the test lets this front-end panic");
        }))
    });
    let mut server = start_with_record(builder(dir.path()).front_end(front_end)).await;

    trigger.notify_one();

    let error = timeout(TIMEOUT, server.ended()).await.unwrap().unwrap_err();
    assert!(matches!(error, ServerError::FrontEndEnded { front_end: "scripted", .. }), "{error}");
    server.stop().await.unwrap();
    check_record(dir.path()).await;
}

#[tokio::test]
async fn a_front_end_that_fails_at_its_start_leaves_no_node_behind() {
    let dir = tempfile::tempdir().unwrap();
    start_with_record(builder(dir.path())).await.stop().await.unwrap();

    let failing = scripted(|_| Err(io::Error::other("no certificate")));
    let refused = builder(dir.path()).front_end(failing).start().await.unwrap_err();
    assert!(matches!(refused, ServerError::FrontEnd { .. }), "{refused}");

    let panicking = scripted(|_| panic!("the test lets this front-end panic"));
    let refused = builder(dir.path()).front_end(panicking).start().await.unwrap_err();
    assert!(matches!(refused, ServerError::FrontEndEnded { .. }), "{refused}");

    check_record(dir.path()).await;
}

/// `tidelogd` ends its process in this case.
#[tokio::test]
async fn a_node_that_loses_its_directory_ends_with_an_error_and_the_program_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_with_record(builder(dir.path())).await;

    OsStorage.rename(&dir.path().join("data"), &dir.path().join("moved")).unwrap();

    let error = timeout(TIMEOUT, server.ended()).await.unwrap().unwrap_err();
    assert!(matches!(error, ServerError::Failed { .. }), "{error}");
    assert_eq!(server.append("orders", &[NewRecord::of(b"", b"")]).await, Err(SessionError::Stopped));
    OsStorage.rename(&dir.path().join("moved"), &dir.path().join("data")).unwrap();
    server.stop().await.unwrap();
    check_record(dir.path()).await;
}

#[tokio::test]
async fn a_front_end_reaches_no_record_without_the_session_of_a_principal() {
    let dir = tempfile::tempdir().unwrap();
    let (sender, mut hosts) = tokio::sync::mpsc::unbounded_channel();
    let front_end = scripted(move |host: Host| {
        sender.send(host.clone()).unwrap();
        Ok(Box::pin(async move { host.finishing().await }))
    });
    let server = start_with_record(builder(dir.path()).front_end(front_end)).await;
    let clients = hosts.recv().await.unwrap().clients;
    let mut search = server.search("orders").await.unwrap();
    let records = [NewRecord::of(b"order-2", b"paid")];

    let refused = clients.observer().append_records(ChannelAppend::of("orders", &records)).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::Unauthorized);
    let observer = clients.open(Login::Observer, ([127, 0, 0, 1], 1).into()).unwrap();
    let is_denied =
        |error| matches!(error, SessionError::Broker(reply) if reply.code == ErrorCode::Unauthorized);
    assert!(is_denied(observer.read(&mut search, Duration::ZERO).await.unwrap_err()));
    assert!(is_denied(observer.create_channel("payments", 1).await.unwrap_err()));
    assert_eq!(observer.broker().cluster().metadata(None).unwrap().channels.len(), 1, "it sees states");
}

#[tokio::test]
async fn a_stop_during_the_start_leaves_no_node_behind() {
    let dir = tempfile::tempdir().unwrap();
    start_with_record(builder(dir.path())).await.stop().await.unwrap();
    let server = builder(dir.path()).spawn().unwrap();
    let mut phase = server.watch_phase();
    phase.wait_for(|phase| !matches!(phase, Phase::Starting)).await.unwrap();

    server.stop().await.unwrap();

    check_record(dir.path()).await;
}

/// Regression: the stop returned `Ok`, although the node had never run.
#[tokio::test]
async fn a_stop_does_not_hide_that_the_start_has_failed() {
    let dir = tempfile::tempdir().unwrap();
    let failing = scripted(|_| Err(io::Error::other("no certificate")));
    let server = builder(dir.path()).front_end(failing).spawn().unwrap();

    let error = server.stop().await.unwrap_err();

    assert!(matches!(error, ServerError::FrontEnd { .. }), "{error}");
}

/// Regression: the stop returned `Ok`, although the front-end had not answered its last requests.
#[tokio::test]
async fn a_stop_reports_a_front_end_that_panics_in_it() {
    let dir = tempfile::tempdir().unwrap();
    let front_end = scripted(|host| {
        Ok(Box::pin(async move {
            host.finishing().await;
            panic!("the test lets this front-end panic");
        }))
    });
    let server = start_with_record(builder(dir.path()).front_end(front_end)).await;

    let error = server.stop().await.unwrap_err();

    assert_eq!(error.code(), Some(Code::new(2753)), "{error}");
    check_record(dir.path()).await;
}

/// Regression: the stop returned `Ok`, and the next start found the directory in use.
#[tokio::test]
async fn a_stop_reports_that_the_directory_stays_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_with_record(builder(dir.path())).await;
    server.begin_stop();
    server.ended().await.unwrap();
    let data_dir = dir.path().join("data");
    super::start::released(&data_dir).await.unwrap();
    let _last_user = tidelog_engine::directory::lock::take(&OsStorage, &data_dir).unwrap();

    let error = server.stop().await.unwrap_err();

    assert!(matches!(error, ServerError::StillInUse { .. }), "{error}");
}
