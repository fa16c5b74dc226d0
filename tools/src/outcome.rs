//! The `outcome` of a failed command that changes something, for programs.
//!
//! It describes the step that the error names. Steps that were complete before remain.

use tidelog_client::Outcome;
use tidelog_operations::OperationError;

use crate::arguments::{Channel, Command};
use crate::commands::access::acl::Permission;
use crate::commands::access::quota::Quota;
use crate::commands::access::user::User;
use crate::commands::cluster::arguments::{Cluster, Zone};
use crate::commands::cursor::Cursor;
use crate::commands::group::Group;
use crate::commands::keys::Keys;
use crate::commands::transaction::Transaction;
use crate::error::CliError;

impl Command {
    /// Whether the name of the cluster follows the result. A change of that name says it by itself.
    pub(crate) fn is_followed_by_name(&self) -> bool {
        self.has_side_effects() && !matches!(self, Self::Cluster(Cluster::Name { .. }))
    }

    /// Whether the command changes a cluster or its data.
    pub(crate) fn has_side_effects(&self) -> bool {
        match self {
            Self::Produce(_) | Self::Work(_) | Self::Import(_) | Self::Restore(_) => true,
            Self::Certs(certs) => certs.has_side_effects(),
            Self::Mirror(mirror) => mirror.has_side_effects(),
            Self::Keys(keys) => !matches!(keys, Keys::Generate { .. } | Keys::Status),
            Self::Backup(backup) => backup.has_side_effects(),
            Self::Channel(channel) => {
                !matches!(channel, Channel::List | Channel::Describe { .. } | Channel::Readers { .. })
            }
            Self::Cursor(cursor) => !matches!(cursor, Cursor::Get { .. } | Cursor::List { .. }),
            Self::Group(Group::Configure(_) | Group::Retry(_) | Group::Discard(_)) => true,
            Self::Group(Group::Reset(reset)) => reset.apply,
            Self::Group(Group::Delete { name, apply, .. }) => name.is_some() || *apply,
            Self::Transaction(transaction) => matches!(transaction, Transaction::Abort { .. }),
            Self::Health(flags) => flags.acknowledge.is_some(),
            Self::Consume(consume) => consume.group.is_some(),
            Self::User(user) => !matches!(user, User::List),
            Self::Acl(acl) => !matches!(acl, Permission::List),
            Self::Quota(quota) => !matches!(quota, Quota::List),
            Self::Cluster(Cluster::Init(_) | Cluster::Install(_) | Cluster::MoveRaftLog(_)) => false,
            Self::Cluster(Cluster::Name { name }) => name.is_some(),
            Self::Cluster(Cluster::Zone(zone)) => !matches!(zone, Zone::List),
            Self::Cluster(Cluster::Rebalance(asked)) => !asked.dry_run,
            Self::Cluster(Cluster::Recover(recover)) => recover.accept_loss,
            Self::Cluster(cluster) => !matches!(cluster, Cluster::Status | Cluster::Compare(_)),
            Self::Up(_)
            | Self::Down(_)
            | Self::RestartNode(_)
            | Self::Demo(_)
            | Self::Bench(_)
            | Self::Profile(_)
            | Self::Status { .. }
            | Self::Events(_)
            | Self::Connections(_)
            | Self::Doctor(_)
            | Self::Explain { .. }
            | Self::Group(Group::List | Group::Describe { .. } | Group::DeadLetters(_))
            | Self::Segment(_)
            | Self::WorkGuard
            | Self::Version
            | Self::Manual { .. }
            | Self::Token(_)
            | Self::Completions { .. } => false,
        }
    }
}

