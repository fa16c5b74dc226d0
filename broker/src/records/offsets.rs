//! Lookups of offsets, and the readers of logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use tidelog_consensus::core::{GroupStatus, ProposeError};
use tidelog_engine::log::{LogReader, ReadError};
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{Chain, GroupId, LogId, NodeId, Offset, TimestampMs};
use tidelog_wire::protocol::OffsetSpec;

use super::committed::Isolation;
use super::produce::Statuses;
use crate::{Broker, BrokerError, place, read_barrier};

/// An offset that [`Broker::list_offsets`] finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// The oldest one that clients can read.
    Earliest,
    /// The oldest one on this node. Only the archive has those before it.
    EarliestLocal,
    /// The next one that the log assigns.
    Latest,
    /// That of the first record at or after this time.
    Time(TimestampMs),
    /// That of the first record with the largest time.
    NewestRecord,
}

/// An offset, with the time of its record if the query was about times. `None` if there is no such record.
pub type FoundOffset = Option<(Offset, Option<TimestampMs>)>;

impl Broker {
    /// Finds offsets in many logs, on any node with a replica. Returns one result for each, in order. They include
    /// everything that was acknowledged before the call. That takes one quorum round for each raft group.
    pub async fn list_offsets(
        &self,
        queries: &[(LogId, OffsetQuery)],
    ) -> Vec<Result<FoundOffset, BrokerError>> {
        self.list_offsets_with(queries, Isolation::Uncommitted).await
    }

    /// As [`Broker::list_offsets`]. For a reader of committed records, a log ends at its last stable offset.
    pub async fn list_offsets_with(
        &self,
        queries: &[(LogId, OffsetQuery)],
        isolation: Isolation,
    ) -> Vec<Result<FoundOffset, BrokerError>> {
        let groups: Vec<_> = queries.iter().map(|(log, _)| self.visible_group(*log)).collect();
        let distinct: BTreeSet<GroupId> = groups.iter().flatten().copied().collect();
        let rounds =
            distinct.into_iter().map(|group| async move { (group, self.catch_up_group(group).await) });
        let rounds: BTreeMap<_, _> = join_all(rounds).await.into_iter().collect();
        let mut found = Vec::with_capacity(queries.len());
        for ((log, query), group) in queries.iter().zip(groups) {
            let round = group.and_then(|group| rounds.get(&group).cloned().unwrap_or(Ok(())));
            found.push(match round {
                Ok(()) => self.find_offset(*log, *query, isolation).await,
                Err(error) => Err(error),
            });
        }
        found
    }

    async fn find_offset(
        &self,
        log: LogId,
        query: OffsetQuery,
        isolation: Isolation,
    ) -> Result<FoundOffset, BrokerError> {
        let (reader, _) = self.reader(log, true).await?;
        let with_time = |found: Option<(Offset, TimestampMs)>| {
            let is_visible = |offset| isolation == Isolation::Uncommitted || offset < reader.stable_end();
            found.filter(|(offset, _)| is_visible(*offset)).map(|(offset, time)| (offset, Some(time)))
        };
        Ok(match query {
            OffsetQuery::Earliest => Some((self.start_of(&reader)?, None)),
            OffsetQuery::EarliestLocal => Some((reader.start(), None)),
            OffsetQuery::Latest => Some((reader.seeing(isolation.visible()).end(), None)),
            OffsetQuery::Time(time) => with_time(self.record_at_time(log, true, time).await?),
            OffsetQuery::NewestRecord => with_time(self.newest_record(log).await?),
        })
    }

