//! The overview below the verdict, the events, and the acknowledgement of a loss.

use maud::{Html, html};
use tidelog_messages::protocol::{
    EVENTS_PER_ANSWER_MAX, Event, EventKind, EventPage, EventsRequest, Health, LinkReport, NodeHealth,
    NodeLoad, NodeState, Presence,
};
use tidelog_wire::ids::NodeId;

use crate::console::text;
use crate::console::visit::{Outcome, Page, Visit, link, within};
use crate::console::widgets::{self, Button, Column, Field, Pager, ROWS, Tone, known, prose, section};
use crate::operations;
use crate::problem::Problem;

/// Events in the overview.
const RECENT_EVENTS: u32 = 5;
/// The overview waits this long for a part that it can do without.
const PART_SECONDS_MAX: u64 = 2;

/// Never fails: each part says by itself what is unknown.
pub(super) async fn overview(visit: &Visit) -> Result<Page, Problem> {
    let (loads, health, history, events) = tokio::join!(
        within(1, Box::pin(operations::node_loads(&visit.caller))),
        within(PART_SECONDS_MAX + 1, operations::verdict(&visit.caller)),
        within(PART_SECONDS_MAX, operations::history(&visit.caller)),
        newest_events(visit, RECENT_EVENTS),
    );

    let missing = |title, problem: &Problem| {
        html! { (section(title, "")) p.card.blank { "Unknown. " (prose(&problem.message)) } }
    };
    let recent = |page: EventPage| {
        html! {
            header { h2 { "Recent events" } p { a href=(link("events", &[])) { "All events" } } }
            (widgets::events(page.events.iter().rev(), "Nothing has happened yet."))
        }
    };

    let nodes_of = health.iter().flat_map(|health| &health.nodes);
    let absent = nodes_of.filter(|node| node.report.is_none()).map(|node| widgets::node(node.info.node));
    let absent = text::listed(absent);
    let plots = |samples| {
        html! {
            (visit.plots.history(samples))
            @if !absent.is_empty() { p.faint { "The plots have no data from " (absent) ", not even for earlier times." } }
        }
    };

    Ok(Page::new("Overview")
        .live("nodes", health.map_or_else(|problem| missing("Nodes", &problem), |health| nodes(&health)))
        .live("load", loads.map_or_else(|problem| missing("Load", &problem), |loads| load(&loads)))
        .live("plots", history.map_or_else(|problem| missing("Last hour", &problem), plots))
        .live("events", events.map_or_else(|problem| missing("Recent events", &problem), recent)))
}

pub(super) async fn newest_events(visit: &Visit, count: u32) -> Result<EventPage, Problem> {
    let request = EventsRequest { after: None, count, wait_ms: 0 };
    within(PART_SECONDS_MAX, operations::events(&visit.caller, request)).await
}

fn nodes(health: &Health) -> Html {
    use Column::{Number, Text};
    let columns = [
        Text("Node"),
        Text("State"),
        Number("Raft groups led"),
        Number("Disk used"),
        Number("Disk free"),
        Text("Console"),
        Text("Kafka"),
        Text("Version"),
    ];

    let rows = html! { @for node in &health.nodes { (node_row(node, health)) } };
    html! {
        (section("Nodes", ""))
        (widgets::table("Nodes", &columns, &rows, "This node knows no members yet."))
        @if health.nodes.len() > 1 { (links(health)) }
    }
}

/// One row for each sender, and one column for each receiver.
fn links(health: &Health) -> Html {
    let cell = |from: &NodeHealth, to: NodeId| {
        let mut links = from.report.iter().flat_map(|report| &report.links);
        let link = links.find(|link| link.node == to);
        let shown =
            |link: &LinkReport| format!("{}, {}", text::microseconds(link.round_trip_us), link.loss_text());
        html! {
            @if link.is_some_and(LinkReport::is_lossy) { (Tone::Warn.state("lossy")) " " }
            @if from.info.node != to { (known(link, shown)) }
        }
    };

    let names: Vec<String> = health.nodes.iter().map(|to| format!("To node {}", to.info.node)).collect();
    let mut columns = vec![Column::Text("From")];
    columns.extend(names.iter().map(|name| Column::Number(name)));

    let rows = html! {
        @for from in &health.nodes {
            tr data-key=(from.info.node) {
                th scope="row" { (widgets::node(from.info.node)) }
                @for to in &health.nodes { td.number { (cell(from, to.info.node)) } }
            }
        }
    };
    html! { (section("Links", "Round trip and lost packets")) (widgets::table("Links", &columns, &rows, "")) }
}

fn load(loads: &[NodeLoad]) -> Html {
    use Column::{Number, Text};
    let columns = [
        Text("Node"),
        Number("Partitions led"),
        Number("Rate as leader"),
        Number("Partitions stored"),
        Number("Rate of all replicas"),
        Number("Stored"),
        Number("Share of its disk"),
    ];

    let percent = |load: &NodeLoad| {
        let stored = load.stored_bytes?;
        stored.saturating_mul(100).checked_div(stored.saturating_add(load.free_bytes?))
    };
    let rows = html! {
        @for load in loads {
            tr data-key=(load.node) {
                th scope="row" { (widgets::node(load.node)) }
                td.number { (text::count(load.partitions_led.into())) }
                td.number { (known(load.led_bytes_per_second, text::byte_rate)) }
                td.number { (text::count(load.partitions_stored.into())) }
                td.number { (known(load.written_bytes_per_second, text::byte_rate)) }
                td.number { (known(load.stored_bytes, text::bytes)) }
                td.number { (known(percent(load), |percent| format!("{percent} %"))) }
            }
        }
    };
    html! { (section("Load", "")) (widgets::table("Load", &columns, &rows, "This node knows no members yet.")) }
}

