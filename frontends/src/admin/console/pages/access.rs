//! Users and permissions, and the forms that change them. A page never contains a password.

use maud::{Markup, html};
use tidelog_wire::access::{Acl, Operation};

use crate::admin::console::contents;
use crate::admin::console::visit::{Outcome, Page, Visit, link};
use crate::admin::console::widgets::Column::{Actions, Text};
use crate::admin::console::widgets::{self, Button, Field, Pager, ROWS, Tone, heading, hidden, section};
use crate::admin::operations;
use crate::admin::problem::Problem;

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let (users, rules) =
        tokio::join!(operations::users(&visit.caller), operations::permissions(&visit.caller));
    let (mut users, mut rules, matches) = (users?, rules?, widgets::matcher(visit));
    users.retain(|user| matches(&format!("user:{user}")));
    rules.retain(|rule| matches(&format!("{} {}", rule.principal, rule.resource)));
    let actions = html! {
        a.button href=(link("set-user", &[])) { "Add a user" }
        a.button href=(link("allow", &[])) { "Add a permission" }
        a.button href=(link("quotas", &[])) { "Quotas" }
    };
    Ok(Page::new("Access")
        .fixed(heading(&[], "Users and permissions", &actions))
        .fixed(widgets::filter(visit, "User or resource", &html! {}))
        .live("users", user_table(visit, &users))
        .live("rules", rule_table(visit, &rules)))
}

fn user_table(visit: &Visit, users: &[String]) -> Markup {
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
        (section("Users", "They log in with a password, here and in Kafka clients."))
        (pager.table("Users", &[Text("User"), Actions], &rows, widgets::blank(visit, "There are no users.")))
    }
}

fn rule_table(visit: &Visit, rules: &[Acl]) -> Markup {
    let pager = Pager::new(visit, "rules", rules.len(), ROWS);
    let rows = html! {
        @for rule in pager.of(rules) {
            @let (principal, resource) = (rule.principal.to_string(), rule.resource.to_string());
            tr data-key={ (principal) " " (resource) } {
                th.name scope="row" { (principal) }
                td.name { (Operation::list_text(&rule.operations).replace(',', ", ")) }
                td.name { code { (contents::name(&resource)) } }
                td { div.actions {
                    a.danger href=(link("withdraw", &[("principal", &principal), ("resource", &resource)])) {
                        "Withdraw" span.unseen { " from " (principal) " on " (contents::name(&resource)) }
                    }
                } }
            }
        }
    };
    let columns = [Text("Principal"), Text("Operations"), Text("Resource"), Actions];
    html! {
        (section("Permissions", "The administrators in the configuration of the nodes need none."))
        (pager.table("Permissions", &columns, &rows, widgets::blank(visit, "There are no permissions.")))
    }
}

fn form_page(visit: &Visit, title: &str, fields: &Markup, button: Button<'_>) -> Result<Page, Problem> {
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
    let warning =
        Tone::Warn.notice("All connections and logins of this user end, until they use the new password.");
    let fields = html! { (hidden("name", name)) (warning) (passwords) };
    let title = format!("Change the password of {name}");
    form_page(visit, &title, &fields, Button::Primary("Change the password"))
}

pub(super) async fn set_user(visit: &Visit) -> Result<Outcome, Problem> {
    let (fields, new) = (&visit.fields, visit.fields.text("user").trim());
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
        (Tone::Bad.notice("This removes the user with all permissions of this user. Open connections and logins end."))
        @if visit.caller.name() == Some(name) { (Tone::Warn.notice("You are logged in as this user.")) }
    };
    form_page(visit, &format!("Remove the user {name}"), &fields, Button::Danger("Remove the user"))
}

pub(super) async fn remove_user(visit: &Visit) -> Result<Outcome, Problem> {
    operations::remove_user(&visit.caller, visit.fields.text("name")).await?;
    done("user-removed")
}

/// A box for each operation, and whether it is ticked.
fn boxes(legend: &str, operations: impl Iterator<Item = (Operation, bool)>) -> Markup {
    html! {
        fieldset {
            legend { (legend) }
            @for (operation, is_ticked) in operations {
                label.tick { input type="checkbox" name="operation" value=(operation.name()) checked[is_ticked]; (operation.name()) }
            }
        }
    }
}

fn rule(visit: &Visit) -> Result<Acl, Problem> {
    let operations = visit.fields.all("operation").collect::<Vec<_>>().join(",");
    if operations.is_empty() {
        return Err(Problem::malformed("no operation is ticked"));
    }
    operations::parse_rule(visit.fields.text("principal").trim(), &operations, visit.fields.text("resource"))
}

pub(super) async fn allow_form(visit: &Visit) -> Result<Page, Problem> {
    let principal =
        Field::new("principal", "Principal", "`user:NAME`, `client:NAME` for a certificate, or `anonymous`.");
    let resource = Field::new(
        "resource",
        "Resource",
        "`channel:NAME`, `group:NAME`, `transaction:NAME` or `cluster`. A `*` at the end stands for any rest.",
    );
    let is_ticked = |operation: Operation| (operation, visit.fields.is_ticked("operation", operation.name()));
    let fields = html! {
        (principal.placeholder("user:alice").required().text(visit))
        (resource.placeholder("channel:orders-*").required().text(visit))
        (boxes("Operations", Operation::ALL.into_iter().map(is_ticked)))
    };
    form_page(visit, "Add a permission", &fields, Button::Primary("Add the permission"))
}

pub(super) async fn allow(visit: &Visit) -> Result<Outcome, Problem> {
    operations::allow(&visit.caller, rule(visit)?).await?;
    done("allowed")
}

pub(super) async fn withdraw_form(visit: &Visit) -> Result<Page, Problem> {
    let (principal, resource) = (visit.fields.text("principal"), visit.fields.text("resource"));
    let is_meant =
        |rule: &Acl| rule.principal.to_string() == principal && rule.resource.to_string() == resource;
    let rule = operations::permissions(&visit.caller).await?.into_iter().find(is_meant);
    let rule = rule.ok_or_else(|| Problem::missing("such permission"))?;
    let fields = html! {
        (hidden("principal", principal)) (hidden("resource", resource))
        (Tone::Bad.notice(&format!("Clients of `{principal}` lose these operations on `{resource}` at once.")))
        (boxes("Operations to withdraw", rule.operations.iter().map(|operation| (*operation, true))))
    };
    form_page(visit, "Withdraw a permission", &fields, Button::Danger("Withdraw the permission"))
}

pub(super) async fn withdraw(visit: &Visit) -> Result<Outcome, Problem> {
    operations::withdraw(&visit.caller, rule(visit)?).await?;
    done("withdrawn")
}
