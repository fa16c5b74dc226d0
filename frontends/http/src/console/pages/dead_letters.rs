//! The dead letters on the page of a share group, and the forms that retry or discard them.

use maud::{Html, html};
use tidelog_messages::protocol::{DeadLetterAction, DeadLetterInfo};
use tidelog_wire::ids::{Generation, Offset, Partition};

use crate::console::visit::{Outcome, Page, Visit, link, within};
use crate::console::widgets::Column::{Actions, Number, Text};
use crate::console::widgets::{self, Button, Tone, hidden, section, table};
use crate::console::{contents, text};
use crate::operations::{self, DeadLetterPage, NamedQueue, QueuedRecord};
use crate::problem::Problem;

/// Dead letters on one page. Each refresh reads their letters.
const SHOWN_MAX: u32 = 20;
/// Longest wait for them. The rest of the page must not fail with them.
const SECONDS_MAX: u64 = 2;
/// The fields that name one record.
const RECORD: [&str; 4] = ["channel", "generation", "partition", "offset"];

/// The address of a page about one record of a group.
fn link_to(
    page: &str,
    group: &str,
    QueuedRecord { channel, generation, partition, offset }: &QueuedRecord,
) -> String {
    let values = [channel.clone(), generation.get().to_string(), partition.to_string(), offset.to_string()];
    let record = RECORD.into_iter().zip(values.iter().map(String::as_str));
    link(page, &[("name", group)].into_iter().chain(record).collect::<Vec<_>>())
}

/// The section on the page of a share group. The address may name its first record.
pub(super) async fn list(visit: &Visit, queues: &[NamedQueue]) -> Html {
    let group = visit.fields.text("name");
    let read = async {
        let partition = visit.fields.optional("partition")?;
        let offset = visit.fields.optional("offset")?;
        let from = operations::PageStart {
            channel: visit.fields.text("channel"),
            partition: Partition(partition.unwrap_or(0)),
            offset: Offset(offset.unwrap_or(0)),
        };
        operations::dead_letters(&visit.caller, group, queues, from, SHOWN_MAX).await
    };

    let has_none = queues.iter().all(|queue| queue.dead_letters() == Some(0));
    let page = if has_none { None } else { Some(within(SECONDS_MAX, Box::pin(read)).await) };
    html! {
        (section("Dead letters", "The share group has given up on these records, for example after too many failures. They stay here until you retry or discard them."))
        @match page {
            None => { p.card.blank { "The share group has no dead letters." } }
            Some(Ok(page)) => { (letters(visit, &page)) }
            Some(Err(problem)) => { (widgets::problem(&problem)) }
        }
    }
}

fn letters(visit: &Visit, DeadLetterPage { letters, next, complete }: &DeadLetterPage) -> Html {
    let group = visit.fields.text("name");
    let rows = html! { @for (record, info) in letters { (row(group, record, info)) } };
    let columns = [
        Text("Channel"),
        Number("Partition"),
        Number("Offset"),
        Number("Deliveries"),
        Number("Exit code"),
        Text("Reason and error output"),
        Actions,
    ];

    let of_group = |page| link(page, &[("name", group)]);
    html! {
        @if !complete { (Tone::Warn.notice("Some dead letters may be missing: a leader did not answer, or you may not read a channel.")) }
        (table("Dead letters", &columns, &rows, "This page has no dead letter."))
        p.actions {
            a.button href=(of_group("retry-dead-letters")) { "Retry all" }
            a.button href=(of_group("discard-dead-letters")) { "Discard all" }
            @if !visit.fields.text("channel").is_empty() { a.button href=(of_group("share-group")) { "First dead letters" } }
            @if let Some(next) = next { a.button href=(link_to("share-group", group, next)) { "Next dead letters" } }
        }
    }
}

