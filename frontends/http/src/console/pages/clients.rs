//! The list of connections, and the readers of a channel.

use maud::{Html, html};
use tidelog_messages::protocol::{ChannelReaders, ClientConnection, ConnectionFilter, Reader, ReaderKind};
use tidelog_wire::lengths::wide;

use crate::console::visit::{Page, Visit, link, within};
use crate::console::widgets::Column::{Number, Text};
use crate::console::widgets::{self, Pager, ROWS, Tone, known, prose, section};
use crate::console::{contents, text};
use crate::operations;
use crate::problem::Problem;

/// Rows of each table of readers.
const READER_ROWS: usize = 10;
/// A page waits this long for the readers.
const READERS_SECONDS_MAX: u64 = 3;

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let wanted = Some(visit.fields.text("filter").trim().to_owned()).filter(|text| !text.is_empty());
    let filter = ConnectionFilter { text: wanted, ..ConnectionFilter::default() };
    let found = operations::connections(&visit.caller, filter).await?;
    let silent = text::listed(found.unanswered.iter().copied().map(widgets::node));
    let pager = Pager::new(visit, "page", found.connections.len(), ROWS);
    let list = html! {
        @if !silent.is_empty() { (Tone::Warn.notice(&format!("No answer from {silent}. The connections there are missing from this list."))) }
        (connections(&pager, &found.connections, found.total, widgets::blank(visit, "No connection is known.")))
    };

    Ok(widgets::page(&[], "Connections", &html! {})
        .fixed(widgets::filter(visit, "Principal, address, client", &html! {}))
        .live("list", list))
}

fn connections(pager: &Pager<'_>, listed: &[ClientConnection], total: u64, blank: &str) -> Html {
    let chosen =
        |text: &str| html! { @if text.is_empty() { span.faint { "-" } } @else { (contents::name(text)) } };
    let rows = html! {
        @for one in pager.of(listed) {
            tr data-key={ (one.node) "/" (one.address) "/" (one.since) } {
                th.name scope="row" { (contents::name(&one.principal)) }
                td { (one.protocol.name()) }
                td { (one.address) }
                td.name { (chosen(&one.client_id)) }
                td.name { (chosen(&one.software)) }
                td { (widgets::node(one.node)) }
                td.faint { (text::time(one.since)) }
            }
        }
    };

    let columns =
        ["Principal", "Protocol", "Address", "Client id", "Software", "Node", "Since (UTC)"].map(Text);
    html! {
        (pager.table("Connections", &columns, &rows, blank))
        @if !listed.is_empty() && total > wide(listed.len()) {
            p.faint { "These are the oldest of " (text::count(total)) " connections." }
        }
    }
}

async fn find_readers(visit: &Visit) -> Result<ChannelReaders, Problem> {
    within(READERS_SECONDS_MAX, operations::channel_readers(&visit.caller, visit.fields.text("name"))).await
}

/// One sentence about the readers of the page's channel.
pub(super) async fn summary(visit: &Visit) -> Html {
    let found = find_readers(visit).await;
    let summary =
        found.map_or_else(|problem| format!("unknown. {}", problem.message), |found| found.summary());
    html! { p.notice.neutral { b { "Readers: " } (prose(&summary)) "." } }
}

/// The sections about the readers of the page's channel.
pub(super) async fn readers(visit: &Visit) -> [Html; 2] {
    let heading = section(
        "Readers",
        "The consumer groups, share groups and cursors of this channel. The lag is the number of records that a reader has not read or finished.",
    );
    let ChannelReaders { readers, fetching, clients, unknown } = match find_readers(visit).await {
        Ok(found) => found,
        Err(problem) => {
            return [html! { (heading) p.card.blank { "Unknown. " (prose(&problem.message)) } }, html! {}];
        }
    };

    let pager = Pager::new(visit, "readers", readers.len(), READER_ROWS);
    let rows = html! { @for reader in pager.of(&readers) { (reader_row(reader)) } };
    let blank = if unknown.is_empty() {
        "The channel has no consumer group, share group or cursor."
    } else {
        "No reader is known."
    };
    let named = html! {
        (heading)
        @if !unknown.is_empty() { (Tone::Warn.notice(&format!("There may be more readers, because {}.", unknown.join(", and ")))) }
        (pager.table("Readers", &[Text("Name"), Text("Kind"), Number("Members"), Number("Lag")], &rows, blank))
    };
    let blank = match fetching {
        0 if unknown.is_empty() => "No connection has fetched recently.".to_owned(),
        0 => "No connection is known.".to_owned(),
        _ => format!(
            "{}. The list needs the permission `describe` for the cluster.",
            text::counted(fetching, "connection")
        ),
    };

    let connected = html! {
        (section("Fetching connections", "These connections have fetched from the channel in the last 5 minutes, with or without a group."))
        (connections(&Pager::new(visit, "clients", clients.len(), READER_ROWS), &clients, fetching, &blank))
    };
    [named, connected]
}

fn reader_row(Reader { kind, name, members, lag }: &Reader) -> Html {
    let page = match kind {
        ReaderKind::ConsumerGroup => Some("group"),
        ReaderKind::ShareGroup => Some("share-group"),
        ReaderKind::Cursor => None,
    };
    html! {
        tr data-key=(link(page.unwrap_or_default(), &[("name", name)])) {
            th.name scope="row" {
                @if let Some(page) = page { a href=(link(page, &[("name", name)])) { (contents::name(name)) } }
                @else { (contents::name(name)) }
            }
            td { (kind.name()) }
            td.number { @if page.is_some() { (known(members.map(u64::from), text::count)) } @else { span.faint { "-" } } }
            td.number { (known(*lag, text::count)) }
        }
    }
}
