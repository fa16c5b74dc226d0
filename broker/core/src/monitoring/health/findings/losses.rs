//! An operator must learn of damaged or lost records, even after the damage is cleaned up. So these rules of
//! the health check report a loss as two separate problems, called *findings*. Records are lost if the disks of
//! all replicas are gone, or if the same offsets are damaged on all replicas.
//!
//! The first finding describes the current state: reads fail. It ends when an operator has deleted the channel
//! or the damaged range. The second finding is the loss itself. The replicated metadata of the cluster stores
//! the loss, and the finding stays until an operator acknowledges it.
//!
//! The rules also report damage that another replica can repair, a disk that refuses reads, and lost offsets of
//! consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{
    AffectedPartitions, DamagedLog, DamagedRange, Finding, FindingKind, GroupHealth, GroupState, Level,
    NodeReport,
};
use tidelog_state::cluster::events::{Note, Topic};
use tidelog_wire::ids::{GroupId, LogId, NodeId};

use super::draft::{LISTED_MAX, counted, finding, last_argument, named, person, run, wait};
use crate::monitoring::health::survey::Survey;

/// A node that has just started may still write a damaged end again from its raft log.
const SETTLED_MS: u64 = 10_000;
const LOST: &str = "Acknowledged records are gone from all nodes, or may be. Only a backup, the archive, an old data \
                    directory or their producer can bring them back.";

/// A loss that the catalogue does not have yet.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::monitoring::health) struct NewLoss {
    /// The same for the same loss, whichever node finds it.
    pub(in crate::monitoring::health) key: String,
    pub(in crate::monitoring::health) text: String,
    pub(in crate::monitoring::health) logs: Vec<LogId>,
}

/// The damaged ranges of one log, by node.
type Damage<'a> = BTreeMap<NodeId, &'a [DamagedRange]>;

pub(super) fn find(survey: &Survey<'_>) -> (Vec<Finding>, Vec<NewLoss>) {
    let mut found = Vec::new();
    let mut losses = Vec::new();
    let mut repairable = BTreeMap::new();
    for group in survey.groups.iter().filter(|group| group.state == GroupState::Lost) {
        let (state, loss) = lost_group(survey, group);
        found.push(state);
        losses.push(loss);
    }

    for (log, damage) in damaged(survey) {
        match damaged_everywhere(survey, log, &damage).filter(|ranges| !ranges.is_empty()) {
            Some(ranges) => {
                let (mut state, loss) = lost_ranges(survey, log, &ranges, &damage);
                let is_final = damage.keys().all(|node| is_settled(survey, *node));
                if !is_final {
                    state.next = wait(
                        "the nodes have run for 10 s, because a start may still write these records again",
                    );
                }

                // The steps for the others follow when these are done. Each loss is recorded at once.
                if found.len() < LISTED_MAX {
                    found.push(state);
                }
                losses.extend(is_final.then_some(loss));
            }
            None => drop(repairable.insert(log, damage)),
        }
    }

    losses.extend(survey.catalogue.data_groups().filter_map(|group| lost_offsets(survey, group)));
    found.extend(repairs(survey, &repairable));
    found.extend(survey.reports.values().filter_map(|report| refused_reads(survey, report)));
    losses.retain(|new| !survey.catalogue.knows_loss(&new.key));
    found.extend(losses.iter().map(|loss| unrecorded(&loss.text, survey.affected(&loss.logs))));
    found.extend(survey.recoveries.iter().filter_map(|note| unrecorded_recovery(survey, note)));
    found.extend(survey.catalogue.losses().filter(|loss| !loss.acknowledged).map(|loss| {
        let effect = "Removes this loss from the verdict, and brings no record back. Tell the owners of the data first.";
        let next = run(format!("tidelog health --acknowledge {}", loss.number), effect);
        Finding {
            since: Some(loss.time),
            affected: loss.affected.clone(),
            evidence: vec![format!("the catalogue has recorded this as loss {}", loss.number)],
            loss: Some(loss.number),
            ..finding(FindingKind::RecordsLost, Level::DataLost, loss.text.clone(), LOST, next)
        }
    }));
    (found, losses)
}

/// A loss that nobody can acknowledge yet, because the catalogue lacks it.
fn unrecorded(text: &str, affected: AffectedPartitions) -> Finding {
    let next = wait("the meta group has recorded the loss. Then you can acknowledge it");
    Finding { affected, ..finding(FindingKind::RecordsLost, Level::DataLost, text.to_owned(), LOST, next) }
}

/// A recovered node serves as soon as it leads, which can be seconds before the meta group records its loss.
fn unrecorded_recovery(survey: &Survey<'_>, note: &Note) -> Option<Finding> {
    let Topic::Loss { key, affected } = &note.topic else { return None };
    (!survey.catalogue.knows_loss(key)).then(|| unrecorded(&note.text, affected.clone()))
}

