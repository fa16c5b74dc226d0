//! The next step for each node of a cluster that `tidelog up` created.
//!
//! A server cannot know how a missing node is started, or why it is missing. Here the doctor can look:
//!
//! | the node | step |
//! |---|---|
//! | is paused, or hangs | continue it, or restart it |
//! | runs, but the others miss it | a new certificate if its own has expired; otherwise the verdict's step stays |
//! | has left the cluster | remove it from `cluster.toml` |
//! | is stopped, and something prevents its start | correct that |
//! | is stopped, and has its data directory | start it |
//! | has lost its directory, and the others have a majority | replace it |
//! | has lost its directory, as has a majority | recover the remaining node |
//!
//! Steps that give something up come last: the doctor offers none while a node with a data directory is still down.

use std::collections::BTreeMap;

use tidelog_messages::protocol::{Finding, FindingKind, GroupHealth, Health, Level, NextStep, Presence};
use tidelog_tls::Holder;
use tidelog_wire::certificates::CertificatePurpose;
use tidelog_wire::ids::{GroupId, NodeId};

use super::certificates::{self, NOTICE_MS, PemPaths};
use super::configuration::{Start, restart, without_doctor};
use super::node::{self, Depth, NodeExamination};
use super::report::{Diagnosis, Kind, Report};
use super::{directory, shell};
use crate::files;
use crate::local::{Layout, Page};
use crate::times::now;

const DISK_LOST: &str = "Everything that only this node had. The next step says whether there is such data.";
const LOSES_NOTHING: &str = "This step gives no record up.";

/// Why a node does not take part.
#[derive(Debug)]
enum Absence {
    /// Its process exists, and needs this step.
    Stuck(NextStep),
    /// Its process answers on this machine, and the doctor knows no step.
    Unreached,
    /// A start would fail, or not help. This step comes instead.
    Blocked(NextStep),
    /// It only needs a start.
    Stopped,
    /// No node can start on its data directory.
    DiskLost { has_records: bool },
}

#[derive(Debug)]
struct AbsentNode {
    absence: Absence,
    evidence: Vec<String>,
}

/// The nodes of a local cluster that do not take part.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    layout: &'a Layout,
    health: Option<&'a Health>,
    absent: BTreeMap<u64, AbsentNode>,
}

impl<'a> Plan<'a> {
    /// Looks at the process of each node, and examines those that are stopped.
    pub(super) async fn of(layout: &'a Layout, health: Option<&'a Health>, report: &mut Report) -> Self {
        report.checked.push("processes");
        let mut absent = BTreeMap::new();
        for node in layout.nodes() {
            let member =
                health.and_then(|health| health.nodes.iter().find(|one| one.info.node == NodeId(node)));
            if member.is_some_and(|member| matches!(member.presence, Presence::Up | Presence::CutOff)) {
                continue;
            }

            let mut found = match layout.process(node).running() {
                Ok(Some(process)) => running(layout, node, process.pid, process.is_paused()).await,
                Ok(None) | Err(_) => {
                    let dir = shell::path(&layout.data_dir(node));
                    let command = format!("{} doctor --data-dir {dir}", shell::tidelog());
                    report.skip(format!("the segments of node {node}: `{command}`"));
                    stopped(layout, node)
                }
            };

            let has_left =
                health.is_some_and(|health| health.current) && member.is_none() && !layout.is_joining(node);
            if has_left && !matches!(found.absence, Absence::DiskLost { .. }) {
                let dir = shell::path(layout.dir());
                let command = format!("{} cluster remove-node {node} --dir {dir}", shell::tidelog());
                let effect = "Stops its process, and removes it from cluster.toml. Its folder stays.";
                found.absence = Absence::Blocked(shell::run(command, effect));
                found
                    .evidence
                    .insert(0, "it is no member any more, but cluster.toml still has it".to_owned());
            }
            absent.insert(node, found);
        }
        Self { layout, health, absent }
    }

    /// A finding for each absent node that is `wanted`, unless the doctor knows nothing about it.
    pub(super) fn diagnoses(&self, wanted: impl Fn(NodeId) -> bool) -> Vec<Diagnosis> {
        let level = if self.health.is_some() { Level::Degraded } else { Level::Unavailable };
        let diagnosis = |(node, absent): (&u64, &AbsentNode)| {
            let found =
                Diagnosis::new(Kind::NodeDown, level, format!("node {node} is down"), self.step(*node)?);
            let risk = match absent.absence {
                Absence::DiskLost { .. } => DISK_LOST,
                Absence::Stuck(_) | Absence::Unreached | Absence::Blocked(_) | Absence::Stopped => {
                    "None while it keeps its data directory, unless the next step says otherwise."
                }
            };
            Some(Diagnosis {
                nodes: vec![NodeId(*node)],
                ..found.because(absent.evidence.clone()).risking(risk)
            })
        };
        self.absent.iter().filter(|(node, _)| wanted(NodeId(**node))).filter_map(diagnosis).collect()
    }

