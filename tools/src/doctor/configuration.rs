//! How a stopped node starts, and with which settings.
//!
//! `tidelogd --check-config` judges the configuration and starts nothing. So the doctor has no rules of its own,
//! and sees flags, variables and defaults as the node does.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tidelog_messages::protocol::NextStep;
use toml::{Table, Value};

use super::{shell, supervisor};
use crate::files;
use crate::local::{self, Layout};

/// Name of a node's configuration in a cluster of `tidelog up`.
const CONFIG: &str = "config.toml";
/// The variables of the systemd unit.
const ENVIRONMENT: &str = "/etc/tidelog/environment";
/// The flag with which `tidelogd` only prints its settings.
const CHECK: &str = "--check-config";
/// How a line of that output begins that describes the limits of the node.
const LIMITS: &str = "# limits: ";
/// Flags that let a start format an empty data directory.
const FORMATTING: [&str; 3] = ["--bootstrap", "--join", "--rejoin"];

/// What the doctor knows about the start of a node.
#[derive(Clone, Debug)]
pub(super) struct Start {
    pub(super) config: Option<PathBuf>,
    /// It overrides the one of the configuration.
    pub(super) data_dir: Option<PathBuf>,
    flags: Vec<String>,
    /// Its cluster and its id, if `tidelog up` created it.
    pub(super) local: Option<(Layout, u64)>,
}

/// Why the settings are unknown.
#[derive(Debug)]
pub(super) enum UnknownCause {
    /// The operator has named only a data directory.
    NotGiven,
    /// `tidelogd` refuses them, with this error.
    Refused(String),
    /// `tidelogd` cannot be run, for this reason.
    NoServer(String),
}

impl Start {
    /// Paths are absolute. Recognizes a node of a local cluster by either of them.
    pub(super) fn of(config: Option<PathBuf>, data_dir: Option<PathBuf>, flags: Vec<String>) -> Self {
        let local = config.as_deref().or(data_dir.as_deref()).and_then(local_node);
        let local = local.filter(|(layout, node)| {
            data_dir.as_ref().is_none_or(|named| is_same_place(named, &layout.data_dir(*node)))
        });
        match local {
            Some((layout, node)) => Self::of_local(&layout, node),
            None => Self { config, data_dir, flags, local: None },
        }
    }

    pub(super) fn of_local(layout: &Layout, node: u64) -> Self {
        let data_dir = layout.data_dir(node);
        let config = Some(data_dir.with_file_name(CONFIG));
        Self { config, data_dir: Some(data_dir), flags: Vec::new(), local: Some((layout.clone(), node)) }
    }

    /// Whether the start formats an empty data directory on purpose.
    pub(super) fn may_format(&self) -> bool {
        match &self.local {
            Some((layout, node)) => layout.is_joining(*node) || !layout.is_formed(),
            None => self.flags.iter().any(|flag| FORMATTING.contains(&flag.as_str())),
        }
    }

    /// Whether the systemd unit of the package starts this node.
    pub(super) fn is_unit(&self) -> bool {
        self.config.as_deref() == Some(Path::new(supervisor::CONFIG)) && supervisor::has_unit()
    }

    /// How a command begins that changes the files of the node.
    pub(super) fn sudo(&self) -> &'static str {
        if self.is_unit() { "sudo " } else { "" }
    }

    /// The command that starts the node, if the doctor knows it.
    pub(super) fn command(&self) -> Option<String> {
        let of_unit = self.is_unit().then(|| supervisor::START.to_owned());
        self.local.as_ref().map(|(layout, node)| restart(layout, *node)).or(of_unit)
    }

    /// The step that starts the node. `effect` says what the start does about a finding.
    pub(super) fn step(&self, effect: &str) -> NextStep {
        match self.command() {
            Some(command) => shell::run(command, format!("Starts the node. {effect}")),
            None => shell::person(format!("Start the node as usual. {effect}")),
        }
    }

    /// Asks `tidelogd` for the effective settings.
    pub(super) fn settings(&self) -> Result<Settings, UnknownCause> {
        if self.config.is_none() && self.flags.is_empty() {
            return Err(UnknownCause::NotGiven);
        }

        let named = self.local.as_ref().and_then(|(layout, _)| layout.server().map(Path::to_owned));
        let beside = || local::server_beside().ok().filter(|program| files::exists(program));
        let program = named.or_else(beside).unwrap_or_else(|| "tidelogd".into());
        let mut command = Command::new(&program);
        if self.local.is_some() {
            command.env_clear();
        } else if self.is_unit() {
            // They override the file. Only root may be able to read them.
            let text = files::read(Path::new(ENVIRONMENT)).unwrap_or_default();
            let all = text.lines().filter_map(|line| line.trim().split_once('='));
            let own = all.filter(|(name, _)| name.starts_with("TIDELOG_"));
            command.envs(own.map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\'']))));
        }

        for (flag, path) in [("--config", &self.config), ("--data-dir", &self.data_dir)] {
            command.args(path.iter().flat_map(|path| [flag.as_ref(), path.as_os_str()]));
        }

        let failed = |why: String| UnknownCause::NoServer(format!("cannot run {}: {why}", program.display()));
        let output = command
            .arg(CHECK)
            .args(self.flags.iter().filter(|flag| *flag != CHECK))
            .stdin(Stdio::null())
            .output();
        let output = output.map_err(|error| failed(error.to_string()))?;
        let error = String::from_utf8_lossy(&output.stderr);

        match output.status.code() {
            Some(0) => Settings::parse(&String::from_utf8_lossy(&output.stdout)).map_err(failed),
            Some(2) => Err(UnknownCause::Refused(
                without_doctor(error.lines().next().unwrap_or_default()).to_owned(),
            )),
            Some(_) | None => Err(failed(output.status.to_string())),
        }
    }

    /// The data directory. If the settings are unknown, that which the file names.
    pub(super) fn data_dir(&self, settings: Option<&Settings>) -> Option<PathBuf> {
        let in_file = || {
            let config = self.config.as_ref()?;
            let written = Settings::parse(&files::read(config).ok()?).ok()?;
            Some(config.parent()?.join(written.text("data_dir")?))
        };
        self.data_dir.clone().or_else(|| settings?.path("data_dir")).or_else(in_file)
    }
}

