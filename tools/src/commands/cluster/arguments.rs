//! Commands and flags of `tidelog cluster`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand, ValueHint};
use tidelog_wire::cluster_name::ClusterName;

use super::config::Config;
use super::init::Init;
use super::install::Install;
use super::raft_log::MoveRaftLog;
use crate::confirm;
use crate::error::Result;
use crate::values::{Server, age, channel_name, size, size_limit};

/// The text that confirms the loss.
const SENTENCE: &str = "accept the loss";

/// The commands for clusters.
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Prepares a cluster of several machines, with TLS and logins.
    ///
    /// Writes one bundle for each machine, and a profile, a password and Kafka settings for the
    /// administrator. It contacts no machine. See docs/operations/three-machines.md.
    Init(Init),
    /// Checks that a bundle of `cluster init` belongs on this machine, and installs it in /etc/tidelog.
    ///
    /// Run it as root. It never replaces a configuration, and refuses if the machine has data of
    /// another node or cluster.
    Install(Install),
    /// Shows the nodes, the members of each raft group, and changes in progress.
    ///
    /// A raft group is a set of replicas that agree by Raft; it replicates the logs of some partitions. If no
    /// change is in progress, the next step of a procedure is safe.
    Status,
    /// Shows the name of the cluster, or changes it.
    ///
    /// The console shows it on every page, and the command line after each change. Without a name,
    /// they show the first digits of the cluster's id.
    Name {
        /// The new name: 1 to 63 letters, digits, `.`, `_` and `-`.
        name: Option<ClusterName>,
    },
    /// Shows, sets and reverts the settings of the archive, OIDC and the schema registry for all nodes.
    ///
    /// A change needs no restart. See docs/operations/cluster-settings.md.
    Config(Config),
    /// Adds a node and waits until it is a member. The cluster then gives it its share of the load.
    ///
    /// With --dir it adds a node to a cluster that `tidelog up` created: it issues a certificate,
    /// writes the configuration and starts the process. The cluster must be running.
    ///
    /// With --node-dir and --ca it adds a node to any other cluster on this machine, such as a
    /// single tidelogd whose certificate authority is in DATA/tls. The new node gets a directory of
    /// its own.
    ///
    /// To add a node on another machine, see docs/operations/grow.md. You can interrupt the command
    /// and repeat it.
    AddNode(AddNode),
    /// Moves all replicas off a node and removes it from the cluster.
    ///
    /// With --dir it also stops the node's process. The command refuses an unsafe removal with a
    /// reason: too few nodes would remain, or a raft group would lose its majority. You can interrupt the
    /// command and repeat it, or cancel the removal with --cancel while the node still has replicas. The data
    /// directory remains on disk, but the cluster never accepts it again.
    RemoveNode(RemoveNode),
    /// Replaces the data directory of a node by an empty one and copies the data from the other
    /// nodes.
    ///
    /// For a node of a cluster that `tidelog up` created, whose disk is lost or unreliable. The old
    /// directory is renamed, not deleted. The command refuses if the other nodes have no majority
    /// without this node.
    ReplaceNode(ReplaceNode),
    /// Lists, adds and removes the zones that nodes may be in.
    #[command(subcommand)]
    Zone(Zone),
    /// Transfers leadership of one raft group, or of all raft groups that a node leads.
    TransferLeader(TransferLeader),
    /// Keeps leaders off a node, for example during maintenance. The node keeps its replicas.
    ///
    /// The command waits until other nodes lead, and names the raft groups that have no other voter. A drain
    /// lasts until --undo, also across restarts. To move the data away, use `remove-node`.
    Drain(Drain),
    /// Shows the load of each node and the planned moves. Can wait for them, pause them or limit them.
    ///
    /// The cluster balances by itself. The settings hold for all nodes, also across restarts. See
    /// docs/operations/rebalance.md.
    Rebalance(Rebalance),
    /// Confirms that the clocks of the nodes are right, so that retention by age continues.
    ///
    /// Run it if `tidelog health` says that the time is in doubt. The nodes refuse it if their
    /// clocks differ from that of this machine by more than a minute. The confirmation does not increase the
    /// age of any record. But delayed records become due according to the confirmed time.
    ConfirmTime,
    /// Compares the replicas of every log. Exits with 1 if replicas differ.
    ///
    /// It compares their chains at one common offset. The chain of a log is a running hash of its
    /// history: equal chains prove that the replicas have the same history. Chains do not show
    /// damaged bytes on a disk. With --deep every node also reads and verifies its replicas.
    ///
    /// With --data-dir, given once per directory, it compares data directories or copies of them
    /// without any node.
    Compare(Compare),
    /// Recovers a node after a majority was lost for good, or after a single node lost its raft
    /// log.
    ///
    /// The remaining node continues alone with all records that it has. Name each node whose disk
    /// is lost with --lost-node. The command shows where the log of each raft group ends and whether it is
    /// complete. It changes something only with --accept-loss, and asks you to confirm. If the raft log of a
    /// single node cannot be read, the node continues from its checkpoints.
    ///
    /// Stop the node first. See docs/operations/lost-quorum.md.
    Recover(Recover),
    /// Moves the raft log of a stopped node to a volume of its own, or back.
    ///
    /// Run it as the user of the node, then change the key `raft.dir`. You can interrupt the command
    /// and repeat it. See docs/operations/raft-volume.md.
    MoveRaftLog(MoveRaftLog),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("place").required(true).args(["dir", "node_dir"]))]
