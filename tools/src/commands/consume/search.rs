//! `tidelog consume` with conditions or `--last`: the nodes search, and the command prints their pages.
//!
//! The position moves only after the records of a page are written. So the token of a search that has stopped may repeat a
//! page, and never skips one. `--last` reads backward, and keeps its records to print the oldest first.

use std::io;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use tidelog_client::{Client, ConsumerOptions, Record, RecordHeader, Start};
use tidelog_messages::protocol::{
    BrowsedRecord, Excerpt, FOUND_RECORDS_MAX, FoundRecord, RecordFilter, Search, SearchPage, SearchPosition,
    SearchStart, UnavailablePartitions,
};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;
use tokio::io::AsyncWriteExt as _;

use super::format::{Decodings, Format};
use super::printer::failed;
use super::reading::{named, next_records};
use crate::arguments::Consume;
use crate::error::{CliError, Result};
use crate::output::{Output, warn};
use crate::progress::{self, interrupted_or};
use crate::times;

/// Pause of `--follow` at the end of the channel.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// Most gaps that get a warning of their own.
const WARNINGS_MAX: usize = 20;

/// The flags that make a search.
#[derive(Debug, Default, PartialEq, Eq, Args)]
#[group(conflicts_with_all = ["group", "node"])]
pub(crate) struct SearchFlags {
    /// Prints only the last N matching records of the channel, the oldest of them first.
    #[arg(long, value_name = "N", conflicts_with = "max", overrides_with = "last")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    last: Option<u64>,
    /// Only records before this time, written as for --from.
    #[arg(long, value_name = "TIME", value_parser = time, overrides_with = "until")]
    until: Option<TimestampMs>,
    /// Only records with exactly this key.
    #[arg(long)]
    key: Option<String>,
    /// Only records with this header, with any value if none is given. May be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    header: Vec<String>,
    /// Only records whose key or value contains this text.
    #[arg(long)]
    text: Option<String>,
    /// Continues a search that has stopped, with the token that it printed.
    #[arg(long = "continue", value_name = "TOKEN", overrides_with = "token")]
    token: Option<String>,
}

fn time(text: &str) -> Result<TimestampMs, &'static str> {
    times::parse(text, times::now()).ok_or("expected an age such as 15m, or a time such as 2026-12-14T10:00")
}

fn search_of(consume: &Consume, generation: Generation, client: &Client) -> Result<Search> {
    let flags = &consume.search;
    let (start, since) = match consume.from {
        Start::Latest if flags.last.is_none() => (SearchStart::Latest, None),
        Start::Earliest | Start::Latest => (SearchStart::Earliest, None),
        Start::Offset(offset) => (SearchStart::Offset(offset), None),
        Start::Time(time) => (SearchStart::Earliest, Some(time)),
    };

    let filter = RecordFilter {
        since,
        until: flags.until,
        key: flags.key.as_deref().map(Vec::from),
        headers: flags.header.iter().map(|header| RecordFilter::header(header)).collect(),
        text: flags.text.as_deref().map(Vec::from),
        uncommitted: consume.uncommitted,
        raw: consume.raw,
    };

    let partition = consume.partition.map(Partition);
    let backward = flags.last.is_some();
    let follows = consume.follow && !backward;
    let mut search = Search { partition, filter, start, backward, follows, ..Search::of(generation) };
    if let Some(token) = &flags.token {
        search
            .resume(client.origin(), token)
            .map_err(|error| CliError::WrongToken { why: error.to_string() })?;
    }
    if search.generation != generation {
        let why = "the token belongs to another channel, or the channel was created again".to_owned();
        return Err(CliError::WrongToken { why });
    }
    Ok(search)
}

struct SearchRun<'a> {
    client: &'a Client,
    consume: &'a Consume,
    output: &'a Output,
    search: Search,
    /// How many more records to find. 0 also if nothing reads the output.
    wanted: u64,
    found: u64,
    /// The lines of a backward search, the newest first.
    kept: Vec<Vec<u8>>,
    /// The ends of the logs at the first step that has reached each.
    ends: Option<Vec<Option<Offset>>>,
    /// The start of the command, or the time of the oldest of the last records. `None` if there were too few of these.
    late_since: Option<TimestampMs>,
    unavailable: Option<UnavailablePartitions>,
    held: u64,
    warnings: usize,
    bar: ProgressBar,
}

