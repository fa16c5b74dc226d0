//! Counts what the evidence shows: transfers of leadership, membership changes, and what a recovery
//! found.

use tidelog_consensus::core::{LeaderChange, MemberChange};
use tidelog_state::cluster::WantedRole;
use tidelog_wire::ids::{GroupId, NodeId, Term};

use crate::coverage::CoverageEvent;
use crate::world::World;

impl World {
    /// Counts a requested transfer of leadership if it succeeded. The target of a transfer is
    /// elected in the next term. If it is elected in a later term, the transfer was not the reason.
    pub(super) fn cover_leader(&mut self, change: &LeaderChange) {
        let asked = if change.here { self.asked_to_lead.remove(&change.group) } else { None };
        let Some((asked, term)) = asked else { return };
        let next = Term(term.get().saturating_add(1));
        self.coverage
            .add(CoverageEvent::HandedOver, u64::from((Some(asked), next) == (change.leader, change.term)));
    }

    pub(super) fn cover_change(&mut self, change: &MemberChange) {
        for (seen, happened) in [
            (CoverageEvent::MemberAdded, !change.add.is_empty()),
            (CoverageEvent::MemberPromoted, !change.promote.is_empty()),
            (CoverageEvent::MemberDemoted, !change.demote.is_empty()),
            (CoverageEvent::MemberRemoved, !change.remove.is_empty()),
            (CoverageEvent::JointLeft, change.is_empty()),
        ] {
            self.coverage.add(seen, u64::from(happened));
        }
    }

    /// A node transfers its leadership, either because it must leave the group, or to the preferred
    /// leader.
    pub(super) fn cover_transfer(&mut self, node: NodeId, group: GroupId, to: NodeId) {
        if self.asked_to_lead.get(&group).is_some_and(|(asked, _)| *asked == to) {
            return;
        }

        let Some(catalogue) = self.handle(node).map(|handle| handle.catalogue()) else { return };
        let own = catalogue.group(group).and_then(|placement| placement.on(node));
        let stays = own.is_some_and(|(_, replica)| replica.want == WantedRole::Voter);
        self.coverage.note(if stays {
            CoverageEvent::HandOverToPreferred
        } else {
            CoverageEvent::HandOverToLeave
        });
    }

    /// Counts what the recovery of a process found, and what it reused. Called when the process ends,
    /// because only then the counts are complete.
    pub(crate) fn cover_recovery(&mut self, node: NodeId) {
        let Some(running) = self.nodes.get(&node).and_then(|state| state.running.as_ref()) else { return };
        let counts = running.metrics.recovered();
        let reused = running.metrics.snapshot_bytes_reused.get();
        for (seen, count) in [
            (CoverageEvent::DamageScrubbed, running.metrics.scrub_damage.get()),
            (CoverageEvent::Buffered, running.metrics.buffered_bytes.get().min(1)),
            (CoverageEvent::TailCached, running.metrics.tail_cache_served_bytes.get().min(1)),
            (CoverageEvent::WrittenOnce, running.metrics.written_once_bytes.get().min(1)),
            (CoverageEvent::EntriesRepaired, running.metrics.repaired_entries.get()),
            (CoverageEvent::RecoveryKept, counts.kept_frames),
            (CoverageEvent::RecoveryCut, counts.cut_bytes.min(1)),
            (CoverageEvent::RecoveryReplayed, counts.replayed_frames),
            (CoverageEvent::SnapshotReused, reused.min(1)),
        ] {
            self.coverage.add(seen, count);
        }
    }
}
