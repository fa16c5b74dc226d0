//! Checks the content of a formatted data directory: raft log, checkpoints, segments, and what recovery has left.
//!
//! Opening a raft log writes to it. So the check copies it, with the other small parts of the directory, into a
//! private temporary folder, opens the copy, and deletes it. Segments are read in place.

#![expect(clippy::disallowed_methods, reason = "copies files into a temporary folder of this command")]

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;
use tidelog_engine::directory::raft_volume;
use tidelog_engine::offline::{self, Finding, Target, UnjudgedLog, UnjudgedPart, VerificationReport};
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::Level;
use tidelog_node::unsafe_recovery::dropped::take_dropped;
use tidelog_node::unsafe_recovery::survey::{self, SURVEYED, Survey};
use tidelog_state::checkpoint::UncoveredChanges;
use tidelog_wire::ids::{GroupId, LogId};

use super::configuration::{Settings, Start};
use super::machine::{check_disk, listing};
use super::report::{Diagnosis, Kind, Report};
use super::shell;
use crate::commands::segment::view::finding_line;
use crate::times::now;
use crate::{files, progress};

/// The end of a recovery report that has its last summary.
const SUMMARY_BYTES: u64 = 64 << 10;
/// What the recovery of the only node does.
pub(super) const RECOVERY_ALONE: &str = "Shows what is lost, and asks you to confirm. The node then continues with its \
    checkpoints and segments, and gives up later entries. The old raft log stays in quarantine.";

/// A check that could not be done. Unknown is not good, so it is a finding.
pub(super) fn failed(what: &str, error: String, task: &str) -> Diagnosis {
    let summary = format!("the doctor cannot check {what}");
    Diagnosis::new(Kind::CheckFailed, Level::Degraded, summary, shell::person(task))
        .because([error])
        .risking("Unknown.")
}

/// Returns the directory that has the raft log: `dir` or its raft volume. `None` if a start would refuse it.
pub(super) fn check_volume(dir: &Path, settings: Option<&Settings>, report: &mut Report) -> Option<PathBuf> {
    let configured = settings.map(|settings| settings.path("raft.dir"));
    let checked = configured.map_or(Ok(()), |volume| raft_volume::check(&OsStorage, dir, volume.as_deref()));
    match checked.and_then(|()| raft_volume::find(&OsStorage, dir)) {
        Ok(None) => Some(dir.to_owned()),
        Ok(Some(volume)) => {
            report.notes.push(format!("the raft log is on the volume {}", volume.display()));
            check_disk(&volume, report);
            note_quarantine(&volume, report);
            Some(volume)
        }
        Err(error) => {
            let next =
                shell::person("Do what the error says. Delete nothing. See docs/operations/raft-volume.md.");
            let summary = "the node cannot use its raft volume";
            let found = Diagnosis::new(Kind::WrongDirectory, Level::Unavailable, summary, next);
            report.add(found.because([error.to_string()]));
            report.skip("raft log, votes and checkpoints, for lack of the volume");
            None
        }
    }
}

/// Checks the raft log in `volume`, and the votes and the checkpoints in `dir`.
pub(super) fn check_replicas(
    dir: &Path,
    volume: &Path,
    start: &Start,
    report: &mut Report,
) -> Option<Survey> {
    let survey = match survey_copy(dir, volume) {
        Ok(survey) => survey,
        Err(error) => {
            let task =
                "Check the disk. The temporary folder (TMPDIR) needs space for a copy of the raft log.";
            report.add(failed("the raft log", error, task));
            return None;
        }
    };

    report.checked.extend(["raft log", "votes", "checkpoints"]);
    let lost: Vec<_> = survey.replicas.iter().filter(|(_, replica)| !replica.is_intact).collect();
    if lost.is_empty() {
        report.notes.extend(survey.damage.iter().cloned());
        return Some(survey);
    }

    let only: Vec<_> = lost.iter().filter(|(_, replica)| replica.is_only_voter).collect();
    let is_single = survey.replicas.values().all(|replica| !replica.has_others);
    let (level, risk, next) = if only.is_empty() {
        let effect = "It gets the missing entries from the other nodes, once a majority of them runs.";
        (Level::Degraded, "None while the other nodes have their disks.", start.step(effect))
    } else {
        let risk = "No other node votes in some of these groups. Their segments stay, but records, cursors and \
                    offsets of consumer groups after their last checkpoints may be lost.";
        let effect = "It keeps the files of these groups. Then follow docs/operations/lost-quorum.md.";
        (Level::DataLost, risk, if is_single { recovery_alone(dir, start, "") } else { start.step(effect) })
    };

    let groups = lost.iter().map(|(group, replica)| {
        let only = if replica.is_only_voter { ", and is its only voter" } else { "" };
        format!("raft group {group}: the replica has lost entries, votes or its checkpoints{only}")
    });
    let summary = format!("{} of {} replicas have lost state", lost.len(), survey.replicas.len());
    let found = Diagnosis::new(Kind::LostState, level, summary, next).risking(risk);
    report.add(found.because(survey.damage.iter().cloned().chain(groups)));
    Some(survey)
}

