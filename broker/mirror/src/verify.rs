//! `mirror verify`: reads a source and its copy again, and names the first difference in each partition.
//!
//! Operators need evidence that a copy is right before they rely on it. This module has its own logic, apart
//! from `copier` and `sync`, which have made the copy. So it can find their mistakes. Producers may write to
//! the source meanwhile. For one log:
//!
//! 1. It notes the bounds of the source, and waits a moment until the copy has reached them.
//! 2. It notes the bounds of the copy, and then the bounds of the source again. Ends only rise. So the copy
//!    must end between the source's two ends, however fast the source is written. Kafka's log start, in
//!    contrast, can fall.
//! 3. It compares the batches up to the copy's end, or up to the last copied record if the log has become
//!    writable: see `batches` and `keys`. For such a log, `returned` also checks the later records of the
//!    source.
//! 4. If all is equal, the log loses the mark *unproven*, which says that it may have missed a tombstone. A
//!    difference *halts* the log: the copying stops until a later run finds no difference. A writable log is
//!    not changed.
//!
//! `rest` compares topics, settings, the offsets of consumer groups and share groups, ACLs, encryption and
//! revoked certificates.

pub(crate) mod acls;
mod batches;
mod groups;
mod keys;
mod protection;
mod rest;
mod returned;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_broker::current_group;
use tidelog_messages::protocol::{LogResult, MirrorState};
use tidelog_state::command::Command;
use tidelog_state::mirrors::{CopyNote, Halt, LogsCommand, MirrorMarks};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::wide;

use crate::jobs::sides::{self, Bounds, Side, retried};
use crate::jobs::{Job, JobError, Result};
use crate::source::{Bound, Client};
use batches::Comparison;
pub(crate) use rest::rest;

/// Longest wait until a copy has what its source had.
const CATCH_UP: Duration = Duration::from_secs(15);
/// The code of the halt for a difference.
const DIFFERS: u16 = 2570;

/// Compares one log with its source. `result` says how far it has come.
pub(crate) async fn log(job: Job<'_>, log: LogId, result: &mut LogResult) -> Result<()> {
    let compared = Box::pin(compare(job, log, result)).await;
    if let Err(error @ JobError::Differs { .. }) = &compared {
        // A promoted log ignores the note.
        note(job, log, CopyNote::Halt(Halt::of(error))).await?;
    }
    compared
}

async fn compare(job: Job<'_>, log: LogId, result: &mut LogResult) -> Result<()> {
    let catalogue = job.mirrors.catalogue();
    let link = catalogue.link(log.generation).filter(|link| link.mirror == job.run.name);
    let Some((channel, link)) = catalogue.channel_of(log.generation).zip(link) else {
        return Err(JobError::Gone { what: format!("{log:#} in mirror `{}`", job.run.name) });
    };

    if link
        .promotion
        .as_ref()
        .is_some_and(|promotion| wide(promotion.logs.len()) <= u64::from(log.partition.get()))
    {
        result.messages.push("it was added after the promotion, and has no copied record".to_owned());
        return Ok(());
    }

    let partition = job.run.source.partition(&channel.name, log).await?;
    if link.topic.0 != 0 && partition.id != link.topic {
        return Err(JobError::Differs {
            offset: 0,
            what: "the source has created its topic again".to_owned(),
        });
    }

    let source = Side::Remote(&partition);
    let copy = Side::Local(job.mirrors, log);
    let log_end = source.bound(Bound::LogEnd).await?;
    let before = source.bounds().await?;
    let mut own = caught_up(job, log, Bounds { end: before.end.max(log_end), ..before }).await?;
    let MirrorMarks { unproven, halt, .. } = marks(job, log)?;
    let cutover = sides::promotion_point(job.mirrors, log)?;
    let halt = halt.filter(|halt| cutover.is_none() && halt.code != DIFFERS);

    result.messages.extend(halt.map(|halt| format!("it is halted: {}", halt.message)));
    let after = source.bounds().await?;
    own.end = cutover.map_or(own.end, |(point, _)| point.min(own.end));

    let is_compacted = catalogue.settings(channel).compacts() || sides::compacted_to(job.mirrors, log) > 0;
    let mut comparison = Comparison {
        job,
        log,
        source,
        copy,
        before,
        own,
        after,
        is_compacted,
        is_promoted: cutover.is_some(),
        has_topic_id: link.topic.0 != 0,
    };

    let mut compared = comparison.run(result).await;
    // Compaction may have run between two reads, or have been switched on. A true difference is still there.
    if matches!(compared, Err(JobError::Differs { .. }))
        && (is_compacted || source_compacts(job, &channel.name).await)
    {
        comparison.is_compacted = true;
        compared = comparison.run(result).await;
    }
    if let Err(JobError::Differs { offset, .. }) = compared {
        result.end = Offset(offset);
    }

    compared?;
    if comparison.is_promoted {
        return Box::pin(returned::check(&comparison)).await;
    }

    end_halt(&comparison, result).await?;
    check_complete(&comparison, log_end)?;
    if unproven.is_some() {
        prove(job, log, Offset(own.end)).await?;
        result.messages.push("it is no longer unproven".to_owned());
    }
    Ok(())
}

