//! Examines the cluster of a profile.
//!
//! 1. It checks the profile and its certificate, and asks for the verdict.
//! 2. For a cluster of `tidelog up`, `local` looks at the processes and stopped nodes, and replaces the verdict's
//!    advice by commands. For systemd and Kubernetes, `supervisor` does that.
//! 3. It compares the chains of all replicas, which no node does by itself.
//! 4. `queues` looks for work queues that lack workers, and `addresses` tries the addresses of the nodes.

use std::path::Path;
use std::time::Duration;

use tidelog_client::{Client, ClientError, Profile};
use tidelog_messages::protocol::{FindingKind, Health, Level, NextStep};
use tidelog_wire::ids::NodeId;

use super::local::Plan;
use super::report::{Diagnosis, Kind, Report};
use super::supervisor::SupervisedNodes;
use super::{addresses, certificates, directory, queues, shell, tokens};
use crate::commands::cluster::compare;
use crate::error::CliError;
use crate::local::Layout;
use crate::online::{self, Timeouts};
use crate::progress;

/// Longest wait for the verdict.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// What the doctor has seen of a cluster.
pub(super) struct ClusterExamination {
    pub(super) report: Report,
    /// The client and the verdict, if a node answers.
    pub(super) answered: Option<(Client, Health)>,
    pub(super) layout: Option<Layout>,
}

pub(super) async fn examine(path: &Path) -> ClusterExamination {
    let mut report = Report::of(format!("cluster of {}", path.display()));
    let profile = match Profile::load(path) {
        Ok(profile) => profile,
        Err(error) => {
            let next = shell::person("Correct the profile, or name another one with --profile.");
            let found =
                Diagnosis::new(Kind::BadProfile, Level::Unavailable, "the profile cannot be used", next);
            report.add(found.because([error.to_string()]).risking("Unknown."));
            report.skip("the cluster");
            report.level = None;
            return ClusterExamination { report, answered: None, layout: None };
        }
    };

    certificates::check_client(path, &profile.credentials, &mut report);
    let layout = path.parent().and_then(|dir| Layout::load(dir).ok()?);
    let layout = layout.filter(|layout| layout.cluster_id() == profile.cluster.to_string());
    Box::pin(examine_with(&profile, Some(path), layout, report)).await
}

/// `path` is `None` if the profile has the certificate of a node.
pub(super) async fn examine_with(
    profile: &Profile,
    path: Option<&Path>,
    layout: Option<Layout>,
    mut report: Report,
) -> ClusterExamination {
    let is_stopped =
        layout.as_ref().is_some_and(|own| matches!(own.check_runs(), Err(CliError::ClusterStopped { .. })));
    let answered = match is_stopped {
        true => Err(VerdictFailure::Silence("no process of a node runs".to_owned())),
        false => progress::during("asking for the verdict", verdict(profile)).await,
    };
    let health = answered.as_ref().ok().map(|(_, health)| health);
    let steps = match (&layout, &answered) {
        (Some(layout), _) => Steps::Local(Plan::of(layout, health, &mut report).await),
        (None, Err(VerdictFailure::Refusal(_))) => Steps::Unknown,
        (None, _) => SupervisedNodes::of(profile, health).await.map_or(Steps::Unknown, Steps::Supervised),
    };

    match &answered {
        Ok((client, health)) => {
            add_verdict(health, path, &steps, &mut report);
            let ((), usage, probes) = tokio::join!(
                check_replicas(client, path, &mut report),
                Box::pin(queues::ask(client)),
                addresses::probe(profile, health)
            );
            queues::check(usage, path, &mut report);
            addresses::check(&probes, health, &mut report);
            tokens::check(client, &mut report).await;
        }
        Err(VerdictFailure::Silence(error) | VerdictFailure::Refusal(error)) => {
            let down = steps.diagnoses(|_| true);
            report.add(no_answer(error, profile, layout.is_some() && !down.is_empty(), &report));
            down.into_iter().for_each(|found| report.add(found));
            report.skip("the verdict, the replicas and the addresses, because no node answers");
            report.level = None;
        }
    }
    ClusterExamination { report, answered: answered.ok(), layout }
}

/// What the doctor knows about how the nodes start.
enum Steps<'a> {
    Local(Plan<'a>),
    Supervised(SupervisedNodes),
    Unknown,
}

impl Steps<'_> {
    /// A finding for each absent node that is `wanted`.
    fn diagnoses(&self, wanted: impl Fn(NodeId) -> bool) -> Vec<Diagnosis> {
        match self {
            Self::Local(plan) => plan.diagnoses(wanted),
            Self::Supervised(nodes) => nodes.diagnoses(wanted),
            Self::Unknown => Vec::new(),
        }
    }
}

