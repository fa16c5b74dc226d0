//! Compares the offsets of consumer groups and share groups, and the settings of share groups, for
//! `mirror verify`.
//!
//! An active consumer group commits faster than the mirror copies offsets, so the two sides may never be equal.
//! A copied offset is therefore right once it lies between two offsets that the source has had since the
//! comparison began. If the source's offset does not move, offset and metadata must be equal.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::queues::DEAD_LETTERS;
use tidelog_wire::ids::LogId;

use crate::jobs::positions::{Position, own_consumer_groups, own_positions, positions};
use crate::jobs::{Findings, Job, JobError, Result};
use crate::source::{Bound, Client, SourceError, TopicPartition, printable};
use crate::sync::groups::kind_name;

/// What the earlier readings of the source have found, by group and log.
#[derive(Default)]
pub(super) struct PositionHistory {
    /// Set after the first complete look. Later commits in other partitions are none of this comparison's business.
    is_complete: bool,
    first: BTreeMap<(String, LogId), Position>,
    settled: BTreeSet<(String, LogId)>,
}

fn mirrored_logs(job: Job<'_>) -> BTreeMap<TopicPartition, LogId> {
    let mut logs = BTreeMap::new();
    for (channel, _) in job.mirrors.catalogue().mirrored(&job.run.name) {
        logs.extend(
            channel.logs().map(|(log, _)| ((channel.name.clone(), log.partition.get().cast_signed()), log)),
        );
    }
    logs
}

pub(super) async fn compare(job: Job<'_>, seen: &mut PositionHistory, found: &mut Findings) -> Result<()> {
    let client = &job.run.source.client;
    let spec = job.mirror()?.spec;
    let logs = mirrored_logs(job);
    let metadata = client.metadata(None).await?;
    let partitions = Vec::from_iter(logs.keys().cloned());
    let mut groups = client.groups(&metadata).await?;
    groups.retain(|group, _| spec.has_group(group));

    let mut groups = BTreeMap::from_iter(
        groups
            .into_iter()
            .map(|(group, (address, listed))| (group, (Some(address), listed.protocol_type == "share"))),
    );

    for group in own_consumer_groups(job).await? {
        if spec.has_group(&group) {
            groups.entry(group).or_default();
        }
    }

    let mut pairs = Vec::new();
    for (group, (coordinator, is_share)) in groups {
        let own = own_positions(job, &group, is_share).await?;
        let coordinator = match coordinator {
            Some(address) => address,
            // The list also lacks a group while its coordinator is down.
            None if copied(job, &own).is_empty() => continue,
            None => client.coordinator(&group).await?,
        };

        // One that also works on other channels keeps its settings.
        if is_share && !own.is_empty() && copied(job, &own).len() == own.len() {
            Box::pin(settings(job, &group, found)).await?;
        }

        match positions(client, &coordinator, &group, is_share).await {
            Err(error @ SourceError::Unsupported { .. }) => found.remarks.push(format!(
                "{} `{}` is neither copied nor compared: {error}",
                kind_name(is_share),
                printable(&group)
            )),
            theirs => pairs.push((group, is_share, own, theirs?)),
        }
    }

    let starts = client.offsets(&metadata, &partitions, Bound::Start).await;
    let ends = client.offsets(&metadata, &partitions, Bound::End).await;
    for (group, is_share, own, theirs) in pairs {
        let known = BTreeSet::from_iter(theirs.iter().filter_map(|(key, _)| logs.get(key).copied()));
        only_here(job, &group, is_share, &(&copied(job, &own) - &known), found);
        for (key, (offset, text)) in theirs {
            let (Some(log), Some(start), Some(end)) = (logs.get(&key), starts.get(&key), ends.get(&key))
            else {
                continue;
            };

            // The copy of an offset is never beyond the log. A queue cannot be before it either.
            let lowest = if is_share { start.clone()?.cast_signed() } else { i64::MIN };
            let within = |at: i64, end: u64| at.max(lowest).min(end.cast_signed());
            let place = format!(
                "{} `{}` in partition {} of `{}`",
                kind_name(is_share),
                printable(&group),
                key.1,
                key.0
            );
            match own.get(log) {
                Some((_, false)) => found
                    .remarks
                    .push(format!("{place} is not compared, because a client has committed here")),
                own => {
                    let own = own.map(|((at, text), _)| (lowest.max(*at), text.clone()));
                    found.compared += 1;
                    found.problems.extend(seen.judge(
                        (group.clone(), *log),
                        &(within(offset, end.clone()?), text),
                        own,
                        &place,
                    ));
                }
            }
        }
    }

    seen.is_complete = true;
    Ok(())
}