pub(super) async fn run(
    consume: &Consume,
    generation: Generation,
    client: &Client,
    output: &Output,
) -> Result<()> {
    let mut searching = SearchRun {
        client,
        consume,
        output,
        search: search_of(consume, generation, client)?,
        wanted: consume.search.last.or(consume.max).unwrap_or(u64::MAX),
        found: 0,
        kept: Vec::new(),
        ends: None,
        late_since: Some(times::now()),
        unavailable: None,
        held: 0,
        warnings: 0,
        bar: progress::steps(0, "searching offsets"),
    };

    let mut ended = interrupted_or(Box::pin(searching.steps())).await;
    searching.bar.finish_and_clear();
    searching.kept.reverse();

    let lines = std::mem::take(&mut searching.kept).concat();
    interrupted_or(searching.write(&lines)).await?;
    if consume.follow && searching.search.backward && ended.is_ok() {
        let unread = searching.unread();
        let ends = searching.ends.take().unwrap_or_default();
        let position = Some(SearchPosition { unread, ..SearchPosition::at(ends) });
        searching.late_since = searching.late_since.filter(|_| searching.wanted == 0);
        let start = if searching.late_since.is_some() { SearchStart::Latest } else { searching.search.start };
        searching.search = Search { backward: false, follows: true, start, position, ..searching.search };
        searching.wanted = u64::MAX;
        ended = interrupted_or(Box::pin(searching.steps())).await;
    }
    searching.verdict(ended)
}

