//! The list of mirrors, one mirror with its channels and problems, and the form that pauses or resumes it.

use std::cmp::Reverse;

use maud::{Html, html};
use tidelog_messages::protocol::{CopyState, MirrorConcernKind, MirrorLag, MirrorState, MirrorStatus};
use tidelog_wire::lengths::wide;

use crate::console::visit::{Outcome, Page, Visit, link};
use crate::console::widgets::Column::{self, Number, Text};
use crate::console::widgets::{self, Button, DOCUMENTATION, Pager, ROWS, Tone, known, prose, section, table};
use crate::console::{contents, text};
use crate::operations;
use crate::problem::Problem;

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let all = operations::mirrors(&visit.caller).await?;
    let rows = html! {
        @for mirror in &all {
            tr data-key=(mirror.name) {
                th.name scope="row" { a href=(link("mirror", &[("name", &mirror.name)])) { (mirror.name) } }
                td { (mirror_state(mirror)) }
                td.number { (text::count(wide(mirror.channels.len()))) }
                @for value in lags(mirror.lag) { td.number { (value) } }
            }
        }
    };

    let blank = "There is no mirror. `tidelog mirror create` copies the topics of a Kafka cluster or of another tidelog cluster.";
    Ok(widgets::page(&[], "Mirrors", &html! {})
        .live("list", table("Mirrors", &columns("Mirror", "Channels"), &rows, blank)))
}

const fn columns(name: &'static str, parts: &'static str) -> [Column<'static>; 6] {
    [
        Text(name),
        Text("State"),
        Number(parts),
        Number("Lag"),
        Number("Missing offsets"),
        Number("Complete up to (UTC)"),
    ]
}

/// The values for the last three [`columns`].
fn lags(lag: MirrorLag) -> [Html; 3] {
    if lag.state == CopyState::Promoted {
        return ["-"; 3].map(|dash| html! { (dash) });
    }
    [
        known(lag.ms, |ms| text::seconds(ms / 1_000)),
        known(lag.offsets, text::count),
        known(lag.complete_at, text::time),
    ]
}

fn copy_state(state: CopyState) -> Html {
    let tone = match state {
        CopyState::Promoted | CopyState::Following => Tone::Good,
        CopyState::Promoting | CopyState::CatchingUp | CopyState::Paused => Tone::Neutral,
        CopyState::Retrying | CopyState::Unknown | CopyState::Unproven => Tone::Warn,
        CopyState::Halted => Tone::Bad,
    };
    tone.state(&state.name().replace('_', " "))
}

/// A mirror with a finding never looks good.
fn mirror_state(mirror: &MirrorStatus) -> Html {
    let has = |kind| mirror.concerns.iter().any(|concern| concern.kind == kind);
    if has(MirrorConcernKind::SourceWritten) {
        Tone::Bad.state("source written")
    } else if has(MirrorConcernKind::Behind) && mirror.lag.state <= CopyState::Following {
        Tone::Warn.state("behind")
    } else if mirror.channels.is_empty() {
        Tone::Neutral.state(mirror.state.name())
    } else {
        copy_state(mirror.lag.state)
    }
}

pub(super) async fn one(visit: &Visit) -> Result<Page, Problem> {
    let name = visit.fields.text("name");
    let mirror = operations::mirror(&visit.caller, name, false).await?;
    let actions = html! {
        @if mirror.state != MirrorState::Promoted {
            a.button href=(link("pause-mirror", &[("name", name)])) { (action(&mirror)) }
        }
    };
    let rows = html! {
        @for (place, problem) in mirror.problems.iter().enumerate() {
            tr data-key=(place) {
                td { @if let Some(code) = problem.code { a href={ (DOCUMENTATION) "/errors/" (code) ".md" } { (code) } } }
                td.prose { (prose(&problem.message)) }
            }
        }
    };

    let problems = html! {
        @if !mirror.problems.is_empty() {
            (section("Problems", "")) (table("Problems", &["Code", "Cause and next step"].map(Text), &rows, ""))
        }
    };
    Ok(widgets::page(&[("Mirrors", link("mirrors", &[]))], name, &actions)
        .live("facts", facts(&mirror))
        .live("problems", problems)
        .live("channels", channels(visit, &mirror))
        .live("source", source(&mirror)))
}

