//! The keyring of a node: its master keys, its key files, and the key for each append.
//!
//! An encrypted record is lost if its key is lost. Each channel has its own keys, which are stored only
//! *wrapped*, that is, encrypted with a master key. The catalogue (the cluster's replicated metadata) has the
//! wrapped keys, and each node also stores them in key files.
//!
//! | file | content |
//! |---|---|
//! | `keyring` | finds the key for a batch or a password |
//! | `changes` | enabling, rotating, retiring and adopting, with the checks of all members |
//! | `files` | the key files, and the check before a start |
//! | `upkeep` | the background task that brings new keys into the key files, the catalogue and the logs ([`tidelog_state::keys`]) |
//!
//! **Every node has the key files of all channels**, as it has the whole catalogue. So a split, a move or a
//! snapshot carries no key, and a node without a data replica notices a wrong master key too.
//!
//! **No key is lost.** A leader uses a key only after it has synced the file. A node removes a key file only
//! after a catalogue that is confirmed to be current shows that its channel is deleted, or after another file
//! has the same key. If an unsafe recovery has lost keys of the catalogue, the nodes restore these keys from
//! their key files.
//!
//! Not here: the cipher (`tidelog_engine::encryption`), and the key files in the archive
//! (`crate::maintenance`).

mod changes;
mod files;
mod keyring;
mod upkeep;

use std::sync::Arc;

use tidelog_consensus::core::ProposeError;
use tidelog_engine::encryption::{Entropy, KeyError, MasterKeys, SystemEntropy};
use tidelog_state::keys::KeyRefusal;
use tidelog_state::outcome::Refusal;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{Generation, NodeId};
use tidelog_wire::keys::MasterKeyId;

pub use changes::KeyReport;
pub use files::check;
pub(crate) use files::copy_keys;
pub(crate) use keyring::KeyStore;
pub use keyring::{AppendKey, Keyring};
pub(crate) use upkeep::start;

/// What a node needs for encryption at rest.
#[derive(Clone, Debug)]
pub struct Encryption {
    /// The master keys. The set may be empty.
    pub master_keys: MasterKeys,
    /// The source of keys and salts.
    pub entropy: Arc<dyn Entropy>,
    /// Whether the node enables encryption by itself, with its first master key. A new cluster takes no record before that.
    pub required: bool,
}

impl Default for Encryption {
    fn default() -> Self {
        Self { master_keys: MasterKeys::default(), entropy: Arc::new(SystemEntropy), required: false }
    }
}

/// Why the keyring has not done something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the errors")]
pub enum KeysError {
    #[error(
        "E1930 this node does not have the key of channel generation {generation} ready; nothing was done: retry shortly"
    )]
    NotReady { generation: Generation },
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(
        "E1931 this node has no master key; nothing was changed: set `encryption.key_file` or \
         `encryption.key_command` on every node"
    )]
    NoMasterKey,
    #[error(
        "E1932 node {node} does not have master key {master}; nothing was changed: add it to the keys of that node, \
         and send it SIGHUP"
    )]
    NodeLacksKey { node: NodeId, master: MasterKeyId },
    #[error(
        "E1933 node {node} still needs master key {master}; nothing was changed: keep the key until \
         `tidelog keys rotate` to another one has completed"
    )]
    NodeNeedsKey { node: NodeId, master: MasterKeyId },
    #[error(
        "E1934 node {node} does not say which master keys it has; nothing was changed: start it, or remove it from \
         the cluster"
    )]
    NoAnswer { node: NodeId },
    #[error(
        "E1935 {channels} channels and {} nodes have not confirmed the new keys; the cluster continues by itself: start \
         all nodes, and watch `tidelog keys status`",
        .nodes.len()
    )]
    Unfinished { channels: usize, nodes: Vec<NodeId> },
}

impl From<KeyRefusal> for KeysError {
    fn from(refusal: KeyRefusal) -> Self {
        Self::Refused(refusal.into())
    }
}