impl SearchRun<'_> {
    /// The caller may cancel it at any time.
    async fn steps(&mut self) -> Result<()> {
        while self.wanted > 0 {
            let count = u32::try_from(self.wanted).unwrap_or(u32::MAX).min(FOUND_RECORDS_MAX);
            let mut next = Search { count, ..self.search.clone() };
            let mut page = Box::pin(self.client.search(&mut next)).await?;
            Box::pin(self.rewind_late_partitions(&mut next)).await?;

            let mut lines = Vec::new();
            for found in std::mem::take(&mut page.records) {
                if self.search.backward {
                    self.late_since = self.late_since.min(Some(found.record.time));
                }
                lines.push(self.line(found).await?);
            }

            self.note(&page);
            let count = wide(lines.len());
            if self.search.backward {
                self.kept.extend(lines);
            } else {
                self.write(&lines.concat()).await?;
            }

            self.search = next;
            self.found += count;
            self.wanted = self.wanted.saturating_sub(count);
            match page.left {
                0 if self.search.follows => tokio::time::sleep(POLL_EVERY).await,
                0 => break,
                _ if self.search.follows => {}
                left => self.bar.update(|bar| {
                    bar.set_len(page.position.examined.saturating_add(left));
                    bar.set_pos(page.position.examined);
                }),
            }
        }
        Ok(())
    }

    /// A partition that was unavailable at the start has joined `next` at its present end, which would skip records. This
    /// moves it back to `late_since`.
    async fn rewind_late_partitions(&self, next: &mut Search) -> Result<()> {
        let before =
            self.search.position.as_ref().filter(|_| next.follows && next.start == SearchStart::Latest);
        let Some((before, after)) = before.zip(next.position.as_mut()) else { return Ok(()) };
        for ((partition, old), new) in (0..).map(Partition).zip(&before.partitions).zip(&mut after.partitions)
        {
            let (None, Some(joined)) = (*old, *new) else { continue };
            let filter = RecordFilter { since: self.late_since, raw: true, ..RecordFilter::default() };
            let mut lookup = Search {
                partition: Some(partition),
                filter,
                follows: true,
                count: 1,
                ..Search::of(self.search.generation)
            };

            if let Start::Offset(offset) = self.consume.from {
                lookup.start = SearchStart::Offset(offset);
            }

            let page = Box::pin(self.client.search(&mut lookup)).await?;
            let reached = page.position.offsets().next().map(|(_, offset)| offset);
            let first = page.records.first().map(|found| found.record.offset).or(reached);
            *new = first.filter(|_| page.unavailable.is_none()).map(|first| first.min(joined.start).into());
        }
        Ok(())
    }

    /// Warns of what the page lacks.
    fn note(&mut self, page: &SearchPage) {
        for gap in page.gaps.iter().take(WARNINGS_MAX - self.warnings) {
            self.bar.suspend(|| warn(&gap.to_string()));
            self.warnings += 1;
        }

        if let (None, Some(UnavailablePartitions { partitions, .. })) = (&self.unavailable, &page.unavailable)
        {
            self.bar.suspend(|| warn(&format!("cannot read {} now; the search goes on", named(partitions))));
        }

        // Backward, older records may have taken the places of those of a partition that has come back.
        if page.unavailable.is_some() || !self.search.backward || self.found == 0 {
            self.unavailable.clone_from(&page.unavailable);
        }

        self.held = self.held.max(page.held);
        for (first, end) in self.ends.get_or_insert_with(|| page.ends.clone()).iter_mut().zip(&page.ends) {
            *first = first.or(*end);
        }
    }

    async fn line(&self, FoundRecord { partition, record, key, value }: FoundRecord) -> Result<Vec<u8>> {
        let log = LogId { generation: self.search.generation, partition };
        let record =
            if record.is_whole() { whole(record) } else { Box::pin(self.fetch(log, record.offset)).await? };
        let format = Format::of(self.output.is_json(), self.consume.headers);
        let mut line = Vec::new();
        let decoded = Decodings { key, value };
        decoded.warn_once();
        format.write(partition, &record, &decoded, &mut line).map_err(failed)?;
        Ok(line)
    }

    /// Reads a record that is too large for a page.
    async fn fetch(&self, log: LogId, offset: Offset) -> Result<Record> {
        let options = ConsumerOptions { uncommitted: true, ..ConsumerOptions::default() };
        let mut consumer =
            self.client.consumer_of_log(&self.consume.channel, log, Start::Offset(offset), options).await?;
        let found =
            next_records(&mut consumer).await?.records.into_iter().find(|record| record.offset == offset);
        found.ok_or_else(|| CliError::Stalled {
            channel: self.consume.channel.clone(),
            log,
            offset,
            end: offset.plus(1),
        })
    }

    async fn write(&mut self, lines: &[u8]) -> Result<()> {
        if lines.is_empty() {
            return Ok(());
        }

        self.output.set_answered();
        // A new bar is invisible until its first update, so the records do not mix with it.
        std::mem::replace(&mut self.bar, progress::steps(0, "searching offsets")).finish_and_clear();

        let mut out = tokio::io::stdout();
        match out.write_all(lines).await.and(out.flush().await) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.wanted = 0,
            written => written.map_err(failed)?,
        }
        Ok(())
    }

    fn unread(&self) -> u64 {
        self.search.position.as_ref().map_or(0, |position| position.unread)
    }

    /// Succeeds only if the output has all records that were asked for.
    fn verdict(&self, ended: Result<()>) -> Result<()> {
        let channel = self.consume.channel.clone();
        let unread = self.unread();
        let held = self.held;
        let cause = match ended {
            Err(CliError::Interrupted) if self.search.follows => None,
            Err(CliError::Interrupted) => Some("it was interrupted".to_owned()),
            Err(error) if self.ends.is_none() => return Err(error),
            Err(error) => Some(error.to_string()),
            Ok(()) => None,
        };

        let missing =
            |missing: &UnavailablePartitions| format!("{}: {}", named(&missing.partitions), missing.reason);
        if let Some(cause) = cause.or_else(|| self.unavailable.as_ref().map(missing)) {
            return Err(CliError::SearchStopped { channel, cause, flags: self.continuation() });
        }
        if unread > 0 {
            return Err(CliError::SearchIncomplete {
                channel,
                offsets: unread,
                why: "the warnings have the causes",
            });
        }

        let why = "an open transaction holds them back: repeat the search later, or add --uncommitted";
        if held > 0 && !self.search.follows {
            if self.found == 0 || self.output.is_json() && self.wanted > 0 {
                return Err(CliError::SearchIncomplete { channel, offsets: held, why });
            }
            warn(&format!("channel `{channel}`: the newest {held} offsets were not searched; {why}"));
        }
        Ok(())
    }

    /// The flags that continue the search. An age would mean another time then.
    fn continuation(&self) -> String {
        let Search { filter, backward, position, .. } = &self.search;
        let has_last = self.consume.search.last.is_some();
        // The last records are known only if all partitions take part from the beginning.
        let is_useful = !has_last || *backward && self.unavailable.is_none();
        let Some(position) = position.as_ref().filter(|_| is_useful) else { return String::new() };
        let flags = [
            filter.since.map(|since| format!(" --from {}", times::rfc3339(since))),
            filter.until.map(|until| format!(" --until {}", times::rfc3339(until))),
            backward.then(|| format!(" --last {}", self.wanted)),
        ];

        format!(
            " and add:{} --continue {}",
            flags.into_iter().flatten().collect::<String>(),
            self.search.token(self.client.origin(), position)
        )
    }
}

fn whole(BrowsedRecord { offset, time, key, value, headers, .. }: BrowsedRecord) -> Record {
    let bytes = |excerpt: Excerpt| bytes::Bytes::from(excerpt.bytes);
    let headers =
        headers.into_iter().map(|(name, value)| RecordHeader { key: bytes(name), value: value.map(bytes) });
    Record {
        offset,
        timestamp: time,
        key: key.map(bytes),
        value: value.map(bytes),
        headers: headers.collect(),
    }
}
