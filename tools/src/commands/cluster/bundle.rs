//! The bundle of one machine: a tar file with the configuration of its node, certificates and keys.
//!
//! `init` writes it and `install` reads it. It has no key of an authority and no password. It may have the master keys.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use tidelog_wire::lengths::wide;

use crate::error::{CliError, Result};
use crate::master_keys;

/// The configuration. All other paths in it count from its directory.
pub(super) const CONFIG: &str = "config.toml";
/// The certificate of the cluster's authority, then certificate and key of the node.
pub(super) const NODE_FILES: [&str; 3] = ["ca.pem", "node.pem", "node.key"];
/// Certificate and key for Kafka clients and browsers.
pub(super) const HOST_FILES: [&str; 2] = ["host.pem", "host.key"];
/// The file of `access.first_users`.
pub(super) const FIRST_USERS: &str = "first-users";
/// Size limit of a bundle.
const BYTES_MAX: u64 = 1 << 20;

/// The text of each file, by name.
#[derive(Debug, Default)]
pub(super) struct Bundle(BTreeMap<&'static str, String>);

/// The files of every bundle. The configuration is the last one.
fn names() -> impl Iterator<Item = &'static str> {
    NODE_FILES.into_iter().chain(HOST_FILES).chain([FIRST_USERS, CONFIG])
}

impl Bundle {
    /// `texts` are in the order of [`names`].
    pub(super) fn of(texts: [String; 7], keys: Option<String>) -> Self {
        Self(names().zip(texts).chain(keys.map(|keys| (master_keys::FILE, keys))).collect())
    }

    /// The files of this bundle. The configuration is the last one.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied().filter(|name| *name != CONFIG).chain([CONFIG])
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn pack(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, text) in &self.0 {
            let mut header = tar::Header::new_ustar();
            header.set_size(wide(text.len()));
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(u64::try_from(crate::times::now().get() / 1000).unwrap_or(0));
            archive.append_data(&mut header, name, text.as_bytes())?;
        }
        archive.into_inner()
    }

    /// Reads a complete bundle. It takes only the known names, so no entry can name another place.
    pub(super) fn unpack(path: &Path, input: impl Read) -> Result<Self> {
        let bad = |why: String| CliError::BadBundle { path: path.to_owned(), why };
        let bundle = Self::read(input).map_err(|error| bad(crate::output::printable(&error.to_string())))?;
        match names().find(|name| !bundle.0.contains_key(name)) {
            Some(missing) => Err(bad(format!("it has no file {missing}"))),
            None => Ok(bundle),
        }
    }

    fn read(input: impl Read) -> io::Result<Self> {
        let mut bundle = Self::default();
        for entry in tar::Archive::new(input.take(BYTES_MAX)).entries()? {
            let mut entry = entry?;
            let found = entry.path()?.into_owned();
            let name = names().chain([master_keys::FILE]).find(|name| found == Path::new(name));
            let name = name.ok_or_else(|| io::Error::other(format!("unknown file {}", found.display())))?;
            let mut text = String::new();
            if wide(entry.read_to_string(&mut text)?) != entry.size() {
                return Err(io::Error::other(format!("it ends within {name}")));
            }
            bundle.0.insert(name, text);
        }
        Ok(bundle)
    }
}
