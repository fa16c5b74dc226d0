//! Traffic between zones (Kafka's racks) is slow and often costs money. So a consumer that names its zone may
//! read from a follower in that zone ([KIP-392]). This module decides which replica serves the consumer.
//!
//! 1. The leader refers the consumer to a voter in that zone, if the voter is connected and has caught up.
//!    The leader does so only for an offset that it has on its own disk.
//! 2. That follower serves committed records. Every [`CURRENT_FOR`], it proves with raft's read index that it
//!    has all acknowledged records. It skips the proof in a hibernated (idle) raft group, where all replicas
//!    have every entry. So a follower that lags or is cut off does not look like an idle log.
//! 3. A follower gives no final answer. If it has no proof, or lacks the offset, the consumer returns to the
//!    leader. So only the leader can make a consumer reset its offset.
//! 4. If the consumer returns at the same offset, the leader serves it for [`HELD_FOR`]. So the consumer
//!    advances, whatever is wrong with the follower or with the network to the follower.
//! 5. Some clients return to the leader after every answer. So if there was nothing to read, the leader
//!    refers the consumer again. The exceptions are a consumer that returns as if after a timeout, and a
//!    consumer that returns again and again without waiting.
//!
//! Not here: the reads, which check the permissions (`super::fetch`).
//!
//! [KIP-392]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-392%3A+Allow+consumers+to+fetch+from+closest+replica

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_consensus::core::{GroupStatus, Role, SnapshotPhase};
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::Isolation;
use tidelog_node::runtime::{Confirmation, NodeHandle};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LeaderEpoch, LogId, NodeId, Offset};

use super::Records;

use crate::effects::Deadline;
use crate::place::{self, read_barrier};

/// How long the proof is valid that a follower is current.
const CURRENT_FOR: Duration = Duration::from_secs(2);
/// Longest wait for such a proof.
const PROOF_MAX: Duration = Duration::from_secs(1);
/// How long the leader serves a consumer that got nothing from the follower.
const HELD_FOR: Duration = Duration::from_secs(30);
/// A consumer that returns within this range has waited for records at the follower. Clients wait 0.5 s by default.
const EMPTY_FETCH: Range<Duration> = Duration::from_millis(50)..Duration::from_secs(10);
/// How often in a row it may return sooner, because another partition had records.
const EARLY_RETURNS_MAX: u8 = 16;
/// Most referrals that a connection remembers. The leader serves further logs itself.
const REFERRALS_MAX: usize = 8_192;
/// A referral of this age makes space for another one. Clients give up a dead follower earlier.
const REFERRAL_AGE_MAX: Duration = Duration::from_secs(120);

/// Where a consumer continues in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    /// The log.
    pub log: LogId,
    /// The next offset.
    pub offset: Offset,
    /// The leader epoch of the last batch that it has read, if it tells that.
    pub last_epoch: Option<LeaderEpoch>,
}

/// The replica that serves a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the variants explain the fields")]
pub enum Source {
    /// The leader, as for a consumer without a zone. That may be this node.
    Leader,
    /// This node, although it follows. After an error of the read, the consumer must ask the leader.
    ThisFollower,
    /// The follower on `node`. This node leads, and its log has these ends.
    OtherFollower { node: NodeId, log_start: Offset, last_stable_offset: Offset, high_watermark: Offset },
}

#[derive(Clone, Copy, Debug)]
enum Referral {
    /// The consumer was sent to a follower at this offset and time. It may come back so many times without a wait.
    Sent { offset: Offset, at: Duration, returns_left: u8 },
    /// It has returned without progress.
    Held { until: Duration },
}

