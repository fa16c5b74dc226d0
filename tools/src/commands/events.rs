//! `tidelog events`: prints the newest events of the cluster, and with `--follow` each new one.
//!
//! All nodes number the events alike. So the command continues after the last number that it has seen,
//! whichever node answers, and a failover neither skips nor repeats an event. The cluster keeps a limited
//! number of events. The command takes older changes from the audit log, and says so if it has still missed some.
//!
//! Clients choose the names in an event, so its text is made [`printable`].

mod audit;

use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use serde::Serialize;
use tidelog_client::{Client, ClientError, Event, EventKind, EventPage, EventsRequest};
use tidelog_messages::protocol::EVENTS_PER_ANSWER_MAX;
use tidelog_wire::lengths::wide;

use crate::error::{CliError, Result};
use crate::output::{Answer, Output, printable, warn};
use crate::signals::interrupted;
use crate::times::to_the_second;

/// How long a node waits for a new event, in milliseconds.
const WAIT_MS: u32 = 1000;
/// Pause after an answer without events. A node may give it at once.
const PAUSE: Duration = Duration::from_millis(100);
/// With `--kind`, the command looks at so many changes in the audit log at least.
const FILTERED_CHANGES: u64 = 100_000;
const CUT_OFF: &str = "no node with a majority answers, so newer events may be missing";

#[derive(Debug, Args)]
pub(crate) struct Events {
    /// Prints each new event after the past ones, until Ctrl-C. With --json, each is an object on a line of
    /// its own.
    #[arg(long, short)]
    follow: bool,
    /// Shows only events of these kinds. Can be repeated.
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',',
          value_parser = PossibleValuesParser::new(EventKind::ALL.map(EventKind::name)).try_map(kind))]
    kinds: Vec<EventKind>,
    /// Number of past events to show.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 50)]
    count: usize,
}

fn kind(name: impl AsRef<str>) -> Result<EventKind, &'static str> {
    EventKind::ALL.into_iter().find(|kind| kind.name() == name.as_ref()).ok_or("no such kind")
}

impl Events {
    fn shows(&self, event: &Event) -> bool {
        self.kinds.is_empty() || self.kinds.contains(&event.kind)
    }
}

impl Answer for Event {
    fn text(&self) -> String {
        let Self { number, time, node, kind, actor, text } = self;
        let time = to_the_second(*time);
        let kind = kind.name();
        let actor = actor.as_deref().unwrap_or("-");
        format!("{number:>6}  {time}  node {node}  {kind:<7}  {:<13}  {}", printable(actor), printable(text))
    }
}

