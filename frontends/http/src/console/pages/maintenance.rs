//! What the cluster does in the background: repairs and copies, the archive, backups and drills.
//!
//! These pages use the reports of the nodes. They name each node without one, because its part is unknown.

use maud::{Html, html};
use tidelog_messages::protocol::{
    ArchiveReport, EventKind, EventPage, GroupState, Health, NodeReport, Transfer,
};
use tidelog_wire::ids::{GroupId, LogId, NodeId};
use tidelog_wire::lengths::wide;

use super::cluster::newest_events;
use crate::console::text;
use crate::console::visit::{Page, Visit, link, within};
use crate::console::widgets::Column::{Number, Text};
use crate::console::widgets::{self, Pager, ROWS, Tone, known, prose, section, table};
use crate::operations::{self, BackupState, Backups, ChannelNames};
use crate::problem::Problem;

/// The newest events among which these pages look for their own.
const EVENTS_SEARCHED: u32 = 500;
const EVENTS_SHOWN: usize = 10;

fn reports(health: &Health) -> impl Iterator<Item = &NodeReport> {
    health.nodes.iter().filter_map(|node| node.report.as_ref())
}

fn silent_nodes(health: &Health) -> Html {
    let silent: Vec<_> =
        health.nodes.iter().filter(|node| node.report.is_none()).map(|node| node.info.node).collect();
    let message = format!(
        "No report from {}. What happens there is unknown.",
        text::listed(silent.iter().copied().map(widgets::node))
    );
    html! { @if !silent.is_empty() { (Tone::Warn.notice(&message)) } }
}

fn history(title: &str, events: Result<EventPage, Problem>, kinds: &[EventKind]) -> Html {
    html! {
        header {
            h2 { (title) }
            @for kind in kinds { p { a href=(link("events", &[("kind", kind.name())])) { "All " (kind.name()) " events" } } }
        }
        @match events {
            Ok(page) => {
                @let own = page.events.iter().rev().filter(|event| kinds.contains(&event.kind));
                (widgets::events(own.take(EVENTS_SHOWN), "There is no such event among the newest events."))
            }
            Err(problem) => { p.card.blank { "Unknown. " (prose(&problem.message)) } }
        }
    }
}

/// The names of channels by generation, as far as the caller may see them.
struct Names(ChannelNames);

impl Names {
    /// Reads the list of channels only if a report names a log, because it may be long.
    fn for_reports(visit: &Visit, health: &Health) -> Result<Self, Problem> {
        let names_logs = |report: &NodeReport| {
            !report.damaged.is_empty() || report.transfers.iter().any(|transfer| transfer.repaired.is_some())
        };
        if !reports(health).any(names_logs) {
            return Ok(Self(ChannelNames::new()));
        }
        operations::channel_names(&*visit.caller.viewing()?).map(Self)
    }

    fn log(&self, log: LogId) -> Html {
        match self.0.get(&log.generation) {
            Some(name) => {
                html! { a href=(link("channel", &[("name", name)])) { (name) } ", partition " (log.partition) }
            }
            None => html! { (format!("{log:#}")) },
        }
    }
}

pub(super) async fn repairs(visit: &Visit) -> Result<Page, Problem> {
    let (health, events) =
        tokio::join!(operations::verdict(&visit.caller), newest_events(visit, EVENTS_SEARCHED));
    let health = health?;
    let names = Names::for_reports(visit, &health)?;
    Ok(Page::new("Repairs")
        .fixed(widgets::heading(&[], "Repairs and copies", &html! {}))
        .live("silent", silent_nodes(&health))
        .live("transfers", transfers(visit, &health, &names))
        .live("behind", behind(visit, &health))
        .live("damaged", damaged(visit, &health, &names))
        .live("events", history("Completed", events, &[EventKind::Repair])))
}

fn group_name(group: GroupId) -> String {
    if group == GroupId::META { "meta group".to_owned() } else { format!("raft group {group}") }
}

