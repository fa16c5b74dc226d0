//! Compares the batches of a source and its copy in the order of their offsets, for `mirror verify`.
//!
//! A correct copy is not equal byte for byte: transaction markers and empty batches differ on purpose. So
//! only batches with records count. Each such batch is compared from byte 16 on, which leaves out the leader
//! epoch, and must have the same base offset. A reader of committed records must also find the same outcome,
//! committed or aborted, for the batch on both sides. A second reader checks that, and fetches only for the
//! batches of transactions.
//!
//! The two sides compact at different times. So in a compacted log, each offset that both sides have must
//! have the same record. `keys` judges the records that only one side has.

use std::cmp::Ordering;

use futures_util::FutureExt as _;
use tidelog_broker::Isolation;
use tidelog_messages::protocol::LogResult;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records::Record;

use super::keys::Suspects;
use crate::jobs::reader::{CheckedBatch, Reader};
use crate::jobs::sides::{self, Bounds, Side};
use crate::jobs::{Job, JobError, Result};

/// A log and its source.
pub(super) struct Comparison<'a> {
    pub(super) job: Job<'a>,
    pub(super) log: LogId,
    pub(super) source: Side<'a>,
    pub(super) copy: Side<'a>,
    /// The bounds of the source before `own` was read.
    pub(super) before: Bounds,
    /// The bounds of the copied records.
    pub(super) own: Bounds,
    /// The bounds of the source after that.
    pub(super) after: Bounds,
    pub(super) is_compacted: bool,
    pub(super) is_promoted: bool,
    /// Whether the source has shown the id of the copied topic.
    pub(super) has_topic_id: bool,
}

/// What a reader of committed records learns about a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Committed,
    Aborted,
    Open,
    /// It was removed between two reads.
    Removed,
}

impl Outcome {
    const fn text(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Open => "not decided",
            Self::Removed => "missing for readers of committed records",
        }
    }
}

/// The batches of one side.
struct Walk<'a> {
    all: Reader<'a>,
    committed: Reader<'a>,
    stable: u64,
}

type Step = (CheckedBatch, Outcome);

impl<'a> Walk<'a> {
    fn new(side: Side<'a>, start: u64, stable: u64, end: u64) -> Self {
        Self {
            all: Reader::new(side, Isolation::Uncommitted, start..end),
            committed: Reader::new(side, Isolation::Committed, start..stable.min(end)),
            stable,
        }
    }

    async fn step(&mut self) -> Result<Option<Step>> {
        let Some(read) = self.all.next_data().await? else { return Ok(None) };
        let outcome = if read.last >= self.stable {
            Outcome::Open
        } else if read.batch.is_transactional() {
            let origin = |read: &CheckedBatch| (read.batch.header().producer_id, read.batch.max_timestamp());
            match self.committed.ending_at(read.last).await? {
                Some(found) if found.has_records() => Outcome::Committed,
                Some(found) if found.is_aborted && origin(&found) == origin(&read) => Outcome::Aborted,
                Some(_) | None => Outcome::Removed,
            }
        } else {
            Outcome::Committed
        };
        Ok(Some((read, outcome)))
    }

    fn log_start(&self) -> u64 {
        self.all.log_start.max(self.committed.log_start)
    }

    async fn records(&self, step: Option<&Step>) -> Result<Vec<Record>> {
        let Some((read, _)) = step else { return Ok(Vec::new()) };
        self.all.records(read).await
    }
}

fn differs<T>(offset: u64, what: impl Into<String>) -> Result<T> {
    Err(JobError::Differs { offset, what: what.into() })
}