impl Referral {
    /// What follows `last` if the consumer asks the leader for `offset`. It can read up to `end`.
    fn after(last: Option<Self>, offset: Offset, end: Offset, now: Duration) -> Self {
        let returns_left = match last {
            Some(held @ Self::Held { until }) if now < until => return held,
            Some(Self::Sent { offset: sent, at, returns_left }) if sent == offset => {
                let away = now.saturating_sub(at);
                if returns_left == 0 || away >= EMPTY_FETCH.end {
                    return Self::Held { until: now.saturating_add(HELD_FOR) };
                }
                if away < EMPTY_FETCH.start { returns_left - 1 } else { EARLY_RETURNS_MAX }
            }
            None | Some(Self::Held { .. } | Self::Sent { .. }) => EARLY_RETURNS_MAX,
        };
        Self::Sent { offset, at: now, returns_left: if offset < end { 0 } else { returns_left } }
    }

    fn kept_until(self) -> Duration {
        match self {
            Self::Sent { at, .. } => at.saturating_add(REFERRAL_AGE_MAX),
            Self::Held { until } => until,
        }
    }
}

/// What a node remembers about the reads of one connection.
#[derive(Debug, Default)]
pub struct ZoneReads {
    referrals: BTreeMap<LogId, Referral>,
    /// Until when the replicas of this node count as current.
    current: BTreeMap<GroupId, Deadline>,
}

impl ZoneReads {
    /// Returns the source for each of the `reads` of a consumer in `zone`, in order. `has_address` says whether
    /// the consumer can connect to a node. Waits up to 1 s.
    pub async fn route(
        &mut self,
        records: Records<'_>,
        zone: &str,
        isolation: Isolation,
        has_address: impl Fn(NodeId) -> bool,
        reads: &[FetchPosition],
    ) -> Vec<Source> {
        let Ok(handle) = records.context.open() else { return vec![Source::Leader; reads.len()] };
        let catalogue = handle.catalogue();
        let group_of = |read: &FetchPosition| {
            records.context.check_log(Operation::Read, read.log).ok()?;
            place::current_group(handle, &catalogue, read.log).ok()
        };
        let reads: Vec<_> = reads.iter().map(|read| (*read, group_of(read))).collect();
        if catalogue.zone_of(records.context.node()) == Some(zone) {
            return self.follow(records, handle, &reads).await;
        }

        if self.referrals.len() >= REFERRALS_MAX {
            let now = records.context.effects().now();
            self.referrals.retain(|_, referral| now < referral.kept_until());
        }

        let mut followers = BTreeMap::new();
        let find = |group| follower_in(handle, &catalogue, group, zone).filter(|node| has_address(*node));
        let mut refer = |(read, group): &(FetchPosition, Option<GroupId>)| {
            let group = (*group)?;
            let node = (*followers.entry(group).or_insert_with(|| find(group)))?;
            self.refer(records, handle, *read, isolation, node)
        };
        reads.iter().map(|read| refer(read).unwrap_or(Source::Leader)).collect()
    }

    fn refer(
        &mut self,
        records: Records<'_>,
        handle: &NodeHandle,
        read: FetchPosition,
        isolation: Isolation,
        node: NodeId,
    ) -> Option<Source> {
        let effects = records.context.effects();
        let reader = handle.reader(read.log)?;
        // Before the high watermark, so that it is never above it.
        let last_stable_offset = reader.stable_end();
        let log_start = handle.log_start(read.log)?;
        let high_watermark = reader.end();
        if !(log_start.max(reader.start())..=high_watermark).contains(&read.offset) {
            return None;
        }

        let last = self.referrals.get(&read.log).copied();
        if last.is_none() && self.referrals.len() >= REFERRALS_MAX {
            return None;
        }

        let end = if isolation == Isolation::Committed { last_stable_offset } else { high_watermark };
        let next = Referral::after(last, read.offset, end, effects.now());
        self.referrals.insert(read.log, next);
        let follower = Source::OtherFollower { node, log_start, last_stable_offset, high_watermark };
        matches!(next, Referral::Sent { .. }).then_some(follower)
    }

