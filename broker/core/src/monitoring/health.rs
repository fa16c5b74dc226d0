//! People, scripts and alerts all ask whether the cluster is healthy, and they must get the same answer. This
//! module is the one place that decides it. Its answer is the *verdict*: one word for the whole cluster, and a
//! list of *findings*. A finding is one thing that is wrong, with its evidence, its risk and the next step.
//!
//! 1. Each node [reports](report) what it knows about itself. It judges nothing.
//! 2. The node that a client asks collects the reports of all members. If a link is dead, a peer relays the
//!    report.
//! 3. A [`Survey`] finds the state of each node and raft group from these reports and the catalogue, which is
//!    the replicated metadata of the cluster.
//! 4. The rules in [`findings`] turn the survey into findings. The worst finding decides the verdict.
//!
//! Steps 3 and 4 are pure functions. No step needs a majority. A raft group counts as served only if its
//! leader says so now, so a missing report can only make the verdict worse. But a late report proves no
//! outage: the raft groups that the late node may lead count as unknown. A new raft group that was just split
//! off another gets a few seconds to start.
//!
//! The verdict is a hint for people. It changes nothing in the cluster, except that it stores a note in the
//! catalogue for each loss of records that it finds. So a loss stays visible after its traces are gone.
//!
//! Not here: how the verdict is shown (front-ends and tools), and the list of losses (the catalogue).

mod balance;
mod findings;
mod mirrors;
mod report;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    Answer, BalanceConcerns, EventKind, Health, HealthRequest, KeyProblems, Level, NodeReport, OpenRecords,
    TypedRequest, typed,
};
use tidelog_node::runtime::{Confirmation, NodeHandle};
use tidelog_wire::ids::{GroupId, LogId, NodeId, TimestampMs, with_channel_names};

use super::Monitoring;
use crate::effects::Effects;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::monitoring::usage::queues::{self, NodeQueues};
use balance::{GroupAges, MoveWatch};
use mirrors::KnownMirrors;
use survey::Survey;

/// How long a node waits for the reports of the others.
const REPORTS_MAX: Duration = Duration::from_millis(700);
/// When the reports are collected again while a raft group may be changing its leader, from the start of the
/// survey.
const AGAIN_AT: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(200), Duration::from_millis(500)];
/// Pages and metrics may show a verdict of this age.
const AGE_MAX: Duration = Duration::from_secs(1);
/// The other nodes follow a confirmed time within this time, and save it.
const TIME_SPREADS: Duration = Duration::from_secs(1);
/// Time between two verdicts that nobody has asked for.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// What a node keeps for its reports and verdicts.
#[derive(Debug)]
pub(crate) struct Monitor {
    /// By the monotonic clock.
    started: Duration,
    /// The newest verdict, and when its survey began. The lock lets concurrent callers share one survey.
    newest: tokio::sync::Mutex<Option<(Duration, Arc<Health>)>>,
    ages: Mutex<GroupAges>,
    /// Empty unless this node leads the meta group.
    concerns: Mutex<BalanceConcerns>,
    mirrors: Mutex<KnownMirrors>,
}

impl Monitor {
    pub(crate) fn new(effects: &Effects) -> Self {
        let newest = Default::default();
        let ages = Default::default();
        let concerns = Default::default();
        let mirrors = Default::default();
        Self { started: effects.now(), newest, ages, concerns, mirrors }
    }
}