fn marks(job: Job<'_>, log: LogId) -> Result<MirrorMarks> {
    job.mirrors.handle.readers().mirror_marks(log).ok_or_else(|| sides::not_ready("the log of a job"))
}

/// The bounds of the copy once they have reached `wanted`, or when that takes too long.
async fn caught_up(job: Job<'_>, log: LogId, wanted: Bounds) -> Result<Bounds> {
    let effects = job.mirrors.effects();
    let copy = Side::Local(job.mirrors, log);
    let limit = if job.run.has_waited.load(Ordering::Relaxed) { CATCH_UP / 15 } else { CATCH_UP };
    let deadline = effects.now() + limit;
    let follows = job.mirror()?.state == MirrorState::Following;

    loop {
        let own = copy.bounds().await?;
        let marks = marks(job, log)?;
        let has_reached = own.end >= wanted.end && own.start >= wanted.start && own.stable >= wanted.stable;
        if has_reached || !follows || marks.halt.is_some() || marks.cutover.is_some() {
            return Ok(own);
        }
        if effects.now() >= deadline {
            job.run.has_waited.store(true, Ordering::Relaxed);
            return Ok(own);
        }
        effects.sleep(Duration::from_millis(20)).await;
    }
}

async fn source_compacts(job: Job<'_>, topic: &str) -> bool {
    let source = &job.run.source;
    let names = [topic.to_owned()];
    let found = retried!(source, source.client.settings(Client::TOPIC, &names)).unwrap_or_default();
    let mut settings = found.values().flatten().flatten();
    settings.any(|one| {
        one.name == "cleanup.policy" && one.value.as_ref().is_some_and(|value| value.contains("compact"))
    })
}

/// Fails if the source had something at the beginning that was not compared.
fn check_complete(&Comparison { before, own, .. }: &Comparison<'_>, log_end: u64) -> Result<()> {
    let behind = |what: String| Err(JobError::Behind { what });
    if own.end < before.end {
        return behind(format!(
            "the copy is equal up to its end at {}, but the source ends at {}",
            own.end, before.end
        ));
    }
    if own.end < log_end {
        return behind(format!(
            "the copy is equal up to its end at {}, but the source has records up to {log_end} that too few of its replicas have",
            own.end
        ));
    }

    if own.start < before.start {
        return behind(format!(
            "the copy starts at {}, but the source has deleted everything below {}",
            own.start, before.start
        ));
    }
    Ok(())
}

/// Ends the halt of an earlier run, unless the source has deleted all records that could show the difference.
async fn end_halt(
    &Comparison { job, log, own, after, .. }: &Comparison<'_>,
    result: &mut LogResult,
) -> Result<()> {
    let Some(halt) = marks(job, log)?.halt.filter(|halt| halt.code == DIFFERS) else { return Ok(()) };
    if own.start < own.end && own.end <= after.start {
        result.messages.push(format!("it is halted: {}", halt.message));
        return Ok(());
    }

    note(job, log, CopyNote::Resume).await?;
    result.messages.push(
        "it is no longer halted: run `tidelog mirror resume` to protect it from deletion again".to_owned(),
    );
    Ok(())
}

async fn note(job: Job<'_>, log: LogId, note: CopyNote) -> Result<()> {
    let handle = &job.mirrors.handle;
    let group = current_group(handle, &job.mirrors.catalogue(), log)?;
    let command = Command::Mirrors(LogsCommand::Note { notes: vec![(log, note)] });
    handle
        .submit(group, command, job.mirrors.broker.limits().request)
        .await
        .map_err(tidelog_broker::BrokerError::from)?;
    Ok(())
}

async fn prove(job: Job<'_>, log: LogId, end: Offset) -> Result<()> {
    note(job, log, CopyNote::Proven { end }).await?;
    let Some(below) = marks(job, log)?.unproven else { return Ok(()) };
    Err(JobError::Behind {
        what: format!("the copy is equal up to {end}, but has become unproven up to {below}"),
    })
}
