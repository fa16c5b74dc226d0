//! Reaches a cluster from the machine of a node, with only the configuration of that node.
//!
//! The client presents the certificate of the node. That grants nothing new: only root and the node's user can read its
//! key, and with it they can already act as the node. Only `doctor` and `health` use it, and only to read. A change
//! needs a profile, so that its event names a person.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use tidelog_client::{Profile, ProfileNode};
use tidelog_wire::address::Address;
use tidelog_wire::ids::NodeId;

use super::certificates::PemPaths;
use super::configuration::{Settings, Start, UnknownCause};
use super::supervisor::CONFIG;
use crate::error::{CliError, Result};
use crate::files;

/// The image always names this profile, but a node with configured certificates does not write it.
const PROFILE_OF_IMAGE: &str = "/var/lib/tidelog/data/client.toml";

/// What a node has written to `addresses.json` at its last start.
#[derive(Deserialize)]
pub(super) struct LastStart {
    pub(super) pid: i32,
    native: SocketAddr,
}

impl LastStart {
    pub(super) fn read(settings: &Settings) -> Option<Self> {
        let usual = settings.path("data_dir")?.join("addresses.json");
        serde_json::from_str(&files::read(&settings.path("addresses_file").unwrap_or(usual)).ok()?).ok()
    }
}

/// The configuration of the node on this machine, unless the operator has a `profile`.
///
/// # Errors
/// [`CliError::OwnNode`] if this user may not read it.
#[expect(clippy::disallowed_methods, reason = "this is the configuration of the command line")]
pub(crate) fn default_config(profile: Option<&Path>) -> Result<Option<PathBuf>> {
    if profile.is_some_and(|path| path != Path::new(PROFILE_OF_IMAGE) || files::exists(path)) {
        return Ok(None);
    }

    let config = std::env::var_os("TIDELOG_CONFIG").map_or_else(|| CONFIG.into(), PathBuf::from);
    match std::fs::File::open(&config) {
        Ok(_) => Ok(Some(config)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(CliError::OwnNode { config, why: error.to_string() }),
    }
}

/// A profile for the cluster of the node with this configuration.
///
/// # Errors
/// [`CliError::OwnNode`] if the configuration or the certificate cannot be used.
pub(crate) fn profile(config: PathBuf) -> Result<Profile> {
    let config = std::path::absolute(&config).unwrap_or(config);
    let settings = Start::of(Some(config.clone()), None, Vec::new()).settings().map_err(|why| match why {
        UnknownCause::Refused(why) | UnknownCause::NoServer(why) => why,
        UnknownCause::NotGiven => "it has no settings".to_owned(),
    });
    settings.and_then(|settings| profile_of(&settings)).map_err(|why| CliError::OwnNode { config, why })
}

/// As [`profile`]. The node itself comes first.
pub(super) fn profile_of(settings: &Settings) -> Result<Profile, String> {
    let own = NodeId(settings.number("node").unwrap_or_default());
    let paths = settings.path("data_dir").and_then(|dir| PemPaths::of_node(Some(settings), &dir, own));
    let credentials = paths.ok_or("this user finds no certificate of the node")?.load()?;
    let configured = settings.addresses().into_iter().find(|(key, _, _)| key == "listen.native");
    let native = LastStart::read(settings).map(|last| last.native).or(configured.map(|found| found.2));
    let mut native = native.ok_or("the node has no fixed port, and has never started")?;
    if native.ip().is_unspecified() {
        native.set_ip(if native.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }

    // The others answer while this node is down. Their native port is a guess, but TLS refuses a wrong node.
    let other = |peer: &str| {
        let (id, address) = peer.trim().split_once('=')?;
        let id = NodeId(id.parse().ok()?);
        let address = address.parse::<Address>().ok()?;
        (id != own).then_some((id, Address::new(address.host(), address.port().checked_sub(1)?)))
    };

    let others = settings.text("peers").unwrap_or_default().split(',').filter_map(other);
    let nodes = std::iter::once((own, Address::from(native))).chain(others);
    let nodes =
        nodes.map(|(id, native)| ProfileNode { id, native: native.to_string(), admin: String::new() });
    Ok(Profile { cluster: credentials.cluster(), nodes: nodes.collect(), credentials })
}
