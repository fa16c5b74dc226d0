//! Logging in and out.

use maud::html;

use crate::console::sign_on;
use crate::console::visit::{Outcome, Page, Visit, link};
use crate::console::widgets::{self, Button, Field, hidden};
use crate::problem::Problem;

pub(super) async fn login_form(visit: &Visit) -> Result<Page, Problem> {
    Ok(page(visit, visit.fields.text("next")))
}

/// The form, which leads to the address `next`.
pub(super) fn page(visit: &Visit, next: &str) -> Page {
    let user = visit.fields.typed("user").unwrap_or_default();
    let form = html! {
        @if let Some(address) = sign_on::address(&visit.caller, next) {
            p.actions { a.button href=(address) { "Log in with single sign-on" } }
        }
        form.card.form method="post" action=(link("login", &[])) {
            (hidden("token", &visit.caller.form_token()))
            (hidden("next", next))
            (Field::new("user", "User", "").required().input("text", "username", user))
            (Field::new("password", "Password", "").required().input("password", "current-password", ""))
            div.actions { button.primary { "Log in" } }
            p.faint { "Use the same user and password as in Kafka clients. " code { "tidelog user set NAME" } " adds a user." }
        }
    };
    widgets::page(&[], "Log in", &html! {}).fixed(form)
}

pub(super) async fn log_in(visit: &Visit) -> Result<Outcome, Problem> {
    let cookie = visit.caller.log_in(visit.fields.text("user"), visit.fields.text("password")).await?;
    let next = sign_on::own_page(visit.fields.text("next"));
    Ok(Outcome::GoWithCookie(next.to_owned(), cookie))
}

pub(super) async fn logout_form(visit: &Visit) -> Result<Page, Problem> {
    Ok(widgets::form_page(visit, &[], "Log out", &html! {}, Button::Primary("Log out")))
}

pub(super) async fn log_out(visit: &Visit) -> Result<Outcome, Problem> {
    Ok(Outcome::GoWithCookie("/".to_owned(), visit.caller.log_out()))
}
