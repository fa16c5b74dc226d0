//! Counts what the evidence shows: transfers of leadership, membership changes, and what a recovery
//! found.

use tidelog_consensus::core::{LeaderChange, MemberChange};
use tidelog_state::cluster::Want;
use tidelog_wire::ids::{GroupId, NodeId, Term};

use crate::coverage::Seen;
use crate::world::World;

impl World {
    /// Counts a requested transfer of leadership if it succeeded. The target of a transfer is
    /// elected in the next term. If it is elected in a later term, the transfer was not the reason.
    pub(super) fn cover_leader(&mut self, change: &LeaderChange) {
        let asked = if change.here { self.asked_to_lead.remove(&change.group) } else { None };
        let Some((asked, term)) = asked else { return };
        let next = Term(term.get().saturating_add(1));
        self.coverage.add(Seen::HandedOver, u64::from((Some(asked), next) == (change.leader, change.term)));
    }

    pub(super) fn cover_change(&mut self, change: &MemberChange) {
        for (seen, happened) in [
            (Seen::MemberAdded, !change.add.is_empty()),
            (Seen::MemberPromoted, !change.promote.is_empty()),
            (Seen::MemberDemoted, !change.demote.is_empty()),
            (Seen::MemberRemoved, !change.remove.is_empty()),
            (Seen::JointLeft, change.is_empty()),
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
        let stays = own.is_some_and(|(_, replica)| replica.want == Want::Voter);
        self.coverage.note(if stays { Seen::HandOverToPreferred } else { Seen::HandOverToLeave });
    }

    /// Counts what the recovery of a process found, and what it reused. Called when the process ends,
    /// because only then the counts are complete.
    pub(crate) fn cover_recovery(&mut self, node: NodeId) {
        let Some(running) = self.nodes.get(&node).and_then(|state| state.running.as_ref()) else { return };
        let counts = running.metrics.recovered();
        let reused = running.metrics.snapshot_bytes_reused.get();
        for (seen, count) in [
            (Seen::DamageScrubbed, running.metrics.scrub_damage.get()),
            (Seen::Buffered, running.metrics.buffered_bytes.get().min(1)),
            (Seen::TailCached, running.metrics.tail_cache_served_bytes.get().min(1)),
            (Seen::WrittenOnce, running.metrics.written_once_bytes.get().min(1)),
            (Seen::EntriesRepaired, running.metrics.repaired_entries.get()),
            (Seen::RecoveryKept, counts.kept_frames),
            (Seen::RecoveryCut, counts.cut_bytes.min(1)),
            (Seen::RecoveryReplayed, counts.replayed_frames),
            (Seen::SnapshotReused, reused.min(1)),
        ] {
            self.coverage.add(seen, count);
        }
    }
}
