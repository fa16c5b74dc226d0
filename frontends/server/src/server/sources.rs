//! The sources of mirrors: files in the folder of `mirror.sources`, and connections over TCP.
//!
//! Each connection reads its file again, so a new source or password needs no restart.
//!
//! Not here: the keys of the file (`tidelog_kafka_client`), and the requests (`tidelog_mirror::source`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_kafka_client::{Connection, Fault, Properties, Security};
use tidelog_messages::kafka::{ApiKey, ApiVersion, MIRROR_CLIENT_ID, Request, Response};
use tidelog_mirror::source::{Link, SourceError, Sources, check_name};

/// The folder of the sources. It need not exist.
#[derive(Debug)]
pub struct SourceFiles {
    folder: PathBuf,
    /// Each connection begins with another bootstrap server, because one may be cut off from its cluster.
    connections: AtomicUsize,
}

impl SourceFiles {
    /// The files in `folder`.
    #[must_use]
    pub fn new(folder: PathBuf) -> Self {
        Self { folder: std::path::absolute(&folder).unwrap_or(folder), connections: AtomicUsize::new(0) }
    }

    async fn open(&self, name: &str, address: Option<&str>) -> Result<Box<dyn Link>, SourceError> {
        let stops = || SourceError::Unreachable {
            name: name.to_owned(),
            address: "its brokers".to_owned(),
            cause: "this node stops".to_owned(),
        };
        let folder = self.folder.clone();
        let file = name.to_owned();
        let (mut servers, security) =
            tokio::task::spawn_blocking(move || read(&folder, &file)).await.map_err(|_| stops())??;

        if let Some(address) = address {
            servers = vec![address.to_owned()];
        } else if let Some(first) =
            self.connections.fetch_add(1, Ordering::Relaxed).checked_rem(servers.len())
        {
            servers.rotate_left(first);
        }

        let security = Arc::new(security);
        let mut attempts = Vec::new();
        for server in servers {
            let security = Arc::clone(&security);
            attempts.push(async move { Connection::open(&server, MIRROR_CLIENT_ID, &security).await });
        }

        match tidelog_tls::first_success(attempts).await {
            Ok(connection) => Ok(Box::new(TcpLink { name: name.to_owned(), connection })),
            // A wrong password matters more than a broker that is down.
            Err(faults) => Err(faults
                .into_iter()
                .map(|fault| error_of(name, fault))
                .min_by_key(SourceError::is_transient)
                .unwrap_or_else(stops)),
        }
    }
}

impl Sources for SourceFiles {
    fn connect<'a>(
        &'a self,
        source: &'a str,
        address: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SourceError>> {
        self.open(source, address).boxed()
    }
}

/// The bootstrap servers and the security of a source.
#[expect(clippy::disallowed_methods, reason = "the simulator has sources of its own")]
fn read(folder: &Path, name: &str) -> Result<(Vec<String>, Security), SourceError> {
    check_name(name)?;
    let file = folder.join(format!("{name}.properties"));
    let name = || name.to_owned();
    let path = || file.display().to_string();
    let text = std::fs::read_to_string(&file).map_err(|error| SourceError::NoFile {
        name: name(),
        path: path(),
        cause: error.to_string(),
    })?;
    let bad = |problem: String| SourceError::BadFile { name: name(), path: path(), problem };
    let mut properties = Properties::parse(&text, folder);
    let listed = properties.take("bootstrap.servers").or(properties.take("metadata.broker.list"));

    // The message omits the value: a continued line may have joined a secret to it.
    let servers = listed.as_deref().and_then(servers).ok_or_else(|| {
        bad("`bootstrap.servers` is missing or wrong: write a list such as `kafka-1:9092,kafka-2:9092`"
            .to_owned())
    })?;
    let security = Security::of(&mut properties).map_err(bad)?;
    Ok((servers, security))
}

/// Kafka's clients ignore a protocol before an address.
fn servers(list: &str) -> Option<Vec<String>> {
    let address = |server: &str| {
        let server = server.split_once("://").map_or(server, |(_, address)| address).trim();
        let (host, port) = server.rsplit_once(':')?;
        let is_host = !host.is_empty()
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte));
        (is_host && port.parse::<u16>().is_ok()).then(|| server.to_owned())
    };
    list.trim_end_matches(',').split(',').map(address).collect()
}

struct TcpLink {
    name: String,
    connection: Connection,
}

impl Link for TcpLink {
    fn address(&self) -> &str {
        self.connection.address()
    }

    fn versions(&self) -> &[ApiVersion] {
        self.connection.versions()
    }

    fn ask(&mut self, version: i16, request: Request) -> BoxFuture<'_, Result<Response, SourceError>> {
        async move { self.connection.ask_in(version, &request).await.map_err(|fault| error_of(&self.name, fault)) }.boxed()
    }
}

fn error_of(name: &str, fault: Fault) -> SourceError {
    let name = name.to_owned();
    match fault {
        Fault::Connection { address, source } => {
            SourceError::Unreachable { name, address, cause: source.to_string() }
        }
        Fault::Tls { address, cause } => SourceError::Tls { name, address, cause },
        Fault::Malformed { address, found } => SourceError::Malformed { name, address, found },
        Fault::Version { address, api, .. } => SourceError::Unsupported { name, address, api },
        Fault::Refused { address, api, code, .. } if api == ApiKey::ApiVersions || code.is_transient() => {
            SourceError::Refused { name, api, subject: address, code }
        }
        Fault::Refused { .. } | Fault::Unproven { .. } | Fault::Token { .. } => {
            SourceError::Login { name, cause: fault.to_string() }
        }
    }
}
