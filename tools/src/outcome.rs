//! Which commands change something. If such a command fails, it reports an `outcome` for programs.
//!
//! Not here: the outcome of each error, which its row in `crate::error` names.

use crate::arguments::{Channel, Command};
use crate::commands::access::acl::Permission;
use crate::commands::access::quota::Quota;
use crate::commands::access::user::User;
use crate::commands::cluster::arguments::{Cluster, Zone};
use crate::commands::cursor::Cursor;
use crate::commands::group::Group;
use crate::commands::keys::Keys;
use crate::commands::transaction::Transaction;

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
            Self::Channel(Channel::Configure { dry_run, .. }) => !dry_run,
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
            Self::Cluster(Cluster::Config(config)) => config.has_side_effects(),
            Self::Cluster(Cluster::Zone(zone)) => !matches!(zone, Zone::List),
            Self::Cluster(Cluster::Rebalance(asked)) => !asked.dry_run,
            Self::Cluster(Cluster::Recover(recover)) => recover.accept_loss,
            Self::Cluster(cluster) => !matches!(cluster, Cluster::Status | Cluster::Compare(_)),
            Self::Dev(_)
            | Self::DevGuard(_)
            | Self::Up(_)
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
            "channel configure a --partitions 2 --dry-run",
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
