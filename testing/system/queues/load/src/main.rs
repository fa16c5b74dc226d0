//! The compiled clients of `cargo xtask queue-speed` and `cargo xtask queue-delays`.
//!
//! The only argument is a [`Load`] as JSON. The tests in the folder above start the servers, call this program,
//! and judge what it prints.

mod delays;
mod native;
mod nats;
mod rounds;

use std::path::PathBuf;
use std::process::ExitCode;

use async_nats::jetstream::stream::RetentionPolicy;
use bytes::Bytes;
use serde::Deserialize;

use crate::delays::Schedule;
use crate::rounds::Round;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// What the program does. A round prints its records per second.
#[derive(Deserialize)]
#[serde(tag = "load", rename_all = "kebab-case")]
enum Load {
    NatsFill { server: String, stream: String, retention: RetentionPolicy, records: u64 },
    NatsWork { server: String, stream: String, round: Round },
    NatsDelete { server: String, stream: String },
    Fill { profile: PathBuf, channel: String, records: u64 },
    Work { profile: PathBuf, channel: String, group: String, round: Round },
    Append { profile: PathBuf, channel: String, round: Round },
    FillDelayed { profile: PathBuf, channel: String, schedule: Schedule },
    WorkDelayed { profile: PathBuf, channel: String, group: String, workers: usize, fetch: u32 },
    Describe { profile: PathBuf, group: String },
}

#[tokio::main]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<()> {
    match serde_json::from_str(&std::env::args().nth(1).ok_or("the argument must be a load, as JSON")?)? {
        Load::NatsFill { server, stream, retention, records } => {
            nats::fill(&server, &stream, retention, records).await?;
        }
        Load::NatsWork { server, stream, round } => {
            println!("{}", nats::work(&server, &stream, round).await?)
        }
        Load::NatsDelete { server, stream } => nats::delete(&server, &stream).await?,
        Load::Fill { profile, channel, records } => native::fill(&profile, &channel, records).await?,
        Load::Work { profile, channel, group, round } => {
            println!("{}", native::work(&profile, &channel, &group, round).await?);
        }
        Load::Append { profile, channel, round } => {
            println!("{}", native::append(&profile, &channel, round).await?);
        }
        Load::FillDelayed { profile, channel, schedule } => {
            delays::fill(&profile, &channel, schedule).await?
        }
        Load::WorkDelayed { profile, channel, group, workers, fetch } => {
            delays::work(&profile, &channel, &group, workers, fetch).await?;
        }
        Load::Describe { profile, group } => {
            let queue = native::queue(&native::connect(&profile)?, &group).await?;
            println!("{}", serde_json::to_string(&queue)?);
        }
    }
    Ok(())
}

/// A value of so many bytes that begins with `number`.
fn numbered(number: u64, bytes: usize) -> Bytes {
    let mut value = Vec::with_capacity(bytes);
    value.extend(number.to_le_bytes());
    value.resize(bytes, b'x');
    value.into()
}

/// The number in a value of [`numbered`].
fn number_of(value: &[u8], bytes: usize) -> Result<u64> {
    let number = value.first_chunk().filter(|_| value.len() == bytes);
    Ok(u64::from_le_bytes(*number.ok_or_else(|| format!("a value has {} bytes, not {bytes}", value.len()))?))
}