    /// Adds what this machine shows to a finding of the verdict, and replaces its advice by a command.
    pub(super) fn improve(&self, finding: &mut Finding, health: &Health) {
        let nodes: Vec<u64> = finding.nodes.iter().map(|node| node.get()).collect();
        let kind = finding.kind;
        let step = if matches!(kind, FindingKind::NodeDown | FindingKind::NodeSilent) {
            let absent = nodes.iter().filter_map(|node| self.absent.get(node));
            for absent in absent {
                finding.evidence.extend(absent.evidence.clone());
                if matches!(absent.absence, Absence::DiskLost { .. }) {
                    DISK_LOST.clone_into(&mut finding.risk);
                }
            }
            combined(nodes.iter().filter_map(|node| self.step(*node)))
        } else if kind == FindingKind::CertificateExpiring {
            self.renewal(&nodes, health)
        } else if kind == FindingKind::ReplicaHalted {
            self.recovery_of_only_node(health)
        } else {
            None
        };

        if let Some(step) = step {
            finding.next = step;
        }
    }

    fn step(&self, node: u64) -> Option<NextStep> {
        match &self.absent.get(&node)?.absence {
            Absence::Stuck(step) | Absence::Blocked(step) => Some(step.clone()),
            Absence::Unreached => None,
            Absence::Stopped => Some(self.start(node)),
            Absence::DiskLost { has_records } => Some(self.after_lost_disk(node, *has_records)),
        }
    }

    /// A node is ready only with a majority. So the command waits for that only if it starts all absent nodes.
    fn start(&self, node: u64) -> NextStep {
        let are_all_stopped = self.absent.values().all(|absent| matches!(absent.absence, Absence::Stopped));
        let command = restart(self.layout, node);
        match (are_all_stopped, self.absent.len()) {
            (true, 1) => shell::run(command, format!("Starts node {node}. {LOSES_NOTHING}")),
            (true, _) => shell::run(
                format!("{} up --dir {}", shell::tidelog(), shell::path(self.layout.dir())),
                format!("Starts all nodes that are down. {LOSES_NOTHING}"),
            ),
            (false, _) => shell::run(
                format!("{command} --no-wait"),
                format!("Starts node {node}. {LOSES_NOTHING} Then run the doctor again."),
            ),
        }
    }

    fn after_lost_disk(&self, node: u64, has_records: bool) -> NextStep {
        let is_lost = |absent: &AbsentNode| matches!(absent.absence, Absence::DiskLost { .. });
        if !self.absent.values().all(is_lost) {
            return NextStep::Wait {
                until: "the nodes with data directories are back; then run the doctor again".to_owned(),
            };
        }

        let Some(health) = self.health else {
            return shell::person(
                "No node has its data directory. Mount the disks. If they are lost, create a new cluster, and fill it \
                 with `tidelog restore --lost-at TIME` from the archive, or with `tidelog import` from what is left.",
            );
        };

        let old = match has_records {
            true => "The old directory is renamed, not deleted: `tidelog import` can copy its records.",
            false => "If the disk is only not mounted, mount it and start the node instead.",
        };
        let lacks_majority = |group: &GroupHealth| {
            let left = group.voters.iter().filter(|voter| !self.absent.contains_key(&voter.get())).count();
            group.state.is_unavailable() && 2 * left <= group.voters.len()
        };

        if health.group(GroupId::META).is_some_and(lacks_majority) {
            return self.recovery_of_majority();
        }

        let dir = shell::path(self.layout.dir());
        let replace = format!("{} cluster replace-node {node} --dir {dir}", shell::tidelog());
        let needs_it = |group: &&GroupHealth| group.voters.contains(&NodeId(node)) && lacks_majority(group);
        let given_up: Vec<String> =
            health.groups.iter().filter(needs_it).map(|one| one.group.to_string()).collect();

        if given_up.is_empty() {
            let effect =
                format!("Copies the data of the other nodes into a new directory. {LOSES_NOTHING} {old}");
            return shell::run(replace, effect);
        }
        if health.groups.iter().filter(needs_it).any(|group| group.voters.len() > 1) {
            return shell::person(
                "Mount the disks if you can. Otherwise see \"Only data groups lost their majority\" in \
                 docs/operations/lost-quorum.md.",
            );
        }

        let offline = health.findings.iter().filter(|one| one.kind == FindingKind::PartitionsOffline);
        let offline: Vec<String> = offline.map(|one| one.affected.to_string()).collect();
        shell::person(format!(
            "This node has the only replica of raft groups {}. Offline now: {}. {old} A replacement GIVES UP all their \
             records, so make sure that the disk is lost for good. Only then run `{replace} --force`.",
            given_up.join(", "),
            offline.join("; ")
        ))
    }

