//! What an applied entry changes for the node that applied it.

use crate::core::Committed;

/// Whether the entry changes the members and leaves more than one voter.
pub(super) fn leaves_several_voters(committed: &Committed) -> bool {
    let members = committed.members.as_ref();
    members.is_some_and(|members| members.voters.len().saturating_add(members.outgoing.len()) > 1)
}
