//! `tidelog keys`: makes master keys, and enables, rotates, shows and retires them.
//!
//! Not here: the steps of each change (`tidelog_operations::keys`).

use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueHint};
use serde_json::json;
use tidelog_client::Client;
use tidelog_messages::protocol::{DeletedChannel, KeyStatus, MasterKeyUse};
use tidelog_operations::keys;
use tidelog_wire::keys::MasterKeyId;

use crate::confirm::{self, Consent};
use crate::error::{CliError, Result};
use crate::master_keys;
use crate::online::{self, Timeouts};
use crate::output::{Answer, Output, printable, row, table, warn};
use crate::progress::{self, Bar};

/// Most partitions with plain records in the text of the status.
const RANGES_MAX: usize = 20;
const WITHOUT_ARCHIVE: &str = "no member has `archive.url`, so no archive is checked. If the cluster has had one, all of its \
     backups may need this key: keep the key until you have set `archive.url` again and repeated the command";

#[derive(Debug, Subcommand)]
pub(crate) enum Keys {
    /// Makes a master key. Needs no cluster.
    ///
    /// Keep a copy outside of the cluster: without the key, nobody can read the records or restore a backup.
    Generate {
        /// Adds the key to this file, and prints only its id. A new file is readable only for you. Default: prints the
        /// key.
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        file: Option<PathBuf>,
    },
    /// Encrypts all new records of all channels. You cannot undo that.
    ///
    /// Every member must run, and have the master key. Older records stay unencrypted until retention removes
    /// them. You can interrupt and repeat the command.
    Enable {
        /// Id of the master key. Default: the first key of a node.
        #[arg(long, value_name = "ID")]
        key: Option<MasterKeyId>,
    },
    /// Moves all live channels to a master key, also in the archive, and gives each a fresh key for new records.
    ///
    /// Every member must run, and have the old and the new master key. No record is rewritten. You can interrupt and
    /// repeat the command.
    Rotate {
        /// Id of the master key.
        #[arg(long, value_name = "ID")]
        to: MasterKeyId,
    },
    /// Shows what depends on each master key, and which records and backups are still unencrypted.
    ///
    /// Exits with 3 if a node or the archive could not be examined, and with 4 while a change is unfinished.
    Status,
    /// Checks that you may destroy a master key, and stops the cluster from ever using it again.
    ///
    /// Refuses while a live channel or a member needs the key. Names the deleted channels that nobody can restore
    /// without it.
    Retire {
        /// Id of the master key.
        id: MasterKeyId,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(crate) async fn run(command: Keys, profile: Option<&Path>, output: &Output) -> Result<()> {
    let client = || online::reach(profile, Timeouts::Copy);
    let bar = || Bar(progress::steps(0, "channels"));
    let changed = match command {
        Keys::Generate { file } => return generate(file.as_deref(), output),
        Keys::Status => return status(&client().await?, output).await,
        Keys::Retire { id, consent } => return retire(id, consent, &client().await?, output).await,
        Keys::Enable { key } => keys::enable(&online::admin(&client().await?), key, &bar()).await?,
        Keys::Rotate { to } => keys::rotate(&online::admin(&client().await?), to, &bar()).await?,
    };

    let mut lines = vec![headline(&changed)];
    let plain: Vec<_> = changed.plain_channels.iter().map(|channel| &channel.name).collect();
    if !plain.is_empty() {
        lines.push(format!(
            "channels with older, plain records: {}; `tidelog keys status` lists them",
            plain.len()
        ));
    }

    lines.push("keep a copy of that key outside of the cluster: no backup contains it".to_owned());
    output.show(&lines.join("\n"), &json!({ "current": changed.current, "plain_channels": plain }));
    Ok(())
}

fn generate(file: Option<&Path>, output: &Output) -> Result<()> {
    if let Some(file) = file {
        let id = master_keys::add_to(file)?;
        let file = file.display().to_string();
        let text = format!("added master key {id} to {file}; keep a copy outside of the cluster");
        output.show(&text, &json!({ "id": id, "file": file }));
    } else {
        let (id, key) = master_keys::generate()?;
        output.show(&format!("# master key {id}\n{key}"), &json!({ "id": id, "key": key }));
    }
    Ok(())
}

async fn read(client: &Client) -> Result<KeyStatus> {
    Ok(progress::during("asking the nodes and the archive", keys::status(&online::admin(client))).await?)
}

fn check_known(status: &KeyStatus) -> Result<()> {
    status.unknown.first().map_or(Ok(()), |first| Err(CliError::KeysUnknown { first: printable(first) }))
}

async fn status(client: &Client, output: &Output) -> Result<()> {
    let status = read(client).await?;
    output.print(&status);
    check_known(&status)?;
    if status.unfinished.is_empty() { Ok(()) } else { Err(CliError::KeysChanging) }
}

async fn retire(id: MasterKeyId, consent: Consent, client: &Client, output: &Output) -> Result<()> {
    let status = read(client).await?;
    check_known(&status)?;
    let Some(key) = status.keys.iter().find(|key| key.id == id) else {
        return Err(CliError::NoMasterKey { id, known: listed(status.keys.iter().map(|key| key.id)) });
    };

    // A channel that needs the key now could be deleted before the request, and would be missing from the list.
    if status.current == Some(id) || key.channels > 0 {
        return Err(CliError::MasterKeyInUse { id, channels: key.channels });
    }

    let sees_archive = keys::sees_archive(&online::admin(client), &status).await?;
    if !sees_archive {
        warn(WITHOUT_ARCHIVE);
    }
    if consent.is_needed() {
        let facts = vec![
            ("deleted channels that only this key restores", Some(deleted(key))),
            ("backups with such channels", sees_archive.then(|| listed(&key.backups))),
        ];
        confirm::ask(client, format!("Retire master key {id}"), facts).await?;
    }

    progress::during("checking the nodes and the archive", keys::retire(&online::admin(client), id)).await?;
    // If the archive lacked new key files, a channel that was deleted meanwhile never got them, and the others have them now.
    let after = read(client).await?;
    check_known(&after)?;

    let key = after.keys.iter().find(|key| key.id == id).unwrap_or(key);
    let deleted = deleted(key);
    let backups = if sees_archive { listed(&key.backups) } else { "unknown".to_owned() };
    let text = format!(
        "master key {id} is retired\ndeleted channels that only this key restores: {deleted}\n\
         backups with such channels: {backups}\n\
         next: remove the key from all nodes; to erase these channels, destroy every copy of it"
    );

    output.show(
        &text,
        &json!({
            "retired": id,
            "deleted_channels": key.deleted_channels,
            "backups": key.backups,
            "archive_checked": sees_archive,
        }),
    );
    Ok(())
}

fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "none".to_owned() } else { printable(&items.join(", ")) }
}

