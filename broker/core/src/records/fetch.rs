//! A consumer wants new records from one or many logs with little delay, and the node must serve many
//! consumers with bounded memory. A *fetch* returns batches that raft has committed, as their producers sent
//! them. A reader of committed transactions gets no aborted records (`super::committed`).
//!
//! - The response has only whole batches. The first batch may exceed every limit, so that a client with small
//!   limits still advances (KIP-74).
//! - A fetch that finds too few bytes waits until the logs together have enough, or until its time is over.
//!   It never polls. An error of one log ends the wait.
//! - The logs are read in the order of the request. The caller changes that order from fetch to fetch, so
//!   that no log starves behind a busy log.
//! - The caller's thread never waits for the disk. It takes batches only from the *tail cache*, which has the
//!   newest batches in memory. Another thread reads the rest.
//! - A request may name thousands of idle logs. So the fetch checks the permission once for each channel, and
//!   the leader once for each raft group.
//!
//! The front-end bounds the memory of all responses with a [`ResponseBudget`]:
//!
//! 1. A fetch reserves what the budget can spare, reads that much, and keeps what it has read.
//! 2. Its first batch may be larger. The fetch keeps it if the budget has the difference at once. Otherwise it drops the
//!    batch, waits for exactly that size, and reads again. So a fetch waits only for memory that it needs.
//! 3. While it waits for records or for the archive (old segments in an object store), it holds only the
//!    memory of its batches. It stops waiting for more records if another fetch needs their memory.
//!
//! Not here: how the batches of each log fill the response (`parts`).

pub(super) mod parts;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tidelog_consensus::core::ProposeError;
use tidelog_engine::seeded;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{FetchRequest, Isolation, Traffic};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::LogMode;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset};
use tidelog_wire::lengths::wide;

use self::parts::{FetchedParts, Part};
use super::Records;
use super::committed::{HidingOutcome, visible_to};
use crate::effects::{BoxedFuture, Deadline};
use crate::error::{BrokerError, not_ready};
use crate::place;

/// The largest batch with Kafka's defaults. It is also the most that a fetch holds while it waits.
pub(crate) const USUAL_BATCH_BYTES: usize = (1 << 20) + (4 << 10);
/// Most reads at a time whose reservation may be too small for their first batch.
pub(super) const UNRESERVED_READS_MAX: usize = 8;
/// Time in which the cache of the archive answers.
pub(super) const CACHE_WAIT: Duration = Duration::from_millis(100);
/// Longest search for the outcomes of old transactions in one fetch. The next fetch continues it.
const SEARCH_MAX: Duration = Duration::from_secs(2);

/// What a fetch has read from one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedBatches {
    /// First offset that is not committed yet, as far as this node knows.
    pub high_watermark: Offset,
    /// First offset of the oldest open transaction, or else the high watermark.
    pub last_stable_offset: Offset,
    /// Oldest offset in the log.
    pub log_start: Offset,
    /// Offset of the next fetch.
    pub next_offset: Offset,
    /// Below this offset, compaction may have removed records.
    pub compacted_to: Offset,
    /// Whole batches, in order.
    pub batches: Vec<Bytes>,
}

/// The memory of one response, taken from the budget that all responses share.
pub trait ResponseBudget: Send {
    /// Completes once `bytes` in total are reserved. If the caller stops waiting, it keeps at least its
    /// earlier reservation. Callers that wait must hold nothing, or they could wait for each other.
    fn grow(&mut self, bytes: usize) -> impl Future<Output = ()> + Send;
    /// Releases everything beyond `bytes`.
    fn shrink(&mut self, bytes: usize);
    /// Reserves up to `bytes` in total, as far as other responses can spare them at once. At least the result is reserved then.
    fn reserve_spare(&mut self, bytes: usize) -> usize {
        self.grow(bytes).now_or_never().map_or(0, |()| bytes)
    }
    /// Completes once another response waits for the reserved memory.
    fn wanted(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// For a caller that bounds the memory of its reads itself.
#[derive(Debug)]
pub struct NoBudget;

impl ResponseBudget for NoBudget {
    async fn grow(&mut self, _: usize) {}

    fn shrink(&mut self, _: usize) {}
}

/// What to read from one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogFetch {
    /// The log.
    pub log: LogId,
    /// First offset. The response begins with the batch that contains it.
    pub offset: Offset,
    /// Most bytes of batches from this log.
    pub bytes_max: usize,
    /// Whether this node also answers if it does not lead the log. Its replica may lag.
    pub any_replica: bool,
    /// Whether open and aborted transactions are hidden.
    pub isolation: Isolation,
}

/// The common limits of a fetch from several logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchLimits {
    /// The fetch waits for so many bytes, but for at most about 1 MiB.
    pub bytes_min: usize,
    /// Most bytes of batches.
    pub bytes_max: usize,
    /// Longest wait. The limit of this node applies, too.
    pub wait: Duration,
}

