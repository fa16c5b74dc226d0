//! `tidelog profile`: creates, names and selects the profiles of this user.
//!
//! Not here: the list and its place (`crate::profiles`).

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueHint};
use serde_json::json;
use tidelog_client::Profile;
use tidelog_tls::{Credentials, PemFile};
use tidelog_wire::address::Host;

use crate::error::{CliError, Result};
use crate::files;
use crate::output::{Output, table};
use crate::profiles::{self, Profiles};

/// The commands for profiles.
#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Writes a new profile for a cluster of `tidelog cluster init`, from the certificate of a client.
    Create(CreateProfile),
    /// Gives a name to an existing profile, such as D/client.toml of `tidelog up`.
    Add {
        /// Name of the profile.
        name: String,
        /// File of the profile. It is neither copied nor moved.
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Selects the profile for commands without --profile and `TIDELOG_PROFILE`.
    Use {
        /// Name of the profile.
        name: String,
    },
    /// Lists the profiles, and marks the selected one.
    List,
    /// Forgets the name of a profile. Deletes no file.
    Remove {
        /// Name of the profile.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateProfile {
    /// Name of the profile.
    name: String,
    /// The machines, in the order of their node ids. You may leave out the last machines.
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', required = true)]
    hosts: Vec<Host>,
    /// Certificate of the cluster's authority.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    ca: PathBuf,
    /// Certificate of the client, from `tidelog certs issue --client`.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    cert: PathBuf,
    /// Private key of that certificate.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    key: PathBuf,
}

pub(crate) fn run(command: ProfileCommand, output: &Output) -> Result<()> {
    let mut list = Profiles::load()?;
    let added =
        |name: &str| format!("added the profile `{name}`: select it with `tidelog profile use {name}`");
    let text = match command {
        ProfileCommand::Create(create) => {
            write(&mut list, &create)?;
            added(&create.name)
        }
        ProfileCommand::Add { name, file } => {
            Profile::load(&file)?;
            list.add(&name, &files::absolute(&file)?)?;
            added(&name)
        }
        ProfileCommand::Use { name } => {
            list.select(&name)?;
            list.warn_if_overridden();
            format!("selected the profile `{name}`")
        }
        ProfileCommand::Remove { name } => {
            format!("removed the profile `{name}`, and kept {}", list.remove(&name)?.display())
        }
        ProfileCommand::List => {
            let row = |(name, path): (&String, &PathBuf)| {
                let selected = if list.selected.as_ref() == Some(name) { "yes" } else { "no" };
                vec![name.clone(), selected.to_owned(), path.display().to_string()]
            };
            output
                .show(&table(&["profile", "selected", "file"], list.profiles.iter().map(row)), &json!(list));
            list.warn_if_overridden();
            return Ok(());
        }
    };

    list.save()?;
    output.show(&text, &json!(list));
    Ok(())
}

fn write(list: &mut Profiles, create: &CreateProfile) -> Result<()> {
    let name = &create.name;
    if list.profiles.contains_key(name) {
        return Err(CliError::ProfileName { name: name.clone(), why: "it exists".to_owned() });
    }

    let path = profiles::own_file(name)?;
    if list.profiles.values().any(|listed| *listed == path) {
        return Err(CliError::ForeignFile { path });
    }

    list.add(name, &path)?;
    let read = |path: &Path| Ok::<_, CliError>((files::absolute(path)?, files::read(path)?));
    let ca = read(&create.ca)?;
    let cert = read(&create.cert)?;
    let key = read(&create.key)?;
    let credentials = Credentials::parse(
        &PemFile { path: &ca.0, text: &ca.1 },
        &PemFile { path: &cert.0, text: &cert.1 },
        &PemFile { path: &key.0, text: &key.1 },
    )?;
    profiles::write_file(&path, credentials.cluster(), [ca.0, cert.0, key.0], create.hosts.iter())
}
