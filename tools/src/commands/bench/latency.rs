//! `tidelog bench latency`: measures the latency from a producer to a following consumer, and to the
//! acknowledgement, at a fixed rate.
//!
//! 1. It starts a cluster in a folder of its own, or uses the cluster that --profile names, and
//!    creates one channel.
//! 2. It sends records by a fixed schedule while consumers follow the channel, see `traffic`.
//! 3. Each latency starts when its record was due, see `schedule`. So a stall cannot hide.
//! 4. It prints the percentiles, see `report`, and draws them, see `plot`.
//!
//! Not here: the highest rate, and the hardware baseline. See `bench append`.

mod arguments;
mod plot;
mod report;
mod schedule;
#[cfg(test)]
mod tests;
mod traffic;

use std::path::Path;

use tidelog_client::{Client, NewChannel};

use super::picture;
use crate::commands::demo::on_own_cluster;
use crate::error::Result;
use crate::local::Shape;
use crate::online::{self, Timeouts};
use crate::output::{Output, warn};
use crate::progress::interrupted_or;
pub(crate) use arguments::Latency;
use report::Measurements;

/// Measures the cluster of `profile`, or else a new one. Fails if a record is missing.
pub(crate) async fn run(asked: Latency, profile: Option<&Path>, output: &Output) -> Result<()> {
    if let Some(path) = &asked.svg {
        picture::check(path, "latency")?;
    }

    let name = format!("bench-{}-latency", std::process::id());
    let channel = NewChannel { name, partitions: asked.partitions, replicas: None, segment_bytes: None };
    match profile {
        Some(profile) => Box::pin(on_named(&asked, channel, profile, output)).await,
        None => Box::pin(on_new(&asked, channel, output)).await,
    }
}

/// Measures a new cluster with the default configuration, and stops it.
async fn on_new(asked: &Latency, channel: NewChannel, output: &Output) -> Result<()> {
    let dir = asked.cluster.folder()?;
    let keep = asked.cluster.keep;
    let mut drawn: Result<()> = Ok(());
    let measuring = async {
        let shape = Shape { nodes: Some(asked.nodes), ..Shape::default() };
        let profile = asked.cluster.start(&dir, shape).await?.profile();
        let client = online::connect(Some(&profile), Timeouts::Work)?;
        client.admin().create_channel(channel.clone()).await?;
        let measured = Box::pin(measure(asked, &client, &profile, &channel.name)).await?;
        drawn = draw(asked, &measured);
        Ok(measured)
    };
    let done = on_own_cluster(&dir, keep, output, Box::pin(measuring), Some(Measurements::verdict)).await;
    done.and(drawn)
}

/// Measures the cluster of `profile`. Deletes the channel, also after a failure or an interruption.
async fn on_named(asked: &Latency, channel: NewChannel, profile: &Path, output: &Output) -> Result<()> {
    let client = online::reach(Some(profile), Timeouts::Work).await?;
    let name = channel.name.clone();
    let (generation, _) = client.admin().create_channel(channel).await?;
    let measured = interrupted_or(Box::pin(measure(asked, &client, profile, &name))).await;
    let is_evidence = measured.as_ref().is_ok_and(|measured| measured.run.received.unexpected > 0);
    let done = measured.and_then(|measured| {
        output.print(&measured);
        measured.verdict().and(draw(asked, &measured))
    });

    if is_evidence {
        warn(&format!("the channel `{name}` remains as evidence"));
    } else if let Err(error) = client.admin().delete_channel(&name, Some(generation)).await {
        warn(&format!("the channel may remain, so run `tidelog channel delete {name}`: {error}"));
    }
    done
}

async fn measure(asked: &Latency, client: &Client, profile: &Path, channel: &str) -> Result<Measurements> {
    let info = client.channel(channel).await?;
    let replicas = info.partitions.first().map_or(0, |partition| partition.replicas.len());
    // The consumers have their own connections, as another program would.
    let reader = online::connect(Some(profile), Timeouts::Work)?;
    let run = Box::pin(traffic::run(asked, client, &reader, channel)).await?;
    Ok(Measurements::new(asked, replicas, run))
}

/// Writes the picture, if --svg asks for it.
fn draw(asked: &Latency, measured: &Measurements) -> Result<()> {
    let Some(path) = &asked.svg else { return Ok(()) };
    picture::write(path, "latency", plot::svg(&measured.title, &measured.run))
}
