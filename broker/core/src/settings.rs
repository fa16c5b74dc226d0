//! The settings of the archive, the OIDC provider and the schema registry must be equal on all nodes, and
//! operators want to change them without a restart. So the *catalogue*, the replicated metadata of the cluster,
//! stores them as *cluster settings*.
//!
//! The catalogue has the values as text, and on each node they override the values in the configuration file.
//! The broker knows only that there is one *section* of keys for each of the three services. Its
//! [`LocalSettings`] parse the keys, and connect to the services.
//!
//! | file | content |
//! |---|---|
//! | `following` | a node applies the settings of its catalogue, and shares the settings of its file with the cluster |
//! | `changing` | the node that an administrator asks lets all nodes try a change, and then commits it |
//! | `trial` | the part of one node in that trial |
//! | `error` | why a change is refused |
//!
//! Not here: which value wins (`tidelog_state::cluster::settings`), and the reports about nodes that disagree
//! (`crate::monitoring`).

mod changing;
mod error;
mod following;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidelog_archive::Objects;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    ClusterConfig, ConfigAnswer, ConfigRequest, NodeSettings, RevertedSetting, SettingOfNodes,
    UnusableSection, UsedSetting, ValueSource, typed,
};
use tidelog_node::runtime::ArchiveConfig;
use tidelog_state::cluster::NodeState;
use tidelog_state::cluster::settings::{ClusterSettings, Values};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::NodeId;

use crate::context::Context;
use crate::error::{BrokerError, not_ready};
use crate::forwarding;
use error::Refusal;

/// The key with the address of the archive.
pub(crate) const ARCHIVE_URL: &str = "archive.url";
/// The key with the administrators. Only the files have it, so that no client can make itself one.
pub(crate) const ADMINS: &str = "access.admins";

/// How long a node waits for the settings of another one.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Pause before a node is asked again.
const PAUSE: Duration = Duration::from_millis(50);

/// The keys of one service. A node applies each section on its own, so a mistake in one leaves the others working.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// The object store of the archive.
    Archive,
    /// The providers of tokens.
    Oidc,
    /// The schema registry.
    Schemas,
}

impl Section {
    /// All sections.
    pub const ALL: [Self; 3] = [Self::Archive, Self::Oidc, Self::Schemas];

    /// The text before the first dot of its keys.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Archive => "archive",
            Self::Oidc => "oidc",
            Self::Schemas => "schemas",
        }
    }
}

/// The configuration of a node, and its connections to the services. `over` are the values that replace those of its
/// file. Clients see each error, so it has no secret.
pub trait LocalSettings: Debug + Send + Sync {
    /// The cluster settings in the file, without defaults, and without the sections that have no address.
    fn file(&self) -> Values;

    /// Fails unless `key` is a cluster setting.
    fn check_key(&self, key: &str) -> Result<(), String>;

    /// All cluster settings of a section, ascending by key. Those of `over` have the source [`ValueSource::Cluster`].
    /// It has no effect.
    fn resolve(&self, section: Section, over: &Values) -> Result<Vec<UsedSetting>, String>;

    /// Checks that the OIDC provider or the registry answers. It changes nothing.
    fn try_service<'a>(&'a self, section: Section, over: &'a Values) -> BoxFuture<'a, Result<(), String>>;

    /// Fails if the service needs the file of a secret, and the node cannot read it now.
    fn check_secret<'a>(&'a self, section: Section, over: &'a Values) -> BoxFuture<'a, Result<(), String>>;

    /// The store of the archive for a trial. Its use leaves no trace on the node.
    fn open_store(&self, over: &Values) -> Result<Option<Arc<dyn Objects>>, String>;

    /// The archive for the node.
    fn archive(&self, over: &Values) -> Result<Option<ArchiveConfig>, String>;

    /// From now on, the front-ends use these values of the section.
    fn activate(&self, section: Section, over: &Values) -> Result<(), String>;

    /// From now on, the front-ends do without the service.
    fn switch_off(&self, section: Section);
}

/// The cluster settings, for one client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings<'a> {
    context: &'a Arc<Context>,
    shared: &'a Arc<SettingsState>,
}

/// The state of cluster settings on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct SettingsState {
    own: Arc<Context>,
    forwarding: Arc<forwarding::ForwardingState>,
    local: OnceLock<Arc<dyn LocalSettings>>,
    applied: Mutex<AppliedSettings>,
    /// The sections whose secret the node could not read at its last check, and why.
    lacking_secret: Mutex<BTreeMap<Section, String>>,
    trial: Mutex<Option<trial::Trial>>,
}

/// What this node uses.
#[derive(Clone, Debug, Default)]
struct AppliedSettings {
    revision: u64,
    /// The values of each section, or why it is switched off.
    sections: BTreeMap<Section, Result<Vec<UsedSetting>, String>>,
}

impl AppliedSettings {
    /// Whether the section works, with these values from any source.
    fn has(&self, section: Section, values: &[UsedSetting]) -> bool {
        let Some(Ok(used)) = self.sections.get(&section) else { return false };
        let is_equal =
            |(one, other): (&UsedSetting, &UsedSetting)| one.key == other.key && one.value == other.value;
        used.len() == values.len() && used.iter().zip(values).all(is_equal)
    }
}

impl SettingsState {
    pub(crate) fn new(own: &Arc<Context>, forwarding: &Arc<forwarding::ForwardingState>) -> Self {
        Self {
            own: Arc::clone(own),
            forwarding: Arc::clone(forwarding),
            local: OnceLock::new(),
            applied: Mutex::default(),
            lacking_secret: Mutex::default(),
            trial: Mutex::new(None),
        }
    }

