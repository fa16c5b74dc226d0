//! `tidelog group`: consumer groups of Kafka clients, and share groups.
//!
//! The members and the committed offsets come from the coordinator of the group. A node computes the lag, by
//! the same rules as for the metrics and the console.
//!
//! A name means a consumer group if there is one, and else a share group. `queues`, `dead_letters` and `work` are about share
//! groups only.

mod dead_letters;
mod delete;
mod describe;
mod list;
mod queues;
mod reset;
pub(crate) mod work;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use tidelog_client::{Client, Start};
use tidelog_wire::ids::Generation;

use crate::confirm::Consent;
use crate::error::Result;
use crate::output::{Output, or_unknown};
use crate::times::rough_duration;
use crate::values::{channel_name, start};

/// Number of partitions whose leaders are asked at the same time.
const ASKED_AT_ONCE: usize = 64;

/// The commands for consumer groups and share groups.
#[derive(Debug, Subcommand)]
pub(crate) enum Group {
    /// Lists all consumer groups with their lag: unread records, and the age of the oldest one. Then lists the
    /// share groups with the record counts of their queues.
    List,
    /// Shows the members of a consumer group, and for each partition how many records it is behind.
    ///
    /// For a share group, shows its settings, and for each queue its unfinished, accepted, dead and removed records.
    Describe {
        /// Name of the consumer group or share group.
        name: String,
    },
    /// Moves a consumer group or share group to other offsets. Without --apply, only shows the new offsets.
    ///
    /// The group must have no members, because they would commit their own offsets again. A share group
    /// must have no locked or dead records either. It forgets its retries and delivery counts.
    Reset(Reset),
    /// Deletes a consumer group or share group, or all unused consumer groups. It deletes their offsets or
    /// queues too. A group with members is not deleted.
    Delete {
        /// Name of the consumer group or share group.
        #[arg(required_unless_present = "empty", conflicts_with_all = ["empty", "prefix", "apply"])]
        name: Option<String>,
        /// Selects all consumer groups without members. Without --apply, only shows them.
        #[arg(long)]
        empty: bool,
        /// With --empty: only those whose names begin with this text.
        #[arg(long, value_name = "P")]
        prefix: Option<String>,
        /// With --empty: deletes them.
        #[arg(long)]
        apply: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Changes the settings of a share group.
    ///
    /// Creates a missing share group as `tidelog work` does, with the channel dlq.GROUP for its dead letters.
    Configure(queues::Configure),
    /// Lists the dead letters of a share group, each with its reason, exit code and error output.
    DeadLetters(dead_letters::List),
    /// Puts the records of a share group's dead letters back into their queues: all, or the selected ones.
    ///
    /// A retried record leaves the list of dead letters, so a second run does not retry it again. Exits with
    /// 1 if a record is gone, or if a queue has no leader or is full.
    Retry(dead_letters::Selection),
    /// Discards dead letters of a share group. Nobody can retry them afterwards.
    ///
    /// The dead-letter channel stays as it is.
    Discard(dead_letters::Discard),
}

#[derive(Debug, Args)]
pub(crate) struct Reset {
    /// Name of the consumer group or share group.
    name: String,
    /// Where the group continues: `earliest`, `latest`, an offset, or a time, as for `consume --from`.
    /// An offset outside of a partition is replaced by the nearest one inside.
    #[arg(long, value_name = "WHERE", value_parser = start)]
    to: Start,
    /// Resets only this channel. Default: all partitions that the group has read.
    #[arg(long, value_name = "CHANNEL", value_parser = channel_name)]
    channel: Option<String>,
    /// Resets only this partition.
    #[arg(long, value_name = "P", requires = "channel")]
    partition: Option<u32>,
    /// Sets the offsets.
    #[arg(long)]
    pub(crate) apply: bool,
}

pub(crate) async fn run(group: Group, client: &Client, output: &Output) -> Result<()> {
    match group {
        Group::List => list::list(client, output).await,
        Group::Describe { name } => describe::describe(client, name, output).await,
        Group::Configure(configure) => Box::pin(queues::configure(client, configure, output)).await,
        Group::DeadLetters(list) => Box::pin(dead_letters::list(client, list, output)).await,
        Group::Retry(selection) => Box::pin(dead_letters::retry(client, selection, output)).await,
        Group::Discard(discard) => Box::pin(dead_letters::discard(client, discard, output)).await,
        Group::Reset(reset) => reset::reset(client, reset, output).await,
        Group::Delete { name: Some(name), consent, .. } => {
            Box::pin(delete::one(client, name, consent, output)).await
        }
        Group::Delete { name: None, prefix, apply, consent, .. } => {
            delete::empty(client, &prefix.unwrap_or_default(), apply, consent, output).await
        }
    }
}

/// The lag in seconds as text.
fn behind(seconds: Option<u64>) -> String {
    or_unknown(seconds.map(rough_duration))
}

pub(super) async fn channel_names(client: &Client) -> Result<BTreeMap<Generation, String>> {
    let channels = client.metadata(None).await?.channels;
    Ok(channels.into_iter().map(|channel| (channel.generation, channel.name)).collect())
}