fn transfers(visit: &Visit, health: &Health, names: &Names) -> Html {
    let all: Vec<(NodeId, &Transfer)> = reports(health)
        .flat_map(|report| report.transfers.iter().map(|transfer| (report.node, transfer)))
        .collect();
    let pager = Pager::new(visit, "transfers", all.len(), ROWS);
    let rows = html! {
        @for (node, Transfer { group, repaired, source, bytes_done, bytes }) in pager.of(&all) {
            tr {
                td.name {
                    @if let Some(log) = repaired { "Repair of " (names.log(*log)) } @else { "Copy of " (group_name(*group)) }
                }
                td { (source.map_or_else(|| "not chosen yet".to_owned(), widgets::node)) }
                td { (widgets::node(*node)) }
                td {
                    progress aria-label="Received bytes" value=[bytes.map(|_| bytes_done)] max=[bytes.map(|all| all.max(1))] {}
                    (text::bytes(*bytes_done)) " of " (known(*bytes, text::bytes))
                }
            }
        }
    };

    html! {
        (section("In progress", "In a repair, a node fetches damaged records from another node. In a copy, it fetches a whole replica."))
        (pager.table("Repairs and copies", &["What", "From", "To", "Progress"].map(Text), &rows, "No node reports a repair or a copy."))
    }
}

fn behind(visit: &Visit, health: &Health) -> Html {
    let all: Vec<_> = health.groups.iter().filter(|group| group.state != GroupState::Replicated).collect();
    let pager = Pager::new(visit, "groups", all.len(), ROWS);
    let rows = html! {
        @for group in pager.of(&all) {
            tr data-key=(group.group) {
                th scope="row" { (group_name(group.group)) }
                td { (Tone::of_group(group.state).state(group.state.name())) }
                td { (group.leader.map_or_else(|| "none".to_owned(), widgets::node)) }
                td {
                    @let lacking = group.voters.iter().filter(|voter| !group.in_sync.contains(voter));
                    (known(group.leader, |_| text::listed(lacking.copied().map(widgets::node))))
                }
            }
        }
    };

    html! {
        (section("Replicas that lack records", "A raft group replicates the logs of some partitions."))
        (pager.table("Raft groups", &["Raft group", "State", "Leader", "Behind"].map(Text), &rows, "Every voting replica has all records."))
    }
}

fn damaged(visit: &Visit, health: &Health, names: &Names) -> Html {
    let all: Vec<_> =
        reports(health).flat_map(|report| report.damaged.iter().map(|log| (report.node, log))).collect();
    let pager = Pager::new(visit, "damaged", all.len(), ROWS);
    let rows = html! {
        @for (node, damaged) in pager.of(&all) {
            tr {
                td.name { (names.log(damaged.log)) }
                td { (widgets::node(*node)) }
                td.prose {
                    @let ranges = damaged.ranges.iter().map(|range| (range.start, range.end.get().saturating_sub(1)));
                    (text::listed(ranges.map(|(first, last)| format!("{first} to {last}"))))
                }
            }
        }
    };

    html! {
        (section("Damaged ranges", "A node cannot read these offsets. It repairs them from another replica."))
        (pager.table("Damaged ranges", &["Log", "Node", "Offsets"].map(Text), &rows, "No node reports damage."))
    }
}

pub(super) async fn backups(visit: &Visit) -> Result<Page, Problem> {
    let (health, stored, events) = tokio::join!(
        operations::verdict(&visit.caller),
        within(3, operations::backups(&visit.caller)),
        newest_events(visit, EVENTS_SEARCHED),
    );
    let health = health?;
    let stored = match stored {
        Ok(stored) => stored_backups(visit, &stored),
        Err(problem) => {
            html! { (section("Backups", "")) p.card.blank { "Unknown. " (prose(&problem.message)) } }
        }
    };

    Ok(Page::new("Backups")
        .fixed(widgets::heading(&[], "Backups and drills", &html! {}))
        .live("silent", silent_nodes(&health))
        .live("archive", archive(&health))
        .live("backups", stored)
        .live("events", history("History", events, &[EventKind::Backup, EventKind::Drill])))
}

