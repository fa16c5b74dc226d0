//! The records of a channel: a page, a search, a live tail, and one record in full.
//!
//! 1. Read a bounded page from each chosen partition.
//! 2. Merge the pages by time, and keep the order within each partition.
//! 3. Remember the first offset of each partition that is not shown. The next page or the tail continues there.
//!
//! A partition that does not answer keeps its offset, and the page names it. A tail that cannot keep up skips
//! offsets, and says how many.

use std::collections::VecDeque;

use futures_util::future::join_all;
use maud::{Markup, html};
use tidelog_broker::Isolation;
use tidelog_operations::reset_offsets::ResetTo;
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::ids::{Generation, Offset, Partition};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::protocol::{BrowseFrom, Browsed, BrowsedRecord};

use super::channels::above;
use super::positions::{Cursor, POSITIONS, position};
use crate::admin::console::contents::{Format, excerpt};
use crate::admin::console::text;
use crate::admin::console::visit::{Page, Visit, link, within};
use crate::admin::console::widgets::{self, Field, Tone, heading, hidden, prose};
use crate::admin::operations::{self, RecordQuery};
use crate::admin::problem::Problem;

/// Records on one page.
const PAGE: u32 = 50;
/// Most partitions that one page reads. In a larger channel the operator chooses one.
const PARTITIONS_MAX: u32 = 16;
/// Longest wait for one partition.
const PARTITION_SECONDS_MAX: u64 = 4;
/// A tail that is further behind in a partition skips to its end.
const BEHIND_MAX: u64 = 200;
const FORMATS: [(&str, &str); 3] = [("", "text"), ("json", "JSON"), ("bytes", "bytes")];
const ISOLATIONS: [(&str, &str); 2] = [("", "committed only"), ("uncommitted", "also open and aborted")];

/// How much of a record a page shows.
#[derive(Clone, Copy)]
struct Detail {
    value_bytes: usize,
    /// Of the key, and of each name and value of a header.
    other_bytes: usize,
    headers: usize,
}

const IN_LIST: Detail = Detail { value_bytes: 2048, other_bytes: 256, headers: 8 };
const IN_FULL: Detail = Detail { value_bytes: 1 << 20, other_bytes: 1 << 16, headers: 256 };

/// What an operator wants to read.
struct Reading<'a> {
    visit: &'a Visit,
    channel: &'a str,
    partitions: Vec<Partition>,
    partition_count: u32,
    /// Where a partition without an offset in `cursor` begins.
    start: BrowseFrom,
    cursor: Cursor,
}

/// The pages of the partitions that have answered, and the first error of the others.
struct Read {
    pages: Vec<(Partition, Browsed)>,
    problem: Option<Problem>,
}

impl<'a> Reading<'a> {
    async fn new(visit: &'a Visit) -> Result<Self, Problem> {
        let (fields, channel, broker) = (&visit.fields, visit.fields.text("name"), visit.caller.acting()?);
        broker.check(Operation::Read, ResourceKind::Channel, channel)?;
        let info = operations::find_channel(&broker, channel, None).await?;
        let partition_count = u32::try_from(info.partitions.len()).unwrap_or(u32::MAX);
        let partitions = match fields.optional("partition")? {
            Some(partition) => vec![Partition(partition)],
            None if partition_count > PARTITIONS_MAX => vec![Partition(0)],
            None => (0..partition_count).map(Partition).collect(),
        };
        let start = match fields.text("from").trim() {
            _ if !fields.text("follow").is_empty() => ResetTo::Latest,
            "" if fields.text("search").is_empty() => ResetTo::Latest,
            "" => ResetTo::Earliest,
            typed => position(typed, text::now())?,
        };
        let start = match start {
            ResetTo::Latest => BrowseFrom::Newest,
            ResetTo::Earliest => BrowseFrom::Offset(Offset::ZERO),
            ResetTo::Offset(offset) => BrowseFrom::Offset(offset),
            ResetTo::Time(time) => BrowseFrom::Time(time),
        };
        let cursor = match fields.text("at") {
            "" => Cursor { generation: info.generation, ..Cursor::default() },
            text => Cursor::parse("at", text)?,
        };
        Ok(Self { visit, channel, partitions, partition_count, start, cursor })
    }

