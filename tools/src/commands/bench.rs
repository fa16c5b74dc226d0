//! `tidelog bench`: measures clusters.
//!
//! Each benchmark starts a cluster in a folder of its own, stops it again, and prints what it
//! measured in this run. It fails only if a record is missing or duplicated. `bench kafka` is the
//! exception: it measures brokers that already run, also those of other projects.
//!
//! Not here: the benchmarks in `benches/`. They link the engine and other stores into their own
//! process, and need a checkout. These commands measure a release on the operator's machine.

mod append;
mod channels;
mod failover;
mod kafka;
mod latency;
mod picture;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueHint};

use crate::commands::local::server_program;
use crate::error::{CliError, Result};
use crate::files;
use crate::local::{self, Layout, Shape};
use crate::output::Output;
use crate::values::Server;

/// The benchmarks.
#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Measures latency and throughput of acknowledged appends, and compares them with the hardware
    /// baseline.
    ///
    /// Uses a new cluster, or the one that --profile names. The baseline is measured in the same
    /// run: a write with fdatasync of the same bytes on the same file system, and echoes of 1 KiB
    /// from client to node and from node to node. For the cluster of a profile, --dir must name a
    /// directory on the disk of the nodes; without it there is no baseline for the disk.
    ///
    /// Targets for 1 KiB and one client: with three nodes, p50 is at most 1.4 times the sum of all
    /// three baselines. With one node, p50 is at most 1.25 times the sum of sync and client echo.
    Append(append::Append),
    /// Measures many channels: how fast they are created, the memory of the nodes, and their CPU
    /// use while idle.
    Channels(channels::Channels),
    /// Measures the time from SIGKILL of a leader to the next acknowledged write.
    ///
    /// Uses a new cluster of three nodes under load. Each round kills the leader of the measured
    /// channel and starts the node again. Then the benchmark transfers leadership gracefully a few
    /// times, and at the end it reads all acknowledged records. Exits with 1 if a record is lost,
    /// duplicated, changed or out of order.
    Failover(failover::Failover),
    /// Measures writes, reads and end-to-end latency of any Kafka brokers, and compares clusters.
    ///
    /// Needs no profile. For TLS and SASL, use --command-config. Idempotent producers send records of 1 KiB
    /// with acks=all. Each round has a new topic, which the command deletes again. A round fails after
    /// an error, after a leader change, or if the end offsets differ from the acknowledged records. It
    /// then has no figures, and the command exits with 1.
    ///
    /// Loads: `single` has one producer with one record in flight, and `services` has 64 of them. `keyed`
    /// writes batches of one record to 200 partitions, `spread` batches of 15 records to 100 partitions,
    /// and `large` batches of 960 records to 4 partitions.
    ///
    /// Only with --loads: `replay-single`, `replay-spread` and `replay-large` read batches of 1, 15 and 960
    /// records. `latency`, `fan-out` and `lagging` write at a fixed rate, and measure the time from when a
    /// record was due until a consumer has it. `fan-out` has 100 consumers. In `lagging`, further consumers
    /// read old records.
    Kafka(kafka::Kafka),
    /// Measures the latency from a producer to a consumer, and to the acknowledgement, at a fixed rate.
    ///
    /// Uses a new cluster, or the one that --profile names. Each latency starts when its record was
    /// due, so a stall shows in all records that were due during it. The report says whether the rate
    /// was held, and has only percentiles with at least 10 records above them. Exits with 1 if a record
    /// was never acknowledged or never received.
    Latency(latency::Latency),
}

/// Where a benchmark writes its files, and how it starts its cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterFlags {
    /// Directory on the disk to measure. The benchmark creates a directory in it and removes it at
    /// the end. Default: the temporary directory.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,
    /// Keeps the cluster's directory.
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    server: Server,
}

impl ClusterFlags {
    /// The folder of this run. It does not exist yet.
    ///
    /// # Errors
    /// [`CliError::InMemory`] if the folder would be in memory, where a sync costs nothing.
    fn folder(&self) -> Result<PathBuf> {
        let dir = files::absolute(&self.dir.clone().unwrap_or_else(std::env::temp_dir))?;
        if files::is_in_memory(&dir)? {
            return Err(CliError::InMemory { dir });
        }
        Ok(files::scratch(&dir, "bench"))
    }

    /// Starts the nodes of the cluster in `dir` that do not run. Creates the cluster if it is new.
    async fn start(&self, dir: &Path, shape: Shape) -> Result<Layout> {
        let program = server_program(&self.server, None)?;
        Ok(local::start(dir, shape, &program, self.server.wait_seconds).await?.layout)
    }
}

pub(crate) async fn run(bench: Bench, profile: Option<&Path>, output: &Output) -> Result<()> {
    match bench {
        Bench::Append(append) => Box::pin(append::run(append, profile, output)).await,
        Bench::Channels(channels) => Box::pin(channels::run(channels, output)).await,
        Bench::Failover(failover) => Box::pin(failover::run(failover, output)).await,
        Bench::Kafka(kafka) => kafka::run(&kafka, output),
        Bench::Latency(latency) => Box::pin(latency::run(latency, profile, output)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The temporary directory was in memory. Syncs took no time, and appends looked a hundred
    /// times faster than on any disk.
    #[test]
    fn a_folder_in_memory_is_refused() {
        // /dev is in memory on every system.
        let server = Server { tidelogd: None, wait_seconds: 60 };
        let place =
            |dir: &Path| ClusterFlags { dir: Some(dir.to_owned()), keep: false, server: server.clone() };
        let refused = place(Path::new("/dev")).folder().unwrap_err();
        assert!(refused.to_string().starts_with("E3243 /dev:"), "{refused}");
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        assert_eq!(place(here).folder().is_ok(), !files::is_in_memory(here).unwrap());
    }
}
