//! Asks the person at the terminal before a command deletes something. No other module asks for consent.
//!
//! A deletion asks if standard input and standard error are both terminals. Otherwise nobody could see or answer the
//! question: the command goes on, and sends no request for it. A fact that the cluster does not report in time is shown
//! as unknown, so a broken cluster neither prevents a deletion nor makes it look harmless.
//!
//! The answer may take hours. So the caller chooses what it deletes before it asks, such as the generation of a channel.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use clap::Args;
use tidelog_client::Client;

use crate::error::{CliError, Result};
use crate::online;
use crate::output::printable;

/// Longest wait for a fact of a question.
const FACT_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Consent {
    /// Does not ask for confirmation. Without a terminal, the command never asks.
    #[arg(long, short)]
    yes: bool,
}

pub(crate) struct Question {
    pub(crate) cluster: String,
    /// Such as `Delete channel orders`.
    pub(crate) action: String,
    /// What is at stake, by label. `None` is unknown.
    pub(crate) facts: Vec<(&'static str, Option<String>)>,
}

impl Consent {
    /// Whether the command must ask a [`Question`].
    pub(crate) fn is_needed(self) -> bool {
        !self.yes && io::stdin().is_terminal() && io::stderr().is_terminal()
    }
}

impl Question {
    /// Fails unless the answer is yes.
    pub(crate) fn ask(&self) -> Result<()> {
        let is_yes = matches!(answer(&self.text())?.to_lowercase().as_str(), "y" | "yes");
        if is_yes { Ok(()) } else { Err(CliError::NotConfirmed { sentence: "yes" }) }
    }

    fn text(&self) -> String {
        let line = |label: &str, fact: &str| format!("{:<9}{}\n", format!("{label}: "), printable(fact));
        let facts = self.facts.iter().map(|(label, fact)| line(label, fact.as_deref().unwrap_or("unknown")));
        let facts: String = facts.collect();
        format!("{}{facts}{}? [y/N] ", line("cluster", &self.cluster), printable(&self.action))
    }
}

/// Asks a [`Question`] about the cluster of `client`.
pub(crate) async fn ask(
    client: &Client,
    action: String,
    facts: Vec<(&'static str, Option<String>)>,
) -> Result<()> {
    Question { cluster: Box::pin(online::cluster_name(client)).await, action, facts }.ask()
}

/// The result of a request, or `None` if it fails or is slow.
pub(crate) fn fact<T, E>(request: impl Future<Output = Result<T, E>>) -> impl Future<Output = Option<T>> {
    let request = Box::pin(request);
    async { tokio::time::timeout(FACT_WITHIN, request).await.ok()?.ok() }
}

/// Shows a `loss`, and fails unless the person types `sentence`. Also fails without a terminal.
pub(crate) fn demand(loss: &str, sentence: &'static str) -> Result<()> {
    let is_typed =
        io::stdin().is_terminal() && answer(&format!("{loss}\ntype `{sentence}` to continue: "))? == sentence;
    if is_typed { Ok(()) } else { Err(CliError::NotConfirmed { sentence }) }
}

/// Blocks the thread of the command. The connections of the client run on other threads.
fn answer(prompt: &str) -> Result<String> {
    let mut typed = String::new();
    let read = io::stderr().write_all(prompt.as_bytes()).and_then(|()| io::stdin().read_line(&mut typed));
    read.map_err(|source| CliError::Runtime { source })?;
    Ok(typed.trim().to_owned())
}