    /// Reads `count` records of each partition, and moves the cursor behind them.
    async fn read(&mut self, count: u32) -> Read {
        let search = Some(self.visit.fields.text("search")).filter(|search| !search.is_empty());
        let mut asked = Vec::new();
        for &partition in &self.partitions {
            let from =
                self.cursor.offsets.get(&partition).map_or(self.start, |offset| BrowseFrom::Offset(*offset));
            let (generation, search) = (Some(self.cursor.generation), search.map(Vec::from));
            let query =
                RecordQuery { generation, partition, from, count, search, isolation: isolation(self.visit) };
            asked.push(within(
                PARTITION_SECONDS_MAX,
                operations::browse(&self.visit.caller, self.channel, query),
            ));
        }
        let (mut pages, mut missing, mut problem) = (Vec::new(), Vec::new(), None);
        for (&partition, answer) in self.partitions.iter().zip(join_all(asked).await) {
            match answer {
                Ok((_, page)) => {
                    self.cursor.offsets.insert(partition, page.next);
                    pages.push((partition, page));
                }
                Err(failed) => {
                    missing.push(partition);
                    problem.get_or_insert(failed);
                }
            }
        }
        if let Some(problem) = problem.as_mut().filter(|_| !pages.is_empty()) {
            problem.message = format!(
                "The records of partition {} are missing. {}",
                text::listed(missing),
                problem.message
            );
        }
        Read { pages, problem }
    }

    fn rows<'b>(&self, records: impl Iterator<Item = &'b (Partition, &'b BrowsedRecord)>) -> Markup {
        html! { @for (partition, record) in records { (row(self.visit, self.cursor.generation, *partition, record, IN_LIST)) } }
    }
}

fn isolation(visit: &Visit) -> Isolation {
    if visit.fields.text("isolation") == "uncommitted" {
        Isolation::Uncommitted
    } else {
        Isolation::Committed
    }
}

/// All records of the pages by time. Those of one partition stay in their order, whatever their times are.
fn merged(pages: &[(Partition, Browsed)]) -> Vec<(Partition, &BrowsedRecord)> {
    let mut queues: Vec<(Partition, VecDeque<_>)> =
        pages.iter().map(|(id, page)| (*id, page.records.iter().collect())).collect();
    let next = || {
        let heads = queues.iter_mut().filter(|(_, queue)| !queue.is_empty());
        let (partition, queue) = heads.min_by_key(|(_, queue)| queue.front().map(|record| record.time))?;
        Some((*partition, queue.pop_front()?))
    };
    std::iter::from_fn(next).collect()
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let mut reading = Reading::new(visit).await?;
    let Read { pages, problem } = reading.read(PAGE).await;
    if let Some(problem) = problem.as_ref().filter(|_| pages.is_empty()) {
        return Err(problem.clone());
    }
    let (records, is_tail) = (merged(&pages), !visit.fields.text("follow").is_empty());
    let is_newest = reading.start == BrowseFrom::Newest;
    let rows = if is_newest {
        reading.rows(records.iter().rev().take(narrow(PAGE.into())))
    } else {
        for (partition, record) in records.iter().skip(narrow(PAGE.into())).rev() {
            reading.cursor.offsets.insert(*partition, record.offset);
        }
        reading.rows(records.iter().take(narrow(PAGE.into())))
    };
    let blank = match (is_tail, visit.fields.text("search")) {
        (true, _) => "Waiting for records.",
        (false, "") => "There are no records here.",
        (false, _) => "No record in the searched part matches.",
    };
    let list = html! {
        div {
            @if let Some(problem) = problem.filter(|_| !is_tail) { (Tone::Warn.notice(&problem.message)) }
            (paging(&reading, &pages, is_tail))
            div.card {
                ol.records id=[is_tail.then_some("tail")] data-cursor=(reading.cursor) { (rows) }
                p.blank { (blank) }
            }
        }
    };
    let actions = html! {
        @if is_tail { a.button href=(visit.link_with(&[("follow", ""), ("from", "latest"), ("at", "")])) { "Stop the live tail" } }
        @else { a.button href=(visit.link_with(&[("follow", "on"), ("from", ""), ("at", "")])) { "Live tail" } }
        a.button href=(link("produce", &[("name", reading.channel)])) { "Produce" }
    };
    Ok(Page::new(format!("Records: {}", reading.channel))
        .fixed(heading(&above(reading.channel), "Records", &actions))
        .fixed(choices(&reading, is_tail))
        .fixed(list))
}