/// The fewest nodes that serve an intact copy of a damaged log. `None` without damage.
pub(super) fn fewest_intact_copies(survey: &Survey<'_>) -> Option<usize> {
    let intact = |(log, damage): (LogId, Damage<'_>)| {
        let group = survey.group(survey.group_of(log)?)?;
        Some(group.in_sync.iter().filter(|node| !damage.contains_key(node)).count())
    };
    damaged(survey).into_iter().filter_map(intact).min()
}

fn has_archive(survey: &Survey<'_>) -> bool {
    survey.reports.values().any(|report| report.archive.is_some())
}

fn lost_group(survey: &Survey<'_>, group: &GroupHealth) -> (Finding, NewLoss) {
    let logs = survey.logs_on(&BTreeSet::from([group.group]));
    let affected = survey.affected(&logs);
    let name = affected.channels.first().map_or("NAME", |channel| channel.name.as_str());
    let rescue = match has_archive(survey) {
        true => format!("`tidelog restore --channel {name} --as NEW`"),
        false => "`tidelog consume --partition P`".to_owned(),
    };
    let generation = survey.catalogue.channel(name).map(|channel| channel.generation).unwrap_or_default();
    let next = person(format!(
        "Keep the old data directories, if any is left: `tidelog import NEW --data-dir DIR` copies their records. Save \
         the rest of the channel: {rescue}. Only then delete it, with its intact partitions: `tidelog channel delete \
         --generation {generation} {}`.",
        last_argument(name)
    ));

    let partitions = counted(affected.partition_count, "partition");
    let text = format!("the disks of all replicas of {partitions} are lost");
    let summary = format!("no replica is left of {partitions}");
    let risk =
        "These partitions take no records and serve none. The other partitions of their channels work.";
    let evidence = format!("raft group {}: the data directories of all members were replaced", group.group);
    let state = Finding {
        nodes: group.voters.clone(),
        affected,
        evidence: vec![evidence],
        ..finding(FindingKind::PartitionsLost, Level::Unavailable, summary, risk, next)
    };
    (state, NewLoss { key: format!("group {}", group.group), text, logs })
}

/// The commits of consumer groups end with the raft group that stores them, whether it has partitions or not.
fn lost_offsets(survey: &Survey<'_>, group: GroupId) -> Option<NewLoss> {
    let key = format!("offsets of group {group}");
    if !survey.has_no_replica(group) || survey.catalogue.knows_loss(&key) {
        return None;
    }

    let names: Vec<String> = survey.catalogue.claims_of(group).map(|(name, _)| format!("{name:?}")).collect();
    let text = format!("the committed offsets of {} are lost", named("consumer group", &names));
    (!names.is_empty()).then_some(NewLoss { key, text, logs: Vec::new() })
}

/// The logs with damage whose channels exist.
fn damaged<'a>(survey: &Survey<'a>) -> BTreeMap<LogId, Damage<'a>> {
    let mut all: BTreeMap<LogId, Damage<'a>> = BTreeMap::new();
    for report in survey.reports.values() {
        for damaged in report.damaged.iter().filter(|damaged| survey.group_of(damaged.log).is_some()) {
            all.entry(damaged.log).or_default().insert(report.node, &damaged.ranges);
        }
    }
    all
}

fn is_settled(survey: &Survey<'_>, node: NodeId) -> bool {
    survey.reports.get(&node).is_some_and(|one| one.time.get().abs_diff(one.started.get()) >= SETTLED_MS)
}

/// The ranges that every replica has reported as damaged. A replica without a report may have them, an empty one cannot.
fn damaged_everywhere(survey: &Survey<'_>, log: LogId, damage: &Damage<'_>) -> Option<Vec<DamagedRange>> {
    let group: GroupId = survey.group_of(log).filter(|group| survey.is_served(*group))?;
    let members = survey.catalogue.group(group)?.wanted().map(|(_, replica)| replica.node);
    let holders: BTreeSet<NodeId> = members.chain(survey.replicas(group).map(|(node, _)| node)).collect();
    let is_empty = |node: NodeId| survey.replicas(group).any(|(at, replica)| at == node && replica.is_empty);
    let mut each = holders.iter().filter(|node| !is_empty(**node)).map(|node| damage.get(node));
    let mut common: Vec<DamagedRange> = each.next()??.to_vec();

    for ranges in each {
        let ranges = ranges?;
        let pairs = common.iter().flat_map(|one| ranges.iter().map(move |other| (one, other)));
        let shared = pairs.map(|(one, other)| DamagedRange {
            start: one.start.max(other.start),
            end: one.end.min(other.end),
        });
        common = shared.filter(|range| range.start < range.end).collect();
    }
    Some(common)
}

