//! The command line: all commands, flags and help texts.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueHint};
use tidelog_client::Start;

use crate::commands::access::acl::Permission;
use crate::commands::access::quota::Quota;
use crate::commands::access::token::Token;
use crate::commands::access::user::User;
use crate::commands::backup::Backup;
use crate::commands::bench::Bench;
use crate::commands::certs::Certs;
use crate::commands::channel::removal::Target;
use crate::commands::clients::Connections;
use crate::commands::cluster::arguments::{Cluster, WaitFlags};
use crate::commands::cursor::Cursor;
use crate::commands::dev::Dev;
use crate::commands::dev::guard::Leftovers;
use crate::commands::events::Events;
use crate::commands::group::Group;
use crate::commands::group::work::Work;
use crate::commands::health::HealthFlags;
use crate::commands::import::Import;
use crate::commands::keys::Keys;
use crate::commands::mirror::arguments::Mirror;
use crate::commands::produce::Produce;
use crate::commands::restore::Restore;
use crate::commands::segment::arguments::Segment;
use crate::commands::transaction::Transaction;
use crate::confirm::Consent;
use crate::doctor::Doctor;
use crate::profiles::command::ProfileCommand;
use crate::values::{
    Retention, Server, channel_name, channel_pattern, memory, replica_count, setting, size, start,
};

