//! The list of channels, and one channel with its partitions, replicas and settings.

use std::cmp::Reverse;

use maud::{Html, html};
use tidelog_broker::Setting;
use tidelog_broker::with_unit;
use tidelog_messages::protocol::{
    ChannelInfo, ChannelState, GroupState, Health, HeldStart, LogStarts, PartitionInfo, SettingInfo,
};
use tidelog_wire::lengths::wide;

use super::{clients, mirrors};
use crate::console::text;
use crate::console::visit::{Page, Visit, link};
use crate::console::widgets::Column::{Number, Sorted, Text};
use crate::console::widgets::{self, Pager, ROWS, Tone, known, prose, section, table, unknown};
use crate::operations::{self, Chains, ChannelDetail, ComparedPartition, Comparison, ListedChannel};
use crate::problem::Problem;

/// Partitions on one page. Each costs two requests for each replica.
const PARTITION_ROWS: usize = 20;

/// The links above a page about one channel.
pub(super) fn above(name: &str) -> [(&str, String); 2] {
    [("Channels", link("channels", &[])), (name, link("channel", &[("name", name)]))]
}

/// The worst state of the partitions, and its word. `None` if that of any partition is unknown.
fn worst(info: &ChannelInfo, health: Option<&Health>) -> Option<(Tone, String)> {
    match info.state {
        ChannelState::Creating => return Some((Tone::Neutral, "being created".to_owned())),
        ChannelState::Deleting => return Some((Tone::Neutral, "being deleted".to_owned())),
        ChannelState::Active => {}
    }

    let states = info.partitions.iter().map(|partition| Some(health?.group(partition.group)?.state));
    let states: Vec<GroupState> = states.collect::<Option<_>>()?;
    let worst = *states.iter().max_by_key(|state| Tone::of_group(**state))?;
    let count = states.iter().filter(|state| **state == worst).count();
    let word =
        if count == states.len() { worst.name().to_owned() } else { format!("{count} {}", worst.name()) };
    Some((Tone::of_group(worst), word))
}

fn state(info: &ChannelInfo, health: Option<&Health>) -> Html {
    worst(info, health).map_or_else(unknown, |(tone, word)| tone.state(&word))
}

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let (all, health) = tokio::join!(operations::channels(&visit.caller), operations::verdict(&visit.caller));
    let mut found = all?;
    let health = health.ok();
    let matches = widgets::matcher(visit);
    let health = health.as_deref();
    let only_troubled = !visit.fields.text("troubled").is_empty();
    let is_sound = |info: &ChannelInfo| matches!(worst(info, health), Some((Tone::Good, _)));
    found.retain(|channel| matches(&channel.info.name) && !(only_troubled && is_sound(&channel.info)));

    match visit.fields.text("sort") {
        "size" => found.sort_by_key(|channel| Reverse(channel.usage.bytes)),
        "records" => found.sort_by_key(|channel| Reverse(channel.usage.records)),
        "in" => found.sort_by_key(|channel| Reverse(channel.usage.bytes_in_per_second)),
        "out" => found.sort_by_key(|channel| Reverse(channel.usage.bytes_out_per_second)),
        _ => {}
    }

    let pager = Pager::new(visit, "page", found.len(), ROWS);
    let rows = html! {
        @for ListedChannel { info, usage } in pager.of(&found) {
            tr data-key=(info.name) {
                th.name scope="row" { a href=(link("channel", &[("name", &info.name)])) { (info.name) } }
                td { (state(info, health)) }
                td.number { (text::count(wide(info.partitions.len()))) }
                td.number { (info.replicas) }
                td.number { (known(usage.records, text::count)) }
                td.number { (known(usage.bytes, text::bytes)) }
                td.number { (known(usage.bytes_in_per_second, text::byte_rate)) }
                td.number { (known(usage.bytes_out_per_second, text::byte_rate)) }
            }
        }
    };

    let columns = [
        Text("Channel"),
        Text("State"),
        Number("Partitions"),
        Number("Replicas"),
        Sorted("Records", "records", visit),
        Sorted("Size", "size", visit),
        Sorted("In", "in", visit),
        Sorted("Out", "out", visit),
    ];

    let blank =
        if only_troubled { "No channel needs attention." } else { "There is no channel that you may see." };
    let troubled = html! { label.tick { input type="checkbox" name="troubled" checked[only_troubled]; "Needs attention" } };
    let create = html! { a.button.primary href=(link("create-channel", &[])) { "Create a channel" } };
    Ok(widgets::page(&[], "Channels", &create)
        .fixed(widgets::filter(visit, "Name of a channel", &troubled))
        .live("list", pager.table("Channels", &columns, &rows, widgets::blank(visit, blank))))
}

