//! `tidelog health`: prints the verdict that a node computes, and exits with the code of its level.
//!
//! The command line changes no verdict. If no node gives a verdict, the health is unknown, which is never
//! a success. `status` and `cluster status` begin with the same verdict: see [`beside`].
//!
//! Not here: the rules of the verdict (`docs/operations/health.md`).

mod restart;
pub(crate) mod text;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueHint};
use serde::{Serialize, Serializer};
use serde_json::json;
use tidelog_client::{Client, ClientError, ErrorCode, Health, Level};
use tokio::time::Instant;

use crate::doctor::own_node;
use crate::error::{CliError, Result};
use crate::online::{self, Timeouts};
use crate::output::{Answer, Output, printable};
use crate::progress;

/// Time between two verdicts while the command waits.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long nodes may still show a loss after its acknowledgement.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct HealthFlags {
    /// Acknowledges the data loss with this number, so that the health verdict no longer shows it. This
    /// restores no record.
    #[arg(long, value_name = "N")]
    pub(crate) acknowledge: Option<u64>,
    /// Waits up to this long for the cluster to become healthy, then prints the last verdict.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(0..=86_400))]
    wait: Option<u64>,
    /// Succeeds if it is safe to restart a node, even while a disk fills slowly or the archive is behind.
    #[arg(long)]
    for_restart: bool,
    /// Connects with the certificate of the node that has this configuration file. Without a profile, the
    /// default is TIDELOG_CONFIG or /etc/tidelog/config.toml.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "acknowledge")]
    pub(crate) config: Option<PathBuf>,
}

/// The verdict of a node, or why there is none.
#[derive(Debug)]
pub(crate) enum Verdict {
    Known(Box<Health>),
    /// The client has no permission to see the cluster.
    Denied(String),
    Unknown(String),
}

impl Verdict {
    async fn of(client: &Client) -> Self {
        match client.admin().health().await {
            Ok(health) => Self::Known(Box::new(health)),
            Err(ClientError::Refused { reply, .. }) if reply.code == ErrorCode::Unauthorized => {
                Self::Denied(reply.message)
            }
            Err(error) => Self::Unknown(error.to_string()),
        }
    }

    fn health(&self) -> Result<&Health, &str> {
        match self {
            Self::Known(health) => Ok(health),
            Self::Denied(why) | Self::Unknown(why) => Err(why),
        }
    }

    /// The first lines of a command that shows more.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::Known(health) => text::summary(health),
            Self::Denied(_) => "health: unknown, because this client has no permission to see the cluster\n\
                                an administrator gives it with `tidelog acl add client:NAME describe cluster`"
                .to_owned(),
            Self::Unknown(why) => format!("health: unknown\n{}", text::field("cause", why)),
        }
    }

    /// The result of a command that shows more: it fails unless everything is known to be served.
    pub(crate) fn check_served(&self) -> Result<()> {
        match self.health() {
            Ok(health) if health.has_unavailable() => {
                Err(CliError::NotServed { why: "something is unavailable" })
            }
            Ok(health) if health.groups.iter().all(|group| group.state.is_served()) => Ok(()),
            Ok(_) | Err(_) => {
                Err(CliError::NotServed { why: "it is unknown whether everything is available" })
            }
        }
    }
}

/// An unknown verdict has a `level` too, so that a script needs one test only.
impl Serialize for Verdict {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.health() {
            Ok(health) => health.serialize(serializer),
            Err(why) => json!({ "level": "unknown", "error": why }).serialize(serializer),
        }
    }
}

#[derive(Serialize)]
struct VerdictOutput<'a> {
    #[serde(flatten)]
    verdict: &'a Verdict,
    #[serde(skip_serializing_if = "Option::is_none")]
    acknowledged: Option<u64>,
}

impl Answer for VerdictOutput<'_> {
    fn text(&self) -> String {
        let acknowledged = self.acknowledged.map(|loss| format!("acknowledged loss {loss}\n\n"));
        let verdict = self.verdict.health().map_or_else(|_| self.verdict.summary(), text::verdict);
        format!("{}{verdict}", acknowledged.unwrap_or_default())
    }
}

