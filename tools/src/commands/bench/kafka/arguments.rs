//! The flags of `tidelog bench kafka`, and its loads.

use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use tidelog_wire::address::Address;

use crate::values::{channel_name, setting};

/// Size of the value of each record.
pub(super) const RECORD_BYTES: usize = 1024;

/// The flags of the benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Kafka {
    /// Bootstrap servers of a cluster, with a name for the report. Repeat the flag to compare clusters
    /// with the first one.
    #[arg(long, value_name = "[NAME=]HOST:PORT,...", required = true, value_parser = servers)]
    pub(super) servers: Vec<Servers>,
    /// A properties file of a Kafka client, with the settings for TLS and SASL. With a NAME, only for that
    /// cluster. Repeat the flag for further clusters.
    #[arg(long, value_name = "[NAME=]FILE", value_hint = ValueHint::FilePath)]
    command_config: Vec<String>,
    /// The loads to run, separated by commas.
    #[arg(long, value_name = "LOAD", value_delimiter = ',', value_parser = load, default_value = "single,services,keyed,spread,large")]
    pub(super) loads: Vec<Load>,
    /// Number of rounds for each load and cluster.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(super) rounds: u8,
    /// Duration of a round in seconds, without the warm-up.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(super) seconds: u64,
    /// Ends a round after this number of requests on each connection, instead of after --seconds.
    #[arg(long, value_name = "N", conflicts_with = "seconds", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(super) requests: Option<u64>,
    /// Seconds of the same load before each round. They are not measured.
    #[arg(long, value_name = "S", default_value_t = 2, value_parser = clap::value_parser!(u64).range(0..=3600))]
    pub(super) warm_up_seconds: u64,
    /// Seconds without load before each warm-up, in which the brokers finish the work of the last round.
    #[arg(long, value_name = "S", default_value_t = 2, value_parser = clap::value_parser!(u64).range(0..=3600))]
    pub(super) pause_seconds: u64,
    /// Records per second of the loads with a fixed rate. Default: that of the load.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(100..=1_000_000))]
    pub(super) rate: Option<u64>,
    /// Age in seconds at which the load `lagging` reads each record again.
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(0..=3600))]
    pub(super) lag_seconds: u64,
    /// Further connections to the leaders, which stay open and silent during each round.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(super) idle_connections: u16,
    /// A process of the named cluster on this machine. The report then has its processor time. Repeat the
    /// flag for further processes.
    #[arg(long, value_name = "NAME=PID", value_parser = process)]
    pid: Vec<(String, u32)>,
    /// Replication factor of the topics. Default: 3, or 1 in a cluster with fewer than three brokers.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..=100))]
    pub(super) replicas: Option<i16>,
    /// A setting of the topics, such as flush.messages=1. With a NAME, only for that cluster. Repeat the
    /// flag for further settings.
    #[arg(long, value_name = "[NAME:]KEY=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Draws the chart into this file. Replaces the picture of an earlier run.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(super) svg: Option<PathBuf>,
}

impl Kafka {
    /// Says which name of a cluster is ambiguous or unknown.
    pub(super) fn wrong_name(&self) -> Option<String> {
        let uses = |name: &str| self.servers.iter().filter(|servers| servers.name == name).count();
        if let Some(Servers { name, .. }) = self.servers.iter().find(|servers| uses(&servers.name) > 1) {
            return Some(format!("two clusters have the name `{name}`: write --servers NAME=HOST:PORT"));
        }
        if let Some(name) = self.files().filter_map(|(name, _)| name).find(|name| uses(name) == 0) {
            return Some(format!(
                "--command-config names the cluster `{name}`, but no --servers has this name"
            ));
        }
        if let Some((name, _)) = self.pid.iter().find(|(name, _)| uses(name) == 0) {
            return Some(format!("--pid names the cluster `{name}`, but no --servers has this name"));
        }

        let mut named = self.set.iter().filter_map(|(key, _)| key.rsplit_once(':'));
        let (name, _) = named.find(|(name, _)| uses(name) == 0)?;
        Some(format!("--set names the cluster `{name}`, but no --servers has this name"))
    }

    /// The properties file of a cluster: the last one with its name, or else the last one without a name.
    pub(super) fn properties(&self, cluster: &str) -> Option<&Path> {
        let last = |wanted: Option<&str>| self.files().rfind(|(name, _)| *name == wanted);
        last(Some(cluster)).or_else(|| last(None)).map(|(_, path)| path)
    }

    /// Each `--command-config` with the name of its cluster. A name has no slash, so `./a=b` is a file.
    fn files(&self) -> impl DoubleEndedIterator<Item = (Option<&str>, &Path)> {
        self.command_config.iter().map(|text| match text.split_once('=') {
            Some((name, path)) if !name.contains('/') => (Some(name), Path::new(path)),
            Some(_) | None => (None, Path::new(text)),
        })
    }