fn node_row(NodeHealth { info, membership, presence, report }: &NodeHealth, health: &Health) -> Html {
    let (tone, since) = match *presence {
        Presence::Up => (Tone::Good, report.as_ref().map(|report| report.started)),
        Presence::CutOff | Presence::Silent => (Tone::Warn, None),
        Presence::Down { since } => (Tone::Bad, since),
    };
    let membership = match membership {
        NodeState::Active => "",
        NodeState::Joining => ", joining",
        NodeState::Draining => ", being removed",
        NodeState::Removed => ", removed",
    };

    let leads = health.groups.iter().filter(|group| group.leader == Some(info.node)).count();
    let disk = report.as_ref().map(|report| report.disk);
    // Another node has chosen this address. With other characters it could be any URL.
    let (scheme, address) =
        info.admin.strip_prefix("https://").map_or(("http", &*info.admin), |rest| ("https", rest));
    let is_address = address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte));
    html! {
        tr class=(tone.class()) data-key=(info.node) {
            th scope="row" {
                (widgets::node(info.node))
                @if let Some(zone) = &info.zone { span.faint { " in " (zone) } }
                @if info.node == health.node { span.faint { " (this one)" } }
            }
            td {
                (tone.state(presence.name()))
                span.faint { @if let Some(since) = since { " for " (text::between(since, health.time)) } (membership) }
                @if health.is_drained(info.node) { " " (Tone::Warn.state("drained")) }
            }
            td.number { (known(report.as_ref(), |_| leads.to_string())) }
            td.number { (known(disk, |disk| text::bytes(disk.used_bytes))) }
            td.number {
                @if disk.is_some_and(|disk| disk.is_full) { (Tone::Bad.state("full")) " " }
                (known(disk.and_then(|disk| disk.free_bytes), text::bytes))
                @if let Some(seconds) = disk.and_then(|disk| disk.full_in_seconds) {
                    span.faint { ", full in " (text::seconds(seconds)) }
                }
            }
            td { @if is_address && report.is_some() { a href={ (scheme) "://" (address) "/" } { (info.admin) } } @else { (info.admin) } }
            td { (info.kafka.as_deref().unwrap_or("none")) }
            td { (info.version) }
        }
    }
}

pub(super) async fn events(visit: &Visit) -> Result<Page, Problem> {
    let before: Option<u64> = visit.fields.optional("before")?;
    let after = before.map(|before| before.saturating_sub(u64::from(EVENTS_PER_ANSWER_MAX) + 1));
    let request = EventsRequest { after, count: EVENTS_PER_ANSWER_MAX, wait_ms: 0 };
    let page = operations::events(&visit.caller, request).await?;
    let kind = visit.fields.text("kind");
    let matches = widgets::matcher(visit);
    let is_wanted = |event: &&Event| {
        before.is_none_or(|before| event.number < before)
            && (kind.is_empty() || event.kind.name() == kind)
            && (matches(&event.text) || event.actor.as_deref().is_some_and(&matches))
    };
    let found: Vec<&Event> = page.events.iter().rev().filter(is_wanted).collect();
    let pager = Pager::new(visit, "page", found.len(), ROWS);
    let is_full = u32::try_from(page.events.len()) == Ok(EVENTS_PER_ANSWER_MAX);
    let older = page
        .events
        .first()
        .map(|first| first.number)
        .filter(|first| *first > 1 && is_full && page.dropped == 0);
    let list = html! {
        @if !page.current { (Tone::Warn.notice("This node cannot confirm the list with a majority of the nodes. Newer events may be missing.")) }
        (widgets::events(pager.of(&found).iter().copied(), "There is no such event."))
        (pager.links())
        @if let Some(first) = older.filter(|_| pager.rows.end == found.len()) {
            p { a href=(visit.link_with(&[("before", &first.to_string()), ("page", "")])) { "Look at older events" } }
        }
    };

    let kinds: Vec<_> =
        [("", "all")].into_iter().chain(EventKind::ALL.map(|kind| (kind.name(), kind.name()))).collect();
    let kinds = Field::new("kind", "Kind", "").value(kind).choice(visit, &kinds);
    Ok(widgets::page(&[], "Events", &html! {})
        .fixed(widgets::filter(visit, "Text or user", &kinds))
        .live("list", list))
}

pub(super) async fn acknowledge_form(visit: &Visit) -> Result<Page, Problem> {
    visit.caller.acting()?;
    let loss = visit.fields.number::<u64>("loss")?;
    let health = operations::verdict(&visit.caller).await?;
    let finding = health.findings.iter().find(|finding| finding.loss == Some(loss));
    let finding = finding.ok_or_else(|| Problem::missing(format!("open loss with the number {loss}")))?;
    let fields = html! {
        (widgets::hidden("loss", &loss.to_string()))
        (Tone::Lost.notice(&finding.summary))
        p { (prose(&finding.risk)) }
        @if finding.affected.partition_count > 0 { p { "Affected partitions: " (finding.affected) } }
        p { "Acknowledging the loss restores no record. The health verdict stops showing the loss, and an event records that you acknowledged it." }
    };

    let title = format!("Acknowledge loss {loss}");
    let button = Button::Danger("Acknowledge the loss");
    Ok(widgets::form_page(visit, &[("Overview", "/".to_owned())], &title, &fields, button))
}

pub(super) async fn acknowledge(visit: &Visit) -> Result<Outcome, Problem> {
    operations::acknowledge_loss(&visit.caller, visit.fields.number("loss")?).await?;
    Ok(Outcome::Go(link("overview", &[("done", "acknowledged")])))
}
