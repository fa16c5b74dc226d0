//! The records of a channel: a page, a search, a live tail, and one record in full.
//!
//! Each page is one page of a search in the broker, and its links have the position. While a search finds nothing, the
//! script follows these links. A tail that cannot keep up skips offsets, and says how many.

use axum::http::StatusCode;
use maud::{Html, html};
use tidelog_messages::protocol::{
    DecodedPart, Excerpt, FoundRecord, RecordFilter, Search, SearchPage, SearchPosition, SearchStart,
    UnavailablePartitions,
};
use tidelog_operations::reset_offsets::ResetPosition;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{Generation, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;

use super::channels::above;
use super::positions::{POSITIONS, position};
use crate::console::contents::{self, Format, excerpt};
use crate::console::text;
use crate::console::visit::{Page, Visit, link};
use crate::console::widgets::{self, Field, Tone, heading, hidden, prose};
use crate::operations;
use crate::problem::Problem;

/// Records on one page.
const PAGE: u32 = 50;
/// A list decodes no larger record.
const LISTED_BYTES_MAX: u32 = 64 << 10;
/// Most gaps and partitions that a page names.
const NAMED_MAX: usize = 10;
/// A tail that is further behind skips to the end.
const BEHIND_MAX: u64 = 200;
const FORMATS: [(&str, &str); 3] = [("", "text"), ("json", "JSON"), ("bytes", "bytes")];
const ISOLATIONS: [(&str, &str); 2] =
    [("", "committed only"), ("uncommitted", "also open and aborted transactions")];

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

fn given<'a>(visit: &'a Visit, name: &str) -> Option<&'a str> {
    Some(visit.fields.text(name)).filter(|text| !text.is_empty())
}

/// The search that the fields ask for, without its channel and its position. For a tail, that of its first page.
fn asked(visit: &Visit) -> Result<Search, Problem> {
    let is_tail = given(visit, "follow").is_some();
    let typed =
        |name| given(visit, name).filter(|_| !is_tail).map(|typed| position(typed, text::now())).transpose();
    let until = match typed("until")? {
        Some(ResetPosition::Time(time)) => Some(time),
        None | Some(ResetPosition::Latest) => None,
        Some(ResetPosition::Earliest | ResetPosition::Offset(_)) => {
            return Err(Problem::malformed("`until` must be an age or a time"));
        }
    };

    let filter = RecordFilter {
        since: None,
        until,
        key: given(visit, "key").map(Vec::from),
        headers: given(visit, "header").map(RecordFilter::header).into_iter().collect(),
        text: given(visit, "search").map(Vec::from),
        uncommitted: visit.fields.text("isolation") == "uncommitted",
        raw: visit.fields.text("format") == "bytes",
    };

    let usual =
        if filter.tests_contents() && !is_tail { ResetPosition::Earliest } else { ResetPosition::Latest };
    let partition = visit.fields.optional("partition")?.map(Partition);
    let mut search = Search {
        partition,
        filter,
        count: PAGE,
        record_bytes_max: LISTED_BYTES_MAX,
        ..Search::of(Generation::ZERO)
    };

    match typed("from")?.unwrap_or(usual) {
        ResetPosition::Earliest => {}
        ResetPosition::Latest => search.backward = true,
        ResetPosition::Offset(offset) => search.start = SearchStart::Offset(offset),
        ResetPosition::Time(time) => search.filter.since = Some(time),
    }
    Ok(search)
}

/// The search for the records that arrive after the first page of a tail.
fn following(first: Search) -> Search {
    Search { backward: false, follows: true, start: SearchStart::Latest, ..first }
}

