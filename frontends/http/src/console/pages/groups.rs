//! The list of all groups, and one consumer group with its members and its lag.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Html, html};
use tidelog_messages::protocol::{ConsumerGroupInfo, GroupLag, GroupLags};
use tidelog_wire::lengths::{narrow, wide};

use crate::console::visit::{Page, Visit, link};
use crate::console::widgets::Column::{Number, Sorted, Text};
use crate::console::widgets::{self, Pager, ROWS, Tone, known, section, unknown};
use crate::console::{contents, plots, text};
use crate::operations::{self, GroupDetail};
use crate::problem::Problem;

pub(super) async fn list(visit: &Visit) -> Result<Page, Problem> {
    let (lags, queues) =
        tokio::join!(operations::groups(&visit.caller), operations::share_groups(&visit.caller));
    let GroupLags { mut groups, complete } = lags?;
    let matches = widgets::matcher(visit);
    groups.retain(|group| matches(&group.name));

    // An unknown lag may be the highest.
    match visit.fields.text("sort") {
        "records" => groups.sort_by_key(|group| Reverse(group.records.unwrap_or(u64::MAX))),
        "seconds" => groups.sort_by_key(|group| Reverse(group.seconds.unwrap_or(u64::MAX))),
        _ => {}
    }

    let pager = Pager::new(visit, "page", groups.len(), ROWS);
    let rows = html! {
        @for GroupLag { name, state, members, records, seconds, trend, .. } in pager.of(&groups) {
            tr data-key=(name) {
                th.name scope="row" { a href=(link("group", &[("name", name)])) { (contents::name(name)) } }
                td { (state) }
                td.number { (members) }
                td.number { (known(*records, text::count)) }
                td.number { (known(*seconds, text::seconds)) }
                td { (plots::trend(trend)) }
            }
        }
    };

    let columns = [
        Text("Consumer group"),
        Text("State"),
        Number("Members"),
        Sorted("Lag in records", "records", visit),
        Sorted("Lag in time", "seconds", visit),
        Text("Trend of the lag"),
    ];

    let blank =
        if complete { "There is no consumer group that you may see." } else { "No consumer group is known." };
    let list = html! {
        (section("Consumer groups", ""))
        @if !complete { (Tone::Warn.notice("Some coordinators did not answer, so consumer groups may be missing.")) }
        (pager.table("Consumer groups", &columns, &rows, widgets::blank(visit, blank)))
    };
    Ok(widgets::page(&[], "Groups", &html! {})
        .fixed(widgets::filter(visit, "Name of a group", &html! {}))
        .live("list", list)
        .live("share-groups", super::share_groups::list(visit, queues?)))
}

pub(super) async fn one(visit: &Visit) -> Result<Page, Problem> {
    let name = visit.fields.text("name");
    let group = operations::group(&visit.caller, name).await?;
    let lag = group.lag.as_ref().map(|detail| &detail.lag);
    let facts = widgets::facts(&[
        ("State", html! { (group.info.state) }),
        ("Members", html! { (text::count(wide(group.info.members.len()))) }),
        ("Lag in records", known(lag.and_then(|lag| lag.records), text::count)),
        ("Oldest unread record", known(lag.and_then(|lag| lag.seconds), text::seconds)),
        ("Trend of the lag", lag.map_or_else(unknown, |lag| plots::trend(&lag.trend))),
        ("Coordinator", known(lag, |lag| widgets::node(lag.coordinator))),
    ]);

    let actions = html! {
        a.button href=(link("reset-group", &[("name", name)])) { "Reset offsets" }
        a.button.danger href=(link("delete-group", &[("name", name)])) { "Delete" }
    };
    Ok(widgets::page(&[("Groups", link("groups", &[]))], name, &actions)
        .live("facts", facts)
        .live("members", members(visit, &group.info))
        .live("partitions", partitions(visit, &group)))
}

fn members(visit: &Visit, info: &ConsumerGroupInfo) -> Html {
    let pager = Pager::new(visit, "members", info.members.len(), ROWS);
    let assigned = |place| {
        info.partitions.iter().filter(|one| one.member.map(|at| narrow(at.into())) == Some(place)).count()
    };
    let rows = html! {
        @for (place, member) in pager.rows.clone().zip(pager.of(&info.members)) {
            tr data-key=(member.id) {
                th.name scope="row" { (contents::name(member.instance.as_ref().unwrap_or(&member.id))) }
                td.name { (contents::name(&member.client)) }
                td { (contents::name(&member.host)) }
                td.number { (assigned(place)) }
            }
        }
    };

    let assignor =
        if info.assignor.is_empty() { String::new() } else { format!("Assignor: {}", info.assignor) };
    html! {
        (section("Members", &assignor))
        (pager.table("Members", &[Text("Member"), Text("Client"), Text("Host"), Number("Partitions")], &rows, "No consumer is connected."))
    }
}

fn partitions(visit: &Visit, GroupDetail { info, lag, channels }: &GroupDetail) -> Html {
    let lags = lag.iter().flat_map(|detail| &detail.partitions);
    let lags: BTreeMap<_, _> = lags.map(|lag| ((lag.channel.as_str(), lag.partition), lag)).collect();
    let named =
        info.partitions.iter().filter_map(|one| Some((channels.get(&one.log.generation)?.as_str(), one)));
    let mut all: Vec<_> =
        named.map(|(name, one)| (name, one, lags.get(&(name, one.log.partition.get())).copied())).collect();
    if visit.fields.text("sort") == "records" {
        all.sort_by_key(|(.., lag)| Reverse(lag.and_then(|lag| lag.records).unwrap_or(u64::MAX)));
    }

    let pager = Pager::new(visit, "page", all.len(), ROWS);
    let rows = html! {
        @for (channel, one, lag) in pager.of(&all) {
            // The offset and the lag must be from the same moment.
            @let committed = lag.map_or(one.committed, |lag| lag.committed);
            tr data-key=(one.log) {
                th.name scope="row" { a href=(link("channel", &[("name", channel)])) { (channel) } }
                td.number { (one.log.partition) }
                td.number {
                    @if let Some(offset) = committed {
                        @let (partition, from) = (one.log.partition.to_string(), offset.to_string());
                        a href=(link("records", &[("name", channel), ("partition", &partition), ("from", &from)])) { (text::count(offset.get())) }
                    } @else { span.faint { "no commit" } }
                }
                td.number { (known(lag.and_then(|lag| lag.end), |end| text::count(end.get()))) }
                td.number { (known(lag.and_then(|lag| lag.records), text::count)) }
                td.number { (known(lag.and_then(|lag| lag.seconds), text::seconds)) }
                td.name.faint {
                    @let member = one.member.and_then(|place| info.members.get(narrow(place.into())));
                    (contents::name(member.map_or("none", |member| member.instance.as_ref().unwrap_or(&member.id))))
                }
            }
        }
    };

    let columns = [
        Text("Channel"),
        Number("Partition"),
        Number("Committed"),
        Number("End"),
        Sorted("Lag in records", "records", visit),
        Number("Lag in time"),
        Text("Member"),
    ];

    html! {
        (section("Partitions", "Click a committed offset to see the records that the consumer group reads next."))
        (pager.table("Partitions", &columns, &rows, "The consumer group reads no partition that you may see."))
    }
}
