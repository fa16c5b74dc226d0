//! The commands for nodes that systemd or Kubernetes runs.
//!
//! A node that is down cannot say how it starts, so the doctor reads that from the addresses:
//!
//! | addresses | supervisor |
//! |---|---|
//! | `RELEASE-N.RELEASE.NAMESPACE.svc` for node N | Kubernetes, with the Helm chart |
//! | all nodes have the ports of `tidelog cluster init` | systemd, with the unit of the package |
//!
//! From here the doctor sees no disk. So it starts a node only after the doctor on that machine has found nothing. A step
//! that gives a disk up is a task for a person, and waits until all other nodes run.
//!
//! Not here: the nodes of `tidelog up` (`super::local`).

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::future::join_all;
use tidelog_client::Profile;
use tidelog_messages::protocol::{Finding, FindingKind, Health, Level, NextStep};
use tidelog_wire::address::{Address, Host};
use tidelog_wire::certificates::CertificatePurpose;
use tidelog_wire::ids::{GroupId, NodeId};

use super::certificates::DAYS;
use super::report::{Diagnosis, Kind};
use super::{addresses, directory, shell};
use crate::files;
use crate::local::is_remote;
use crate::online::Timeouts;
use crate::profiles::{ADMIN_PORT, NATIVE_PORT};

/// The configuration that the unit of the package names.
pub(super) const CONFIG: &str = "/etc/tidelog/config.toml";
/// The data directory that `tidelog cluster init` configures.
const DATA: &str = "/var/lib/tidelog/data";
/// Starts the unit on this machine.
pub(super) const START: &str = "sudo systemctl start tidelog";

/// Whether this machine has the unit.
pub(super) fn has_unit() -> bool {
    let folders = ["/etc", "/usr/local/lib", "/usr/lib", "/lib"];
    folders.iter().any(|folder| files::exists(&Path::new(folder).join("systemd/system/tidelog.service")))
}

#[derive(Debug, PartialEq, Eq)]
enum Supervisor {
    /// `sudo` begins a command of root on the machine `host`.
    Systemd { host: String, sudo: String },
    /// `kubectl` has the namespace.
    Kubernetes { kubectl: String, pod: String },
}

impl Supervisor {
    /// A node has chosen these addresses. A host that parses has no character with a meaning for a shell.
    fn of(node: NodeId, native: &str, admin: &str) -> Option<Self> {
        let address: Address = native.parse().ok()?;
        let host = Some(address.host().to_string()).filter(|host| !host.starts_with('-'))?;
        if let [pod, release, namespace, "svc", ..] = host.split('.').collect::<Vec<_>>().as_slice() {
            let kubectl = format!("kubectl --namespace {namespace}");
            let pod = (*pod).to_owned();
            return (pod == format!("{release}-{node}")).then_some(Self::Kubernetes { kubectl, pod });
        }

        let has_ports = address.port() == NATIVE_PORT
            && admin == format!("https://{}", Address::new(address.host(), ADMIN_PORT));
        if !has_ports || matches!(address.host(), Host::Ip(ip) if ip.is_loopback()) {
            return None;
        }

        let is_here = has_unit() && !is_remote(native);
        Some(Self::Systemd {
            sudo: if is_here { "sudo".to_owned() } else { format!("ssh {host} sudo") },
            host,
        })
    }

    /// The step for a node that does not answer.
    fn start(&self, node: NodeId) -> NextStep {
        match self {
            Self::Systemd { sudo, .. } => shell::run(
                format!("{sudo} tidelog doctor --quick --config {CONFIG} && {sudo} systemctl start tidelog"),
                format!(
                    "Examines node {node} on its machine, and starts the unit of the package if nothing is found. \
                     Otherwise take the steps that it prints on that machine. If the machine is gone, see \
                     docs/operations/replace.md."
                ),
            ),
            Self::Kubernetes { kubectl, pod } => shell::run(
                format!("{kubectl} describe pod {pod}"),
                format!(
                    "Shows why the pod waits, or its last error. Run it outside of the pods. {}",
                    self.hints()
                ),
            ),
        }
    }

    fn hints(&self) -> String {
        let (log, restart) = match self {
            Self::Systemd { sudo, .. } => {
                (format!("{sudo} journalctl -u tidelog -n 50"), format!("{sudo} systemctl restart tidelog"))
            }
            Self::Kubernetes { kubectl, pod } => {
                (format!("{kubectl} logs {pod} --tail 50"), format!("{kubectl} delete pod {pod}"))
            }
        };
        format!("`{log}` shows its log, and `{restart}` restarts it.")
    }
}

/// What a node that the others miss tells this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Absence {
    NoAnswer,
    /// It runs without any replica.
    Empty,
    Runs,
}

