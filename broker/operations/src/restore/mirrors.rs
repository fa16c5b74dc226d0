//! Restores mirrors in the paused state, so that they can later continue their channels instead of copying
//! them again.
//!
//! A *mirror* keeps read-only copies of the topics of another cluster, its *source*. That source may be lost
//! too, so no step contacts it.
//!
//! 1. A mirrored channel is created read-only, so that no producer takes an offset of the source. Its
//!    transactions stay open, because only the source knows their outcomes.
//! 2. After the channel's records and readers are restored, the restore links the channel to its mirror again.
//! 3. Each log gets back the last known log end in the source, and the time at which it last had all records of
//!    the source. A *halted* log, which the mirror could not continue, stays halted for the same reason. An
//!    *unproven* log, which may have missed a tombstone of the source, stays unproven. A log also becomes
//!    unproven if the restore has lost some of its records, or if no checkpoint has the log.
//! 4. Offsets of consumer groups that the mirror had copied are marked as copied again, so that the mirror may
//!    overwrite them with newer offsets of the source.
//!
//! A mirrored channel that is restored under another name becomes an ordinary channel.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{
    ConsumerRequest, MirrorRequest, MirrorState, OFFSETS_PER_REQUEST_MAX, Request, RequestError,
    RestoredCopy, typed,
};
use tidelog_state::archived::ArchivedState;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{Link, LogMode, Mirror, MirrorMarks};
use tidelog_wire::ids::{Generation, LogId};

use super::report::{RestoreReport, RestoredLog};
use crate::client::AdminClient;
use crate::copy::Scope;
use crate::error::Result;

/// The link of a channel to its mirror. `None` unless the channel is mirrored again when it is restored as
/// `name`.
pub(super) fn link<'a>(state: &'a ArchivedState, generation: Generation, name: &str) -> Option<&'a Link> {
    let catalogue = state.catalogue.as_ref()?;
    let channel = catalogue.channel_of(generation).filter(|channel| channel.name == name)?;
    // The catalogue may be newer than a log, which then lacks the last copies, or the gap of its failover.
    let is_mirrored = |(log, _)| marks(state, log).is_some_and(|marks| marks.mode == LogMode::Mirrored);
    catalogue.link(generation).filter(|link| link.promotion.is_none() || channel.logs().any(is_mirrored))
}

fn marks(state: &ArchivedState, log: LogId) -> Option<&MirrorMarks> {
    state.positions.iter().find_map(|group| group.marks.get(&log)).map(|marks| &marks.mirror)
}

/// Steps 2 to 4, for the channels that are `proven` copies of those in the archive.
pub(super) async fn restore(
    client: &AdminClient,
    state: &ArchivedState,
    scope: Scope,
    proven: &BTreeSet<String>,
    restored: &mut RestoreReport,
) -> Result<()> {
    let is_new_cluster = scope.is_all && !scope.is_own;
    let mirrors: Vec<_> = state.catalogue.as_ref().map(Catalogue::mirrors).into_iter().flatten().collect();
    for (name, mirror) in mirrors {
        let mut logs = Vec::new();
        let mut links = BTreeMap::new();
        for log in &restored.partitions {
            let link = *links
                .entry(log.from.generation)
                .or_insert_with(|| link(state, log.from.generation, &log.channel));
            let is_copy = proven.contains(&log.channel) && !(scope.is_own && log.from == log.log);
            logs.extend(link.filter(|link| is_copy && link.mirror == name).map(|link| (log, link)));
        }

        if logs.is_empty() && !is_new_cluster {
            continue;
        }
        if logs.is_empty() && mirror.state == MirrorState::Promoted {
            restored
                .left_out
                .push(format!("the promoted mirror `{name}`: nothing watches its source any more"));
            continue;
        }

        match restore_one(client, state, request(name, mirror, &logs, is_new_cluster), &logs).await {
            Ok(()) => restored.paused_mirrors.push(name.to_owned()),
            Err(error) if error.refusal().is_some() => {
                restored.missing.push(format!("mirror `{name}`: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn request(name: &str, mirror: &Mirror, logs: &[(&RestoredLog, &Link)], has_rules: bool) -> MirrorRequest {
    let Mirror { spec, cluster_id, mut released, rules, .. } = mirror.clone();
    let mut channels = BTreeMap::new();
    for (log, link) in logs {
        released.remove(&log.channel);
        channels.insert(log.log.generation, link.topic);
    }

    let rules = rules.iter().filter(|_| has_rules).map(|(key, operations)| key.with(operations.clone()));
    let channels = channels.into_iter().collect();
    let released = released.into_iter().collect();
    MirrorRequest::Restore {
        name: name.to_owned(),
        spec,
        cluster_id,
        channels,
        released,
        rules: rules.collect(),
    }
}

async fn restore_one(
    client: &AdminClient,
    state: &ArchivedState,
    request: MirrorRequest,
    logs: &[(&RestoredLog, &Link)],
) -> Result<(), RequestError> {
    client.call(typed::change_mirror(request)).await?;
    let mut copies = BTreeMap::new();
    for (log, _) in logs {
        let known = marks(state, log.from);
        let is_unproven = known.is_none_or(|known| known.unproven.is_some()) || !log.lost.is_empty();
        let MirrorMarks { source_end, complete_at, halt, .. } = known.cloned().unwrap_or_default();
        let halt = halt.map(|halt| (halt.code, halt.message));
        let copy = RestoredCopy { log: log.log, source_end, complete_at, is_unproven, halt };
        client
            .call_leader(&log.channel, log.log, typed::change_mirror(MirrorRequest::RestoreCopy(copy)))
            .await?;
        copies.insert(log.from, log.log);
    }

    for positions in &state.positions {
        for (name, group) in positions.consumers.groups() {
            let copied = group.offsets.iter().filter(|(_, offset)| offset.is_copied());
            let copied: Vec<LogId> = copied.filter_map(|(log, _)| copies.get(log).copied()).collect();
            for logs in copied.chunks(OFFSETS_PER_REQUEST_MAX) {
                let request = ConsumerRequest::YieldCommits { name: name.to_owned(), logs: logs.to_vec() };
                client.change(Request::Consumers(request)).await?;
            }
        }
    }
    Ok(())
}
