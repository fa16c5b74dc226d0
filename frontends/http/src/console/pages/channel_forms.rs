//! The forms that create, change and delete a channel, and that produce a record.
//!
//! Each form has the generation that the operator saw. So it never hits a channel that was created again.

use std::collections::BTreeMap;

use maud::{Html, html};
use tidelog_broker::Setting;
use tidelog_broker::{ChannelAppend, NewRecord};
use tidelog_broker::{with_unit, without_unit};
use tidelog_messages::protocol::{ChannelInfo, SettingInfo};
use tidelog_wire::ids::{Generation, Partition};
use tidelog_wire::lengths::wide;

use super::channels::{above, description, setting_value};
use super::clients;
use crate::console::text;
use crate::console::visit::{Outcome, Page, Visit, link};
use crate::console::widgets::{self, Button, Column, Field, Tone, hidden, known};
use crate::operations::{self, ChannelChange, ChannelDetail, ChannelDraft};
use crate::problem::Problem;

/// A change of a setting with one of these words in its name can delete records.
const DELETING: [&str; 4] = ["retention", "cleanup", "delete", "compaction"];

/// The channel of a form. Asks for the login first, before the operator types anything.
async fn channel(visit: &Visit) -> Result<ChannelDetail, Problem> {
    visit.caller.acting()?;
    operations::channel(&visit.caller, visit.fields.text("name")).await
}

/// A page with a form about one channel.
fn form_page(visit: &Visit, info: &ChannelInfo, title: &str, fields: &Html, button: Button<'_>) -> Page {
    let fields = html! {
        (hidden("name", &info.name))
        (hidden("generation", visit.fields.typed("generation").unwrap_or(&info.generation.to_string())))
        (fields)
    };
    let page = widgets::form_page(visit, &above(&info.name), title, &fields, button);
    Page { title: format!("{title}: {}", info.name), ..page }
}

/// The lines `NAME=VALUE` of a field.
fn assignments<'a>(visit: &'a Visit, field: &str) -> Result<Vec<(&'a str, &'a str)>, Problem> {
    let lines = (1..).zip(visit.fields.text(field).lines()).filter(|(_, line)| !line.trim().is_empty());
    let wrong = |number: u32| {
        Problem::malformed(format!("line {number} of `{field}` has no `=`, expected NAME=VALUE"))
    };
    lines.map(|(number, line)| line.split_once('=').ok_or_else(|| wrong(number))).collect()
}

/// What the operator has typed for a setting, without its unit.
fn exact(name: &str, typed: &str) -> Result<String, Problem> {
    without_unit(name, typed.trim()).map_err(Problem::malformed)
}

pub(super) async fn create_form(visit: &Visit) -> Result<Page, Problem> {
    visit.caller.acting()?;
    let replicas = [("", "default"), ("1", "1"), ("3", "3"), ("5", "5")];
    let settings = Field::new(
        "settings",
        "Settings",
        "One `NAME=VALUE` in each line, with the names of Kafka's topic settings. A time or a size may have a unit. You can change the settings later.",
    );
    let fields = html! {
        (Field::new("name", "Name", "Up to 249 letters, digits, `.`, `_` and `-`.").required().text(visit))
        div.columns {
            (Field::new("partitions", "Partitions", "You can add more later.").value("1").required().number(visit))
            (Field::new("replicas", "Replicas", "The number of copies of each record. With 1, the loss of one disk loses the records.").choice(visit, &replicas))
        }
        (settings.placeholder("retention.ms=7 days").lines(visit, 3))
    };
    let button = Button::Primary("Create the channel");
    Ok(widgets::form_page(visit, &[("Channels", link("channels", &[]))], "Create a channel", &fields, button))
}

pub(super) async fn create(visit: &Visit) -> Result<Outcome, Problem> {
    let fields = &visit.fields;
    let name = visit.fields.text("name").trim();
    let settings = assignments(visit, "settings")?.into_iter();
    let settings = settings.map(|(name, value)| Ok((name.trim().to_owned(), exact(name.trim(), value)?)));
    let draft = ChannelDraft {
        name: name.to_owned(),
        partitions: fields.number("partitions")?,
        replicas: fields.optional("replicas")?,
        settings: settings.collect::<Result<_, Problem>>()?,
    };
    operations::create_channel(&visit.caller, draft).await?;
    Ok(Outcome::Go(link("channel", &[("name", name), ("done", "created")])))
}

