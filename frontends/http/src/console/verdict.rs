//! The verdict, as every page shows it: in full in the overview, and as one line elsewhere.
//!
//! If the node has no verdict, the page says "unknown" and why. During recovery it shows the progress.

use maud::{Html, html};
use tidelog_broker::{Readiness, Stage};
use tidelog_messages::protocol::{Finding, Health, Level, LossBudget, NextStep, Presence};
use tidelog_wire::lengths::wide;

use super::text;
use super::visit::{link, region, within};
use super::widgets::{self, Tone, prose};
use crate::caller::HttpCaller;
use crate::operations;
use crate::problem::Problem;

/// Longest wait for the verdict. A stream must send it before the script gives up, after 5 s.
const WAIT_SECONDS: u64 = 3;
/// Findings that are shown at once. An operator can open the others.
const OPEN_FINDINGS_MAX: usize = 4;

/// The verdict as HTML.
pub(super) struct RenderedVerdict {
    /// The level, for the title of the page.
    pub(super) level: &'static str,
    pub(super) region: Html,
}

pub(super) async fn render(caller: &HttpCaller, in_full: bool) -> RenderedVerdict {
    let health = within(WAIT_SECONDS, operations::verdict(caller)).await;
    let inner = match (&health, caller.viewing()) {
        (Ok(health), _) if in_full => full(health),
        (Ok(health), _) => line(health),
        (Err(problem), Ok(broker)) if in_full && !problem.login_helps => {
            let readiness = within(1, async { Ok(broker.cluster().readiness().await) }).await;
            missing(problem, readiness.ok().as_ref())
        }
        (Err(problem), Ok(_)) if in_full => missing(problem, None),
        (Err(problem), Ok(_)) => strip(Tone::Neutral, "unknown", &prose(&problem.message)),
        (Err(_), Err(_)) => {
            strip(Tone::Neutral, "unknown", &html! { "Log in to see the health of the cluster." })
        }
    };
    RenderedVerdict {
        level: health.map_or("unknown", |health| health.level.name()),
        region: region("verdict", inner),
    }
}

fn capitalized(words: &str) -> String {
    let mut letters = words.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}

fn strip(tone: Tone, level: &str, detail: &Html) -> Html {
    html! {
        p class={ "strip " (tone.class()) } data-level=(level) { (tone.state(&capitalized(level))) span { (detail) } }
    }
}

fn line(health: &Health) -> Html {
    let detail = html! {
        @if let Some(worst) = health.findings.first() {
            (prose(&capitalized(&worst.summary)))
            @if health.findings.len() > 1 { ", and " (text::counted(wide(health.findings.len() - 1), "more finding")) }
            ". " a href="/" { "See what to do" }
        } @else {
            (capitalized(&health.loss_budget.to_string())) "."
        }
    };
    strip(Tone::of_level(health.level), health.level.name(), &detail)
}

fn full(health: &Health) -> Html {
    let tone = Tone::of_level(health.level);
    let level = health.level.name();
    let up = health.nodes.iter().filter(|node| node.presence == Presence::Up).count();
    let meaning = match health.level {
        Level::Healthy if health.findings.is_empty() => "Nothing needs attention.",
        Level::Healthy => "The cluster works, but an application needs attention.",
        Level::Degraded => "Everything is served, but something needs attention.",
        Level::Unavailable => "Clients cannot use a part of the cluster.",
        Level::DataLost => "Acknowledged records are gone, or may be.",
    };

    let (open, others) = health.findings.split_at(health.findings.len().min(OPEN_FINDINGS_MAX));
    html! {
        div class={ "card verdict " (tone.class()) } data-level=(level) {
            div {
                h1 { (tone.state(&capitalized(level))) }
                p { (meaning) " Nodes up: " (up) " of " (health.nodes.len()) "." }
                @if !health.current {
                    p { "Node " (health.node) " cannot confirm its view with a majority of the nodes. Newer channels and nodes may be missing." }
                }
            }
            (budget(health.loss_budget))
        }
        @for one in open { (finding(one, health)) }
        @if !others.is_empty() {
            details {
                summary {
                    (text::counted(wide(others.len()), "more finding"))
                    @for one in others.iter().take(OPEN_FINDINGS_MAX) { " · " (prose(&one.summary)) }
                }
                div.stack { @for one in others { (finding(one, health)) } }
            }
        }
    }
}