pub(crate) struct AddNode {
    /// Directory of a cluster that `tidelog up` created.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: Option<PathBuf>,
    /// Directory of the new node, for a cluster that `tidelog up` did not create. The command
    /// writes certificates, configuration and data there.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, requires = "ca")]
    pub(crate) node_dir: Option<PathBuf>,
    /// Directory with ca.pem and ca.key of the cluster's certificate authority.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, requires = "node_dir")]
    pub(crate) ca: Option<PathBuf>,
    /// First port P for the new node: node i uses ports P+10i to P+10i+3. Default: free ports.
    #[arg(long, value_name = "P", requires = "node_dir", value_parser = clap::value_parser!(u16).range(1..=65_300))]
    pub(crate) base_port: Option<u16>,
    #[command(flatten)]
    pub(crate) waiting: WaitFlags,
    #[command(flatten)]
    pub(crate) server: Server,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveNode {
    /// Id of the node.
    #[arg(value_name = "N")]
    pub(crate) node: u64,
    /// Directory of a cluster that `tidelog up` created. The command then also stops the node's
    /// process.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: Option<PathBuf>,
    /// Cancels the removal. The node stays and gets its replicas back.
    #[arg(long)]
    pub(crate) cancel: bool,
    /// Removes the node even if the cluster then no longer survives the loss of a zone, or keeps only damaged copies.
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) waiting: WaitFlags,
}

#[derive(Debug, Args)]
pub(crate) struct ReplaceNode {
    /// Id of the node.
    #[arg(value_name = "N")]
    pub(crate) node: u64,
    /// Replaces the node even if some records are only there, as in channels with one replica. The
    /// old directory is renamed, not deleted.
    #[arg(long)]
    pub(crate) force: bool,
    /// Directory of the cluster.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) waiting: WaitFlags,
    #[command(flatten)]
    pub(crate) server: Server,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Zone {
    /// Lists the declared zones with their nodes.
    List,
    /// Declares a zone. Then start its nodes with the keys `zone` and `zones`.
    Add {
        /// Name of the zone.
        name: String,
    },
    /// Removes a zone that no node is in.
    Remove {
        /// Name of the zone.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// Id of the node.
    #[arg(value_name = "N")]
    pub(crate) node: u64,
    /// Lets the node lead again.
    #[arg(long)]
    pub(crate) undo: bool,
    #[command(flatten)]
    pub(crate) waiting: WaitFlags,
}

#[derive(Debug, Args)]
pub(crate) struct Rebalance {
    /// Waits until the cluster is balanced. Exits with 4 if balancing is paused or blocked, and with 1
    /// after --change-seconds.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Only shows the plan, as without any flag.
    #[arg(long, conflicts_with_all = ["wait", "pause", "resume", "bandwidth", "rebuild_after"])]
    pub(crate) dry_run: bool,
    /// Pauses balancing. Repairs, removals and moves that have begun go on.
    #[arg(long, conflicts_with = "resume")]
    pub(crate) pause: bool,
    /// Resumes balancing.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Limits the bytes per second that each node sends to copy replicas, also for copies in progress: a
    /// number, or with KiB, MiB or GiB, or `none` for no limit.
    #[arg(long, value_name = "B", value_parser = size_limit)]
    pub(crate) bandwidth: Option<i64>,
    /// Rebuilds the replicas of a node on the other nodes once the node has been down for this long: 90s,
    /// 15m, 6h, or `none` for never.
    #[arg(long, value_name = "AGE", value_parser = age)]
    pub(crate) rebuild_after: Option<i64>,
    #[command(flatten)]
    pub(crate) waiting: WaitFlags,
}

/// How long to wait for a change.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WaitFlags {
    /// How many seconds to wait for the change. After that, the cluster continues the change in the
    /// background.
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, value_parser = clap::value_parser!(u64).range(1..=604_800))]
    pub(crate) change_seconds: u64,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true).args(["group", "node"]))]
pub(crate) struct TransferLeader {
    /// The raft group whose leadership is transferred.
    #[arg(long, value_name = "G", requires = "to")]
    pub(crate) group: Option<u64>,
    /// Transfers all raft groups that this node leads.
    #[arg(long, value_name = "N")]
    pub(crate) node: Option<u64>,
    /// The new leader. Default with --node: for each raft group the member with the longest log.
    #[arg(long, value_name = "N")]
    pub(crate) to: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// Data directory of the stopped node.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) data_dir: PathBuf,
    /// Node whose disk is lost for good. Repeat the flag for each. The node can return only with an
    /// empty data directory.
    #[arg(long = "lost-node", value_name = "N")]
    pub(crate) lost_nodes: Vec<u64>,
    /// Data directory of another remaining node, which must be stopped. The command finds out which
    /// node has the longer log. With a profile it also asks running nodes.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) compare_with: Vec<PathBuf>,
    /// Recovers the node. Without this flag the command only shows what would be lost.
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Does not ask for confirmation.
    #[arg(long, requires = "accept_loss")]
    pub(crate) yes: bool,
}

impl Recover {
    /// Shows what would be lost, and asks for confirmation if no flag has given it.
    pub(super) fn confirm(&self, found: &str) -> Result<()> {
        if self.yes { Ok(()) } else { confirm::demand(found, SENTENCE) }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Compare {
    /// Compares only this channel.
    #[arg(long, value_name = "NAME", conflicts_with = "data_dirs", value_parser = channel_name)]
    pub(crate) channel: Option<String>,
    /// Makes every node read and verify all bytes of its replicas, and lists damaged ranges. Exits
    /// with 1 if there are any.
    #[arg(long, conflicts_with = "data_dirs")]
    pub(crate) deep: bool,
    /// With --deep: how many bytes each node reads per second at most. A number, or with KiB, MiB
    /// or GiB. Default: no limit.
    #[arg(long, value_name = "B", requires = "deep", value_parser = size)]
    pub(crate) rate: Option<u64>,
    /// Data directory or a copy of one. Repeat the flag for each.
    #[arg(long = "data-dir", value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) data_dirs: Vec<PathBuf>,
}
