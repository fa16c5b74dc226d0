//! The operator who changes cluster settings during the other faults.
//!
//! It gives the archive another URL of the same store or another age of segments, unsets these, and reverts. So the nodes
//! restart their work on the archive while they remove records, serve old ones and take backups. Some changes are
//! mistakes. Nodes that join lack the archive in their files.
//!
//! Each change also sets a registry with its own number, by which the catalogue shows it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_messages::protocol::{Answer, Cluster as _, ConfigAnswer, ConfigRequest, Request, RequestError};
use tidelog_node::runtime::Executor;
use tidelog_state::cluster::NodeState;
use tidelog_state::cluster::settings::Values;
use tidelog_state::machine::Catalogue;
use tokio::sync::oneshot;

use crate::backups::Tool;
use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::environment::configuration::{ALIAS, REGISTRY, SEGMENT_AGE, STORE, URL};
use crate::environment::processes::Processes;
use crate::node::Report;
use crate::oracle::{Violation, holds};
use crate::settings::Settings;
use crate::world::{Event, World};

const REFUSED: &str = "a refused setting changes nothing";
const CONFIRMED: &str = "a confirmed setting takes effect";

/// Time between two looks at a running command, and the longest pause between two commands.
const LOOK_MICROS: u64 = 10_000;
const PAUSE_MICROS: u64 = 2_000_000;

/// The operator of a run with cluster settings.
#[derive(Debug)]
pub(crate) struct SettingsOperator {
    pub(crate) tool: Arc<Tool>,
    chance: Chance,
    has_archive: bool,
    commands: u64,
    running: Option<RunningChange>,
    /// The registries of the changes that must never take effect.
    refused: BTreeSet<String>,
    /// Whether a command with an unknown outcome may still overtake later ones.
    has_lost_answer: bool,
}

#[derive(Debug)]
struct RunningChange {
    /// `None` for a revert.
    registry: Option<String>,
    result: oneshot::Receiver<Result<Answer, RequestError>>,
}

impl SettingsOperator {
    /// `None` for a run without cluster settings.
    pub(crate) fn of(settings: &Settings, processes: &Arc<Processes<Report>>) -> Option<Self> {
        let mut chance = Chance::new(settings.seed).fork(852);
        settings.has_cluster_settings.then(|| Self {
            tool: Tool::new(processes.begin(Arc::default()), chance.fork(1), 1_000),
            chance,
            has_archive: settings.archived_beyond.is_some(),
            commands: 0,
            running: None,
            refused: BTreeSet::new(),
            has_lost_answer: false,
        })
    }

    /// Checks the catalogue of any node.
    pub(crate) fn check(&self, catalogue: &Catalogue) -> Result<(), Violation> {
        let set = catalogue.cluster_settings().set();
        holds(REFUSED, set.get(REGISTRY).is_none_or(|registry| !self.refused.contains(registry)), || {
            format!("{set:?}")
        })
    }

    fn begin(&mut self) {
        self.commands += 1;
        let registry = format!("registry-{}", self.commands);
        let mut set = vec![(REGISTRY, registry.as_str())];
        let mut unset = Vec::new();
        match self.chance.below(if self.has_archive { 8 } else { 4 }) {
            0 => return self.send(ConfigRequest::Revert, None),
            1 => {
                set.extend(self.chance.pick(&[
                    (URL, "unreachable"),
                    ("archive.ulr", STORE),
                    (SEGMENT_AGE, "soon"),
                ]));
                self.refused.insert(registry.clone());
            }
            2 => unset = vec![URL.to_owned(), SEGMENT_AGE.to_owned()],
            3 | 4 => set.extend(self.chance.pick(&[(SEGMENT_AGE, "1"), (SEGMENT_AGE, "2")])),
            _ => set.extend(self.chance.pick(&[(URL, STORE), (URL, ALIAS), (URL, ALIAS)])),
        }

        let set = set.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        self.send(ConfigRequest::Change { set, unset }, Some(registry));
    }

    fn send(&mut self, request: ConfigRequest, registry: Option<String>) {
        let tool = Arc::clone(&self.tool);
        let executor: &dyn Executor = &self.tool.process;
        let result =
            executor.start(Box::pin(async move { tool.call(Request::Config(request), Bytes::new()).await }));
        self.running = Some(RunningChange { registry, result });
    }

    fn ended(
        &mut self,
        registry: Option<String>,
        result: &Result<Answer, RequestError>,
    ) -> Result<(), Violation> {
        match result {
            Ok(Answer::Config(ConfigAnswer::Cluster(config))) => {
                let Some(registry) = registry.filter(|_| !self.has_lost_answer && config.current) else {
                    return Ok(());
                };
                let mut used =
                    config.settings.iter().map(|row| &row.setting).filter(|used| used.key == REGISTRY);
                holds(CONFIRMED, used.all(|used| used.value == registry), || {
                    format!("{registry}: {config:?}")
                })
            }
            Ok(answer) => Err(Violation::of(CONFIRMED, format!("{answer:?}"))),
            Err(error) => {
                self.has_lost_answer |= error.reply.is_none();
                self.refused.extend(registry.filter(|_| error.reply.is_some()));
                Ok(())
            }
        }
    }
}

impl World {
    /// Notes the end of the running command, or begins the next one.
    pub(crate) fn tend_cluster_settings(&mut self) -> Result<(), Violation> {
        let Some(operator) = &mut self.cluster_settings else { return Ok(()) };
        let mut pause = LOOK_MICROS;
        match operator.running.take() {
            None if self.calm => return Ok(()),
            None => operator.begin(),
            Some(mut running) => match running.result.try_recv() {
                Err(_) => operator.running = Some(running),
                Ok(result) => {
                    let text = format!("{:?}: {:?}", running.registry, result.as_ref().map(drop));
                    self.trace.words(self.schedule.now(), "cluster_settings", &text);
                    self.coverage.note(if result.is_ok() {
                        CoverageEvent::ClusterSettingChanged
                    } else {
                        CoverageEvent::ClusterSettingRefused
                    });
                    operator.ended(running.registry, &result)?;
                    pause = operator.chance.below(PAUSE_MICROS);
                }
            },
        }

        self.schedule.after(pause, Event::ClusterSettings);
        Ok(())
    }

    /// Whether a new node would get the archive from the cluster.
    pub(crate) fn shares_archive(&self) -> bool {
        let shared = |catalogue: Arc<Catalogue>| {
            catalogue.cluster_settings().over_file(&Values::new(), &Values::new())
        };
        self.cluster_settings.is_some()
            && self.newest_catalogue().is_some_and(|newest| shared(newest).contains_key(URL))
    }

    /// At the end of a run: describes a command that runs, or a node that does not use the archive of the cluster.
    pub(crate) fn unapplied_setting(&self) -> Option<String> {
        let operator = self.cluster_settings.as_ref()?;
        let catalogue = self.newest_catalogue()?;
        let settings = catalogue.cluster_settings();
        if operator.running.is_some() || settings.trial().is_some() {
            return Some("a trial of cluster settings has not ended".to_owned());
        }

        let expected = settings.set().get(URL).map(String::as_str).or(operator.has_archive.then_some(STORE));
        catalogue.members().find_map(|(node, member)| {
            let handle = self.handle(node).filter(|_| member.state == NodeState::Active)?;
            let url = handle.archive_reader().and(handle.archive_url());
            (url.as_deref() != expected)
                .then(|| format!("node {node} has the archive {url:?}, expected {expected:?}"))
        })
    }
}
