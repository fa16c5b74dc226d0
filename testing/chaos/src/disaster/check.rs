//! Compares a restored cluster with the model of the lost one. Pure functions.
//!
//! A restore returns to a window of moments: from the call of a backup to its return, or from the
//! last backup to the loss. Each raft group may be at another moment. So every value must be that
//! of some moment in the window, and every record of the first moment must be there.
//!
//! | a record may be absent if | and the restore must list it |
//! |---|---|
//! | compaction: a later record has its key | no |
//! | a trim or retention may have removed it, and before the end of a named backup | no |
//! | the store has harmed its object since the backup | yes, as lost |
//! | it is newer than the backup | if a later record is there |
//!
//! If the store has harmed checkpoints, a restore may lack anything, but it must say so. It must
//! still return no foreign or changed record, and no position beyond the end of a log.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;

use serde::Deserialize;
use tidelog_wire::ids::{Generation, LogId, Partition};

use super::model::{
    Backup, Channel, Content, Harm, Log, LogHistory, Model, Observation, Reader, Records, State,
};

/// The output of `tidelog restore --json`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Report {
    pub(super) complete: bool,
    pub(super) partitions: Vec<ReportedLog>,
    pub(super) missing: Vec<String>,
}

impl Report {
    /// The offset up to which the archive has compacted `log`, if the restore says that this has cost values. Else 0.
    fn compacted_to(&self, log: &ReportedLog) -> u64 {
        let place = format!("channel `{}`, partition {}: ", log.channel, log.partition);
        let offset =
            |line: &String| line.strip_prefix(&place)?.split_once("compacted up to ")?.1.parse().ok();
        self.missing.iter().find_map(offset).unwrap_or(0)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct ReportedLog {
    channel: String,
    partition: Partition,
    offsets: [u64; 2],
    pub(super) lost: Vec<[u64; 2]>,
    pub(super) removed: Vec<[u64; 2]>,
    /// Older releases do not print it.
    covered: Option<CoverageEnd>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct CoverageEnd {
    offset: u64,
}

impl ReportedLog {
    /// The violation if it claims to cover a lost offset, or more than it has.
    fn check_covered(&self) -> Option<String> {
        let [_, end] = self.offsets;
        let limit = self.lost.first().map_or(end, |[from, _]| *from);
        let covered = self.covered.filter(|covered| covered.offset > limit)?;
        Some(format!(
            "{}/{} is covered up to {}, beyond {limit}",
            self.channel, self.partition, covered.offset
        ))
    }
}

/// What a restore has to return.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpectedRestore<'a> {
    model: &'a Model,
    window: &'a [State],
    /// What the store has harmed since the backup.
    harms: &'a [Harm],
    /// The backup to restore. `None`: the newest state.
    named: Option<&'a str>,
    /// The number of moments up to its end.
    moments: usize,
    /// Whether any backup has succeeded.
    has_backup: bool,
    /// Whether the restore may lack anything.
    is_excused: bool,
    /// Whether an earlier restore has copied records, which retention may have removed since.
    pub(super) is_repeated: bool,
}

impl<'a> ExpectedRestore<'a> {
    /// For a restore of `backup`, or of the newest state if it is `None`.
    pub(super) fn new(model: &'a Model, backup: Option<&'a Backup>) -> Self {
        let since = backup.or(model.backups.last());
        let end = backup.map_or(model.moments.len(), |backup| backup.window.end);
        let window = model.moments.get(since.map_or(0, |since| since.window.start)..end).unwrap_or_default();
        let harms = model.harms.get(since.map_or(0, |since| since.harms_before)..).unwrap_or_default();
        Self {
            model,
            window,
            harms,
            named: backup.map(|backup| backup.name.as_str()),
            moments: end,
            has_backup: since.is_some(),
            is_excused: false,
            is_repeated: false,
        }
    }

    /// Whether the archive may lack the checkpoints that a restore needs to begin.
    pub(super) fn may_fail(&self) -> bool {
        !self.has_backup || self.harms().any(|harm| matches!(harm, Harm::State { .. }))
    }

    /// The harms that may concern this restore. A backup has checkpoints of its own.
    fn harms(&self) -> impl Iterator<Item = &Harm> {
        let is_needed = |harm: &&Harm| {
            matches!(harm, Harm::Records { .. }) || self.named.is_none_or(|name| harm.is_of(name))
        };
        self.harms.iter().filter(is_needed)
    }

    /// Whether the store may have lost every trace of the last backup's state. It has two copies until
    /// the backup is deleted.
    fn may_not_know(&self) -> bool {
        let copies = if self.model.backups.last().is_some_and(|last| !last.is_deleted) { 2 } else { 1 };
        let lost = self.harms().filter(|harm| matches!(harm, Harm::State { is_lost: true, .. }));
        self.named.is_none() && lost.count() >= copies
    }

    /// Returns the violations of a restore. `archived` are the segments that the store had.
    pub(super) fn check(
        mut self,
        report: &Report,
        observed: &Observation,
        archived: &[(LogId, Range<u64>)],
    ) -> Vec<String> {
        if self.may_not_know() || self.may_fail() && !report.complete {
            self.is_excused = true;
            self.window = &self.model.moments;
        }

        let mut found = Vec::from_iter(self.check_verdict(report));
        found.extend(report.partitions.iter().filter_map(ReportedLog::check_covered));
        let mut ends = BTreeMap::new();
        let names = self.window.iter().chain([&observed.state]).flat_map(|state| state.channels.keys());
        for name in names.collect::<BTreeSet<_>>() {
            let Some(channel) = observed.state.channels.get(name) else {
                if self.window.iter().all(|state| state.channels.contains_key(name)) {
                    found.push(format!("channel {name} is missing"));
                }
                continue;
            };

            // The window may have several generations of the name. The channel must be one of them.
            let known = self.window.iter().filter_map(|state| Some(state.channels.get(name)?.generation));
            let checked = known.collect::<BTreeSet<_>>().into_iter().rev().map(|generation| {
                (generation, self.check_channel(name, generation, channel, report, observed))
            });
            let Some((generation, violations)) = checked.min_by_key(|(_, violations)| violations.len())
            else {
                found.push(format!("channel {name} must not be there"));
                continue;
            };

            found.extend(violations);
            for (partition, log) in &channel.logs {
                ends.insert(LogId { generation, partition: *partition }, log.end);
            }
        }

        if !self.is_excused {
            let facts = self.window.iter().chain([&observed.state]).flat_map(|state| state.facts.keys());
            for fact in facts.collect::<BTreeSet<_>>() {
                let allowed = self.window.iter().map(|state| state.facts.get(fact));
                found.extend(one_of(&format!("{fact:?}"), &observed.state.facts.get(fact), allowed));
            }
        }
        if report.complete && self.named.is_none() {
            found.extend(self.ignored(archived, &ends));
        }
        found
    }

    /// A restore is complete if it lists nothing as missing, and incomplete only for a reason.
    fn check_verdict(&self, report: &Report) -> Option<String> {
        let lacks = !report.missing.is_empty() || report.partitions.iter().any(|log| !log.lost.is_empty());
        let has_newer_changes = self.named.is_none() && self.window.len() > 1;
        let has_expired = self.is_repeated && self.model.logs.values().any(|written| written.has_expired);
        let has_reason =
            self.harms().next().is_some() || has_newer_changes || has_expired || !self.has_backup;

        if report.complete == lacks {
            Some(format!("`complete` contradicts the rest of the result: {report:?}"))
        } else if lacks && !has_reason {
            Some(format!("the restore is incomplete, although the archive has everything: {report:?}"))
        } else {
            None
        }
    }

    /// The archived segments of existing logs that a complete restore has not returned.
    fn ignored(&self, archived: &[(LogId, Range<u64>)], ends: &BTreeMap<LogId, u64>) -> Vec<String> {
        let current: BTreeSet<LogId> = self.model.current_logs().into_iter().map(|(_, log)| log).collect();
        let is_ignored = |(log, offsets): &&(LogId, Range<u64>)| {
            let is_kept = self.model.logs.get(log).is_some_and(|written| written.removable < offsets.end);
            current.contains(log) && is_kept && ends.get(log).is_none_or(|end| *end < offsets.end)
        };
        let ignored = archived.iter().filter(is_ignored);
        ignored
            .map(|(log, offsets)| {
                format!("the restore ignores the archived records {offsets:?} of log {log}")
            })
            .collect()
    }

    fn check_channel(
        &self,
        name: &str,
        generation: Generation,
        channel: &Channel,
        report: &Report,
        observed: &Observation,
    ) -> Vec<String> {
        let of_state = |state: &'a State| state.channels.get(name).filter(|it| it.generation == generation);
        let versions: Vec<Option<&Channel>> = self.window.iter().map(of_state).collect();
        let mut found = Vec::new();
        let existing = versions.iter().flatten();
        if !self.is_excused {
            let settings = existing.clone().map(|version| &version.settings);
            found.extend(one_of(&format!("the settings of {name}"), &&channel.settings, settings));
            let partitions = existing.clone().map(|version| version.logs.len());
            found.extend(one_of(&format!("the partitions of {name}"), &channel.logs.len(), partitions));
        }

        for (partition, log) in &channel.logs {
            let id = LogId { generation, partition: *partition };
            let reported =
                report.partitions.iter().find(|it| it.channel == name && it.partition == *partition);
            let records = observed.records.get(&channel.log_id(*partition));
            let (Some(written), Some(records)) = (self.model.logs.get(&id), records) else {
                found.push(format!("{name}/{partition} must not be there"));
                continue;
            };
            let Some(reported) = reported.filter(|reported| reported.offsets.last() == Some(&log.end)) else {
                found
                    .push(format!("{name}/{partition} ends at {}, but the result has {reported:?}", log.end));
                continue;
            };
            let versions = versions.iter().map(|version| (*version)?.logs.get(partition)).collect();
            let is_harmed =
                self.harms.iter().any(|harm| matches!(harm, Harm::Records { log, .. } if *log == id));
            let compacted_to = if is_harmed { report.compacted_to(reported) } else { 0 };
            let check = LogCheck { expected: self, id, versions, written, compacted_to, reported };
            let violations = check.records(log, records).into_iter().chain(check.positions(log));
            found.extend(violations.map(|violation| format!("{name}/{partition}: {violation}")));
        }
        found
    }
}

/// Returns the violations in a log of a running cluster, which must have every record that it keeps.
pub(super) fn check_running(
    model: &Model,
    name: &str,
    id: LogId,
    log: &Log,
    records: &Records,
) -> Vec<String> {
    let (Some(channel), Some(written)) = (model.now.channels.get(name), model.logs.get(&id)) else {
        return vec![format!("{name} must not be there")];
    };
    let expected =
        ExpectedRestore { window: &[], harms: &[], has_backup: true, ..ExpectedRestore::new(model, None) };
    let versions = vec![channel.logs.get(&id.partition)];
    let reported = &ReportedLog::default();
    let check = LogCheck { expected: &expected, id, versions, written, compacted_to: 0, reported };
    let violations = check.records(log, records).into_iter().chain(check.positions(log));

    violations
        .map(|violation| format!("{name}/{} of the running cluster: {violation}", id.partition))
        .collect()
}

/// What one log has to contain.
struct LogCheck<'a> {
    expected: &'a ExpectedRestore<'a>,
    /// The log in the lost cluster.
    id: LogId,
    /// Its state at each moment of the window.
    versions: Vec<Option<&'a Log>>,
    written: &'a LogHistory,
    /// Records below this offset may have replaced older ones, even if they are newer than the restored state. The
    /// nodes can replace a harmed segment only by its compacted form.
    compacted_to: u64,
    reported: &'a ReportedLog,
}

impl LogCheck<'_> {
    fn records(&self, log: &Log, records: &Records) -> Vec<String> {
        let first = self.versions.first().copied().flatten().map_or(0..0, |first| first.start..first.end);
        let end_max = self.versions.iter().flatten().map(|version| version.end).max().unwrap_or_default();
        // The offsets of each kind of violation.
        let mut found: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (offset, record) in records {
            let is_inherited =
                self.written.is_compacted && self.written.inherited.get(offset) == Some(record);
            if self.written.records.get(offset) != Some(record) && !is_inherited {
                found.entry("foreign or changed").or_default().push(*offset);
            } else if *offset < first.start {
                found.entry("trimmed before, and back again").or_default().push(*offset);
            }
        }

        // A record that is listed as lost may have replaced older ones with its key.
        let lost_end = self.reported.lost.iter().map(|[_, end]| *end).max().unwrap_or_default();
        let end = log.end.max(first.end).max(lost_end);
        let known = self.written.records.range(..end);
        let replacing = self.written.records.range(..end.max(self.compacted_to));
        let last_of_key: BTreeMap<_, _> = replacing.map(|(at, Content { key, .. })| (key, at)).collect();

        for (offset, record) in known.filter(|(offset, _)| !records.contains_key(offset)) {
            if self.written.is_compacted && last_of_key.get(&record.key) != Some(&offset) {
                continue;
            }
            if let Some(violation) = self.absent(*offset, &first, log) {
                found.entry(violation).or_default().push(*offset);
            }
        }

        let described = found.into_iter().map(|(kind, offsets)| {
            let first = offsets.first().unwrap_or(&0);
            let last = offsets.last().unwrap_or(&0);
            format!("{} records from {first} to {last} are {kind}", offsets.len())
        });
        let too_long = (log.end > end_max).then(|| format!("it ends at {}, behind {end_max}", log.end));
        described.chain(too_long).collect()
    }

