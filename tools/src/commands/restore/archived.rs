//! Copies one log from the archive into a partition, segment by segment.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use tidelog_archive::{ArchivedSegment, download};
use tidelog_client::Client;
use tidelog_engine::offline::{self, Dumped};
use tidelog_engine::storage::Storage as _;
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{Chain, LogId, NodeId, Offset};
use tidelog_wire::protocol::OffsetSpec;
use tokio::sync::mpsc;

use super::source::{SavedLog, Source};
use crate::commands::copying::{History, Of, Step, Target, WINDOW, copy_batches};
use crate::error::{CliError, Result};
use crate::progress;
use crate::values::Until;

/// A restored log.
pub(super) struct CopiedLog {
    pub(super) log: LogId,
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) chain: Chain,
    /// The nodes whose replicas have this chain.
    pub(super) compared: Vec<NodeId>,
}

/// Refuses a partition with records below the archived ones. The restore would trim them, and they may be the
/// only copy.
pub(super) async fn check_start(client: &Client, channel: &str, saved: &SavedLog) -> Result<()> {
    let (partition, (expected, _)) = (saved.log.partition.get(), saved.begin);
    let found =
        client.offset_at(channel, client.log(channel, partition).await?, OffsetSpec::Earliest).await?;
    if found < expected {
        return Err(CliError::OlderRecords { channel: channel.to_owned(), partition, found, expected });
    }
    Ok(())
}

/// Copies the archived records of a log, up to `until`, after those that the partition has already.
pub(super) async fn copy_log(
    client: &Client,
    source: &Source,
    (channel, saved): (&str, &SavedLog),
    until: Option<Until>,
    scratch: &Path,
) -> Result<CopiedLog> {
    let log = client.log(channel, saved.log.partition.get()).await?;
    let target = Target { client: client.clone(), channel: channel.to_owned(), log };
    let resumed_at = target.end().await?;
    let bar = progress::steps(saved.segments.len(), "restoring segments");
    let (end, chain) = saved.begin;
    let mut copied = History { end, chain };
    for segment in &saved.segments {
        let path = scratch.join(format!("tidelog-restore-{}-{}.seg", log.generation, log.partition));
        let manifest = source.archive.manifest(segment).await?;
        let is_complete = segment.end <= resumed_at && until.is_none();
        if is_complete {
            copied = History { end: segment.end, chain: segment.chain_end };
            bar.inc(1);
            continue;
        }
        download(&source.archive, &manifest, &OsStorage, &path).await?;
        let last = copy_segment(&target, *segment, path.clone(), (resumed_at, until)).await;
        let removed = OsStorage.remove(&path);
        removed.map_err(|source| CliError::File { path, action: "remove", source })?;
        copied = last?.unwrap_or(copied);
        bar.inc(1);
        if copied.end < segment.end {
            break;
        }
    }
    let History { end, chain } = copied;
    if until.is_some() && resumed_at > end {
        let (channel, partition) = (channel.to_owned(), log.partition.get());
        return Err(CliError::BeyondUntil { channel, partition });
    }
    let compared = target.prove(end, chain, Of::All).await?;
    bar.finish_and_clear();
    let start = saved.start.min(end);
    client.trim(channel, log, start).await?;
    Ok(CopiedLog { log, start, end, chain, compared })
}

/// Copies the batches of a downloaded segment. Returns the end and the chain after the last one.
async fn copy_segment(
    target: &Target,
    segment: ArchivedSegment,
    path: PathBuf,
    (resumed_at, until): (Offset, Option<Until>),
) -> Result<Option<History>> {
    let (steps, read) = mpsc::channel(WINDOW);
    let reading = tokio::task::spawn_blocking(move || read_batches(&path, segment, until, &steps));
    let last = copy_batches(target, read, resumed_at, |_| {}).await?;
    reading.await.map_err(|error| CliError::Runtime { source: std::io::Error::other(error) })??;
    Ok(last)
}

/// Reads the batches of a segment in order.
fn read_batches(
    path: &Path,
    segment: ArchivedSegment,
    until: Option<Until>,
    steps: &mpsc::Sender<Step>,
) -> Result<()> {
    let (mut history, mut failed) = (History { end: segment.base, chain: segment.chain_start }, None);
    let mut take = |dumped: Dumped<'_>| {
        let next = match dumped {
            Dumped::Batch { appended, bytes, chain, .. } => AnyBatch::parse(bytes, BatchLimits::CAP)
                .map(|batch| (Some(appended), history.batch(&batch, Some(chain))))
                .map_err(|error| error.to_string()),
            Dumped::Removed { offsets, chain } => {
                history.gap(offsets.end, Some(chain)).map(|step| (None, step))
            }
            Dumped::Damage(finding) => Err(finding.why.to_string()),
        };
        let (appended, step) = match next {
            Ok(next) => next,
            Err(why) => {
                failed = Some(why);
                return ControlFlow::Break(());
            }
        };
        let is_late = match until {
            Some(Until::Time(time)) => appended.is_some_and(|appended| appended >= time),
            Some(Until::Offset(offset)) => step.end > offset,
            None => false,
        };
        // The receiver ends after a failure, which it reports.
        if is_late || steps.blocking_send(step).is_err() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    for files in offline::find(&OsStorage, path)?.logs {
        offline::dump(&OsStorage, &files, &(Offset::ZERO..Offset(u64::MAX)), &mut |_| {}, &mut take)?;
    }
    match failed {
        Some(why) => Err(CliError::BadSource { path: path.to_path_buf(), why }),
        None => Ok(()),
    }
}
