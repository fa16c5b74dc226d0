//! The partitions that open transactions hold back, and one transactional id.

use maud::{Html, html};
use tidelog_messages::protocol::{OpenRecords, Owner, TransactionInfo};

use crate::console::visit::{Page, Visit, link};
use crate::console::widgets::Column::{Number, Text};
use crate::console::widgets::{self, Pager, ROWS, Tone, section};
use crate::console::{contents, text};
use crate::operations::{self, HeldPartitions};
use crate::problem::Problem;

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let HeldPartitions { held, channels, complete } = operations::held_partitions(&visit.caller).await?;
    let matches = widgets::matcher(visit);
    let named = held.iter().filter_map(|open| Some((channels.get(&open.log.generation)?.as_str(), open)));
    let held: Vec<_> =
        named.filter(|(channel, open)| matches(channel) || open.id().is_some_and(&matches)).collect();
    let pager = Pager::new(visit, "page", held.len(), ROWS);
    let rows = html! { @for (channel, open) in pager.of(&held) { (row(channel, open)) } };
    let columns = [
        Text("Channel"),
        Number("Partition"),
        Number("Last stable offset"),
        Number("Offsets held back"),
        Number("Open for"),
        Text("Held by"),
    ];

    let blank =
        if complete { "No partition has an open transaction." } else { "No open transaction is known." };
    let list = html! {
        (section("Held partitions", "These partitions have an open transaction. Consumers with `read_committed` cannot read past its first record until it ends."))
        @if !complete { (Tone::Warn.notice("Partitions may be missing: a node did not answer, or has too many to list.")) }
        (pager.table("Held partitions", &columns, &rows, widgets::blank(visit, blank)))
    };
    Ok(widgets::page(&[], "Transactions", &html! {})
        .fixed(widgets::filter(visit, "Channel or transactional id", &html! {}))
        .live("list", list))
}

fn row(channel: &str, open: &OpenRecords) -> Html {
    let partition = open.log.partition.to_string();
    let stable = open.last_stable_offset.get();
    let from = stable.to_string();
    let records =
        [("name", channel), ("partition", &partition), ("from", &from), ("isolation", "uncommitted")];
    html! {
        tr data-key=(open.log) {
            th.name scope="row" { a href=(link("channel", &[("name", channel)])) { (channel) } }
            td.number { (partition) }
            td.number { a href=(link("records", &records)) { (text::count(stable)) } }
            td.number { (text::count(open.high_watermark.get().saturating_sub(stable))) }
            td.number { (text::between(open.since, text::now())) }
            td.name {
                @if let Some(id) = open.id() { a href=(link("transaction", &[("name", id)])) { (contents::name(id)) } }
                @else { "producer " (open.producer.id) }
                @if open.owner == Owner::Copied { span.faint { ", copied by a mirror or a restore" } }
            }
        }
    }
}

pub(super) async fn one(visit: &Visit) -> Result<Page, Problem> {
    let id = visit.fields.text("name");
    let (TransactionInfo { summary, logs, consumer_groups }, channels) =
        operations::transaction(&visit.caller, id).await?;
    let or_none = |value: Option<String>| html! { (value.as_deref().unwrap_or("none")) };
    let facts = widgets::facts(&[
        ("State", html! { (summary.status.name()) }),
        ("Number", or_none(summary.number.map(|number| number.to_string()))),
        ("Open for", or_none(summary.opened.map(|opened| text::between(opened, text::now())))),
        ("Timeout", html! { (text::seconds(summary.timeout_ms.div_ceil(1000).into())) }),
        ("Producer", html! { (summary.producer.id) span.faint { " · epoch " (summary.producer.epoch) } }),
        ("Home", html! { "group " (summary.coordinator) }),
    ]);

    let logs: Vec<_> =
        logs.iter().filter_map(|log| Some((channels.get(&log.generation)?.as_str(), log))).collect();
    let of_logs = Pager::new(visit, "page", logs.len(), ROWS);
    let of_groups = Pager::new(visit, "groups", consumer_groups.len(), ROWS);
    let partitions = html! {
        @for (channel, log) in of_logs.of(&logs) {
            tr data-key=(log) {
                th.name scope="row" { a href=(link("channel", &[("name", channel)])) { (channel) } }
                td.number { (log.partition) }
            }
        }
    };

    let groups = html! {
        @for name in of_groups.of(&consumer_groups) {
            tr data-key=(name) { th.name scope="row" { a href=(link("group", &[("name", name)])) { (contents::name(name)) } } }
        }
    };
    let parts = html! {
        (section("Partitions", "`tidelog transaction abort ID` aborts an open transaction, and discards its records in all of these partitions."))
        (of_logs.table("Partitions", &[Text("Channel"), Number("Partition")], &partitions, "The transaction has no partition that you may see."))
        (section("Consumer groups", ""))
        (of_groups.table("Consumer groups", &[Text("Consumer group")], &groups, "The transaction has no consumer group that you may see."))
    };

    Ok(widgets::page(&[("Transactions", link("transactions", &[]))], id, &html! {})
        .live("facts", facts)
        .live("parts", parts))
}