/// The recovery of the only node of a cluster. `first` is a command that ends with `&&`, or empty.
pub(super) fn recovery_alone(dir: &Path, start: &Start, first: &str) -> tidelog_messages::protocol::NextStep {
    let sudo = start.sudo();
    let tidelog = shell::tidelog();
    let recover =
        format!("{first}{sudo}{tidelog} cluster recover --data-dir {} --accept-loss", shell::path(dir));
    match start.command() {
        Some(start) => shell::run(format!("{recover} && {start}"), RECOVERY_ALONE),
        None => shell::run(recover, format!("{RECOVERY_ALONE} Start the node afterwards.")),
    }
}

fn survey_copy(dir: &Path, volume: &Path) -> Result<Survey, String> {
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    with_raft_log(dir, volume, |copy, original| {
        let found =
            survey::survey(&storage, copy, dir, now()).map_err(|error| original(&error.to_string()))?;
        Ok(Survey { damage: found.damage.iter().map(|text| original(text)).collect(), ..found })
    })
}

/// Returns [`survey::uncovered`] of the stopped node in `dir`, or why that is unknown.
pub(crate) fn uncovered(dir: &Path) -> Result<UncoveredChanges, String> {
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let volume = raft_volume::find(&OsStorage, dir).map_err(|error| error.to_string())?;
    let volume = volume.as_deref().unwrap_or(dir);
    let raft_log = volume.join(raft_volume::LOG);
    if listing(&raft_log).iter().all(|(_, facts)| facts.is_dir()) {
        return Err(format!("{} has no files", raft_log.display()));
    }

    with_raft_log(dir, volume, |copy, original| {
        let found =
            survey::uncovered(&storage, copy, dir, now()).map_err(|error| original(&error.to_string()))?;
        Ok(UncoveredChanges { unread: found.unread.as_deref().map(original), ..found })
    })
}

/// Calls `work` with a copy of the parts that a survey reads. Its second argument makes a text name the original files.
fn with_raft_log<T>(
    dir: &Path,
    volume: &Path,
    work: impl FnOnce(&Path, &dyn Fn(&str) -> String) -> Result<T, String>,
) -> Result<T, String> {
    let parts = SURVEYED.map(|name| (if name == raft_volume::LOG { volume } else { dir }, name));
    with_copy(&parts, |copy| {
        let original = |text: &str| {
            let [from, to] = [copy, volume].map(|holder| holder.join(raft_volume::LOG));
            let text = text.replace(&*from.to_string_lossy(), &to.to_string_lossy());
            text.replace(&*copy.to_string_lossy(), &dir.to_string_lossy())
        };
        work(copy, &original)
    })
}

/// The logs of a data directory. Without the folder `logs`, only the checkpoints show whether it has had records.
fn find_logs(dir: &Path) -> Result<Target, String> {
    if files::exists(&dir.join("logs")) {
        return offline::find(&OsStorage, dir).map_err(|error| error.to_string());
    }
    with_copy(&[(dir, "identity"), (dir, "checkpoints")], |copy| {
        fs::create_dir(copy.join("logs")).map_err(|error| error.to_string())?;
        let mut target = offline::find(&OsStorage, copy).map_err(|error| error.to_string())?;
        let of_logs = target.logs.iter_mut().map(|log| &mut log.dir);
        for path in of_logs.chain(target.findings.iter_mut().map(|found| &mut found.path)) {
            *path = dir.join(path.strip_prefix(copy).unwrap_or(Path::new("")));
        }
        Ok(target)
    })
}

/// Calls `work` with a temporary folder that has these parts. Each is a directory and a name in it.
fn with_copy<T>(parts: &[(&Path, &str)], work: impl FnOnce(&Path) -> Result<T, String>) -> Result<T, String> {
    let copy = files::scratch(&std::env::temp_dir(), "doctor");
    fs::DirBuilder::new()
        .mode(0o700)
        .create(&copy)
        .map_err(|error| format!("{}: {error}", copy.display()))?;
    let done = copy_parts(parts, &copy).and_then(|()| work(&copy));
    files::remove_folder(&copy).map_err(|error| error.to_string())?;
    done
}

