//! The archive in a directory: segments and checkpoints arrive, a segment is removed, and another node
//! continues.
//!
//! A node removes its own copy of a segment once an upload has returned. So from then on, the archive must have
//! every byte of it, whatever happens to the machine with the directory. The segments come from a log on another
//! disk, which is not recorded.
//!
//! Regression: a node was killed after it had named an archived segment, and before it synced that name. The
//! next node found the segment and removed its own copy. A power cut then lost the segment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveId, ArchivedSegment, CheckDepth, download, remote};
use tidelog_engine::directory::Options;
use tidelog_engine::log::AppendStamp;
use tidelog_engine::replica::{Engine, EntryId, LogConfig, SegmentFile};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{Storage, read_whole};
use tidelog_wire::ids::{
    ClusterId, GroupId, Incarnation, LeaderEpoch, LogId, Offset, RaftIndex, Term, TimestampMs,
};
use tokio::runtime::Runtime;

use super::embedded::log;
use super::records::batch;
use crate::scenario::{Breach, Result, Scenario, data, formatted, holds};

const CLUSTER: ClusterId = ClusterId(1);
const ARCHIVE: ArchiveId = ArchiveId { cluster: CLUSTER, origin: Incarnation(1) };
const GROUP: GroupId = GroupId(3);
const LOG: LogId = log(7, 0);
/// Batches of the log. They fill a few segments.
const BATCHES: u64 = 14;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Uploads the segment with this number.
    Upload(usize),
    /// Removes it from the archive.
    Remove(usize),
    Checkpoint,
    /// Another node takes over.
    Restart,
}

/// A workload of the archive.
#[derive(Clone, Copy, Debug)]
pub(super) struct ArchiveWorkload {
    pub(super) name: &'static str,
    pub(super) steps: &'static [Step],
}

#[derive(Clone, Debug, Default)]
pub(super) struct Guarantee {
    /// Segments whose upload has returned.
    complete: BTreeSet<usize>,
    /// Segments whose upload or removal has begun and may have ended.
    uncertain: BTreeSet<usize>,
    /// Last entry of the checkpoint that was stored last, and of the one that may be there.
    checkpoint: u64,
    asked: u64,
}

/// A node that uses the archive.
pub(super) struct RunningArchive {
    archive: Archive,
    runtime: Runtime,
}

/// A sealed segment of the node.
struct SealedSegment {
    file: SegmentFile,
    bytes: Bytes,
}

type GuaranteeSink<'a> = &'a dyn Fn(Guarantee);

/// The segments of the log, which are the same in all runs.
fn sealed() -> Result<&'static [SealedSegment]> {
    static SEALED: OnceLock<Result<Vec<SealedSegment>>> = OnceLock::new();
    SEALED.get_or_init(write_log).as_deref().map_err(Clone::clone)
}

fn write_log() -> Result<Vec<SealedSegment>> {
    let disk = formatted()?;
    let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(1)) };
    let engine = Engine::open(disk.storage(), data(), options).map_err(Breach::by("open the engine"))?;
    let config = LogConfig { segment_bytes: LogConfig::SEGMENT_BYTES_MIN, epoch_base: 0 };
    let (mut writer, _) = engine.open_log(LOG, config, None).map_err(Breach::by("open a log"))?;

    for number in 1..=BATCHES {
        let stamp = AppendStamp {
            raft_index: RaftIndex(number),
            append_time: TimestampMs(i64::try_from(number).unwrap_or(0)),
            leader_epoch: LeaderEpoch(1),
            chain: None,
        };
        writer.append(&batch(number, 1, 1_000)?, stamp).map_err(Breach::by("append"))?;
    }

    writer.sync_target().run().map_err(Breach::by("sync"))?;
    let files = engine.segment_files(LOG, &writer.state()).map_err(Breach::by("list the segments"))?;
    let read = |file: SegmentFile| {
        let bytes = read_whole(&disk, &engine.segment_path(LOG, file.base), file.len);
        Ok(SealedSegment { file, bytes: bytes.map_err(Breach::by("read a segment"))?.into() })
    };
    files.into_iter().filter(|file| file.sealed).map(read).collect()
}

