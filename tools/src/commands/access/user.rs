//! `tidelog user`: users who log in with a password.
//!
//! The command derives keys from the password and sends only these. The password is never an argument,
//! because other users of the machine can see the arguments of a process.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueHint};
use console::Term;
use serde_json::json;
use tidelog_client::Client;
use tidelog_messages::access::{Effect, Principal};
use tidelog_tls::scram;

use crate::confirm::{self, Consent, fact};
use crate::error::{CliError, Result};
use crate::files;
use crate::output::Output;

const PASSWORD_BYTES_MAX: usize = 1024;

/// The commands for users.
#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// Adds a user, or changes the password of an existing one.
    ///
    /// The nodes close connections with the old password. Asks for the password, unless a file has it. A new user has no permissions: see `tidelog acl`.
    Set {
        /// Name of the user: up to 128 visible ASCII characters except `*` and `,`.
        name: String,
        /// Reads the password from the first line of this file; `-` is standard input.
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        password_file: Option<PathBuf>,
    },
    /// Lists the users.
    List,
    /// Removes a user and the permissions of this user.
    ///
    /// The nodes close the user's connections.
    Remove {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(crate) async fn run(user: User, client: &Client, output: &Output) -> Result<()> {
    match user {
        User::Set { name, password_file } => {
            let password = match password_file {
                Some(path) => from_file(&path)?,
                None => from_terminal(&name)?,
            };
            let cluster = client.admin().salt_cluster().await?;
            client.admin().set_user(&name, scram::user_keys(cluster, &name, &password)).await?;
            output.show(&format!("set the password of user {name}"), &json!({ "user": name }));
        }
        User::List => {
            let users = client.admin().users().await?;
            output.show(&users.join("\n"), &json!({ "users": users }));
        }
        User::Remove { name, consent } => {
            // The removal of a missing user succeeds, so that the client can repeat it.
            if !client.admin().users().await?.contains(&name) {
                return Err(CliError::NoUser { name });
            }
            if consent.is_needed() {
                let user = Principal::User(name.clone());
                let acls = fact(client.admin().acls()).await;
                let rules = acls.map(|acls| {
                    acls.iter().filter(|acl| acl.principal == user && acl.effect == Effect::Allow).count()
                });
                let facts =
                    vec![("deletes", rules.map(|rules| format!("the password and {rules} permissions")))];
                confirm::ask(client, format!("Remove user {name}, and close its connections"), facts).await?;
            }

            client.admin().remove_user(&name).await?;
            output.show(&format!("removed user {name}"), &json!({ "user": name }));
        }
    }
    Ok(())
}

fn from_file(path: &Path) -> Result<String> {
    let text = if path == Path::new("-") {
        let mut text = String::new();
        let limit = u64::try_from(2 * PASSWORD_BYTES_MAX).unwrap_or(u64::MAX);
        io::stdin().take(limit).read_to_string(&mut text).map_err(|source| CliError::Runtime { source })?;
        text
    } else {
        files::read(path)?
    };
    // Editors and `echo` end a line with a newline.
    checked(text.lines().next().unwrap_or_default().to_owned())
}

/// Asks twice, because nobody sees a typing error.
fn from_terminal(name: &str) -> Result<String> {
    let terminal = Term::stderr();
    if !terminal.is_term() {
        return Err(CliError::Password { reason: "there is no terminal to ask for it" });
    }

    let ask = |prompt: &str| {
        terminal
            .write_str(prompt)
            .and_then(|()| terminal.read_secure_line())
            .map_err(|source| CliError::Runtime { source })
    };

    let password = checked(ask(&format!("password of {name}: "))?)?;
    if ask("the same again: ")? == password {
        Ok(password)
    } else {
        Err(CliError::Password { reason: "the two inputs differ" })
    }
}

fn checked(password: String) -> Result<String> {
    match password.len() {
        0 => Err(CliError::Password { reason: "it is empty" }),
        1..=PASSWORD_BYTES_MAX => Ok(password),
        _ => Err(CliError::Password { reason: "it has more than 1024 bytes" }),
    }
}
