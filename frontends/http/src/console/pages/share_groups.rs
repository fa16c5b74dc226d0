//! The share groups in the list of groups, and one of them with its work queues, members and settings.

use maud::{Html, html};
use tidelog_messages::protocol::{
    ConsumerMemberInfo, QueueUsage, SettingInfo, StuckCause, SubscriptionUsage,
};

use super::channels::setting_value;
use super::dead_letters;
use crate::console::visit::{Page, Visit, link};
use crate::console::widgets::Column::{self, Number, Text};
use crate::console::widgets::{self, Pager, ROWS, Tone, known, prose, section, table, unknown};
use crate::console::{contents, text};
use crate::operations::{self, NamedQueue};
use crate::problem::Problem;

/// Most partitions that one notice names.
const NAMED_MAX: usize = 10;

/// The columns of a table of queues: `first`, the numbers of records, the age, and `last`.
fn columns<'a>(first: &[Column<'a>], last: &[Column<'a>]) -> Vec<Column<'a>> {
    [first, &["Ready", "Locked", "Waiting", "Delayed", "Dead", "Oldest"].map(Number), last].concat()
}

fn counts<const N: usize>(counts: Option<[u64; N]>) -> Html {
    let cells = counts.map_or([None; N], |counts| counts.map(Some));
    html! { @for count in cells { td.number { (known(count, text::count)) } } }
}

/// The cells from "Ready" to "State".
fn sums(SubscriptionUsage { totals, stuck, .. }: &SubscriptionUsage) -> Html {
    let records = totals.as_ref().map(|all| [all.ready, all.locked, all.waiting, all.delayed, all.dead]);
    let is_empty = records == Some([0; 5]);
    html! {
        (counts(records))
        td.number {
            @if is_empty { span.faint { "none" } }
            @else { (known(totals.as_ref().and_then(|all| all.oldest_seconds), text::seconds)) }
        }
        td {
            @match stuck.first() {
                Some(stuck) => { (Tone::Warn.state(cause_name(stuck.cause))) }
                None if totals.as_ref().is_some_and(|all| all.stalled_seconds.is_some()) => { (Tone::Good.state("not stuck")) }
                None => { (unknown()) }
            }
        }
    }
}

const fn cause_name(cause: StuckCause) -> &'static str {
    match cause {
        StuckCause::DeadLetters => "dead letters not written",
        StuckCause::Unreadable => "cannot read records",
        StuckCause::Full => "queue is full",
        StuckCause::AllLocked => "lock limit reached",
        StuckCause::NoWorker => "no worker",
    }
}

fn channel_link(channel: &str) -> Html {
    html! { a href=(link("channel", &[("name", channel)])) { (channel) } }
}

/// The section of the list of groups. The stuck subscriptions come first.
pub(super) fn list(visit: &Visit, QueueUsage { mut subscriptions, complete }: QueueUsage) -> Html {
    let matches = widgets::matcher(visit);
    subscriptions.retain(|one| matches(&one.group));
    subscriptions.sort_by_key(|one| one.stuck.is_empty());

    let pager = Pager::new(visit, "shares", subscriptions.len(), ROWS);
    let rows = html! {
        @for one in pager.of(&subscriptions) {
            tr data-key={ (one.channel) "/" (one.group) } {
                th.name scope="row" { a href=(link("share-group", &[("name", &one.group)])) { (contents::name(&one.group)) } }
                td.name { (channel_link(&one.channel)) }
                (sums(one))
                (counts(one.totals.as_ref().map(|all| [all.dead_letters])))
            }
        }
    };

    let columns = columns(&[Text("Share group"), Text("Channel")], &[Text("State"), Number("Dead letters")]);
    html! {
        (section("Share groups", "The workers of a share group use a channel as a work queue. The table counts the records that they have not finished."))
        @if !complete { (Tone::Warn.notice("There are too many subscriptions to list them all.")) }
        (pager.table("Share groups", &columns, &rows, widgets::blank(visit, "No share group that you may see has a queue.")))
    }
}

pub(super) async fn one(visit: &Visit) -> Result<Page, Problem> {
    let name = visit.fields.text("name");
    let group = operations::share_group(&visit.caller, name).await?;
    let letters = dead_letters::list(visit, &group.queues).await;
    Ok(widgets::page(&[("Groups", link("groups", &[]))], name, &html! {})
        .live("channels", channels(visit, &group.subscriptions))
        .live("dead-letters", letters)
        .live("queues", queues(visit, &group.queues))
        .live("members", members(visit, &group.members))
        .live("settings", settings(group.settings.as_deref())))
}