fn copy_parts(parts: &[(&Path, &str)], copy: &Path) -> Result<(), String> {
    let mut found = Vec::new();
    for (dir, name) in parts {
        found.extend(listing(&dir.join(name)).into_iter().map(|(path, facts)| (*dir, path, facts)));
    }

    let bar = progress::bytes(found.iter().map(|(_, _, facts)| facts.len()).sum(), "copying the raft log");
    let copied = found.iter().try_for_each(|(dir, path, facts)| {
        let to = copy.join(path.strip_prefix(dir).unwrap_or(Path::new("")));
        let done: io::Result<()> =
            if facts.is_dir() { fs::create_dir(&to) } else { fs::copy(path, &to).map(drop) };
        bar.inc(facts.len());
        done.map_err(|error| format!("cannot copy {} to {}: {error}", path.display(), to.display()))
    });
    bar.finish_and_clear();
    copied
}

/// Reads and verifies all segments.
pub(super) fn check_segments(dir: &Path, start: &Start, survey: Option<&Survey>, report: &mut Report) {
    let target = match find_logs(dir) {
        Ok(target) => target,
        Err(error) => return report.add(failed("the segments", error, "Check the disk.")),
    };
    let bar = progress::bytes(target.bytes(), "verifying");
    let mut verified = offline::verify(&OsStorage, &target, &mut |bytes| bar.inc(bytes));
    bar.finish_and_clear();
    report.checked.push("segments");
    note_dropped(&target, &mut verified.damage, report);
    note_tails(&target, &verified, survey, report);

    let line = |found: &Finding| {
        let name = found.log.and_then(|log| Some((survey?.channels.get(&log.generation)?, log.partition)));
        let name = name.map(|(channel, partition)| format!("{channel}/{partition}: ")).unwrap_or_default();
        format!("{name}{}", finding_line(found))
    };
    let (records, others): (Vec<_>, Vec<_>) =
        verified.damage.iter().partition(|found| found.offsets.is_some());
    let (removed, records): (Vec<_>, Vec<_>) =
        records.into_iter().partition(|found| is_before_start(&target, found));
    if !removed.is_empty() {
        let next = shell::person(format!(
            "Start the node: it repairs the segment if another replica has an intact copy. If you have a copy of this \
             directory, `tidelog segment repair {} --from COPY` does that too. Otherwise the damage ends when retention or \
             a trim has removed the whole segment.",
            shell::path(dir)
        ));
        let summary = "records are damaged that this node has removed already";
        let found = Diagnosis::new(Kind::DamagedFiles, Level::Degraded, summary, next);
        let risk = "No read fails. But the later records of these segments cannot be archived, compacted or sent to a new replica.";
        report.add(found.because(removed.into_iter().map(line)).risking(risk));
    }

    let has_copies = |found: &&Finding| {
        let replica = found.log.and_then(|log| survey?.replicas.get(&group_of(&target, log)?));
        replica.is_some_and(|replica| replica.has_others)
    };
    let (shared, only): (Vec<_>, Vec<_>) = records.into_iter().partition(has_copies);

    if !only.is_empty() {
        let next = shell::person(format!(
            "If you have a copy of this directory, run `tidelog segment repair {} --from COPY`, and again with \
             --apply. With an archive, start the node and use `tidelog restore --channel NAME --as NEW`. Otherwise \
             start the node: it serves all other records.",
            shell::path(dir)
        ));

        let summary = "records are damaged, and no other replica is known";
        let found = Diagnosis::new(Kind::DamagedRecords, Level::DataLost, summary, next);
        report.add(
            found
                .because(only.into_iter().map(line))
                .risking("These offsets are lost, unless you have a copy."),
        );
    }

    if !shared.is_empty() {
        let next = start.step(
            "`tidelog cluster compare --deep` then makes it fetch these records from the other replicas.",
        );
        let found =
            Diagnosis::new(Kind::DamagedRecords, Level::Degraded, "records are damaged on this node", next);
        let risk = "None while another replica has these offsets. The disk loses data: replace it soon.";
        report.add(found.because(shared.into_iter().map(line)).risking(risk));
    }

    let (of_logs, of_directory): (Vec<_>, Vec<_>) = others.into_iter().partition(|found| found.log.is_some());
    let repair = format!("{}{} segment repair --apply {}", start.sudo(), shell::tidelog(), shell::path(dir));
    let repair = shell::run(repair, "Rebuilds them from the frames. The old bytes go to quarantine.");
    let healing = start.step("It uses the other copy of the identity, or the older checkpoint.");
    for (damage, next) in [(of_logs, repair), (of_directory, healing)] {
        if !damage.is_empty() {
            let summary = "bytes without records are damaged";
            let found = Diagnosis::new(Kind::DamagedFiles, Level::Degraded, summary, next);
            report.add(found.because(damage.into_iter().map(line)).risking("None so far. Check the disk."));
        }
    }
}

