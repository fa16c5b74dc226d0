//! The configuration of a node: turns flags, environment and file into checked [`Settings`].
//!
//! 1. `keys` declares each key once. `rules` defines which values a key accepts.
//! 2. `sources` collects the texts. A flag overrides a variable, a variable overrides the file, and
//!    the file overrides the default.
//! 3. Each text is parsed by the rule of its key. Then `check` compares the keys with each other,
//!    and rejects settings that contradict each other or open a port without authentication.
//!    Nothing has been started by then.
//!
//! The code is pure: environment and file come in as arguments of [`load`], so tests cover every
//! case.
//!
//! `kafka` has the rules for the listeners of Kafka clients, and `oidc` those for single sign-on. `cluster` lays cluster
//! settings over the result.
//!
//! Not here: the effect of the settings (`crate::server`), and whether files and addresses
//! exist.

mod check;
pub(crate) mod cluster;
mod error;
mod kafka;
mod keys;
mod oidc;
mod reference;
mod rules;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tidelog_wire::address::{Address, Host};
use tidelog_wire::ids::NodeId;

pub use crate::listeners::{ListenerMap, ListenerName, Security};
pub(crate) use check::Endpoints;
pub use error::{ConfigError, Origin};
pub(crate) use keys::{CONNECTIONS_MAX, Key};
pub use keys::{LogFormat, Settings};
pub(crate) use oidc::Issuer;

use sources::{Layer, Text};

/// The effective settings, and where each value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The value of each key.
    pub settings: Settings,
    origins: BTreeMap<String, Origin>,
    /// The folder of the configuration file, if there is one.
    folder: Option<PathBuf>,
}

/// What the command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Start a node.
    Run {
        /// Its configuration.
        configuration: Box<Configuration>,
        /// How to treat the data directory.
        mode: StartMode,
    },
    /// Wait for a signal, and leave the data directory to offline tools.
    Maintenance(Box<Configuration>),
    /// Print the effective configuration with the limits that follow from it, and exit.
    Check(Box<Configuration>),
    /// Print this text and exit.
    Print(String),
}

/// How a start treats the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// Without a flag: if it is empty, follow the founding rule.
    Usual,
    /// Use it as it is. It must be formatted.
    Resume,
    /// Format it if it is empty, as a member of a new cluster.
    Bootstrap,
    /// Format it if it is empty, and join the cluster of the peers.
    Join,
    /// Move its contents to quarantine, and join the cluster of the peers.
    Rejoin,
}

impl StartMode {
    /// The command line rejects more than one of these flags, so the order here does not matter.
    fn of(matches: &clap::ArgMatches) -> Self {
        match (matches.get_flag("rejoin"), matches.get_flag("join"), matches.get_flag("bootstrap")) {
            (true, _, _) => Self::Rejoin,
            (false, true, _) => Self::Join,
            (false, false, true) => Self::Bootstrap,
            (false, false, false) if matches.get_flag("resume") => Self::Resume,
            (false, false, false) => Self::Usual,
        }
    }
}

/// Reads the command line `arguments` (without the program name), the environment, and the
/// configuration file that one of them names.
///
/// # Errors
/// [`ConfigError`] for the first problem. Only the configuration file was read.
pub fn load(
    arguments: impl Iterator<Item = OsString>,
    environment: impl Iterator<Item = (OsString, OsString)>,
    read_file: impl Fn(&Path) -> io::Result<String>,
) -> Result<Invocation, ConfigError> {
    let matches = sources::command()
        .no_binary_name(true)
        .try_get_matches_from(arguments)
        .map_err(|error| ConfigError::Usage(Box::new(error)))?;
    if let Some(text) = reference::requested(&matches) {
        return Ok(Invocation::Print(text));
    }

    let (variables, variable_file) = sources::environment(environment)?;
    let path = matches.get_one::<String>("config").map(PathBuf::from).or(variable_file);
    let folder = path.as_deref().and_then(Path::parent).map(Path::to_owned);
    let from_file = match path {
        Some(path) => {
            let content =
                read_file(&path).map_err(|source| ConfigError::Unreadable { path: path.clone(), source })?;
            sources::file(&path, &content)?
        }
        None => Layer::new(),
    };

    let configuration = Configuration::from_layers(&[sources::flags(&matches), variables, from_file])?;
    let configuration = Configuration { folder, ..configuration };
    if matches.get_flag("check-config") {
        return Ok(Invocation::Check(Box::new(configuration)));
    }

    let in_maintenance = matches.get_one::<Vec<u64>>("maintenance");
    if in_maintenance.is_some_and(|nodes| nodes.contains(&configuration.settings.node)) {
        return Ok(Invocation::Maintenance(Box::new(configuration)));
    }
    Ok(Invocation::Run { configuration: Box::new(configuration), mode: StartMode::of(&matches) })
}

