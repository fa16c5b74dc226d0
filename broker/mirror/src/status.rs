//! Tells operators how far each mirror is, from the replicated metadata and the reports of the logs' leaders.
//!
//! The status must work during an outage, and must not look better than the truth. So it needs neither a
//! majority nor the source. If the lag of one log is unknown, the lag of its channel and its mirror is
//! unknown too. The worst state of the parts is the state of the whole.
//!
//! A copy is *complete* up to a time if it has all records that the source had at that time. The copy is
//! *behind* if that time is more than [`BEHIND`] ago. If no leader reports such a time, this node counts from
//! the moment at which it first missed the time. So a short election raises no alarm, but a long silence does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::protocol::{
    CopyInfo, CopyState, ErrorReply, MIRROR_PROBLEMS_MAX, MirrorAnswer, MirrorConcern, MirrorConcernKind,
    MirrorLag, MirrorProblem, MirrorState, MirrorStatus, MirroredChannelStatus, PromotedLog, Promotion,
    SyncInfo,
};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{Link, Mirror};
use tidelog_wire::ids::{Generation, LogId, TimestampMs};

use crate::Mirrors;
use crate::copies::{self, ClusterCopies};
use crate::error::{MirrorError, place};
use crate::lifecycle::{check_patterns, is_selected};
use crate::service::named;

/// A copy that has not been complete for so long needs an operator.
const BEHIND: Duration = Duration::from_secs(300);
/// A copy counts as complete only if the copier has heard that from the source within this time.
pub(crate) const CONFIRMED_MS_MAX: u64 = 10_000;
/// Time between two answers that nobody has asked for.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(30);
/// Most causes in one concern.
const CAUSES_MAX: usize = 5;
/// Clocks of the nodes may differ by so much. A later time of completeness is unknown.
pub(crate) const AHEAD_MS_MAX: i64 = 10_000;

/// What a node remembers from one status to the next.
#[derive(Debug, Default)]
pub(crate) struct StatusMemory {
    /// Since when a time of completeness is unknown, by the id of the mirror and the channel. [`Generation::ZERO`] stands for
    /// everything but records.
    unknown_since: Mutex<BTreeMap<(u64, Generation), Duration>>,
}

/// Keeps the times in [`StatusMemory`] current. Otherwise a node that nobody has asked before would miss a long stall.
pub(crate) async fn observe(mirrors: Arc<Mirrors>) {
    loop {
        mirrors.effects().sleep(OBSERVE_INTERVAL).await;
        drop(Box::pin(answer(&mirrors, None, &[], false)).await);
    }
}

pub(crate) async fn answer(
    mirrors: &Mirrors,
    name: Option<String>,
    topics: &[String],
    partitions: bool,
) -> Result<MirrorAnswer, ErrorReply> {
    if name.is_some() {
        // Another node may have changed the mirror a moment ago.
        mirrors.broker.catch_up_catalogue().await;
    }

    let copies = match mirrors.catalogue().mirrors().count() {
        0 => ClusterCopies::default(),
        _ => copies::of_cluster(mirrors, name.as_deref(), false).await,
    };
    let catalogue = mirrors.catalogue();

    if let Some(name) = &name {
        named(&catalogue, name)?;
        let names: Vec<&str> = catalogue.linked(name).map(|(channel, _)| channel.name.as_str()).collect();
        check_patterns(name, topics, &names)?;
    }

    mirrors.status.unknown_since.lock().retain(|(id, generation), _| {
        catalogue.mirrors().any(|(_, mirror)| mirror.id == *id)
            && (*generation == Generation::ZERO || catalogue.link(*generation).is_some())
    });

    let survey = Survey { mirrors, catalogue: &catalogue, copies: &copies, partitions };
    let wanted = catalogue.mirrors().filter(|(found, _)| name.as_deref().is_none_or(|name| name == *found));
    Ok(MirrorAnswer::Status(wanted.map(|(name, mirror)| survey.status(name, mirror, topics)).collect()))
}

/// The facts for a status.
pub(crate) struct Survey<'a> {
    pub(crate) mirrors: &'a Mirrors,
    pub(crate) catalogue: &'a Catalogue,
    pub(crate) copies: &'a ClusterCopies,
    /// Whether the status lists single partitions.
    pub(crate) partitions: bool,
}