    /// The violation if the record at `offset` is absent. `first` are the offsets at the first moment.
    fn absent(&self, offset: u64, first: &Range<u64>, log: &Log) -> Option<&'static str> {
        let ExpectedRestore { harms, named, moments, is_excused, .. } = *self.expected;
        let is_named = named.is_some();
        let is_lost = self.reported.lost.iter().any(|[from, to]| (*from..*to).contains(&offset));
        let removable = self.written.removable_at.range(..moments).next_back().map_or(0, |(_, below)| *below);

        // If a backup lists the record as lost, nothing had removed it before.
        if offset < removable && !(is_named && is_lost) {
            return None;
        }

        let is_harmed = harms.iter().any(|harm| {
            matches!(harm, Harm::Records { log, offsets, .. } if *log == self.id && offsets.contains(&offset))
        });
        if is_lost {
            let is_newer = !is_named && offset >= first.end;
            (!is_harmed && !is_newer && !is_excused).then_some("lost, although no object of them was harmed")
        } else {
            (!is_excused || offset >= log.start).then_some("missing, and not listed as lost")
        }
    }

    fn positions(&self, log: &Log) -> Vec<String> {
        let beyond = log.positions.iter().filter(|(_, (offset, _))| *offset > log.end);
        let mut found: Vec<String> = beyond
            .map(|(reader, (at, _))| format!("{reader:?} is at {at}, beyond the end {}", log.end))
            .collect();
        if self.expected.is_excused {
            return found;
        }

        // A position outside of the log reads the same records as one at its start or its end.
        let within =
            |(offset, metadata): &(u64, String)| ((*offset).max(log.start).min(log.end), metadata.clone());
        let readers = self.versions.iter().flatten().chain([&log]).flat_map(|log| log.positions.keys());
        let is_new = self.versions.iter().any(Option::is_none);
        let first = self.versions.iter().flatten().next().map_or(0, |first| first.start).max(log.start);

        for reader in readers.collect::<BTreeSet<_>>() {
            // A new log continues the commits for its name's earlier channel, which may be of any moment.
            let is_at_first = log.positions.get(reader).is_some_and(|(offset, _)| *offset <= first);
            if is_new && is_at_first && matches!(reader, Reader::Group(_)) {
                continue;
            }

            let allowed = self.versions.iter().map(|version| (*version)?.positions.get(reader).map(within));
            found.extend(one_of(&format!("{reader:?}"), &log.positions.get(reader).map(within), allowed));
        }
        found
    }
}

/// The violation if `found` is none of the `allowed` values.
fn one_of<T: Debug + Ord>(what: &str, found: &T, allowed: impl Iterator<Item = T>) -> Option<String> {
    let allowed: BTreeSet<T> = allowed.collect();
    (!allowed.contains(found)).then(|| format!("{what}: found {found:?}, expected one of {allowed:?}"))
}