fn archive(health: &Health) -> Html {
    let rows = html! {
        @for (node, report) in reports(health).filter_map(|report| Some((report.node, report.archive.as_ref()?))) {
            @let ArchiveReport { url, lag_seconds, lag_seconds_max, failing, drill, .. } = report;
            tr data-key=(node) {
                th scope="row" { (widgets::node(node)) }
                td.name {
                    @if let Some((since, error)) = failing {
                        (Tone::Bad.state("failing")) " for " (text::between(*since, health.time)) ": " (prose(error))
                    } @else if lag_seconds.is_none() { (Tone::Warn.state("unknown")) }
                    @else if *lag_seconds > Some(*lag_seconds_max) { (Tone::Warn.state("lagging")) }
                    @else { (Tone::Good.state("on time")) }
                }
                td.number { (lag_seconds.map_or_else(|| "unknown".to_owned(), text::seconds)) span.faint { " of " (text::seconds(*lag_seconds_max)) " allowed" } }
                td.name {
                    @if let Some(drill) = drill {
                        (if drill.error.is_some() { Tone::Bad.state("failed") } else { Tone::Good.state("passed") })
                        " " (text::between(drill.time, health.time)) " ago"
                        @if let Some(error) = &drill.error { ": " (prose(error)) }
                    } @else { span.faint { "none since the node started" } }
                }
                td.name { (url) }
            }
        }
    };

    let columns = [
        Text("Node"),
        Text("Uploads"),
        Number("Oldest record not archived"),
        Text("Last drill"),
        Text("Store"),
    ];

    let blank = "No node reports an archive, so the records are only on the nodes. To get one, run `tidelog cluster config set archive.url=URL`.";
    html! {
        (section("Archive", "In a drill, a node restores a segment from the archive and compares it."))
        (table("Archive", &columns, &rows, blank))
    }
}

fn stored_backups(visit: &Visit, Backups { url, backups, omitted }: &Backups) -> Html {
    let pager = Pager::new(visit, "page", backups.len(), ROWS);
    let rows = html! {
        @for backup in pager.of(backups) {
            tr data-key=(backup.name) {
                th scope="row" { (backup.name) }
                td {
                    (match backup.state {
                        BackupState::Complete => Tone::Good.state("complete"),
                        BackupState::Unfinished => Tone::Neutral.state("running or failed"),
                        BackupState::Damaged => Tone::Bad.state("damaged manifest"),
                    })
                }
                td { (known(backup.contents, |contents| text::time(contents.created))) }
                td { (known(backup.contents, |contents| if contents.partial { "some channels" } else { "the cluster" }.to_owned())) }
                td.number { (known(backup.contents, |contents| text::count(wide(contents.channels)))) }
                td.number { (known(backup.contents, |contents| text::count(contents.records))) }
            }
        }
    };

    let columns = [
        Text("Backup"),
        Text("State"),
        Text("Created (UTC)"),
        Text("Of"),
        Number("Channels"),
        Number("Offsets"),
    ];

    html! {
        (section("Backups", "`tidelog backup` takes a backup. `tidelog backup list` also checks that the segments of each backup exist."))
        (pager.table("Backups", &columns, &rows, if url.is_some() { "The store has no backup." } else { "Backups need an archive." }))
        @if *omitted > 0 { p.faint { "The store has " (text::counted(wide(*omitted), "more backup")) "." } }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    /// Regression: the page said "log 8/3" if the channel was deleted, or hidden from the visitor.
    #[test]
    fn a_partition_of_an_unknown_channel_is_described_in_words() {
        let log = LogId { generation: Generation(8), partition: Partition(3) };
        let shown = Names(ChannelNames::new()).log(log).into_string();
        assert_eq!(shown, "partition 3 of channel generation 8");
    }
}