pub(super) async fn one(visit: &Visit) -> Result<Page, Problem> {
    let name = visit.fields.text("name");
    let (channel, health, [readers, fetching]) = tokio::join!(
        operations::channel(&visit.caller, name),
        operations::verdict(&visit.caller),
        Box::pin(clients::readers(visit)),
    );
    let ChannelDetail { info, usage, settings, starts } = channel?;
    let health = health.ok();
    let pager = Pager::new(visit, "page", info.partitions.len(), PARTITION_ROWS);
    let [first, count] =
        [pager.rows.start, pager.rows.len()].map(|number| u32::try_from(number).unwrap_or(u32::MAX));
    let compared = operations::compare_replicas(&visit.caller, name, first, count).await;
    let mode = mirrors::channel_notice(visit, name).await;
    let rate = |bytes, records| {
        html! { (known(bytes, text::byte_rate)) @if let Some(records) = records { span.faint { " · " (text::count(records)) " records/s" } } }
    };
    let facts = widgets::facts(&[
        ("State", state(&info, health.as_deref())),
        ("Size of one replica", known(usage.bytes, text::bytes)),
        ("Records", known(usage.records, text::count)),
        ("In", rate(usage.bytes_in_per_second, usage.records_in_per_second)),
        ("Out", rate(usage.bytes_out_per_second, usage.records_out_per_second)),
        ("Partitions", html! { (text::count(wide(info.partitions.len()))) }),
        ("Replicas", html! { (info.replicas) }),
        ("Generation", html! { (info.generation) }),
    ]);

    let to = |page| link(page, &[("name", name)]);
    let actions = html! {
        a.button.primary href=(to("records")) { "Records" }
        a.button href=(to("produce")) { "Produce" }
        a.button href=(to("configure-channel")) { "Configure" }
        a.button.danger href=(to("delete-channel")) { "Delete" }
    };

    let partitions = partitions(&info, &pager, health.as_deref(), &compared);
    Ok(widgets::page(&[("Channels", link("channels", &[]))], name, &actions)
        .live("mode", mode)
        .live("facts", facts)
        .live("readers", readers)
        .live("fetching", fetching)
        .live("partitions", partitions)
        .live("starts", starts_table(pager.of(&info.partitions), &starts))
        .live("settings", html! { (section("Settings", "")) (settings_table(settings.as_deref())) }))
}

fn starts_table(partitions: &[PartitionInfo], starts: &[LogStarts]) -> Html {
    let held = |held: Option<&HeldStart>| {
        held.map_or("-".to_owned(), |held| format!("{} ({held})", text::count(held.offset.get())))
    };
    let rows = html! {
        @for PartitionInfo { log, .. } in partitions {
            @let found = starts.iter().find(|one| one.partition == log.partition);
            tr data-key=(log.partition) {
                th scope="row" { (log.partition) }
                td.name { (known(found, |one| held(Some(&one.log)))) }
                td.name { (known(found, |one| held(one.nodes.as_ref()))) }
                td.name { (known(found, |one| held(one.archive.as_ref()))) }
            }
        }
    };

    let columns = ["Partition", "Log start", "On the nodes", "In backups"].map(Text);
    html! {
        (section("Oldest records", "The oldest offset that each partition still has. The reason why it is kept follows in brackets."))
        (table("Oldest records", &columns, &rows, "The channel has no partitions yet."))
    }
}

