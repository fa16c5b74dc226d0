//! Examines a stopped node, in the order of a start: configuration, lock, permissions, identity, certificates, ports,
//! then the content of its data directory.

use std::path::Path;

use tidelog_engine::directory::identity::{Identity, IdentityError};
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::{Level, NextStep};
use tidelog_wire::ids::{ClusterId, NodeId};

use super::certificates::{self, PemPaths};
use super::configuration::{Settings, Start, UnknownCause};
use super::report::{Diagnosis, Kind, Report};
use super::supervisor::START;
use super::{directory, machine, master_keys, permissions, shell};
use crate::files;
use crate::times::now;

/// How much of a data directory is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Depth {
    /// Everything that decides whether the node starts.
    Quick,
    /// Also all segments.
    Records,
}

/// What the doctor has found on a stopped node.
#[derive(Debug)]
pub(super) struct NodeExamination {
    pub(super) report: Report,
    /// Whether its data directory has segments.
    pub(super) has_records: bool,
}

pub(super) fn examine(start: &Start, depth: Depth) -> NodeExamination {
    let named = start.data_dir.as_ref().or(start.config.as_ref());
    let mut report =
        Report::of(named.map_or_else(|| "tidelogd".to_owned(), |path| path.display().to_string()));
    let settings = check_configuration(start, &mut report);
    let Some(dir) = start.data_dir(settings.as_ref()) else {
        let why = "neither the flags nor a readable configuration name it".to_owned();
        report.add(directory::failed("the data directory", why, "Name it with --data-dir."));
        return NodeExamination { report, has_records: false };
    };
    let is_segment = |path: &Path| path.extension().is_some_and(|end| end == "seg");
    let has_records = machine::listing(&dir.join("logs")).iter().any(|(path, _)| is_segment(path));

    if files::exists(&dir) {
        if machine::check_lock(&dir, start, settings.as_ref(), &mut report) {
            report.skip("everything else, because that process may change it");
            return NodeExamination { report, has_records };
        }
        machine::check_disk(&dir, &mut report);
        if !permissions::check(&dir, start, settings.as_ref(), &mut report) {
            report.skip("everything else, because this user cannot read it");
            return NodeExamination { report, has_records };
        }
    }

    let identity = check_identity(&dir, start, has_records, &mut report);
    check_owner(&dir, settings.as_ref(), identity, &mut report);
    if let Some(settings) = &settings {
        certificates::check_hosts(settings, &mut report);
        machine::check_ports(settings, &mut report);
        master_keys::check(&dir, settings, &mut report);
    }

    let volume = identity.and_then(|_| directory::check_volume(&dir, settings.as_ref(), &mut report));
    let survey = volume.and_then(|volume| directory::check_replicas(&dir, &volume, start, &mut report));
    if has_records && survey.as_ref().is_some_and(|survey| survey.replicas.is_empty()) {
        let why = format!("{} has segments, but no checkpoint of any group", dir.display());
        let task = "Keep the directory. Other voters replace these replicas; without them, see \
                    docs/operations/lost-quorum.md.";
        report.add(directory::failed("the replicas", why, task));
    }

    match (identity, depth) {
        (None, _) => {
            report.skip("raft log, checkpoints and segments, for lack of an identity");
        }
        (Some(_), Depth::Quick) => report.skip("the segments: omit --quick"),
        (Some(_), Depth::Records) => directory::check_segments(&dir, start, survey.as_ref(), &mut report),
    }

    if identity.is_some() {
        directory::check_recovery(&dir, &mut report);
    }
    report.skip("whether the cluster accepts this node: `tidelog doctor --profile FILE`");
    NodeExamination { report, has_records }
}

/// Checks those files of a running node that it does not change.
pub(super) fn examine_running(dir: &Path, start: &Start, settings: &Settings) -> Report {
    let mut report = Report::of(String::new());
    report.checked.push("configuration");
    permissions::check(dir, start, Some(settings), &mut report);
    let identity = Identity::read(&OsStorage, dir).ok().map(|opened| opened.identity);
    check_owner(dir, Some(settings), identity, &mut report);
    certificates::check_hosts(settings, &mut report);
    report
}

/// Adds the start as the last step. If the operator has named a sound node, that is no finding: the exit code then says
/// that it can start.
pub(super) fn add_start(start: &Start, is_named: bool, report: &mut Report) {
    let is_stopped = report.checked.contains(&"lock");
    if !is_stopped || (is_named && (!start.is_unit() || report.level == Some(Level::Healthy))) {
        let command = start.command().filter(|_| is_stopped && report.level == Some(Level::Healthy));
        return report
            .notes
            .extend(command.map(|command| format!("the node is stopped: `{command}` starts it")));
    }

    let comes_first = |found: &Diagnosis| found.level > Level::Degraded || found.kind == Kind::ReadErrors;
    let next = match (report.diagnoses().any(comes_first), start.is_unit()) {
        (true, _) => NextStep::Wait { until: "the steps above are done; then run the doctor again".to_owned() },
        (false, true) => start.step(
            "`sudo journalctl -u tidelog` shows why it has ended. After many failed starts, systemd first needs `sudo \
             systemctl reset-failed tidelog`.",
        ),
        (false, false) => start.step("Its log shows why it has ended."),
    };
    let found = Diagnosis::new(Kind::NodeDown, Level::Degraded, "the node is stopped", next);
    report.add(found.risking("`tidelog health` shows what the cluster lacks without it."));
}

