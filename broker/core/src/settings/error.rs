//! An operator must learn why a change of cluster settings is refused. After each of these errors, nothing
//! was changed, and clients are told not to retry by themselves. A trial of the settings on all nodes can take
//! minutes, and most causes need a person.

use std::ops::Range;

use tidelog_messages::access::Principal;
use tidelog_messages::protocol::{ErrorCode, ErrorReply, Retry};
use tidelog_state::cluster::events::quoted;
use tidelog_state::cluster::settings::SETTINGS_MAX;
use tidelog_wire::codes::Coded;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{NodeId, Offset};

use crate::error::BrokerError;

#[derive(Clone, Debug, thiserror::Error, Coded)]
pub(super) enum Refusal {
    #[error(
        "E2800 {principal} is not in `access.admins`, and no rule lets others change cluster settings; nothing was \
         changed: ask an administrator"
    )]
    NoAdministrator { principal: Principal },
    #[error("E2801 node {node} cannot use these settings, so nothing was changed: {reason}")]
    Unusable { node: NodeId, reason: String },
    #[error(
        "E2802 {of} has the records {}..{} only in the present archive, and the next one would lack them; nothing was \
         changed: copy all objects to the new store first, or give the records up with `tidelog channel trim`",
        offsets.start, offsets.end
    )]
    OnlyInOldArchive { of: String, offsets: Range<Offset> },
    #[error(
        "E2803 the trial of the settings is incomplete, so nothing was changed: {reason}; see `tidelog health`, and repeat the command"
    )]
    Incomplete { reason: String },
    #[error(
        "E2804 no administrator has changed a cluster setting yet, so there is nothing to revert: use `tidelog cluster \
         config set`"
    )]
    NothingToRevert,
    #[error(
        "E2805 the settings are too large, expected at most {SETTINGS_MAX} keys, and {TEXT_BYTES_MAX} bytes for each key and \
         value; nothing was changed: use shorter values, or fewer keys"
    )]
    TooLarge,
    #[error(
        "E2806 `{key}` would return to {}, which only the file of a removed node had; nothing was changed: set the value that \
         you want, or first give all nodes that section in their files",
        quoted(value)
    )]
    OfRemovedNode { key: String, value: String },
}

impl From<Refusal> for BrokerError {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::NoAdministrator { .. } => ErrorCode::Unauthorized,
            Refusal::Incomplete { .. } => ErrorCode::NotReady,
            Refusal::Unusable { .. }
            | Refusal::OnlyInOldArchive { .. }
            | Refusal::NothingToRevert
            | Refusal::OfRemovedNode { .. }
            | Refusal::TooLarge => ErrorCode::InvalidRequest,
        };
        Self::Forwarded(ErrorReply::new(code, &refusal, Retry::Never))
    }
}
