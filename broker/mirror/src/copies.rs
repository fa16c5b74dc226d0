//! Collects the state of mirrored logs from their leaders, for the status and for decisions such as a
//! promotion, which makes the copies writable.
//!
//! No single node knows how far all copies are. The leader of each log reports the facts that the log has
//! stored, and the newer progress that the copier (the task that fetches from the source) has in memory.
//!
//! A log that no leader reports is missing from the result. Each caller treats such a log as unknown, never as
//! complete.
//!
//! This module also handles *halted* logs, whose copying has stopped because of a fault. It reports their
//! channels to the meta group, so that clients may delete them. It ends some kinds of halts when an operator
//! resumes the mirror. After a restore, it gives a log back its progress and its halt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_broker::{BrokerError, ProposeError, current_group, log_barrier, read_barrier};
use tidelog_messages::protocol::{
    CopyInfo, CopyState, ErrorReply, MIRROR_PROBLEMS_MAX, MirrorAnswer, MirrorProblem, MirrorState,
    NodeCopies, RestoredCopy, SyncInfo, typed,
};
use tidelog_state::channels::Channel;
use tidelog_state::command::{Command, LOGS_PER_ENTRY_MAX};
use tidelog_state::mirrors::{CopyNote, Halt, Link, LogMode, LogsCommand, Mirror, MirrorChange};
use tidelog_wire::codes::Code;
use tidelog_wire::ids::{GroupId, LogId, Offset};

use crate::Mirrors;
use crate::error::{MirrorError, place};

/// Longest wait for a read barrier. A raft group without a majority then counts as unknown.
const BARRIER_MAX: Duration = Duration::from_secs(1);
/// Longest wait for the other nodes, besides their barriers. The verdict must not wait for a node that hangs.
const ANSWER_MAX: Duration = Duration::from_millis(700);
/// Pause between two searches for halted logs.
const HALTS_INTERVAL: Duration = Duration::from_secs(2);
/// The halts that an operator may end: for a bad batch and another cluster.
const RETRIED: [u16; 2] = [2524, 2568];
/// The halts for a missing topic or batch, which an operator may end if an id shows that the topic is the
/// same. The evidence for any other halt can disappear from the source.
const RETRIED_WITH_ID: [u16; 2] = [2522, 2527];

/// The reports of all nodes that have answered.
#[derive(Debug, Default)]
pub(crate) struct ClusterCopies {
    pub(crate) logs: BTreeMap<LogId, CopyInfo>,
    /// Only the first ones of each node, mirror and state.
    pub(crate) problems: BTreeMap<LogId, MirrorProblem>,
    pub(crate) syncs: Vec<(String, SyncInfo)>,
    pub(crate) watches: Vec<(String, SyncInfo)>,
}

/// The copies of one mirror, or of all. With `confirmed`, each has all entries that were committed before the call.
pub(crate) async fn of_cluster(mirrors: &Mirrors, name: Option<&str>, confirmed: bool) -> ClusterCopies {
    let request = typed::node_copies(name, confirmed);
    let within = if confirmed { ANSWER_MAX + BARRIER_MAX } else { ANSWER_MAX };
    let mut all = ClusterCopies::default();
    for (_, copies) in Box::pin(mirrors.broker.ask_all(request, within)).await {
        for copy in copies.logs {
            // A former leader may not know its successor yet.
            let known = all.logs.entry(copy.log).or_insert(copy);
            if (copy.end, copy.state) > (known.end, known.state) {
                *known = copy;
            }
        }

        all.problems.extend(copies.problems);
        all.syncs.extend(copies.syncs);
        all.watches.extend(copies.watches);
    }
    all
}

pub(crate) async fn answer(mirrors: &Mirrors, name: Option<&str>, confirmed: bool) -> MirrorAnswer {
    let mut groups = led_groups(mirrors);
    if confirmed {
        let catalogue = mirrors.catalogue();
        let mirrored =
            catalogue.channels().filter(|channel| catalogue.mirrored_by(channel.generation).is_some());
        let used =
            mirrored.flat_map(|channel| channel.groups.iter().copied()).chain([GroupId::META]).collect();
        groups = confirm(mirrors, &used).await;
    }
    MirrorAnswer::Copies(of_node(mirrors, name, &groups))
}