/// The nodes of a cluster with their supervisors.
#[derive(Debug)]
pub(super) struct SupervisedNodes {
    nodes: BTreeMap<NodeId, Supervisor>,
    absent: BTreeMap<NodeId, Absence>,
}

impl SupervisedNodes {
    /// `None` unless the addresses show the supervisor of each node.
    pub(super) async fn of(profile: &Profile, health: Option<&Health>) -> Option<Self> {
        let members = health.map(|health| health.nodes.as_slice()).unwrap_or_default();
        let registered = members.iter().map(|one| &one.info).filter(|info| !info.native.is_empty());
        let mut all: Vec<_> = registered.map(|info| (info.node, &info.native, &info.admin)).collect();
        if all.is_empty() {
            all.extend(profile.nodes.iter().map(|one| (one.id, &one.native, &one.admin)));
        }

        let nodes =
            all.iter().map(|&(node, native, admin)| Some((node, Supervisor::of(node, native, admin)?)));
        let nodes = nodes.collect::<Option<_>>()?;
        all.retain(|(node, _, _)| !members.iter().any(|one| one.info.node == *node && one.report.is_some()));

        let asked = all.into_iter().map(|(node, native, _)| async move {
            match addresses::status(profile, node, native, Timeouts::Look).await {
                Ok(status) if status.groups.is_empty() => (node, Absence::Empty),
                Ok(_) => (node, Absence::Runs),
                Err(_) => (node, Absence::NoAnswer),
            }
        });
        Some(Self { nodes, absent: join_all(asked).await.into_iter().collect() })
    }

    /// A finding for each node that does not answer and is `wanted`.
    pub(super) fn diagnoses(&self, wanted: impl Fn(NodeId) -> bool) -> Vec<Diagnosis> {
        let is_silent = |node| self.absent.get(&node) == Some(&Absence::NoAnswer) && wanted(node);
        let silent = self.nodes.iter().filter(|(node, _)| is_silent(**node));
        let diagnosis = |(node, supervisor): (&NodeId, &Supervisor)| {
            let summary = format!("node {node} does not answer");
            let found = Diagnosis::new(Kind::NodeDown, Level::Unavailable, summary, supervisor.start(*node));
            Diagnosis { nodes: vec![*node], ..found.risking("Unknown, because its disk was not examined.") }
        };
        silent.map(diagnosis).collect()
    }

    /// Adds commands to a finding about one node that asks for a person. `dir` has the profile.
    pub(super) fn improve(&self, finding: &mut Finding, health: &Health, dir: Option<&Path>) {
        let &[node] = finding.nodes.as_slice() else { return };
        let Some(supervisor) = self.nodes.get(&node) else { return };
        let kind = finding.kind;
        let absence = self.absent.get(&node).copied();
        if let (FindingKind::ReplicaHalted, Supervisor::Systemd { sudo, .. }, [only]) =
            (kind, supervisor, health.nodes.as_slice())
            && only.report.iter().flat_map(|report| &report.replicas).any(|replica| replica.lost_state)
        {
            finding.next = shell::run(recovery(sudo, "", ""), directory::RECOVERY_ALONE);
        }

        let NextStep::Person { task } = &finding.next else { return };
        let with_hints = format!("{task} {}", supervisor.hints());
        finding.next = match (kind, absence) {
            (FindingKind::NodeDown, Some(Absence::NoAnswer)) => supervisor.start(node),
            (FindingKind::NodeDown, Some(Absence::Empty)) => {
                shell::person(with_hints + self.after_lost_disk(node, health).unwrap_or_default().as_str())
            }
            (FindingKind::NodeDown, Some(Absence::Runs)) => {
                finding.evidence.push("its process runs, and answers this machine".to_owned());
                shell::person(with_hints)
            }
            (FindingKind::NodeSilent | FindingKind::ReplicaHalted | FindingKind::TaskStalled, _) => {
                shell::person(with_hints)
            }
            (FindingKind::CertificateExpiring, _) => {
                renewal(supervisor, node, health, dir).unwrap_or_else(|| finding.next.clone())
            }
            (_, _) => return,
        };
    }