    /// Looks up an offset. With `any_replica` this node answers from its own replica, which may
    /// lag. Otherwise only the leader answers, and for [`OffsetSpec::Latest`] it asks a quorum
    /// first, so that a deposed leader cannot answer.
    ///
    /// [`OffsetSpec::Latest`] also waits for commits: on return this node has applied everything
    /// that was acknowledged before the call.
    pub async fn offset_at(
        &self,
        log: LogId,
        at: OffsetSpec,
        any_replica: bool,
    ) -> Result<Offset, BrokerError> {
        self.check_log(Operation::Describe, log)?;
        match at {
            OffsetSpec::Earliest => {
                let (reader, _) = self.reader(log, any_replica).await?;
                self.start_of(&reader)
            }
            OffsetSpec::Latest | OffsetSpec::Stable => {
                if !any_replica {
                    let handle = self.open()?;
                    let group = self.led_group(handle, log)?;
                    read_barrier(handle, group, self.shared.limits.request).await?;
                }
                // Only now, because a snapshot may have replaced the log meanwhile.
                let (reader, _) = self.reader(log, true).await?;
                Ok(if at == OffsetSpec::Stable { reader.stable_end() } else { reader.end() })
            }
            OffsetSpec::Time(time) => {
                // Before the search, so that records which arrive meanwhile come after the answer.
                let end = self.reader(log, any_replica).await?.0.end();
                let found = self.record_at_time(log, any_replica, time).await?;
                Ok(found.map_or(end, |(offset, _)| offset))
            }
        }
    }

    /// Waits until this node's replica of `log` has everything that was acknowledged before the call.
    /// After that, lookups with `any_replica` are exact, although another node may lead.
    pub async fn catch_up(&self, log: LogId) -> Result<(), BrokerError> {
        self.catch_up_group(self.visible_group(log)?).await
    }

    /// The group of a log that the client may see.
    fn visible_group(&self, log: LogId) -> Result<GroupId, BrokerError> {
        self.check_log(Operation::Describe, log)?;
        place::group_of(&self.open()?.catalogue(), log)
    }

    async fn catch_up_group(&self, group: GroupId) -> Result<(), BrokerError> {
        let handle = self.open()?;
        if handle.status(group).is_none_or(|status| status.halted.is_some()) {
            return Err(ProposeError::not_leader(group, handle.leader(group)).into());
        }
        read_barrier(handle, group, self.shared.limits.request).await
    }

    /// Returns the chain of all records before `offset`, as this replica has it.
    ///
    /// # Errors
    /// [`BrokerError`]; `offset` must be the end of a batch.
    pub async fn chain_at(&self, log: LogId, offset: Offset) -> Result<Chain, BrokerError> {
        // A chain can confirm a guess of the records.
        self.check_log(Operation::Read, log)?;
        let (reader, _) = self.reader(log, true).await?;
        self.read_log(log, move || reader.chain_at(offset)).await
    }

    /// Runs a disk read on a thread that may block.
    pub(super) async fn read_log<T: Send + 'static>(
        &self,
        log: LogId,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, BrokerError> {
        match self.shared.effects.blocking(async move { read() }).await {
            Ok(read) => read.map_err(|error| BrokerError::of_read(log, error)),
            Err(error) => Err(BrokerError::ReadFailed { log, reason: error.to_string() }),
        }
    }

    /// The reader of a log, and whether this replica may lack acknowledged records. Without
    /// `any_replica`, only the leader has one. If this node has just become the leader, the call
    /// waits until it may answer, because some clients do not retry a lookup.
    pub(crate) async fn reader(
        &self,
        log: LogId,
        any_replica: bool,
    ) -> Result<(LogReader, bool), BrokerError> {
        let handle = self.open()?;
        let group = place::group_of(&handle.catalogue(), log)?;
        let mut current = check_current(self.shared.node, group, handle.status(group).as_deref());
        if !any_replica {
            if matches!(current, Err(BrokerError::NotReady { .. })) {
                let statuses = handle.watch_statuses();
                current = check_settled(
                    self.shared.node,
                    group,
                    statuses,
                    self.shared.effects.sleep(self.shared.limits.request),
                )
                .await;
            }
            current.clone()?;
        }
        let reader = handle.reader(log);
        let may_lag = current.is_err();
        Ok((reader.ok_or_else(|| BrokerError::NotReady { what: format!("log {log}") })?, may_lag))
    }
}