    pub(crate) const fn serve<'a>(self: &'a Arc<Self>, context: &'a Arc<Context>) -> Settings<'a> {
        Settings { context, shared: self }
    }

    fn local(&self) -> Result<&Arc<dyn LocalSettings>, BrokerError> {
        self.local.get().ok_or_else(|| not_ready!("the configuration"))
    }

    /// The settings of those `nodes` that answer. Empty if this node does not follow the cluster settings.
    pub(crate) async fn of_nodes(&self, nodes: &[NodeId]) -> Vec<(NodeId, NodeSettings)> {
        let ask = |node: NodeId| async move {
            let asked = self.forwarding.own().ask_at_once(node, typed::node_settings());
            Some((node, self.own.effects().timeout(ANSWER_MAX, asked).await.ok()?.ok()?))
        };
        if self.local.get().is_none() {
            return Vec::new();
        }
        futures_util::future::join_all(nodes.iter().copied().map(ask)).await.into_iter().flatten().collect()
    }

    fn of_this_node(&self) -> Result<NodeSettings, BrokerError> {
        self.local()?;
        let AppliedSettings { revision, sections } = self.applied.lock().clone();
        let admins: Vec<String> = self.own.admins().iter().map(ToString::to_string).collect();
        let admins =
            UsedSetting { key: ADMINS.to_owned(), value: admins.join(","), source: ValueSource::File };
        let mut own = NodeSettings { revision, used: vec![admins], unusable: Vec::new() };

        for (section, values) in sections {
            let reason = match values {
                Ok(values) => {
                    own.used.extend(values);
                    self.lacking_secret.lock().get(&section).cloned()
                }
                Err(reason) => Some(reason),
            };

            let node = self.own.node();
            let section = section.name().to_owned();
            own.unusable.extend(reason.map(|reason| UnusableSection { node, section, reason }));
        }
        Ok(own)
    }
}

impl Settings<'_> {
    pub(crate) async fn answer(self, request: ConfigRequest) -> Result<ConfigAnswer, BrokerError> {
        match request {
            ConfigRequest::Show => {
                self.context.check_cluster(Operation::DescribeConfigs)?;
                self.show().await.map(ConfigAnswer::Cluster)
            }
            ConfigRequest::OfNode => {
                self.context.check_cluster(Operation::DescribeConfigs)?;
                self.shared.of_this_node().map(ConfigAnswer::Node)
            }
            ConfigRequest::Change { set, unset } => {
                self.check_administrator()?;
                self.change(set, &unset).await.map(ConfigAnswer::Cluster)
            }
            ConfigRequest::Revert => {
                self.check_administrator()?;
                self.revert().await.map(ConfigAnswer::Cluster)
            }
            ConfigRequest::Try { token, values } => {
                self.check_administrator()?;
                self.shared.try_values(token, &values.into_iter().collect()).map(ConfigAnswer::Tried)
            }
        }
    }

    /// No rule is enough. An issuer can name an administrator, and an archive gets all records.
    fn check_administrator(self) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let Some(principal) = self.context.limited_client() else { return Ok(()) };
        let refusal = Refusal::NoAdministrator { principal: principal.clone() };
        self.context.log_refusal(&refusal.to_string());
        Err(refusal.into())
    }

    /// Waits a moment for nodes that have not applied the newest settings yet.
    async fn show(self) -> Result<ClusterConfig, BrokerError> {
        let handle = self.context.open()?;
        let effects = self.context.effects();
        let current = self.context.catch_up_catalogue().await;
        let catalogue = handle.catalogue();
        let deadline = effects.after(ANSWER_MAX);
        let is_behind = |own: &NodeSettings| own.revision < catalogue.cluster_settings().revision();

        loop {
            let forwarder = self.shared.forwarding.own();
            let mut answers = forwarder.ask_all(typed::node_settings(), ANSWER_MAX).await;
            if effects.has_passed(deadline) || !answers.iter().any(|(_, own)| is_behind(own)) {
                answers.retain(|(_, own)| !is_behind(own));
                return Ok(ClusterConfig { current, ..summary(&catalogue, answers) });
            }
            effects.sleep(PAUSE).await;
        }
    }
}

fn summary(catalogue: &Catalogue, answers: Vec<(NodeId, NodeSettings)>) -> ClusterConfig {
    let mut unanswered = members(catalogue);
    let mut nodes_by_value: BTreeMap<UsedSetting, Vec<NodeId>> = BTreeMap::new();
    let mut unusable = Vec::new();
    for (node, own) in answers {
        unanswered.retain(|member| *member != node);
        unusable.extend(own.unusable);
        for setting in own.used {
            nodes_by_value.entry(setting).or_default().push(node);
        }
    }

    let settings =
        nodes_by_value.into_iter().map(|(setting, nodes)| SettingOfNodes { setting, nodes }).collect();
    let revert = reverted(catalogue.cluster_settings());
    ClusterConfig { settings, unusable, unanswered, revert, current: false }
}

fn reverted(settings: &ClusterSettings) -> Vec<RevertedSetting> {
    let Some(previous) = settings.previous() else { return Vec::new() };
    let keys: BTreeSet<&String> = previous.keys().chain(settings.set().keys()).collect();
    let changed = keys.into_iter().filter(|key| previous.get(*key) != settings.set().get(*key));
    changed.map(|key| RevertedSetting { key: key.clone(), value: previous.get(key).cloned() }).collect()
}

fn members(catalogue: &Catalogue) -> Vec<NodeId> {
    catalogue
        .members()
        .filter(|(_, member)| member.state != NodeState::Removed)
        .map(|(node, _)| node)
        .collect()
}