fn channels(visit: &Visit, all: &[SubscriptionUsage]) -> Html {
    let pager = Pager::new(visit, "channels", all.len(), ROWS);
    let rows = html! {
        @for one in pager.of(all) {
            tr data-key=(one.channel) {
                th.name scope="row" { (channel_link(&one.channel)) }
                (sums(one))
                (counts(one.totals.as_ref().map(|all| [all.dead_letters, all.given_up, all.removed, all.skipped])))
            }
        }
    };

    let columns = columns(
        &[Text("Channel")],
        &[Text("State"), Number("Dead letters"), Number("Given up"), Number("Removed"), Number("Skipped")],
    );
    html! {
        (section("Channels", "A record is dead after a reject or too many failures. Once its dead letter is written, it counts under “Dead letters” and “Given up”."))
        @for notice in all.iter().flat_map(troubles).take(NAMED_MAX) { (Tone::Warn.notice(&notice)) }
        (pager.table("Channels", &columns, &rows, "The share group subscribes to no channel that you may see."))
    }
}

/// What is wrong with the queues of one channel.
fn troubles(
    SubscriptionUsage { channel, totals, stuck, .. }: &SubscriptionUsage,
) -> impl Iterator<Item = String> {
    let stuck = stuck.iter().map(move |stuck| {
        let partitions = text::listed(stuck.partitions.iter().take(NAMED_MAX));
        let more = if stuck.partitions.len() > NAMED_MAX { ", …" } else { "" };
        format!("The queue of `{channel}` is stuck (partitions: {partitions}{more}): {}.", stuck.reason)
    });
    let unclaimed = totals.as_ref().and_then(|all| all.unclaimed).map(|(partition, offset)| {
        format!(
            "No share group takes the record at offset {offset} in partition {partition} of `{channel}`, so `retention.finished` keeps it."
        )
    });
    stuck.chain(unclaimed).chain(totals.iter().filter(|all| all.removed > 0).map(move |all| {
        let records = text::counted(all.removed, "unfinished record");
        format!("Retention, a trim or compaction has removed {records} of `{channel}`.")
    }))
}

fn queues(visit: &Visit, all: &[NamedQueue]) -> Html {
    let pager = Pager::new(visit, "page", all.len(), ROWS);
    let now = text::now();
    let rows = html! {
        @for NamedQueue { channel, log, state } in pager.of(all) {
            tr data-key=(log) {
                th.name scope="row" { (channel_link(channel)) }
                td.number { (log.partition) }
                td.number {
                    @if let Some(queue) = state {
                        @let (partition, from) = (log.partition.to_string(), queue.start.to_string());
                        a href=(link("records", &[("name", channel), ("partition", &partition), ("from", &from)])) { (text::count(queue.start.get())) }
                    } @else { (unknown()) }
                }
                (counts(state.as_ref().map(|one| [one.ready, one.locked, one.waiting, one.delayed, one.dead])))
                td.number {
                    @if state.as_ref().is_some_and(|queue| queue.unfinished() == 0) { span.faint { "none" } }
                    @else { (known(state.as_ref().and_then(|queue| queue.oldest), |oldest| text::between(oldest, now))) }
                }
                td.prose { @if let Some(trouble) = state.as_ref().and_then(|queue| queue.trouble.as_ref()) { (prose(trouble)) } }
            }
        }
    };

    let columns = columns(&[Text("Channel"), Number("Partition"), Number("Start")], &[Text("Trouble")]);
    html! {
        (section("Queues", "A share group has one queue for each partition. Click the start of a queue to see its oldest unfinished record."))
        (pager.table("Queues", &columns, &rows, "The share group has no queue that you may see."))
    }
}

fn members(visit: &Visit, all: &[ConsumerMemberInfo]) -> Html {
    let pager = Pager::new(visit, "members", all.len(), ROWS);
    let rows = html! {
        @for ConsumerMemberInfo { id, client, host, .. } in pager.of(all) {
            tr data-key=(id) {
                th.name scope="row" { (contents::name(id)) }
                td.name { (contents::name(client)) }
                td { (contents::name(host)) }
            }
        }
    };
    html! {
        (section("Members", "Only Kafka clients are members. Native workers, such as `tidelog work`, are not listed."))
        (pager.table("Members", &["Member", "Client", "Host"].map(Text), &rows, "No Kafka client is connected."))
    }
}

fn settings(all: Option<&[SettingInfo]>) -> Html {
    let mut all: Vec<&SettingInfo> = all.into_iter().flatten().collect();
    all.sort_by_key(|setting| !setting.is_set);
    let rows = html! {
        @for SettingInfo { name, value, is_set, is_enforced, .. } in all {
            tr data-key=(name) {
                th scope="row" { code class=[(!is_set).then_some("faint")] { (name) } }
                td { @if value.is_empty() { span.faint { "none" } } @else { (setting_value(name, value)) } }
                td.faint { @if *is_set { "set" } @else { "default" } @if !is_enforced { ", no effect" } }
            }
        }
    };

    let blank = "Settings need the permission `describe-configs`.";
    html! {
        (section("Settings", "Change these settings with `tidelog group configure`."))
        (table("Settings", &["Name", "Value", "Source"].map(Text), &rows, blank))
    }
}