impl RunningArchive {
    fn new(storage: &Arc<dyn Storage>) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let archive = Archive::new(remote::in_directory(Arc::clone(storage), data().to_path_buf()), ARCHIVE);
        Ok(Self { archive, runtime: runtime.map_err(Breach::by("start a runtime"))? })
    }

    fn upload(&self, SealedSegment { file, bytes }: &SealedSegment) -> Result<()> {
        let read = |range: std::ops::Range<u64>| {
            let [start, end] = [range.start, range.end].map(|at| usize::try_from(at).unwrap_or(usize::MAX));
            let read = bytes.slice(start..end);
            async move { Ok(read) }
        };
        let uploaded = match self.runtime.block_on(self.archive.verify(&file.into(), CheckDepth::Lengths)) {
            Err(error) if error.is_loss() => {
                self.runtime.block_on(self.archive.upload(file, Offset::ZERO, read))
            }
            verified => verified,
        };
        uploaded.map(|_| ()).map_err(Breach::by("upload a segment"))
    }

    fn store_checkpoint(&self, index: u64) -> Result<()> {
        let at = EntryId { term: Term(1), index: RaftIndex(index) };
        let stored = self.archive.store_checkpoint(None, GROUP, at, checkpoint(index));
        self.runtime.block_on(stored).map_err(Breach::by("store a checkpoint"))
    }

    /// Checks what a restore would find, and returns it.
    fn check(&self, known: &Guarantee) -> Result<Guarantee> {
        let sealed = sealed()?;
        let listed =
            self.runtime.block_on(self.archive.all_segments(LOG)).map_err(Breach::by("list the archive"))?;
        let numbers: BTreeMap<ArchivedSegment, usize> =
            sealed.iter().map(|sealed| ArchivedSegment::from(&sealed.file)).zip(0..).collect();
        let mut complete = BTreeSet::new();

        for segment in listed {
            let number = numbers.get(&segment).copied();
            let number =
                number.ok_or_else(|| Breach("the archive has a segment that nobody has".to_owned()))?;
            let scratch = SimDisk::new(1);
            let path = Path::new("/copy");
            let copied = self.runtime.block_on(async {
                let manifest = self.archive.manifest(&segment).await?;
                download(&self.archive, &manifest, &scratch, path).await
            });

            copied.map_err(Breach::by(&format!("restore segment {number}")))?;
            let bytes =
                read_whole(&scratch, path, u64::MAX).map_err(Breach::by("read a restored segment"))?;
            let expected = sealed.get(number).map(|sealed| &sealed.bytes);
            holds(expected.is_some_and(|expected| *expected == bytes), || {
                format!("the archive changed segment {number}")
            })?;
            holds(known.complete.contains(&number) || known.uncertain.contains(&number), || {
                format!("segment {number} was removed, and came back")
            })?;
            complete.insert(number);
        }

        let lost = known.complete.difference(&complete).find(|number| !known.uncertain.contains(number));
        holds(lost.is_none(), || format!("the archive lost a segment: {lost:?}"))?;
        let newest = self.runtime.block_on(self.archive.newest_checkpoint(GROUP));
        let newest = newest.map_err(Breach::by("read the checkpoints"))?;
        holds(newest.loss.is_none(), || format!("a checkpoint is damaged: {:?}", newest.loss))?;

        let newest = newest.whole;
        let index = newest.as_ref().map_or(0, |(at, _)| at.index.get());
        holds((known.checkpoint..=known.asked).contains(&index), || {
            format!("the newest checkpoint is {index}, expected {} to {}", known.checkpoint, known.asked)
        })?;
        holds(newest.is_none_or(|(_, bytes)| bytes == checkpoint(index)), || {
            "the archive changed a checkpoint".to_owned()
        })?;
        Ok(Guarantee { complete, uncertain: BTreeSet::new(), checkpoint: index, asked: index })
    }

    fn step(&self, step: Step, known: &mut Guarantee, tell: GuaranteeSink<'_>) -> Result<()> {
        match step {
            Step::Upload(number) | Step::Remove(number) => {
                known.uncertain.insert(number);
                tell(known.clone());
                let sealed = sealed()?.get(number);
                let sealed = sealed.ok_or_else(|| Breach(format!("there is no segment {number}")))?;
                if matches!(step, Step::Upload(_)) {
                    self.upload(sealed)?;
                    known.complete.insert(number);
                } else {
                    let segment = ArchivedSegment::from(&sealed.file);
                    let removed = self.runtime.block_on(self.archive.remove(&segment));
                    removed.map_err(Breach::by("remove a segment"))?;
                    known.complete.remove(&number);
                }
                known.uncertain.remove(&number);
            }
            Step::Checkpoint => {
                known.asked = known.asked.saturating_add(1);
                tell(known.clone());
                self.store_checkpoint(known.asked)?;
                known.checkpoint = known.asked;
            }
            Step::Restart => {}
        }
        tell(known.clone());
        Ok(())
    }
}

/// The content of a checkpoint, as determined by its last entry.
fn checkpoint(index: u64) -> Bytes {
    let len = usize::try_from(index.saturating_mul(700)).unwrap_or(usize::MAX);
    Bytes::from(index.to_be_bytes().repeat(len.div_ceil(8)))
}

impl Scenario for ArchiveWorkload {
    type Guarantee = Guarantee;
    type Process = RunningArchive;

    fn name(&self) -> &'static str {
        self.name
    }

    fn work(&self, storage: &Arc<dyn Storage>, tell: GuaranteeSink<'_>) -> Result<()> {
        let mut running = RunningArchive::new(storage)?;
        let mut known = Guarantee::default();
        for step in self.steps {
            if matches!(step, Step::Restart) {
                running = RunningArchive::new(storage)?;
            }
            running.step(*step, &mut known, tell)?;
        }
        Ok(())
    }

    fn open(&self, storage: &Arc<dyn Storage>, guarantee: &Guarantee) -> Result<(RunningArchive, Guarantee)> {
        let running = RunningArchive::new(storage)?;
        let found = running.check(guarantee)?;
        Ok((running, found))
    }

    /// Uploads every segment. So interrupted uploads are continued, and those after a removal begin again.
    fn continue_work(
        &self,
        held: &mut RunningArchive,
        guarantee: &Guarantee,
        tell: GuaranteeSink<'_>,
    ) -> Result<Guarantee> {
        let mut known = guarantee.clone();
        for number in 0..sealed()?.len() {
            held.step(Step::Upload(number), &mut known, tell)?;
        }
        held.step(Step::Checkpoint, &mut known, tell)?;
        Ok(known)
    }

    fn is_steady(&self, path: &Path) -> bool {
        path.extension().is_none_or(|extension| extension != "tmp")
    }
}