fn check_configuration(start: &Start, report: &mut Report) -> Option<Settings> {
    let why = match start.settings() {
        Ok(settings) => {
            report.checked.push("configuration");
            // A service may have another control group and another limit of open files.
            report
                .notes
                .extend(settings.1.iter().map(|line| format!("limits of a node in this shell: {line}")));
            return Some(settings);
        }
        Err(UnknownCause::NotGiven) => "give --config FILE".to_owned(),
        Err(UnknownCause::NoServer(why)) => why,
        Err(UnknownCause::Refused(error)) => {
            let next = shell::person("Correct what the error names, then start the node.");
            let summary = "tidelogd refuses the configuration";
            report.add(
                Diagnosis::new(Kind::BadConfiguration, Level::Unavailable, summary, next).because([error]),
            );
            report.skip("configured certificates and ports, until the configuration is right");
            return None;
        }
    };
    report.skip(format!("configuration, configured certificates and ports: {why}"));
    None
}

fn check_identity(dir: &Path, start: &Start, has_records: bool, report: &mut Report) -> Option<Identity> {
    report.checked.push("identity");
    let error = match Identity::read(&OsStorage, dir) {
        Ok(opened) => return Some(opened.identity),
        Err(error) => error,
    };
    let found = match &error {
        IdentityError::Missing { .. } if !has_records && start.may_format() => {
            report.notes.push(format!(
                "{} has no data yet, and the start formats it; if it had data, mount its volume first",
                dir.display()
            ));
            return None;
        }
        IdentityError::Missing { .. } if !has_records => {
            let lost = match start.is_unit() {
                true => format!("Make sure that the disk is new or lost. Only then run `{START}`"),
                false => "If the disk is lost, start the node with the other nodes in `peers`".to_owned(),
            };
            let next = shell::person(format!(
                "If the path is wrong or the disk is not mounted, correct that. {lost}: see docs/operations/replace.md. \
                 A new cluster starts if all nodes in `peers` are empty."
            ));
            let summary = "the data directory is missing or empty";
            let found = Diagnosis::new(Kind::NoDirectory, Level::Unavailable, summary, next);
            let state =
                if files::exists(dir) { "has neither an identity nor segments" } else { "does not exist" };
            let risk = "Everything that only this node had, such as channels with one replica.";
            report.add(found.because([format!("{} {state}", dir.display())]).risking(risk));
            return None;
        }
        IdentityError::Missing { .. } | IdentityError::BothBad { .. } => {
            let dir = shell::path(dir);
            let replace = start.is_unit().then(|| {
                format!(
                    " Make sure that the other nodes run, and that the disk has space for a second copy. Only then run \
                     `sudo mv -T {dir} {dir}.replaced-{} && {START}`. If it is a mount point, mount a new disk instead.",
                    now().get() / 1000
                )
            });

            let next = shell::person(format!(
                "Keep this directory. In a cluster, replace the node: see docs/operations/replace.md. Copy channels \
                 that only it has with `tidelog import NEW --data-dir {dir}`.{}",
                replace.unwrap_or_default()
            ));
            let summary = "the identity of the data directory is lost";
            Diagnosis::new(Kind::IdentityDamaged, Level::Unavailable, summary, next)
                .risking("None while you keep the directory. No node can start on it.")
        }
        IdentityError::Disagree { .. }
        | IdentityError::Exists { .. }
        | IdentityError::UnknownFormat { .. }
        | IdentityError::Io { .. } => {
            let next = shell::person("Do what the error says. Delete nothing.");
            let summary = "the node cannot use this data directory";
            Diagnosis::new(Kind::WrongDirectory, Level::Unavailable, summary, next)
        }
    };
    report.add(found.because([error.to_string()]));
    None
}

/// Checks the certificate, and that it and the directory belong to the configured node.
fn check_owner(dir: &Path, settings: Option<&Settings>, identity: Option<Identity>, report: &mut Report) {
    let configured = settings.and_then(|settings| settings.number("node")).map(NodeId);
    let Some(node) = configured.or(identity.map(|identity| identity.node)) else { return };
    let paths = PemPaths::of_node(settings, dir, node);
    let cluster: Option<ClusterId> = paths.and_then(|paths| certificates::check_node(&paths, node, report));
    let Some(identity) = identity else { return };
    let cluster = cluster.unwrap_or(identity.cluster);

    if (identity.node, identity.cluster) != (node, cluster) {
        let next = shell::person(
            "Correct `data_dir`, `node` or the `tls` keys, or mount the right disk. Delete nothing.",
        );
        let summary = "the data directory belongs to another node";
        let found = Diagnosis::new(Kind::WrongDirectory, Level::Unavailable, summary, next);
        report.add(found.because([
            format!("its identity is node {} of cluster {}", identity.node, identity.cluster),
            format!("configuration and certificate say node {node} of cluster {cluster}"),
        ]));
    }
}