impl Monitoring<'_> {
    /// Returns the verdict for the whole cluster. It is at most 1 s old, so frequent calls are cheap. Takes up to
    /// 2.6 s if a node does not answer.
    pub async fn health(self) -> Result<Arc<Health>, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        self.verdict(AGE_MAX).await
    }

    /// Computes a verdict every 5 s while this node leads the meta group, until the node stops. So losses are
    /// recorded, stuck moves are found, and the log tells when the level changed, although nobody looks.
    pub async fn watch_health(self) {
        let watch = async {
            let mut level = Level::Healthy;
            let mut stalled = Vec::new();
            let mut moves = MoveWatch::default();
            loop {
                self.context.effects().sleep(WATCH_INTERVAL).await;
                stalled = self.log_stalls(&stalled);
                let Some(handle) = self.context.handle() else { continue };
                self.new_children(handle, &handle.catalogue());
                if handle.leader(GroupId::META) != Some(self.context.node()) {
                    moves = MoveWatch::default();
                    *self.shared.health.concerns.lock() = BalanceConcerns::default();
                    continue;
                }

                let Ok(health) = self.verdict(AGE_MAX).await else { continue };
                let concerns = moves.observe(self.shared.own().cluster(), handle, &health).await;
                *self.shared.health.concerns.lock() = concerns;
                if std::mem::replace(&mut level, health.level) != health.level {
                    match health.findings.first().filter(|_| level != Level::Healthy) {
                        Some(worst) => {
                            tracing::warn!(
                                "health: {}: {}; run `tidelog doctor`",
                                level.name(),
                                worst.summary
                            );
                        }
                        None => tracing::info!("health: {}", level.name()),
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = self.context.stopped() => {}
            () = watch => {}
        }
    }

    /// Confirms that it is about `time`, so that removal by age continues. A second call changes nothing.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] if the clocks of the nodes show another time; [`BrokerError::NotReady`] if this
    /// node is cut off. Nothing was changed.
    pub async fn confirm_time(self, time: TimestampMs) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        if !self.context.catch_up_catalogue().await {
            return Err(not_ready!("the list of nodes"));
        }

        let confirmed = self.context.open()?.confirm_time(time).await;
        if !confirmed.map_err(|error| BrokerError::InvalidRequest { reason: error.to_string() })? {
            let text = "asked to confirm the time of the clocks, which was not in doubt".to_owned();
            return self.context.record_repetition(EventKind::Member, text).await;
        }

        self.context
            .record_event(EventKind::Member, "the time of the clocks was confirmed".to_owned())
            .await?;
        self.context.effects().sleep(TIME_SPREADS).await;
        Ok(())
    }

    pub(crate) async fn answer_health(self, request: HealthRequest) -> Result<Answer, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        match request {
            // A script may have changed something a moment ago, so no earlier verdict is good enough.
            HealthRequest::Verdict => {
                let health = self.verdict(Duration::ZERO).await?;
                Ok(Answer::Health(Box::new(Health::clone(&health))))
            }
            HealthRequest::Report => Ok(Answer::Report(Box::new(self.report(self.context.open()?)))),
            // It takes no turn, so clients could use up the RPCs of the node with it.
            HealthRequest::ReportOf { .. } if self.context.principal.is_some() => {
                Err(invalid_request!("only nodes ask for the report of another one"))
            }
            HealthRequest::ReportOf { node } => {
                let report = self.ask_report(node, typed::node_report()).await;
                let missing = || not_ready!("the report of node {node}");
                report.map(|report| Answer::Report(Box::new(report))).ok_or_else(missing)
            }
            HealthRequest::ConfirmTime { time } => self.confirm_time(time).await.map(|()| Answer::Done),
            HealthRequest::Acknowledge { loss } => {
                self.acknowledge_loss(loss).await?;
                *self.shared.health.newest.lock().await = None;
                Ok(Answer::Done)
            }
        }
    }

    /// A log for which each replica has reported damage, except that of `node`.
    pub(crate) async fn intact_only_on(self, node: NodeId) -> Result<Option<LogId>, BrokerError> {
        let health = Box::pin(self.verdict(Duration::ZERO)).await?;
        let catalogue = self.context.open()?.catalogue();
        let mut damaged: BTreeMap<LogId, BTreeSet<NodeId>> = BTreeMap::new();
        for report in health.nodes.iter().filter_map(|one| one.report.as_ref()) {
            for one in report.damaged.iter().chain(&report.unreadable) {
                damaged.entry(one.log).or_default().insert(report.node);
            }
        }

        Ok(damaged.into_iter().find_map(|(log, nodes)| {
            let group = catalogue.channel_of(log.generation)?.group(log.partition)?;
            let replicas = catalogue.group(group)?.wanted().map(|(_, replica)| replica.node);
            replicas.filter(|at| !nodes.contains(at)).eq([node]).then_some(log)
        }))
    }

    /// A verdict whose survey began at most `age_max` before the call.
    async fn verdict(self, age_max: Duration) -> Result<Arc<Health>, BrokerError> {
        let effects = self.context.effects();
        let handle = self.context.open()?;
        let oldest = effects.now().saturating_sub(age_max);
        let mut newest = self.shared.health.newest.lock().await;
        if let Some((_, health)) = newest.as_ref().filter(|(begun, _)| *begun > oldest) {
            return Ok(Arc::clone(health));
        }

        let begun = effects.now();
        let own = self.shared.own();
        let ((time, reports), mirrors) =
            tokio::join!(Box::pin(own.settled_reports(handle)), Box::pin(own.survey_mirrors()));
        let leader = handle.leader(GroupId::META).filter(|leader| reports.contains_key(leader));
        let reporting: Vec<NodeId> = reports.keys().copied().collect();
        let (settings, keys, held, queues, concerns) = tokio::join!(
            Box::pin(self.shared.settings.of_nodes(&reporting)),
            Box::pin(own.key_problems(handle, &reports)),
            own.held_partitions(&reports),
            Box::pin(own.stuck_queues(&reports)),
            Box::pin(own.balance_concerns(leader)),
        );

        let is_confirmed = handle.confirmation() != Confirmation::Missing;
        let recoveries = handle.unrecorded_recoveries();
        let catalogue = handle.catalogue();
        let directories = handle.other_directories();
        let survey = Survey::new(&catalogue, self.context.node(), time, &reports);
        let stamp = handle.append_time();
        let time_doubt = handle.time_doubt();
        let concerns = concerns.unwrap_or_default();
        let mut survey = Survey { held, queues, mirrors, concerns, directories, stamp, time_doubt, ..survey };

        survey.recoveries = recoveries;
        survey.keys = keys;
        survey.settings = settings;
        survey.excuse_starts(&self.new_children(handle, &catalogue));

        let (mut health, losses) = findings::judge(survey, is_confirmed);
        if handle.is_retired() {
            findings::blame_retired_directory(&mut health);
        } else if handle.is_empty() || handle.groups().is_empty() {
            findings::blame_empty_directory(&mut health, handle.unknown_because());
        }

        // The nodes report errors without the names of channels.
        for line in health.findings.iter_mut().flat_map(|finding| &mut finding.evidence) {
            *line = with_channel_names(line, |generation| catalogue.name_of(generation));
        }

        // A loss stays for good, so an outdated catalogue is no reason for one.
        for loss in losses.into_iter().filter(|_| is_confirmed) {
            handle.note_loss(loss.key, loss.text, loss.logs);
        }
        Ok(Arc::clone(&newest.insert((begun, Arc::new(health))).1))
    }

    /// The reports, and when they were asked for. They are not of one moment: the old leader of a raft group
    /// may report after a planned change, and the new one before it. So a group whose voters run is in trouble
    /// only if it stays so.
    async fn settled_reports(self, handle: &NodeHandle) -> (TimestampMs, BTreeMap<NodeId, NodeReport>) {
        let effects = self.context.effects();
        let mut again = AGAIN_AT.map(|time| effects.after(time)).into_iter();
        loop {
            let time = effects.clock.wall();
            let reports = self.reports(self.report(handle)).await;
            let may_settle =
                Survey::new(&handle.catalogue(), self.context.node(), time, &reports).may_change_leader();
            match again.find(|at| may_settle && !effects.has_passed(*at)) {
                Some(at) => effects.sleep_until(at).await,
                None => return (time, reports),
            }
        }
    }

    /// Logs the stalled tasks of this node that are not `known`. Returns the names of all.
    fn log_stalls(self, known: &[&str]) -> Vec<&'static str> {
        let stalls = self.context.attached().map(|handle| handle.watchdog().stalls()).unwrap_or_default();
        for stall in stalls.iter().filter(|stall| !known.contains(&stall.task)) {
            tracing::error!("{stall}");
        }
        stalls.iter().map(|stall| stall.task).collect()
    }

    /// The reports of all nodes that answer, with the `own` one.
    async fn reports(self, own: NodeReport) -> BTreeMap<NodeId, NodeReport> {
        let asked = own.connected.iter().map(|node| self.ask_report(*node, typed::node_report()));
        let near: Vec<NodeReport> = join_all(asked).await.into_iter().flatten().collect();
        let known: BTreeSet<NodeId> = own.connected.iter().copied().chain([own.node]).collect();
        let routes = near.iter().flat_map(|peer| peer.connected.iter().map(|far| (*far, peer.node)));
        let routes: BTreeMap<NodeId, NodeId> = routes.filter(|(far, _)| !known.contains(far)).collect();
        let asked = routes.into_iter().map(|(node, peer)| self.ask_report(peer, typed::report_of(node)));
        let far = join_all(asked).await.into_iter().flatten();
        far.chain(near).chain([own]).map(|report| (report.node, report)).collect()
    }

    /// The oldest open transaction of each partition, from the nodes that have reported.
    async fn held_partitions(self, reports: &BTreeMap<NodeId, NodeReport>) -> Vec<OpenRecords> {
        let ask = |node: &NodeId| {
            let asked = self.forwarder().ask_at_once(*node, typed::held_partitions());
            self.context.effects().timeout(REPORTS_MAX, asked)
        };
        let nodes = reports.keys().filter(|_| self.transactions().are_supported());
        let answers = join_all(nodes.map(ask)).await.into_iter().flatten().flatten();
        answers.flatten().collect()
    }

    /// The work queues that may be a finding, from the nodes that have reported.
    async fn stuck_queues(self, reports: &BTreeMap<NodeId, NodeReport>) -> NodeQueues {
        let ask = |node: &NodeId| {
            let asked = self.forwarder().ask_at_once(*node, typed::node_queues(false));
            self.context.effects().timeout(REPORTS_MAX, asked)
        };
        let has_subscribed =
            self.context.attached().is_ok_and(|handle| handle.catalogue().share_groups().subscriptions() > 0);
        let answers = join_all(reports.keys().filter(|_| has_subscribed).map(ask)).await;
        queues::merged(answers.into_iter().flatten().flatten())
    }

    /// The problems with keys of the nodes that have reported. A cluster without master keys has none.
    async fn key_problems(
        self,
        handle: &NodeHandle,
        reports: &BTreeMap<NodeId, NodeReport>,
    ) -> Vec<(NodeId, KeyProblems)> {
        let ask = |node: NodeId| async move {
            let asked = self.forwarder().ask_at_once(node, typed::key_problems());
            let problems = self.context.effects().timeout(REPORTS_MAX, asked).await.ok()?.ok()?;
            Some((node, problems))
        };
        if handle.catalogue().master_key().is_none() && handle.keyring().master_keys().is_empty() {
            return Vec::new();
        }
        join_all(reports.keys().copied().map(ask)).await.into_iter().flatten().collect()
    }

    /// Takes no turn of the forwarded requests, so that slow ones never make a node look silent.
    async fn ask_report(self, node: NodeId, request: TypedRequest<NodeReport>) -> Option<NodeReport> {
        let asked = self.forwarder().ask_at_once(node, request);
        self.context.effects().timeout(REPORTS_MAX, asked).await.ok()?.ok()
    }
}