impl Comparison<'_> {
    pub(super) async fn run(&self, result: &mut LogResult) -> Result<()> {
        let Self { own, after, .. } = *self;
        let mut next = Some(Suspects::new(self.job.mirrors.broker.limits().memory));
        while let Some(mut suspects) = next {
            self.walk(&mut suspects, result).boxed().await?;
            next = suspects.judge(self, result.start.get()).boxed().await?;
        }

        if own.end > after.end {
            return differs(after.end, format!("the source ends there, and the copy at {}", own.end));
        }
        if own.start > after.start && !self.is_promoted {
            self.check_lower_start(result)?;
        }
        Ok(())
    }

    /// A copy takes its log start only from the source, but that of Kafka can fall again: after a crash, or at another
    /// replica. Without the id of the topic, a lower start may also be that of a topic that was created again.
    fn check_lower_start(&self, result: &mut LogResult) -> Result<()> {
        let theirs = self.after.start;
        let own = self.own.start;
        if !self.has_topic_id {
            return differs(theirs, format!("the source starts there, and the copy at {own}"));
        }
        result.messages.push(format!(
            "the source shows the offsets {theirs}..{own} again, which it had deleted; the copy does not have them"
        ));
        Ok(())
    }

    async fn walk(&self, suspects: &mut Suspects, result: &mut LogResult) -> Result<()> {
        let end = self.own.end.min(self.after.end);
        let start = self.own.start.max(self.after.start).min(end);
        result.start = Offset(start);
        result.end = Offset(start);
        result.records = 0;

        let mut source = Walk::new(self.source, start, self.after.stable, end);
        let mut copy = Walk::new(self.copy, start, self.own.stable, end);
        let mut theirs = source.step().await?;
        let mut ours = copy.step().await?;
        while theirs.is_some() || ours.is_some() {
            let last_of = |step: &Option<Step>| step.as_ref().map_or(u64::MAX, |(read, _)| read.last);
            let order = last_of(&theirs).cmp(&last_of(&ours));
            let last = last_of(&theirs).min(last_of(&ours));
            let pair = (theirs.as_ref().filter(|_| order.is_le()), ours.as_ref().filter(|_| order.is_ge()));

            // Retention goes on meanwhile.
            let floor = start.max(source.log_start()).max(copy.log_start());
            if last >= floor {
                if let (Some((one, _)), Some((other, _))) = (&theirs, &ours)
                    && order != Ordering::Equal
                    && one.base.max(other.base) <= last
                {
                    return differs(
                        one.base.min(other.base).max(floor),
                        "the two sides have batches with other offsets",
                    );
                }
                result.records += match self.equal_batch(pair, floor)? {
                    Some(read) if suspects.is_empty() && read.base >= floor => u64::from(read.batch.count()),
                    Some(_) | None => {
                        let records = [source.records(pair.0).await?, copy.records(pair.1).await?];
                        self.equal_records(pair, records, floor, suspects)?
                    }
                };
            }

            result.end = Offset(last.saturating_add(1));
            if order.is_le() {
                theirs = source.step().await?;
            }
            if order.is_ge() {
                ours = copy.step().await?;
            }
        }

        result.end = Offset(end);
        Ok(())
    }

    /// The batch, if both sides have the same one. `None` if compaction may explain why not.
    fn equal_batch<'s>(
        &self,
        pair: (Option<&'s Step>, Option<&'s Step>),
        floor: u64,
    ) -> Result<Option<&'s CheckedBatch>> {
        let (read, what) = match pair {
            (Some((theirs, there)), Some((ours, here))) => {
                if !self.may_be(ours, *there, *here) {
                    return differs(
                        ours.base.max(floor),
                        format!("its record is {} at the source, and {} here", there.text(), here.text()),
                    );
                }
                if theirs.equals(ours) {
                    return Ok(Some(ours));
                }
                (theirs, "the batch that begins there has other bytes")
            }
            (Some((theirs, _)), None) => (theirs, "only the source has a record there"),
            (None, Some((ours, _))) => (ours, "only the copy has a record there"),
            (None, None) => return Ok(None),
        };
        if self.is_compacted { Ok(None) } else { differs(read.base.max(floor), what) }
    }

    /// Whether a correct copy can have the outcome `here`.
    fn may_be(&self, read: &CheckedBatch, there: Outcome, here: Outcome) -> bool {
        match (there, here) {
            (Outcome::Removed, _) | (_, Outcome::Removed) => self.is_compacted,
            // The marker may come after the copy's end.
            (_, Outcome::Open) => read.last >= self.before.stable || self.own.end < self.before.end,
            // A failover has aborted what was open. And the copy cannot know a transaction below the source's start.
            (Outcome::Open, _) => {
                let start = self.after.start.max(self.own.start);
                self.is_promoted
                    || self.after.stable <= start && read.base > start
                    || !read.batch.is_transactional()
            }
            (Outcome::Committed | Outcome::Aborted, Outcome::Committed | Outcome::Aborted) => there == here,
        }
    }

    /// Compares a batch of each side, or of one. Returns the number of common records.
    fn equal_records(
        &self,
        pair: (Option<&Step>, Option<&Step>),
        records: [Vec<Record>; 2],
        floor: u64,
        suspects: &mut Suspects,
    ) -> Result<u64> {
        let outcome = pair.0.or(pair.1).map(|(_, outcome)| *outcome);
        let [mut theirs, mut ours] =
            records.map(|all| all.into_iter().filter(move |record| record.offset.get() >= floor).peekable());
        let mut common = 0;
        let compacted_to = sides::compacted_to(self.job.mirrors, self.log);

        while let Some(offset) =
            theirs.peek().into_iter().chain(ours.peek()).map(|record| record.offset).min()
        {
            match (
                theirs.next_if(|record| record.offset == offset),
                ours.next_if(|record| record.offset == offset),
            ) {
                (Some(one), Some(other)) if one != other => {
                    return differs(offset.get(), "the source has another record there");
                }
                (Some(record), Some(_)) => {
                    common += 1;
                    if outcome == Some(Outcome::Committed) {
                        suspects.clear(&record);
                    }
                }
                // No later record can explain the lack of these.
                (Some(record), None)
                    if offset.get() >= compacted_to
                        && (offset.get() >= self.own.stable && outcome != Some(Outcome::Aborted)
                            || record.key.is_none()) =>
                {
                    return differs(offset.get(), "only the source has a record there");
                }
                (Some(record), None) | (None, Some(record)) => {
                    if outcome != Some(Outcome::Aborted) {
                        suspects.add(&record);
                    }
                }
                (None, None) => {}
            }
        }
        Ok(common)
    }
}