pub(crate) fn led_groups(mirrors: &Mirrors) -> BTreeSet<GroupId> {
    mirrors.handle.groups().into_iter().filter(|group| mirrors.leads(*group)).collect()
}

/// Those of `groups` that this node leads, once it has applied all that they had committed before the call.
pub(crate) async fn confirm(mirrors: &Mirrors, groups: &BTreeSet<GroupId>) -> BTreeSet<GroupId> {
    let mut barriers = Vec::new();
    for group in &led_groups(mirrors) & groups {
        barriers.push(
            async move { read_barrier(&mirrors.handle, group, BARRIER_MAX).await.ok().map(|()| group) },
        );
    }
    join_all(barriers).await.into_iter().flatten().collect()
}

/// The logs of `channel` that are on these `groups`, also by the splits that only this node's replicas know.
pub(crate) fn logs_on<'a>(
    mirrors: &'a Mirrors,
    channel: &'a Channel,
    groups: &'a BTreeSet<GroupId>,
) -> impl Iterator<Item = (LogId, GroupId)> {
    let current = channel.logs().map(|(log, group)| (log, mirrors.handle.readers().after_splits(group, log)));
    current.filter(|(_, group)| groups.contains(group))
}

pub(crate) fn of_node(mirrors: &Mirrors, wanted: Option<&str>, groups: &BTreeSet<GroupId>) -> NodeCopies {
    let catalogue = mirrors.catalogue();
    let mut copies = NodeCopies::default();
    for (name, mirror) in catalogue.mirrors().filter(|(name, _)| wanted.is_none_or(|wanted| wanted == *name))
    {
        let mut listed: BTreeMap<CopyState, usize> = BTreeMap::new();
        for (channel, link) in catalogue.mirrored(name) {
            for (log, _) in logs_on(mirrors, channel, groups) {
                let Some((copy, problem)) = of_log(mirrors, mirror, channel, link, log) else { continue };
                copies.logs.push(copy);
                let count = listed.entry(copy.state).or_default();
                if let Some(problem) = problem.filter(|_| *count < MIRROR_PROBLEMS_MAX) {
                    *count += 1;
                    copies.problems.push((log, problem));
                }
            }
        }
        if groups.contains(&GroupId::META) {
            copies.syncs.extend(mirrors.sync.report(name).map(|info| (name.to_owned(), info)));
            copies.watches.extend(mirrors.watch.report(mirror.id).map(|info| (name.to_owned(), info)));
        }
    }
    copies
}

/// `None` until the log is open here, and belongs to `link`.
fn of_log(
    mirrors: &Mirrors,
    mirror: &Mirror,
    channel: &Channel,
    link: &Link,
    log: LogId,
) -> Option<(CopyInfo, Option<MirrorProblem>)> {
    let readers = mirrors.handle.readers();
    // In this order, so that the log has all records that the time promises, and the marks have each doubt about them.
    let progress = mirrors.copier.progress(log).unwrap_or_default();
    let marks = readers
        .mirror_marks(log)
        .filter(|marks| marks.mode == LogMode::Mirrored && marks.revision >= link.since)?;
    let start = readers.log_start(log)?;
    let reader = readers.reader(log)?;

    // A stored time may come from a wrong clock.
    let complete_at = progress.complete_at.or(marks.complete_at);
    let (state, problem) = if let Some(Halt { code, message }) = &marks.halt {
        let code = Code::new(*code);
        let cause = code.rest_of(message);
        let message = format!("{}: {cause}", place(&channel.name, log.partition));
        (CopyState::Halted, Some(MirrorProblem { code: Some(code), message }))
    } else if marks.unproven.is_some() {
        (
            CopyState::Unproven,
            Some(MirrorError::Unproven { place: place(&channel.name, log.partition) }.into()),
        )
    } else if mirror.state == MirrorState::Paused {
        (CopyState::Paused, None)
    } else if let Some(error) = &progress.error {
        (CopyState::Retrying, Some(MirrorProblem::of(error)))
    } else if complete_at.is_none() {
        (CopyState::CatchingUp, None)
    } else if progress.source_end.is_none() {
        (CopyState::Unknown, None)
    } else {
        (CopyState::Following, None)
    };

    let stored = Some(marks.source_end).filter(|end| *end > Offset::ZERO || complete_at.is_some());
    let open_transactions =
        u32::try_from(reader.transactions(|known| known.open().len())).unwrap_or(u32::MAX);
    let stable = reader.stable_end();
    let end = reader.end();
    let source_end = progress.source_end.max(stored);
    Some((CopyInfo { log, state, start, end, stable, open_transactions, source_end, complete_at }, problem))
}

