//! Copies and repairs must not take all bandwidth from clients. So one limit applies to all copies and
//! repairs that this node sends. The catalogue (the cluster's replicated metadata) has its value.
//!
//! 1. Each piece of a transfer waits for the time that the earlier pieces of all transfers take at the limit.
//!    So a new limit also applies to running transfers.
//! 2. While a raft group is copied, its transfer may also send as many bytes as the group applies. So a copy
//!    catches up with its group at the rate of the limit, and ends under any load. The new replica must take
//!    that load anyway.
//!
//! The lowest limit is 64 KiB per second. Three transfers with pieces of 128 KiB then wait for 6 s each, and
//! a receiver waits for 10 s.
//!
//! Not here: the waiting itself (`tidelog_consensus::transport`).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_consensus::transport::BulkObject;
use tidelog_engine::directory::Clock;
use tidelog_wire::ids::GroupId;
use tidelog_wire::lengths::wide;

/// Transfers may make up for this much time, because timers wake them late.
const BURST: Duration = Duration::from_millis(20);
/// A group without a piece for this time is no longer being copied.
const IDLE: Duration = Duration::from_secs(10);

/// The limit, and what has been sent.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Bandwidth(Mutex<Budget>);

#[derive(Debug, Default)]
struct Budget {
    bytes_per_second: Option<u64>,
    /// When the pieces so far will have been sent, at the rate of the limit.
    free_at: Duration,
    credits: BTreeMap<GroupId, Credit>,
}

/// The bytes that a group may send beyond the limit.
#[derive(Debug, Default)]
struct Credit {
    bytes: u64,
    used_at: Duration,
}

impl Bandwidth {
    /// Sets the limit, and forgets the copies that have ended. Call it regularly.
    pub(in crate::runtime) fn update(&self, bytes_per_second: Option<u64>, now: Duration) {
        let mut budget = self.0.lock();
        if budget.bytes_per_second != bytes_per_second {
            *budget = Budget { bytes_per_second, ..Budget::default() };
        }
        budget.credits.retain(|_, credit| now.saturating_sub(credit.used_at) < IDLE);
    }

    /// Counts the bytes of applied entries.
    pub(in crate::runtime) fn applied(&self, group: GroupId, bytes: u64) {
        if let Some(credit) = self.0.lock().credits.get_mut(&group) {
            credit.bytes = credit.bytes.saturating_add(bytes);
        }
    }

    fn delay(&self, group: GroupId, bytes: u64, now: Duration) -> Option<Duration> {
        let mut budget = self.0.lock();
        let rate = budget.bytes_per_second?;
        let credit = budget.credits.entry(group).or_default();
        credit.used_at = now;
        if credit.bytes >= bytes {
            credit.bytes -= bytes;
            return None;
        }

        let start = budget.free_at.max(now.saturating_sub(BURST));
        let time = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate.max(1));
        budget.free_at = start.saturating_add(time);
        start.checked_sub(now)
    }
}

/// An object of a group that is sent within the limit.
pub(super) struct ThrottledObject {
    pub(super) object: Box<dyn BulkObject>,
    pub(super) group: GroupId,
    pub(super) bandwidth: Arc<Bandwidth>,
    pub(super) clock: Arc<dyn Clock>,
}

impl BulkObject for ThrottledObject {
    fn total(&self) -> u64 {
        self.object.total()
    }

    fn read(&mut self, position: u64, bytes_max: usize) -> io::Result<Bytes> {
        self.object.read(position, bytes_max)
    }

    fn delay(&self, bytes: usize) -> Option<Duration> {
        self.bandwidth.delay(self.group, wide(bytes), self.clock.now())
    }
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::transport::TransportTuning;

    use super::*;

    const PIECE: u64 = 128 << 10;
    const LOWEST: Option<u64> = Some(64 << 10);

    #[test]
    fn all_transfers_share_the_lowest_limit_and_none_times_out() {
        let bandwidth = Bandwidth::default();
        let tuning = TransportTuning::default();
        bandwidth.update(LOWEST, Duration::ZERO);

        let mut times = vec![Duration::ZERO; tuning.bulk_served_max];
        for _ in 0..10 {
            for (now, group) in times.iter_mut().zip(1..) {
                let delay = bandwidth.delay(GroupId(group), PIECE, *now).unwrap_or_default();
                assert!(delay < tuning.bulk_stall * 2 / 3, "{delay:?}");
                *now += delay;
            }
        }
        assert_eq!(times.last(), Some(&Duration::from_secs(58)));
    }

    #[test]
    fn only_the_writes_of_a_group_during_its_copy_raise_its_limit() {
        let bandwidth = Bandwidth::default();
        let group = GroupId(1);
        let at_once =
            |group, now| (0..9).take_while(|_| bandwidth.delay(group, PIECE, now).is_none()).count();
        bandwidth.update(LOWEST, IDLE);
        bandwidth.applied(group, 5 * PIECE);
        assert_eq!(at_once(group, IDLE), 1);

        bandwidth.applied(group, 5 * PIECE);
        assert_eq!((at_once(GroupId(2), IDLE), at_once(group, IDLE)), (0, 5));
        bandwidth.applied(group, 5 * PIECE);
        bandwidth.update(LOWEST, 2 * IDLE);
        assert_eq!(at_once(group, 2 * IDLE), 1);
    }
}