/// Each value comes with what it was. So the form changes only what the operator has edited, and does not undo
/// the change of somebody else.
fn edited(visit: &Visit, field: Field<'_>) -> Html {
    let was = format!("was.{}", field.name);
    html! { (field.text(visit)) (hidden(&was, visit.fields.typed(&was).unwrap_or(field.value))) }
}

pub(super) async fn configure_form(visit: &Visit) -> Result<Page, Problem> {
    let ChannelDetail { info, settings, .. } = channel(visit).await?;
    let mut settings = settings.unwrap_or_default();
    settings.sort_by_key(|setting| !setting.is_set);

    let count = info.partitions.len().to_string();
    let partitions = Field::new("partitions", "Partitions", "You can add partitions, but never remove them.");
    let fields = html! {
        p {
            "Leave a field empty to use its default. You can write " code { "7 days" } ", " code { "1 GiB" } " or " code { "no limit" } ". "
            "You see all changes before they take effect."
        }
        div.columns.wide {
            (edited(visit, partitions.value(&count).required()))
            @for SettingInfo { name, value, is_set, .. } in settings.iter().filter(|setting| setting.can_change) {
                @let field = Field::new(name, name, description(name));
                @let value = &with_unit(name, value);
                (edited(visit, if *is_set { field.value(value).placeholder("default") } else { field.placeholder(value) }))
            }
        }
    };
    Ok(form_page(visit, &info, "Configure", &fields, Button::Primary("Review the changes")))
}

/// The name, the old value and the new one of each edited field. Empty stands for the default.
fn edits(visit: &Visit) -> Vec<(&'static str, &str, &str)> {
    let names = ["partitions"].into_iter().chain(Setting::ALL.iter().map(|setting| setting.name()));
    let edit =
        |name| Some((name, visit.fields.typed(&format!("was.{name}"))?, visit.fields.typed(name)?.trim()));
    names.filter_map(edit).filter(|(_, old, new)| old != new).collect()
}

pub(super) async fn configure(visit: &Visit) -> Result<Outcome, Problem> {
    let name = visit.fields.text("name");
    let edits = edits(visit);
    if edits.is_empty() {
        return Err(Problem::malformed("no field of the form has changed"));
    }

    for (name, _, new) in edits.iter().filter(|(.., new)| !new.is_empty()) {
        exact(name, new)?;
    }

    if visit.fields.text("confirmed").is_empty() {
        return Ok(Outcome::Confirm(review(visit, &channel(visit).await?.info, &edits)));
    }

    let generation = Generation(visit.fields.number("generation")?);
    let mut change = ChannelChange { generation, partitions: None, settings: BTreeMap::new() };
    for (field, _, new) in edits {
        if field == "partitions" {
            change.partitions = Some(visit.fields.number(field)?);
        } else {
            let value = (!new.is_empty()).then(|| exact(field, new)).transpose()?;
            change.settings.insert(field.to_owned(), value);
        }
    }

    operations::configure_channel(&visit.caller, name, change).await?;
    Ok(Outcome::Go(link("channel", &[("name", name), ("done", "configured")])))
}

fn review(visit: &Visit, info: &ChannelInfo, edits: &[(&str, &str, &str)]) -> Page {
    let value = |name: &str, typed: &str| match typed {
        "" => html! { span.faint { "default" } },
        _ => setting_value(name, exact(name, typed).as_deref().unwrap_or(typed)),
    };
    let rows = html! {
        @for (name, old, new) in edits { tr { th scope="row" { code { (name) } } td { (value(name, old)) } td { (value(name, new)) } } }
    };
    let may_delete = edits.iter().any(|(name, ..)| DELETING.iter().any(|word| name.contains(word)));
    let fields = html! {
        (hidden("confirmed", "yes"))
        @for (name, old, new) in edits { (hidden(name, new)) (hidden(&format!("was.{name}"), old)) }
        (widgets::table("Changes", &["Setting", "Before", "After"].map(Column::Text), &rows, ""))
        @if may_delete { (Tone::Warn.notice("These settings decide which records are deleted. A lower limit takes effect at once.")) }
        @if edits.iter().any(|(name, ..)| *name == "partitions") {
            (Tone::Warn.notice("Records with a key may go to another partition than before. Nobody can remove partitions."))
        }
    };

    let button =
        if may_delete { Button::Danger("Apply the changes") } else { Button::Primary("Apply the changes") };
    form_page(visit, info, "Review the changes", &fields, button)
}