fn unavailable(page: &SearchPage) -> Option<Problem> {
    let UnavailablePartitions { partitions, reason } = page.unavailable.as_ref()?;
    let more = partitions.len().checked_sub(NAMED_MAX + 1).map(|more| format!(" and {} more", more + 1));
    let named = text::listed(partitions.iter().take(NAMED_MAX)) + &more.unwrap_or_default();
    let message = if partitions.is_empty() {
        format!("{reason}.")
    } else {
        format!("{reason}. The records of partition {named} are missing.")
    };
    Some(Problem::new(StatusCode::SERVICE_UNAVAILABLE, &ErrorText { code: reason.code, message }))
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let channel = visit.fields.text("name");
    let is_tail = given(visit, "follow").is_some();
    let token = given(visit, "at").filter(|_| !is_tail);
    let mut search = operations::begin_search(&visit.caller, channel, asked(visit)?, token).await?;
    if given(visit, "stopped").is_some() {
        search.count = 0;
    }

    let page = operations::search(&visit.caller, &search).await?;
    let blank = match (page.is_complete(), token) {
        _ if is_tail => "Waiting for records.",
        (false, _) => "No record in the searched part matches. Other records were not searched.",
        (true, Some(_)) => "The search is complete. No further record matches.",
        (true, None) if search.filter.tests_contents() => "No record matches.",
        (true, None) => "There are no records here.",
    };

    let cursor = is_tail.then(|| {
        following(search.clone()).token(visit.caller.origin(), &SearchPosition::at(page.ends.iter().copied()))
    });
    let list = html! {
        div {
            @if let Some(problem) = unavailable(&page).filter(|_| !is_tail) { (Tone::Warn.notice(&problem.message)) }
            @for gap in page.gaps.iter().take(NAMED_MAX) { (Tone::Warn.notice(&gap.to_string())) }
            @if is_tail { div.pager { p { "New records appear at the top." } } } @else { (paging(visit, &search, &page)) }
            div.card {
                ol.records id=[is_tail.then_some("tail")] data-cursor=[cursor] {
                    @for found in &page.records { (row(visit, search.generation, found, IN_LIST)) }
                }
                @if page.records.is_empty() { p.blank { (blank) } }
            }
        }
    };

    let anew =
        |follow, from| visit.link_with(&[("follow", follow), ("from", from), ("at", ""), ("stopped", "")]);
    let actions = html! {
        @if is_tail { a.button href=(anew("", "latest")) { "Stop the live tail" } }
        @else { a.button href=(anew("on", "")) { "Live tail" } }
        a.button href=(link("produce", &[("name", channel)])) { "Produce" }
    };
    Ok(Page::new(format!("Records: {channel}"))
        .fixed(heading(&above(channel), "Records", &actions))
        .fixed(choices(visit, is_tail))
        .fixed(list))
}

/// The form that chooses partition, range, conditions and format.
fn choices(visit: &Visit, is_tail: bool) -> Html {
    let field = |name, label| Field::new(name, label, "").value(visit.fields.text(name));
    html! {
        form.filters action=(link("records", &[])) role="search" {
            (hidden("name", visit.fields.text("name")))
            (field("key", "Key is").text(visit))
            (field("search", "Key or value contains").text(visit))
            (field("header", "Header").placeholder("name=value, or name").text(visit))
            (field("partition", "Partition").placeholder("all").number(visit))
            @if is_tail { (hidden("follow", "on")) } @else {
                (field("from", "From").placeholder("offset, age or time").text(visit))
                (field("until", "Until").placeholder("age or time").text(visit))
            }
            (field("format", "Format").choice(visit, &FORMATS))
            (field("isolation", "Transactions").choice(visit, &ISOLATIONS))
            button.primary { "Show" }
            @if !is_tail { small.faint { "From: " (prose(POSITIONS)) "." } }
        }
    }
}

/// Says how far the search is, and links to its next page.
fn paging(visit: &Visit, search: &Search, page: &SearchPage) -> Html {
    let SearchPosition { examined, unread, .. } = &page.position;
    let filter = &search.filter;
    // An age would mean another time on the next page.
    let fixed = |name, time: Option<TimestampMs>| {
        time.map_or_else(
            || visit.fields.text(name).to_owned(),
            |time| text::formatted(time, "%Y-%m-%d %H:%M:%S%.3f"),
        )
    };

    let from = fixed("from", filter.since);
    let until = fixed("until", filter.until);
    let at = search.token(visit.caller.origin(), &page.position);
    let next = |stopped: &str| {
        visit.link_with(&[("from", &from), ("until", &until), ("at", &at), ("stopped", stopped)])
    };
    let is_search = filter.tests_contents() || filter.until.is_some();
    let runs = page.left > 0 && search.count > 0 && page.records.is_empty() && page.gaps.is_empty();
    let is_plain = !is_search && !search.backward && search.partition.is_some();
    let first =
        page.records.first().map(|found| found.record.offset.get()).filter(|first| is_plain && *first > 0);

    html! {
        div.pager {
            p {
                @if is_search && page.left > 0 {
                    progress value=(examined) max=(examined.saturating_add(page.left)) aria-label="Searched offsets" {}
                }
                @if search.backward { "The newest first. " } @else { "The oldest first. " }
                @if is_search { "Searched " (text::counted(examined.saturating_sub(*unread), "offset")) ". " }
                @if page.left > 0 { (text::counted(page.left, "offset")) " left. " }
                @if *unread > 0 { (text::counted(*unread, "offset")) " could not be searched. " }
                @if page.held > 0 { "Open transactions hide " (text::counted(page.held, "offset")) "." }
            }
            @if let Some(first) = first {
                @let from = first.saturating_sub(PAGE.into()).to_string();
                a.button href=(visit.link_with(&[("from", &from), ("at", "")])) { "Earlier" }
            }
            @if runs { a.button href=(next("on")) { "Stop" } }
            @if page.left > 0 || page.unavailable.is_some() {
                a.button data-continues[runs] href=(next("")) {
                    @if is_search { "Continue the search" } @else if search.backward { "Earlier" } @else { "Later" }
                }
            }
        }
    }
}