/// tidelog: a durable, replicated stream log.
///
/// `tidelog dev` runs a node for development, which the other commands find by themselves. For any
/// other cluster they need its profile: give --profile FILE, set TIDELOG_PROFILE, or select one with `tidelog profile`.
///
/// Terms: a channel is a named stream with one or more partitions. Each partition is an ordered log
/// of records, numbered by offset. A group is a set of replicas that agree by Raft: it replicates
/// the logs of some partitions, and group 0 (the meta group) replicates the list of nodes and
/// channels. The chain of a log is a running hash of its history: if two replicas have equal chains
/// at the same offset, they hold the same records up to there.
///
/// Exit codes: 0 success, 1 failure or damage found, 2 wrong usage, 3 no damage found but not
/// everything could be verified (`segment verify`). `health` has a code for each level. 7: the
/// condition of `produce --if-end` does not hold.
///
/// Each error begins with a code, such as E1108. `tidelog explain CODE` prints its page.
#[derive(Debug, Parser)]
#[command(name = "tidelog", version, max_term_width = 110, propagate_version = true)]
pub(crate) struct Arguments {
    /// The cluster to use: a profile file with its addresses and your certificate, or a name from `tidelog
    /// profile list`. `tidelog up --dir D` writes D/client.toml.
    #[arg(long, global = true, value_name = "FILE", env = "TIDELOG_PROFILE", value_hint = ValueHint::FilePath)]
    pub(crate) profile: Option<PathBuf>,
    /// Prints the result as one JSON object on standard output. A failed command prints {"error":
    /// "…"}; a command that changes something adds its `outcome`.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Runs a node for development and tests, with Kafka on localhost:9092, HTTP and the console.
    ///
    /// It runs until Ctrl-C. Meanwhile, other tidelog commands connect to this node, unless you have given or
    /// selected a profile. Its data is temporary unless you give --dir. Everybody on this machine may read
    /// and write without a login.
    ///
    /// With a command after `--`, it takes free ports, runs the command, cleans up, and exits with the
    /// command's exit code. The command gets KAFKA_BOOTSTRAP_SERVERS, TIDELOG_HTTP_URL, TIDELOG_URL and
    /// TIDELOG_PROFILE in its environment. An interrupted run never exits with 0.
    Dev(Dev),
    /// Stops the nodes of a `tidelog dev` that has died. That command starts it.
    #[command(hide = true)]
    DevGuard(Leftovers),
    /// Starts a cluster of tidelogd processes with TLS on this machine.
    ///
    /// Creates the cluster if the directory has none. Otherwise it starts the nodes that are down
    /// and leaves the others alone. Returns when all nodes are ready. Writes D/client.toml, the
    /// profile for the other commands.
    Up(Up),
    /// Stops all nodes of a cluster on this machine.
    ///
    /// Each node transfers its leadership, syncs its data and exits.
    Down(Down),
    /// Restarts one node, or starts it if it is down. Returns when it is ready.
    RestartNode(RestartNode),
    /// Demonstrates a failover with three nodes and real data, and verifies every record.
    ///
    /// Starts a cluster in a temporary directory and sends records to it. Meanwhile it kills the
    /// leader with SIGKILL and starts it again. Then it reads all records back from each node,
    /// compares them with the input byte for byte, and stops the cluster. All printed figures are
    /// measured in this run. Exits with 1 if a record is lost, duplicated or changed.
    Demo(Demo),
    /// Measures failover time, latency, throughput and the cost of many channels. Compares Kafka brokers.
    #[command(subcommand)]
    Bench(Bench),
    /// Issues, shows and revokes certificates, and replaces their authority.
    #[command(subcommand)]
    Certs(Certs),
    /// Creates, lists and selects profiles: the addresses of a cluster, with your certificate.
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Shows what is wrong, which data is at risk, and what to do next.
    ///
    /// One running node suffices. Exit codes: 0 healthy, 3 unknown, 4 degraded, 5 unavailable, 6 data
    /// lost; 1 if --acknowledge has failed, 2 wrong usage.
    Health(HealthFlags),
    /// Shows what has happened: leader changes, repairs, members, backups, and who changed what.
    Events(Events),
    /// Shows who is connected to the nodes: Kafka, native and HTTP clients.
    ///
    /// Exits with 1 if the list is not complete, for example because a node does not answer.
    Connections(Connections),
    /// Shows the health verdict, nodes and channels, and whether the replicas of each partition are equal.
    ///
    /// The chain of a log is a running hash of its history. The command compares the chains of all
    /// replicas at one common offset: equal chains prove that the replicas hold the same records.
    /// Exits with 1 if something is unavailable, or if the health is unknown.
    Status {
        /// Also shows the raft groups. A raft group is a set of replicas that agree by Raft; it replicates
        /// the logs of some partitions. The JSON always has them.
        #[arg(long)]
        groups: bool,
    },
    /// Says what is wrong with a cluster or a node, which data is at risk, and what to run next.
    ///
    /// It changes nothing. Its exit codes are those of `health`. See docs/operations/doctor.md.
    Doctor(Doctor),
    /// Prints the page of an error code: the cause, the risk to data, and what to do.
    Explain {
        /// The code at the beginning of an error message, such as E1108. The E is optional.
        code: String,
    },
    /// Adds, removes, replaces and compares nodes, and balances replicas and leaders.
    #[command(subcommand)]
    Cluster(Cluster),
    /// Creates, lists, describes, deletes, purges and trims channels. A channel is what Kafka calls a topic.
    #[command(subcommand, visible_alias = "topic")]
    Channel(Channel),
    /// Sends records to a channel, from a file or standard input.
    ///
    /// By default each line is a record. At the end, and also after a failure or Ctrl-C, the command
    /// prints how many records were acknowledged. These records are on the disks of a majority.
    Produce(Produce),
    /// Reads records from a channel and prints their values, one per line.
    ///
    /// It leaves out aborted transactions, and stops before the oldest open one.
    Consume(Consume),
    /// Runs a command for each record of a channel, as a worker of a share group.
    ///
    /// The command gets the value on standard input, and TIDELOG_KEY, TIDELOG_PARTITION, TIDELOG_OFFSET
    /// and TIDELOG_DELIVERY_COUNT in its environment. The file TIDELOG_RECORD has the whole record as JSON,
    /// with its headers. Exit code 0 accepts the record, and 65 rejects it.
    /// Anything else releases it, so that it is retried later. A job may run more than once.
    ///
    /// A new share group starts at the first record, waits before it retries a failed record, and writes a
    /// record to the channel dlq.GROUP after a reject or five failures. After Ctrl-C or SIGTERM, running jobs
    /// get the time of --grace to finish. A job is killed if its worker dies or loses the lock of its record.
    Work(Work),
    /// Kills the jobs of a worker that has died or is stuck. `tidelog work` starts it.
    #[command(hide = true)]
    WorkGuard,
    /// Sets, shows, lists and deletes cursors: durable, named offsets of a partition.
    #[command(subcommand)]
    Cursor(Cursor),
    /// Lists, describes, resets and deletes consumer groups and share groups, and retries dead letters.
    #[command(subcommand)]
    Group(Group),
    /// Lists, describes and aborts transactions of Kafka clients.
    #[command(subcommand)]
    Transaction(Transaction),
    /// Adds, lists and removes users, who log in with a password.
    #[command(subcommand)]
    User(User),
    /// Checks the tokens of an OIDC provider.
    #[command(subcommand)]
    Token(Token),
    /// Adds, lists and removes permissions of clients.
    ///
    /// The clients in `access.admins` of the nodes need no permissions. By default these are all clients with
    /// a certificate of the cluster, and all clients that do not log in.
    #[command(subcommand)]
    Acl(Permission),
    /// Sets, lists and removes limits for the bytes per second that clients write and read.
    #[command(subcommand)]
    Quota(Quota),
    /// Imports a log into a channel, from a data directory or from lines of text.
    ///
    /// You can interrupt the import and repeat the command: it compares the records that are
    /// already in the channel with the source and continues after them. At the end it verifies that
    /// channel and source are equal, by chain (the running hash of a log) if the source is a data
    /// directory, otherwise record by record.
    ///
    /// If a log in a data directory came from Kafka, the import omits the records of aborted
    /// transactions and closes the gaps that compaction left.
    Import(Import),
    /// Takes a backup: a named point in the archive that a restore can return to.
    ///
    /// The backup has everything that was acknowledged before: records, channels, settings, users,
    /// permissions, cursors and offsets of consumer groups. The nodes read it back from the store before
    /// the command ends. They need an archive: `archive.url` in their configuration.
    Backup(Backup),
    /// Restores a backup, or the newest state in an archive, and verifies it.
    ///
    /// Records keep their offsets. The command also restores settings, cursors, offsets of consumer
    /// groups, users and permissions. If something is missing, it restores the rest, lists the gaps,
    /// and exits with 1. You can interrupt and repeat it.
    Restore(Restore),
    /// Copies topics from a Kafka cluster or another tidelog cluster with the same offsets, and takes them
    /// over.
    ///
    /// Run these commands on the cluster that gets the copies. To migrate to this cluster, run `create`,
    /// `verify` and `promote`. If the source is lost, run `failover`. See docs/reference/mirror.md.
    #[command(subcommand)]
    Mirror(Mirror),
    /// Encrypts records at rest, and rotates, shows and retires the master keys.
    ///
    /// Each node gets the master keys from `encryption.key_file` or `encryption.key_command`. See
    /// docs/operations/encryption.md.
    #[command(subcommand)]
    Keys(Keys),
    /// Inspects, verifies and repairs segment files without a server.
    ///
    /// Works on the data directory of a running or stopped node, on parts of it, and on copies.
    /// Only `repair --apply` writes, and it refuses to while a process uses the directory.
    #[command(subcommand)]
    Segment(Segment),
    /// Prints the version and the platform of this program.
    Version,
    /// Prints completions for a shell, such as `tidelog completions bash >
    /// /etc/bash_completion.d/tidelog`.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Writes a manual page for each command, for packages.
    #[command(hide = true)]
    Manual {
        /// An existing directory.
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        dir: PathBuf,
    },
}