    /// The processes of a cluster.
    pub(super) fn pids(&self, cluster: &str) -> Vec<u32> {
        self.pid.iter().filter(|(name, _)| name == cluster).map(|(_, pid)| *pid).collect()
    }

    /// The settings for the topics of a cluster. The last value of a key holds.
    pub(super) fn settings(&self, cluster: &str) -> Vec<(String, String)> {
        let mut settings: Vec<(String, String)> = Vec::new();
        for (key, value) in &self.set {
            let (name, key) = key.rsplit_once(':').unwrap_or((cluster, key.as_str()));
            if name == cluster {
                settings.retain(|(earlier, _)| earlier != key);
                settings.push((key.to_owned(), value.clone()));
            }
        }
        settings
    }
}

/// The bootstrap servers of a cluster.
#[derive(Clone, Debug)]
pub(super) struct Servers {
    /// The first address, unless the user gave a name.
    pub(super) name: String,
    /// At least one.
    pub(super) addresses: Vec<String>,
}

fn servers(text: &str) -> Result<Servers, String> {
    let (name, list) = match text.split_once('=') {
        Some((name, list)) => (Some(channel_name(name)?), list),
        None => (None, text),
    };
    let mut addresses = Vec::new();
    for one in list.split(',') {
        let address = one.parse::<Address>().map_err(|error| format!("`{one}`: {error}"))?;
        addresses.push(address.to_string());
    }
    Ok(Servers { name: name.or_else(|| addresses.first().cloned()).unwrap_or_default(), addresses })
}

fn process(text: &str) -> Result<(String, u32), String> {
    let (name, pid) = text.split_once('=').ok_or("expected NAME=PID")?;
    Ok((name.to_owned(), pid.parse().map_err(|error| format!("`{pid}`: {error}"))?))
}

/// What a load measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The rate of producers that each send their next request as soon as they may.
    Write,
    /// The rate of one consumer for each partition. First, each producer sends so many requests.
    Replay { requests: u64 },
    /// The time from producer to consumer, at a fixed rate.
    Paced(Pace),
}

/// The rate and the consumers of a load that has one producer for each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pace {
    /// Records per second, of all partitions together.
    pub(super) rate: u64,
    /// Consumers at the end of each partition.
    pub(super) followers: usize,
    /// Consumers of each partition that stay `--lag-seconds` behind.
    pub(super) lagging: usize,
}

/// The producers of a topic, and what the benchmark measures there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) producers: usize,
    pub(super) partitions: i32,
    /// Partitions of one producer. A request has one batch for each of them that its broker leads.
    pub(super) width: usize,
    /// Records in a batch. At a fixed rate, the records that become due together.
    pub(super) records: u64,
    /// Requests in flight on a connection. Brokers remember the last five batches of a producer.
    pub(super) depth: usize,
}

impl Load {
    pub(super) const fn is_paced(&self) -> bool {
        matches!(self.kind, Kind::Paced(_))
    }
}

/// Four partitions, each with its own producer.
const FOUR: Load =
    Load { name: "", kind: Kind::Write, producers: 4, partitions: 4, width: 1, records: 1, depth: 5 };

#[rustfmt::skip]
const LOADS: [Load; 11] = [
    Load { name: "single", kind: Kind::Write, producers: 1, partitions: 1, width: 1, records: 1, depth: 1 },
    Load { name: "services", kind: Kind::Write, producers: 64, partitions: 16, width: 1, records: 1, depth: 1 },
    Load { name: "keyed", kind: Kind::Write, producers: 4, partitions: 200, width: 50, records: 1, depth: 5 },
    Load { name: "spread", kind: Kind::Write, producers: 4, partitions: 100, width: 25, records: 15, depth: 5 },
    Load { name: "large", kind: Kind::Write, producers: 4, partitions: 4, width: 1, records: 960, depth: 5 },
    Load { name: "replay-single", kind: Kind::Replay { requests: 2_048 }, producers: 32, records: 1, ..FOUR },
    Load { name: "replay-spread", kind: Kind::Replay { requests: 4_096 }, records: 15, ..FOUR },
    Load { name: "replay-large", kind: Kind::Replay { requests: 128 }, records: 960, ..FOUR },
    Load { name: "latency", kind: Kind::Paced(Pace { rate: 1_000, followers: 1, lagging: 0 }), ..FOUR },
    Load { name: "fan-out", kind: Kind::Paced(Pace { rate: 500, followers: 100, lagging: 0 }), producers: 1, partitions: 1, ..FOUR },
    Load { name: "lagging", kind: Kind::Paced(Pace { rate: 20_000, followers: 1, lagging: 1 }), records: 20, ..FOUR },
];

fn load(text: &str) -> Result<Load, String> {
    let found = LOADS.into_iter().find(|load| load.name == text);
    found.ok_or_else(|| format!("expected one of {}", LOADS.map(|load| load.name).join(", ")))
}
