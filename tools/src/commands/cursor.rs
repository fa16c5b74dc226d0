//! `tidelog cursor`: durable, named offsets of a partition.
//!
//! A cursor belongs to one generation of a channel. If the channel is deleted and created again, its
//! cursors are at the first offset of the new partition.

use clap::{Args, Subcommand};
use serde_json::json;
use tidelog_client::{Client, CursorInfo};
use tidelog_wire::ids::Offset;

use crate::confirm::{self, Consent, fact};
use crate::error::{CliError, Result};
use crate::output::{Output, or_dash, row, table};
use crate::values::channel_name;

/// The commands for cursors.
#[derive(Debug, Subcommand)]
pub(crate) enum Cursor {
    /// Sets a cursor. When the command returns, the cursor is on the disks of a majority.
    Set {
        #[command(flatten)]
        place: PartitionFlags,
        /// Name of the cursor.
        name: String,
        /// The offset, such as the next record to read.
        offset: u64,
    },
    /// Shows the offset of a cursor. Exits with 1 if the cursor does not exist.
    Get {
        #[command(flatten)]
        place: PartitionFlags,
        /// Name of the cursor.
        name: String,
    },
    /// Lists the cursors of a partition.
    List {
        #[command(flatten)]
        place: PartitionFlags,
    },
    /// Deletes a cursor. Succeeds also if the cursor does not exist.
    Delete {
        #[command(flatten)]
        place: PartitionFlags,
        /// Name of the cursor.
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The partition that has the cursors.
#[derive(Debug, Args)]
pub(crate) struct PartitionFlags {
    /// Name of the channel.
    #[arg(value_parser = channel_name)]
    channel: String,
    /// Partition of the channel.
    #[arg(long, value_name = "P", default_value_t = 0)]
    partition: u32,
}

pub(crate) async fn run(cursor: Cursor, client: &Client, output: &Output) -> Result<()> {
    let (Cursor::Set { place, .. }
    | Cursor::Get { place, .. }
    | Cursor::List { place }
    | Cursor::Delete { place, .. }) = &cursor;
    let log = client.log(&place.channel, place.partition).await?;

    match cursor {
        Cursor::Set { place, name, offset } => {
            client.set_cursor(&place.channel, log, &name, Offset(offset)).await?;
            place.show(&name, Some(Offset(offset)), output);
        }
        Cursor::Get { place, name } => match client.cursor(&place.channel, log, &name).await? {
            Some(offset) => place.show(&name, Some(offset), output),
            None => {
                return Err(CliError::NoCursor {
                    channel: place.channel.clone(),
                    partition: log.partition,
                    name,
                });
            }
        },
        Cursor::List { place } => {
            let cursors = client.cursors(&place.channel, log).await?;
            let rows = cursors.iter().map(|CursorInfo { name, offset }| row(&[name, offset]));
            let listed = |CursorInfo { name, offset }: &CursorInfo| json!({ "name": name, "offset": offset });
            let listed: Vec<_> = cursors.iter().map(listed).collect();
            let PartitionFlags { channel, partition } = place;
            let json = json!({ "channel": channel, "partition": partition, "cursors": listed });
            output.show(&table(&["cursor", "offset"], rows), &json);
        }
        Cursor::Delete { place, name, consent } => {
            if consent.is_needed() {
                let offset = fact(client.cursor(&place.channel, log, &name)).await;
                let channel =
                    format!("{}, generation {}, partition {}", place.channel, log.generation, log.partition);
                let facts = vec![("channel", Some(channel)), ("offset", offset.map(or_dash))];
                confirm::ask(client, format!("Delete cursor {name}"), facts).await?;
            }
            client.delete_cursor(&place.channel, log, &name).await?;
            place.show(&name, None, output);
        }
    }
    Ok(())
}

impl PartitionFlags {
    /// Prints where a cursor is now. `None` if it was deleted.
    fn show(&self, name: &str, offset: Option<Offset>, output: &Output) {
        let Self { channel, partition } = self;
        let place = match offset {
            Some(offset) => format!("is at offset {offset}"),
            None => "does not exist".to_owned(),
        };
        let json = json!({ "channel": channel, "partition": partition, "name": name, "offset": offset });
        output.show(&format!("channel {channel}, partition {partition}: cursor {name} {place}"), &json);
    }
}