enum VerdictFailure {
    Silence(String),
    /// A node runs, so a start does not help.
    Refusal(String),
}

async fn verdict(profile: &Profile) -> Result<(Client, Health), VerdictFailure> {
    let client = online::client_of(profile.clone(), Timeouts::Work);
    let client = client.map_err(|error| VerdictFailure::Refusal(error.to_string()))?;
    match tokio::time::timeout(ANSWER_MAX, Box::pin(client.admin().health())).await {
        Ok(Ok(health)) => Ok((client, health)),
        Ok(Err(error @ ClientError::Unreachable { .. })) => Err(VerdictFailure::Silence(error.to_string())),
        Ok(Err(error)) => Err(VerdictFailure::Refusal(error.to_string())),
        Err(_) => Err(VerdictFailure::Silence(format!("no verdict within {} s", ANSWER_MAX.as_secs()))),
    }
}

/// `has_steps`: later findings say what each node needs.
fn no_answer(error: &str, profile: &Profile, has_steps: bool, report: &Report) -> Diagnosis {
    let next = if has_steps || report.diagnoses().any(|found| found.kind == Kind::BadCertificate) {
        NextStep::Wait { until: "the steps of the other findings are done".to_owned() }
    } else {
        shell::person(
            "Check that the nodes run, that this machine reaches their UDP ports, and that this client may describe \
             the cluster. On the machine of a stopped node, run `tidelog doctor --config FILE`.",
        )
    };
    let nodes =
        profile.nodes.iter().map(|node| format!("the profile has node {} at {}", node.id, node.native));
    Diagnosis::new(Kind::NoAnswer, Level::Unavailable, "no node gives a verdict", next)
        .because(std::iter::once(error.to_owned()).chain(nodes))
        .risking("Unknown. Nodes that are only stopped or unreachable lose nothing.")
}

fn add_verdict(health: &Health, profile: Option<&Path>, steps: &Steps<'_>, report: &mut Report) {
    report.checked.push("verdict of the nodes");
    report.loss_budget = Some(health.loss_budget);
    report.time = health.time;
    if !health.current {
        report.notes.push(format!(
            "node {} has judged without a majority, so newer channels may be missing",
            health.node
        ));
    }

    let is_absence = |kind| matches!(kind, FindingKind::NodeDown | FindingKind::NodeSilent);
    // Nodes come first, because a node that returns ends other findings without a loss.
    let (absent, others): (Vec<_>, Vec<_>) =
        health.findings.iter().cloned().partition(|one| is_absence(one.kind));
    let is_new = |node| absent.iter().all(|finding| !finding.nodes.contains(&node));
    steps.diagnoses(is_new).into_iter().for_each(|found| report.add(found));

    for mut finding in absent.into_iter().chain(others) {
        if let NextStep::Run { command, effect } = &finding.next {
            finding.next = match profile {
                Some(_) => shell::run(shell::with_profile(command, profile), effect),
                None => {
                    shell::person(format!("With the profile of an administrator, run `{command}`. {effect}"))
                }
            };
        }
        match steps {
            Steps::Local(plan) => plan.improve(&mut finding, health),
            Steps::Supervised(nodes) => nodes.improve(&mut finding, health, profile.and_then(Path::parent)),
            Steps::Unknown => {}
        }
        report.add_of_verdict(finding);
    }
}

async fn check_replicas(client: &Client, profile: Option<&Path>, report: &mut Report) {
    let deep = shell::with_profile("tidelog cluster compare --deep", profile);
    report.skip(format!("bytes on the disks that no client or scrub has read yet: `{deep}`"));
    let compared = match compare::by_chains(client).await {
        Ok(compared) => compared,
        Err(error) => {
            let task = "Remove the cause that the error names, then repeat the command.";
            return report.add(directory::failed("whether replicas are equal", error.to_string(), task));
        }
    };

    match compared.not_compared() {
        0 => report.checked.push("equal chains of all replicas"),
        count => report.skip(format!("the chains of {count} replicas that do not answer or lack their log")),
    }

    let differences = compared.differences();
    if !differences.is_empty() {
        let next = shell::person(
            "Stop the producers of these channels, and copy all data directories. Replace no node before you know \
             which history is right: see `tidelog explain E3226`. Report this with `tidelog doctor --bundle FILE`.",
        );
        let found =
            Diagnosis::new(Kind::ReplicasDiffer, Level::DataLost, "replicas have different histories", next);
        report.add(
            found.because(differences).risking("Clients may read other records than were acknowledged."),
        );
    }
}
