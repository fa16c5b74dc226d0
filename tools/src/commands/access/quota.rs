//! `tidelog quota`: how many bytes per second clients may write and read.

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};
use tidelog_client::Client;
use tidelog_messages::quotas::{Direction, Entity, QuotaChange, RateChange, Rates};

use crate::error::{CliError, Result};
use crate::output::{Output, or_dash, printable, table};
use crate::values::size;

/// The commands for quotas.
#[derive(Debug, Subcommand)]
pub(crate) enum Quota {
    /// Lists all quotas.
    List,
    /// Sets the limit for writing, for reading, or both. A limit that you do not give stays as it is.
    #[command(group(ArgGroup::new("rates").args(["produce", "consume"]).required(true).multiple(true)))]
    Set {
        #[command(flatten)]
        whose: EntityFlags,
        /// Bytes per second that each node accepts, such as 65536 or 10MiB.
        #[arg(long, value_name = "BYTES", value_parser = size)]
        produce: Option<u64>,
        /// Bytes per second that each node serves.
        #[arg(long, value_name = "BYTES", value_parser = size)]
        consume: Option<u64>,
    },
    /// Removes a quota, or one of its rates.
    Remove {
        #[command(flatten)]
        whose: EntityFlags,
        /// Removes only the rate for writing.
        #[arg(long, conflicts_with = "consume")]
        produce: bool,
        /// Removes only the rate for reading.
        #[arg(long)]
        consume: bool,
    },
}

/// The entity of a quota on the command line.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct EntityFlags {
    /// The name of a user or of a certificate. `ANONYMOUS` is for clients that do not log in, and `*` is the default
    /// for each user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The `client.id` of Kafka clients. `*` is the default for each client id.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
}

impl EntityFlags {
    fn entity(&self) -> Entity {
        Entity::of_texts(self.user.as_deref(), self.client_id.as_deref())
    }
}

pub(crate) async fn run(command: Quota, client: &Client, output: &Output) -> Result<()> {
    // Before a change, so that no error after it can say that nothing was done.
    let quotas = client.admin().quotas().await?;
    let change = match command {
        Quota::List => {
            let all: Vec<Value> = quotas.iter().map(json).collect();
            output.show(&text(&quotas), &json!({ "quotas": all }));
            return Ok(());
        }
        Quota::Set { whose, produce, consume } => {
            QuotaChange::set(whose.entity(), Rates { produce, consume })
        }
        Quota::Remove { whose, produce, consume } => {
            let unless = |is_kept| if is_kept { RateChange::Keep } else { RateChange::Remove };
            QuotaChange { entity: whose.entity(), produce: unless(consume), consume: unless(produce) }
        }
    };

    let before = quotas.iter().find(|(known, _)| *known == change.entity).map(|(_, rates)| *rates);
    let after = (change.entity.clone(), change.applied_to(before.unwrap_or_default()));
    // The removal of a missing quota succeeds, so that the client can repeat it.
    if before.is_none() && after.1.is_empty() {
        return Err(CliError::NoQuota { entity: printable(&change.entity.to_string()) });
    }

    client.admin().change_quota(change).await?;
    output.show(&text(std::slice::from_ref(&after)), &json(&after));
    Ok(())
}

fn text(quotas: &[(Entity, Rates)]) -> String {
    let cells = |(entity, rates): &(Entity, Rates)| {
        [entity.texts().map(or_dash), Direction::ALL.map(|direction| or_dash(rates.of(direction)))].concat()
    };
    table(&["user", "client id", "produce bytes/s", "consume bytes/s"], quotas.iter().map(cells))
}

fn json((entity, Rates { produce, consume }): &(Entity, Rates)) -> Value {
    let [user, client_id] = entity.texts();
    json!({ "user": user, "client_id": client_id, "producer_byte_rate": produce, "consumer_byte_rate": consume })
}
