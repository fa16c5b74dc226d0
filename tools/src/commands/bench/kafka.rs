//! `tidelog bench kafka`: measures writes, reads and end-to-end latency of any Kafka brokers, and
//! compares clusters.
//!
//! 1. It connects to each broker of each cluster, so that a wrong address or password costs no time.
//!    `tidelog_kafka_client` has the connections, with TLS and SASL.
//! 2. It runs each load on each cluster, in several rounds. The clusters follow each other directly, and
//!    every second round reverses their order. So a change of the machine affects all of them.
//! 3. Each round has a new topic, see `topic`. It counts only if the brokers have exactly the acknowledged
//!    records, see `round`. The topic is deleted after each round, also after a failure or a signal.
//! 4. It prints the figures, see `report`, and draws them, see `chart`.

mod arguments;
mod chart;
mod consumer;
mod fault;
mod figures;
mod idle;
mod paced;
mod producer;
mod report;
mod round;
mod schedule;
mod template;
#[cfg(test)]
mod tests;
mod topic;

use std::path::Path;

use clap::error::ErrorKind;
use futures_util::FutureExt as _;
use tidelog_kafka_client::{Properties, Security};

use super::picture;
use crate::error::{CliError, Result};
use crate::files;
use crate::local::{JAVA_TIMEOUTS, PARTITIONER, TIMEOUTS};
use crate::output::{Output, warn};
use crate::progress::{self, interrupted_or};
pub(crate) use arguments::Kafka;
use report::Measurements;
use round::Round;
use topic::{Cluster, Topic};

/// Fails if a round has failed, or if a topic may remain.
pub(crate) fn run(asked: &Kafka, output: &Output) -> Result<()> {
    if let Some(problem) = asked.wrong_name() {
        clap::Error::raw(ErrorKind::ValueValidation, format!("{problem}\n")).exit();
    }
    if let Some(path) = &asked.svg {
        picture::check(path, "kafka")?;
    }
    // Threads that wake each other would take processor time from brokers on the same machine.
    tokio::task::block_in_place(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| CliError::Runtime { source })?;
        let done = runtime.block_on(compare(asked, output).boxed_local());
        // The lookup of a host name cannot be interrupted.
        runtime.shutdown_background();
        done
    })
}

/// Prints the rounds that have ended, whatever ends the benchmark.
async fn compare(asked: &Kafka, output: &Output) -> Result<()> {
    let clusters = Box::pin(reach(asked)).await?;
    let mut rounds = Vec::new();
    let mut current = None;
    let mut done = interrupted_or(Box::pin(run_rounds(asked, &clusters, &mut rounds, &mut current))).await;
    if let (Err(CliError::Interrupted), Some(topic)) = (&done, &current) {
        let deleting = progress::during("deleting the topic", Box::pin(topic.delete()));
        done = match interrupted_or(deleting).await {
            Ok(()) => Err(CliError::Interrupted),
            Err(CliError::Interrupted) => Err(topic.remains("a second signal".to_owned())),
            Err(error) => Err(error),
        };
    }

    if rounds.is_empty() {
        return done;
    }

    let measured = Measurements::new(asked, &rounds);
    output.print(&measured);
    let draw = |path| picture::write(path, "kafka", chart::svg(&measured.title, &measured.loads));
    let drawn = asked.svg.as_deref().map_or(Ok(()), draw);
    done.and(report::verdict(&rounds)).and(drawn)
}

/// Reads the file of `--command-config`, and the files that it names.
fn security(path: &Path) -> Result<Security> {
    let mut properties = Properties::parse(&files::read(path)?, Path::new(""));
    let security = Security::of(&mut properties)
        .map_err(|problem| CliError::ClientProperties { path: path.to_owned(), problem })?;
    // As in Kafka's tools, the command line has the servers.
    properties.remove("bootstrap.servers");

    // Our own files have these keys. The benchmark names its partitions, and has its own timeouts.
    for line in [PARTITIONER, TIMEOUTS, JAVA_TIMEOUTS].concat().lines() {
        if let Some((key, _)) = line.split_once('=') {
            properties.remove(key);
        }
    }

    let ignored = properties.remaining();
    if !ignored.is_empty() {
        warn(&format!("{}: the benchmark ignores {}", path.display(), ignored.join(", ")));
    }
    Ok(security)
}

async fn reach(asked: &Kafka) -> Result<Vec<Cluster>> {
    let mut clusters = Vec::new();
    for servers in &asked.servers {
        let security = asked.properties(&servers.name).map(security).transpose()?.unwrap_or_default();
        match Cluster::reach(servers, security, asked).await {
            Ok(cluster) => clusters.push(cluster),
            Err(fault) => {
                let cluster = servers.name.clone();
                let cause = fault.to_string();
                return Err(CliError::BrokersUnusable { cluster, cause });
            }
        }
    }
    Ok(clusters)
}

/// Adds each round to `rounds`. If the caller drops the future, it must delete the topic in `current`.
///
/// # Errors
/// A topic may remain. Further rounds could fill the disks of its cluster, so none follows.
async fn run_rounds<'a>(
    asked: &Kafka,
    clusters: &'a [Cluster],
    rounds: &mut Vec<Round>,
    current: &mut Option<Topic<'a>>,
) -> Result<()> {
    let bar = progress::steps(usize::from(asked.rounds) * asked.loads.len() * clusters.len(), "rounds");
    bar.tick();
    let mut order: Vec<&'a Cluster> = clusters.iter().collect();
    for number in 1..=asked.rounds {
        for &load in &asked.loads {
            for &cluster in &order {
                let topic = &*current.insert(Topic::new(cluster, load));
                let result = Box::pin(round::measure(topic, asked)).await;
                let round = Round { number, load, cluster: cluster.name.clone(), result };
                if let Some(failure) = round.failure() {
                    bar.suspend(|| warn(&failure));
                }
                rounds.push(round);
                Box::pin(topic.delete()).await?;
                bar.inc(1);
            }
        }
        order.reverse();
    }

    bar.finish_and_clear();
    Ok(())
}