    fn recovery_of_majority(&self) -> NextStep {
        let has_records =
            |absent: &AbsentNode| matches!(absent.absence, Absence::DiskLost { has_records: true });
        if let Some((node, _)) = self.absent.iter().find(|(_, absent)| has_records(absent)) {
            return shell::person(format!(
                "Node {node} cannot start, but its segments may have acknowledged records that the running node lacks. \
                 Copy {} first. Then follow \"A majority is lost for good\" in docs/operations/lost-quorum.md, and \
                 bring the missing records back from the copy with `tidelog import`.",
                shell::path(&self.layout.data_dir(*node))
            ));
        }

        let left: Vec<u64> = self.layout.nodes().filter(|node| !self.absent.contains_key(node)).collect();
        let &[survivor] = left.as_slice() else {
            return shell::person(
                "A majority of the disks is missing. Mount them if you can. Otherwise choose the node that continues: \
                 see \"Several nodes are left\" in docs/operations/lost-quorum.md.",
            );
        };

        let tidelog = shell::tidelog();
        let data_dir = self.layout.data_dir(survivor);
        let copy = data_dir.with_extension(format!("before-recovery-{}", now().get() / 1000));
        let lost: String = self.absent.keys().map(|node| format!(" --lost-node {node}")).collect();
        let command = format!(
            "{tidelog} down --dir {} && cp -a {data} {} && {tidelog} cluster recover --data-dir {data}{lost} --accept-loss && {}",
            shell::path(self.layout.dir()),
            shell::path(&copy),
            restart(self.layout, survivor),
            data = shell::path(&data_dir),
        );

        let effect = format!(
            "GIVES UP the other disks for good, and all records that node {survivor} has not received. If they are \
             only not mounted, mount them instead. The command copies the directory of node {survivor}, shows what \
             remains, and asks you to confirm. Then run the doctor again."
        );
        shell::run(command, effect)
    }

    /// The step for a cluster of one running node whose replicas have lost state.
    fn recovery_of_only_node(&self, health: &Health) -> Option<NextStep> {
        let [member] = health.nodes.as_slice() else { return None };
        member.report.as_ref()?.replicas.iter().find(|replica| replica.lost_state)?;
        let node = member.info.node.get();
        let down = format!("{} down --dir {} && ", shell::tidelog(), shell::path(self.layout.dir()));
        let start = Start::of_local(self.layout, node);
        Some(directory::recovery_alone(&self.layout.data_dir(node), &start, &down))
    }

    /// Issues the expiring certificates of `nodes`, and makes them load the new ones.
    fn renewal(&self, nodes: &[u64], health: &Health) -> Option<NextStep> {
        let mut commands = Vec::new();
        let mut processes = String::new();
        let reports = health.nodes.iter().filter_map(|member| member.report.as_ref());
        for report in reports.filter(|report| nodes.contains(&report.node.get())) {
            let node = report.node.get();
            let settings = Start::of_local(self.layout, node).settings().ok()?;
            // The verdict's own notice decides that there is a finding. This one only leaves out distant ends.
            let soon = health.time.get().saturating_add(3 * NOTICE_MS);
            for certificate in report.certificates.iter().filter(|one| one.expires.get() < soon) {
                let command = match certificate.purpose {
                    CertificatePurpose::Node => {
                        PemPaths::of_node(Some(&settings), &self.layout.data_dir(node), report.node)?
                            .renewal(&Holder::Node(report.node))?
                    }
                    CertificatePurpose::Kafka => {
                        certificates::kafka_renewal(&settings.path("kafka.tls_cert")?)?
                    }
                    CertificatePurpose::Admin => return None,
                };
                commands.extend(Some(command).filter(|command| !commands.contains(command)));
            }
            processes += &format!(" {}", self.layout.process(node).running().ok()??.pid);
        }

        let effect = "Issues new certificates for a year. The nodes load them without a restart.";
        (!commands.is_empty())
            .then(|| shell::run(format!("{} && kill -HUP{processes}", commands.join(" && ")), effect))
    }
}

