//! Clients ask where a log begins and ends, and a replica that lags would give an old answer. This module
//! looks up offsets, and *chains*: running hashes of a log up to an offset, by which tools compare replicas
//! and copies. Where an answer must be current, it first waits until this node's replica has everything that
//! was acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use tidelog_consensus::core::ProposeError;
use tidelog_engine::log::ReadError;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{Isolation, OffsetSpec};
use tidelog_wire::ids::{Chain, GroupId, LogId, Offset, TimestampMs};

use super::Records;
use super::committed::visible_to;
use crate::error::BrokerError;
use crate::place::{self, log_barrier, read_barrier};

/// An offset that [`Records::list_offsets`] finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// The oldest one that clients can read.
    Earliest,
    /// The oldest one on this node. Only the archive has those before it.
    EarliestLocal,
    /// The next one that the log assigns.
    Latest,
    /// The offset of the first record at or after this time.
    Time(TimestampMs),
    /// The offset of the first record with the largest time.
    NewestRecord,
}

/// An offset, with the time of its record if the query was about times. `None` if there is no such record.
pub type FoundOffset = Option<(Offset, Option<TimestampMs>)>;

impl Records<'_> {
    /// Finds offsets in many logs, on any node with a replica. Returns one result for each, in order. They include
    /// everything that was acknowledged before the call. That takes one quorum round for each raft group.
    /// For a reader of committed records, a log ends at its last stable offset.
    pub async fn list_offsets(
        self,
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
            let round = group.and_then(|group| {
                rounds.get(&group).cloned().unwrap_or(Ok(()))?;
                place::check_stays(self.context.open()?, group, *log)
            });
            found.push(match round {
                Ok(()) => self.find_offset(*log, *query, isolation).await,
                Err(error) => Err(error),
            });
        }
        found
    }

    async fn find_offset(
        self,
        log: LogId,
        query: OffsetQuery,
        isolation: Isolation,
    ) -> Result<FoundOffset, BrokerError> {
        let (reader, _) = self.context.reader(log, true).await?;
        let with_time = |found: Option<(Offset, TimestampMs)>| {
            let is_visible = |offset| isolation == Isolation::Uncommitted || offset < reader.stable_end();
            found.filter(|(offset, _)| is_visible(*offset)).map(|(offset, time)| (offset, Some(time)))
        };
        Ok(match query {
            OffsetQuery::Earliest => Some((self.start_of(&reader)?, None)),
            OffsetQuery::EarliestLocal => Some((reader.start(), None)),
            OffsetQuery::Latest => Some((reader.seeing(visible_to(isolation)).end(), None)),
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
        self,
        log: LogId,
        at: OffsetSpec,
        any_replica: bool,
    ) -> Result<Offset, BrokerError> {
        self.context.check_log(Operation::Describe, log)?;
        match at {
            OffsetSpec::Earliest => {
                let (reader, _) = self.context.reader(log, any_replica).await?;
                self.start_of(&reader)
            }
            OffsetSpec::Latest | OffsetSpec::Stable => {
                if !any_replica {
                    let handle = self.context.open()?;
                    let group = self.context.led_group(handle, log)?;
                    log_barrier(handle, group, log, self.context.limits().request).await?;
                }
                // Only now, because a snapshot may have replaced the log meanwhile.
                let (reader, _) = self.context.reader(log, true).await?;
                Ok(if at == OffsetSpec::Stable { reader.stable_end() } else { reader.end() })
            }
            OffsetSpec::Time(time) => {
                // Before the search, so that records which arrive meanwhile come after the answer.
                let end = self.context.reader(log, any_replica).await?.0.end();
                let found = self.record_at_time(log, any_replica, time).await?;
                Ok(found.map_or(end, |(offset, _)| offset))
            }
        }
    }

    /// Waits until this node's replica of `log` has everything that was acknowledged before the call.
    /// After that, lookups with `any_replica` are exact, although another node may lead.
    pub async fn catch_up(self, log: LogId) -> Result<(), BrokerError> {
        let group = self.visible_group(log)?;
        self.catch_up_group(group).await?;
        place::check_stays(self.context.open()?, group, log)
    }

    /// The raft group of a log that the client may see.
    fn visible_group(self, log: LogId) -> Result<GroupId, BrokerError> {
        self.context.check_log(Operation::Describe, log)?;
        let handle = self.context.open()?;
        place::current_group(handle, &handle.catalogue(), log)
    }

    async fn catch_up_group(self, group: GroupId) -> Result<(), BrokerError> {
        let handle = self.context.open()?;
        if handle.status(group).is_none_or(|status| status.halted.is_some()) {
            return Err(ProposeError::not_leader(group, handle.leader(group)).into());
        }
        read_barrier(handle, group, self.context.limits().request).await
    }

    /// Returns the chain of all records before `offset`, as this replica has it.
    ///
    /// # Errors
    /// [`BrokerError`]; `offset` must be the end of a batch.
    pub async fn chain_at(self, log: LogId, offset: Offset) -> Result<Chain, BrokerError> {
        // A chain can confirm a guess of the records. An observer compares replicas, and shows only the result.
        let needed = if self.context.is_observer() { Operation::Describe } else { Operation::Read };
        self.context.check_log(needed, log)?;
        let (reader, _) = self.context.reader(log, true).await?;
        self.read_log(log, move || reader.chain_at(offset)).await
    }

    /// Runs a disk read on a thread that may block.
    pub(super) async fn read_log<T: Send + 'static>(
        self,
        log: LogId,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, BrokerError> {
        match self.context.effects().blocking(async move { read() }).await {
            Ok(read) => read.map_err(|error| BrokerError::of_read(log, error)),
            Err(error) => Err(BrokerError::ReadFailed { log, reason: error.to_string() }),
        }
    }
}
