//! A replicated key-value store. Each of its processes embeds a node, and answers commands on standard input.
//!
//! | command | answer |
//! |---|---|
//! | `set KEY VALUE` | `ok` once a majority has stored the value |
//! | `get KEY` | `value VALUE` or `none` |
//! | `leader` | `leader NODE`, or `none` during an election |
//!
//! A failed command gets `error`, and has done nothing. After `unknown`, a `set` may take effect or not.
//!
//! A channel with one partition orders all writes. Each process has a map, and adds the new records to it before each
//! `get`. A read includes every record that was acknowledged before it, so no process returns an old value.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::process::exit;
use std::time::Duration;

use tidelog_server::{NewRecord, NodeId, Phase, Search, Server, SessionError, create_certificates, typed};
use tokio::io::{AsyncBufReadExt as _, BufReader};

const USAGE: &str =
    "usage: key-value DIR init NODES, and then: key-value DIR NODE ADDRESS,ADDRESS,... [KEY=VALUE...]";
const CHANNEL: &str = "store";
/// The start waits so often for the channel, with a pause in between.
const OPEN_ATTEMPTS: u32 = 300;
const OPEN_PAUSE: Duration = Duration::from_millis(200);

type Failure = Box<dyn Error>;

struct Store<'a> {
    server: &'a Server,
    /// Its position is behind the last record in `values`.
    search: Search,
    values: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl<'a> Store<'a> {
    /// Creates the channel, unless another process has done so.
    async fn open(server: &'a Server) -> Result<Self, SessionError> {
        server.ready().await?;
        server.create_channel(CHANNEL, 1).await?;
        Ok(Self { server, search: server.search(CHANNEL).await?, values: BTreeMap::new() })
    }

    async fn answer(&mut self, line: &str) -> Result<String, Failure> {
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        let found = match words.as_slice() {
            ["set", key, value] => return self.set(key, value).await,
            ["get", key] => self.get(key).await?.map(|value| format!("value {value}")),
            ["leader"] => self.leader().await?.map(|node| format!("leader {node}")),
            _ => return Err("expected `set KEY VALUE`, `get KEY` or `leader`".into()),
        };
        Ok(found.unwrap_or_else(|| "none".to_owned()))
    }

    async fn set(&self, key: &str, value: &str) -> Result<String, Failure> {
        match self.server.append(CHANNEL, &[NewRecord::of(key.as_bytes(), value.as_bytes())]).await {
            Ok(_) => Ok("ok".to_owned()),
            Err(error) if error.may_have_committed() => Ok(format!("unknown {error}")),
            Err(error) => Err(error.into()),
        }
    }

    async fn get(&mut self, key: &str) -> Result<Option<String>, Failure> {
        self.catch_up().await?;
        Ok(self.values.get(key.as_bytes()).map(|value| String::from_utf8_lossy(value).into_owned()))
    }

    /// Applies all records up to the end of the log.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        loop {
            let mut advanced = self.search.clone();
            let page = self.server.read(&mut advanced, Duration::ZERO).await?;
            // The map must not pass a missing record.
            if let Some(gap) = page.gaps.first() {
                return Err(gap.to_string().into());
            }
            if let Some(unavailable) = page.unavailable {
                return Err(unavailable.reason.into());
            }

            for found in page.records {
                if let (Some(key), Some(value)) = (found.record.key, found.record.value) {
                    self.values.insert(key.bytes, value.bytes);
                }
            }

            self.search = advanced;
            if page.left == 0 {
                return Ok(());
            }
        }
    }

    /// The node that leads the partition. The store does not need to know it: any node takes reads and writes.
    async fn leader(&self) -> Result<Option<NodeId>, SessionError> {
        let request = typed::metadata(Some(vec![CHANNEL.to_owned()]));
        let metadata = self.server.session().await?.call(request).await?;
        Ok(metadata.channels.first().and_then(|channel| channel.partitions.first()?.leader))
    }
}

/// Answers commands until the input ends.
async fn serve(server: &Server) -> Result<(), Failure> {
    let mut attempts = 1..OPEN_ATTEMPTS;
    let mut store = loop {
        match Store::open(server).await {
            Err(error) if (error.may_pass() || error.may_have_committed()) && attempts.next().is_some() => {
                tokio::time::sleep(OPEN_PAUSE).await;
            }
            opened => break opened?,
        }
    };

    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        println!("{}", store.answer(&line).await.unwrap_or_else(|error| format!("error {error}")));
    }
    Ok(())
}

async fn run(arguments: &[String]) -> Result<(), Failure> {
    let [dir, node, peers, settings @ ..] = arguments else { return Err(USAGE.into()) };
    let certificates = Path::new(dir).join("tls");
    if node == "init" {
        return Ok(create_certificates(&certificates, peers.parse()?)?);
    }

    let node = NodeId(node.parse()?);
    let peers = peers.split(',').map(str::parse).collect::<Result<Vec<SocketAddr>, _>>()?;
    let data_dir = Path::new(dir).join(format!("node-{node}"));
    let mut builder = Server::builder(data_dir).member(node, &peers, &certificates);
    for setting in settings {
        let (key, value) = setting.split_once('=').ok_or(USAGE)?;
        builder = builder.set(key, value);
    }

    let server = builder.start().await?;
    eprintln!("node {node} runs, and answers once it has reached a majority; a new cluster needs all nodes");
    let mut phase = server.watch_phase();
    let served = tokio::select! {
        served = serve(&server) => served,
        // The node has failed, and `stop` returns the reason.
        _ = phase.wait_for(|phase| matches!(phase, Phase::Stopped)) => Ok(()),
    };
    server.stop().await?;
    served
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Err(error) = run(&arguments).await {
        eprintln!("{error}");
        // A return would wait for the thread that reads standard input.
        exit(1);
    }
}
