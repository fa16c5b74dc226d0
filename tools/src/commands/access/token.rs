//! `tidelog token`: the tokens of an OIDC provider.
//!
//! A node checks the token as it does for a login, with its own settings, keys and clock. The token is never an argument,
//! because other users of the machine can see the arguments of a process.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueHint};
use serde_json::json;
use tidelog_client::Client;
use tidelog_messages::protocol::TokenLogin;
use tidelog_wire::ids::NodeId;

use crate::error::{CliError, Result};
use crate::files;
use crate::output::{Output, printable};
use crate::times::rough_duration;

/// More than any node accepts.
const INPUT_BYTES_MAX: u64 = 50 << 10;

/// The commands for tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Shows the user and the roles of a token, or why a node refuses it.
    Check {
        /// The file with the token; `-` is standard input.
        #[arg(default_value = "-", value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Asks this node instead of any one.
        #[arg(long, value_name = "ID")]
        node: Option<u64>,
    },
}

pub(crate) async fn run(Token::Check { file, node }: Token, client: &Client, output: &Output) -> Result<()> {
    let text = read(&file)?;
    let token = text.trim().trim_start_matches("Bearer ");
    let TokenLogin { user, roles, valid_ms } = client.admin().check_token(node.map(NodeId), token).await??;
    let mut lines =
        vec![format!("the token logs in as user:{user}, and expires in {}", rough_duration(valid_ms / 1000))];
    lines.extend(roles.iter().map(|role| format!("role:{}", printable(role))));
    output.show(&lines.join("\n"), &json!({ "user": user, "roles": roles, "valid_ms": valid_ms }));
    Ok(())
}

fn read(file: &Path) -> Result<String> {
    if file != Path::new("-") {
        // The usual error would print the path, which may be a token in the wrong place.
        return files::read(file).map_err(|_| CliError::TokenFile);
    }
    io::read_to_string(io::stdin().take(INPUT_BYTES_MAX)).map_err(|_| CliError::TokenFile)
}
