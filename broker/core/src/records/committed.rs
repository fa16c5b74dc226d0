//! A reader of committed records must not see aborted transactions. In Kafka, each client filters them out
//! itself ([KIP-98]). Here the node replaces each aborted batch by an abort marker at its last offset, so no
//! client has to filter.
//!
//! The node serves a batch of a transaction only if it knows that the transaction has committed
//! ([`tidelog_engine::transactions`]). A log keeps only a limited number of aborts in memory. For an older
//! batch, the node must search the later segments for the end of the transaction, on its disk or in the
//! archive (the copy of the log in an object store). The node keeps recent searches. So a reader that
//! continues finds the outcomes again, and a search that takes longer than one fetch continues in the next
//! fetch.
//!
//! [KIP-98]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_engine::log::{LogReader, Visibility};
use tidelog_engine::seeded;
use tidelog_engine::transactions::Outcomes;
use tidelog_messages::protocol::Isolation;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{LogId, Offset, ProducerId};
use tidelog_wire::records::{TransactionEnd, instead_of_aborted};

use super::Records;
use crate::effects::Deadline;
use crate::error::BrokerError;

/// Bytes that one step of a search reads.
const STEP_BYTES: usize = 4 << 20;
/// Searches that a node keeps. Each needs at most 100 KiB.
const SEARCHES_KEPT: usize = 256;

/// Where a log ends for a reader with this `isolation`.
pub(crate) const fn visible_to(isolation: Isolation) -> Visibility {
    match isolation {
        Isolation::Uncommitted => Visibility::Appended,
        Isolation::Committed => Visibility::Stable,
    }
}

/// The recent searches of a node, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Searches(Mutex<VecDeque<(LogId, Outcomes)>>);

impl Searches {
    /// The kept search that has come furthest and can prove the outcome at `base`, or a new one.
    fn find(&self, log: LogId, base: Offset) -> Outcomes {
        let kept = self.0.lock();
        let useful = kept.iter().filter(|(of, search)| *of == log && search.reaches(base));
        useful
            .map(|(_, search)| search)
            .max_by_key(|search| search.next())
            .cloned()
            .unwrap_or(Outcomes::search(base))
    }

    /// Keeps a search instead of the one that it continues, which had come up to `from`.
    fn keep(&self, log: LogId, base: Offset, from: Offset, search: Outcomes) {
        let mut kept = self.0.lock();
        let continued =
            kept.iter().position(|(of, old)| *of == log && old.next() == from && old.reaches(base));
        if let Some(place) = continued.or((kept.len() >= SEARCHES_KEPT).then_some(0)) {
            kept.remove(place);
        }
        kept.push_back((log, search));
    }
}

/// What [`Records::hide_aborted`] has done.
#[derive(Debug, Default)]
pub(super) struct HidingOutcome {
    /// The highest offset at which a replacement begins.
    pub(super) gap_to: Offset,
    /// The producer and the offset of the first batch whose outcome is not proven. The batches from there on were removed.
    pub(super) unproven: Option<(ProducerId, Offset)>,
}

impl Records<'_> {
    /// Replaces the aborted batches among consecutive `batches` of a log. Cuts the list off at the first
    /// batch whose outcome is not proven by the deadline.
    ///
    /// Fails only if no batch is left, because the search cannot read the log.
    pub(super) async fn hide_aborted(
        self,
        reader: &LogReader,
        batches: &mut Vec<Bytes>,
        deadline: Deadline,
    ) -> Result<HidingOutcome, BrokerError> {
        let mut hidden = HidingOutcome::default();
        let mut known = None::<Outcomes>;
        let mut proven = 0;
        for batch in batches.iter_mut() {
            if let Ok(header) = BatchHeader::parse(batch)
                && header.is_transactional()
                && !header.is_control()
            {
                let producer = ProducerId(header.producer_id);
                let base = Offset(header.base_offset.cast_unsigned());
                let mut end = known.get_or_insert_with(|| reader.outcomes()).of(producer, base);
                if seeded!(SkipSearch) || seeded!(ReadStableOffset) && base == reader.stable_end() {
                    end = end.or(Some(TransactionEnd::Committed));
                }
                if end.is_none() {
                    match self.search(reader, producer, base, deadline).await {
                        Ok(found) => end = known.insert(found).of(producer, base),
                        Err(_) if seeded!(ServeUnsearched) => end = Some(TransactionEnd::Committed),
                        Err(error) if proven == 0 => return Err(error),
                        Err(_) => {}
                    }
                }

                match end {
                    Some(TransactionEnd::Committed) => {}
                    Some(TransactionEnd::Aborted) => {
                        hidden.gap_to = base.plus(header.last_offset_delta.unsigned_abs().into());
                        *batch = instead_of_aborted(&header);
                    }
                    None => {
                        hidden.unproven = Some((producer, base));
                        break;
                    }
                }
            }
            proven += 1;
        }

        batches.truncate(proven);
        Ok(hidden)
    }

    /// Searches until the outcome of a batch is proven, or until the deadline.
    pub(super) async fn search(
        self,
        reader: &LogReader,
        producer: ProducerId,
        base: Offset,
        deadline: Deadline,
    ) -> Result<Outcomes, BrokerError> {
        let searches = &self.shared.searches;
        let effects = self.context.effects();
        let mut search = searches.find(reader.log(), base);
        while search.of(producer, base).is_none()
            && !search.join(&reader.outcomes())
            && !effects.has_passed(deadline)
        {
            match self.search_on(reader, search.clone(), deadline).await {
                Ok(further) if further.next() > search.next() => {
                    // After each step, because the fetch may be dropped.
                    searches.keep(reader.log(), base, search.next(), further.clone());
                    search = further;
                }
                Err(error) if !effects.has_passed(deadline) => return Err(error),
                Ok(_) | Err(_) => break,
            }
        }
        Ok(search)
    }

    /// Reads the next batches of a search, unless that cannot begin by the deadline.
    async fn search_on(
        self,
        reader: &LogReader,
        mut search: Outcomes,
        deadline: Deadline,
    ) -> Result<Outcomes, BrokerError> {
        let log = reader.log();
        let from = search.next();
        let effects = self.context.effects();
        if from < reader.first_kept() {
            let read = self.read_archive(reader, from, STEP_BYTES, deadline).await?;
            search.read(&read.batches, read.next);
            return Ok(search);
        }

        // The steps share the memory of the lookups by time.
        let Some(_turn) = self.context.turn(&self.shared.time_lookups, deadline).await else {
            return Ok(search);
        };
        let reader = reader.clone();
        let searched =
            effects.blocking(async move { reader.search_outcomes(&mut search, STEP_BYTES).map(|()| search) });
        let searched =
            searched.await.map_err(|error| BrokerError::ReadFailed { log, reason: error.to_string() })?;
        searched.map_err(|error| BrokerError::of_read(log, error))
    }
}
