//! Answers an operator's requests to create, pause, resume, recopy and delete a mirror. *Recopy* deletes
//! channels of the mirror, so that the mirror copies their topics again. This module also creates a mirror
//! again after a restore.
//!
//! A crash in the middle of a request must not leave half a change. So each request first checks the current
//! *catalogue* (the replicated metadata of the cluster), and perhaps the source. Then one raft entry changes
//! the mirror and its channels together, in the caller's name. The background tasks of the nodes carry the
//! change out.
//!
//! Three requests need further entries. A restore afterwards adds the names of the channels that the mirror has
//! released, and the ACLs that it has copied. A resume first lets stopped logs retry. A creation that takes
//! over existing channels also hands their commits and ACLs over to the mirror.

use std::sync::Arc;

use futures_util::future::join_all;
use tidelog_broker::{Context, epoch_base_at};
use tidelog_messages::kafka::{ErrorCode, MetadataResponseTopic};
use tidelog_messages::protocol::{
    CopyState, ErrorReply, EventKind, MIRROR_PATTERNS_MAX, MIRROR_PROBLEMS_MAX, MirrorAnswer, MirrorCreation,
    MirrorPlan, MirrorProblem, MirrorRequest, MirrorSpec, MirrorState, Request, matches_pattern,
};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{AdoptedChannel, LogMode, MirrorChange, MirrorRefusal, epoch_base_above};
use tidelog_wire::ids::{ChannelUuid, Generation, LeaderEpoch};

use crate::error::{MirrorError, place};
use crate::service::named;
use crate::source::{check_name, printable};
use crate::tail::receipts::{self, Receipt};
use crate::{Mirrors, adoption, copies, refused};

pub(crate) type MirrorResult = Result<MirrorAnswer, ErrorReply>;

pub(crate) async fn plan(mirrors: &Mirrors, name: &str, spec: &MirrorSpec, adopt: bool) -> MirrorResult {
    let mut plan = checked_plan(mirrors, name, spec, adopt).await?;
    if adopt && !plan.is_blocked() {
        let found = adoption::find(mirrors, &mirrors.client(name, Some(&plan.cluster_id)), spec).await?;
        crate::plan::note_adoption(&mut plan, &mirrors.catalogue(), name, Some(&found.names));
        plan.warnings.extend(found.refused);
    }
    Ok(MirrorAnswer::Plan(Box::new(plan)))
}

async fn checked_plan(
    mirrors: &Mirrors,
    name: &str,
    spec: &MirrorSpec,
    adopt: bool,
) -> Result<MirrorPlan, ErrorReply> {
    check_name(name)?;
    let catalogue = mirrors.current_catalogue().await?;
    catalogue.check_new_mirror(name, spec).map_err(refused)?;
    let plan = Box::pin(crate::plan::plan(mirrors, name, spec, adopt)).await?;
    check_other_cluster(mirrors, name, &plan.cluster_id)?;
    if !plan.is_blocked() && catalogue.mirror(name).is_some_and(|known| known.cluster_id != plan.cluster_id) {
        return Err(refused(MirrorRefusal::Exists { name: name.to_owned() }));
    }
    Ok(plan)
}

fn check_other_cluster(mirrors: &Mirrors, name: &str, cluster_id: &str) -> Result<(), MirrorError> {
    let is_own = mirrors.handle.identity().cluster.to_string() == cluster_id;
    if is_own { Err(MirrorError::OwnCluster { name: name.to_owned() }) } else { Ok(()) }
}

pub(crate) async fn create(
    mirrors: &Mirrors,
    caller: &Context,
    name: &str,
    spec: MirrorSpec,
    adopt: bool,
) -> MirrorResult {
    let mut plan = checked_plan(mirrors, name, &spec, adopt).await?;
    let copies_rules = spec.acls;
    let created = !plan.is_blocked();
    let mut found = adoption::AdoptionCandidates::default();
    if created && adopt {
        let client = mirrors.client(name, Some(&plan.cluster_id));
        found = adoption::find(mirrors, &client, &spec).await?;
        crate::plan::note_adoption(&mut plan, &mirrors.catalogue(), name, Some(&found.names));
        Box::pin(crate::sync::yield_commits(mirrors, &client, &spec, &found.names)).await.map_err(refused)?;
    }

    // Only the way back adopts channels. Any other mirror leaves the operator's rules alone.
    let adopts_rules = copies_rules && !found.channels.is_empty();
    if created {
        let spec = Box::new(spec);
        let cluster_id = plan.cluster_id.clone();
        change(
            mirrors,
            caller,
            name,
            0,
            MirrorChange::Create { spec, cluster_id, paused: false, adopted: found.channels },
        )
        .await?;
    }

    if adopts_rules {
        Box::pin(crate::sync::rules::adopt(mirrors, caller, name)).await?;
    }

    let adopted = found.names.into_iter().collect();
    let not_adopted = found.refused;
    Ok(MirrorAnswer::Created(Box::new(MirrorCreation { created, plan, adopted, not_adopted })))
}

