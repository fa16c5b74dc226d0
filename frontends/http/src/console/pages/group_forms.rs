//! The forms that reset the offsets of a consumer group, and that delete it.
//!
//! The preview of a reset carries its offsets in the form. So the operator gets exactly what the page showed.

use maud::{Html, html};
use tidelog_operations::reset_offsets::{Kind, Reset};
use tidelog_wire::ids::Partition;
use tidelog_wire::lengths::wide;

use super::positions::{Cursor, POSITIONS, position};
use crate::console::text;
use crate::console::visit::{Outcome, Page, Visit, link};
use crate::console::widgets::Column::{Number, Text};
use crate::console::widgets::{self, Button, Field, Tone, form, heading, hidden, prose};
use crate::operations::{self, ResetPreview, ResetStep};
use crate::problem::Problem;

/// Partitions that a preview lists. Its sums count all.
const PREVIEW_ROWS: usize = 100;

fn page(name: &str, title: &str) -> Page {
    let above = [("Groups", link("groups", &[])), (name, link("group", &[("name", name)]))];
    Page::new(format!("{title}: {name}")).fixed(heading(&above, title, &html! {}))
}

fn busy(members: usize) -> Html {
    let members = text::counted(wide(members), "member");
    Tone::Warn.notice(&format!(
        "The consumer group has {members}. Stop all its consumers first, then load this page again."
    ))
}

pub(super) async fn reset_form(visit: &Visit) -> Result<Page, Problem> {
    visit.caller.acting()?;
    let fields = &visit.fields;
    let name = visit.fields.text("name");
    let field = |name, label| Field::new(name, label, "").value(fields.text(name));
    let choice = html! {
        form.filters action=(link("reset-group", &[])) {
            (hidden("name", name))
            (field("to", "Continue at").placeholder("offset, age or time").required().text(visit))
            (field("channel", "Channel").placeholder("all channels of the group").text(visit))
            (field("partition", "Partition").placeholder("all").number(visit))
            button.primary { "Preview" }
            small.faint { "Continue at: " (prose(POSITIONS)) ". The preview changes nothing." }
        }
    };

    let page = page(name, "Reset offsets").fixed(choice);
    if fields.text("to").is_empty() {
        return Ok(page);
    }

    let previewed = async {
        let channel = Some(fields.text("channel").trim().to_owned()).filter(|channel| !channel.is_empty());
        let to = position(fields.text("to"), text::now())?;
        let partition = fields.optional("partition")?.map(Partition);
        operations::preview_reset(&visit.caller, name, Reset { to, channel, partition }).await
    };

    Ok(page.fixed(
        previewed.await.map_or_else(|problem| widgets::problem(&problem), |found| preview(visit, &found)),
    ))
}

/// How many offsets a step skips, and how many it repeats.
fn moved(step: &ResetStep) -> (u64, u64) {
    let old = step.committed.unwrap_or(step.to).get();
    let new = step.to.get();
    (new.saturating_sub(old), old.saturating_sub(new))
}

fn preview(visit: &Visit, ResetPreview { members, partitions }: &ResetPreview) -> Html {
    let rows = html! {
        @for step in partitions.iter().take(PREVIEW_ROWS) {
            tr {
                th.name scope="row" { (step.channel) }
                td.number { (step.partition) }
                td.number { (step.committed.map_or_else(|| "no commit".to_owned(), |offset| text::count(offset.get()))) }
                td.number { b { (text::count(step.to.get())) } }
                td {
                    @match moved(step) {
                        (0, 0) => { span.faint { @if step.committed.is_some() { "none" } @else { "starts here" } } }
                        (0, again) => { "reads " (text::count(again)) " again" }
                        (skipped, _) => { (Tone::Warn.state(&format!("skips {}", text::count(skipped)))) }
                    }
                }
            }
        }
    };

    let sum = |(skipped, again): (u64, u64), (one, other)| {
        (skipped.saturating_add(one), again.saturating_add(other))
    };
    let (skipped, again) = partitions.iter().map(moved).fold((0, 0), sum);
    let fields = html! {
        @for name in ["name", "to", "channel", "partition"] { (hidden(name, visit.fields.text(name))) }
        @for steps in partitions.chunk_by(|one, next| one.generation == next.generation) {
            @if let Some(first) = steps.first() {
                @let offsets = steps.iter().map(|step| (step.partition, step.to)).collect();
                (hidden("offsets", &format!("{} {}", first.channel, Cursor { generation: first.generation, offsets })))
            }
        }
        p {
            "In " (text::counted(wide(partitions.len()), "partition")) ", the group will skip "
            b { (text::counted(skipped, "offset")) } " and read " b { (text::counted(again, "offset")) } " again."
        }
    };

    let columns = [Text("Channel"), Number("Partition"), Number("Committed"), Number("New"), Text("Effect")];
    html! {
        div {
            (widgets::section("Preview", if partitions.len() > PREVIEW_ROWS { "The table shows only the first 100 partitions." } else { "" }))
            (widgets::table("Preview", &columns, &rows, "The consumer group reads no partition that you may see."))
            @if *members > 0 { (busy(*members)) } @else if !partitions.is_empty() {
                (form(visit, &fields, Button::Danger("Set these offsets"), &link("group", &[("name", visit.fields.text("name"))])))
            }
        }
    }
}

pub(super) async fn reset(visit: &Visit) -> Result<Outcome, Problem> {
    let name = visit.fields.text("name");
    let mut steps = Vec::new();
    for field in visit.fields.all("offsets") {
        let (channel, cursor) = field.split_once(' ').unwrap_or_default();
        let Cursor { generation, offsets } = Cursor::parse("offsets", cursor)?;
        // Each step copies the name.
        if !tidelog_broker::Channels::is_channel_name(channel) {
            return Err(Problem::malformed("`offsets` must begin with the name of a channel"));
        }

        let step = |(partition, to)| ResetStep {
            channel: channel.to_owned(),
            generation,
            partition,
            committed: None,
            to,
        };
        steps.extend(offsets.into_iter().map(step));
    }

    if steps.is_empty() {
        return Err(Problem::malformed("the form has no offsets: look at a preview first"));
    }

    let next = match operations::apply_reset(&visit.caller, name, &steps).await? {
        Kind::Consumer => "group",
        Kind::Share => "share-group",
    };
    Ok(Outcome::Go(link(next, &[("name", name), ("done", "reset")])))
}

pub(super) async fn delete_form(visit: &Visit) -> Result<Page, Problem> {
    visit.caller.acting()?;
    let name = visit.fields.text("name");
    let info = operations::group(&visit.caller, name).await?.info;
    let page = page(name, "Delete the consumer group");
    if !info.members.is_empty() {
        return Ok(page.fixed(busy(info.members.len())));
    }

    let partitions = text::counted(wide(info.partitions.len()), "partition");
    let warning = format!(
        "This deletes the committed offsets for {partitions}. Consumers with this group id then start where their \
         `auto.offset.reset` says, so they may skip or repeat records."
    );
    let fields = html! { (hidden("name", name)) (Tone::Bad.notice(&warning)) };
    let back = link("group", &[("name", name)]);
    Ok(page.fixed(form(visit, &fields, Button::Danger("Delete the consumer group"), &back)))
}

pub(super) async fn delete(visit: &Visit) -> Result<Outcome, Problem> {
    operations::delete_group(&visit.caller, visit.fields.text("name")).await?;
    Ok(Outcome::Go(link("groups", &[("done", "group-deleted")])))
}