fn partitions(
    info: &ChannelInfo,
    pager: &Pager<'_>,
    health: Option<&Health>,
    compared: &Result<Comparison, Problem>,
) -> Html {
    let results =
        compared.iter().filter(|all| all.generation == info.generation).flat_map(|all| &all.partitions);
    let rows = html! {
        @for partition in pager.of(&info.partitions) {
            (partition_row(&info.name, partition, health, results.clone().find(|one| one.partition == partition.log.partition)))
        }
    };
    let columns = ["Partition", "State", "Leader", "Log end on each replica", "Chains"].map(Text);

    html! {
        (section("Partitions", "A chain is a running hash of all records of a partition. Equal chains prove that the replicas have the same history."))
        @if let Err(problem) = compared { (Tone::Neutral.notice(&format!("The replicas are not compared. {}", problem.message))) }
        (pager.table("Partitions", &columns, &rows, "The channel has no partitions yet."))
    }
}

fn partition_row(
    name: &str,
    info: &PartitionInfo,
    health: Option<&Health>,
    compared: Option<&ComparedPartition>,
) -> Html {
    let number = info.log.partition.to_string();
    let group = health.and_then(|health| health.group(info.group));
    let end = |node| compared?.replicas.iter().find(|replica| replica.node == node)?.end;
    html! {
        tr data-key=(number) {
            th scope="row" {
                a href=(link("records", &[("name", name), ("partition", &number)])) { "Partition " (number) }
                span.faint { " in raft group " (info.group) }
            }
            td { (group.map_or_else(unknown, |group| Tone::of_group(group.state).state(group.state.name()))) }
            td { (group.map_or(info.leader, |group| group.leader).map_or_else(|| "none".to_owned(), widgets::node)) }
            td {
                @for node in &info.replicas {
                    span.replica { span.faint { (widgets::node(*node)) " " } (known(end(*node), |end| text::count(end.get()))) }
                }
            }
            td.name {
                @match compared.map(|compared| &compared.chains) {
                    Some(Chains::Equal) => { (Tone::Good.state("equal")) }
                    Some(Chains::Differ) => { (Tone::Lost.state("different")) " run " code { "tidelog cluster compare" } }
                    Some(Chains::Unknown(reason)) => { (unknown()) span.faint { " (" (prose(reason)) ")" } }
                    None => { (unknown()) }
                }
            }
        }
    }
}

fn settings_table(settings: Option<&[SettingInfo]>) -> Html {
    let mut settings: Vec<&SettingInfo> = settings.into_iter().flatten().collect();
    settings.sort_by_key(|setting| !setting.is_set);
    let rows = html! {
        @for SettingInfo { name, value, is_set, is_enforced, .. } in settings {
            tr data-key=(name) {
                th scope="row" { code class=[(!is_set).then_some("faint")] { (name) } }
                td { (setting_value(name, value)) }
                td.faint { @if *is_set { "set" } @else { "default" } @if !is_enforced { ", no effect" @if name.starts_with("local.retention.") { " without an archive" } } }
                td.prose.faint { (prose(description(name))) }
            }
        }
    };
    let blank = "Settings need the permission `describe-configs`.";
    table("Settings", &["Name", "Value", "Source", "Meaning"].map(Text), &rows, blank)
}

/// The value of a setting with its unit.
pub(super) fn setting_value(name: &str, value: &str) -> Html {
    html! { code { (prose(&with_unit(name, value))) } }
}

/// What a setting does.
pub(super) fn description(name: &str) -> &'static str {
    Setting::named(name).map_or("", Setting::description)
}