/// Asks no source, because that may be lost too. The copier compares the last batches once the mirror is resumed.
pub(crate) async fn restore(
    mirrors: &Mirrors,
    caller: &Context,
    name: &str,
    spec: MirrorSpec,
    cluster_id: String,
    channels: &[(Generation, ChannelUuid)],
    memory: MirrorChange,
) -> MirrorResult {
    check_name(name)?;
    let catalogue = mirrors.current_catalogue().await?;
    let mut adopted = Vec::new();
    for &(generation, topic) in channels {
        if catalogue.mode_of(generation) == LogMode::Writable {
            let channel = catalogue.name_of(generation).unwrap_or_default().to_owned();
            return Err(MirrorError::StillWritten { channel }.into());
        }
        adopted.push(AdoptedChannel {
            generation,
            revision: catalogue.mode_revision(generation),
            topic,
            epoch_base: 0,
        });
    }

    let create = MirrorChange::Create { spec: Box::new(spec), cluster_id, paused: true, adopted };
    let id = named(&*change(mirrors, caller, name, 0, create).await?, name)?.id;
    Ok(following(&*change(mirrors, caller, name, id, memory).await?, name))
}

pub(crate) async fn pause(mirrors: &Mirrors, caller: &Context, name: &str, paused: bool) -> MirrorResult {
    let catalogue = mirrors.current_catalogue().await?;
    let id = named(&catalogue, name)?.id;
    // The halts end first, or their leaders would report them to the catalogue again.
    let retried = if paused { Ok(()) } else { retry_everywhere(mirrors, name).await };
    change(mirrors, caller, name, id, MirrorChange::Pause { paused }).await?;
    retried?;
    if !paused && catalogue.mirrored(name).any(|(_, link)| link.halted) {
        let text = format!("asked mirror `{name}` to retry its halted copies");
        caller.record_event(EventKind::Channel, text).await.map_err(|error| error.reply())?;
    }
    Ok(following(&catalogue, name))
}

async fn retry_everywhere(mirrors: &Mirrors, name: &str) -> Result<(), MirrorError> {
    let mut calls = Vec::new();
    for node in mirrors.broker.connected() {
        let request = Request::Mirror(Box::new(MirrorRequest::Retry { name: name.to_owned() }));
        calls.push(async move {
            let answer = mirrors.broker.call_node(node, request).await;
            answer.map(drop).map_err(|error| MirrorError::NotRetried {
                name: name.to_owned(),
                node,
                cause: error.message,
            })
        });
    }
    join_all(calls).await.into_iter().collect()
}

/// Deletes a channel only if the source shows its topic now. Otherwise the channel may be the last copy, and stays.
pub(crate) async fn recopy(
    mirrors: &Mirrors,
    caller: &Context,
    name: &str,
    topics: &[String],
    accept_loss: bool,
) -> MirrorResult {
    let catalogue = mirrors.current_catalogue().await?;
    let mirror = named(&catalogue, name)?;
    match mirror.state {
        MirrorState::Following => {}
        MirrorState::Paused => return Err(MirrorError::Paused { name: name.to_owned() }.into()),
        MirrorState::Promoted => return Err(refused(MirrorRefusal::Promoted { name: name.to_owned() })),
    }

    let mut channels = if topics.is_empty() {
        broken(mirrors, &catalogue, name).await?
    } else {
        let replaceable = catalogue
            .channels()
            .filter(|one| !catalogue.is_writable(one.generation) && mirror.follows(&one.name));
        replaceable.filter(|channel| is_selected(topics, &channel.name)).collect()
    };

    channels.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let names = |channels: &[&Channel]| Vec::from_iter(channels.iter().map(|channel| channel.name.clone()));
    check_patterns(name, topics, &Vec::from_iter(channels.iter().map(|channel| channel.name.as_str())))?;
    if channels.is_empty() {
        return Ok(MirrorAnswer::Recopied { channels: Vec::new(), kept: Vec::new() });
    }

    let source = mirrors.client(name, None).metadata(Some(&names(&channels))).await?;
    check_other_cluster(mirrors, name, &source.cluster_id)?;
    let is_shown = |channel: &&Channel| {
        source.topics.get(&channel.name).is_some_and(|topic| topic.error_code == ErrorCode::NONE)
    };
    let (shown, missing): (Vec<_>, Vec<_>) = channels.into_iter().partition(is_shown);
    let mut kept = names(&missing).into_iter().map(|channel| MirrorError::NotAtSource { channel });

    // Another cluster that lacks a topic may be a wrong address, and must replace nothing.
    if (shown.is_empty() || source.cluster_id != mirror.cluster_id)
        && let Some(error) = kept.next()
    {
        return Err(error.into());
    }
    if !accept_loss {
        check_saved(mirrors, name, &shown, &source.cluster_id).await?;
    }

    let generations = shown.iter().map(|channel| channel.generation).collect();
    let recopy = MirrorChange::Recopy { generations, cluster_id: source.cluster_id };
    change(mirrors, caller, name, mirror.id, recopy).await?;
    let kept = kept.take(MIRROR_PROBLEMS_MAX).map(MirrorProblem::from).collect();
    Ok(MirrorAnswer::Recopied { channels: names(&shown), kept })
}

