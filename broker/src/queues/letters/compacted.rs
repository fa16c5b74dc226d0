//! Finds the dead letters whose last copy compaction has removed.
//!
//! 1. A dead letter is *exposed* if its log may have a gap at its offset. So is one below the log start, if its letter is in a
//!    compacted channel, or among the [gaps](super::gaps) of an earlier compaction.
//! 2. The search reads the record of each exposed one. If that is gone, it reads the letter.
//! 3. The task of the queue counts those without either as removed.
//!
//! Only a read that finds nothing counts. After a failed one, the next search begins again. A segment that only the archive has
//! never changes, so the searches remember what they have read there.
//!
//! Not here: when a search runs (`super::lost`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::queues::{DeadLetter, Letter, QueueKey};
use tidelog_wire::ids::{LogId, Offset};

use crate::error::BrokerError;
use crate::queues::jobs::Job;
use crate::queues::pages::Pages;
use crate::queues::{QueueLocation, WorkQueues};
use crate::records::committed::Isolation;

/// Most dead letters that a search checks at once.
const CHECKED_MAX: usize = 256;

/// What searches have read from the archive, by the offsets of a queue's dead letters.
#[derive(Debug, Default)]
pub(in crate::queues) struct Archived {
    /// Whether the record exists.
    records: BTreeMap<Offset, bool>,
    /// The letters that exist, for offsets below the log start. `super::lost` notices when a log start passes one.
    letters: BTreeMap<Offset, Letter>,
}

/// One search in one queue.
struct Search<'a> {
    queues: WorkQueues<'a>,
    place: QueueLocation,
    pages: Pages,
    archived: &'a mut Archived,
    /// After a failed or slow read of an archived record, the others wait for the next search.
    skips_archive: bool,
}

/// Whether a queue has an exposed dead letter.
pub(super) fn is_exposed(handle: &NodeHandle, place: QueueLocation) -> bool {
    !exposed(handle, place, Offset::ZERO, 1).is_empty()
}

/// Up to `count` exposed dead letters of a queue, from an offset on.
fn exposed(
    handle: &NodeHandle,
    QueueLocation { key, group }: QueueLocation,
    from: Offset,
    count: usize,
) -> Vec<(Offset, DeadLetter)> {
    let (Some(start), Some(stored)) = (handle.log_start(key.log), handle.readers().queues(group)) else {
        return Vec::new();
    };
    let (catalogue, goal) = (handle.catalogue(), handle.compaction_goal(key.log).unwrap_or_default());
    let gaps_end = |log: LogId| {
        let channel = catalogue.channel_of(log.generation).filter(|channel| channel.is_live())?;
        let endless = catalogue.settings(channel).compacts().then_some(Offset(u64::MAX));
        endless.or_else(|| Some(handle.letter_gaps(&catalogue, log)?.compacted_to))
    };
    let mut ends = BTreeMap::new();
    let mut is_among_gaps = |(log, at): Letter| Some(at) < *ends.entry(log).or_insert_with(|| gaps_end(log));
    stored.read(|queues| {
        let Some(queue) = queues.all().get(&key) else { return Vec::new() };
        let end = start.max(goal.keys).max(queue.progress.source_lost_to).max(from);
        let all = queue.dead_letters.range(from..end).map(|(offset, dead)| (*offset, *dead));
        all.filter(|(offset, dead)| *offset >= start || dead.letter.is_some_and(&mut is_among_gaps))
            .take(count)
            .collect()
    })
}

/// Tells each queue which of its exposed dead letters are lost.
pub(super) async fn tell_queues(
    queues: WorkQueues<'_>,
    all: Vec<QueueLocation>,
    archived: &mut BTreeMap<QueueKey, Archived>,
) {
    for place in all {
        let (pages, archived) =
            (Pages::new(place.key.log, Isolation::Uncommitted), archived.entry(place.key).or_default());
        if let Err(error) = (Search { queues, place, pages, archived, skips_archive: false }).run().await {
            tracing::debug!(log = %place.key.log, %error, "cannot check dead letters now");
        }
    }
}

