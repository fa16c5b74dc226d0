//! When old records are not removed, an operator needs to know what holds them. This module asks the leader
//! of each log of a channel what keeps the log start from advancing: for example the retention settings, an
//! open transaction, a work queue, a missing copy in the archive, or a backup.

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{HeldStart, Holder, LogStarts, typed};

use super::cache::ANSWER_WITHIN;
use crate::channels::settings::existing;
use crate::error::BrokerError;
use crate::monitoring::Monitoring;

impl Monitoring<'_> {
    /// Collects the starts from all nodes. Leaves out the names that the client may not see.
    pub(super) async fn log_starts(self, channel: &str) -> Result<Vec<LogStarts>, BrokerError> {
        let own = self.shared.own();
        let handle = self.context.open()?;
        let find = || existing(&handle.catalogue(), channel).map(|found| found.generation);
        let generation = if let Ok(generation) = find() {
            generation
        } else {
            let is_current = self.context.catch_up_catalogue().await;
            find().map_err(|error| error.unless_outdated(is_current))?
        };

        let request = typed::node_starts(generation);
        let mut all = Vec::new();
        for (_, part) in own.forwarder().ask_all(request, ANSWER_WITHIN).await {
            all.extend(part);
        }

        // A deposed leader may answer, too.
        all.sort_by_key(|one| (one.partition, std::cmp::Reverse(one.log.offset)));
        all.dedup_by_key(|one| one.partition);
        for LogStarts { log, archive, .. } in &mut all {
            for HeldStart { held_by, name, .. } in archive.iter_mut().chain([log]) {
                *name = name.take().filter(|name| self.may_see_holder(*held_by, name));
            }
        }
        Ok(all)
    }

    fn may_see_holder(self, holder: Holder, name: &str) -> bool {
        match holder {
            Holder::Retention | Holder::Transaction | Holder::Archive => true,
            Holder::Queue | Holder::Filter => self.consumer_groups().may_see(name),
            Holder::RunningBackup | Holder::Backup | Holder::UnknownBackup => {
                self.context.may(Operation::Describe, ResourceKind::Cluster, "")
            }
        }
    }
}
