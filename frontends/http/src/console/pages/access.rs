//! Users and permissions, and the forms that change them. A page never contains a password.

use maud::{Html, html};
use tidelog_messages::access::{Acl, Effect, Operation};

use crate::console::contents;
use crate::console::visit::{Outcome, Page, Visit, link};
use crate::console::widgets::Column::{Actions, Text};
use crate::console::widgets::{self, Button, Field, Pager, ROWS, Tone, heading, hidden, section};
use crate::operations;
use crate::problem::Problem;

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let (users, rules) =
        tokio::join!(operations::users(&visit.caller), operations::permissions(&visit.caller));
    let mut users = users?;
    let mut rules = rules?;
    let matches = widgets::matcher(visit);
    users.retain(|user| matches(&format!("user:{user}")));
    rules.retain(|rule| matches(&format!("{} {}", rule.principal, rule.resource)));

    let actions = html! {
        a.button href=(link("set-user", &[])) { "Add a user" }
        a.button href=(link("allow", &[])) { "Add a permission" }
        a.button href=(link("allow", &[("effect", "deny")])) { "Add a denial" }
        a.button href=(link("quotas", &[])) { "Quotas" }
    };

    Ok(Page::new("Access")
        .fixed(heading(&[], "Users and permissions", &actions))
        .fixed(widgets::filter(visit, "User or resource", &html! {}))
        .live("users", user_table(visit, &users))
        .live("rules", rule_table(visit, &rules)))
}

fn user_table(visit: &Visit, users: &[String]) -> Html {
    let pager = Pager::new(visit, "users", users.len(), ROWS);
    let rows = html! {
        @for user in pager.of(users) {
            tr data-key=(user) {
                th.name scope="row" { (user) }
                td { div.actions {
                    a href=(link("set-user", &[("name", user)])) { "Change the password" span.unseen { " of " (user) } }
                    a.danger href=(link("remove-user", &[("name", user)])) { "Remove" span.unseen { " " (user) } }
                } }
            }
        }
    };
    html! {
        (section("Users", "Users log in with a password, both to this console and from Kafka clients."))
        (pager.table("Users", &[Text("User"), Actions], &rows, widgets::blank(visit, "There are no users.")))
    }
}

fn rule_table(visit: &Visit, rules: &[Acl]) -> Html {
    let pager = Pager::new(visit, "rules", rules.len(), ROWS);
    let rows = html! {
        @for rule in pager.of(rules) {
            @let (principal, resource) = (rule.principal.to_string(), rule.resource.to_string());
            @let (effect, from) = (rule.effect.name(), range_of(rule));
            @let key = [("principal", principal.as_str()), ("resource", &resource), ("effect", effect), ("from", &from)];
            tr data-key=(rule.key().to_string()) {
                th.name scope="row" { (contents::name(&principal)) }
                td { @if rule.effect == Effect::Deny { strong { (effect) } } @else { (effect) } }
                td.name { (Operation::list_text(&rule.operations).replace(',', ", ")) }
                td.name { code { (contents::name(&resource)) } }
                td.name { @if from.is_empty() { "anywhere" } @else { (from) } }
                td { div.actions {
                    a.danger href=(link("withdraw", &key)) {
                        @if rule.effect == Effect::Deny { "Lift" } @else { "Withdraw" }
                        span.unseen { " from " (principal) " on " (contents::name(&resource)) }
                    }
                } }
            }
        }
    };

    let columns =
        [Text("Principal"), Text("Effect"), Text("Operations"), Text("Resource"), Text("From"), Actions];
    html! {
        (section("Permissions", "A denial overrides every permission. No rule applies to the administrators that `access.admins` names in the configuration of the nodes."))
        (pager.table("Permissions", &columns, &rows, widgets::blank(visit, "There are no permissions.")))
    }
}

fn form_page(visit: &Visit, title: &str, fields: &Html, button: Button<'_>) -> Result<Page, Problem> {
    visit.caller.acting()?;
    Ok(widgets::form_page(visit, &[("Users and permissions", link("access", &[]))], title, fields, button))
}

fn done(what: &str) -> Result<Outcome, Problem> {
    Ok(Outcome::Go(link("access", &[("done", what)])))
}

pub(super) async fn set_user_form(visit: &Visit) -> Result<Page, Problem> {
    let name = visit.fields.text("name");
    let password = |name, label| Field::new(name, label, "").required().input("password", "new-password", "");
    let passwords =
        html! { div.columns { (password("password", "Password")) (password("repeated", "Password again")) } };
    if name.is_empty() {
        let user = Field::new("user", "Name", "A new user has no permissions.").required().text(visit);
        let fields = html! { (user) (passwords) };
        return form_page(visit, "Add a user", &fields, Button::Primary("Add the user"));
    }

    let warning = Tone::Warn.notice(
        "This ends all connections and logins of this user. Clients must log in again with the new password.",
    );
    let fields = html! { (hidden("name", name)) (warning) (passwords) };
    let title = format!("Change the password of {name}");
    form_page(visit, &title, &fields, Button::Primary("Change the password"))
}

pub(super) async fn set_user(visit: &Visit) -> Result<Outcome, Problem> {
    let fields = &visit.fields;
    let new = visit.fields.text("user").trim();
    if fields.text("password") != fields.text("repeated") {
        return Err(Problem::malformed("the two passwords differ"));
    }

    // Otherwise the form for a new user would lock out the clients of an existing one.
    if !new.is_empty() && operations::users(&visit.caller).await?.iter().any(|user| user == new) {
        return Err(Problem::malformed(format!(
            "the user `{new}` exists: choose another name, or change the password"
        )));
    }

    let name = if new.is_empty() { fields.text("name") } else { new };
    operations::set_user(&visit.caller, name, fields.text("password")).await?;
    done("user-set")
}

