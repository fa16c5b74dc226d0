//! Quotas, and the forms that change them.

use maud::{Html, html};
use tidelog_messages::quotas::{Direction, Entity, Rates};

use crate::console::visit::{Outcome, Page, Visit, link};
use crate::console::widgets::Column::{Actions, Number, Text};
use crate::console::widgets::{self, Button, Field, Pager, ROWS, Tone, hidden};
use crate::console::{contents, text};
use crate::operations;
use crate::problem::Problem;

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let mut quotas = operations::quotas(&visit.caller).await?;
    let matches = widgets::matcher(visit);
    quotas.retain(|(entity, _)| matches(&entity.to_string()));
    let actions = html! { a.button href=(link("set-quota", &[])) { "Add a quota" } };
    Ok(widgets::page(&[("Users and permissions", link("access", &[]))], "Quotas", &actions)
        .fixed(widgets::filter(visit, "User or client id", &html! {}))
        .live("quotas", quota_table(visit, &quotas)))
}

fn quota_table(visit: &Visit, quotas: &[(Entity, Rates)]) -> Html {
    let pager = Pager::new(visit, "quotas", quotas.len(), ROWS);
    let rows = html! {
        @for (entity, rates) in pager.of(quotas) {
            @let (name, change) = (entity.to_string(), link_to("set-quota", entity));
            tr data-key=(change) {
                th.name scope="row" { (contents::name(&name)) }
                @for direction in Direction::ALL {
                    td.number { (rates.of(direction).map_or_else(|| "not set".to_owned(), text::byte_rate)) }
                }
                td { div.actions {
                    a href=(change) { "Change" span.unseen { " the quota of " (contents::name(&name)) } }
                    a.danger href=(link_to("remove-quota", entity)) {
                        "Remove" span.unseen { " the quota of " (contents::name(&name)) }
                    }
                } }
            }
        }
    };
    let columns = [Text("For"), Number("Writing, on each node"), Number("Reading, on each node"), Actions];
    pager.table("Quotas", &columns, &rows, widgets::blank(visit, "There are no quotas."))
}

fn link_to(page: &str, entity: &Entity) -> String {
    let [user, client_id] = entity.texts().map(Option::unwrap_or_default);
    link(page, &[("user", user), ("client_id", client_id)])
}

/// The entity in two fields of the address or of the form.
fn entity(visit: &Visit, fields: [&str; 2]) -> Entity {
    let [user, client_id] = fields.map(|name| Some(visit.fields.text(name)).filter(|text| !text.is_empty()));
    Entity::of_texts(user, client_id)
}

/// The entity of the quota that the operator has chosen in the list. It has no parts if there is none.
fn chosen(visit: &Visit) -> Entity {
    entity(visit, ["user", "client_id"])
}

fn hidden_entity(visit: &Visit) -> Html {
    html! { @for name in ["user", "client_id"] { (hidden(name, visit.fields.text(name))) } }
}

fn form_page(visit: &Visit, title: &str, fields: &Html, button: Button<'_>) -> Result<Page, Problem> {
    visit.caller.acting()?;
    Ok(widgets::form_page(visit, &[("Quotas", link("quotas", &[]))], title, fields, button))
}

fn rate_fields(visit: &Visit, rates: Rates) -> Html {
    let field = |direction: Direction, label: &str| {
        let value = rates.of(direction).map(|rate| rate.to_string()).unwrap_or_default();
        Field::new(direction.key(), label, "Bytes per second, on each node.").value(&value).number(visit)
    };
    html! { div.columns { (field(Direction::Produce, "Writing")) (field(Direction::Consume, "Reading")) } }
}

pub(super) async fn set_form(visit: &Visit) -> Result<Page, Problem> {
    let entity = chosen(visit);
    if entity == Entity::default() {
        let user =
            Field::new("new_user", "User", "A user, a certificate, `ANONYMOUS`, or `*` for the default.");
        let client_id = Field::new("new_client_id", "Client id", "A `client.id`, or `*` for the default.");
        let fields = html! {
            div.columns { (user.text(visit)) (client_id.text(visit)) }
            (rate_fields(visit, Rates::default()))
        };
        return form_page(visit, "Add a quota", &fields, Button::Primary("Add the quota"));
    }

    let rates = operations::quota(&visit.caller, &entity).await?;
    let fields = html! { (hidden_entity(visit)) (rate_fields(visit, rates)) };
    form_page(visit, &format!("Change the quota of {entity}"), &fields, Button::Primary("Change the quota"))
}

pub(super) async fn set(visit: &Visit) -> Result<Outcome, Problem> {
    let chosen = chosen(visit);
    let new = entity(visit, ["new_user", "new_client_id"]);
    // Otherwise the form for a new quota would remove a rate that it does not show.
    if operations::quotas(&visit.caller).await?.iter().any(|(known, _)| *known == new) {
        return Err(Problem::malformed("this quota exists: change it in the list"));
    }

    let rate = |direction: Direction| visit.fields.optional::<u64>(direction.key());
    let rates = Rates { produce: rate(Direction::Produce)?, consume: rate(Direction::Consume)? };
    operations::set_quota(&visit.caller, if chosen == Entity::default() { new } else { chosen }, rates)
        .await?;
    Ok(Outcome::Go(link("quotas", &[("done", "quota-set")])))
}

pub(super) async fn remove_form(visit: &Visit) -> Result<Page, Problem> {
    let entity = chosen(visit);
    operations::quota(&visit.caller, &entity).await?;
    let warning = Tone::Warn.notice("The clients of this quota then get the next quota that matches them. If none matches, they have no limit.");
    let fields = html! { (hidden_entity(visit)) (warning) };
    form_page(visit, &format!("Remove the quota of {entity}"), &fields, Button::Danger("Remove the quota"))
}

pub(super) async fn remove(visit: &Visit) -> Result<Outcome, Problem> {
    operations::remove_quota(&visit.caller, chosen(visit)).await?;
    Ok(Outcome::Go(link("quotas", &[("done", "quota-removed")])))
}