/// The form that chooses partition, start, search and format.
fn choices(reading: &Reading<'_>, is_tail: bool) -> Markup {
    let (visit, count) = (reading.visit, reading.partition_count);
    let range = format!("Partition, 0 to {}", count.saturating_sub(1));
    let field = |name, label| Field::new(name, label, "").value(visit.fields.text(name));
    let numbers = (0..count.min(PARTITIONS_MAX)).map(|number| (number.to_string(), number.to_string()));
    let partitions: Vec<_> = [(String::new(), "all".to_owned())].into_iter().chain(numbers).collect();
    html! {
        form.filters action=(link("records", &[])) role="search" {
            (hidden("name", reading.channel))
            @if count <= PARTITIONS_MAX { (field("partition", "Partition").choice(visit, &partitions)) }
            @else { (field("partition", &range).placeholder("0").number(visit)) }
            @if is_tail { (hidden("follow", "on")) } @else { (field("from", "From").placeholder("offset, age or time").text(visit)) }
            (field("search", "Key or value contains").text(visit))
            (field("format", "Format").choice(visit, &FORMATS))
            (field("isolation", "Transactions").choice(visit, &ISOLATIONS))
            button.primary { "Show" }
            @if !is_tail { small.faint { "From: " (prose(POSITIONS)) "." } }
        }
    }
}

/// Says what the page has, and links to its neighbours.
fn paging(reading: &Reading<'_>, pages: &[(Partition, Browsed)], is_tail: bool) -> Markup {
    let (visit, is_search) = (reading.visit, !reading.visit.fields.text("search").is_empty());
    let is_newest = reading.start == BrowseFrom::Newest;
    let (mut examined, mut left) = (0_u64, 0_u64);
    for (partition, page) in pages {
        let next = reading.cursor.offsets.get(partition).unwrap_or(&page.next).get();
        examined = examined.saturating_add(next.saturating_sub(page.from.get()));
        left = left.saturating_add(page.high_watermark.get().saturating_sub(next));
    }
    let only = if let [(partition, page)] = pages { Some((partition, page)) } else { None };
    let earlier = only.filter(|(_, page)| page.from > page.log_start && !is_search && !is_tail);
    html! {
        div.pager {
            p {
                @if is_tail { "New records appear at the top. " } @else if is_newest { "The newest first. " } @else { "The oldest first. " }
                @if is_search && !is_tail { "Searched " (text::counted(examined, "offset")) ". " }
                @if left > 0 && !is_tail { (text::counted(left, "more offset")) " up to the end. " }
                @if let Some((partition, page)) = only.filter(|_| !is_tail) {
                    "Partition " (partition) " starts at " (page.log_start) " and ends before " (page.high_watermark) "."
                }
            }
            @if let Some((_, page)) = earlier {
                @let from = page.from.get().saturating_sub(PAGE.into()).to_string();
                a.button href=(visit.link_with(&[("from", &from), ("at", "")])) { "Earlier" }
            }
            @if left > 0 && !is_tail {
                a.button href=(visit.link_with(&[("at", &reading.cursor.to_string())])) { @if is_search { "Search on" } @else { "Later" } }
            }
        }
    }
}

fn row(
    visit: &Visit,
    generation: Generation,
    partition: Partition,
    record: &BrowsedRecord,
    detail: Detail,
) -> Markup {
    let format = match visit.fields.text("format") {
        "json" => Format::Json,
        "bytes" => Format::Bytes,
        _ => Format::Text,
    };
    let numbers =
        [generation.get(), partition.get().into(), record.offset.get()].map(|number| number.to_string());
    let place = ["generation", "partition", "offset"].into_iter().zip(numbers.iter().map(String::as_str));
    let fields: Vec<_> = ["name", "format", "isolation"]
        .map(|name| (name, visit.fields.text(name)))
        .into_iter()
        .chain(place)
        .collect();
    let unshown = record.header_count.saturating_sub(wide(record.headers.len().min(detail.headers)));
    html! {
        li {
            div {
                a href=(link("record", &fields)) { "offset " (record.offset) } span.faint { " · partition " (partition) }
                time { (text::formatted(record.time, "%Y-%m-%d %H:%M:%S%.3f UTC")) }
            }
            dl {
                @if record.key.is_some() { dt { "key" } dd { (excerpt(record.key.as_ref(), format, detail.other_bytes)) } }
                dt { "value" } dd { (excerpt(record.value.as_ref(), format, detail.value_bytes)) }
                @for (name, value) in record.headers.iter().take(detail.headers) {
                    dt { "header" }
                    dd.pair {
                        (excerpt(Some(name), Format::Text, detail.other_bytes)) span.faint { "=" }
                        (excerpt(value.as_ref(), format, detail.other_bytes))
                    }
                }
                @if unshown > 0 { dt { "header" } dd.faint { "and " (text::count(unshown)) " more" } }
            }
        }
    }
}