impl Command {
    /// Whether the command falls back to the selected profile. Some commands need none. Others do something else with
    /// a profile than without one, and get it only if it is named.
    pub(crate) const fn uses_selected_profile(&self) -> bool {
        !matches!(
            self,
            Self::Dev(_)
                | Self::DevGuard(_)
                | Self::Up(_)
                | Self::Down(_)
                | Self::RestartNode(_)
                | Self::Demo(_)
                | Self::Bench(_)
                | Self::Profile(_)
                | Self::Segment(_)
                | Self::Keys(Keys::Generate { .. })
                | Self::WorkGuard
                | Self::Explain { .. }
                | Self::Version
                | Self::Completions { .. }
                | Self::Cluster(Cluster::Install(_) | Cluster::Recover(_) | Cluster::MoveRaftLog(_))
        )
    }
}

/// The directory of a local cluster and its server program.
#[derive(Clone, Debug, Args)]
pub(crate) struct LocalFlags {
    /// Directory of the cluster.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) server: Server,
}

#[derive(Debug, Args)]
pub(crate) struct Up {
    #[command(flatten)]
    pub(crate) local: LocalFlags,
    /// Name of the cluster, which the console and the command line show. It replaces an earlier name.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<tidelog_wire::cluster_name::ClusterName>,
    /// Number of nodes. A new cluster has 3 by default; an existing one keeps its number.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=15))]
    pub(crate) nodes: Option<u64>,
    /// First port P. Node i uses ports P+10i to P+10i+3. Default for a new cluster: 0, which
    /// chooses free ports.
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(0..=65_300))]
    pub(crate) base_port: Option<u16>,
    /// Number of raft groups for records in a new cluster, 4 by default. A raft group is a set of replicas
    /// that agree by Raft; the partitions of all channels are spread over these groups.
    #[arg(long, value_name = "G", value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) groups: Option<u64>,
    /// Kafka clients of a new cluster must use TLS and log in with a password. `tidelog user set` adds
    /// users, and DIR/kafka.properties has the other settings of clients.
    #[arg(long)]
    pub(crate) kafka_tls: bool,
    /// A new cluster encrypts all records at rest. Its master keys are in DIR/master.keys, which the command creates if
    /// it is missing.
    #[arg(long)]
    pub(crate) encrypt: bool,
    /// Object store for a copy of all records of a new cluster, such as `s3://BUCKET/FOLDER` or
    /// `file:///DIRECTORY`. Credentials come from the environment.
    #[arg(long, value_name = "URL")]
    pub(crate) archive: Option<String>,
    /// Schema registry of a new cluster, such as `http://127.0.0.1:8081`. Records of Avro, Protobuf and JSON Schema
    /// are then shown and searched as JSON. The registry need not run yet.
    #[arg(long, value_name = "URL", value_parser = registry_url)]
    pub(crate) schema_registry: Option<String>,
    /// Memory of each node of a new cluster, such as 512MiB. The node derives its buffer sizes and its limit
    /// of connections from this value. Default: three quarters of this machine's or container's memory.
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub(crate) memory: Option<u64>,
}