/// As [`check_current`], but waits while this node is a new leader.
async fn check_settled(
    here: NodeId,
    group: GroupId,
    mut statuses: Statuses,
    timeout: impl Future<Output = ()>,
) -> Result<(), BrokerError> {
    let check = |statuses: &Vec<Arc<GroupStatus>>| {
        let status = statuses.iter().find(|status| status.group == group);
        check_current(here, group, status.map(Arc::as_ref))
    };
    let settled = statuses.wait_for(|now| !matches!(check(now), Err(BrokerError::NotReady { .. })));
    // After the timeout, the status tells that the node is not ready.
    tokio::select! {
        biased;
        _ = settled => {}
        () = timeout => {}
    }
    let now = statuses.borrow();
    check(&now)
}

/// Fails unless this node leads `group` and has applied everything that was acknowledged before it
/// became the leader.
fn check_current(here: NodeId, group: GroupId, status: Option<&GroupStatus>) -> Result<(), BrokerError> {
    match status.and_then(|status| status.leader) {
        Some(leader) if leader == here && status.is_some_and(|status| status.serves) => Ok(()),
        Some(leader) if leader == here => {
            Err(BrokerError::NotReady { what: format!("group {group}, whose leader is new,") })
        }
        leader => Err(ProposeError::not_leader(group, leader).into()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::test_node::{GROUP, TIMEOUT, status};

    /// Story: librdkafka does not retry a lookup of offsets, and reported an error to its user when
    /// the leadership had just been transferred.
    /// A fetch failed at the same moment, and aiokafka repeated it without a pause.
    #[tokio::test(start_paused = true)]
    async fn a_read_waits_until_a_new_leader_may_answer() {
        let here = NodeId(0);
        let led_by = |leader, serves| {
            Arc::new(vec![Arc::new(GroupStatus { leader: Some(NodeId(leader)), serves, ..status(GROUP) })])
        };
        for (leader, expected) in
            [(0, Ok(())), (2, Err(ProposeError::NotLeader { group: GROUP, leader: NodeId(2) }.into()))]
        {
            let shown = watch::Sender::new(led_by(0, false));
            let asked =
                tokio::spawn(check_settled(here, GROUP, shown.subscribe(), tokio::time::sleep(TIMEOUT)));
            tokio::task::yield_now().await;
            assert!(!asked.is_finished());
            shown.send_replace(led_by(leader, leader == 0));
            assert_eq!(asked.await.unwrap(), expected);
        }
        let shown = watch::Sender::new(led_by(0, false));
        let found = check_settled(here, GROUP, shown.subscribe(), tokio::time::sleep(TIMEOUT)).await;
        assert!(matches!(found, Err(BrokerError::NotReady { .. })), "{found:?}");
    }

    /// A consumer has read up to an offset from the old leader. The new leader must not say that
    /// this offset does not exist, only because it has not applied it yet.
    #[test]
    fn a_new_leader_asks_to_wait_until_it_knows_what_was_acknowledged() {
        let here = NodeId(0);
        let check = |leader: Option<u64>, serves| {
            let status = GroupStatus { leader: leader.map(NodeId), serves, ..status(GROUP) };
            check_current(here, GROUP, Some(&status))
        };
        assert_eq!(check(Some(0), true), Ok(()));
        assert!(matches!(check(Some(0), false), Err(BrokerError::NotReady { .. })));
        let elsewhere = ProposeError::NotLeader { group: GROUP, leader: NodeId(2) };
        assert_eq!(check(Some(2), false), Err(elsewhere.into()));
        assert_eq!(check(None, false), Err(ProposeError::NoLeader { group: GROUP }.into()));
        assert_eq!(check_current(here, GROUP, None), Err(ProposeError::NoLeader { group: GROUP }.into()));
    }
}
