//! The last checks of `mirror failback`, before the clients return to the *source*, the cluster that they used
//! before they moved here.
//!
//! The command has made the channels read-only, and has copied their new records to the source. That does not
//! yet prove that the clients can return:
//!
//! | subject | the problem | the rule |
//! |---|---|---|
//! | consumer groups and share groups | A consumer commits here after its offsets were copied, and would repeat that work at the source. | No offset may change for [`QUIET`]. After that time, no reader of these channels may have members or workers. |
//! | permissions | A permission that was withdrawn here would work again at the source. | The source must allow nothing that this cluster has withdrawn or denied. If the mirror has not copied ACLs, the report only reminds the operator. |
//! | channels | The operator may believe that all channels have returned. | The report names the writable channels that stay here and may belong to the same applications. |
//!
//! Not here: the order of the steps (`tidelog_operations::mirror`).

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_messages::protocol::{MirrorCheck, typed};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::Mirror;
use tidelog_wire::ids::LogId;
use tidelog_wire::lengths::wide;

use super::groups::{Commits, GroupCommit, all_commits};
use crate::jobs::sides::{not_ready, retried};
use crate::jobs::{Findings, Job, JobError, Result};
use crate::source::{SourceError, printable};
use crate::sync::rules::is_tidelog;
use crate::verify::acls::Copies;

/// Twice the interval in which Kafka's consumers commit by default.
const QUIET: Duration = Duration::from_secs(10);
/// Most channels that a report names as staying.
const NAMES_MAX: usize = 20;

pub(crate) async fn check(job: Job<'_>) -> Result<Vec<MirrorCheck>> {
    let before = all_commits(job).await?;
    job.mirrors.effects().sleep(QUIET).await;
    let catalogue = job.mirrors.current_catalogue().await?;
    let after = all_commits(job).await?;

    let names = group_names(after.values().flatten());
    let mut groups = Findings { compared: wide(names.len()), ..Findings::default() };
    let active = [
        (consumer_groups_with_members(job, &catalogue).await?, "consumer group", "has members"),
        (share_groups_with_workers(job, &catalogue).await?, "share group", "has workers"),
        (
            moved_groups(&before, &after),
            "consumer group or share group",
            "has committed an offset in the last 10 s",
        ),
    ];
    for (names, kind, what) in active {
        let problems = names.iter().map(|name| JobError::GroupActive { kind, group: printable(name), what });
        groups.problems.extend(problems);
    }

    Ok(vec![
        channels(job, &catalogue)?.into_check("channels"),
        groups.into_check("groups"),
        permissions(job, &catalogue, &names).await?.into_check("permissions"),
    ])
}

fn returns(job: Job<'_>, catalogue: &Catalogue, channel: &Channel) -> bool {
    super::kind(catalogue, &job.run.name, channel, "").is_some()
}

fn log_returns(job: Job<'_>, catalogue: &Catalogue, log: LogId) -> bool {
    catalogue.channel_of(log.generation).is_some_and(|channel| returns(job, catalogue, channel))
}

fn group_names<'a>(commits: impl Iterator<Item = &'a GroupCommit>) -> BTreeSet<String> {
    commits.map(|commit| commit.group.clone()).collect()
}

/// The groups that have a commit in `after` which they did not have `before`.
fn moved_groups(before: &Commits, after: &Commits) -> BTreeSet<String> {
    let new_commits = after.iter().flat_map(|(log, commits)| {
        let earlier = before.get(log).map(Vec::as_slice).unwrap_or_default();
        commits.iter().filter(|commit| earlier.binary_search(commit).is_err())
    });
    group_names(new_commits)
}

/// Only those that read a returning channel.
async fn consumer_groups_with_members(job: Job<'_>, catalogue: &Catalogue) -> Result<BTreeSet<String>> {
    let broker = &job.mirrors.broker;
    let mut names = BTreeSet::new();
    for stored_by in Vec::from_iter(catalogue.data_groups()) {
        let mut listed = broker.ask(typed::consumer_groups(stored_by)).await?;
        listed.retain(|group| group.members > 0);
        for group in listed {
            let Some(info) = broker.ask(typed::consumer_group(&group.name)).await? else { continue };
            // During a rebalance, only the offsets show what the members read.
            let mut read =
                info.partitions.iter().filter(|one| one.member.is_some() || info.state != "Stable");
            if read.any(|partition| log_returns(job, catalogue, partition.log)) {
                names.insert(group.name);
            }
        }
    }
    Ok(names)
}

