//! The flags of `tidelog bench append`.

use clap::Args;

use crate::commands::bench::ClusterFlags;

/// The flags of the benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Append {
    /// Number of clients that append in parallel.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) clients: u32,
    /// Number of appends that each client has in flight.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) in_flight: u32,
    /// Number of connections that the clients share.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) connections: u32,
    /// Number of channels with one partition each. The clients write to them in turn.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) channels: u32,
    /// Size of a record in bytes. Each batch has one record.
    #[arg(long, value_name = "B", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) record_bytes: u32,
    /// Duration of the measurement in seconds, including the baseline.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) seconds: u64,
    /// Number of nodes of the new cluster.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    pub(crate) nodes: u64,
    /// Seconds between two checkpoints of a raft group in the new cluster. Default: a third of the run.
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) checkpoint_seconds: Option<u64>,
    #[command(flatten)]
    pub(super) cluster: ClusterFlags,
}

impl Append {
    /// Number of appends that all clients together have in flight.
    pub(super) fn slots(&self) -> usize {
        usize::try_from(self.clients * self.in_flight).unwrap_or(usize::MAX)
    }
}