    /// The sources if this node is in the zone of the consumer.
    async fn follow(
        &mut self,
        records: Records<'_>,
        handle: &NodeHandle,
        reads: &[(FetchPosition, Option<GroupId>)],
    ) -> Vec<Source> {
        let effects = records.context.effects();
        // For each raft group: whether the consumer is ahead of this replica in one of the logs.
        let mut groups: BTreeMap<GroupId, bool> = BTreeMap::new();
        for (read, group) in reads.iter().filter_map(|(read, group)| Some((read, (*group)?))) {
            *groups.entry(group).or_default() |=
                handle.reader(read.log).is_none_or(|log| log.end() < read.offset);
        }

        self.current.retain(|_, until| !effects.has_passed(*until));
        let proven = &self.current;
        let checks = groups.into_iter().map(|(group, is_ahead)| async move {
            let status = handle.status(group).filter(|status| follows(status))?;
            let until = proven.get(&group).copied().filter(|_| !is_ahead);
            // A raft group hibernates only if all members have every entry. A read index would wake it.
            let is_idle = status.hibernated
                && status.applied == status.last
                && !is_ahead
                && handle.confirmation() == Confirmation::Recent;
            if until.is_none() && !is_idle {
                effects.timeout(PROOF_MAX, read_barrier(handle, group, PROOF_MAX)).await.ok()?.ok()?;
            }
            Some((group, until.unwrap_or_else(|| effects.after(CURRENT_FOR))))
        });

        let current: BTreeMap<GroupId, Deadline> = join_all(checks).await.into_iter().flatten().collect();
        let source = |(read, group): &(FetchPosition, Option<GroupId>)| {
            let serves =
                group.is_some_and(|group| current.contains_key(&group)) && continues(records, handle, read);
            if serves { Source::ThisFollower } else { Source::Leader }
        };
        let sources = reads.iter().map(source).collect();
        self.current.extend(current);
        sources
    }
}

/// Whether a replica is a voter that works and knows its leader.
fn follows(status: &GroupStatus) -> bool {
    status.role == Role::Follower && status.leader.is_some() && status.snapshot == SnapshotPhase::None
}

/// Whether this replica has the offset, and the history that the consumer has read before it.
fn continues(records: Records<'_>, handle: &NodeHandle, read: &FetchPosition) -> bool {
    let Some(reader) = handle.reader(read.log) else { return false };
    read.offset <= reader.end()
        && read.last_epoch.is_none_or(|last| records.has_history(&reader, read.offset, last))
}

/// A voter in `zone` that can serve the logs of `group`. `None` unless this node leads the raft group.
fn follower_in(handle: &NodeHandle, catalogue: &Catalogue, group: GroupId, zone: &str) -> Option<NodeId> {
    let status = handle.status(group).filter(|status| status.serves)?;
    let in_sync = status.peers.iter().filter(|peer| peer.active && peer.caught_up && !peer.learner);
    // The peers of a hibernated raft group look active after their connection has ended.
    let serves = |node: &NodeId| handle.connected().contains(node) && handle.serving_nodes().contains(node);
    in_sync.map(|peer| peer.node).filter(|node| catalogue.zone_of(*node) == Some(zone)).find(serves)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 100 requests for offset 5 the leader refers before it serves the consumer itself.
    fn referrals(pause_ms: u64, end: impl Fn(u64) -> u64) -> usize {
        let mut last = None;
        let is_referred = |request: &u64| {
            let now = Duration::from_millis(request * pause_ms);
            last = Some(Referral::after(last, Offset(5), Offset(end(*request)), now));
            matches!(last, Some(Referral::Sent { .. }))
        };
        (0..100).take_while(is_referred).count()
    }

    /// Regression: kafka-python 3.0.13 asks the leader again after each answer of a follower. After an empty one, the leader
    /// took the follower for failed. So all records of a channel with pauses came from another zone.
    #[test]
    fn a_consumer_that_had_nothing_to_read_stays_in_its_zone() {
        assert_eq!(referrals(500, |_| 5), 100);
    }

    #[test]
    fn the_leader_takes_over_from_a_follower_that_fails() {
        assert_eq!(referrals(500, |request| 5 + request / 10), 11, "it withholds a record");
        assert_eq!(referrals(30_000, |_| 5), 1, "it does not answer");
        assert_eq!(referrals(1, |_| 5), 17, "it refuses at once");
    }
}