impl CliError {
    /// The outcome of the step that failed.
    #[expect(clippy::too_many_lines, reason = "one line for each error, so that a new one must be decided")]
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Client(error) => error.outcome(),
            Self::Operation(error) => outcome_of(error),
            Self::NotCommitted { source, .. } => source.outcome(),
            // The cluster continues with the change.
            Self::NotSettled { .. } | Self::ResultUnwritten { .. } => Outcome::Committed,
            // These records count as removed now, so a repetition would succeed without them.
            Self::RecordsGone { .. } => Outcome::Committed,
            Self::NotBalanced { .. } => Outcome::NotCommitted,
            Self::QueuesUnfinished { outcome, .. } => *outcome,
            // A new node may have joined before its process or files caused the error.
            Self::File { .. }
            | Self::Layout { .. }
            | Self::NodeEnded { .. }
            | Self::NotReady { .. }
            | Self::StillRunning { .. }
            | Self::NodeStillRuns { .. }
            | Self::Process { .. }
            | Self::Spawn { .. }
            | Self::Runtime { .. }
            | Self::Interrupted
            | Self::JobsUnconfirmed { .. }
            | Self::ReaderGone
            | Self::Archive(_)
            | Self::PartlyImported { .. }
            | Self::Incomplete { .. }
            | Self::PurgeHeld { .. }
            | Self::MirrorJobBehind { .. }
            | Self::MirrorJobFailed { .. }
            | Self::MirrorDiffers { .. }
            | Self::RecordsMissing { .. }
            | Self::RoundsFailed { .. }
            | Self::TopicRemains { .. }
            | Self::Recover(_)
            | Self::Offline(_)
            | Self::Repair(_)
            | Self::Tls(_) => Outcome::Unknown,
            Self::NoProfile
            | Self::OwnNode { .. }
            | Self::NoServer { .. }
            | Self::BadHosts { .. }
            | Self::InitExists { .. }
            | Self::BadBundle { .. }
            | Self::WrongMachine { .. }
            | Self::MachineTaken { .. }
            | Self::NoPackage { .. }
            | Self::NoSuchProfile { .. }
            | Self::ProfileName { .. }
            | Self::NoHome
            | Self::Key(_)
            | Self::KeySource(_)
            | Self::KeysUnknown { .. }
            | Self::KeysChanging
            | Self::NoMasterKey { .. }
            | Self::MasterKeyInUse { .. }
            | Self::StoreUnusable { .. }
            | Self::ShapeMismatch { .. }
            | Self::NoPorts { .. }
            | Self::PortsTaken { .. }
            | Self::CopyOfRunning { .. }
            | Self::InMemory { .. }
            | Self::BrokersUnusable { .. }
            | Self::ClientProperties { .. }
            | Self::DirectoryBusy { .. }
            | Self::NoCluster { .. }
            | Self::NotLocal { .. }
            | Self::ForeignFile { .. }
            | Self::TwoClusters { .. }
            | Self::ClusterStopped { .. }
            | Self::NoNode { .. }
            | Self::AuthorityExists { .. }
            | Self::StepNotSafe { .. }
            | Self::WrongStep { .. }
            | Self::NotRevoked { .. }
            | Self::CannotRevoke { .. }
            | Self::CertificatesUnknown { .. }
            | Self::Input(_)
            | Self::Stalled { .. }
            | Self::NoStream
            | Self::NoLeader { .. }
            | Self::GuaranteeBroken { .. }
            | Self::NoReplica { .. }
            | Self::Damaged { .. }
            | Self::LogsDiffer { .. }
            | Self::DamagedReplicas { .. }
            | Self::UnrecordedProcess { .. }
            | Self::LostNodeExists { .. }
            | Self::LongerLogElsewhere { .. }
            | Self::NodesNotCompared { .. }
            | Self::NotCompared { .. }
            | Self::ReplicasNotCompared { .. }
            | Self::NotFullyVerified { .. }
            | Self::NotRepaired { .. }
            | Self::MembersUnknown { .. }
            | Self::UnsafeChange { .. }
            | Self::RemovalCancelled { .. }
            | Self::AlreadyRemoved { .. }
            | Self::RemoteMember { .. }
            | Self::NoTransferTarget { .. }
            | Self::NotCreated { .. }
            | Self::NoCursor { .. }
            | Self::JobNotStarted { .. }
            | Self::NoShareGroup { .. }
            | Self::NoDeadLetter { .. }
            | Self::NoQueue { .. }
            | Self::NoTransactionalId { .. }
            | Self::NothingOpen { .. }
            | Self::NotHealthy { .. }
            | Self::HealthUnknown { .. }
            | Self::NotServed { .. }
            | Self::PartitionsUnread { .. }
            | Self::SearchStopped { .. }
            | Self::SearchIncomplete { .. }
            | Self::RecordsHeld { .. }
            | Self::WrongToken { .. }
            | Self::GroupsMissing
            | Self::ClientsMissing { .. }
            | Self::Password { .. }
            | Self::NoUser { .. }
            | Self::Token(_)
            | Self::TokenFile
            | Self::NoRule { .. }
            | Self::NoQuota { .. }
            | Self::UnknownCode { .. }
            | Self::FlagsConflict { .. }
            | Self::PurgeNotBegun { .. }
            | Self::MirrorBlocked { .. }
            | Self::MirrorIncomplete { .. }
            | Self::NotPromoted { .. }
            | Self::BadArchive { .. }
            | Self::Checkpoint(_)
            | Self::WhichCluster { .. }
            | Self::NoArchive
            | Self::NotConfirmed { .. } => Outcome::NotCommitted,
        }
    }
}