/// One step for a finding about several nodes: their different commands, or else the first advice.
fn combined(steps: impl Iterator<Item = NextStep>) -> Option<NextStep> {
    let mut commands = Vec::new();
    let mut effects = Vec::new();
    let mut advice = None;
    for step in steps {
        match step {
            NextStep::Run { command, .. } if commands.contains(&command) => {}
            NextStep::Run { command, effect } => {
                commands.push(command);
                effects.extend(Some(effect).filter(|effect| !effects.contains(effect)));
            }
            NextStep::Person { .. } => advice = Some(step),
            NextStep::Wait { .. } => advice = advice.or(Some(step)),
        }
    }
    if commands.is_empty() { advice } else { Some(shell::run(commands.join(" && "), effects.join(" "))) }
}

/// Looks at a node whose process exists, but that gave no report.
async fn running(layout: &Layout, node: u64, pid: u32, is_paused: bool) -> AbsentNode {
    let absent = |absence, evidence: String| AbsentNode {
        absence,
        evidence: vec![format!("process {pid} {evidence}")],
    };
    if is_paused {
        let step = shell::run(format!("kill -CONT {pid}"), format!("Continues node {node}. {LOSES_NOTHING}"));
        return absent(Absence::Stuck(step), "is paused by a signal or a debugger".to_owned());
    }

    let start = Start::of_local(layout, node);
    let settings = start.settings().ok();
    let mut report = Report::of(String::new());
    if let Some(paths) = PemPaths::of_node(settings.as_ref(), &layout.data_dir(node), NodeId(node)) {
        certificates::check_node(&paths, NodeId(node), &mut report);
    }
    if let Some(found) = report.diagnoses().find(|found| found.kind == Kind::BadCertificate) {
        let step = followed_by(found.next.clone(), &format!("kill -HUP {pid}"));
        return absent(Absence::Stuck(step), format!("runs, but {}", found.summary));
    }

    let addresses = settings.iter().flat_map(|settings| settings.addresses());
    let Some((_, _, admin)) = addresses.into_iter().find(|(key, _, _)| key == "listen.admin") else {
        return absent(Absence::Unreached, "runs".to_owned());
    };
    match Page::get(admin, "/healthz").await {
        Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {
            let effect = format!("Kills node {node} and starts it again. {LOSES_NOTHING}");
            let step = shell::run(format!("{} --kill --force", restart(layout, node)), effect);
            absent(Absence::Stuck(step), format!("hangs: {error}"))
        }
        Ok(_) | Err(_) => {
            absent(Absence::Unreached, "runs: it is still starting, or the network fails".to_owned())
        }
    }
}

/// Examines a node without a process.
fn stopped(layout: &Layout, node: u64) -> AbsentNode {
    let NodeExamination { report, has_records } = node::examine(&Start::of_local(layout, node), Depth::Quick);
    let last_line = files::last_lines(&layout.process(node).log(), 1);
    let mut evidence =
        vec![format!("its process has ended; the last line of its log: {}", without_doctor(&last_line))];
    for Diagnosis { summary, evidence: own, .. } in report.diagnoses() {
        evidence.push(own.first().map_or_else(|| summary.clone(), |first| format!("{summary}: {first}")));
    }

    if report.level == Some(Level::Healthy) {
        evidence.push(format!("nothing found in: {}", report.checked.join(", ")));
    }

    let find = |wanted: fn(Kind) -> bool| report.diagnoses().find(|found| wanted(found.kind));
    let start = format!("{} --no-wait", restart(layout, node));
    let absence = if let Some(found) = find(Kind::prevents_start) {
        match found.kind == Kind::DirectoryInUse {
            true => Absence::Unreached,
            false => Absence::Blocked(followed_by(found.next.clone(), &start)),
        }
    } else if find(Kind::loses_disk).is_some() {
        Absence::DiskLost { has_records }
    } else {
        match find(|kind| kind == Kind::LostState).filter(|found| found.level == Level::DataLost) {
            Some(found) if layout.nodes().count() == 1 => Absence::Blocked(found.next.clone()),
            // Its other groups return, but it never becomes ready.
            Some(found) => Absence::Blocked(shell::run(
                start,
                format!("Starts node {node}, and deletes nothing. {}", found.risk),
            )),
            None => Absence::Stopped,
        }
    };
    AbsentNode { absence, evidence }
}

/// A step, and then `next` if the step is a command.
fn followed_by(step: NextStep, next: &str) -> NextStep {
    match step {
        NextStep::Run { command, effect } => {
            shell::run(format!("{command} && {next}"), format!("{effect} Then the node continues."))
        }
        NextStep::Person { .. } | NextStep::Wait { .. } => step,
    }
}