    /// The sentences that give up the old disk of the empty `node`. `None` if that needs more than one command.
    fn after_lost_disk(&self, node: NodeId, health: &Health) -> Option<String> {
        if self.absent.values().any(|absence| *absence != Absence::Empty) {
            return None;
        }

        let meta = health.group(GroupId::META)?;
        if meta.state.is_served() {
            let Supervisor::Systemd { sudo, .. } = self.nodes.get(&node)? else { return None };
            return Some(format!(
                " A replacement GIVES UP what only that volume has, so make sure that it is lost. Only then run \
                 `{sudo} systemctl stop tidelog && {sudo} -u tidelog timeout --foreground --preserve-status 30 tidelogd \
                 --config {CONFIG} --join && {sudo} systemctl start tidelog`."
            ));
        }
        if !meta.state.is_unavailable() {
            return None;
        }

        let left: Vec<_> = self.nodes.iter().filter(|(node, _)| !self.absent.contains_key(node)).collect();
        let &[(survivor, Supervisor::Systemd { sudo, .. })] = left.as_slice() else { return None };
        let lost: String = self.absent.keys().map(|node| format!(" --lost-node {node}")).collect();
        let copy = format!("{sudo} cp -a {DATA} {DATA}.before-recovery-{} && ", health.time.get() / 1000);
        meta.voters.iter().any(|voter| voter != survivor).then(|| {
            format!(
                " A recovery GIVES UP all records that node {survivor} has not received, so make sure that the volumes \
                 of all empty nodes are lost. Node {survivor} needs space for a copy of its data directory; copy a raft \
                 volume yourself. Only then run `{}`.",
                recovery(sudo, &copy, &lost)
            )
        })
    }
}

/// Stops a unit, recovers its node with further `flags`, and starts it. `copy` ends with `&&`, or is empty.
fn recovery(sudo: &str, copy: &str, flags: &str) -> String {
    // The confirmation needs a terminal.
    let asking = sudo.replacen("ssh ", "ssh -t ", 1);
    format!(
        "{sudo} systemctl stop tidelog && {copy}{asking} tidelog cluster recover --data-dir {DATA}{flags} --accept-loss \
         && {sudo} systemctl start tidelog"
    )
}

/// Renews the certificate of `node` that expires first. For systemd, `dir` must be that of `tidelog cluster init`.
fn renewal(supervisor: &Supervisor, node: NodeId, health: &Health, dir: Option<&Path>) -> Option<NextStep> {
    let Supervisor::Systemd { host, sudo } = supervisor else {
        return Some(shell::person(
            "Run certificates.sh again, as at the installation, or renew your own Secret. No pod restarts. See \
             docs/operations/kubernetes.md.",
        ));
    };

    let report = health.nodes.iter().find(|one| one.info.node == node)?.report.as_ref()?;
    let is_own =
        report.certificates.iter().min_by_key(|one| one.expires)?.purpose == CertificatePurpose::Node;
    let (ca, issue, issued, installed) = match is_own {
        true => ("ca", format!("issue --node {node}"), format!("node-{node}"), "node"),
        false => ("kafka-ca", format!("kafka --host {host}"), host.clone(), "host"),
    };
    let ca = dir.filter(|dir| files::exists(&dir.join("hosts.toml")))?.join(ca);
    let ca = files::exists(&ca.join("ca.key")).then(|| shell::path(&ca))?;

    // `tee` keeps the owner and the mode of a file.
    let [key, cert] = ["key", "pem"]
        .map(|end| format!("{sudo} tee /etc/tidelog/{installed}.{end} < {ca}/{issued}.{end} > /dev/null"));
    let command = format!(
        "{} certs {issue} --dir {ca} --days {DAYS} && {key} && {cert} && {sudo} systemctl reload tidelog",
        shell::tidelog()
    );
    Some(match is_own {
        true => shell::run(
            command,
            format!("Gives node {node} a certificate for {DAYS} days, without a restart."),
        ),
        false => shell::person(format!(
            "Make sure that Kafka clients and browsers trust {ca}/ca.pem, and know this node only as {host}. Only then \
             run `{command}`. Otherwise see docs/operations/certificates.md."
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_a_node_show_its_supervisor() {
        let hints = |native, admin| Supervisor::of(NodeId(1), native, admin).map(|found| found.hints());
        let pod = hints("log-1.log.streams.svc:7400", "").unwrap();
        assert!(pod.contains("`kubectl --namespace streams delete pod log-1`"), "{pod}");

        let unit = hints("192.0.2.7:7400", "https://192.0.2.7:7403").unwrap();
        assert!(unit.contains("`ssh 192.0.2.7 sudo systemctl restart tidelog`"), "{unit}");
        for (native, admin) in [
            ("log-2.log.streams.svc:7400", ""),
            ("192.0.2.7:7410", "https://192.0.2.7:7413"),
            ("127.0.0.1:7400", "https://127.0.0.1:7403"),
            ("a;reboot:7400", "https://a;reboot:7403"),
            ("-v:7400", "https://-v:7403"),
        ] {
            assert_eq!(hints(native, admin), None, "{native}");
        }
    }
}