fn budget(LossBudget { before_unavailable, before_loss, zones }: LossBudget) -> Html {
    let more =
        |nodes: Option<u32>| if nodes == Some(1) { "more node may fail" } else { "more nodes may fail" };
    html! {
        dl.budget {
            div {
                @if before_unavailable.is_some() { dt { (more(before_unavailable)) " before something is unavailable" } }
                @else { dt { "nodes to spare: a part of the cluster is already unavailable, or may be" } }
                dd { (before_unavailable.unwrap_or(0)) }
            }
            div {
                dt { (if before_loss.is_some() { more(before_loss) } else { "how many nodes may fail" }) " before records can be lost" }
                dd { (widgets::known(before_loss, |nodes| nodes.to_string())) }
            }
            @if let Some(zones) = zones {
                div {
                    dt { (if zones == 1 { "zone" } else { "zones" }) " may fail" }
                    dd { (zones) }
                }
            }
        }
    }
}

fn finding(finding: &Finding, health: &Health) -> Html {
    let key = format!("{} {:?} {:?}", finding.kind.name(), finding.nodes, finding.loss);
    let affected = &finding.affected;
    let unnamed = affected.channel_count.saturating_sub(wide(affected.channels.len()));
    html! {
        div.card.finding data-key=(key) {
            header {
                h2 { (prose(&capitalized(&finding.summary))) }
                (Tone::of_level(finding.level).state(finding.level_name()))
                @if let Some(since) = finding.since {
                    p { "for " (text::between(since, health.time)) ", since " (text::time(since)) " UTC" }
                }
            }
            dl {
                dt { "At risk" } dd { p { (prose(&finding.risk)) } }
                dt { "Next step" } dd { (next_step(finding)) }
                @if affected.partition_count > 0 {
                    dt { "Affected" }
                    dd { p {
                        (text::counted(affected.partition_count, "partition")) " of "
                        @for (place, channel) in affected.channels.iter().enumerate() {
                            @if place > 0 { ", " }
                            a href=(link("channel", &[("name", &channel.name)])) { (channel.name) }
                        }
                        @if unnamed > 0 { " and " (text::counted(unnamed, "more channel")) }
                    } }
                }
            }
            @if !finding.evidence.is_empty() || affected.partition_count > 0 {
                details {
                    summary { "Evidence" }
                    ul {
                        @for line in &finding.evidence { li { (prose(line)) } }
                        @if affected.partition_count > 0 { li { "partitions: " (affected) } }
                    }
                }
            }
        }
    }
}

fn next_step(finding: &Finding) -> Html {
    html! {
        @match &finding.next {
            NextStep::Run { command, effect } => { (widgets::command(command)) p.faint { (prose(&capitalized(effect))) } }
            NextStep::Person { task } => { p { (prose(&capitalized(task))) } (widgets::command("tidelog doctor")) }
            NextStep::Wait { until } => { p { "Wait until " (prose(until.trim_end_matches('.'))) "." } }
        }
        @if let Some(loss) = finding.loss {
            a.button href=(link("acknowledge", &[("loss", &loss.to_string())])) { "Acknowledge this loss" }
        }
    }
}

/// What the overview shows instead of a verdict.
fn missing(problem: &Problem, readiness: Option<&Readiness>) -> Html {
    html! {
        div.card.verdict.neutral data-level="unknown" {
            div {
                h1 { (Tone::Neutral.state("Unknown")) }
                p { (prose(&problem.message)) }
            }
        }
        @if let Some(Readiness { stage, recovery, unregistered_because, halted, recovery_notes, .. }) = readiness {
            (widgets::facts(&[
                ("This node is", html! { (stage.name()) }),
                ("Raft groups recovered", html! {
                    (recovery.groups_done) " of "
                    @if recovery.groups == 0 && *stage == Stage::Recovering { (widgets::unknown()) } @else { (recovery.groups) }
                }),
                ("Logs opened", html! { (text::count(recovery.logs_done)) " of " (text::count(recovery.logs)) " so far" }),
                ("Verified", html! { (text::bytes(recovery.bytes_walked)) }),
            ]))
            @if let Some(reason) = unregistered_because {
                (Tone::Warn.notice(&format!("The cluster has not accepted this start yet: {reason}")))
            }
            @for replica in halted.iter().take(OPEN_FINDINGS_MAX) {
                (Tone::Bad.notice(&format!("The replica of raft group {} is halted: {}", replica.group, replica.reason)))
            }
            @for note in recovery_notes.iter().take(OPEN_FINDINGS_MAX) { (Tone::Neutral.notice(note)) }
            p { "The other nodes may know more: " (widgets::command("tidelog health")) }
        }
    }
}