/// Refuses channels with records that clients may have written here, unless `copy-tail` has saved those that `source` lacks.
async fn check_saved(
    mirrors: &Mirrors,
    name: &str,
    channels: &[&Channel],
    source: &str,
) -> Result<(), MirrorError> {
    let logs: Vec<_> = channels.iter().flat_map(|channel| channel.logs()).map(|(log, _)| log).collect();
    let tails = receipts::of_cluster(mirrors, &logs).await;
    for channel in channels {
        for (log, _) in channel.logs() {
            let place = place(&channel.name, log.partition);
            let Some(tail) = tails.get(&log) else { return Err(MirrorError::NotReported { place }) };
            if tail.has_own_records && !Receipt::Saved.holds(tail, channel, source) {
                return Err(MirrorError::NotSaved { name: name.to_owned(), place });
            }
        }
    }
    Ok(())
}

/// The channels with a halted or unproven log.
async fn broken<'a>(
    mirrors: &Mirrors,
    catalogue: &'a Catalogue,
    name: &'a str,
) -> Result<Vec<&'a Channel>, MirrorError> {
    let copies = copies::of_cluster(mirrors, Some(name), true).await;
    let mut found = Vec::new();
    for (channel, _) in catalogue.mirrored(name) {
        if channel
            .logs()
            .any(|(log, _)| copies.logs.get(&log).is_some_and(|copy| copy.state >= CopyState::Unproven))
        {
            found.push(channel);
        } else if let Some((log, _)) = channel.logs().find(|(log, _)| !copies.logs.contains_key(log)) {
            return Err(MirrorError::NotReported { place: place(&channel.name, log.partition) });
        }
    }
    Ok(found)
}

/// A missing mirror is no error, so that the request can be repeated.
pub(crate) async fn delete(mirrors: &Mirrors, caller: &Context, name: &str) -> MirrorResult {
    let catalogue = mirrors.current_catalogue().await?;
    if let Some(mirror) = catalogue.mirror(name) {
        change(mirrors, caller, name, mirror.id, MirrorChange::Delete).await?;
    }
    Ok(following(&catalogue, name))
}

/// Makes a change in the caller's name. The returned catalogue has it, unless this node has just lost the meta group.
pub(crate) async fn change(
    mirrors: &Mirrors,
    caller: &Context,
    name: &str,
    id: u64,
    change: MirrorChange,
) -> Result<Arc<Catalogue>, ErrorReply> {
    Box::pin(caller.change_mirror(name, id, change)).await?;
    mirrors.broker.catch_up_catalogue().await;
    Ok(mirrors.catalogue())
}

fn following(catalogue: &Catalogue, name: &str) -> MirrorAnswer {
    let mut channels: Vec<String> =
        catalogue.mirrored(name).map(|(channel, _)| channel.name.clone()).collect();
    channels.sort_unstable();
    MirrorAnswer::Changed { channels }
}

/// Whether a request with the patterns `topics` is about this channel.
pub(crate) fn is_selected(topics: &[String], channel: &str) -> bool {
    topics.is_empty()
        || topics.iter().take(MIRROR_PATTERNS_MAX).any(|pattern| matches_pattern(pattern, channel))
}

/// Refuses a pattern that matches none of `channels`, so that a misspelled name is no success.
pub(crate) fn check_patterns(name: &str, topics: &[String], channels: &[&str]) -> Result<(), ErrorReply> {
    if topics.len() > MIRROR_PATTERNS_MAX {
        return Err(refused(MirrorRefusal::Invalid));
    }
    match topics.iter().find(|pattern| !channels.iter().any(|channel| matches_pattern(pattern, channel))) {
        Some(pattern) => {
            Err(MirrorError::NoMatch { name: name.to_owned(), pattern: printable(pattern) }.into())
        }
        None => Ok(()),
    }
}

/// An epoch base above all epochs that clients can know of `channel` and its `topic` at the source.
pub(crate) fn next_epoch_base(
    mirrors: &Mirrors,
    channel: &Channel,
    topic: Option<&MetadataResponseTopic>,
) -> i32 {
    let epochs =
        topic.into_iter().flat_map(|topic| &topic.partitions).map(|partition| partition.leader_epoch);
    let above = epoch_base_above(LeaderEpoch(epochs.fold(channel.epoch_base, i32::max)));
    above.unwrap_or(channel.epoch_base).max(epoch_base_at(mirrors.broker.time()))
}
