//! Reads of decoded records, a page at a time.
//!
//! A step of a search never waits. Between two steps, this node watches its own replicas of the logs, also those that it
//! does not lead. They only say when to take the next step, so a replica that lags can delay a record but never hide it.
//! Each step checks the permission, the generation and the quota again.
//!
//! A client may read its answer slowly, so each page needs memory of the client's share:
//! 1. A step asks only for as many bytes as the share can spare. So pages become smaller long before the share is full.
//! 2. One record may be larger than that. If it does not fit, the session drops the page, waits for the memory, and
//!    repeats the step. So a read that waits holds nothing. The quota counts both steps.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::{BrokerError, Isolation, ResponseBudget as _};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{FoundRecord, Search, SearchPage, SearchStart, typed};
use tidelog_wire::ids::{LogId, Partition};
use tokio::time::{Instant, timeout_at};

use super::{ResponseBudget, Session, SessionError};

/// A page gets no further step after this time, or with these bytes.
const PAGE_TIME: Duration = Duration::from_secs(2);
const PAGE_BYTES: usize = 1 << 20;
/// The memory of an answer for each byte of its page: the records, and their encoding as text.
const ANSWER_FACTOR: usize = 3;
/// Longest wait for the memory of a large record.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Longest time between two steps. No replica announces an added partition.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The same if a log has no replica on this node, or no leader.
const UNWATCHED_PAUSE: Duration = Duration::from_millis(250);
/// Shortest time between two steps without a result. A follower may apply a record before its leader does.
const PAUSE_MIN: Duration = Duration::from_millis(10);

impl Session {
    /// A search for all committed records of a channel, from its first one. Change its fields for other reads.
    ///
    /// # Errors
    /// The client may not read the channel, or it does not exist.
    pub async fn search(&self, channel: &str) -> Result<Search, SessionError> {
        self.broker.check(Operation::Read, ResourceKind::Channel, channel)?;
        let find = || {
            self.broker.cluster().metadata(Some(&[channel.to_owned()])).map(|mut found| found.channels.pop())
        };

        // Another node may have created the channel, or created it again, a moment ago.
        let is_current = self.broker.catch_up_catalogue().await;
        let unknown = || BrokerError::UnknownChannel { name: channel.to_owned() }.unless_outdated(is_current);
        let found = find()?.ok_or_else(unknown)?;
        Ok(Search { follows: true, ..Search::of(found.generation) })
    }

    /// Returns the next page of `search` with a record or a gap, and advances `search`. After `wait`, and when the node stops,
    /// the page may be empty. The session keeps memory for the page until the next read, or the next [`Session::answer`].
    ///
    /// An empty page does not prove that there are no records: see [`SearchPage::left`] and [`SearchPage::unavailable`].
    ///
    /// # Errors
    /// `search` is unchanged.
    pub async fn read(&self, search: &mut Search, wait: Duration) -> Result<SearchPage, SessionError> {
        drop(self.replace_prepared(None));
        let mut advanced = search.clone();
        advanced.follows |= !wait.is_zero();
        if advanced.backward && advanced.follows {
            let reason = "a search that reads backward cannot follow new records".to_owned();
            return Err(BrokerError::InvalidRequest { reason }.into());
        }

        let _following = (!wait.is_zero()).then(|| Arc::clone(&self.following));
        let (page, budget) = self.unless_revoked(Box::pin(self.follow(&mut advanced, wait))).await?;
        self.replace_prepared(Some(budget));
        *search = advanced;
        Ok(page)
    }

    /// Whether a read that may wait for new records is under way.
    pub(super) fn awaits_records(&self) -> bool {
        Arc::strong_count(&self.following) > 1
    }

    async fn follow(
        &self,
        search: &mut Search,
        wait: Duration,
    ) -> Result<(SearchPage, ResponseBudget), SessionError> {
        let begun = Instant::now();
        loop {
            let next_step = Instant::now() + PAUSE_MIN;
            let mut budget = self.response_memory();
            let page = Box::pin(self.page(search, &mut budget)).await?;
            let lacks_partition =
                page.unavailable.as_ref().is_some_and(|missing| !missing.partitions.is_empty());
            let begins_at_end =
                search.follows && search.position.is_none() && search.start == SearchStart::Latest;

            // The end that such a partition has later would skip the records in between.
            if begins_at_end && lacks_partition {
                return Err(BrokerError::NotReady { what: "a partition without a leader".to_owned() }.into());
            }

            search.position = Some(page.position.clone());
            let left = wait.saturating_sub(begun.elapsed());
            if !page.records.is_empty() || !page.gaps.is_empty() || left.is_zero() {
                return Ok((page, budget));
            }
            if page.left == 0 {
                self.appended(search, &page, left).await;
                tokio::time::sleep_until(next_step).await;
            }
            if self.broker.is_stopping() {
                return Ok((page, budget));
            }
        }
    }

