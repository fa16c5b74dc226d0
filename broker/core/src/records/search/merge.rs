//! A search returns the records of all partitions in the order of their times, but it can scan only a few
//! partitions at once. This module merges the scans into a page. It does no I/O.
//!
//! The partitions wait in the order of their next times. The first partition gives its next *item* to the
//! page: a matching record, or a range of offsets that could not be examined. If it has no item, it needs a
//! scan, and the next few partitions get a scan at the same time.
//!
//! Items that do not fit into the page are dropped, and the position of the search (the remaining offsets of
//! each partition) stays in front of them. The position remembers their time, so the next request knows which
//! partition to scan first. So each request advances, even if it can read only a few of many partitions.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use tidelog_messages::protocol::{
    LogBounds, NextTime, Remainder, Scan, ScanItem, ScanResult, Search, SearchPage, SearchPosition,
    SearchStart, UnavailablePartitions,
};
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{LogId, NodeId, Offset, Partition};
use tidelog_wire::lengths::narrow;
use tidelog_wire::limits::MIB;

use super::error::SearchError;
use super::scan::PAGE_BYTES_MAX;
use crate::error::BrokerError;

/// Scans of one step that run at the same time.
const PARALLEL_SCANS: usize = 4;
/// A step begins no scan while items of this size wait.
const WAITING_BYTES_MAX: usize = 6 * MIB;
/// Most gaps of a page.
const GAPS_MAX: usize = 100;

/// A partition with a leader.
struct Source {
    node: NodeId,
    /// The offsets that the page has not passed, and their next time.
    rest: Range<Offset>,
    next: NextTime,
    items: VecDeque<ScanItem>,
    /// The remaining offsets and their next time, once all `items` are in the page.
    after: (Range<Offset>, NextTime),
    /// Its scans in this step.
    scans: u32,
}

impl Source {
    fn left(&self) -> u64 {
        self.rest.end.get().saturating_sub(self.rest.start.get())
    }

    /// The lowest rank is next.
    fn rank(&self, backward: bool) -> i128 {
        match self.next {
            NextTime::Unknown => i128::MIN,
            NextTime::Near(time) if backward => -i128::from(time.get()),
            NextTime::Near(time) => time.get().into(),
            NextTime::Failed => i128::MAX,
        }
    }

    /// Passes the offsets before the next item.
    fn advance(&mut self, backward: bool) {
        let (rest, next) = self.after.clone();
        let (item, next) = match self.items.front() {
            Some(ScanItem::Record(found)) => {
                (found.record.offset..found.record.offset.plus(1), NextTime::Near(found.record.time))
            }
            Some(ScanItem::Gap(gap)) => (gap.start..gap.end, self.next),
            None => (rest.clone(), if rest.is_empty() { NextTime::Unknown } else { next }),
        };
        self.rest = if backward { rest.start..item.end } else { item.start..rest.end };
        self.next = next;
    }
}