impl Configuration {
    /// Merges layers of texts. The first layer has the highest priority.
    fn from_layers(layers: &[Layer]) -> Result<Self, ConfigError> {
        let text = |name: &str| -> Text {
            let written = layers.iter().find_map(|layer| layer.get(name)).cloned();
            let default = Key::named(name).map_or("", |key| key.default);
            written.unwrap_or_else(|| Text { text: default.to_owned(), origin: Origin::Default })
        };
        let settings = Settings { oidc_issuers: oidc::further_issuers(layers)?, ..Settings::read(text)? };
        let origins = layers.iter().flat_map(Layer::keys).map(|name| (name.clone(), text(name).origin));
        let origins = origins.filter(|(_, origin)| *origin != Origin::Default).collect();
        let configuration = Self { settings, origins, folder: None };
        configuration.check()?;
        Ok(configuration)
    }

    /// The configuration of a program: `keys` with their values, over `base` or else the defaults. A later value wins.
    pub(crate) fn with_keys(base: Option<&Self>, keys: &[(String, String)]) -> Result<Self, ConfigError> {
        if let Some(base) = base.filter(|_| keys.is_empty()) {
            return Ok(base.clone());
        }

        let mut layer = Layer::new();
        if let Some(base) = base {
            let texts = base.settings.all_texts().into_iter();
            layer.extend(texts.map(|(name, text)| (name.clone(), Text { text, origin: base.origin(&name) })));
        }

        for (name, text) in keys {
            sources::declaration(name, &Origin::Program)?;
            layer.insert(name.clone(), Text { text: text.clone(), origin: Origin::Program });
        }
        Ok(Self { folder: base.and_then(|base| base.folder.clone()), ..Self::from_layers(&[layer])? })
    }

    /// The folder with the files of the sources of mirrors.
    pub(crate) fn mirror_sources(&self) -> PathBuf {
        let default = || self.folder.as_ref().unwrap_or(&self.settings.data_dir).join("sources");
        self.settings.mirror_sources.clone().unwrap_or_else(default)
    }

    /// Where the value of the key `name` comes from.
    pub(crate) fn origin(&self, name: &str) -> Origin {
        self.origins.get(name).cloned().unwrap_or(Origin::Default)
    }

    /// The configuration as a file with the same effect. A comment names the origin of each value.
    #[must_use]
    pub fn effective(&self) -> String {
        let mut text = String::from("# The effective configuration, and where each value comes from.\n");
        let mut table = "";
        let mut texts = self.settings.all_texts();
        // In TOML, keys without a table come before the first table.
        texts.sort_by_key(|(name, _)| name.contains('.'));

        for (name, value) in &texts {
            let (own_table, short) = name.split_once('.').unwrap_or(("", name));
            if own_table != table {
                text.push_str(&format!("\n[{own_table}]\n"));
                table = own_table;
            }

            let bare = Key::named(name).is_some_and(|key| (key.is_bare)());
            let shown = if bare { value.clone() } else { toml::Value::from(value.as_str()).to_string() };
            text.push_str(&format!("{short} = {shown} # {}\n", self.origin(name)));
        }
        text
    }

    /// The address that other machines use to reach the socket `listening`. If the socket listens
    /// on every interface, the host is the one of this node in `peers`.
    pub(crate) fn advertised(&self, listening: SocketAddr) -> Address {
        let settings = &self.settings;
        let listed = settings.peers.get(&NodeId(settings.node)).map(Address::host);
        let listed = listed.filter(|_| listening.ip().is_unspecified());
        let host = settings.advertise_host.clone().or(listed).unwrap_or(Host::Ip(listening.ip()));
        Address::new(host, listening.port())
    }
}