pub(crate) async fn run(flags: HealthFlags, profile: Option<&Path>, output: &Output) -> Result<()> {
    let HealthFlags { acknowledge, wait, for_restart, config } = flags;
    let is_good: fn(&Health) -> bool = if for_restart { restart::is_safe } else { is_healthy };
    if let Some(loss) = acknowledge {
        online::reach(profile, Timeouts::Work).await?.admin().acknowledge_loss(loss).await?;
    }

    let config = if config.is_some() { config } else { own_node::default_config(profile)? };
    let client = match config {
        Some(config) => online::client_of(own_node::profile(config)?, Timeouts::Look),
        None => online::connect(profile, Timeouts::Look),
    };
    let verdict = match client {
        Ok(client) => {
            let wait = Duration::from_secs(wait.unwrap_or(0));
            progress::during("asking for the verdict", awaited(&client, acknowledge, wait, is_good)).await
        }
        Err(CliError::Client(error)) => Verdict::Unknown(error.to_string()),
        Err(error) => return Err(error),
    };

    output.print(&VerdictOutput { verdict: &verdict, acknowledged: acknowledge });
    match verdict.health() {
        Ok(health) if is_good(health) => Ok(()),
        Ok(health) => Err(CliError::NotHealthy { level: health.level }),
        Err(why) => Err(CliError::HealthUnknown { why: printable(why) }),
    }
}

fn is_healthy(health: &Health) -> bool {
    health.level == Level::Healthy
}

/// The first good verdict within `wait`, or else the last one. A verdict from before the acknowledgement
/// of a loss does not count.
async fn awaited(
    client: &Client,
    acknowledged: Option<u64>,
    wait: Duration,
    is_good: fn(&Health) -> bool,
) -> Verdict {
    let started = Instant::now();
    loop {
        let verdict = Verdict::of(client).await;
        let timeout = match &verdict {
            Verdict::Known(health) if is_good(health) => return verdict,
            Verdict::Denied(_) => return verdict,
            Verdict::Known(health)
                if acknowledged.is_some() && health.findings.iter().any(|one| one.loss == acknowledged) =>
            {
                wait.max(ACKNOWLEDGED_WITHIN)
            }
            Verdict::Known(_) | Verdict::Unknown(_) => wait,
        };

        if started.elapsed() >= timeout {
            return verdict;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Gets the verdict while `work` collects the rest of a status, so that their timeouts do not add up.
///
/// # Errors
/// The error of `work`. The verdict has then been printed alone.
pub(crate) async fn beside<T>(
    client: &Client,
    output: &Output,
    work: impl Future<Output = Result<T>>,
) -> Result<(Verdict, T)> {
    let client = client.clone();
    let asked = tokio::spawn(async move { Verdict::of(&client).await });
    let worked = Box::pin(work).await;
    let verdict = match &worked {
        Err(stopped @ CliError::ClusterStopped { .. }) => Verdict::Unknown(stopped.to_string()),
        Ok(_) | Err(_) => asked.await.unwrap_or_else(|error| Verdict::Unknown(error.to_string())),
    };
    if let Err(error) = &worked {
        output.show(&verdict.summary(), &json!({ "health": verdict, "error": error.to_string() }));
    }
    Ok((verdict, worked?))
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{GroupHealth, GroupState, LossBudget};
    use tidelog_wire::ids::{GroupId, NodeId, TimestampMs};

    use super::*;

    fn degraded_with(state: GroupState) -> Verdict {
        let group =
            GroupHealth { group: GroupId(1), state, leader: None, voters: Vec::new(), in_sync: Vec::new() };
        Verdict::Known(Box::new(Health {
            level: Level::Degraded,
            node: NodeId(0),
            time: TimestampMs(0),
            current: true,
            loss_budget: LossBudget { before_unavailable: None, before_loss: None, zones: None },
            findings: Vec::new(),
            nodes: Vec::new(),
            groups: vec![group],
        }))
    }

    /// Regression: `status` exited with 0 although no node had reported that it serves a raft group.
    #[test]
    fn a_raft_group_whose_state_is_unknown_does_not_count_as_served() {
        assert!(degraded_with(GroupState::UnderReplicated).check_served().is_ok());

        let unknown = degraded_with(GroupState::Unknown).check_served();
        assert!(matches!(unknown, Err(CliError::NotServed { .. })), "{unknown:?}");
    }
}
