//! The profile: a file with the addresses of a cluster and the credentials of the client.
//!
//! ```toml
//! cluster_id = "0123456789abcdef0123456789abcdef"
//! ca = "tls/ca.pem"
//! cert = "tls/client.pem"
//! key = "tls/client.key"
//! nodes = [{ id = 0, native = "127.0.0.1:9000", admin = "127.0.0.1:9003" }]
//! ```
//! Paths are relative to the profile. Nodes are given by host name or IP address. The list need not
//! be complete: the client learns the other nodes from them.

#![expect(
    clippy::disallowed_methods,
    reason = "owns the files of the client: the profile and its certificates"
)]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Deserialize;
use tidelog_tls::{Credentials, PemFile};
use tidelog_wire::address::Address;
use tidelog_wire::ids::{ClusterId, NodeId};

use crate::error::ClientError;

/// Largest file that the client reads.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Addresses and credentials for one cluster.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Nodes for the first connection.
    pub nodes: Vec<ProfileNode>,
    /// Certificates and private key.
    pub credentials: Credentials,
}

/// A node in the profile.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProfileNode {
    /// Id of the node.
    pub id: NodeId,
    /// Address of the native protocol, `host:port`. The client resolves a host name again for each
    /// connection.
    pub native: String,
    /// Address of the admin HTTP server, `host:port`.
    #[serde(default)]
    pub admin: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProfileFile {
    cluster_id: ClusterId,
    nodes: Vec<ProfileNode>,
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

impl Profile {
    /// Reads the profile at `path`, and the certificates that it names.
    ///
    /// # Errors
    /// [`ClientError::ProfileFile`], [`ClientError::Profile`], [`ClientError::Tls`].
    pub fn load(path: &Path) -> Result<Self, ClientError> {
        let wrong = |reason: String| ClientError::Profile { path: path.to_path_buf(), reason };
        let file: ProfileFile = toml::from_str(&read(path)?).map_err(|error| wrong(error.to_string()))?;
        if file.nodes.is_empty() {
            return Err(wrong("nodes is empty".to_owned()));
        }

        for ProfileNode { id, native, .. } in &file.nodes {
            native
                .parse::<Address>()
                .map_err(|error| wrong(format!("node {id}: native = \"{native}\": {error}")))?;
        }

        let folder = path.parent().unwrap_or(Path::new("."));
        let [ca, cert, key] = [&file.ca, &file.cert, &file.key].map(|name| folder.join(name));
        let credentials = read_credentials([&ca, &cert, &key])?;
        if credentials.cluster() != file.cluster_id {
            let found = credentials.cluster();
            let expected = file.cluster_id;
            return Err(wrong(format!("cluster_id is {expected}, but the certificates belong to {found}")));
        }
        Ok(Self { cluster: file.cluster_id, nodes: file.nodes, credentials })
    }
}

fn read_credentials([ca, cert, key]: [&Path; 3]) -> Result<Credentials, ClientError> {
    let ca_text = read(ca)?;
    let cert_text = read(cert)?;
    let key_text = read(key)?;
    Ok(Credentials::parse(
        &PemFile { path: ca, text: &ca_text },
        &PemFile { path: cert, text: &cert_text },
        &PemFile { path: key, text: &key_text },
    )?)
}

/// Reads the files of `credentials` again, and uses their contents for new connections. Changes nothing after an
/// error.
pub(crate) fn reload(credentials: &Credentials) -> Result<bool, ClientError> {
    Ok(credentials.replace(&read_credentials(credentials.paths())?, crate::clock::now())?)
}

/// Reads a small file on a thread that may block.
pub(crate) async fn read_in_background(path: PathBuf) -> Result<String, ClientError> {
    let own_path = path.clone();
    let reading = tokio::task::spawn_blocking(move || read(&own_path)).await;
    reading.map_err(|error| ClientError::ProfileFile { path, source: Arc::new(error.into()) })?
}

fn read(path: &Path) -> Result<String, ClientError> {
    let failed = |source| ClientError::ProfileFile { path: path.to_path_buf(), source: Arc::new(source) };
    let length = std::fs::metadata(path).map_err(failed)?.len();
    if usize::try_from(length).is_ok_and(|length| length <= FILE_BYTES_MAX) {
        std::fs::read_to_string(path).map_err(failed)
    } else {
        let reason = format!("{length} bytes, the limit is {FILE_BYTES_MAX}");
        Err(ClientError::Profile { path: path.to_path_buf(), reason })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_tls::Authority;

    use super::*;

    const CLUSTER: &str = "000000000000000000000000000007ea";

    fn folder_with(profile: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(CLUSTER.parse().unwrap()).unwrap();
        let pair = authority.issue_client("test").unwrap();
        for (name, text) in [("ca.pem", authority.cert_pem()), ("c.pem", &pair.cert), ("c.key", &pair.key)] {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        std::fs::write(folder.path().join("client.toml"), profile).unwrap();
        folder
    }

    fn load(profile: &str) -> Result<Profile, ClientError> {
        Profile::load(&folder_with(profile).path().join("client.toml"))
    }

    fn profile(cluster: &str, nodes: &str) -> String {
        format!("cluster_id = '{cluster}'\nca = 'ca.pem'\ncert = 'c.pem'\nkey = 'c.key'\nnodes = [{nodes}]\n")
    }

    #[test]
    fn a_profile_names_its_files_relative_to_itself() {
        let nodes = "{ id = 2, native = '127.0.0.1:9020', admin = '127.0.0.1:9023' }";
        let read = load(&profile(CLUSTER, nodes)).unwrap();
        assert_eq!((read.cluster.to_string().as_str(), read.nodes[0].id), (CLUSTER, NodeId(2)));
    }

    /// Regression: a producer kept one connection during the whole replacement of the authority. Afterwards it
    /// refused its new files, because they shared no authority with the old ones, and never connected again.
    #[test]
    fn a_client_takes_a_new_authority_without_having_seen_both() {
        let text = profile(CLUSTER, "{ id = 0, native = '127.0.0.1:9000' }");
        let old = folder_with(&text);
        let new = folder_with(&text);
        let load = |folder: &Path| Profile::load(&folder.join("client.toml")).unwrap().credentials;
        let running = load(old.path());
        for name in ["ca.pem", "c.pem", "c.key"] {
            std::fs::copy(new.path().join(name), old.path().join(name)).unwrap();
        }

        assert!(reload(&running).unwrap());
        assert_eq!(running.own().trusted, load(new.path()).own().trusted);
    }

    #[test]
    fn errors_name_the_wrong_field() {
        let node = "{ id = 0, native = '127.0.0.1:9000' }";
        for (profile, expected) in [
            (profile(CLUSTER, ""), "nodes is empty"),
            (profile("12", node), "32 hexadecimal digits"),
            (profile(&CLUSTER.replace('7', "8"), node), "the certificates belong to"),
            (profile(CLUSTER, node) + "colour = 'blue'", "colour"),
            (
                profile(CLUSTER, "{ id = 0, native = 'tidelog-0.tidelog' }"),
                "native = \"tidelog-0.tidelog\": not an IP address",
            ),
        ] {
            let error = load(&profile).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("client.toml"), "{error}");
        }

        let error = Profile::load(Path::new("/nowhere/client.toml")).unwrap_err();
        assert!(matches!(error, ClientError::ProfileFile { .. }), "{error}");
    }
}