fn facts(mirror: &MirrorStatus) -> Html {
    let ago = |time| known(time, |time| format!("{} ago", text::between(time, mirror.time)));
    let mut facts = vec![("State", mirror_state(mirror))];
    if mirror.state != MirrorState::Promoted {
        let [lag, offsets, _] = lags(mirror.lag);
        facts.extend([
            ("Lag", lag),
            ("Missing offsets", offsets),
            ("Topics and groups copied", ago(mirror.synced_at)),
        ]);
    }

    if mirror.channels.iter().any(|channel| channel.promotion.is_some()) {
        facts.push(("Source last checked", ago(mirror.watched_at)));
    }
    widgets::facts(&facts)
}

fn channels(visit: &Visit, mirror: &MirrorStatus) -> Html {
    let mut all = Vec::from_iter(&mirror.channels);
    all.sort_by_key(|channel| Reverse(channel.lag.state));
    let pager = Pager::new(visit, "page", all.len(), ROWS);
    let rows = html! {
        @for channel in pager.of(&all) {
            tr data-key=(channel.name) {
                th.name scope="row" { a href=(link("channel", &[("name", &channel.name)])) { (channel.name) } }
                td {
                    (copy_state(channel.lag.state))
                    @if let Some(how) = &channel.promotion { span.faint { " · " (how.kind.name()) ", " (text::time(how.time)) } }
                }
                td.number { (channel.partitions) }
                @for value in lags(channel.lag) { td.number { (value) } }
            }
        }
    };

    html! {
        (section("Channels", "The channels in the worst state come first. A topic is missing here if the mirror's user may not see it at the source."))
        (pager.table("Channels", &columns("Channel", "Partitions"), &rows, "The mirror has no channel yet."))
    }
}

fn source(MirrorStatus { spec, cluster_id, .. }: &MirrorStatus) -> Html {
    let row = html! {
        tr {
            td.name { (contents::name(cluster_id)) }
            @for patterns in [&spec.topics, &spec.groups] {
                td.name { @if patterns.is_empty() { "none" } @else { (contents::name(&patterns.join(", "))) } }
            }
            td { @if spec.acls { "copied" } @else { "not copied" } }
            td { (spec.rate.map_or_else(|| "no limit".to_owned(), text::byte_rate)) }
        }
    };
    html! { (section("Source", "")) (table("Source", &["Cluster id", "Topics", "Groups", "ACLs", "Rate"].map(Text), &row, "")) }
}

/// Tells on the page of a channel why it takes no records.
pub(super) async fn channel_notice(visit: &Visit, channel: &str) -> Html {
    let all = operations::unwritable_channels(&visit.caller).await.unwrap_or_default();
    let Some((_, mirror)) = all.iter().find(|(name, _)| name == channel) else { return html! {} };
    html! {
        p.notice.neutral {
            "This channel is read-only."
            @if let Some(name) = mirror { " It gets its records from the mirror " a href=(link("mirror", &[("name", name)])) { (name) } "." }
        }
    }
}

fn action(mirror: &MirrorStatus) -> &'static str {
    if mirror.state == MirrorState::Paused { "Resume" } else { "Pause" }
}

pub(super) async fn pause_form(visit: &Visit) -> Result<Page, Problem> {
    visit.caller.acting()?;
    let name = visit.fields.text("name");
    let action = action(&operations::mirror(&visit.caller, name, false).await?);
    let fields = html! {
        (widgets::hidden("name", name))
        (widgets::hidden("change", action))
        p { "A paused mirror copies nothing. It never gets the records that the source removes meanwhile." }
    };
    let above = [("Mirrors", link("mirrors", &[])), (name, link("mirror", &[("name", name)]))];
    let title = format!("{action} the mirror");
    Ok(widgets::form_page(visit, &above, &title, &fields, Button::Primary(&title)))
}

pub(super) async fn pause(visit: &Visit) -> Result<Outcome, Problem> {
    let name = visit.fields.text("name");
    let paused = visit.fields.text("change") == "Pause";
    operations::pause_mirror(&visit.caller, name.to_owned(), paused).await?;
    let done = if paused { "mirror-paused" } else { "mirror-resumed" };
    Ok(Outcome::Go(link("mirror", &[("name", name), ("done", done)])))
}