/// The halted logs of a mirror that this node leads, each with its raft group and the code of its halt.
fn halted(mirrors: &Mirrors, name: &str) -> Vec<(LogId, GroupId, u16)> {
    let catalogue = mirrors.catalogue();
    let groups = led_groups(mirrors);
    let mut found = Vec::new();
    for (channel, link) in catalogue.mirrored(name) {
        for (log, group) in logs_on(mirrors, channel, &groups) {
            let marks =
                mirrors.handle.readers().mirror_marks(log).filter(|marks| marks.revision >= link.since);
            found.extend(marks.and_then(|marks| marks.halt).map(|halt| (log, group, halt.code)));
        }
    }
    found
}

/// Tells the catalogue which channels have a halted log, so that it lets clients delete them.
pub(crate) async fn report_halts(mirrors: Arc<Mirrors>) {
    loop {
        mirrors.effects().sleep(HALTS_INTERVAL).await;
        let catalogue = mirrors.catalogue();
        for (name, mirror) in catalogue.mirrors().collect::<Vec<_>>() {
            let mut new: Vec<_> =
                halted(&mirrors, name).into_iter().map(|(log, ..)| log.generation).collect();
            new.dedup();
            new.retain(|generation| catalogue.link(*generation).is_some_and(|link| !link.halted));
            if !new.is_empty()
                && let Err(error) = mirrors.change(name, mirror, MirrorChange::NoteHalted(new)).await
            {
                tracing::debug!(mirror = name, %error, "halted channels are reported later");
            }
        }
    }
}

/// Ends those halts of this node's logs that the copier repeats if their cause is still there.
pub(crate) async fn retry(mirrors: &Mirrors, name: &str) -> Result<MirrorAnswer, ErrorReply> {
    let mut by_group: BTreeMap<GroupId, Vec<(LogId, CopyNote)>> = BTreeMap::new();
    for (log, group, code) in halted(mirrors, name) {
        let has_id = mirrors.catalogue().link(log.generation).is_some_and(|link| link.topic.0 != 0);
        if RETRIED.contains(&code) || has_id && RETRIED_WITH_ID.contains(&code) {
            by_group.entry(group).or_default().push((log, CopyNote::Resume));
        }
    }

    for (group, notes) in by_group {
        for notes in notes.chunks(LOGS_PER_ENTRY_MAX) {
            let command = Command::Mirrors(LogsCommand::Note { notes: notes.to_vec() });
            mirrors
                .handle
                .submit(group, command, mirrors.broker.limits().request)
                .await
                .map_err(BrokerError::from)?;
        }
    }
    Ok(MirrorAnswer::Changed { channels: Vec::new() })
}

/// Tells a restored log what it had known about its source.
pub(crate) async fn restore(mirrors: &Mirrors, copy: RestoredCopy) -> Result<MirrorAnswer, BrokerError> {
    let RestoredCopy { log, source_end, complete_at, is_unproven, halt } = copy;
    let handle = &mirrors.handle;
    let within = mirrors.broker.limits().request;
    let group = current_group(handle, &mirrors.catalogue(), log)?;
    if handle.leader(group) != Some(mirrors.broker.node()) {
        return Err(ProposeError::not_leader(group, handle.leader(group)).into());
    }
    if handle.readers().mode(log) != Some(LogMode::Mirrored) {
        return Err(BrokerError::NotReady { what: format!("the mirror of {log:#}") });
    }

    let mut notes = vec![(log, CopyNote::Progress { source_end, complete_at })];
    notes.extend(is_unproven.then_some((log, CopyNote::Unproven)));
    notes.extend(halt.map(|(code, message)| (log, CopyNote::Halt(Halt::new(code, &message)))));
    handle.submit(group, Command::Mirrors(LogsCommand::Note { notes }), within).await?;
    // A raft group skips the notes for a log that a split has taken away.
    log_barrier(handle, group, log, within).await?;
    Ok(MirrorAnswer::Changed { channels: Vec::new() })
}
