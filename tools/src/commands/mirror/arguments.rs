//! The flags and help texts of `tidelog mirror`.

use clap::{Args, Subcommand};
use tidelog_messages::protocol::{FAILOVER_GAP, MirrorSpec};

use crate::confirm::Consent;
use crate::values::size;

#[derive(Debug, Subcommand)]
pub(crate) enum Mirror {
    /// Shows whether each topic, group and user would work, and what a mirror omits. Changes nothing.
    ///
    /// Exits with 1 if something forbids the mirror.
    Plan(Definition),
    /// Runs the checks of `plan`, and then keeps copying all matching topics, including those created later.
    ///
    /// The nodes copy in the background. For an existing mirror, the flags replace all earlier ones.
    Create(Definition),
    /// Shows how far the copies are behind the source, and why.
    ///
    /// Exits with 4 if a mirror has a finding, if its missing offsets are unknown, or if the time of --wait is over.
    Status(Status),
    /// Stops copying. The channels stay read-only.
    Pause(NameArgument),
    /// Continues after a pause, a restore or an unsafe recovery. Also retries halted channels if their cause
    /// may have gone away.
    Resume(NameArgument),
    /// Deletes channels, so that the mirror copies them anew.
    ///
    /// Records that the source no longer has are gone afterwards. A channel stays if the source does not show its topic.
    Recopy {
        /// Name of the mirror.
        name: String,
        /// These channels, with `*` for any text. Default: the channels that are halted, or unproven because
        /// they may have missed a tombstone.
        #[arg(long, value_name = "PATTERN,…", value_delimiter = ',')]
        topics: Vec<String>,
        /// Also deletes records that clients wrote to this cluster, and that `copy-tail` has not saved.
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Reads both sides again, and names the first difference of each partition.
    ///
    /// Exits with 0 if they are equal, with 3 if a part is only not copied yet, and otherwise with 1.
    Verify(NameArgument),
    /// Makes mirrored channels writable if everything at the source has been copied. Otherwise it changes
    /// nothing.
    ///
    /// First stop the producers and consumers of the source. The command takes at least 10 s.
    Promote {
        #[command(flatten)]
        selection: Selection,
        /// How long to wait for the last records, and for consumers to leave the source.
        #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(0..=86_400))]
        wait: u64,
    },
    /// Makes mirrored channels writable when the source is lost. Loses what is not copied yet.
    ///
    /// Without --accept-loss, it only prints the loss.
    Failover(Failover),
    /// Goes back to the source: makes the promoted channels read-only, and copies their new records and group offsets.
    ///
    /// First stop the clients of this cluster. A repetition continues the command, and writes no record twice.
    /// Exits with 3 if a transaction is still open or a group is still active after the time of --wait.
    /// Exits with 1 if the source still grants a permission that you have withdrawn here.
    Failback {
        /// Name of the mirror.
        name: String,
        /// How long to wait for open transactions and active groups.
        #[arg(long, value_name = "SECONDS", default_value_t = 90, value_parser = clap::value_parser!(u64).range(0..=86_400))]
        wait: u64,
    },
    /// Sends the committed records that were written after the promotion point to another cluster.
    ///
    /// Run it on the cluster that has these records, after making their channels read-only. A repetition
    /// continues it. Exits with 3 if a channel may get further records.
    CopyTail {
        /// Name of the mirror.
        name: String,
        /// The cluster to write to: the name of its file in the folder `mirror.sources` of the nodes.
        #[arg(long, value_name = "SOURCE")]
        to: String,
        /// Writes to topics with this text before their names, and commits no offsets of groups.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
    },
    /// Removes a mirror. Its channels stay, and those that are not promoted stay read-only.
    Delete {
        /// Name of the mirror.
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

impl Mirror {
    pub(crate) const fn has_side_effects(&self) -> bool {
        !matches!(
            self,
            Self::Plan(_)
                | Self::Status(_)
                | Self::Verify(_)
                | Self::Failover(Failover { accept_loss: false, .. })
        )
    }
}

#[derive(Debug, Args)]
pub(crate) struct NameArgument {
    /// Name of the mirror.
    pub(super) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct Definition {
    /// Name of the mirror. Each node needs the file NAME.properties in its folder `mirror.sources`, with the
    /// addresses and the login of the source.
    pub(super) name: String,
    /// The topics, with `*` for any text. A topic whose name begins with `__` needs a pattern that begins
    /// with `__`.
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',', required = true)]
    topics: Vec<String>,
    /// The groups whose offsets in these topics are copied.
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',', default_value = "*")]
    groups: Vec<String>,
    /// Does not copy the offsets of any group.
    #[arg(long, conflicts_with = "groups")]
    no_groups: bool,
    /// Also copies ACLs, but no passwords.
    #[arg(long)]
    acls: bool,
    /// Most bytes per second that the cluster fetches, such as 50MiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    rate: Option<u64>,
    /// Continues read-only channels that the source has mirrored from this cluster, and copies only the rest.
    #[arg(long)]
    pub(super) adopt: bool,
}

impl Definition {
    pub(super) fn spec(&self) -> MirrorSpec {
        let groups = if self.no_groups { Vec::new() } else { self.groups.clone() };
        MirrorSpec { topics: self.topics.clone(), groups, acls: self.acls, rate: self.rate }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    /// Name of the mirror. Default: all mirrors.
    pub(super) name: Option<String>,
    /// Only these channels, with `*` for any text.
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',', requires = "name")]
    pub(super) topics: Vec<String>,
    /// Also shows each partition.
    #[arg(long)]
    pub(super) partitions: bool,
    /// Waits up to this time until the mirror has everything that the source has now.
    #[arg(long, value_name = "SECONDS", requires = "name")]
    pub(super) wait: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Name of the mirror.
    pub(super) name: String,
    /// Only these channels, with `*` for any text. The mirror goes on with the others.
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',')]
    pub(super) topics: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Failover {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// New records begin this many offsets above the last known end of the source. Choose more than the
    /// number of records that any one partition of the source can have received since then.
    #[arg(long, value_name = "OFFSETS", default_value_t = FAILOVER_GAP)]
    pub(super) gap: u64,
    /// Carries the failover out. Nobody can undo it.
    #[arg(long)]
    pub(super) accept_loss: bool,
}