pub(super) async fn delete_form(visit: &Visit) -> Result<Page, Problem> {
    let ChannelDetail { info, usage, .. } = channel(visit).await?;
    let readers = clients::summary(visit).await;
    let fields = html! {
        (Tone::Bad.notice(&format!("This deletes `{}` with all its records, on every node. Nobody can undo it.", info.name)))
        (widgets::facts(&[
            ("Cluster", known(operations::cluster_label(&visit.caller), String::from)),
            ("Partitions", html! { (text::count(wide(info.partitions.len()))) }),
            ("Records", known(usage.records, text::count)),
            ("Size", known(usage.bytes, text::bytes)),
            ("In", known(usage.bytes_in_per_second, text::byte_rate)),
            ("Out", known(usage.bytes_out_per_second, text::byte_rate)),
        ]))
        (readers)
        (Field::new("confirmation", "Type the name of the channel", "").required().text(visit))
    };
    Ok(form_page(visit, &info, "Delete the channel", &fields, Button::Danger("Delete the channel")))
}

pub(super) async fn delete(visit: &Visit) -> Result<Outcome, Problem> {
    let name = visit.fields.text("name");
    if visit.fields.text("confirmation").trim() != name {
        return Err(Problem::malformed("the confirmation differs from the name of the channel"));
    }
    operations::delete_channel(&visit.caller, name, Generation(visit.fields.number("generation")?)).await?;
    Ok(Outcome::Go(link("channels", &[("done", "deleted")])))
}

pub(super) async fn produce_form(visit: &Visit) -> Result<Page, Problem> {
    let ChannelDetail { info, .. } = channel(visit).await?;
    let range =
        format!("0 to {}. If empty, the key selects the partition.", info.partitions.len().saturating_sub(1));
    let fields = html! {
        div.columns {
            (Field::new("key", "Key", "If empty, the record has no key.").text(visit))
            (Field::new("partition", "Partition", &range).number(visit))
        }
        (Field::new("value", "Value", "").lines(visit, 7))
        (Field::new("headers", "Headers", "One `NAME=VALUE` in each line.").lines(visit, 2))
        label.tick {
            input type="checkbox" name="tombstone" checked[visit.fields.is_ticked("tombstone", "on")];
            "No value. In a compacted channel, this deletes the key."
        }
    };
    Ok(form_page(visit, &info, "Produce a record", &fields, Button::Primary("Append the record")))
}

pub(super) async fn produce(visit: &Visit) -> Result<Outcome, Problem> {
    let fields = &visit.fields;
    let name = visit.fields.text("name");
    let is_tombstone = fields.is_ticked("tombstone", "on");
    if is_tombstone && !fields.text("value").is_empty() {
        return Err(Problem::malformed("the form has a value, and also “No value” is ticked"));
    }

    let headers = assignments(visit, "headers")?.into_iter();
    let records = &[NewRecord {
        partition: fields.optional("partition")?.map(Partition),
        time: None,
        key: Some(fields.text("key")).filter(|key| !key.is_empty()).map(|key| key.as_bytes().into()),
        // Browsers send each line break as CR LF.
        value: (!is_tombstone).then(|| fields.text("value").replace("\r\n", "\n").into_bytes().into()),
        headers: headers
            .map(|(name, value)| (Vec::from(name).into(), Some(Vec::from(value).into())))
            .collect(),
    }];

    let generation = Some(Generation(fields.number("generation")?));
    let append = ChannelAppend { generation, ..ChannelAppend::of(name, records) };
    let (partition, offset) =
        operations::append(&visit.caller, append).await?.places.pop().ok_or_else(Problem::unexpected)?;
    let partition = partition.to_string();
    let offset = offset.to_string();
    let place = [("generation", fields.text("generation")), ("partition", &partition), ("offset", &offset)];
    Ok(Outcome::Go(link("record", &[&[("name", name)], &place[..], &[("done", "produced")]].concat())))
}
