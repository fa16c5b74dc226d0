//! Master keys on the machine of the command line: the flags that name them, and new ones.
//!
//! No request carries a key. Only commands that read or write files need this module.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueHint};
use tidelog_engine::encryption::{KeySource, MasterKeys, SystemEntropy};
use tidelog_wire::keys::MasterKeyId;

use crate::error::{CliError, Result};
use crate::files;

/// Name of the file that `up` and `cluster init` write.
pub(crate) const FILE: &str = "master.keys";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct KeyArgs {
    /// File with the master keys of encrypted records, as `encryption.key_file` of a node.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    key_file: Option<PathBuf>,
    /// Shell command that prints these keys within 60 s.
    #[arg(long, value_name = "COMMAND", conflicts_with = "key_file")]
    key_command: Option<String>,
}

impl KeyArgs {
    /// The keys. There is none without a flag.
    pub(crate) fn load(&self) -> Result<MasterKeys> {
        let command = |command| KeySource::Command { command, timeout: COMMAND_TIMEOUT };
        let source = self.key_file.clone().map(KeySource::File).or(self.key_command.clone().map(command));
        Ok(source.map(|source| source.load()).transpose()?.unwrap_or_default())
    }
}

/// A new key: its id, and its line of text.
pub(crate) fn generate() -> Result<(MasterKeyId, String)> {
    let failed = |why: String| CliError::Runtime { source: std::io::Error::other(why) };
    let line = MasterKeys::generate_line(&SystemEntropy).map_err(|error| failed(error.to_string()))?;
    let id = MasterKeys::parse(line.as_bytes()).ok().and_then(|keys| keys.first());
    Ok((id.ok_or_else(|| failed("the new key has no id".to_owned()))?, line.trim().to_owned()))
}

/// Adds a new key to a file of master keys, or creates the file. The key is durable on return.
pub(crate) fn add_to(path: &Path) -> Result<MasterKeyId> {
    let known = files::read_if_there(path)?.unwrap_or_default();
    if !known.is_empty() {
        KeySource::File(path.to_owned()).load()?;
    }

    let (id, line) = generate()?;
    let gap = if known.is_empty() || known.ends_with('\n') { "" } else { "\n" };
    files::append_secret(path, &format!("{gap}# master key {id}\n{line}\n")).map(|()| id)
}

/// Gives a new cluster in `dir` its [`FILE`]. An existing one stays, because a restore needs the keys of the lost cluster.
pub(crate) fn provide(dir: &Path) -> Result<()> {
    let path = dir.join(FILE);
    if !files::exists(&path) {
        files::create_folder(dir)?;
        add_to(&path)?;
    }
    Ok(KeySource::File(path).load().map(drop)?)
}

/// The table of a node's configuration. `key` is `key_file` or `key_command`.
pub(crate) fn config_table(key: &str, value: &str, is_required: bool) -> String {
    format!("\n[encryption]\n{key} = {}\nrequired = {is_required}\n", toml::Value::from(value))
}