impl Answer for EventPage {
    fn text(&self) -> String {
        let dropped = (self.dropped > 0).then(|| DroppedEvents { dropped: self.dropped }.text());
        let none = self.events.is_empty().then(|| "no events".to_owned());
        let lines = dropped.into_iter().chain(self.events.iter().map(Answer::text)).chain(none);
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// Events of any kind that the cluster no longer keeps.
#[derive(Serialize)]
struct DroppedEvents {
    dropped: u64,
}

impl Answer for DroppedEvents {
    fn text(&self) -> String {
        format!("({} earlier events were dropped: the cluster keeps only the newest ones)", self.dropped)
    }
}

pub(crate) async fn run(flags: Events, client: &Client, output: &Output) -> Result<()> {
    let (mut page, last) = newest(&flags, async |request| client.admin().events(request).await).await?;
    if page.current && page.dropped > 0 {
        let count = wide(flags.count).max(if flags.kinds.is_empty() { 0 } else { FILTERED_CHANGES });
        add_changes(&flags, &mut page, last, audit::newest_changes(client, count).await);
    }
    if !page.current {
        warn(CUT_OFF);
    }
    if !flags.follow {
        output.print(&page);
        return Ok(());
    }

    output.set_answered();
    tokio::select! {
        followed = Box::pin(follow(&flags, client, output, page, last)) => followed,
        interrupted = interrupted() => interrupted.map_err(|source| CliError::Runtime { source }),
    }
}

/// The newest events that `flags` select, and the number of the last event of any kind. Reads the list
/// backwards, page by page, until it has enough.
async fn newest(
    flags: &Events,
    ask: impl AsyncFn(EventsRequest) -> Result<EventPage, ClientError>,
) -> Result<(EventPage, u64)> {
    let mut request = EventsRequest { after: None, count: EVENTS_PER_ANSWER_MAX, wait_ms: 0 };
    let EventPage { events: mut page, current, .. } = ask(request).await?;
    let last = page.last().map_or(0, |event| event.number);
    let mut events = Vec::new();
    let mut dropped = 0;

    // The newest number that is not looked at yet.
    let mut next = last;
    while next > 0 && events.len() < flags.count {
        for event in page.into_iter().rev() {
            if event.number <= next && events.len() < flags.count {
                dropped += next - event.number;
                next = event.number.saturating_sub(1);
                events.extend(Some(event).filter(|event| flags.shows(event)));
            }
        }

        if events.len() >= flags.count {
            break;
        }

        // The page had all events above this number.
        let after = request.after.unwrap_or(next).min(next);
        dropped += next - after;
        next = after;
        request.after = Some(next.saturating_sub(EVENTS_PER_ANSWER_MAX.into()));
        page = if next > 0 { ask(request).await?.events } else { Vec::new() };
    }

    events.reverse();
    Ok((EventPage { events, dropped, current }, last))
}

/// Adds the `changes` up to the number `last` that `page` lacks, and keeps the newest events.
fn add_changes(flags: &Events, page: &mut EventPage, last: u64, mut changes: Vec<Event>) {
    let is_listed =
        |change: &Event| page.events.binary_search_by_key(&change.number, |event| event.number).is_ok();
    changes.retain(|change| change.number <= last && flags.shows(change) && !is_listed(change));
    // A failover may have repeated a record, and a change of many channels has several.
    // After an unsafe recovery, two events can have one number.
    changes.sort_by_key(|change| (change.number, change.time));
    changes.dedup_by_key(|change| (change.number, change.time));
    page.dropped = page.dropped.saturating_sub(wide(changes.len()));
    page.events.extend(changes);
    page.events.sort_by_key(|event| event.number);
    page.events.drain(..page.events.len().saturating_sub(flags.count));
}

/// Prints `page` and all events after the number `last`, until nothing reads the output any more.
async fn follow(
    flags: &Events,
    client: &Client,
    output: &Output,
    mut page: EventPage,
    mut last: u64,
) -> Result<()> {
    loop {
        let mut shown = page.events.iter().filter(|event| flags.shows(event));
        let is_read = page.dropped == 0 || output.stream(&DroppedEvents { dropped: page.dropped });
        if !is_read || !shown.all(|event| output.stream(event)) {
            return Ok(());
        }
        if page.events.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }

        let was_current = page.current;
        let request = EventsRequest { after: Some(last), count: EVENTS_PER_ANSWER_MAX, wait_ms: WAIT_MS };
        page = match client.admin().events(request).await {
            Ok(page) => page,
            Err(ClientError::Timeout { .. } | ClientError::Unreachable { .. }) => {
                EventPage { events: Vec::new(), dropped: 0, current: false }
            }
            Err(error) => return Err(error.into()),
        };
        if was_current && !page.current {
            warn(CUT_OFF);
        }
        last = page.events.last().map_or(last.saturating_add(page.dropped), |event| event.number);
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{NodeId, TimestampMs};

    use super::*;

    /// Every thousandth event is a loss.
    fn event(number: u64) -> Event {
        let kind = if number.is_multiple_of(1000) { EventKind::Loss } else { EventKind::Leader };
        Event { number, time: TimestampMs(0), node: NodeId(1), kind, actor: None, text: String::new() }
    }

    /// The numbers that the command shows of a list that keeps 1,501 to 4,200, and how many it calls dropped.
    async fn shown(kinds: &[EventKind], count: usize) -> (Vec<u64>, u64) {
        let list = async |request: EventsRequest| {
            let after = request.after.unwrap_or(3_200);
            let events = (after.max(1_500) + 1..=4_200).take(1_000).map(event).collect();
            Ok(EventPage { events, dropped: 1_500_u64.saturating_sub(after), current: true })
        };
        let (page, last) =
            newest(&Events { follow: false, kinds: kinds.to_vec(), count }, list).await.unwrap();
        assert_eq!(last, 4_200);
        (page.events.iter().map(|event| event.number).collect(), page.dropped)
    }

    #[tokio::test]
    async fn a_filter_reaches_back_to_the_oldest_event_and_the_dropped_ones_are_counted() {
        assert_eq!(shown(&[], 0).await, (vec![], 0));
        assert_eq!(shown(&[], 2).await, (vec![4_199, 4_200], 0));
        assert_eq!(shown(&[EventKind::Loss], 2).await, (vec![3_000, 4_000], 0));
        assert_eq!(shown(&[EventKind::Loss], 9).await, (vec![2_000, 3_000, 4_000], 1_500));
        assert_eq!(shown(&[], 9_999).await, ((1_501..=4_200).collect(), 1_500));
    }

    /// Regression: the command stopped at a gap of more than 1,000 numbers, and so hid the older events of other kinds.
    #[tokio::test]
    async fn an_event_before_a_long_gap_is_shown() {
        let kept = || std::iter::once(7).chain(3_201..=4_200);
        let list = async |request: EventsRequest| {
            let events = kept()
                .filter(|number| *number > request.after.unwrap_or(3_200))
                .take(1_000)
                .map(event)
                .collect();
            Ok(EventPage { events, dropped: 0, current: true })
        };

        let (page, _) =
            newest(&Events { follow: false, kinds: Vec::new(), count: 9_999 }, list).await.unwrap();
        assert!(page.events.iter().map(|event| event.number).eq(kept()));
        assert_eq!(page.dropped, 3_199);
    }

    #[test]
    fn a_hostile_name_stays_on_its_line() {
        let actor = Some("user:\r".to_owned());
        let text = "deleted `a\n\u{1b}[2J`".to_owned();
        let expected =
            r"     7  1970-01-01T00:00:00Z  node 1  leader   user:\r        deleted `a\n\u{1b}[2J`";
        assert_eq!(Event { actor, text, ..event(7) }.text(), expected);
    }
}