fn lost_ranges(
    survey: &Survey<'_>,
    log: LogId,
    ranges: &[DamagedRange],
    damage: &Damage<'_>,
) -> (Finding, NewLoss) {
    let name = survey.catalogue.name_of(log.generation).unwrap_or_default();
    let partition = log.partition;
    let start = ranges.iter().map(|range| range.start).min().unwrap_or_default();
    let end = ranges.iter().map(|range| range.end).max().unwrap_or_default();
    let listed: Vec<String> = ranges.iter().map(|range| format!("{}..{}", range.start, range.end)).collect();
    let text =
        format!("no replica can read offsets {} of partition {partition} of {name}", listed.join(", "));
    let rescue = match has_archive(survey) {
        true => format!("The archive may have these records: `tidelog restore --channel {name} --as NEW`."),
        false => "With an intact copy of the segment, `tidelog segment repair` loses nothing.".to_owned(),
    };
    let backups = match has_archive(survey) {
        true => " Then run `tidelog backup`: it says whether the rest of the damaged segment must go, too.",
        false => "",
    };
    let next = person(format!(
        "{rescue} Otherwise copy a data directory, and save the intact records: `tidelog import NEW --data-dir COPY \
         --generation {generation} --skip-damaged`. Only then delete all records below offset {end}: `tidelog channel \
         trim --generation {generation} --partition {partition} --to {end} {}`.{backups}",
        last_argument(name),
        generation = log.generation
    ));

    let risk = "Consumers stop at these offsets. All other records are served.";
    let summary = format!("reads of partition {partition} of {name} fail at offset {start}");
    let state = Finding {
        nodes: damage.keys().copied().collect(),
        affected: survey.affected(&[log]),
        evidence: evidence(survey, log, damage).collect(),
        ..finding(FindingKind::DamagedRange, Level::Unavailable, summary, risk, next)
    };
    (state, NewLoss { key: format!("log {log} to {end}"), text, logs: vec![log] })
}

fn repairs(survey: &Survey<'_>, all: &BTreeMap<LogId, Damage<'_>>) -> Option<Finding> {
    let nodes: BTreeSet<NodeId> = all.values().flat_map(|damage| damage.keys().copied()).collect();
    let logs: Vec<LogId> = all.keys().copied().collect();
    let summary = format!("records are damaged on {}", named("node", &nodes));
    let risk = "These records have one intact copy less. A disk that damages data may soon damage more.";
    let next =
        wait("the node has repaired them from another replica; `tidelog events` then names the source");
    let lines = all.iter().flat_map(|(log, damage)| evidence(survey, *log, damage));
    (!all.is_empty()).then(|| Finding {
        nodes: nodes.into_iter().collect(),
        affected: survey.affected(&logs),
        evidence: lines.take(LISTED_MAX).collect(),
        ..finding(FindingKind::DamagedRange, Level::Degraded, summary, risk, next)
    })
}

fn refused_reads(survey: &Survey<'_>, report: &NodeReport) -> Option<Finding> {
    let refused: Vec<_> = report.unreadable.iter().filter(|one| survey.group_of(one.log).is_some()).collect();
    let logs: Vec<LogId> = refused.iter().map(|one| one.log).collect();
    let line = |one: &&DamagedLog| {
        let damage = Damage::from([(report.node, one.ranges.as_slice())]);
        evidence(survey, one.log, &damage).collect::<String>()
    };
    let summary = format!("the disk of node {} refuses to read some records", report.node);
    let risk = "Consumers that read from this node stop at these offsets. The records may still be intact.";
    let next = person(
        "Check the disk and the log of the kernel. `tidelog cluster compare --deep` reads the records again. If the \
         disk fails, see docs/operations/replace.md.",
    );

    (!logs.is_empty()).then(|| Finding {
        nodes: vec![report.node],
        affected: survey.affected(&logs),
        evidence: refused.iter().take(LISTED_MAX).map(line).collect(),
        ..finding(FindingKind::DamagedRange, Level::Degraded, summary, risk, next)
    })
}

fn evidence<'a>(
    survey: &'a Survey<'_>,
    log: LogId,
    damage: &'a Damage<'_>,
) -> impl Iterator<Item = String> + 'a {
    let name = survey.catalogue.name_of(log.generation).unwrap_or_default();
    damage.iter().map(move |(node, ranges)| {
        let ranges = named("range", ranges.iter().map(|range| format!("{}..{}", range.start, range.end)));
        format!("node {node} cannot read {ranges} of partition {} of {name}", log.partition)
    })
}
