//! `mirror copy-tail`: produces the committed records that only this cluster has to another cluster.
//!
//! A *mirror* copies the topics of a *source* cluster, and a *promotion* or a failover makes the copies
//! writable. Afterwards one cluster has records that the other cluster lacks. They would be lost if the clients
//! returned, or if the channel were copied anew. These records are the *tail* of a channel:
//!
//! | channel | its tail |
//! |---|---|
//! | It was promoted. | The records after the last copied record. |
//! | It matches the mirror's patterns, and was created after the promotion. | All its records. |
//! | It matches the mirror's patterns, but the mirror has stopped copying it because of a fault, or could not continue it. | The records that the source lacks at their offsets. They are copied only with `--prefix`, to a topic with another name. |
//!
//! A record keeps its partition, order, time, key, value and headers. This is the only part of the mirror
//! that writes to another cluster.
//!
//! `records` reads the tail, `writer` writes each record once, and `groups` translates the offsets of
//! consumer groups and share groups. `receipts` records what a run has done. `failback` checks that the
//! clients can return.

pub(crate) mod failback;
mod groups;
pub(crate) mod receipts;
mod records;
mod topics;
mod writer;

use futures_util::FutureExt as _;
use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::LogResult;
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::LogMode;
use tidelog_wire::ids::{LogId, Offset};

use crate::Mirrors;
use crate::jobs::sides::{self, RemoteCluster, RemotePartition, Side, retried};
use crate::jobs::{Job, JobError, Result};
pub(crate) use groups::Commits;
use receipts::Receipt;
use records::Tail;
pub(crate) use topics::prepare;
use writer::Writer;

/// Why a channel has a tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Promoted,
    Diverged,
}

fn kind(catalogue: &Catalogue, name: &str, channel: &Channel, prefix: &str) -> Option<Kind> {
    let has_diverged = match catalogue.link(channel.generation).filter(|link| link.mirror == name) {
        Some(link) if link.promotion.is_some() => return Some(Kind::Promoted),
        Some(link) => link.halted,
        None if is_newer(catalogue, name, channel) => {
            return Some(Kind::Promoted);
        }
        None => channel.is_live() && catalogue.mirror(name)?.follows(&channel.name),
    };
    (has_diverged && !prefix.is_empty()).then_some(Kind::Diverged)
}

/// Whether the channel was created here after the mirror had stopped following its name. A channel that is older than all
/// channels of the mirror belongs to another tenant.
fn is_newer(catalogue: &Catalogue, name: &str, channel: &Channel) -> bool {
    let oldest_copy = || catalogue.linked(name).map(|(copy, _)| copy.generation).min();
    channel.is_live()
        && catalogue.link(channel.generation).is_none()
        && catalogue
            .mirror(name)
            .is_some_and(|mirror| mirror.spec.has_topic(&channel.name) && !mirror.follows(&channel.name))
        && oldest_copy().is_none_or(|oldest| channel.generation > oldest)
}

/// The end of the copied records of a promoted or newer log, and the first offset of its tail.
fn beginning(mirrors: &Mirrors, channel: &Channel, log: LogId) -> Result<(u64, u64)> {
    Ok(sides::promotion_point(mirrors, log)?.unwrap_or_else(|| (0, channel.begin(log.partition).start.get())))
}

/// The partition of `log` at the source. It has none if this cluster has created it shortly before a failover.
async fn counterpart<'a>(
    source: &'a RemoteCluster,
    channel: &Channel,
    log: LogId,
) -> Result<Option<RemotePartition<'a>>> {
    let metadata = retried!(source, source.metadata())?;
    let leader = metadata.leader(&channel.name, log.partition.get().cast_signed());
    if leader == Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
        return Ok(None);
    }
    Ok(Some(source.partition(&channel.name, log).await?))
}

/// Copies the rest of one log's tail. `result` says how far it has come.
pub(crate) async fn copy(job: Job<'_>, log: LogId, prefix: &str, result: &mut LogResult) -> Result<()> {
    let catalogue = job.mirrors.catalogue();
    let name = &job.run.name;
    let found = catalogue
        .channel_of(log.generation)
        .and_then(|channel| Some((channel, kind(&catalogue, name, channel, prefix)?)));
    let (channel, kind) =
        found.ok_or_else(|| JobError::Gone { what: format!("tail of {log:#} in mirror `{name}`") })?;

    // The mode comes before the bounds. So the end of a log that is not writable is final.
    let marks = job.mirrors.handle.readers().mirror_marks(log);
    let marks = marks.ok_or_else(|| sides::not_ready("the log of a job"))?;
    let local = Side::Local(job.mirrors, log);
    let bounds = local.bounds().await?;
    let ((point, first), source) = match kind {
        Kind::Promoted => (beginning(job.mirrors, channel, log)?, None),
        Kind::Diverged => {
            // This run may find that the saved records are gone.
            let earlier = Receipt::Saved.name(channel, &job.mirror()?.cluster_id);
            job.mirrors.broker.channels().set_cursor(log, earlier, None).boxed().await?;
            ((0, 0), counterpart(&job.run.source, channel, log).boxed().await?)
        }
    };

    let destination = job.run.destination.partition(&format!("{prefix}{}", channel.name), log).await?;
    let mut writer = Writer::resume(job, channel, log, &destination, first).boxed().await?;
    let is_recreated =
        catalogue.link(log.generation).is_none() && job.mirror()?.released.contains(&channel.name);
    if is_recreated && prefix.is_empty() {
        writer.check_is_empty().boxed().await?;
    }

    let tail = Tail { kind, local, unless_in: source.as_ref().map(Side::Remote) };
    let written = writer.write(tail, bounds.stable).boxed().await;
    result.start = Offset(first);
    result.end = Offset(writer.progress.next);
    result.records = writer.progress.records;
    written?;
    result.end = Offset(bounds.stable);

    if writer.progress.missed_to > 0 {
        let below = writer.progress.missed_to;
        // Kafka Streams deletes each record of such a topic that it has processed.
        let is_repartition = prefix.is_empty() && channel.name.ends_with("-repartition");
        if is_repartition && groups::are_beyond(job, log, below).boxed().await? {
            result.messages.push(format!("its application has deleted the offsets below {below}"));
        } else {
            JobError::TailRemoved { below }.add_to(&mut result.outcome, &mut result.messages);
        }
    }

    let mut receipt = (kind == Kind::Diverged).then_some(Receipt::Saved);
    if kind == Kind::Promoted && prefix.is_empty() {
        let is_source = destination.cluster_id == job.mirror()?.cluster_id;
        let link = catalogue.link(log.generation);
        let is_copied_topic = link.is_some_and(|link| link.topic.0 == 0 || link.topic == destination.id);
        if is_source && !is_copied_topic && bounds.start < point {
            JobError::TopicReplaced { below: point }.add_to(&mut result.outcome, &mut result.messages);
        } else if is_source {
            receipt = Some(Receipt::Returned);
        }

        let common_end = (is_source && is_copied_topic).then_some(point);
        groups::translate(job, &writer, common_end, first, result).boxed().await?;
    }

    let why = if marks.mode == LogMode::Writable {
        "clients can still write: run `tidelog channel configure --read-only`"
    } else if bounds.stable < bounds.end {
        "a transaction is open there: wait for its end"
    } else {
        if let Some(receipt) = receipt {
            let name = receipt.name(channel, &job.mirror()?.cluster_id);
            job.mirrors.broker.channels().set_cursor(log, name, Some(Offset(bounds.end))).boxed().await?;
        }
        return Ok(());
    };
    Err(JobError::TailOpen { end: bounds.stable, why })
}