/// A node would refuse another URL only after the files of the cluster exist.
fn registry_url(text: &str) -> Result<String, &'static str> {
    let url = reqwest::Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.filter(|url| !url.authority().contains('@'));
    url.map(String::from).ok_or("expected a URL that begins with http:// or https://, without a password")
}

#[derive(Debug, Args)]
pub(crate) struct Down {
    /// Directory of the cluster.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: PathBuf,
    /// Kills nodes that still run after --wait-seconds. No acknowledged record is lost.
    #[arg(long)]
    pub(crate) force: bool,
    /// How many seconds to wait for the nodes to stop.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(0..=86_400))]
    pub(crate) wait_seconds: u64,
}

#[derive(Debug, Args)]
pub(crate) struct RestartNode {
    #[command(flatten)]
    pub(crate) local: LocalFlags,
    /// Id of the node, from 0.
    #[arg(long, value_name = "I")]
    pub(crate) node: u64,
    /// Kills the node with SIGKILL, like a crash, instead of stopping it gracefully.
    #[arg(long)]
    pub(crate) kill: bool,
    /// Restarts the node even if some raft groups then accept no records until it is back, because their
    /// other replicas are down or lack records.
    #[arg(long)]
    pub(crate) force: bool,
    /// Returns as soon as the node answers. It cannot become ready while the cluster has no majority.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Input: a text file with a header line, then one record per line. A `.gz` file is
    /// decompressed. Default: the flights of 2013 from `../shared/data/` if they exist, otherwise
    /// the extract in `examples/data/`.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) data: Option<PathBuf>,
    /// Keeps the cluster's directory.
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) server: Server,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Channel {
    /// Creates channels. Returns when they accept records.
    ///
    /// To create many channels, give several names or --count. One request creates up to a thousand channels.
    Create {
        /// Names of the channels: up to 249 letters, digits, `.`, `_` and `-`.
        #[arg(value_name = "NAME", required = true, value_parser = channel_name)]
        names: Vec<String>,
        /// Creates this many channels: NAME-0, NAME-1 and so on.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        count: Option<u32>,
        /// Number of partitions. Each partition is a log of its own.
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        partitions: u32,
        /// Number of replicas: 1, 3 or 5. An even number is rounded up. Default: 3, or one per node
        /// in a smaller cluster.
        #[arg(long, value_name = "R")]
        replicas: Option<u32>,
        /// Size at which a partition closes its current segment file and starts a new one: a number of bytes,
        /// or with KiB, MiB or GiB.
        #[arg(long, value_name = "B", value_parser = size)]
        segment_bytes: Option<u64>,
        /// First offset of each partition. Default: a name that was used before continues where its
        /// last channel ended, so that consumers skip no record. Kafka always starts at 0.
        #[arg(long, value_name = "OFFSET")]
        start_offset: Option<u64>,
        #[command(flatten)]
        retention: Retention,
        /// Sets a setting, with the names and values of Kafka, such as `cleanup.policy`, `segment.ms`,
        /// `max.message.bytes` or `message.timestamp.type`. Can be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
        set: Vec<(String, String)>,
        /// Succeeds if the channel already exists. That channel keeps its partitions and settings.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Changes the settings of a channel or its number of replicas, or adds partitions. The channel
    /// continues to take records.
    ///
    /// The command first says what stricter retention, compaction or more partitions will destroy. On a
    /// terminal it then asks for confirmation. Otherwise it warns, and continues.
    Configure {
        /// Name of the channel. `logs.*` sets the defaults of all channels whose names begin with
        /// `logs.`, and `*` those of all channels.
        #[arg(value_parser = channel_pattern)]
        name: String,
        #[command(flatten)]
        retention: Retention,
        /// Sets a setting. A time or a size may have a unit, such as 7d or 1GiB. Can be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
        set: Vec<(String, String)>,
        /// Returns a setting to its default. Can be repeated.
        #[arg(long, value_name = "NAME")]
        reset: Vec<String>,
        /// Refuses all appends, for example before another cluster's mirror is promoted. The command
        /// returns once every partition refuses them.
        #[arg(long)]
        read_only: bool,
        /// Takes appends again after --read-only.
        #[arg(long, conflicts_with = "read_only")]
        writable: bool,
        /// New number of partitions. You can add partitions, but not remove them.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
        partitions: Option<u32>,
        /// New number of replicas: 1, 3 or 5. The command waits until every partition has it. With 1,
        /// the loss of one disk loses records.
        #[arg(long, value_name = "R", value_parser = replica_count)]
        replicas: Option<u32>,
        /// Only prints what the settings and partitions would destroy. Exits with 1 if a partition does not answer.
        #[arg(long, conflicts_with = "replicas")]
        dry_run: bool,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        waiting: WaitFlags,
    },
    /// Lists all channels with their sizes and rates.
    List,
    /// Shows who reads a channel: consumer groups, share groups and cursors with their lag, and connections
    /// that fetch from it.
    ///
    /// Exits with 1 if there may be further readers, for example because a node does not answer.
    Readers {
        /// Name of the channel.
        #[arg(value_parser = channel_name)]
        name: String,
    },
    /// Shows one channel, its settings and its partitions.
    Describe {
        /// Name of the channel. `logs.*` shows the defaults of all channels whose names begin with `logs.`.
        #[arg(value_parser = channel_pattern)]
        name: String,
    },
    /// Deletes a channel and all of its records.
    Delete(Target),
    /// Deletes the records of all partitions. The channel, its settings, and its consumer groups and share
    /// groups stay.
    ///
    /// Records that arrive after the command has begun stay, and offsets continue. The command stops
    /// at an open transaction, and then exits with 1. Backups keep their copies.
    Purge(Target),
    /// Deletes the records of a partition below an offset.
    Trim {
        /// Partition to trim.
        #[arg(long, value_name = "P", default_value_t = 0)]
        partition: u32,
        /// First offset to keep.
        #[arg(long, value_name = "OFFSET")]
        to: u64,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct Consume {
    /// Name of the channel.
    #[arg(value_parser = channel_name)]
    pub(crate) channel: String,
    /// Reads only this partition. Default: all partitions, one after the other, or with --follow as
    /// records arrive.
    #[arg(long, value_name = "P")]
    pub(crate) partition: Option<u32>,
    /// Where to start: `earliest`, `latest`, an offset, or a time. A time is an age such as 90s,
    /// 15m, 6h, 7d or 2w (that long ago), a date such as 2026-12-14, or a date with a time such as
    /// 2026-12-14T10:00. Dates and times are in UTC unless they have an offset, as in
    /// 2026-12-14T10:00+01:00. With a time, reading starts at the first record of that time or
    /// later.
    #[arg(long, value_name = "WHERE", default_value = "earliest", value_parser = start, overrides_with = "from")]
    pub(crate) from: Start,
    #[command(flatten)]
    pub(crate) search: crate::commands::consume::search::SearchFlags,
    /// Prints and searches the stored bytes, also if a schema could show them as JSON.
    #[arg(long)]
    pub(crate) raw: bool,
    /// Stops after this many records.
    #[arg(long, value_name = "N")]
    pub(crate) max: Option<u64>,
    /// Stops after the last record that existed when the command started. This is the default without
    /// --follow.
    #[arg(long, conflicts_with = "follow")]
    pub(crate) until_end: bool,
    /// Waits for new records until Ctrl-C or --max.
    #[arg(long)]
    pub(crate) follow: bool,
    /// Reads the replica on this node, whether it is the leader or not.
    #[arg(long, value_name = "ID")]
    pub(crate) node: Option<u64>,
    /// Starts at the committed offsets of this consumer group, and commits the offsets of the records that it
    /// has printed. --from applies to partitions without a commit. The group must have no members.
    #[arg(long, value_name = "GROUP", conflicts_with = "node")]
    pub(crate) group: Option<String>,
    /// Prints the headers of each record and a tab before its value. The JSON always has them.
    #[arg(long)]
    pub(crate) headers: bool,
    /// Also prints the records of open and aborted transactions.
    #[arg(long)]
    pub(crate) uncommitted: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn clap_accepts_the_command_line_definitions() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn global_flags_are_accepted_after_the_command() {
        let arguments = Arguments::try_parse_from(["tidelog", "status", "--json", "--profile", "p"]).unwrap();
        assert!(arguments.json);
        assert_eq!(arguments.profile, Some(PathBuf::from("p")));
    }

    /// A `clap` group on a struct contains all of its flags by default. So `certs issue` refused
    /// flags that it needs together, and no test parsed a whole command line.
    #[test]
    fn flags_are_accepted_together_unless_they_are_alternatives() {
        for line in [
            "certs issue --dir d --node 1 --days 30",
            "certs issue --dir d --client c",
            "cluster add-node --dir d --change-seconds 5",
            "cluster add-node --node-dir n --ca c --base-port 7400",
            "cluster transfer-leader --group 1 --to 2",
            "cluster transfer-leader --node 1 --to 2",
            "cluster transfer-leader --node 1",
            "cluster remove-node 3 --dir d",
            "cluster replace-node 3 --dir d",
            "cluster compare --data-dir a --data-dir b",
            "cluster recover --data-dir d --accept-loss --yes",
            "cursor set flights reader 7 --partition 1",
            "import flights --data-dir d --data-dir e --generation 1 --skip-damaged",
            "channel create a b c",
            "channel create many --count 1000",
            "group reset billing --to 7d --channel orders --partition 1 --apply",
            "group delete --empty --prefix test- --apply",
            "topic list",
            "work a --group g --jobs 4 --timeout 5m --until-empty -- sh -c --json",
            "transaction abort billing-0 --number 7",
            "transaction abort --channel orders --partition 1 --producer 9",
            "health --acknowledge 3 --wait 10",
            "events --follow --kind leader,member --kind loss --count 0",
            "produce a -H k=v --header k=",
            "consume a --group g --follow --headers",
            "user set alice --password-file -",
            "acl add user:alice read,write channel:orders-*",
            "acl remove client:* all cluster",
        ] {
            let parsed = Arguments::try_parse_from(std::iter::once("tidelog").chain(line.split(' ')));
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
        for line in [
            "certs issue --dir d",
            "certs issue --dir d --node 1 --client c",
            "cluster add-node",
            "cluster add-node --dir d --node-dir n --ca c",
            "cluster add-node --node-dir n",
            "cluster transfer-leader --group 1",
            "cluster transfer-leader --group 1 --node 1 --to 2",
            "cluster recover --data-dir d --yes",
            "work a",
            "work a --timeout 0s -- true",
            "group delete",
            "group delete billing --empty",
            "group delete billing --prefix b",
            "group delete billing --apply",
            "events --kind weather",
            "transaction abort",
            "transaction abort --channel orders --partition 1",
            "transaction abort billing-0 --channel orders --partition 1 --producer 9",
            "produce a --header k:v",
            "produce a --key k --key-separator :",
            "import a --data-dir d --key-column 1",
            "consume a --group g --node 1",
            "group reset billing",
            "group reset billing --to 0 --partition 1",
            "user set alice secret",
            "acl add alice read channel:orders",
            "acl add user:alice look channel:orders",
            "acl add user:alice read orders",
        ] {
            let parsed = Arguments::try_parse_from(std::iter::once("tidelog").chain(line.split(' ')));
            assert!(parsed.is_err(), "{line}");
        }
    }

    #[test]
    fn a_new_quota_needs_an_entity_and_a_rate() {
        let parses = |line: &str| Arguments::try_parse_from(line.split(' ')).is_ok();
        assert!(parses("tidelog quota set --user * --client-id shop --produce 1MiB --consume 4096"));
        assert!(!parses("tidelog quota set --user alice") && !parses("tidelog quota set --produce 1MiB"));
    }

    #[test]
    fn a_wrong_value_is_refused_with_the_allowed_values() {
        for (line, named) in [
            (vec!["tidelog", "consume", "c", "--from", "noon"], "2026-12-14"),
            (vec!["tidelog", "channel", "create", "a/b"], "letters"),
            (vec!["tidelog", "up", "--dir", "d", "--nodes", "0"], "1..=15"),
            (vec!["tidelog", "produce", "c", "--delimiter", "ab", "--key-column", "1"], "one byte"),
        ] {
            let error = Arguments::try_parse_from(&line).unwrap_err();
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(named), "{line:?}: {error}");
        }
    }
}