fn deleted(key: &MasterKeyUse) -> String {
    listed(key.deleted_channels.iter().map(|DeletedChannel { generation, name }| {
        format!("{} (generation {generation})", name.as_deref().unwrap_or("unknown name"))
    }))
}

fn headline(status: &KeyStatus) -> String {
    match status.current {
        Some(id) => format!("encryption is on, with master key {id}"),
        None => "encryption is off: all records and backups are plain".to_owned(),
    }
}

impl Answer for KeyStatus {
    fn text(&self) -> String {
        let mut lines = vec![headline(self)];
        let of_key = |key: &MasterKeyUse| {
            let other = if key.retired { "retired" } else { "-" };
            let state = if self.current == Some(key.id) { "current" } else { other };
            let loaded = listed(&key.loaded_by);
            let needed = listed(&key.nodes);
            row(&[&key.id, &state, &loaded, &needed, &key.channels])
        };

        if !self.keys.is_empty() {
            let head = ["master key", "state", "on nodes", "needed by nodes", "live channels"];
            lines.push(table(&head, self.keys.iter().map(of_key)));
        }

        for key in self.keys.iter().filter(|key| !key.deleted_channels.is_empty() || !key.backups.is_empty())
        {
            lines.push(format!("deleted channels that need {}: {}", key.id, deleted(key)));
            lines.push(format!("backups that need {}: {}", key.id, listed(&key.backups)));
        }

        let mut ranges = Vec::new();
        for channel in &self.plain_channels {
            ranges.extend(channel.partitions.iter().map(|range| {
                let end = range.end.map_or_else(|| "the end".to_owned(), |end| end.to_string());
                row(&[&channel.name, &range.partition, &range.start, &end])
            }));
        }

        let more = ranges.split_off(ranges.len().min(RANGES_MAX)).len();
        if !ranges.is_empty() {
            lines.push(table(&["plain records of", "partition", "from", "before"], ranges));
        }

        lines.extend((more > 0).then(|| format!("and {more} more partitions: --json lists all")));
        if !self.plain_backups.is_empty() {
            lines.push(format!("backups with plain records: {}", listed(&self.plain_backups)));
        }
        lines.extend(self.unfinished.iter().map(|line| format!("unfinished: {}", printable(line))));
        lines.extend(self.unknown.iter().map(|line| format!("unknown: {}", printable(line))));
        lines.join("\n")
    }
}