/// The logs in which this mirror has given a group its position.
fn copied(job: Job<'_>, own: &BTreeMap<LogId, (Position, bool)>) -> BTreeSet<LogId> {
    let catalogue = job.mirrors.catalogue();
    let logs = own.iter().filter(|(_, ((at, _), is_copied))| *is_copied && *at >= 0).map(|(log, _)| *log);
    logs.filter(|log| catalogue.mirrored_by(log.generation) == Some(&job.run.name)).collect()
}

/// The source has no position of the group in these `logs`. A share group has a queue for each partition here.
fn only_here(job: Job<'_>, group: &str, is_share: bool, logs: &BTreeSet<LogId>, found: &mut Findings) {
    for log in logs {
        let group = printable(group);
        let log = job.mirrors.handle.describe_log(*log);
        let what =
            format!("{} `{group}` has an offset in {log}, and none at the source", kind_name(is_share));
        if is_share {
            found.remarks.push(what);
        } else {
            found.problems.push(JobError::OtherState { what });
        }
    }
}

async fn settings(job: Job<'_>, group: &str, found: &mut Findings) -> Result<()> {
    let theirs = match job.run.source.client.settings(Client::GROUP, &[group.to_owned()]).await {
        Err(SourceError::Unsupported { .. }) => return Ok(()),
        all => all?.remove(group).transpose()?.unwrap_or_default(),
    };
    let value_of = |name: &str| theirs.iter().find(|one| one.name == name)?.value.clone();
    let queues = job.mirrors.broker.queues();
    let spec = job.mirror()?.spec;
    let has_target =
        value_of(DEAD_LETTERS).is_some_and(|target| !target.is_empty() && spec.has_topic(&target));

    for own in queues.settings(group)? {
        let Some(value) = value_of(&own.name).filter(|value| own.is_enforced && *value != own.value) else {
            continue;
        };
        let what = printable(&format!(
            "`{}` of share group `{group}` is `{value}` at the source, and `{}` here",
            own.name, own.value
        ));
        let is_wanted = has_target || !own.name.starts_with("errors.deadletterqueue.");

        match queues.check_settings(group, &[(own.name, Some(value))].into()).await.map_err(JobError::from) {
            Ok(()) if is_wanted => found.problems.push(JobError::OtherState { what }),
            Err(error) if error.needs_another_node() => return Err(error),
            Ok(()) | Err(_) => found.remarks.push(format!("{what}: `tidelog mirror plan` says why")),
        }
    }
    Ok(())
}

impl PositionHistory {
    fn judge(
        &mut self,
        key: (String, LogId),
        now: &Position,
        own: Option<Position>,
        place: &str,
    ) -> Option<JobError> {
        if !self.is_complete {
            self.first.entry(key.clone()).or_insert_with(|| now.clone());
        }

        let first = self.first.get(&key).filter(|_| !self.settled.contains(&key))?;
        let Some(own) = own else {
            return Some(JobError::Behind {
                what: format!("{place} is at {} at the source, and has no offset here", now.0),
            });
        };
        if own == *now || first != now && (first.0.min(now.0)..=first.0.max(now.0)).contains(&own.0) {
            self.settled.insert(key);
            return None;
        }

        let metadata = if own.0 == now.0 { ", with other metadata" } else { "" };
        let what = format!("{place} is at {} at the source, and at {} here{metadata}", now.0, own.0);
        Some(if own.0 < now.0 { JobError::Behind { what } } else { JobError::OtherState { what } })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    #[test]
    fn a_copy_may_lag_behind_a_moving_group_but_must_equal_a_resting_one() {
        let judged = |first: i64, now: i64, own: i64, metadata: &str| {
            let key = ("g".to_owned(), LogId { generation: Generation(1), partition: Partition(0) });
            let mut seen = PositionHistory::default();
            assert!(seen.judge(key.clone(), &(first, String::new()), None, "").is_some());
            seen.judge(key, &(now, String::new()), Some((own, metadata.to_owned())), "")
        };

        assert_eq!((judged(5, 5, 5, ""), judged(5, 9, 7, "")), (None, None));
        assert!(matches!(judged(5, 9, 4, ""), Some(JobError::Behind { .. })));
        assert!(matches!(judged(5, 9, 10, ""), Some(JobError::OtherState { .. })));
        assert!(matches!(judged(5, 5, 5, "other"), Some(JobError::OtherState { .. })));
    }
}