/// A page that is being filled.
pub(super) struct Merge<'a> {
    search: &'a Search,
    /// By partition.
    sources: Vec<Option<Source>>,
    /// The sources with offsets left, by rank.
    order: BTreeSet<(i128, Partition)>,
    page: SearchPage,
    page_bytes: usize,
    waiting_bytes: usize,
    is_full: bool,
    unavailable: Vec<Partition>,
    reason: Option<ErrorText>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(search: &'a Search, bounds: &[Option<(NodeId, LogBounds)>]) -> Self {
        let mut position = search.position.clone().unwrap_or_default();
        // A backward search leaves out later partitions. But after a step without the meta group, they may be older.
        let may_be_older = search.backward && position.lacks_leader;
        // Offset 0 stands for the first offset that a log ever had.
        let added = (search.position.is_some() && search.partition.is_none() && !may_be_older)
            .then(|| Remainder { end: search.backward.then_some(Offset::ZERO), ..Offset::ZERO.into() });
        position.partitions.resize(bounds.len(), added);

        let mut merge = Self {
            search,
            sources: Vec::new(),
            order: BTreeSet::new(),
            page: SearchPage {
                position: SearchPosition { lacks_leader: false, ..position },
                ..SearchPage::default()
            },
            page_bytes: 0,
            waiting_bytes: 0,
            is_full: search.count == 0,
            unavailable: Vec::new(),
            reason: None,
        };

        for (partition, bounds) in (0..).map(Partition).zip(bounds) {
            merge.page.ends.push(bounds.map(|(_, bounds)| visible_end(search, bounds)));
            let is_wanted = search.partition.is_none_or(|only| only == partition);
            let source = if is_wanted { merge.open(partition, *bounds) } else { None };
            if let Some(source) = source.as_ref().filter(|source| source.left() > 0) {
                merge.order.insert((source.rank(search.backward), partition));
            }
            merge.sources.push(source);
        }
        merge
    }

    fn open(&mut self, partition: Partition, bounds: Option<(NodeId, LogBounds)>) -> Option<Source> {
        let search = self.search;
        let known = self.page.position.partitions.get(index(partition)).copied().flatten();
        let fixed_end = known.and_then(|rest| rest.end).filter(|_| search.backward || !search.follows);
        let Some((node, bounds)) = bounds else {
            self.page.position.lacks_leader = true;
            if known.zip(fixed_end).is_none_or(|(rest, end)| rest.start < end) {
                self.unavailable.push(partition);
            }
            return None;
        };

        let visible = visible_end(search, bounds);
        let Remainder { start, next, .. } = known.unwrap_or_else(|| match search.start {
            SearchStart::Earliest => bounds.start.into(),
            SearchStart::Latest => visible.into(),
            SearchStart::Offset(offset) => offset.into(),
        });
        let end = fixed_end.unwrap_or(visible).max(start);

        if end > bounds.end {
            let log = LogId { generation: search.generation, partition };
            let error =
                BrokerError::OffsetOutOfRange { log, asked: end, start: bounds.start, end: bounds.end };
            self.reason.get_or_insert_with(|| ErrorText::of(&error));
            self.unavailable.push(partition);
            return None;
        }

        self.page.held = self.page.held.saturating_add(bounds.end.get().saturating_sub(visible.get()));
        Some(Source {
            node,
            rest: start..end,
            next,
            items: VecDeque::new(),
            after: (start..end, next),
            scans: 0,
        })
    }

    /// The scans that the page needs next. None if the step is over.
    pub(super) fn next_scans(&self) -> Vec<(NodeId, Scan)> {
        if self.is_full || self.waiting_bytes >= WAITING_BYTES_MAX {
            return Vec::new();
        }

        let search = self.search;
        let wanted = narrow(self.search.count.into()) - self.page.records.len();
        let scan = |&(_, partition): &(i128, Partition)| {
            let source =
                self.sources.get(index(partition))?.as_ref().filter(|source| source.items.is_empty())?;
            // Twice an equal share at first, and more for a partition that has used its share up.
            let share = |total: usize| {
                let share = total.div_ceil(self.order.len()).saturating_mul(2 << (2 * source.scans.min(8)));
                u32::try_from(share.min(total)).unwrap_or(u32::MAX)
            };
            let scan = Scan {
                log: LogId { generation: search.generation, partition },
                offsets: source.rest.clone(),
                filter: search.filter.clone(),
                backward: search.backward,
                skips_damage: !search.follows,
                is_first: !matches!(source.next, NextTime::Near(_)),
                count: share(wanted),
                bytes_max: share(self.bytes_max()),
                record_bytes_max: search.record_bytes_max,
            };
            Some((source.node, scan))
        };
        self.order.iter().filter_map(scan).take(PARALLEL_SCANS).collect()
    }

    /// Takes the results of scans, and moves items to the page until the next one is unknown.
    pub(super) fn add(&mut self, results: Vec<(Partition, Result<ScanResult, ErrorText>)>) {
        for (partition, result) in results {
            let Some(Some(source)) = self.sources.get_mut(index(partition)) else { continue };
            self.order.remove(&(source.rank(self.search.backward), partition));
            match result {
                Ok(ScanResult { items, rest, time }) => {
                    if source.next == NextTime::Failed {
                        source.next = NextTime::Unknown;
                    }
                    self.waiting_bytes += items.iter().map(ScanItem::size).sum::<usize>();
                    source.items = items.into();
                    source.after = (rest, time.map_or(source.next, NextTime::Near));
                    source.scans += 1;
                    self.enqueue(partition);
                }
                Err(reason) => {
                    source.next = NextTime::Failed;
                    self.reason.get_or_insert(reason);
                }
            }
        }
        while !self.is_full && self.take_item().is_some() {}
    }

    fn bytes_max(&self) -> usize {
        narrow(self.search.bytes_max.into()).min(PAGE_BYTES_MAX)
    }

    fn take_item(&mut self) -> Option<()> {
        let &(_, partition) = self.order.first()?;
        let bytes_max = self.bytes_max();
        let items = &mut self.sources.get_mut(index(partition))?.as_mut()?.items;
        let size = items.front()?.size();
        if self.page_bytes > 0 && self.page_bytes + size > bytes_max {
            self.is_full = true;
            return None;
        }

        match items.pop_front()? {
            ScanItem::Record(found) => self.page.records.push(*found),
            ScanItem::Gap(gap) => {
                self.page.position.unread = self.page.position.unread.saturating_add(gap.count);
                self.page.gaps.push(gap);
            }
        }

        self.page_bytes += size;
        self.waiting_bytes -= size;
        self.is_full =
            self.page.records.len() >= narrow(self.search.count.into()) || self.page.gaps.len() >= GAPS_MAX;
        self.order.pop_first();
        self.enqueue(partition);
        Some(())
    }

    /// Advances a source that is not in the order, and puts it back.
    fn enqueue(&mut self, partition: Partition) {
        let Some(Some(source)) = self.sources.get_mut(index(partition)) else { return };
        let before = source.left();
        let examined = &mut self.page.position.examined;
        source.advance(self.search.backward);
        *examined = examined.saturating_add(before.saturating_sub(source.left()));
        if source.left() > 0 {
            self.order.insert((source.rank(self.search.backward), partition));
        }
    }

    pub(super) fn finish(self) -> SearchPage {
        let Self { mut page, sources, unavailable: mut partitions, reason, .. } = self;
        for ((number, source), kept) in (0..).zip(sources).zip(&mut page.position.partitions) {
            let Some(source) = source else { continue };
            *kept =
                Some(Remainder { start: source.rest.start, end: Some(source.rest.end), next: source.next });
            match source.next {
                NextTime::Failed => partitions.push(Partition(number)),
                NextTime::Unknown | NextTime::Near(_) => page.left = page.left.saturating_add(source.left()),
            }
        }

        partitions.sort_unstable();
        let reason = reason.unwrap_or_else(|| ErrorText::of(&SearchError::NoAnswer));
        page.unavailable = (!partitions.is_empty()).then_some(UnavailablePartitions { partitions, reason });
        page
    }
}

const fn visible_end(search: &Search, bounds: LogBounds) -> Offset {
    if search.filter.uncommitted { bounds.end } else { bounds.stable }
}

fn index(partition: Partition) -> usize {
    narrow(partition.get().into())
}
