//! The state of the scheduled backups: the newest complete backup, and the backup that is still due.
//!
//! A missed backup must stay known after a failover or a restart, also while the object store is down. So the
//! catalogue (the cluster's metadata) stores this state, and the leader of its raft group updates it.
//!
//! Not here: the schedule, and when a backup counts as missed (`tidelog_operations::backup::schedule`).

use tidelog_messages::protocol::EVENT_TEXT_BYTES_MAX;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::TimestampMs;

use crate::machine::catalogue::Catalogue;
use crate::outcome::Outcome;

/// The state of the schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduledBackups {
    /// The name of the newest complete one.
    pub newest: Option<String>,
    /// `None` while the store has the last one that was due.
    pub awaited: Option<AwaitedBackup>,
}

/// The store lacks the last backup that was due. The times are those of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitedBackup {
    /// When the first one was due that the cluster has waited for.
    pub due: TimestampMs,
    /// When a leader has begun to take it.
    pub since: TimestampMs,
    /// Why the last attempt has failed. Empty while the first one runs.
    pub error: String,
}

encode_struct! {
    ScheduledBackups { newest, awaited }
    AwaitedBackup { due, since, error: text EVENT_TEXT_BYTES_MAX }
}

impl Catalogue {
    /// `None` without a schedule.
    #[must_use]
    pub const fn scheduled_backups(&self) -> Option<&ScheduledBackups> {
        self.scheduled_backups.as_ref()
    }

    pub(crate) fn report_backups(&mut self, backups: Option<ScheduledBackups>) -> Outcome {
        self.scheduled_backups = backups;
        Outcome::Noted
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tidelog_wire::ids::NodeId;

    use super::*;
    use crate::command::MetaCommand;

    pub(crate) fn sample() -> MetaCommand {
        let awaited = AwaitedBackup { due: TimestampMs(5), since: TimestampMs(6), error: "down".to_owned() };
        let newest = Some("scheduled-1".to_owned());
        MetaCommand::ReportBackups(Some(ScheduledBackups { newest, awaited: Some(awaited) }))
    }

    #[test]
    fn a_checkpoint_has_the_scheduled_backups_at_its_end() {
        let mut catalogue = Catalogue::genesis(&[], &[NodeId(0)]);
        catalogue.apply(sample());
        let bytes = catalogue.encode();
        assert!(bytes.starts_with(&[13, 0]));
        assert!(bytes.ends_with(include_bytes!("../../testdata/format-3/scheduled-backups.bin")));
        assert_eq!(Catalogue::decode(&bytes).unwrap(), catalogue);
    }
}
