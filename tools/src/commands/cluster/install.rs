//! `tidelog cluster install`: checks a bundle on its machine, and writes its files to `/etc/tidelog`.
//!
//! It writes nothing unless all of this holds:
//! 1. The bundle is complete, and its certificate is that of its node.
//! 2. Its host is an address of this machine. So a bundle does not start a second node with the same id.
//! 3. The data directory is empty or belongs to this node, and so does an existing configuration.
//!
//! The configuration is written last. So an interrupted command leaves a node that cannot start, and can be repeated.

use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use serde::Deserialize;
use serde_json::json;
use tidelog_engine::directory::identity::{Identity, IdentityError};
use tidelog_engine::storage::os::OsStorage;
use tidelog_tls::{Credentials, Holder, PemFile};
use tidelog_wire::ids::{ClusterId, NodeId};

use super::bundle::{Bundle, CONFIG, NODE_FILES};
use crate::error::{CliError, Result};
use crate::files::{self, Access};
use crate::output::Output;

/// Both count from the root.
const CONFIG_DIR: &str = "etc/tidelog";
const STATE_DIR: &str = "var/lib/tidelog";

#[derive(Debug, Args)]
pub(crate) struct Install {
    /// The bundle of this machine; `-` is standard input.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    bundle: PathBuf,
    /// Accepts the bundle even if its host is not an address of this machine, for example behind NAT.
    #[arg(long)]
    behind_nat: bool,
    /// Installs below this directory.
    #[arg(long, value_name = "DIR", default_value = "/", value_hint = ValueHint::DirPath)]
    root: PathBuf,
}

/// The keys of the configuration that the checks need.
#[derive(Debug, Deserialize)]
struct Config {
    node: NodeId,
    data_dir: PathBuf,
    advertise_host: String,
}

/// A node of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Owner(NodeId, ClusterId);

impl std::fmt::Display for Owner {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "node {} of cluster {}", self.0, self.1)
    }
}

pub(crate) fn run(install: &Install, output: &Output) -> Result<()> {
    let path = &install.bundle;
    let bundle = match path == Path::new("-") {
        true => Bundle::unpack(path, std::io::stdin().lock())?,
        false => Bundle::unpack(path, files::open(path)?)?,
    };
    let bad = |why: String| CliError::BadBundle { path: path.clone(), why };
    let config: Config =
        toml::from_str(bundle.text(CONFIG)).map_err(|error| bad(format!("{CONFIG}: {error}")))?;
    let owner = holder(NODE_FILES.map(|name| bundle.text(name).to_owned())).map_err(bad)?;

    if owner.0 != config.node {
        return Err(bad(format!("it configures node {}, but has the certificate of {owner}", config.node)));
    }
    if !install.behind_nat {
        check_machine(&config)?;
    }

    let config_dir = install.root.join(CONFIG_DIR);
    let state_dir = install.root.join(STATE_DIR);
    let group =
        files::group_of(&state_dir).map_err(|source| CliError::NoPackage { path: state_dir, source })?;

    // A disk that is mounted there may belong to another group.
    let group = service_group(&install.root).unwrap_or(group);
    let data_dir = config.data_dir.strip_prefix("/").map(|below| install.root.join(below));
    check_data(&data_dir.unwrap_or_else(|_| config_dir.join(&config.data_dir)), owner)?;

    let is_new = !files::exists(&config_dir.join(CONFIG));
    if is_new {
        for name in bundle.names() {
            files::check_own(&config_dir.join(name), |text| text == bundle.text(name))?;
        }
        files::create_for_group(&config_dir, group)?;
        for name in bundle.names() {
            files::replace(&config_dir.join(name), bundle.text(name), Access::Group(group))?;
        }
    } else {
        check_installed(&config_dir, owner)?;
    }

    let dir = config_dir.display().to_string();
    let done = if is_new { "installed" } else { "kept the existing files of" };
    let text = format!("{done} {owner} in {dir}; start it with `systemctl enable --now tidelog`");
    output.show(
        &text,
        &json!({ "node": owner.0, "cluster_id": owner.1.to_string(), "dir": dir, "changed": is_new }),
    );
    Ok(())
}

/// The id of the group `tidelog`.
fn service_group(root: &Path) -> Option<u32> {
    let groups = files::read(&root.join("etc/group")).ok()?;
    groups.lines().find_map(|line| line.strip_prefix("tidelog:")?.split(':').nth(1)?.parse().ok())
}

/// The node that has these texts as its [`NODE_FILES`].
fn holder(texts: [String; 3]) -> Result<Owner, String> {
    let [ca, cert, key] = texts;
    let [ca_path, cert_path, key_path] = NODE_FILES.map(Path::new);
    let parsed = Credentials::parse(
        &PemFile { path: ca_path, text: &ca },
        &PemFile { path: cert_path, text: &cert },
        &PemFile { path: key_path, text: &key },
    );
    let credentials = parsed.map_err(|error| error.to_string())?;

    match credentials.holder() {
        Holder::Node(node) => Ok(Owner(*node, credentials.cluster())),
        other @ (Holder::Authority | Holder::Client(_)) => Err(format!("the certificate belongs to {other}")),
    }
}

/// Only an address of this machine can be bound.
fn check_machine(Config { node, advertise_host: host, .. }: &Config) -> Result<()> {
    let found = match (host.as_str(), 0).to_socket_addrs().map(Iterator::collect::<Vec<SocketAddr>>) {
        Ok(addresses) if addresses.iter().any(|address| UdpSocket::bind(address).is_ok()) => return Ok(()),
        Ok(addresses) => {
            let addresses: Vec<_> = addresses.iter().map(|address| address.ip().to_string()).collect();
            format!("does not have the address {}", addresses.join(" or "))
        }
        Err(error) => format!("cannot resolve that name ({error})"),
    };
    let here = rustix::system::uname().nodename().to_string_lossy().into_owned();
    Err(CliError::WrongMachine { node: *node, host: host.clone(), here, found })
}

fn check_data(data_dir: &Path, owner: Owner) -> Result<()> {
    let found = match Identity::read(&OsStorage, data_dir).map(|opened| opened.identity) {
        Ok(identity) => Ok(Owner(identity.node, identity.cluster)),
        Err(IdentityError::Missing { .. }) => return Ok(()),
        Err(error) => Err(error.to_string()),
    };
    check_owner(data_dir, found, owner)
}

/// An operator may have edited the configuration or renewed the certificates, so they are never replaced.
fn check_installed(config_dir: &Path, owner: Owner) -> Result<()> {
    let [ca, cert, key] =
        NODE_FILES.map(|name| files::read(&config_dir.join(name)).map_err(|error| error.to_string()));
    check_owner(config_dir, ca.and_then(|ca| holder([ca, cert?, key?])), owner)
}

fn check_owner(path: &Path, found: Result<Owner, String>, owner: Owner) -> Result<()> {
    let found = match found {
        Ok(found) if found == owner => return Ok(()),
        Ok(found) => found.to_string(),
        Err(why) => format!("an unknown node ({why})"),
    };
    Err(CliError::MachineTaken { path: path.to_owned(), found, expected: owner.to_string() })
}
