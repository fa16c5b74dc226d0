//! Reading committed records: the node replaces each aborted batch, so no client has to filter.
//!
//! A batch of a transaction is served only if its outcome is proven ([`tidelog_engine::transactions`]). For old batches
//! of a log with many aborts, that needs a search of the segments behind them, on this node or in the archive. The node
//! keeps recent searches, so a reader that continues finds its outcomes, and a search that takes longer than one
//! fetch goes on in the next.

use std::collections::VecDeque;

use bytes::Bytes;
use tidelog_engine::log::{LogReader, Visible};
use tidelog_engine::seeded;
use tidelog_engine::transactions::Outcomes;
use tidelog_messages::protocol::Isolation;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{LogId, Offset, ProducerId};
use tidelog_wire::records::{TransactionEnd, instead_of_aborted};

use super::Records;
use crate::effects::Deadline;
use crate::error::BrokerError;
use crate::mutex::Mutex;

/// Bytes that one step of a search reads.
const STEP_BYTES: usize = 4 << 20;
/// Searches that a node keeps. Each needs at most 100 KiB.
const SEARCHES_KEPT: usize = 256;

/// Where a log ends for a reader with this `isolation`.
pub(crate) const fn visible_to(isolation: Isolation) -> Visible {
    match isolation {
        Isolation::Uncommitted => Visible::Appended,
        Isolation::Committed => Visible::Stable,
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
pub(super) struct Hidden {
    /// The highest offset at which a replacement begins.
    pub(super) gap_to: Offset,
    /// The producer and the offset of the first batch whose outcome is not proven. The batches from there on were removed.
    pub(super) unproven: Option<(ProducerId, Offset)>,
}

impl Records<'_> {
    /// Replaces the aborted ones of consecutive `batches` of a log. Cuts them off at the first batch whose outcome is not
    /// proven by the deadline.
    ///
    /// Fails only if no batch is left, because the search cannot read the log.
    pub(super) async fn hide_aborted(
        self,
        reader: &LogReader,
        batches: &mut Vec<Bytes>,
        deadline: Deadline,
    ) -> Result<Hidden, BrokerError> {
        let mut hidden = Hidden::default();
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