/// A key or a value: as JSON if its schema decodes it, and otherwise as it is stored.
fn part(raw: Option<&Excerpt>, decoded: Option<&DecodedPart>, format: Format, bytes_max: usize) -> Html {
    let note = |text: &str| html! { div.faint { (prose(text)) } };
    match decoded {
        Some(DecodedPart::Json { schema, json }) => {
            let json = Excerpt { bytes: json.as_bytes().to_vec(), length: wide(json.len()) };
            html! { (excerpt(Some(&json), format, bytes_max)) (note(schema)) }
        }
        Some(DecodedPart::Failed(ErrorText { message, .. })) => {
            html! { (excerpt(raw, Format::Bytes, bytes_max)) (note(message)) }
        }
        None => excerpt(raw, format, bytes_max),
    }
}

fn row(visit: &Visit, generation: Generation, found: &FoundRecord, detail: Detail) -> Html {
    let FoundRecord { partition, record, key, value } = found;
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
                @if record.key.is_some() { dt { "key" } dd { (part(record.key.as_ref(), key.as_ref(), format, detail.other_bytes)) } }
                dt { "value" } dd { (part(record.value.as_ref(), value.as_ref(), format, detail.value_bytes)) }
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
    let fields = &visit.fields;
    let name = visit.fields.text("name");
    let partition = Partition(fields.number("partition")?);
    let offset = Offset(fields.number("offset")?);
    let generation = fields.optional("generation")?.map(Generation);
    let broker = visit.caller.acting()?;
    let generation = operations::find_channel(&broker, name, generation).await?.generation;
    let RecordFilter { uncommitted, raw, .. } = asked(visit)?.filter;
    let search = Search {
        partition: Some(partition),
        filter: RecordFilter { uncommitted, raw, ..RecordFilter::default() },
        start: SearchStart::Offset(offset),
        // So damage is an error, and not a missing record.
        follows: true,
        count: 1,
        record_bytes_max: 4 << 20,
        ..Search::of(generation)
    };

    let page = operations::search(&visit.caller, &search).await?;
    let record = page.records.first().filter(|found| found.record.offset == offset);
    let missing = || Problem::missing(format!("record at offset {offset} of partition {partition}"));
    let may_exist = page.ends.iter().flatten().all(|end| offset < *end);
    let record = record.ok_or_else(|| unavailable(&page).filter(|_| may_exist).unwrap_or_else(missing))?;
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
        .fixed(html! { ol.card.records { (row(visit, generation, record, IN_FULL)) } }))
}

/// The state of a live tail.
pub(in crate::console) struct Tail<'a> {
    visit: &'a Visit,
    /// `None` until the channel is found.
    search: Option<Search>,
}

/// What a tail has found.
pub(in crate::console) struct Step {
    /// New rows, the newest first, and the cursor behind them. `None` if the cursor has not moved.
    pub(in crate::console) news: Option<(Html, String)>,
    pub(in crate::console) problem: Option<Problem>,
}

impl<'a> Tail<'a> {
    pub(in crate::console) const fn new(visit: &'a Visit) -> Self {
        Self { visit, search: None }
    }

    /// Reads what has arrived since the last step.
    pub(in crate::console) async fn step(&mut self) -> Step {
        self.read().await.unwrap_or_else(|problem| Step { news: None, problem: Some(problem) })
    }

    async fn read(&mut self) -> Result<Step, Problem> {
        let visit = self.visit;
        let search = match &mut self.search {
            Some(search) => search,
            empty => {
                let channel = visit.fields.text("name");
                let search = following(asked(visit)?);
                empty.insert(
                    operations::begin_search(&visit.caller, channel, search, given(visit, "at")).await?,
                )
            }
        };

        let mut page = operations::search(&visit.caller, search).await?;
        let skipped = if page.left > BEHIND_MAX { page.left } else { 0 };
        for (number, end) in (0..).zip(&page.ends) {
            if let Some(end) = end.filter(|_| skipped > 0) {
                page.position.advance(Partition(number), end);
            }
        }

        let rows = html! {
            @if skipped > 0 { li.gap { "Skipped " (text::counted(skipped, "offset")) " that arrived too fast." } }
            @for found in page.records.iter().rev() { (row(visit, search.generation, found, IN_LIST)) }
            @for gap in page.gaps.iter().take(NAMED_MAX) { li.gap { (contents::name(&gap.to_string())) } }
        };
        let news = (search.position.as_ref() != Some(&page.position))
            .then(|| (rows, search.token(visit.caller.origin(), &page.position)));
        let problem = unavailable(&page);
        search.position = Some(page.position);
        Ok(Step { news, problem })
    }
}
