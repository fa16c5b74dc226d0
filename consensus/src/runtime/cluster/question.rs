//! Requests to other nodes that are not raft messages.
//!
//! A request is one byte for its kind, then its content:
//!
//! | kind | content | answer |
//! |---:|---|---|
//! | 0 | a command for the meta group: context and data of an entry (`crate::entry`) | see [`super::meta_requests`] |
//! | 1 | none; requests reports about the sender's replicas | see [`super::readiness`] |
//! | 2 | none; requests the time of the receiver's clock | ms since 1970 (8) |
//! | 3 | a group and a replica (8 + 8); asks whether this replica runs on the receiver | 1 or 0 (1) |
//! | 4 | a group and the sender's replica (8 + 8); asks the leader of the group whether it may be replaced | 1 or 0 (1) |
//! | 5 | none; requests a read index of the meta group | the index (8), or nothing |
//! | 6 | a set of groups whose leaders the sender does not know | see [`super::peer_views`] |
//! | 7 | as 0; the receiver sends the command on to the leader, which the sender cannot reach | see [`super::meta_requests`] |
//!
//! Not here: the answers (`super::meta_requests`).

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use raft::eraftpb::Entry;
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::member_state::LISTED_MAX;
use crate::entry::{self, Command, EntryError, MetaCommand};
use crate::runtime::handle::NodeHandle;
use crate::transport::TransportError;

/// Bytes of an entry's context for a meta command.
const CONTEXT_BYTES: usize = 4;

/// Why this node refuses a request of another node. The other node gets the text.
#[derive(Debug, thiserror::Error)]
pub(in crate::runtime) enum AskRefusal {
    /// This node has no running replicas.
    #[error("E1330 this node is starting or stopping: retry later, or use another node")]
    NotRunning,
    /// A newer release sent the request, or it is damaged.
    #[error("E1331 this release does not know the request: run the same release on all nodes")]
    UnknownKind,
    /// The command in the request cannot be decoded.
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// A node tries to register another node.
    #[error(
        "E1332 node {node} tries to register as node {other}: compare the certificate and `node` of its \
         configuration"
    )]
    OtherNode { node: NodeId, other: NodeId },
    /// A node may send this command only for itself, or never.
    #[error("E1333 node {node} may not request {what}: report this as a bug")]
    NotAllowed { node: NodeId, what: &'static str },
    /// The node belongs to another cluster.
    #[error(transparent)]
    Cluster(#[from] TransportError),
}

/// A request to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Question {
    /// Propose this command to the meta group.
    Propose(MetaCommand),
    /// Report about the sender's replicas, for the groups that you lead.
    MyReplicas,
    /// Tell the time of your clock.
    Time,
    /// Does this replica run on your node?
    Runs(GroupId, ReplicaId),
    /// May my halted replica be replaced, according to the group's leader?
    MayReplace(GroupId, ReplicaId),
    /// Tell a read index of the meta group.
    CatalogueIndex,
    /// Tell which nodes serve clients, and which lead these groups.
    View(BTreeSet<GroupId>),
    /// Send this command of a client to the leader of the meta group.
    Relay(MetaCommand),
}

/// A question about a replica.
fn about(kind: u8, group: GroupId, replica: ReplicaId) -> Bytes {
    let mut question = FieldWriter::new();
    question.put(&kind).put(&group).put(&replica);
    question.into_bytes().into()
}

/// A question with a command.
fn with_command(kind: u8, command: MetaCommand) -> Bytes {
    let (context, data) = entry::encode(Command::Meta(command));
    [&[kind][..], &context, &data].concat().into()
}

impl Question {
    pub(super) fn encode(self) -> Bytes {
        match self {
            Self::Propose(command) => with_command(0, command),
            Self::MyReplicas => Bytes::from_static(&[1]),
            Self::Time => Bytes::from_static(&[2]),
            Self::Runs(group, replica) => about(3, group, replica),
            Self::MayReplace(group, replica) => about(4, group, replica),
            Self::CatalogueIndex => Bytes::from_static(&[5]),
            Self::View(groups) => {
                let mut question = FieldWriter::new();
                question.put(&6_u8).set(&groups, LISTED_MAX);
                question.into_bytes().into()
            }
            Self::Relay(command) => with_command(7, command),
        }
    }

    pub(in crate::runtime) fn decode(mut question: Bytes) -> Result<Self, AskRefusal> {
        let of_command = match question.split_to(question.len().min(1)).first() {
            Some(0) if question.len() >= CONTEXT_BYTES => Self::Propose,
            Some(7) if question.len() >= CONTEXT_BYTES => Self::Relay,
            Some(1) if question.is_empty() => return Ok(Self::MyReplicas),
            Some(2) if question.is_empty() => return Ok(Self::Time),
            Some(kind @ (3 | 4)) => {
                let mut from = FieldReader::new(&question);
                let named = from.get("replica").ok().filter(|_| from.end().is_ok());
                let (group, replica) = named.ok_or(AskRefusal::UnknownKind)?;
                let is_running = *kind == 3;
                return Ok(if is_running {
                    Self::Runs(group, replica)
                } else {
                    Self::MayReplace(group, replica)
                });
            }
            Some(5) if question.is_empty() => return Ok(Self::CatalogueIndex),
            Some(6) => {
                let mut from = FieldReader::new(&question);
                let groups = from.set("groups", LISTED_MAX).ok().filter(|_| from.end().is_ok());
                return groups.map(Self::View).ok_or(AskRefusal::UnknownKind);
            }
            _ => return Err(AskRefusal::UnknownKind),
        };
        let context = question.split_to(CONTEXT_BYTES);
        let entry = Entry { context, data: question, ..Entry::default() };
        match entry::decode(GroupId::META, &entry) {
            Ok(Some(Command::Meta(command))) => Ok(of_command(command)),
            Ok(_) => Err(AskRefusal::UnknownKind),
            Err(error) => Err(error.into()),
        }
    }
}

impl NodeHandle {
    pub(super) fn connected_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.transport().into_iter().flat_map(|transport| transport.connected());
        peers.map(|hello| hello.node).collect()
    }

    /// Asks all connected members at once, and passes each answer to `take` until that returns
    /// something. Starts no tasks, so nothing holds the node after the caller has stopped waiting.
    pub(super) async fn ask_peers<T>(
        &self,
        question: Question,
        mut take: impl FnMut(NodeId, &[u8]) -> Option<T>,
    ) -> Option<T> {
        let (transport, question) = (self.transport()?, question.encode());
        let peers = self.connected_peers().into_iter();
        let mut open: Vec<_> = peers.map(|peer| (peer, transport.ask(peer, question.clone()))).collect();
        poll_fn(|context| {
            let mut found = None;
            open.retain_mut(|(peer, asked)| {
                let Poll::Ready(answer) = asked.as_mut().poll(context) else { return true };
                found = found.take().or_else(|| take(*peer, &answer.ok()?));
                false
            });
            if found.is_some() || open.is_empty() { Poll::Ready(found) } else { Poll::Pending }
        })
        .await
    }
}
