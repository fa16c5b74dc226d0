//! The profiles of this user: names for profile files, and the one that commands use by default.
//!
//! The list is `tidelog/profiles.toml` below `$XDG_CONFIG_HOME`, or below `~/.config`. It has only paths, so a
//! profile and its keys stay where they are.
//!
//! Not here: how a profile is read (`tidelog_client::Profile`).

pub(crate) mod command;
pub(crate) mod dev;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidelog_client::Profile;
use tidelog_wire::address::{Address, Host};
use tidelog_wire::ids::ClusterId;

use crate::error::{CliError, Result};
use crate::files;

/// The port for native clients on every machine of `tidelog cluster init`.
pub(crate) const NATIVE_PORT: u16 = 7400;
/// The same for admin HTTP.
pub(crate) const ADMIN_PORT: u16 = 7403;
/// How a profile begins that a command has written.
const HEAD: &str = "# A profile of tidelog. Paths count from this file.\n";
const LIST: &str = "profiles.toml";
const NAME_BYTES_MAX: usize = 64;

/// The list.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profiles {
    pub(crate) selected: Option<String>,
    #[serde(default)]
    pub(crate) profiles: BTreeMap<String, PathBuf>,
}

/// The folder of the list, if the environment names one.
#[expect(clippy::disallowed_methods, reason = "this is the configuration of the command line")]
fn folder() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
    Some(base.join("tidelog"))
}

/// The file that `--profile` means: a file or a profile of that name, if only one exists. Without `given`, a
/// command that `may_default` gets the selected profile, or else that of a running `tidelog dev`.
pub(crate) fn resolve(given: Option<PathBuf>, may_default: bool) -> Result<Option<PathBuf>> {
    Ok(named_or_selected(given, may_default)?.or_else(|| may_default.then(dev::profile)?))
}

fn named_or_selected(given: Option<PathBuf>, may_default: bool) -> Result<Option<PathBuf>> {
    let name = given.as_deref().and_then(Path::to_str).filter(|name| is_name(name));
    let needs_list = match &given {
        Some(_) => name.is_some(),
        None => may_default,
    };

    // A service's user may have a home that it cannot read.
    if !needs_list || folder().is_none_or(|folder| !files::exists(&folder.join(LIST))) {
        return Ok(given);
    }

    let list = Profiles::load()?;
    let listed = name.or(list.selected.as_deref()).and_then(|name| list.profiles.get(name)).cloned();
    if let (Some(listed), Some(file)) = (&listed, &given)
        && file.is_file()
        && !is_same_file(listed, file)
    {
        let other = format!("the file ./{} with the same name", file.display());
        return Err(CliError::TwoClusters { profile: listed.clone(), other });
    }
    Ok(listed.or(given))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    files::absolute(one).ok() == files::absolute(other).ok()
}

/// Fails if `profile` is for another cluster than that in `dir`, which has the id `cluster`.
pub(crate) fn check_same(profile: &Path, cluster: &str, dir: &Path) -> Result<()> {
    // The commands for a directory must work although its own profile is broken.
    if is_same_file(profile, &dir.join("client.toml"))
        || Profile::load(profile)?.cluster.to_string() == cluster
    {
        return Ok(());
    }
    Err(CliError::TwoClusters {
        profile: profile.to_owned(),
        other: format!("the cluster in {}", dir.display()),
    })
}

fn is_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(is_plain)
}

/// The place for the file of a profile that `tidelog profile create` writes.
pub(crate) fn own_file(name: &str) -> Result<PathBuf> {
    Ok(folder().ok_or(CliError::NoHome)?.join("profiles").join(format!("{name}.toml")))
}

/// Writes a profile for nodes with the ports of `tidelog cluster init`. The place of a host is the id of its node.
pub(crate) fn write_file<'a>(
    path: &Path,
    cluster: ClusterId,
    [ca, cert, key]: [PathBuf; 3],
    hosts: impl Iterator<Item = &'a Host>,
) -> Result<()> {
    #[derive(Serialize)]
    struct Node {
        id: u64,
        native: String,
        admin: String,
    }
    #[derive(Serialize)]
    struct File {
        cluster_id: String,
        ca: PathBuf,
        cert: PathBuf,
        key: PathBuf,
        nodes: Vec<Node>,
    }

    let node = |(id, host): (u64, &Host)| {
        let at = |port| Address::new(host.clone(), port);
        Node { id, native: at(NATIVE_PORT).to_string(), admin: format!("https://{}", at(ADMIN_PORT)) }
    };
    let file =
        File { cluster_id: cluster.to_string(), ca, cert, key, nodes: (0..).zip(hosts).map(node).collect() };
    files::check_own(path, |text| text.starts_with(HEAD))?;
    files::create_folder(path.parent().unwrap_or(path))?;
    files::write_toml(path, HEAD, &file)
}

impl Profiles {
    /// Reads the list. It is empty if there is no file.
    pub(crate) fn load() -> Result<Self> {
        let path = folder().ok_or(CliError::NoHome)?.join(LIST);
        let Some(text) = files::read_if_there(&path)? else { return Ok(Self::default()) };
        toml::from_str(&text).map_err(|error| CliError::Layout { path, what: error.to_string() })
    }

    pub(crate) fn save(&self) -> Result<()> {
        let folder = folder().ok_or(CliError::NoHome)?;
        files::create_folder(&folder)?;
        files::write_toml(&folder.join(LIST), "# Written by `tidelog profile`.\n", self)
    }

    /// Gives the file at the absolute `path` a name. The name must be free, or have this path already.
    pub(crate) fn add(&mut self, name: &str, path: &Path) -> Result<()> {
        let refused = |why: String| Err(CliError::ProfileName { name: name.to_owned(), why });
        if !is_name(name) {
            return refused(format!(
                "expected up to {NAME_BYTES_MAX} letters, digits, and inner `-`, `_` and `.`"
            ));
        }
        if let Some(known) = self.profiles.get(name).filter(|known| *known != path) {
            return refused(format!("it stands for {} already", known.display()));
        }

        self.profiles.insert(name.to_owned(), path.to_owned());
        Ok(())
    }

    pub(crate) fn select(&mut self, name: &str) -> Result<()> {
        self.find(name)?;
        self.selected = Some(name.to_owned());
        Ok(())
    }

    /// Call this wherever a command says which profile is selected.
    #[expect(clippy::disallowed_methods, reason = "this is the configuration of the command line")]
    pub(crate) fn warn_if_overridden(&self) {
        let Some((name, selected)) =
            self.selected.as_ref().and_then(|name| self.profiles.get_key_value(name))
        else {
            return;
        };
        let Some(set) = std::env::var_os("TIDELOG_PROFILE").map(PathBuf::from) else { return };
        if set != Path::new(name) && !is_same_file(&set, selected) {
            crate::output::warn(&format!(
                "commands in this shell do not use `{name}`, because TIDELOG_PROFILE names {}: run `unset TIDELOG_PROFILE`",
                set.display()
            ));
        }
    }

    /// Forgets the name, and returns its file.
    pub(crate) fn remove(&mut self, name: &str) -> Result<PathBuf> {
        let path = self.find(name)?.to_owned();
        self.profiles.remove(name);
        self.selected.take_if(|selected| selected == name);
        Ok(path)
    }

    fn find(&self, name: &str) -> Result<&Path> {
        let found = self.profiles.get(name).map(PathBuf::as_path);
        found.ok_or_else(|| CliError::NoSuchProfile { name: name.to_owned() })
    }
}