pub(super) async fn remove_user_form(visit: &Visit) -> Result<Page, Problem> {
    let name = visit.fields.text("name");
    let fields = html! {
        (hidden("name", name))
        (Tone::Bad.notice("This removes the user and all permissions of this user. Rules that deny the user something stay. Open connections and logins end."))
        @if visit.caller.name() == Some(name) { (Tone::Warn.notice("You are logged in as this user.")) }
    };
    form_page(visit, &format!("Remove the user {name}"), &fields, Button::Danger("Remove the user"))
}

pub(super) async fn remove_user(visit: &Visit) -> Result<Outcome, Problem> {
    operations::remove_user(&visit.caller, visit.fields.text("name")).await?;
    done("user-removed")
}

/// A box for each operation, and whether it is ticked.
fn boxes(legend: &str, operations: impl Iterator<Item = (Operation, bool)>) -> Html {
    html! {
        fieldset {
            legend { (legend) }
            @for (operation, is_ticked) in operations {
                label.tick { input type="checkbox" name="operation" value=(operation.name()) checked[is_ticked]; (operation.name()) }
            }
        }
    }
}

fn range_of(rule: &Acl) -> String {
    rule.from.map(|range| range.to_string()).unwrap_or_default()
}

fn effect(visit: &Visit) -> Result<Effect, Problem> {
    match visit.fields.text("effect") {
        "" | "allow" => Ok(Effect::Allow),
        "deny" => Ok(Effect::Deny),
        _ => Err(Problem::malformed("effect: expected `allow` or `deny`")),
    }
}

fn rule(visit: &Visit) -> Result<Acl, Problem> {
    let operations = visit.fields.all("operation").collect::<Vec<_>>().join(",");
    if operations.is_empty() {
        return Err(Problem::malformed("no operation is ticked"));
    }

    let [principal, resource, from] = ["principal", "resource", "from"].map(|name| visit.fields.text(name));
    let from = Some(from.trim()).filter(|from| !from.is_empty());
    operations::parse_rule(effect(visit)?, principal.trim(), &operations, resource, from)
}

pub(super) async fn allow_form(visit: &Visit) -> Result<Page, Problem> {
    let principal = Field::new(
        "principal",
        "Principal",
        "`user:NAME`, `role:NAME`, `client:NAME` for a certificate, or `anonymous`.",
    );
    let resource = Field::new(
        "resource",
        "Resource",
        "`channel:NAME`, `group:NAME`, `transaction:NAME` or `cluster`. A name that ends with `*` matches all names with that prefix.",
    );
    let from = Field::new(
        "from",
        "From",
        "An IP address or a network. If empty, the rule applies to clients at any address.",
    );
    let effect = effect(visit)?;
    let is_ticked = |operation: Operation| (operation, visit.fields.is_ticked("operation", operation.name()));
    let fields = html! {
        (principal.placeholder("user:alice").required().text(visit))
        (resource.placeholder("channel:orders-*").required().text(visit))
        (from.placeholder("10.0.0.0/8").text(visit))
        (hidden("effect", effect.name()))
        (boxes("Operations", Operation::ALL.into_iter().map(is_ticked)))
    };

    match effect {
        Effect::Allow => form_page(visit, "Add a permission", &fields, Button::Primary("Add the permission")),
        Effect::Deny => form_page(visit, "Add a denial", &fields, Button::Danger("Add the denial")),
    }
}

pub(super) async fn allow(visit: &Visit) -> Result<Outcome, Problem> {
    operations::add_rule(&visit.caller, rule(visit)?).await?;
    done(if effect(visit)? == Effect::Deny { "denied" } else { "allowed" })
}

pub(super) async fn withdraw_form(visit: &Visit) -> Result<Page, Problem> {
    let [principal, resource, from] = ["principal", "resource", "from"].map(|name| visit.fields.text(name));
    let effect = effect(visit)?;
    let is_meant = |rule: &Acl| {
        rule.effect == effect
            && [rule.principal.to_string(), rule.resource.to_string(), range_of(rule)]
                == [principal, resource, from]
    };
    let rule = operations::permissions(&visit.caller).await?.into_iter().find(is_meant);
    let rule = rule.ok_or_else(|| Problem::missing("such permission"))?;
    let (title, button, result) = match effect {
        Effect::Allow => ("Withdraw a permission", "Withdraw the permission", "lose"),
        Effect::Deny => ("Lift a denial", "Lift the denial", "may regain"),
    };
    let at = rule.from.map(|range| format!(" at `{range}`")).unwrap_or_default();
    let fields = html! {
        (hidden("principal", principal)) (hidden("resource", resource)) (hidden("effect", effect.name())) (hidden("from", from))
        (Tone::Bad.notice(&format!("Clients of `{principal}`{at} {result} these operations on `{resource}` at once.")))
        (boxes("Operations to withdraw", rule.operations.iter().map(|operation| (*operation, true))))
    };
    form_page(visit, title, &fields, Button::Danger(button))
}

pub(super) async fn withdraw(visit: &Visit) -> Result<Outcome, Problem> {
    operations::withdraw(&visit.caller, rule(visit)?).await?;
    done(if effect(visit)? == Effect::Deny { "lifted" } else { "withdrawn" })
}