impl Search<'_> {
    async fn run(mut self) -> Result<(), BrokerError> {
        let (QueueLocation { key, group }, mut from) = (self.place, Offset::ZERO);
        self.forget_settled(self.queues.context.open()?);
        loop {
            let some = exposed(self.queues.context.open()?, self.place, from, CHECKED_MAX);
            let Some(&(last, _)) = some.last() else { return Ok(()) };
            let mut without_record = Vec::new();
            for (offset, dead) in some {
                if Box::pin(self.lacks_record(offset)).await? {
                    without_record.push((offset, dead));
                }
            }
            let lost = Box::pin(self.without_copy(without_record)).await?;
            if !lost.is_empty() {
                self.queues.send_job(key, group, Job::Lost(lost));
            }
            from = last.plus(1);
        }
    }

    /// Keeps what the archive has only for the current dead letters and their current letters.
    fn forget_settled(&mut self, handle: &NodeHandle) {
        let Some(stored) = handle.readers().queues(self.place.group) else { return };
        stored.read(|queues| {
            let dead = |offset: &Offset| queues.all().get(&self.place.key)?.dead_letters.get(offset);
            self.archived.records.retain(|offset, _| dead(offset).is_some());
            self.archived.letters.retain(|offset, letter| dead(offset).and_then(copy_of) == Some(*letter));
        });
    }

    /// Whether the log certainly has no record at `offset`.
    async fn lacks_record(&mut self, offset: Offset) -> Result<bool, BrokerError> {
        let (handle, log) = (self.queues.context.open()?, self.place.key.log);
        if handle.log_start(log).is_some_and(|start| offset < start) {
            return Ok(true);
        }
        if handle.reader(log).is_none_or(|reader| offset >= reader.start()) {
            return Ok(self.pages.decoded(self.queues, offset).await?.is_none());
        }
        if !self.skips_archive && !self.archived.records.contains_key(&offset) {
            let read = self.pages.decoded(self.queues, offset).await;
            self.skips_archive = read.is_err();
            self.archived.records.extend(read.ok().map(|record| (offset, record.is_some())));
        }
        Ok(self.archived.records.get(&offset) == Some(&false))
    }

    /// Those of `all` that have no copy in a letter. A copy in a deleted channel stays, because an operator may restore it.
    async fn without_copy(
        &mut self,
        mut all: Vec<(Offset, DeadLetter)>,
    ) -> Result<Vec<(Offset, DeadLetter)>, BrokerError> {
        let handle = self.queues.context.open()?;
        let start = handle.log_start(self.place.key.log).unwrap_or_default();
        all.retain(|(offset, _)| !self.archived.letters.contains_key(offset));
        let mut unread: Vec<_> =
            all.iter().filter_map(|(offset, dead)| Some((copy_of(dead)?, *offset))).collect();
        let mut gone = BTreeSet::<Letter>::new();
        unread.sort_unstable();
        while let Some(&((log, _), _)) = unread.first() {
            let local_start = handle.letter_gaps(&handle.catalogue(), log).map(|gaps| gaps.local_start);
            let places: Vec<Letter> = unread.iter().map(|(place, _)| *place).collect();
            let letters = self.queues.read_letters(&places, false).await?;
            for ((place @ (_, at), offset), letter) in unread.drain(..letters.len()).zip(letters) {
                if letter.is_none() {
                    gone.insert(place);
                } else if offset < start && Some(at) < local_start {
                    self.archived.letters.insert(offset, place);
                }
            }
        }
        // After the reads, because they find nothing in a deleted channel.
        let catalogue = handle.catalogue();
        gone.retain(|(log, _)| catalogue.channel_of(log.generation).is_some_and(Channel::is_live));
        all.retain(|(_, dead)| copy_of(dead).is_none_or(|letter| gone.contains(&letter)));
        Ok(all)
    }
}

fn copy_of(dead: &DeadLetter) -> Option<Letter> {
    dead.letter.filter(|_| dead.has_copy)
}
