//! `tidelog cluster config`: shows, sets and reverts the settings that are equal on all nodes.
//!
//! Not here: the trial of a change. The node that gets the request runs it.

use std::path::Path;

use clap::{Args, Subcommand};
use tidelog_client::{ClusterConfig, RevertedSetting, SettingOfNodes};
use tidelog_wire::ids::NodeId;

use crate::error::Result;
use crate::online::{self, Timeouts};
use crate::output::{Output, printable, table};
use crate::progress;

#[derive(Debug, Args)]
pub(crate) struct Config {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Shows each value, where it comes from, and the nodes that use it. It is the default.
    Show,
    /// Sets values for all nodes, without a restart. They override the configuration files of the nodes.
    ///
    /// All running nodes try the values first. If one cannot use them, nothing changes. Only
    /// the clients in `access.admins` may change cluster settings.
    Set {
        /// A key and its value, written as for the flag of tidelogd. For an address, an empty value switches
        /// the feature off.
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = key_and_value)]
        values: Vec<(String, String)>,
    },
    /// Removes these cluster settings, so that the configuration files of the nodes apply again. As with
    /// `set`, all running nodes try the values first.
    Unset {
        /// The keys.
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
    },
    /// Undoes the last change. As with `set`, all running nodes try the values first. A second revert undoes
    /// the first.
    Revert,
}

impl Config {
    pub(crate) const fn has_side_effects(&self) -> bool {
        !matches!(self.action, None | Some(Action::Show))
    }
}

fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) =
        text.split_once('=').ok_or("expected KEY=VALUE, such as archive.url=s3://BUCKET/FOLDER")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) async fn run(config: Config, profile: Option<&Path>, output: &Output) -> Result<()> {
    let reached = online::reach(profile, Timeouts::Work).await?;
    let patient = online::connect(profile, Timeouts::Trial)?;
    let trying = "the nodes try the settings";
    let config = match config.action.unwrap_or(Action::Show) {
        Action::Show => reached.admin().cluster_config().await?,
        Action::Set { values } => {
            progress::during(trying, patient.admin().change_cluster_config(values, Vec::new())).await?
        }
        Action::Unset { keys } => {
            progress::during(trying, patient.admin().change_cluster_config(Vec::new(), keys)).await?
        }
        Action::Revert => progress::during(trying, patient.admin().revert_cluster_config()).await?,
    };
    output.show_with_warning(&text(&config), serde_json::json!(config), warning(&config).as_deref());
    Ok(())
}

fn text(config: &ClusterConfig) -> String {
    let row = |SettingOfNodes { setting, nodes }: &SettingOfNodes| {
        let value = if setting.value.is_empty() { "-".to_owned() } else { printable(&setting.value) };
        vec![setting.key.clone(), value, setting.source.name().to_owned(), listed(nodes)]
    };
    let mut text = table(&["key", "value", "from", "nodes"], config.settings.iter().map(row));
    let undone = |RevertedSetting { key, value }: &RevertedSetting| match value {
        Some(value) => format!("set {key}={}", printable(value)),
        None => format!("unset {key}"),
    };
    let undone: Vec<String> = config.revert.iter().map(undone).collect();

    if !undone.is_empty() {
        text = format!("{text}\n`tidelog cluster config revert` would {}", undone.join(", and "));
    }
    text
}

fn warning(config: &ClusterConfig) -> Option<String> {
    let mut warnings = Vec::new();
    for unusable in &config.unusable {
        let reason = printable(&unusable.reason);
        warnings.push(format!("node {} cannot use `{}`: {reason}", unusable.node, unusable.section));
    }

    if !config.unanswered.is_empty() {
        let nodes = listed(&config.unanswered);
        warnings
            .push(format!("these nodes have not answered, and apply the settings when they return: {nodes}"));
    }
    if !config.current {
        warnings.push("no majority has confirmed these settings, so they may be old".to_owned());
    }
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

fn listed(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
