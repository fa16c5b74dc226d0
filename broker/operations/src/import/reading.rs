//! Reads the batches of one log from the files of a data directory, and passes them on to be copied.
//!
//! An import copies the outcome of a **transaction**, and not the transaction itself. The records of a
//! committed transaction become ordinary records. Control batches, and the records of all other transactions,
//! become offsets without records. See `transactions`.

use std::ops::{ControlFlow, Range};
use std::path::PathBuf;

use serde::Serialize;
use tidelog_engine::offline::{DumpItem, LogFiles};
use tidelog_engine::storage::Storage;
use tidelog_wire::batch::{BatchLimits, StoredBatch};
use tidelog_wire::ids::{Chain, LogId, Offset};

use super::source::Stretch;
use super::transactions::UncommittedTransactions;
use super::{Choices, UnprovenPolicy};
use crate::copy::{History, Step, pipe};
use crate::error::{OperationError, Result};

/// A skipped part of the source.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct SkippedPart {
    pub log: String,
    /// The lost records; `None` if only an index is damaged, or if nothing says which records there were.
    pub offsets: Option<[u64; 2]>,
    pub file: PathBuf,
    pub why: String,
}

/// What the source has besides the copied records.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) skipped: Vec<SkippedPart>,
    /// Number of records of aborted and unfinished transactions.
    pub(super) aborted: u64,
    /// First offset and end of the records whose commit the files cannot prove.
    pub(super) unproven: Option<[u64; 2]>,
}

impl Contents {
    /// The skipped offsets of a log.
    pub(super) fn lost_in(&self, log: LogId) -> Vec<Range<Offset>> {
        let name = log.to_string();
        let lost =
            self.skipped.iter().filter(|skipped| skipped.log == name).filter_map(|skipped| skipped.offsets);
        lost.map(|[start, end]| Offset(start)..Offset(end)).collect()
    }
}

/// Reads a log and sends its batches.
struct SourceLogReader<'a> {
    storage: &'a dyn Storage,
    stretches: &'a [Stretch],
    /// The copy that is being read.
    files: &'a LogFiles,
    choices: Choices,
    steps: pipe::Sender,
    history: History,
    /// Whether records before the next batch are lost.
    is_broken: bool,
    /// Read when the first transaction is found.
    aborted: Option<UncommittedTransactions>,
    contents: Contents,
}

/// Sends every batch of a log. A checkpoint knows records up to `known_end`.
pub(super) fn read_all(
    storage: &dyn Storage,
    stretches: &[Stretch],
    history: History,
    is_broken: bool,
    known_end: Offset,
    choices: Choices,
    steps: pipe::Sender,
) -> Result<Contents> {
    let contents = Contents::default();
    let from = history.end;
    let Some(Stretch { files, .. }) = stretches.first() else { return Ok(contents) };
    let mut reading = SourceLogReader {
        storage,
        stretches,
        files,
        choices,
        steps,
        history,
        is_broken,
        aborted: None,
        contents,
    };

    for stretch in stretches {
        reading.files = &stretch.files;
        let mut taken: Result<ControlFlow<()>> = Ok(ControlFlow::Continue(()));
        let mut take = |dumped: DumpItem<'_>| {
            taken = reading.take(dumped);
            *taken.as_ref().unwrap_or(&ControlFlow::Break(()))
        };
        stretch.dump(storage, from, &mut take)?;
        if taken?.is_break() {
            break;
        }
    }

    if let Some(omitted) =
        reading.contents.unproven.take_if(|_| choices.unproven != Some(UnprovenPolicy::Take))
    {
        reading.skip(Some(omitted), files.dir.clone(), "their commit is not proven".to_owned());
    }

    // No other record may get the offset of a lost one.
    let lost = reading.contents.skipped.iter().filter_map(|skipped| skipped.offsets);
    let end = lost.map(|[_, end]| Offset(end)).max().unwrap_or_default();
    reading.lose(end.max(known_end))?;
    Ok(reading.contents)
}