impl Records<'_> {
    /// Reads committed batches from `request.offset` on, as [`Records::fetch_many`] does.
    ///
    /// Waits for `request.min_bytes`, at most `request.max_wait_ms` and the limit of this node.
    pub async fn fetch(
        self,
        request: &FetchRequest,
        budget: &mut impl ResponseBudget,
    ) -> Result<FetchedBatches, BrokerError> {
        let size = |bytes: u32| usize::try_from(bytes).unwrap_or(usize::MAX).max(1);
        let bytes_min = size(request.min_bytes);
        let bytes_max = size(request.max_bytes);
        let wait = Duration::from_millis(u64::from(request.max_wait_ms));
        let FetchRequest { log, offset, any_replica, isolation, .. } = *request;
        let one = LogFetch { log, offset, bytes_max, any_replica, isolation };
        let limits = FetchLimits { bytes_min, bytes_max, wait };
        let mut fetched = self.fetch_many(&[one], limits, budget).await;
        fetched.pop().unwrap_or_else(|| Err(BrokerError::Unexpected { outcome: "no log".to_owned() }))
    }

    /// Reads committed batches from several logs. Returns one result for each request, in order.
    /// `budget` covers the response on return.
    ///
    /// An offset below the first one that a log ever had is not an error, unless the log was
    /// trimmed: the response begins with the first record. So a consumer of the name's previous
    /// generation continues without a loss, also if it was behind.
    ///
    /// Returns early, with fewer bytes or none, when the time is over, the node stops, one of
    /// the logs has an error, or another fetch needs the memory of its batches.
    pub async fn fetch_many(
        self,
        requests: &[LogFetch],
        limits: FetchLimits,
        budget: &mut impl ResponseBudget,
    ) -> Vec<Result<FetchedBatches, BrokerError>> {
        let fetched = self.read_logs(requests, limits, budget).await;
        self.context.counts().fetches.inc();
        for (request, fetched) in requests.iter().zip(&fetched) {
            fetched.iter().for_each(|fetched| self.count_fetched(request.log, &fetched.batches));
        }
        fetched
    }

    /// As [`Records::fetch_many`], for the node's own use. It counts as no traffic.
    pub(crate) async fn read_logs(
        self,
        requests: &[LogFetch],
        limits: FetchLimits,
        budget: &mut impl ResponseBudget,
    ) -> Vec<Result<FetchedBatches, BrokerError>> {
        let handle = match self.context.open() {
            Ok(handle) => handle,
            Err(error) => return vec![Err(error); requests.len()],
        };
        let mut checks =
            Checks { handle, catalogue: handle.catalogue(), readable: None, led: BTreeSet::new() };
        let mut parts = Vec::with_capacity(requests.len());
        for request in requests {
            parts.push(self.part(request, &mut checks).await);
        }

        let mut fetched = self.gather(parts, limits, budget).await;
        let mut confirmed_by = None;
        for (&LogFetch { log, .. }, result) in requests.iter().zip(&mut fetched) {
            if let Err(error) = result {
                self.confirm_undecryptable(error, &mut confirmed_by).await;
            }
            // The deletion of its channel may have closed or removed the log before this task saw the catalogue.
            if matches!(result, Err(BrokerError::NotReady { .. }))
                && let Err(gone) = place::group_of(&handle.catalogue(), log)
            {
                *result = self.context.check_log(Operation::Read, log).and(Err(gone));
            }
        }
        fetched
    }

    /// Checks the permission and the leader of a log, unless an earlier log of the request has shown them.
    /// Returns its raft group, and whether this replica may lack acknowledged records.
    async fn check_fetch(
        self,
        request: &LogFetch,
        checks: &mut Checks<'_>,
    ) -> Result<(GroupId, bool), BrokerError> {
        let LogFetch { log, any_replica, .. } = *request;
        let is_next_channel = checks.readable != Some(log.generation);
        if is_next_channel {
            self.context.check_log(Operation::Read, log)?;
        }

        let group = place::current_group(checks.handle, &checks.catalogue, log)?;
        let mut may_lag = false;
        if !checks.led.contains(&group) {
            (_, may_lag) = self.context.reader(log, any_replica).await?;
            checks.led.extend((!may_lag).then_some(group));
        }
        if is_next_channel {
            checks.handle.note_use(log.generation);
            self.context.note_fetch(log.generation);
            checks.readable = Some(log.generation);
        }
        Ok((group, may_lag))
    }

    async fn part(self, request: &LogFetch, checks: &mut Checks<'_>) -> Result<Part, BrokerError> {
        let LogFetch { log, offset: mut asked, bytes_max, isolation, .. } = *request;
        let (group, may_lag) = self.check_fetch(request, checks).await?;
        let open = || {
            let open = checks.handle.readers().reader_with_marks(log);
            open.ok_or_else(|| not_ready!("{log:#}"))
        };
        let (mut reader, mut marks) = open()?;

        // The consumer may come from the source of a mirror, which is ahead.
        let may_lag = may_lag || marks.read(|marks| marks.mirror.mode) == LogMode::Mirrored;
        if asked > reader.end() && !may_lag {
            // Another replica may have told the client of newer records.
            self.catch_up(log).await?;
            // A snapshot may have replaced the log meanwhile.
            (reader, marks) = open()?;
        }

        let start = marks.log_start(&reader);
        let end = reader.end();
        let first = checks.catalogue.first_ever(log).unwrap_or(Offset::ZERO);
        if asked < first && start == first {
            asked = first;
        }
        if asked < start || asked > end && !may_lag {
            return Err(BrokerError::OffsetOutOfRange { log, asked, start, end });
        }

        let batches = Vec::new();
        let gap_to = Offset::ZERO;
        let visible = visible_to(if seeded!(ReadStableOffset) { Isolation::Uncommitted } else { isolation });
        Ok(Part {
            log,
            group,
            visible: reader.seeing(visible),
            isolation,
            reader,
            marks,
            may_lag,
            first: asked,
            next: asked,
            gap_to,
            bytes_left: bytes_max,
            batches,
        })
    }

    /// Reads all parts until that is enough, and returns what they have then.
    async fn gather(
        self,
        parts: Vec<Result<Part, BrokerError>>,
        limits: FetchLimits,
        budget: &mut impl ResponseBudget,
    ) -> Vec<Result<FetchedBatches, BrokerError>> {
        let deadline = self.context.effects().after(limits.wait.min(self.context.limits().fetch_wait));
        let bytes_max = limits.bytes_max.min(self.context.limits().fetch_bytes);
        let bytes_min = limits.bytes_min.min(bytes_max).min(USUAL_BATCH_BYTES);
        let mut gone = self.gone(parts.iter().flatten().map(|part| (part.log, part.group)).collect());
        let mut stopped = self.context.stopped();
        let mut gathering = FetchedParts { parts, bytes: 0, bytes_max, full: false };
        let mut has_news = gathering.is_behind();

        loop {
            if has_news {
                let before = gathering.bytes;
                gathering = self.read_more(gathering, bytes_max, deadline, budget).await;
                if before > 0 && gathering.bytes == before {
                    // The new records are not for this response: its part is full, or its log has an error.
                    break;
                }
            }
            if gathering.is_complete(bytes_min) || self.context.effects().has_passed(deadline) {
                break;
            }
            has_news = tokio::select! {
                biased;
                // Without more records, a log has become invalid, and a read says why.
                () = gathering.advanced() => true,
                () = &mut gone => break,
                () = budget.wanted(), if gathering.bytes > 0 => break,
                () = self.context.effects().sleep_until(deadline) => break,
                () = &mut stopped => break,
            };
        }

        self.hide_all_aborted(&mut gathering, budget).await;
        self.fetched(gathering.parts)
    }

    /// A search may wait for the archive. So a large response gives it only [`CACHE_WAIT`]. If that proves none
    /// of its batches, it frees the memory and searches on, for the next fetch.
    async fn hide_all_aborted(self, gathering: &mut FetchedParts, budget: &mut impl ResponseBudget) {
        let effects = self.context.effects();
        let is_large = gathering.bytes > USUAL_BATCH_BYTES;
        let deadline = effects.after(if is_large { CACHE_WAIT } else { SEARCH_MAX });
        let mut waiting = Vec::new();
        let mut is_empty = true;

        for slot in &mut gathering.parts {
            let Ok(part) = slot else { continue };
            let hidden = match part.isolation {
                Isolation::Committed => self.hide_aborted(&part.reader, &mut part.batches, deadline).await,
                Isolation::Uncommitted => Ok(HidingOutcome::default()),
            };
            match hidden {
                Ok(HidingOutcome { gap_to, unproven }) => {
                    part.gap_to = part.gap_to.max(gap_to);
                    part.next = unproven.map_or(part.next, |(_, base)| base.max(part.first));
                    is_empty &= part.batches.is_empty();
                    if let Some(batch) = unproven {
                        waiting.push((part.reader.clone(), batch, slot));
                    }
                }
                Err(error) => *slot = Err(error),
            }
        }

        if is_empty {
            budget.shrink(0);
        }
        if is_large && is_empty {
            let deadline = effects.after(SEARCH_MAX);
            for (reader, (producer, base), slot) in waiting {
                if let Err(error) = self.search(&reader, producer, base, deadline).await {
                    *slot = Err(error);
                }
            }
        }
    }

    /// Completes once one of the logs is deleted, or has left its raft group. Its files stay until the next
    /// checkpoint, so a waiting reader learns of it much later.
    fn gone(self, logs: Vec<(LogId, GroupId)>) -> BoxedFuture<()> {
        let catalogue = self.context.attached().map(NodeHandle::watch_catalogue);
        Box::pin(async move {
            if let Ok(mut catalogue) = catalogue {
                let mut known: Option<Arc<Catalogue>> = None;
                let is_gone = |now: &Arc<Catalogue>| {
                    let is_same =
                        known.replace(Arc::clone(now)).is_some_and(|known| now.has_kept_logs_since(&known));
                    !is_same && logs.iter().any(|(log, group)| check_listed(now, *group, *log).is_err())
                };
                if catalogue.wait_for(is_gone).await.is_ok() {
                    return;
                }
            }
            // The node stops, and `stopped` reports that.
            std::future::pending::<()>().await;
        })
    }

    /// The results for the logs. While the fetch waited, a channel may have been deleted, a raft group split,
    /// or a permission withdrawn.
    fn fetched(self, parts: Vec<Result<Part, BrokerError>>) -> Vec<Result<FetchedBatches, BrokerError>> {
        let catalogue = self.context.attached().map(NodeHandle::catalogue);
        let mut readable = None;
        let result = |part: Result<Part, BrokerError>| {
            let Part { log, group, reader, marks, next, gap_to, batches, .. } = part?;
            if batches.is_empty() {
                check_listed(catalogue.as_ref().map_err(Clone::clone)?, group, log)?;
            }
            if readable != Some(log.generation) {
                self.context.check_log(Operation::Read, log)?;
                readable = Some(log.generation);
            }

            // Before the high watermark, so that it is never above it.
            let last_stable_offset = reader.stable_end();
            let high_watermark = reader.end();
            let log_start = marks.log_start(&reader);

            // A restored log can have gaps, although it was never compacted here.
            let compacted_to = marks.goal().keys.max(gap_to);
            Ok(FetchedBatches {
                high_watermark,
                last_stable_offset,
                log_start,
                next_offset: next,
                compacted_to,
                batches,
            })
        };
        parts.into_iter().map(result).collect()
    }

    pub(crate) fn count_fetched(self, log: LogId, batches: &[Bytes]) {
        if batches.is_empty() {
            return;
        }

        let records = |batch: &Bytes| u64::try_from(BatchHeader::parse(batch).ok()?.record_count).ok();
        let records_out = batches.iter().filter_map(records).sum();
        let bytes_out = wide(batches.iter().map(Bytes::len).sum());
        self.context.counts().fetch_records.inc_by(records_out);
        self.context.counts().fetch_bytes.inc_by(bytes_out);
        self.shared.traffic.count(log.generation, Traffic { records_out, bytes_out, ..Traffic::default() });
    }

    /// Reads what is there, up to `bytes_max` in all and within the budget. Waits for memory up to the request limit.
    async fn read_more(
        self,
        mut gathering: FetchedParts,
        bytes_max: usize,
        deadline: Deadline,
        budget: &mut impl ResponseBudget,
    ) -> FetchedParts {
        // A read returns at least one batch, even a larger one.
        let batch_bytes = self.context.limits().batch_bytes.min(USUAL_BATCH_BYTES);
        let mut needed = gathering.bytes;
        let mut give_up_at = None;

        // Each further round has found a larger first batch than the one before.
        loop {
            let reserved = budget.reserve_spare(bytes_max.max(batch_bytes)).max(needed);
            gathering.bytes_max = bytes_max.min(reserved);
            gathering = self.read_local(gathering, reserved >= batch_bytes).await;

            let local = gathering.bytes;
            if local <= reserved || has_at_once(budget, local) {
                budget.shrink(local.max(needed));
                gathering =
                    self.read_archived(gathering, deadline, |bytes| budget.reserve_spare(bytes)).await;
                if gathering.bytes <= local.max(needed) || has_at_once(budget, gathering.bytes) {
                    budget.shrink(gathering.bytes);
                    return gathering;
                }
            }

            needed = gathering.bytes;
            gathering = gathering.unread();
            budget.shrink(0);

            let until = *give_up_at.get_or_insert_with(|| self.context.deadline());
            let error = tokio::select! {
                biased;
                () = budget.grow(needed) => continue,
                () = self.context.stopped() => BrokerError::from(ProposeError::Stopping),
                () = self.context.effects().sleep_until(until) => not_ready!("memory for the response"),
            };
            return gathering.give_up(&error);
        }
    }

    /// Reads the segments. A change of the thread costs more than a small read. So this thread takes the batches that the
    /// tail cache has, and one task reads all the rest. That task takes a turn unless a whole batch `is_reserved`.
    async fn read_local(self, mut gathering: FetchedParts, is_reserved: bool) -> FetchedParts {
        let count = gathering.parts.len();
        let bytes_max = gathering.bytes_max;
        let node = match self.context.attached() {
            Ok(node) => node,
            Err(error) => return gathering.give_up(&error),
        };
        if gathering.read_cached(node) {
            return gathering;
        }

        let turn = if is_reserved {
            None
        } else {
            let turn = self.context.turn(&self.shared.unreserved_reads, self.context.deadline()).await;
            let Some(turn) = turn else { return gathering.give_up(&not_ready!("memory for the response")) };
            Some(turn)
        };

        let node = node.clone();
        let reading = async move {
            let _turn = turn;
            gathering.read_files(&node);
            gathering
        };
        self.context.effects().blocking(reading).await.unwrap_or_else(|error| {
            let lost = || Err(not_ready!("a thread for reading ({error})"));
            let parts = std::iter::repeat_with(lost).take(count).collect();
            FetchedParts { parts, bytes: 0, bytes_max, full: true }
        })
    }
}

