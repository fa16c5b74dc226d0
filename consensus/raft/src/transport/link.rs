//! Decides whether a peer is a member, and which of two connections to a peer is kept. These rules do no I/O.
//!
//! **Membership** ([`judge`]). A peer that runs on an old copy of its disk, or on an empty disk, does not know
//! its own votes. So it must not take part in raft. Its *incarnation*, the random id of its data directory, and
//! its *boot epoch*, a counter of its starts, reveal such a disk. A peer is a **member** if the *catalogue*
//! (the cluster's replicated metadata) lists its incarnation. It is also a member if this node cannot know
//! better: this node has no catalogue, the peer is a first node that has not registered yet, or the peer's
//! newer catalogue lists the peer.
//!
//! In the following cases, a peer is only a **guest**:
//!
//! - Its boot epoch is older than one that is known, or another process has used the same boot epoch.
//! - It has another incarnation than the registered one. Without a registration, the incarnation that this
//!   process has accepted before counts.
//! - Its node was removed, or is unknown.
//!
//! A guest may send RPCs to find out how to continue, but its raft messages are dropped.
//!
//! **Choice** ([`admit`]). Both nodes dial, so two connections may exist. If each node closed a different
//! connection, none would be left. Both nodes know all facts in these rules, so they keep the same
//! connection:
//! 1. A guest never replaces a member of another incarnation.
//! 2. Within one incarnation, the newer boot epoch wins.
//! 3. With equal boot epochs, the connection dialled by the lower node id wins.
//! 4. Of two connections dialled by the same node, the later connection wins, because the node has given up
//!    the first.
//!
//! **Late dials** ([`gives_up`]). A dial that began while the peer was down may succeed long after the peer has
//! connected. By rule 3 it would break a connection in use, with all its calls. So the node with the lower id
//! closes such a dial before it sends its first message, and the peer has nothing to choose. The other node
//! never gives up. Its late dial loses by rule 3.

use tidelog_engine::directory::identity::Identity;
use tidelog_wire::ids::{Incarnation, NodeId, RaftIndex};

use super::directory::{Directory, KnownIncarnation, NodeStart};
use super::error::{RemoteEnd, TransportError};
use super::hello::HelloFrame;

/// The facts about a connection that the rules need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkFacts {
    /// The peer.
    pub peer: Identity,
    /// The node that dialled.
    pub dialler: NodeId,
    /// Random number of the peer's process.
    pub session: u64,
    /// The meta group's entry at which the peer's own catalogue lists the peer's incarnation.
    pub named_at: RaftIndex,
    /// The cluster origin that the peer knows, if any.
    pub origin: Option<Incarnation>,
}

impl LinkFacts {
    pub(super) const fn of(theirs: &HelloFrame, dialler: NodeId) -> Self {
        let HelloFrame { hello: peer, session, origin, named_at, .. } = *theirs;
        Self { peer, dialler, session, named_at, origin }
    }

    /// The peer's current start.
    #[must_use]
    pub const fn seen(&self) -> NodeStart {
        let Identity { incarnation, boot_epoch, .. } = self.peer;
        NodeStart { incarnation, boot_epoch, session: self.session }
    }
}

/// Checks whether the peer is a member. `seen` is the last start that this process accepted as a
/// member.
///
/// # Errors
/// The reason why the peer is a guest.
pub fn judge(
    link: &LinkFacts,
    directory: &Directory,
    seen: Option<&NodeStart>,
) -> Result<(), TransportError> {
    let node = link.peer.node;
    let known = directory.nodes.get(&node).map(|known| known.registration);
    let knows_better = link.named_at > directory.index;
    match seen {
        Some(seen) if seen.incarnation == link.peer.incarnation => not_older(link, seen)?,
        // The incarnation that was seen may have been a boot without the volume.
        Some(_) if known.is_none() && knows_better => {}
        // Only a catalogue shows which of two incarnations is newer.
        Some(seen) if matches!(known, None | Some(KnownIncarnation::Unbound)) => {
            return Err(changed(link, seen));
        }
        Some(_) | None => {}
    }

    if directory.index == RaftIndex::ZERO {
        return Ok(());
    }

    match known {
        Some(KnownIncarnation::Unbound) => Ok(()),
        Some(KnownIncarnation::Bound(known)) if known.incarnation == link.peer.incarnation => {
            not_older(link, &known)
        }
        Some(KnownIncarnation::Removed(known)) if known == link.peer.incarnation => {
            Err(TransportError::Removed { node })
        }
        Some(KnownIncarnation::Bound(_) | KnownIncarnation::Removed(_)) | None if knows_better => Ok(()),
        Some(KnownIncarnation::Bound(known)) => Err(changed(link, &known)),
        Some(KnownIncarnation::Removed(_)) => Err(TransportError::Removed { node }),
        None => Err(TransportError::UnknownNode { node }),
    }
}

fn changed(link: &LinkFacts, known: &NodeStart) -> TransportError {
    let Identity { node, incarnation: found, .. } = link.peer;
    TransportError::IncarnationChanged { node, found, seen: known.incarnation }
}

/// Checks that the peer has the known start of this incarnation, or a later one.
fn not_older(link: &LinkFacts, known: &NodeStart) -> Result<(), TransportError> {
    let Identity { node, boot_epoch, .. } = link.peer;
    if boot_epoch < known.boot_epoch {
        return Err(TransportError::StaleBootEpoch { node, found: boot_epoch, seen: known.boot_epoch });
    }
    if boot_epoch == known.boot_epoch && link.session != known.session {
        return Err(TransportError::SecondProcess { node, boot_epoch });
    }
    Ok(())
}

/// Whether to use `candidate` instead of `current`. The flags tell whether each is a member.
pub(super) fn admit(
    candidate: &LinkFacts,
    member: bool,
    current: Option<(&LinkFacts, bool)>,
) -> Result<(), TransportError> {
    let Some((current, current_member)) = current else { return Ok(()) };
    if candidate.peer.incarnation != current.peer.incarnation {
        let Identity { node, incarnation: found, .. } = candidate.peer;
        let taken = TransportError::NodeIdTaken { node, found, seen: current.peer.incarnation };
        return if current_member && !member { Err(taken) } else { Ok(()) };
    }

    not_older(candidate, &current.seen())?;
    if current.peer.boot_epoch == candidate.peer.boot_epoch && current.dialler < candidate.dialler {
        return Err(TransportError::Duplicate { peer: RemoteEnd::Node(candidate.peer.node) });
    }
    Ok(())
}

/// Whether `dialler` closes its new connection to `peer` instead of sending a hello. `has_member`
/// tells whether it has an open connection on which that peer is a member.
pub(super) fn gives_up(dialler: NodeId, peer: NodeId, has_member: bool) -> bool {
    has_member && dialler < peer
}