impl Survey<'_> {
    pub(crate) fn status(&self, name: &str, mirror: &Mirror, topics: &[String]) -> MirrorStatus {
        let time = self.mirrors.broker.time();
        let mut notes = Notes::default();
        if mirror.state == MirrorState::Paused {
            notes.cause(MirrorError::Paused { name: name.to_owned() }.into());
        }

        let sync = newest(&self.copies.syncs, name);
        let watch = newest(&self.copies.watches, name);
        let of_sync = sync.problems.into_iter().filter(|_| mirror.state == MirrorState::Following);
        of_sync.take(MIRROR_PROBLEMS_MAX / 2).chain(watch.problems).for_each(|problem| notes.cause(problem));

        let selected = self.catalogue.linked(name).filter(|(channel, _)| is_selected(topics, &channel.name));
        let mut channels: Vec<_> =
            selected.map(|(channel, link)| self.channel(mirror, channel, link, time, &mut notes)).collect();
        channels.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        for topic in mirror.left_behind.iter().filter(|topic| is_selected(topics, topic)) {
            notes.concern(MirrorConcernKind::SourceWritten, None, || {
                Some(MirrorError::LeftBehind { topic: topic.clone() }.into())
            });
        }

        // Topics that the mirror has not found yet are missing, too.
        let state = match (mirror.state, sync.synced_at) {
            (MirrorState::Promoted, _) => CopyState::Promoted,
            (MirrorState::Paused, _) => CopyState::Paused,
            (MirrorState::Following, Some(_)) => CopyState::Following,
            (MirrorState::Following, None) => CopyState::CatchingUp,
        };

        let of_rest = match state == CopyState::Promoted {
            true => nothing_to_copy(state),
            false => lag(state, sync.synced_at.map(|_| 0), sync.synced_at, time),
        };
        let unknown_for = self.unknown_for(mirror, Generation::ZERO, of_rest.ms.is_none());
        notes.if_behind(of_rest, unknown_for, None, || "topics, settings, group offsets and ACLs".to_owned());

        let (concerns, problems) = notes.finish(self.catalogue);
        MirrorStatus {
            name: name.to_owned(),
            spec: mirror.spec.clone(),
            cluster_id: mirror.cluster_id.clone(),
            state: mirror.state,
            time,
            lag: channels.iter().map(|channel| channel.lag).reduce(sum).unwrap_or(of_rest),
            synced_at: sync.synced_at,
            watched_at: watch.synced_at,
            channels,
            concerns,
            problems,
        }
    }

    fn channel(
        &self,
        mirror: &Mirror,
        channel: &Channel,
        link: &Link,
        time: TimestampMs,
        notes: &mut Notes,
    ) -> MirroredChannelStatus {
        let lag = match &link.promotion {
            Some(promotion) => {
                channel
                    .logs()
                    .zip(&promotion.logs)
                    .for_each(|((log, _), promoted)| notes.promoted(channel, log, promoted));
                nothing_to_copy(if link.is_promoting() { CopyState::Promoting } else { CopyState::Promoted })
            }
            None => self.following(mirror, channel, time, notes),
        };

        let listed = channel.logs().filter(|_| self.partitions && link.promotion.is_none());
        let shown = |promotion: &Promotion| match self.partitions {
            true => crate::promotion::stated(promotion.clone()),
            false => Promotion { logs: Vec::new(), ..*promotion },
        };
        MirroredChannelStatus {
            name: channel.name.clone(),
            generation: channel.generation,
            partitions: channel.partitions(),
            lag,
            copies: listed.filter_map(|(log, _)| self.copies.logs.get(&log).copied()).collect(),
            promotion: link.promotion.as_ref().map(shown),
        }
    }

    fn following(
        &self,
        mirror: &Mirror,
        channel: &Channel,
        time: TimestampMs,
        notes: &mut Notes,
    ) -> MirrorLag {
        let lags: Vec<_> =
            channel.logs().map(|(log, _)| (log, lag_of(self.copies.logs.get(&log), time))).collect();
        let total = lags.iter().map(|(_, lag)| *lag).reduce(sum).unwrap_or_else(|| lag_of(None, time));
        let unknown_for = self.unknown_for(mirror, channel.generation, total.ms.is_none());
        for (log, lag) in lags {
            let problem = || self.copies.problems.get(&log).cloned();
            let place = || place(&channel.name, log.partition);
            match lag.state {
                CopyState::Halted => notes.concern(MirrorConcernKind::Halted, Some(log), problem),
                CopyState::Unproven => notes.concern(MirrorConcernKind::Unproven, Some(log), problem),
                CopyState::Retrying => problem().into_iter().for_each(|problem| notes.cause(problem)),
                CopyState::Unknown => notes.cause(MirrorError::NotReported { place: place() }.into()),
                CopyState::Promoted
                | CopyState::Following
                | CopyState::Promoting
                | CopyState::CatchingUp
                | CopyState::Paused => {}
            }
            notes.if_behind(lag, unknown_for, Some(log), place);
        }
        total
    }

    /// For how long each answer of this node has lacked the time of completeness.
    fn unknown_for(&self, mirror: &Mirror, generation: Generation, is_unknown: bool) -> Duration {
        let mut since = self.mirrors.status.unknown_since.lock();
        if !is_unknown {
            since.remove(&(mirror.id, generation));
            return Duration::ZERO;
        }

        let now = self.mirrors.effects().now();
        now.saturating_sub(*since.entry((mirror.id, generation)).or_insert(now))
    }
}