fn outcome_of(error: &OperationError) -> Outcome {
    use OperationError as Error;
    match error {
        Error::Request(error) if error.may_have_committed() => Outcome::Unknown,
        // The records were appended, and some replicas are behind.
        Error::NotCaughtUp { .. } => Outcome::Committed,
        Error::PromotionUnfinished { .. } | Error::KeysUnfinished { .. } => Outcome::Committed,
        // The name is taken or invalid. A node sends only a text, but the code in a message never changes.
        Error::NotBackedUp { why } if why.split(' ').next() == Some("E1255") => Outcome::NotCommitted,
        Error::NotRemoved { .. }
        | Error::NoResult
        | Error::Archive(_)
        | Error::Offline(_)
        | Error::NotBackedUp { .. }
        | Error::NoBarrier { .. }
        | Error::PartlyRestored { .. } => Outcome::Unknown,
        Error::Request(_)
        | Error::Checkpoint(_)
        | Error::UnknownChannel { .. }
        | Error::UnknownPartition { .. }
        | Error::SourceMismatch { .. }
        | Error::BadSource { .. }
        | Error::NoGroup { .. }
        | Error::NotArchived { .. }
        | Error::SeveralArchived { .. }
        | Error::BeyondUntil { .. }
        | Error::OneNewName { .. }
        | Error::OlderRecords { .. }
        | Error::OtherPartitions { .. }
        | Error::WithoutDelays { .. }
        | Error::QueueAhead { .. }
        | Error::QueueLacksLetters { .. }
        | Error::NoBackup { .. }
        | Error::NotEncrypting { .. }
        | Error::Key(_)
        | Error::KeysUnchecked { .. }
        | Error::RevokedInBackup { .. } => Outcome::NotCommitted,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::arguments::Arguments;

    #[test]
    fn commands_that_change_nothing_have_no_outcome() {
        let changes = |line: &str| {
            let words = std::iter::once("tidelog").chain(line.split(' '));
            Arguments::try_parse_from(words).unwrap().command.has_side_effects()
        };
        let changing = [
            "produce a",
            "channel create a",
            "channel delete a",
            "channel trim a --to 1",
            "cursor set a c 1",
            "cursor delete a c",
            "group delete a",
            "group retry a",
            "group discard a --all",
            "group delete --empty --apply",
            "health --acknowledge 1",
            "consume a --group g",
            "group reset a --to earliest --apply",
            "user set a",
            "acl add user:a read cluster",
            "cluster remove-node 1",
            "cluster transfer-leader --node 1",
            "cluster rebalance",
        ];
        assert!(changing.into_iter().all(changes));
        let reading = [
            "consume a",
            "channel list",
            "health",
            "group delete --empty",
            "group dead-letters a",
            "cursor get a c",
            "user list",
            "acl list",
            "group reset a --to 1",
            "cluster rebalance --dry-run",
        ];
        assert!(!reading.into_iter().any(changes));
    }
}
