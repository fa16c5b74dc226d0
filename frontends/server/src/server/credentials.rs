//! The certificates of a node: the configured ones, or, in a cluster of one without configured
//! certificates, its own.
//!
//! Such a node formats its directory, creates an authority, a node certificate and a client
//! certificate in `DATA_DIR/tls`, and then opens the directory for the first time. After a crash in
//! between, the next start creates new certificates. That is safe, because nobody has used the
//! first ones.
//!
//! Not here: the contents of a certificate (`tidelog_tls`).

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{Storage, read_whole, replace_file};
use tidelog_tls::{Authority, Credentials, Holder, PemFile};
use tidelog_wire::ids::{ClusterId, NodeId};

use super::error::ServerError;
use crate::config::Settings;

/// Largest PEM file that is read.
const PEM_BYTES_MAX: u64 = 1 << 20;
/// Directory of a node's own certificates, in its data directory.
const OWN: &str = "tls";
/// Client name in the client certificate of a node that creates its own.
const CLIENT: &str = "local";

/// The files of a node or client: authority, certificate and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PemPaths {
    pub(super) ca: PathBuf,
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
}

/// The configured files, if any.
pub(super) fn given(settings: &Settings) -> Option<PemPaths> {
    let ca = settings.tls_ca.clone()?;
    let cert = settings.tls_cert.clone()?;
    let key = settings.tls_key.clone()?;
    Some(PemPaths { ca, cert, key })
}

impl PemPaths {
    /// The files of a node in the folder `dir`.
    pub(super) fn of_node(dir: &Path, node: NodeId) -> Self {
        Self::named(dir, &format!("node-{node}"))
    }

    fn named(dir: &Path, name: &str) -> Self {
        Self {
            ca: dir.join("ca.pem"),
            cert: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}.key")),
        }
    }
}

/// The files of the node, if it creates its own certificates.
pub(super) fn own_node(data_dir: &Path, node: NodeId) -> PemPaths {
    PemPaths::of_node(&data_dir.join(OWN), node)
}

/// The files for clients, if the node creates its own certificates.
pub(super) fn own_client(data_dir: &Path) -> PemPaths {
    PemPaths::named(&data_dir.join(OWN), "client")
}

/// Reads and checks the certificate of a node.
pub(super) fn load(
    storage: &dyn Storage,
    paths: &PemPaths,
    node: NodeId,
) -> Result<Credentials, ServerError> {
    let read = |path| read_text(storage, path);
    let ca = read(&paths.ca)?;
    let cert = read(&paths.cert)?;
    let key = read(&paths.key)?;
    let credentials = Credentials::parse(
        &PemFile { path: &paths.ca, text: &ca },
        &PemFile { path: &paths.cert, text: &cert },
        &PemFile { path: &paths.key, text: &key },
    )?;

    if matches!(credentials.holder(), Holder::Node(found) if *found == node) {
        return Ok(credentials);
    }

    let found = credentials.holder().to_string();
    Err(ServerError::WrongCertificate { path: paths.cert.clone(), found, expected: node })
}

/// Reads a PEM file.
pub(super) fn read_text(storage: &dyn Storage, path: &Path) -> Result<String, ServerError> {
    let bytes = read_whole(storage, path, PEM_BYTES_MAX).map_err(|source| file(path, "read", source))?;
    String::from_utf8(bytes).map_err(|error| file(path, "read as text", io::Error::other(error)))
}

/// Creates the authority of `cluster`, a node certificate and a client certificate. Replaces the
/// files of an interrupted start.
///
/// # Errors
/// [`ServerError`]: some files may exist already. The caller must not open the data directory then.
pub(super) fn make_own(
    storage: &dyn Storage,
    data_dir: &Path,
    node: NodeId,
    cluster: ClusterId,
) -> Result<(), ServerError> {
    issue(storage, &data_dir.join(OWN), cluster, &[node])
}

/// Creates the folder `dir` with the certificates of a new cluster, whose nodes have the ids below `nodes`. Does nothing if
/// the folder has them already. Call it in one process only, before the first node starts.
///
/// Node `i` needs `ca.pem`, `node-i.pem` and `node-i.key`. An administrator needs `ca.pem`, `client.pem` and `client.key`. Keep
/// `ca.key` secret: it issues certificates.
///
/// # Errors
/// Some files may exist. The next call replaces them.
pub fn create_certificates(dir: &Path, nodes: u64) -> Result<(), ServerError> {
    // This file is written last.
    let authority = PemPaths::named(dir, "client").ca;
    match OsStorage.facts(&authority) {
        Ok(_) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(source) => return Err(file(&authority, "read", source)),
    }

    let nodes: Vec<NodeId> = (0..nodes).map(NodeId).collect();
    issue(&OsStorage, dir, ClusterId(super::random()?), &nodes)
}

fn issue(storage: &dyn Storage, dir: &Path, cluster: ClusterId, nodes: &[NodeId]) -> Result<(), ServerError> {
    let authority = Authority::create(cluster)?;
    // The directory contains private keys, so no other user may read it.
    match rustix::fs::mkdir(dir, Mode::RWXU) {
        Ok(()) | Err(rustix::io::Errno::EXIST) => {}
        Err(errno) => return Err(file(dir, "create the directory", errno.into())),
    }

    let above = dir.join("..");
    storage.sync_dir(&above).map_err(|source| file(&above, "sync the directory", source))?;
    let write = |path: &Path, text: &str| {
        replace_file(storage, path, text.as_bytes()).map_err(|source| file(path, "write", source))
    };
    write(&dir.join("ca.key"), &authority.key_pem())?;

    for node in nodes {
        let pair = authority.issue_node(*node)?;
        let paths = PemPaths::of_node(dir, *node);
        write(&paths.key, &pair.key)?;
        write(&paths.cert, &pair.cert)?;
    }

    let pair = authority.issue_client(CLIENT)?;
    let paths = PemPaths::named(dir, "client");
    write(&paths.key, &pair.key)?;
    write(&paths.cert, &pair.cert)?;
    write(&paths.ca, authority.cert_pem())
}

pub(super) fn file(path: &Path, action: &'static str, source: io::Error) -> ServerError {
    ServerError::File { path: path.to_owned(), action, source }
}