pub(crate) fn newest(reports: &[(String, SyncInfo)], name: &str) -> SyncInfo {
    let of_mirror = reports.iter().filter(|(found, _)| found == name).map(|(_, info)| info);
    of_mirror.max_by_key(|info| info.synced_at).cloned().unwrap_or_default()
}

/// The last known end of a source says nothing about the lag while the copier does not hear from it.
pub(crate) fn lag_of(copy: Option<&CopyInfo>, time: TimestampMs) -> MirrorLag {
    let Some(copy) = copy else { return lag(CopyState::Unknown, None, None, time) };
    let is_heard = matches!(copy.state, CopyState::Following | CopyState::CatchingUp);
    let offsets = copy.source_end.filter(|_| is_heard).map(|end| end.get().saturating_sub(copy.end.get()));
    let lag = lag(copy.state, offsets, copy.complete_at, time);
    let is_silent = offsets == Some(0) && lag.ms.is_none_or(|ms| ms > CONFIRMED_MS_MAX);
    MirrorLag { offsets: offsets.filter(|_| !is_silent), ..lag }
}

fn lag(
    state: CopyState,
    offsets: Option<u64>,
    complete_at: Option<TimestampMs>,
    time: TimestampMs,
) -> MirrorLag {
    let complete_at = complete_at.filter(|at| at.get() <= time.get().saturating_add(AHEAD_MS_MAX));
    let ms = complete_at.map(|at| u64::try_from(time.get().saturating_sub(at.get())).unwrap_or(0));
    MirrorLag { state, offsets, complete_at, ms }
}

const fn nothing_to_copy(state: CopyState) -> MirrorLag {
    MirrorLag { state, offsets: Some(0), complete_at: None, ms: Some(0) }
}

fn sum(one: MirrorLag, other: MirrorLag) -> MirrorLag {
    let ms = one.ms.zip(other.ms).map(|(one, other)| one.max(other));
    MirrorLag {
        state: one.state.max(other.state),
        offsets: one.offsets.zip(other.offsets).map(|(one, other)| one.saturating_add(other)),
        complete_at: ms.and(one.complete_at.into_iter().chain(other.complete_at).min()),
        ms,
    }
}

/// The concerns and problems of one mirror, within their limits.
#[derive(Default)]
struct Notes {
    concerns: BTreeMap<MirrorConcernKind, (Vec<LogId>, Vec<MirrorProblem>)>,
    /// Problems that need no operator unless they last.
    causes: Vec<MirrorProblem>,
}

impl Notes {
    fn concern(
        &mut self,
        kind: MirrorConcernKind,
        log: Option<LogId>,
        problem: impl FnOnce() -> Option<MirrorProblem>,
    ) {
        let (logs, problems) = self.concerns.entry(kind).or_default();
        logs.extend(log);
        let max = if kind == MirrorConcernKind::Behind { 1 } else { MIRROR_PROBLEMS_MAX };
        if problems.len() < max {
            let new = problem().filter(|problem| !problems.contains(problem));
            problems.extend(new);
        }
    }

    fn cause(&mut self, problem: MirrorProblem) {
        if self.causes.len() < MIRROR_PROBLEMS_MAX && !self.causes.contains(&problem) {
            self.causes.push(problem);
        }
    }

    fn if_behind(
        &mut self,
        lag: MirrorLag,
        unknown_for: Duration,
        log: Option<LogId>,
        what: impl FnOnce() -> String,
    ) {
        let behind = lag.ms.map_or(unknown_for, Duration::from_millis);
        if behind >= BEHIND {
            self.concern(MirrorConcernKind::Behind, log, || {
                Some(MirrorError::Behind { what: what(), seconds: behind.as_secs() }.into())
            });
        }
    }

    fn promoted(&mut self, channel: &Channel, log: LogId, promoted: &PromotedLog) {
        let place = || place(&channel.name, log.partition);
        if promoted.first_new.is_none() {
            self.cause(MirrorError::NotReported { place: place() }.into());
        }
        if let Some((from, to)) = promoted.end.zip(promoted.source_written) {
            let reused = promoted.first_new.filter(|first| *first < to);
            let problem = || Some(MirrorError::SourceWritten { place: place(), from, to, reused }.into());
            self.concern(MirrorConcernKind::SourceWritten, Some(log), problem);
        }
    }

    fn finish(self, catalogue: &Catalogue) -> (Vec<MirrorConcern>, Vec<MirrorProblem>) {
        let mut concerns = Vec::new();
        let mut all = Vec::new();
        for (kind, (logs, problems)) in self.concerns {
            let causes = self.causes.iter().filter(|_| kind == MirrorConcernKind::Behind);
            let first = problems.iter().chain(causes).take(CAUSES_MAX).cloned().collect();
            concerns.push(MirrorConcern { kind, affected: catalogue.affected(logs), problems: first });
            all.extend(problems);
        }

        all.extend(self.causes);
        all.truncate(MIRROR_PROBLEMS_MAX);
        (concerns, all)
    }
}
