//! The check `linearizability` needs writers with the Rust client, but its history must have the times of one clock.
//!
//! So this writer only obeys commands, and the check takes the times. Commands and answers are lines of JSON, as for the
//! drivers of Kafka clients (`testing/system/drivers/serve.py`).
//!
//! | command | arguments | result |
//! |---|---|---|
//! | `read` | | the offset behind the last record, and its value. Null if the partition has none, or no node answers |
//! | `append` | end, key, value | the `outcome`, and its `offset` or the actual `end` |

use std::path::PathBuf;

use serde::Deserialize;
use serde_json::{Value, json};
use tidelog_client::{
    Appender, Client, ClientError, ClientOptions, ConsumerOptions, NewRecord, Offset, Profile, Start,
};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::error::{ChaosError, Result};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The profile of the cluster.
    profile: PathBuf,
    /// The channel. Its partition 0 has the counter.
    channel: String,
}

#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
enum Command {
    Read,
    Append { end: u64, key: String, value: String },
}

/// Answers until the standard input ends.
pub(crate) async fn serve(options: &Options) -> Result<()> {
    let client = Client::new(Profile::load(&options.profile)?, ClientOptions::default())?;
    let mut appender = client.appender(&options.channel, 0).await?;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();

    while let Some(line) = lines.next_line().await.map_err(ChaosError::Commands)? {
        let command = serde_json::from_str(&line).map_err(|error| ChaosError::Commands(error.into()))?;
        let result = match command {
            Command::Read => read_last(&client, &options.channel).await.unwrap_or_default(),
            Command::Append { end, key, value } => {
                append(&mut appender, Offset(end), NewRecord::keyed(key, value)).await
            }
        };
        println!("{}", json!({ "ok": result }));
    }
    Ok(())
}

async fn read_last(client: &Client, channel: &str) -> Result<Value, ClientError> {
    let mut consumer = client.consumer(channel, 0, Start::Latest, ConsumerOptions::default()).await?;
    let Some(last) = consumer.position().get().checked_sub(1) else { return Ok(Value::Null) };
    consumer.seek(Offset(last));

    let Some(record) = consumer.poll().await?.records.pop() else { return Ok(Value::Null) };
    let value = record.value.unwrap_or_default();
    Ok(json!([record.offset.plus(1).get(), String::from_utf8_lossy(&value)]))
}

async fn append(appender: &mut Appender, end: Offset, record: NewRecord) -> Value {
    match appender.append_if(end, [record]).await {
        Ok(appended) => json!({ "outcome": "stored", "offset": appended.base_offset.get() }),
        Err(ClientError::Conflict { end, .. }) => json!({ "outcome": "conflict", "end": end.get() }),
        Err(error) if error.may_have_committed() => json!({ "outcome": "unknown" }),
        Err(_) => json!({ "outcome": "failed" }),
    }
}