/// Native workers are no members, so a locked record counts too.
async fn share_groups_with_workers(job: Job<'_>, catalogue: &Catalogue) -> Result<BTreeSet<String>> {
    let mut names = Vec::from_iter(catalogue.share_groups().iter().map(|(name, _)| name.to_owned()));
    let mut active = BTreeSet::new();
    while let Some(name) = names.pop() {
        let Some(mut info) = job.mirrors.broker.ask(typed::share_group(&name)).await? else { continue };
        if info.unknown.iter().any(|log| log_returns(job, catalogue, *log)) {
            return Err(not_ready("a queue of a share group"));
        }
        info.queues.retain(|queue| log_returns(job, catalogue, queue.log));
        if info.queues.iter().any(|queue| queue.locked > 0 || !info.members.is_empty()) {
            active.insert(name);
        }
    }
    Ok(active)
}

/// Names the writable channels that stay, if they may belong to the applications that return.
fn channels(job: Job<'_>, catalogue: &Catalogue) -> Result<Findings> {
    let Mirror { spec, released, .. } = job.mirror()?;
    let oldest_copy = catalogue.linked(&job.run.name).map(|(copy, _)| copy.generation).min();
    let live = catalogue.channels_of_clients().filter(|channel| channel.is_live());
    let (returning, mut staying): (Vec<_>, Vec<_>) =
        live.partition(|channel| returns(job, catalogue, channel));
    staying.retain(|channel| {
        let is_own =
            catalogue.link(channel.generation).is_none() && catalogue.is_writable(channel.generation);
        let is_newer = oldest_copy.is_some_and(|oldest| channel.generation > oldest);
        is_own && (is_newer || spec.has_topic(&channel.name))
    });

    let shown = staying.iter().take(NAMES_MAX);
    let mut remarks =
        Vec::from_iter(shown.map(|channel| format!("`{}` stays here, and is writable", channel.name)));
    if staying.len() > NAMES_MAX {
        remarks.push(format!("so do {} more: see `tidelog channel list`", staying.len() - NAMES_MAX));
    }

    let deleted = released.iter().filter(|name| !catalogue.channel(name).is_some_and(Channel::is_live));
    remarks.extend(
        deleted.map(|name| format!("`{name}` was deleted here, and the source may still have its topic")),
    );
    if returning.iter().any(|channel| channel.name.ends_with("-changelog")) {
        remarks.push(
            "changelogs have other offsets there: delete the state directories of Kafka Streams".to_owned(),
        );
    }
    Ok(Findings { compared: wide(returning.len()), problems: Vec::new(), remarks })
}

async fn permissions(job: Job<'_>, catalogue: &Catalogue, groups: &BTreeSet<String>) -> Result<Findings> {
    let not_compared = |why: &str| Findings {
        remarks: vec![format!("{why}: withdraw at the source what you have withdrawn here")],
        ..Findings::default()
    };
    let mirror = job.mirror()?;
    if !mirror.spec.acls {
        return Ok(not_compared("the mirror has not copied ACLs"));
    }

    let source = &job.run.source;
    let acls = match retried!(source, source.client.acls()) {
        Ok(Some(acls)) => acls,
        Ok(None) => return Ok(not_compared("the source checks no permissions")),
        Err(SourceError::Unsupported { .. }) => return Ok(not_compared("the source does not tell its ACLs")),
        Err(error) => return Ok(Findings { problems: vec![error.into()], ..Findings::default() }),
    };

    let returning = catalogue.channels().filter(|channel| returns(job, catalogue, channel));
    let channels = returning.map(|channel| channel.name.clone()).collect();
    let copies = Copies { channels: &channels, groups };
    let is_tidelog = is_tidelog(&mirror.cluster_id);

    let compared = wide(acls.iter().map(|resource| resource.acls.len()).sum());
    let mut found = Findings { compared, ..Findings::default() };
    copies.revived(catalogue.acls(), &mirror.rules, &acls, is_tidelog, &mut found);
    let only_here = copies.surplus(catalogue.acls(), &mirror.rules, &acls, is_tidelog);
    found.remarks.extend(only_here.iter().map(ToString::to_string));
    Ok(found)
}
