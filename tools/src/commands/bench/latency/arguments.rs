//! The flags of `tidelog bench latency`.

use std::path::PathBuf;

use clap::{Args, ValueHint};

use crate::commands::bench::ClusterFlags;

/// The flags of the benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Latency {
    /// Records per second, of all partitions together.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(super) rate: u64,
    /// Duration of the measurement in seconds, without the warm-up.
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(super) seconds: u64,
    /// Seconds at the same rate before the measurement. Their records are not in the percentiles.
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(0..=3600))]
    pub(super) warm_up_seconds: u64,
    /// Longest wait for late records after the measurement. Then they count as missing.
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(super) drain_seconds: u64,
    /// Size of a record in bytes.
    #[arg(long, value_name = "B", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    pub(super) record_bytes: u32,
    /// Number of partitions. They get the records in turn, and each has one consumer.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(super) partitions: u32,
    /// Draws the percentiles into this file, and replaces it if it exists.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(super) svg: Option<PathBuf>,
    /// Number of nodes of the new cluster.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    pub(super) nodes: u64,
    #[command(flatten)]
    pub(super) cluster: ClusterFlags,
}