    /// Joins the steps of about 2 s, so that most searches need one page.
    async fn page(&self, search: &Search, budget: &mut ResponseBudget) -> Result<SearchPage, SessionError> {
        let deadline = Instant::now() + PAGE_TIME;
        let mut page = self.first_step(search, budget).await?;
        loop {
            let count = search.count.saturating_sub(u32::try_from(page.records.len()).unwrap_or(u32::MAX));
            let bytes = bytes_of(&page);
            let space = self.spare_bytes(search).saturating_sub(bytes);
            let is_full = count == 0 || bytes >= PAGE_BYTES || space < bytes;
            let has_trouble = !page.gaps.is_empty() || page.unavailable.is_some();
            if is_full || has_trouble || page.left == 0 || Instant::now() >= deadline {
                return Ok(*page);
            }

            let rest = Search { count, position: Some(page.position.clone()), ..search.clone() };
            // The quota has counted the records so far, so the client must get them. Its next request meets a lasting error.
            let Ok(Ok(mut next)) = timeout_at(deadline + PAGE_TIME, self.step(rest, space)).await else {
                return Ok(*page);
            };
            if !budget.resize_at_once(self.memory_for(bytes + bytes_of(&next))) {
                return Ok(*page);
            }

            page.records.append(&mut next.records);
            next.records = std::mem::take(&mut page.records);
            page = next;
        }
    }

    /// Takes a step, and reserves the memory for its records in `budget`.
    async fn first_step(
        &self,
        search: &Search,
        budget: &mut ResponseBudget,
    ) -> Result<Box<SearchPage>, SessionError> {
        let deadline = Instant::now() + MEMORY_WAIT_MAX;
        let spare_bytes = self.spare_bytes(search);
        loop {
            let page = self.step(search.clone(), spare_bytes).await?;
            let bytes = self.memory_for(bytes_of(&page));
            if budget.resize_at_once(bytes) {
                return Ok(page);
            }

            drop(page);
            budget.shrink(0);
            if Instant::now() >= deadline || timeout_at(deadline, budget.grow(bytes)).await.is_err() {
                return Err(SessionError::NoMemory { bytes });
            }
        }
    }

    async fn step(&self, mut search: Search, bytes_max: usize) -> Result<Box<SearchPage>, SessionError> {
        search.bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
        Ok(Box::pin(self.broker.ask(typed::search_step(search))).await?)
    }

    /// The bytes of records that the client's share can spare for a page of `search` at the moment.
    fn spare_bytes(&self, search: &Search) -> usize {
        let spare = self.response_memory().reserve_spare(2 * PAGE_BYTES * ANSWER_FACTOR) / ANSWER_FACTOR;
        spare.min(usize::try_from(search.bytes_max).unwrap_or(usize::MAX)).max(1)
    }

    fn memory_for(&self, page_bytes: usize) -> usize {
        self.clients.limits().counted(page_bytes.saturating_mul(ANSWER_FACTOR))
    }

    /// Completes when a log may have grown since `page`, and at the latest after `wait`.
    async fn appended(&self, search: &Search, page: &SearchPage, wait: Duration) {
        let isolation = if search.filter.uncommitted { Isolation::Uncommitted } else { Isolation::Committed };
        let mut watch = self.broker.records().watch();
        let mut pause = PAUSE_MAX;
        drop(watch.take_due());
        for (partition, end) in (0..).map(Partition).zip(&page.ends) {
            let log = LogId { generation: search.generation, partition };
            let is_read = search.partition.is_none_or(|only| only == partition);
            if is_read && !end.is_some_and(|end| watch.add(partition, log, end, isolation)) {
                pause = UNWATCHED_PAUSE;
            }
        }

        watch.begin_wait(pause.min(wait));
        watch.wait().await;
    }
}

fn bytes_of(page: &SearchPage) -> usize {
    page.records.iter().map(FoundRecord::size).sum()
}
