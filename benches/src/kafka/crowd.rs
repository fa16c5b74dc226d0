//! A busy client beside 1,000 connections that do little: its latency with and without them, and
//! the memory that they take.
//!
//! | connections | what they do |
//! |---:|---|
//! | 700 | nothing after their first request |
//! | 100 | wait for new records, again every half second |
//! | 100 | send requests slowly: one byte every tenth of a second |
//! | 100 | read answers of 256 KiB slowly: 4 KiB every tenth of a second |
//!
//! Rounds without and with these connections alternate. A round begins when the node has opened, or
//! closed, all of them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use rustix::process::{Resource, getrlimit, setrlimit};
use tidelog_messages::kafka::{ApiVersionsRequest, FetchPartition, Request, encode_request};
use tidelog_tools::measure::figures::{Percentiles, float, ratio, rounded};
use tidelog_tools::measure::report::Report;
use tidelog_tools::measure::usage;
use tidelog_wire::limits::KIB;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::connection::{self, FETCH_VERSION};
use super::node::Node;
use super::produce::{KafkaProducers, SINGLES, Shape};
use crate::clock::{self, Limit};

const CONNECTIONS: u32 = 1000;
/// Of ten connections, one waits for records, one sends slowly, and one reads slowly.
const TENTH: u32 = 10;
const TOPIC: &str = "bench-crowd";
/// Appends in one round, without and with `--quick`.
const SAMPLES: u32 = 5000;
const SAMPLES_QUICK: u32 = 500;
const ROUNDS: u32 = 3;
/// Pause of a slow connection after each piece.
const PIECE_EVERY: Duration = Duration::from_millis(100);
/// What a slow connection reads at a time.
const PIECE_BYTES: usize = 4 * KIB;
/// Longest time until the node has closed the connections of a round.
const CLOSED_WITHIN: Duration = Duration::from_secs(20);
/// Aim for the memory of a connection.
const KIB_EACH_MAX: f64 = 32.0;
/// Aim for the growth from the first round to the last.
const MIB_MORE_MAX: f64 = 8.0;

/// Measures rounds without and with the other connections.
pub(super) fn measure(node: &Node, value: &Bytes, quick: bool) -> Result<Report> {
    node.create(TOPIC, 2)?;
    eprintln!("measuring: a busy client beside {CONNECTIONS} others");
    allow_open_files()?;

    let mut busy = KafkaProducers::open(node, TOPIC, 0, value, Shape { producers: 1, ..SINGLES })?;
    let mut append = || clock::time_of(|| busy.produce(|sent| sent == 0));
    let samples = if quick { SAMPLES_QUICK } else { SAMPLES };
    let mut appends = |into: &mut Vec<Duration>| {
        node.settle()?;
        (0..samples).try_for_each(|_| append().map(|took| into.push(took)))?;
        usage::resident_kib(node.pid).context("ask for the memory of the node")
    };

    appends(&mut Vec::new())?;
    let files = node.open_files()?;
    let mut alone = Vec::new();
    let mut beside = Vec::new();
    let mut resident_kib = Vec::new();

    for _ in 0..ROUNDS {
        let without = appends(&mut alone)?;
        let connections = connect(node)?;
        let with = appends(&mut beside)?;
        resident_kib.push([without, with]);
        drop(connections);

        let limit = Limit::of(CLOSED_WITHIN);
        // The node may have opened some files of its own.
        while node.open_files()? > files + usize::try_from(TENTH).unwrap_or(0) {
            ensure!(!limit.is_over(), "the node keeps the other connections open");
            clock::pause(PIECE_EVERY);
        }
    }

    let p99 = |samples: &[Duration]| Percentiles::of(samples).unwrap_or_default().p99;
    let slower = ratio(p99(&beside), p99(&alone));
    let [without, first] = resident_kib.first().copied().unwrap_or_default();
    let [_, last] = resident_kib.last().copied().unwrap_or_default();
    let each = float(first.saturating_sub(without)) / f64::from(CONNECTIONS);
    let more = rounded(float(last.saturating_sub(first)) / 1024.0, 1);
    let targets = [
        Report::at_most("p99 of the busy client, x without others", slower, 2.0),
        Report::at_most("KiB of the node's memory for each connection", each, KIB_EACH_MAX),
        Report::at_most("MiB more in the last round than in the first", more, MIB_MORE_MAX),
    ];
    let rounds = resident_kib
        .into_iter()
        .map(|[without, with]| Report::of("resident_kib_alone", without).with("resident_kib_beside", with));

    Ok(Report::of("work", format!("a busy client beside {CONNECTIONS} connections that do little"))
        .table("latencies", [Report::latency("alone", &alone), Report::latency("beside the others", &beside)])
        .table("rounds", rounds)
        .table("targets", targets))
}

/// Raises this process's limit of open files, which is 1024 in many shells.
fn allow_open_files() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("raise the limit of open files")
}

/// Opens the connections. Each has received an answer on return. They end when the result is
/// dropped.
fn connect(node: &Node) -> Result<JoinSet<()>> {
    let mut connections = JoinSet::new();
    let ready = Arc::new(Semaphore::new(0));
    let _inside = node.host.runtime.enter();
    for number in 0..CONNECTIONS {
        let address = node.kafka;
        let ready = Arc::clone(&ready);
        connections.spawn(async move {
            if let Err(error) = live(address, number % TENTH, &ready).await {
                eprintln!("one of the other connections ended: {error}");
            }
        });
    }

    let all = tokio::time::timeout(Duration::from_secs(20), ready.acquire_many(CONNECTIONS));
    node.host.runtime.block_on(all).context("open the other connections")??.forget();
    Ok(connections)
}

async fn live(address: SocketAddr, habit: u32, ready: &Semaphore) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let hello = encode_request(3, 1, Some("bench"), &Request::ApiVersions(ApiVersionsRequest::default()));
    stream.write_all(&hello).await?;
    answer(&mut stream).await?;
    ready.add_permits(1);

    match habit {
        0 => loop {
            // No record ever comes to partition 1.
            stream.write_all(&fetch(1)).await?;
            answer(&mut stream).await?;
        },
        1 => loop {
            for byte in &hello {
                stream.write_all(&[*byte]).await?;
                tokio::time::sleep(PIECE_EVERY).await;
            }
            answer(&mut stream).await?;
        },
        2 => loop {
            stream.write_all(&fetch(0)).await?;
            let mut rest = usize::try_from(stream.read_u32().await?).unwrap_or(usize::MAX);
            let mut piece = vec![0; PIECE_BYTES];
            while rest > 0 {
                let bytes = rest.min(PIECE_BYTES);
                stream.read_exact(piece.get_mut(..bytes).unwrap_or_default()).await?;
                rest -= bytes;
                tokio::time::sleep(PIECE_EVERY).await;
            }
        },
        _ => std::future::pending().await,
    }
}

async fn answer(stream: &mut TcpStream) -> std::io::Result<()> {
    let length = stream.read_u32().await?;
    let mut rest = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(1 << 20)];
    stream.read_exact(&mut rest).await.map(drop)
}

/// A request for the first 256 KiB of a partition.
fn fetch(partition: i32) -> Bytes {
    let from = FetchPartition { partition, partition_max_bytes: 256 << 10, ..Default::default() };
    encode_request(FETCH_VERSION, 2, Some("bench"), &connection::fetch(TOPIC, from)).freeze()
}