/// Fails if `log` is deleted, or if the catalogue has it in a later raft group than `group`.
fn check_listed(catalogue: &Catalogue, group: GroupId, log: LogId) -> Result<(), BrokerError> {
    let listed = place::group_of(catalogue, log)?;
    if listed <= group { Ok(()) } else { Err(ProposeError::NoLeader { group: listed }.into()) }
}

/// Reserves `bytes` in total, unless the response would have to wait for them.
fn has_at_once(budget: &mut impl ResponseBudget, bytes: usize) -> bool {
    budget.grow(bytes).now_or_never().is_some()
}

/// What the checks of the earlier logs of a request have shown.
struct Checks<'a> {
    handle: &'a NodeHandle,
    catalogue: Arc<Catalogue>,
    /// The last channel that the client may read.
    readable: Option<Generation>,
    /// The raft groups that this node leads.
    led: BTreeSet<GroupId>,
}

/// The first offset of a batch, and the one after its last.
pub(super) fn range_of(batch: &[u8]) -> Option<(Offset, Offset)> {
    let header = BatchHeader::parse(batch).ok()?;
    let last = header.base_offset.checked_add(i64::from(header.last_offset_delta))?;
    let first = u64::try_from(header.base_offset).ok()?;
    Some((Offset(first), u64::try_from(last).ok()?.checked_add(1).map(Offset)?))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidelog_engine::directory::{NewIdentity, Options};
    use tidelog_engine::replica::{Engine, LogConfig};
    use tidelog_engine::storage::sim_disk::SimDisk;
    use tidelog_messages::protocol::NewChannel;
    use tidelog_wire::ids::{Incarnation, NodeId, Partition, TimestampMs};

    use super::*;
    use crate::test_node::{CLUSTER, TestNode};

    struct UnlimitedBudget;

    impl ResponseBudget for UnlimitedBudget {
        async fn grow(&mut self, _: usize) {}

        fn shrink(&mut self, _: usize) {}
    }

    /// Regression: a fetch waited on a log that was opened again, or whose replica left the node.
    /// It used a processor until its timeout, then reported that there are no new records. Later it
    /// reported a deleted channel, although only the replica had moved.
    #[tokio::test]
    async fn a_fetch_whose_reader_becomes_invalid_is_told_to_retry_at_once() {
        let (node, broker) = TestNode::start_with_broker().await;
        let name = "orders".to_owned();
        let new = NewChannel { name, partitions: 1, replicas: None, segment_bytes: None };
        let generation = broker.channels().create_channel(new).await.unwrap().generation;
        let log = LogId { generation, partition: Partition(0) };

        // The log of another engine, because this test cannot remove a log of the node.
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        let identity = NewIdentity { cluster: CLUSTER, node: NodeId(0), incarnation: Incarnation(1) };
        Engine::format(&disk.storage(), dir, identity).unwrap();

        let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
        let engine = Engine::open(disk.storage(), dir, options).unwrap();
        let config = LogConfig { segment_bytes: 1 << 20, epoch_base: 0 };
        let limits = FetchLimits { bytes_min: 1, bytes_max: 1, wait: Duration::from_secs(30) };
        for is_removed in [false, true] {
            let (writer, _) = engine.open_log(log, config, None).unwrap();
            let reader = writer.reader();
            let next = Offset(0);
            let batches = Vec::new();
            let part = Part {
                log,
                group: place::group_of(&node.handle().catalogue(), log).unwrap(),
                visible: reader.clone(),
                isolation: Isolation::Uncommitted,
                reader,
                marks: node.handle().readers().reader_with_marks(log).unwrap().1,
                may_lag: true,
                first: next,
                next,
                gap_to: Offset::ZERO,
                bytes_left: 1,
                batches,
            };

            let mut budget = UnlimitedBudget;
            let fetching = broker.records().gather(vec![Ok(part)], limits, &mut budget);
            let ending = async {
                drop(writer);
                if is_removed {
                    engine.remove_log(log).unwrap();
                } else {
                    drop(engine.open_log(log, config, None).unwrap());
                }
            };
            let (found, ()) = tokio::join!(fetching, ending);
            assert!(matches!(found[..], [Err(BrokerError::NotReady { .. })]), "{found:?}");
        }
    }
}
