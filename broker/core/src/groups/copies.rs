//! A mirror copies topics, and the offsets of consumer groups, from another cluster. It must not overwrite an
//! offset that a consumer has committed in this cluster.
//!
//! So a copied offset is marked: it has [`ConsumerOffset::COPIED`] in place of a leader epoch. The commit of
//! a client removes the mark, even if it repeats the offset. From then on, the consumer group ignores the
//! mirror's offsets for that log.
//!
//! Not here: when an offset may be copied (`tidelog-mirror`).

use tidelog_messages::access::Operation;
use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::Commit;
use tidelog_state::groups::{CommittedOffset, ConsumerCommand, ConsumerGroup, ConsumerOffset};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::LogId;

use super::coordinator::MissingGroupPolicy;
use super::{ConsumerGroups, offsets, positions};

impl ConsumerGroups<'_> {
    /// Sets and removes copied offsets. A repetition costs no raft entry.
    pub(super) async fn copy_commits(
        self,
        name: &str,
        commits: Vec<Commit>,
        mut remove: Vec<LogId>,
    ) -> Result<(), ErrorCode> {
        let missing = if commits.is_empty() { MissingGroupPolicy::Leave } else { MissingGroupPolicy::Create };
        let located = self.locate(Operation::Read, name, missing).await?.with_current_topics().await?;
        let command = |stored: Option<&ConsumerGroup>, is_settled: bool, claim| {
            let catalogue = located.catalogue();
            let changes = |log: LogId, new: Option<&ConsumerOffset>| {
                let differs =
                    |stored: &ConsumerGroup| stored.takes_copy(log) && stored.offsets.get(&log) != new;
                catalogue.takes_copied_offsets(log) && stored.filter(|_| is_settled).is_none_or(differs)
            };
            let set = commits.into_iter().map(|Commit { log, offset, metadata }| {
                let offset = CommittedOffset(offset);
                let leader_epoch = ConsumerOffset::COPIED;
                (log, ConsumerOffset { offset, leader_epoch, metadata })
            });
            let set: Vec<_> = set.filter(|(log, new)| changes(*log, Some(new))).collect();

            remove.retain(|log| changes(*log, None));
            if set.is_empty() && remove.is_empty() {
                return None;
            }
            if let Some(stored) = stored.filter(|_| remove.is_empty()) {
                remove = positions::outdated(&catalogue, stored, &set.iter().map(|(log, _)| *log).collect());
            }
            Some(ConsumerCommand::Copy { name: name.to_owned(), claim, set, remove })
        };
        located.commit(|_, _| Ok(()), command).await
    }

    /// Marks the offsets in `logs` as copied. They keep their values.
    pub(super) async fn yield_commits(self, name: &str, logs: Vec<LogId>) -> Result<(), ErrorCode> {
        let located = self.locate(Operation::Read, name, MissingGroupPolicy::Leave).await?;
        let mut is_done = false;
        let command = |stored: Option<&ConsumerGroup>, is_settled: bool, claim| {
            // A commit that is under way would be undone.
            is_done = is_settled;
            let group = stored.filter(|_| is_settled)?;
            let marked = |log: LogId| {
                let old = group.offsets.get(&log).filter(|_| !group.is_staged(log))?;
                Some((log, ConsumerOffset { leader_epoch: ConsumerOffset::COPIED, ..old.clone() }))
            };
            offsets::command(
                located,
                stored,
                is_settled,
                claim,
                logs.into_iter().filter_map(marked).collect(),
            )
        };
        located.commit(|_, _| Ok(()), command).await?;
        if is_done { Ok(()) } else { Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) }
    }
}

/// Whether the group has a copied offset for a log that is still mirrored. The consumer group must not expire
/// then, however long the source is down.
pub(super) fn is_mirrored(catalogue: &Catalogue, group: &ConsumerGroup) -> bool {
    group.offsets.iter().any(|(log, offset)| offset.is_copied() && catalogue.takes_copied_offsets(*log))
}
