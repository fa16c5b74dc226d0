//! Cluster settings: the keys of the configuration that must be equal on all nodes.
//!
//! No message has a secret, because secrets stay in the files of the nodes.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{GroupId, NodeId};

use crate::enum_table::enum_table;

/// A request about cluster settings. Any node answers. Add new variants at the end only, because their order is the
/// encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum ConfigRequest {
    /// Returns the settings that the nodes use.
    Show,
    /// Sets some keys, and leaves others to the files again. All running nodes try the result first.
    Change { set: Vec<(String, String)>, unset: Vec<String> },
    /// Returns to the values before the last change, after the same trial.
    Revert,
    /// Returns the settings that the answering node uses.
    OfNode,
    /// Begins or continues the part of the answering node in a trial. `values` are all values of administrators.
    Try { token: u64, values: Vec<(String, String)> },
}

impl ConfigRequest {
    /// Whether it changes the cluster.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        matches!(self, Self::Change { .. } | Self::Revert)
    }
}

/// The answer to a [`ConfigRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ConfigAnswer {
    /// To `Show`, `Change` and `Revert`.
    Cluster(ClusterConfig),
    /// To `OfNode`.
    Node(NodeSettings),
    /// To `Try`. `None` while the node still tries.
    Tried(Option<PassedTrial>),
}

/// A node can use the values of a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PassedTrial {
    /// Whether it would stop using its present archive.
    pub leaves_archive: bool,
    /// The raft groups that it leads. The next archive has their old records.
    pub checked: Vec<GroupId>,
}

enum_table! {
    /// Where a node has a value from.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
    #[serde(rename_all = "snake_case")]
    pub enum ValueSource {
        /// An administrator has set it for the cluster.
        Cluster => "cluster",
        /// Its own file, flags or environment.
        File => "file",
        /// Its file lacks the section, and other nodes have shared theirs.
        OtherFiles => "other files",
        /// Nobody has set it.
        Default => "default",
    }

    /// The name for people.
    pub const fn name(self);
}

/// The value of a key on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
pub struct UsedSetting {
    /// The key.
    pub key: String,
    /// The value, as its flag would have it.
    pub value: String,
    /// Where it comes from.
    pub source: ValueSource,
}

/// A section whose values a node cannot use. It has switched the section off, unless it only lacks a secret that it had before.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct UnusableSection {
    /// The node.
    pub node: NodeId,
    /// `archive`, `oidc` or `schemas`.
    pub section: String,
    /// The error.
    pub reason: String,
}

/// The settings of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeSettings {
    /// The revision of the cluster settings that it has applied.
    pub revision: u64,
    /// The values of its usable sections, and `access.admins`.
    pub used: Vec<UsedSetting>,
    /// The other sections.
    pub unusable: Vec<UnusableSection>,
}

/// A value, and the nodes that use it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct SettingOfNodes {
    /// The key with its value.
    #[serde(flatten)]
    pub setting: UsedSetting,
    /// The nodes, in ascending order.
    pub nodes: Vec<NodeId>,
}

/// What a revert would do with a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct RevertedSetting {
    /// The key.
    pub key: String,
    /// Its value before the last change. `None`: the files decided.
    pub value: Option<String>,
}

/// The settings of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ClusterConfig {
    /// Ascending by key. A key has several items if the nodes have different values or sources.
    pub settings: Vec<SettingOfNodes>,
    /// The sections that nodes have switched off.
    pub unusable: Vec<UnusableSection>,
    /// The members that have not answered, or have not applied the newest settings yet.
    pub unanswered: Vec<NodeId>,
    /// What a revert would do. Empty if no administrator has changed a setting.
    pub revert: Vec<RevertedSetting>,
    /// Whether a majority has confirmed that no newer settings exist.
    pub current: bool,
}