impl SourceLogReader<'_> {
    fn take(&mut self, dumped: DumpItem<'_>) -> Result<ControlFlow<()>> {
        match dumped {
            DumpItem::Batch { bytes, chain, .. } => {
                let batch = StoredBatch::parse(bytes, BatchLimits::CAP);
                self.batch(&batch.map_err(|error| self.refused(error.to_string()))?, chain)
            }
            DumpItem::Removed { offsets, chain } => {
                let omits = self.choices.unproven != Some(UnprovenPolicy::Take);
                if let Some([_, end]) = self.contents.unproven.as_mut().filter(|_| omits) {
                    *end = offsets.end.get();
                    return Ok(ControlFlow::Continue(()));
                }
                self.lose(offsets.start)?;
                self.leave_out(offsets.end, chain)
            }
            DumpItem::Damage(finding) if self.choices.skip_damaged => {
                let offsets = finding.offsets.map(|lost| [lost.start.get(), lost.end.get()]);
                self.skip(offsets, finding.path, finding.why.to_string());
                Ok(ControlFlow::Continue(()))
            }
            DumpItem::Damage(finding) => {
                let place = finding.path.display();
                let why = finding.why;
                let next = "repair it from a copy, or skip it with --skip-damaged";
                Err(self.refused(format!("{place} is damaged: {why}; {next}")))
            }
        }
    }

    fn skip(&mut self, offsets: Option<[u64; 2]>, file: PathBuf, why: String) {
        let log = self.files.log.map(|log| log.to_string()).unwrap_or_default();
        self.contents.skipped.push(SkippedPart { log, offsets, file, why });
    }

    fn refused(&self, why: String) -> OperationError {
        OperationError::BadSource { path: self.files.dir.clone(), why }
    }

    /// Sends a batch, behind which the log has `chain`.
    fn batch(&mut self, batch: &StoredBatch, chain: Chain) -> Result<ControlFlow<()>> {
        let (Some(start), Some(last)) = (batch.base_offset(), batch.last_offset()) else {
            return Err(self.refused("a batch has a negative offset".to_owned()));
        };
        let end = self.history.end;
        if start < end {
            return Err(
                self.refused(format!("a batch begins at offset {start}, and the one before ends at {end}"))
            );
        }

        let takes_unproven = self.choices.unproven == Some(UnprovenPolicy::Take);
        if takes_unproven || self.contents.unproven.is_none() {
            self.lose(start)?;
        }
        if self.files.is_unproven(start) {
            let first = self.contents.unproven.map_or(start.get(), |[first, _]| first);
            self.contents.unproven = Some([first, last.plus(1).get()]);
            if !takes_unproven {
                return Ok(ControlFlow::Continue(()));
            }
        }

        if batch.is_control() {
            return self.leave_out(last.plus(1), chain);
        }
        if !batch.is_transactional() {
            let chain = self.known(chain);
            return self.send(|history| Ok(vec![history.batch(batch, chain)]));
        }
        if self.aborted.is_none() {
            self.aborted =
                Some(UncommittedTransactions::find_in(self.storage, self.stretches, start, takes_unproven)?);
        }

        if self.aborted.as_ref().is_some_and(|aborted| aborted.contains(batch)) {
            self.contents.aborted += u64::from(batch.count());
            return self.leave_out(last.plus(1), chain);
        }

        let chain = self.known(chain);
        let step = match batch.plain() {
            Some(plain) => self.history.batch(&plain.without_transaction().into(), chain),
            // The authentication tag of an encrypted batch covers its transactional flag, so only the leader
            // can remove that flag.
            None => self.history.batch(batch, chain).naming_its_chain(),
        };
        self.send(|_| Ok(vec![step]))
    }

    /// The chain in the source, if it can continue the copied one.
    fn known(&self, chain: Chain) -> Option<Chain> {
        (!self.is_broken).then_some(chain)
    }

    /// Sends the offsets up to `end`, whose records are lost.
    fn lose(&mut self, end: Offset) -> Result<()> {
        let from = self.history.end;
        if end <= from {
            return Ok(());
        }

        let is_listed = |skipped: &SkippedPart| {
            skipped.offsets.is_some_and(|[start, behind]| start < end.get() && from.get() < behind)
        };
        if !self.contents.skipped.iter().any(is_listed) {
            // The power failed before the records were synced. Only the raft log or another node has them.
            if !self.choices.skip_damaged {
                let next = "name the directories of other nodes too, or skip them with --skip-damaged";
                return Err(self.refused(format!("the records {from}..{end} are missing; {next}")));
            }

            let why = "the files lack these records".to_owned();
            self.skip(Some([from.get(), end.get()]), self.files.dir.clone(), why);
        }

        self.is_broken = true;
        self.leave_out(end, Chain(0)).map(|_| ())
    }

    /// Sends the offsets up to `end` without records.
    fn leave_out(&mut self, end: Offset, chain: Chain) -> Result<ControlFlow<()>> {
        if end <= self.history.end {
            return Ok(ControlFlow::Continue(()));
        }

        let chain = self.known(chain);
        self.send(|history| history.gap(end, chain))
    }

    fn send(
        &mut self,
        steps: impl FnOnce(&mut History) -> Result<Vec<Step>, String>,
    ) -> Result<ControlFlow<()>> {
        let steps = steps(&mut self.history).map_err(|why| self.refused(why))?;
        let is_sent = steps.into_iter().all(|step| self.steps.send(step));
        Ok(if is_sent { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tidelog_engine::offline::Durability;
    use tidelog_engine::storage::os::OsStorage;

    use super::*;

    /// The power failed before a node had synced the end of a segment, but a later segment survived. That is no
    /// damage, because the raft log has the records. The import left them out without a word.
    #[test]
    fn records_that_no_damage_explains_are_not_left_out_silently() {
        let files = LogFiles {
            dir: PathBuf::from("/data/logs/7/0"),
            log: None,
            cluster: None,
            is_identified: false,
            known: Durability::Nothing,
            consensus: true,
            unproven_from: None,
            segments: Vec::new(),
            foreign: Vec::new(),
            only: None,
        };
        for skip_damaged in [false, true] {
            let (steps, mut sent) = pipe::with_capacity(1);
            let history = History { end: Offset(3), chain: Chain(9) };
            let contents = Contents::default();
            let mut reading = SourceLogReader {
                storage: &OsStorage,
                stretches: &[],
                files: &files,
                choices: Choices { skip_damaged, unproven: None },
                steps,
                history,
                is_broken: false,
                aborted: None,
                contents,
            };

            assert_eq!(reading.lose(Offset(5)).is_ok(), skip_damaged);
            let listed = reading.contents.skipped.iter().filter_map(|skipped| skipped.offsets);
            assert_eq!(listed.collect::<Vec<_>>(), if skip_damaged { vec![[3, 5]] } else { Vec::new() });
            assert_eq!(sent.next_window().now_or_never().flatten().is_some(), skip_damaged);
        }
    }
}