pub(super) async fn one(visit: &Visit) -> Result<Page, Problem> {
    let (fields, name) = (&visit.fields, visit.fields.text("name"));
    let (partition, offset) = (Partition(fields.number("partition")?), Offset(fields.number("offset")?));
    let generation = fields.optional("generation")?.map(Generation);
    let query = RecordQuery {
        generation,
        partition,
        from: BrowseFrom::Offset(offset),
        count: 1,
        search: None,
        isolation: isolation(visit),
    };
    let (log, page) = operations::browse(&visit.caller, name, query).await?;
    let record = page.records.first().filter(|record| record.offset == offset);
    let record = record
        .ok_or_else(|| Problem::missing(format!("record at offset {offset} of partition {partition}")))?;
    let [channels, channel] = above(name);
    let [partition_text, from, isolation] =
        ["partition", "offset", "isolation"].map(|name| fields.text(name));
    let around = [("name", name), ("partition", partition_text), ("from", from), ("isolation", isolation)];
    let actions = html! {
        @for (value, label) in FORMATS {
            a.button href=(visit.link_with(&[("format", value)])) aria-current=[(value == fields.text("format")).then_some("true")] { "As " (label) }
        }
    };
    let title = format!("Offset {offset} of partition {partition}");
    Ok(widgets::page(&[channels, channel, ("Records", link("records", &around))], &title, &actions)
        .fixed(html! { ol.card.records { (row(visit, log.generation, partition, record, IN_FULL)) } }))
}

/// The state of a live tail.
pub(in crate::admin::console) struct Tail<'a> {
    visit: &'a Visit,
    /// `None` until the channel is found.
    reading: Option<Reading<'a>>,
}

/// What a tail has found.
pub(in crate::admin::console) struct Step {
    /// New rows, the newest first, and the cursor behind them. `None` if the cursor has not moved.
    pub(in crate::admin::console) news: Option<(Markup, String)>,
    pub(in crate::admin::console) problem: Option<Problem>,
}

impl<'a> Tail<'a> {
    pub(in crate::admin::console) const fn new(visit: &'a Visit) -> Self {
        Self { visit, reading: None }
    }

    /// Reads what has arrived since the last step.
    pub(in crate::admin::console) async fn step(&mut self) -> Step {
        let reading = match &mut self.reading {
            Some(reading) => reading,
            empty => match Reading::new(self.visit).await {
                Ok(reading) => empty.insert(reading),
                Err(problem) => return Step { news: None, problem: Some(problem) },
            },
        };
        let before = reading.cursor.clone();
        let Read { pages, problem } =
            reading.read(if reading.partitions.len() > 2 { PAGE / 2 } else { PAGE }).await;
        let mut skipped = 0_u64;
        for (partition, page) in &pages {
            // Retention or a trim may have removed records.
            let removed =
                page.from.get().saturating_sub(before.offsets.get(partition).unwrap_or(&page.from).get());
            let behind = Some(page.high_watermark.get().saturating_sub(page.next.get()))
                .filter(|behind| *behind > BEHIND_MAX);
            if behind.is_some() {
                reading.cursor.offsets.insert(*partition, page.high_watermark);
            }
            skipped = skipped.saturating_add(removed).saturating_add(behind.unwrap_or(0));
        }
        let rows = html! {
            @if skipped > 0 { li.gap { "Skipped " (text::counted(skipped, "offset")) " that arrived too fast, or that are deleted already." } }
            (reading.rows(merged(&pages).iter().rev()))
        };
        Step { news: (reading.cursor != before).then(|| (rows, reading.cursor.to_string())), problem }
    }
}