/// The command that starts a node of a local cluster.
pub(super) fn restart(layout: &Layout, node: u64) -> String {
    format!("{} restart-node --dir {} --node {node}", shell::tidelog(), shell::path(layout.dir()))
}

/// A line of `tidelogd` without its advice to run the doctor.
pub(super) fn without_doctor(line: &str) -> &str {
    line.split_once("; to examine this node, run: ").map_or(line, |(error, _)| error)
}

/// The local cluster and the node whose configuration or data directory is at `path`.
fn local_node(path: &Path) -> Option<(Layout, u64)> {
    let folder = files::absolute(path.parent()?).ok()?;
    let layout = Layout::load(folder.parent()?).ok()??;
    let is_its = |node: &u64| {
        let data_dir = layout.data_dir(*node);
        is_same_place(path, &data_dir) || is_same_place(path, &data_dir.with_file_name(CONFIG))
    };
    let node = layout.nodes().find(is_its)?;
    Some((layout, node))
}

/// Whether two paths lead to one place, which need not exist.
fn is_same_place(one: &Path, other: &Path) -> bool {
    let folder = |path: &Path| files::absolute(path.parent()?).ok();
    one.file_name() == other.file_name() && folder(one).is_some() && folder(one) == folder(other)
}

/// How a node uses an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The keys of a configuration, and the lines in which `tidelogd` describes the limits that follow from them.
#[derive(Clone, Debug)]
pub(super) struct Settings(pub(super) Table, pub(super) Vec<String>);

impl Settings {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let keys = text.parse::<Table>().map_err(|error| error.message().to_owned())?;
        let limits = text.lines().filter_map(|line| line.strip_prefix(LIMITS));
        Ok(Self(keys, limits.map(str::to_owned).collect()))
    }

    fn value(&self, key: &str) -> Option<&Value> {
        match key.split_once('.') {
            Some((table, key)) => self.0.get(table)?.get(key),
            None => self.0.get(key),
        }
    }

    /// `None` if the key is empty.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.value(key)?.as_str().filter(|text| !text.is_empty())
    }

    pub(super) fn path(&self, key: &str) -> Option<PathBuf> {
        std::path::absolute(self.text(key)?).ok()
    }

    pub(super) fn number(&self, key: &str) -> Option<u64> {
        u64::try_from(self.value(key)?.as_integer()?).ok()
    }

    /// The fixed addresses on which the node listens, each with its key.
    pub(super) fn addresses(&self) -> Vec<(String, Transport, SocketAddr)> {
        let derived = |place: u64| {
            let base_port = self.number("base_port").filter(|port| *port != 0)?;
            u16::try_from(base_port + 10 * self.number("node")? + place).ok()
        };
        let host: Option<IpAddr> = self.text("host").and_then(|host| host.parse().ok());
        let mut addresses = Vec::new();
        let listeners = self.0.get("listen").and_then(Value::as_table).into_iter().flat_map(Table::keys);

        for key in listeners.map(|name| format!("listen.{name}")) {
            let (transport, place) = match key.as_str() {
                "listen.native" => (Transport::Udp, Some(0)),
                "listen.peers" => (Transport::Udp, Some(1)),
                "listen.admin" => (Transport::Tcp, Some(3)),
                _ => (Transport::Tcp, None),
            };
            let own = self.text(&key).and_then(|own| own.parse().ok());
            let address = own.or_else(|| Some(SocketAddr::new(host?, derived(place?)?)));
            addresses.extend(address.map(|address| (key, transport, address)));
        }

        for listener in self.text("kafka.listen").into_iter().flat_map(|all| all.split(',')) {
            let Some(Ok(own)) = listener.rsplit('=').next().map(str::parse::<SocketAddr>) else { continue };
            let port = if own.port() == 0 { derived(2).unwrap_or(0) } else { own.port() };
            addresses.push(("kafka.listen".to_owned(), Transport::Tcp, SocketAddr::new(own.ip(), port)));
        }
        addresses.retain(|(_, _, address)| address.port() != 0);
        addresses
    }
}