/// Whether all damaged records of `found` are before the start of their log.
fn is_before_start(target: &Target, found: &Finding) -> bool {
    let Some((log, offsets)) = found.log.zip(found.offsets.as_ref()) else { return false };
    let mut logs = target.checkpoint_of(log).into_iter().flat_map(|checkpoint| &checkpoint.logs);
    logs.any(|known| known.log == log && offsets.end <= known.state.start)
}

/// Notes the records that the node has dropped on purpose, and removes them from `damage`.
fn note_dropped(target: &Target, damage: &mut Vec<Finding>, report: &mut Report) {
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let count = take_dropped(&storage, target, damage).len();
    if count > 0 {
        report.notes.push(format!(
            "the node has dropped {count} ranges of obsolete records, which is no damage: it needs the space for a snapshot"
        ));
    }
}

/// Notes torn tails, and logs that are not judged. A tail is only torn if the raft log can read all of its entries.
fn note_tails(target: &Target, verified: &VerificationReport, survey: Option<&Survey>, report: &mut Report) {
    let is_torn = |found: &&UnjudgedLog| {
        let replica = found.log.and_then(|log| survey?.replicas.get(&group_of(target, log)?));
        matches!(found.what, UnjudgedPart::Ahead { .. }) && replica.is_some_and(|replica| replica.is_intact)
    };
    let (torn, unjudged): (Vec<_>, Vec<_>) = verified.not_judged.iter().partition(is_torn);
    let count = verified.torn.len() + torn.len();

    if count > 0 {
        report
            .notes
            .push(format!("{count} logs have a torn tail, which is no damage: the next start cuts it"));
    }

    let listed = unjudged.iter().take(5);
    report.not_checked.extend(listed.map(|log| format!("{}: {}", log.path.display(), log.what)));
    if let Some(more) = unjudged.len().checked_sub(5).filter(|more| *more > 0) {
        report.skip(format!("{more} more logs: `tidelog segment verify` lists them"));
    }
}

/// The group whose checkpoint has the log.
fn group_of(target: &Target, log: LogId) -> Option<GroupId> {
    let carrier = target.checkpoint_of(log);
    carrier.map(|checkpoint| checkpoint.group)
}

/// The recovery reports, the oldest first.
pub(super) fn recovery_reports(dir: &Path) -> Vec<PathBuf> {
    let all = listing(&dir.join("recovery")).into_iter().map(|(path, _)| path);
    all.filter(|path| path.extension().is_some_and(|end| end == "jsonl")).collect()
}

/// Notes what is in the quarantine of a data directory or a raft volume.
fn note_quarantine(dir: &Path, report: &mut Report) {
    let folder = dir.join("quarantine");
    let all = listing(&folder).into_iter().map(|(path, _)| path);
    let pieces: Vec<_> = all.filter(|path| path.extension().is_some_and(|end| end == "piece")).collect();
    let is_kept =
        |path: &&PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().contains("-kept-"));

    if !pieces.is_empty() {
        report.notes.push(format!(
            "{} has {} pieces, each with a note; {} of them may be the only copy of records, and stay until you delete them",
            folder.display(),
            pieces.len(),
            pieces.iter().filter(is_kept).count()
        ));
    }
}

/// Reads what the last start has found, and what is in quarantine.
pub(super) fn check_recovery(dir: &Path, report: &mut Report) {
    report.checked.push("quarantine");
    note_quarantine(dir, report);
    let summary = recovery_reports(dir).pop().and_then(|path| {
        let text = files::tail(&path, SUMMARY_BYTES).ok()?;
        let mut lines = text.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        Some((lines.find(|line| line.get("kind").is_some_and(|kind| kind == "summary"))?, path))
    });
    let Some((summary, path)) = summary else {
        return report.skip("the last recovery report: the last start has written no summary");
    };

    report.checked.push("last recovery report");
    let count = |key| summary.get(key).and_then(Value::as_u64).unwrap_or(0);
    let damaged = count("damaged_offsets");
    let unread = count("unread_offsets");
    let read_only = count("logs_read_only");

    if unread > 0 || read_only > 0 {
        let next =
            shell::person("Check the disk and the kernel's log. The next start reads these ranges again.");
        let summary = "the disk had read errors in the last run";
        let found = Diagnosis::new(Kind::ReadErrors, Level::Degraded, summary, next);
        let evidence =
            format!("{}: {unread} offsets were unreadable, {read_only} logs read-only", path.display());
        report.add(
            found
                .because([evidence])
                .risking("These offsets, if the disk fails and no other replica has them."),
        );
    } else if damaged > 0 {
        report
            .notes
            .push(format!("the last run has found {damaged} damaged offsets: see {}", path.display()));
    }
}