fn row(group: &str, record: &QueuedRecord, info: &DeadLetterInfo) -> Html {
    let partition = record.partition.to_string();
    let offset = record.offset.to_string();
    let records = link("records", &[("name", &record.channel), ("partition", &partition), ("from", &offset)]);
    let report = info.report.clone().unwrap_or_default();
    let which = format!("{}/{partition}/{offset}", record.channel);
    html! {
        tr data-key=(which) {
            th.name scope="row" { (record.channel) }
            td.number { (partition) }
            td.number { a href=(records) { (text::count(record.offset.get())) } }
            td.number { (info.deliveries) }
            td.number { @if let Some(code) = report.exit_code { (code) } @else { span.faint { "none" } } }
            td.prose {
                (contents::name(&info.reason))
                @if !report.message.is_empty() { ": " (contents::name(&report.message)) }
                @if let Some(time) = info.written_at { span.faint { " · " (text::time(time)) } }
                @if !report.output.is_empty() { pre { (contents::name(&report.output)) } }
            }
            td { div.actions {
                a href=(link_to("retry-dead-letters", group, record)) { "Retry" span.unseen { " " (which) } }
                a.danger href=(link_to("discard-dead-letters", group, record)) { "Discard" span.unseen { " " (which) } }
            } }
        }
    }
}

/// The record that the fields name. `None` stands for all, so a part of the fields is an error.
fn chosen(Visit { fields, .. }: &Visit) -> Result<Option<QueuedRecord>, Problem> {
    if RECORD.iter().all(|name| fields.text(name).is_empty()) {
        return Ok(None);
    }
    Ok(Some(QueuedRecord {
        channel: fields.text("channel").to_owned(),
        generation: Generation(fields.number("generation")?),
        partition: Partition(fields.number("partition")?),
        offset: Offset(fields.number("offset")?),
    }))
}

/// A form that asks for a confirmation.
async fn confirmation(visit: &Visit, action: DeadLetterAction) -> Result<Page, Problem> {
    visit.caller.acting()?;
    let name = visit.fields.text("name");
    let only = chosen(visit)?;
    let queues = operations::share_group(&visit.caller, name).await?.queues;
    let (noun, which) = match &only {
        Some(QueuedRecord { channel, partition, offset, .. }) => (
            "the dead letter",
            format!("This is the record at offset {offset} in partition {partition} of `{channel}`."),
        ),
        None => {
            let count = queues.iter().filter_map(NamedQueue::dead_letters).fold(0, u64::saturating_add);
            ("all dead letters", format!("The share group has {} now.", text::counted(count, "dead letter")))
        }
    };

    let (title, effect, tone) = match action {
        DeadLetterAction::Retry => (
            format!("Retry {noun}"),
            "A retried record returns to its queue, and its count of deliveries starts again.",
            Tone::Neutral,
        ),
        DeadLetterAction::Discard => (
            format!("Discard {noun}"),
            "Nobody can retry a discarded dead letter. The dead-letter channel stays as it is.",
            Tone::Bad,
        ),
    };

    let fields = html! {
        (hidden("name", name))
        @if only.is_some() { @for field in RECORD { (hidden(field, visit.fields.text(field))) } }
        (tone.notice(&format!("{which} {effect}")))
    };
    let button = if tone == Tone::Bad { Button::Danger(&title) } else { Button::Primary(&title) };
    let above = [("Groups", link("groups", &[])), (name, link("share-group", &[("name", name)]))];
    Ok(widgets::form_page(visit, &above, &title, &fields, button))
}

async fn settle(visit: &Visit, action: DeadLetterAction) -> Result<Outcome, Problem> {
    let name = visit.fields.text("name");
    let settled = operations::settle_dead_letters(&visit.caller, name, chosen(visit)?, action).await?;
    let done = match (action, settled.gone) {
        (DeadLetterAction::Retry, 0) => "retried",
        (DeadLetterAction::Retry, _) => "retried-or-gone",
        (DeadLetterAction::Discard, _) => "discarded",
    };
    Ok(Outcome::Go(link("share-group", &[("name", name), ("done", done)])))
}

pub(super) async fn retry_form(visit: &Visit) -> Result<Page, Problem> {
    confirmation(visit, DeadLetterAction::Retry).await
}

pub(super) async fn retry(visit: &Visit) -> Result<Outcome, Problem> {
    settle(visit, DeadLetterAction::Retry).await
}

pub(super) async fn discard_form(visit: &Visit) -> Result<Page, Problem> {
    confirmation(visit, DeadLetterAction::Discard).await
}

pub(super) async fn discard(visit: &Visit) -> Result<Outcome, Problem> {
    settle(visit, DeadLetterAction::Discard).await
}
