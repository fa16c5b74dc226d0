//! The frame of every page: navigation, login, the verdict, and whether the page is current.

use maud::{DOCTYPE, Html, html};

use super::pages::{Route, SECTIONS};
use super::verdict::RenderedVerdict;
use super::visit::{Page, Visit, link};
use super::widgets::{self, DOCUMENTATION};
use super::{contents, text};
use crate::operations;

/// The value of `done` after a change, and what the next page says. A link cannot choose the words.
const DONE: [(&str, &str); 20] = [
    ("created", "The channel is created."),
    ("configured", "The channel is changed."),
    ("deleted", "The channel is deleted."),
    ("produced", "The record is appended. A majority has persisted it."),
    ("reset", "The offsets are set."),
    ("group-deleted", "The consumer group is deleted."),
    ("retried", "The records are back in their queues."),
    (
        "retried-or-gone",
        "Some records no longer exist, and now count as removed. All other records are back in their queues.",
    ),
    ("discarded", "The dead letters are discarded."),
    ("user-set", "The user has the new password."),
    ("user-removed", "The user is removed."),
    ("allowed", "The permission is added."),
    ("denied", "The denial is added."),
    ("lifted", "The denial is lifted."),
    ("withdrawn", "The permission is withdrawn."),
    ("quota-set", "The quota is set."),
    ("quota-removed", "The quota is removed."),
    ("mirror-paused", "The mirror is paused."),
    ("mirror-resumed", "The mirror continues."),
    ("acknowledged", "The loss is acknowledged."),
];

pub(super) fn document(route: &Route, visit: &Visit, verdict: &RenderedVerdict, page: &Page) -> Html {
    let here = visit.link_with(&[]);
    let query = here.find('?').and_then(|at| here.get(at..)).unwrap_or_default();
    let may_view = visit.caller.viewing().is_ok();
    let source = may_view.then(|| format!("/console/live/{}{query}", route.name));
    let has_full_verdict = route.is_overview() && may_view;
    let cluster = operations::cluster_label(&visit.caller);
    let done = DONE.iter().find(|(name, _)| *name == visit.fields.text("done"));
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title {
                    (verdict.level) " · "
                    @if let Some(cluster) = &cluster { (cluster) " · " }
                    (contents::plain(&page.title)) " · tidelog"
                }
                link rel="icon" href="/console/assets/icon.svg";
                link rel="stylesheet" href="/console/assets/console.css";
                script type="module" src="/console/assets/console.js" {}
            }
            body data-source=[source] data-failed[page.has_failed] {
                header {
                    a.skip href="#main" { "Skip to the content" }
                    (top(route, visit, &here, cluster.as_deref()))
                    @if !has_full_verdict { (verdict.region) }
                }
                div #stale role="alert" {}
                main #main tabindex="-1" {
                    @if let Some((_, message)) = done {
                        p.notice.good role="status" { (message) @if let Some(cluster) = &cluster { " Cluster: " b { (cluster) } } }
                    }
                    @if has_full_verdict { (verdict.region) }
                    div #trouble {}
                    @for (_, part) in &page.parts { (part) }
                }
                footer {
                    span { "tidelog " (env!("CARGO_PKG_VERSION")) }
                    @if let Ok(broker) = visit.caller.viewing() { span { "served by node " (broker.node()) } }
                    a href={ (DOCUMENTATION) "/operations/console.md" } { "Documentation" }
                    a href="/openapi.json" { "API" }
                    a href="/metrics" { "Metrics" }
                }
            }
        }
    }
}

fn top(route: &Route, visit: &Visit, here: &str, cluster: Option<&str>) -> Html {
    let now = text::now();
    html! {
        div.top {
            a.brand href="/" { img src="/console/assets/icon.svg" alt="" width="22" height="22"; "tidelog" }
            @if let Some(cluster) = cluster { span #cluster { span.unseen { "Cluster " } (cluster) } }
            nav aria-label="Sections" {
                @for (page, title) in SECTIONS {
                    a href=(link(page, &[])) aria-current=[(page == route.section).then_some("true")] { (title) }
                }
            }
            div.session {
                span #indicator data-time=(text::time(now)) { "As of " (text::formatted(now, "%H:%M:%S")) " UTC" }
                @if let Some(user) = visit.caller.name() {
                    span { (contents::name(user)) }
                    form method="post" action=(link("logout", &[])) {
                        (widgets::hidden("token", &visit.caller.form_token()))
                        button { "Log out" }
                    }
                } @else if route.name != "login" {
                    a href=(link("login", &[("next", here)])) { "Log in" }
                }
            }
        }
    }
}
