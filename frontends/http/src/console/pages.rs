//! The table of all pages. To add one, write its function and add a row.

mod access;
mod channel_forms;
mod channels;
mod clients;
mod cluster;
mod dead_letters;
mod group_forms;
mod groups;
mod login;
mod maintenance;
mod mirrors;
mod positions;
mod quotas;
mod records;
mod share_groups;
mod transactions;

use futures_util::future::BoxFuture;
use maud::html;

use super::visit::{Outcome, Page, Visit, link, within};
use super::widgets;
use crate::problem::Problem;
pub(super) use records::Tail;

/// Longest wait for a page that changes by itself.
const LIVE_SECONDS_MAX: u64 = 5;
/// Longest wait for another page. The preview of a reset may ask for thousands of offsets.
const STILL_SECONDS_MAX: u64 = 20;

/// The pages in the navigation, with their titles.
pub(super) const SECTIONS: [(&str, &str); 10] = [
    ("overview", "Overview"),
    ("channels", "Channels"),
    ("groups", "Groups"),
    ("connections", "Connections"),
    ("transactions", "Transactions"),
    ("access", "Access"),
    ("repairs", "Repairs"),
    ("backups", "Backups"),
    ("mirrors", "Mirrors"),
    ("events", "Events"),
];

type Handler<T> = for<'a> fn(&'a Visit) -> BoxFuture<'a, Result<T, Problem>>;

/// A page.
pub(super) struct Route {
    /// Its address is `/console/NAME`.
    pub(super) name: &'static str,
    /// The page in [`SECTIONS`] that it belongs to.
    pub(super) section: &'static str,
    show: Handler<Page>,
    pub(super) kind: Kind,
}

/// What happens to a page after it is loaded. The verdict on it always stays current.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// It is rendered each second, so it must be cheap.
    Urgent,
    /// It is rendered every few seconds.
    Live,
    /// It gets new records, if the operator wants that.
    Records,
    /// Nothing.
    Still,
    /// The operator sends its form to this function.
    Form(Handler<Outcome>),
}

macro_rules! routes {
    ($( $name:literal in $section:literal: $show:path, $kind:ident $(($change:path))?; )+) => {
        &[$( Route {
            name: $name,
            section: $section,
            show: |visit| Box::pin($show(visit)),
            kind: Kind::$kind $((|visit| Box::pin($change(visit))))?,
        } ),+]
    };
}

pub(super) static ROUTES: &[Route] = routes! {
    "overview" in "overview": cluster::overview, Urgent;
    "acknowledge" in "overview": cluster::acknowledge_form, Form(cluster::acknowledge);
    "events" in "events": cluster::events, Live;
    "channels" in "channels": channels::list, Live;
    "channel" in "channels": channels::one, Live;
    "create-channel" in "channels": channel_forms::create_form, Form(channel_forms::create);
    "configure-channel" in "channels": channel_forms::configure_form, Form(channel_forms::configure);
    "delete-channel" in "channels": channel_forms::delete_form, Form(channel_forms::delete);
    "produce" in "channels": channel_forms::produce_form, Form(channel_forms::produce);
    "records" in "channels": records::list, Records;
    "record" in "channels": records::one, Still;
    "groups" in "groups": groups::list, Live;
    "group" in "groups": groups::one, Live;
    "share-group" in "groups": share_groups::one, Live;
    "retry-dead-letters" in "groups": dead_letters::retry_form, Form(dead_letters::retry);
    "discard-dead-letters" in "groups": dead_letters::discard_form, Form(dead_letters::discard);
    "reset-group" in "groups": group_forms::reset_form, Form(group_forms::reset);
    "delete-group" in "groups": group_forms::delete_form, Form(group_forms::delete);
    "connections" in "connections": clients::list, Live;
    "transactions" in "transactions": transactions::list, Live;
    "transaction" in "transactions": transactions::one, Live;
    "access" in "access": access::list, Live;
    "set-user" in "access": access::set_user_form, Form(access::set_user);
    "remove-user" in "access": access::remove_user_form, Form(access::remove_user);
    "allow" in "access": access::allow_form, Form(access::allow);
    "withdraw" in "access": access::withdraw_form, Form(access::withdraw);
    "quotas" in "access": quotas::list, Live;
    "set-quota" in "access": quotas::set_form, Form(quotas::set);
    "remove-quota" in "access": quotas::remove_form, Form(quotas::remove);
    "repairs" in "repairs": maintenance::repairs, Urgent;
    "backups" in "backups": maintenance::backups, Live;
    "mirrors" in "mirrors": mirrors::list, Live;
    "mirror" in "mirrors": mirrors::one, Live;
    "pause-mirror" in "mirrors": mirrors::pause_form, Form(mirrors::pause);
    "login" in "": login::login_form, Form(login::log_in);
    "logout" in "": login::logout_form, Form(login::log_out);
};

static MISSING: Route = Route {
    name: "missing",
    section: "",
    show: |_| Box::pin(async { Err(Problem::missing("page with this address")) }),
    kind: Kind::Still,
};

/// The page with this name, or one that says that there is none.
pub(super) fn find(name: &str) -> &'static Route {
    ROUTES.iter().find(|route| route.name == name).unwrap_or(&MISSING)
}

impl Route {
    pub(super) fn is_overview(&self) -> bool {
        self.name == "overview"
    }

    pub(super) async fn render(&self, visit: &Visit) -> Result<Page, Problem> {
        if self.name != "login" {
            visit.caller.viewing()?;
        }

        let is_live = matches!(self.kind, Kind::Urgent | Kind::Live);
        within(if is_live { LIVE_SECONDS_MAX } else { STILL_SECONDS_MAX }, (self.show)(visit)).await
    }
}

/// What a caller gets instead of a page that has failed.
pub(super) fn failure(visit: &Visit, problem: &Problem) -> Page {
    let here = visit.link_with(&[]);
    let is_logged_in = visit.caller.name().is_some();
    let page = if problem.login_helps && !is_logged_in {
        login::page(visit, &here).with_refusal(widgets::Tone::Neutral.notice(&problem.message))
    } else {
        let title = problem.status.canonical_reason().unwrap_or("Error");
        let actions = html! {
            p.actions {
                a.button href=(here) { "Try again" }
                @if problem.login_helps { a.button href=(link("login", &[("next", &here)])) { "Log in as another user" } }
            }
        };
        widgets::page(&[], title, &html! {}).fixed(widgets::problem(problem)).fixed(actions)
    };
    Page { has_failed: true, ..page }
}
