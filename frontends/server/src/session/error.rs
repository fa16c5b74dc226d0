//! Errors of logins and of the calls of a session.

use tidelog_broker::BrokerError;
use tidelog_messages::protocol::{ErrorReply, Retry};
use tidelog_wire::codes::Coded;

use super::{Revocation, ShareInUse};

/// Why a login or a call has failed. Each text begins with a code that has a page in `docs/errors`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub enum SessionError {
    /// The broker has refused the call, or could not complete it. The reply says whether to retry.
    #[error(transparent)]
    Broker(ErrorReply),
    /// The client has not logged in.
    #[error(
        "E2250 this request needs a login; nothing was done: log in as a user of the cluster, whom `tidelog user set` creates"
    )]
    LoginNeeded,
    /// There is no such user, or it has another password.
    #[error("E2251 the user or the password is wrong; nothing was done: check both, then log in again")]
    WrongPassword,
    /// This user has failed too often from this address, or the address has tried too many users.
    #[error("E2252 too many logins are under way or have just failed; nothing was done: retry in a second")]
    TooManyLogins,
    /// The node may know removed users and old passwords.
    #[error(
        "E2253 this node cannot confirm its users with a majority; nothing was done: use another node, or run \
         `tidelog health`, which needs no login"
    )]
    UsersUnconfirmed,
    /// The buffered requests of the principal have its share of the memory.
    #[error(
        "E2183 the open requests of this user would have {used} bytes, but its share on this node is {max}; nothing was \
         done: retry in a second, and send fewer large requests at a time"
    )]
    TooManyBytes {
        /// The bytes with this request.
        used: u64,
        /// The share.
        max: u64,
    },
    /// The login has ended before the call, or while it waited.
    #[error("E2750 the login no longer holds: {0}; no record was stored or returned: log in again")]
    Revoked(Revocation),
    /// The answers that the clients of the principal have not read yet have its share of the memory.
    #[error(
        "E2751 the answer needs {bytes} bytes of memory, but the answers that clients have not read yet leave too little on \
         this node; nothing was done: retry in a second, or raise `limits.memory`"
    )]
    NoMemory {
        /// The memory for this answer.
        bytes: usize,
    },
    /// The principal has its share of the connections.
    #[error("E2752 this client is refused, and nothing was done, because {0}")]
    TooManyConnections(#[from] ShareInUse),
    /// The program has called a server whose node does not run.
    #[error("E2756 the node has stopped; nothing was done: `Server::ended` has the reason")]
    Stopped,
}

impl SessionError {
    /// Whether the call may have taken effect. Repeat an append then only with an idempotency key.
    #[must_use]
    pub fn may_have_committed(&self) -> bool {
        matches!(self, Self::Broker(reply) if reply.retry == Retry::MayHaveCommitted)
    }

    /// Whether nothing was done, and the same call may succeed later.
    #[must_use]
    pub const fn may_pass(&self) -> bool {
        match self {
            Self::Broker(reply) => matches!(reply.retry, Retry::Here { .. } | Retry::Leader),
            Self::TooManyLogins
            | Self::UsersUnconfirmed
            | Self::TooManyBytes { .. }
            | Self::NoMemory { .. }
            | Self::TooManyConnections(_) => true,
            Self::LoginNeeded | Self::WrongPassword | Self::Revoked(_) | Self::Stopped => false,
        }
    }
}

impl From<ErrorReply> for SessionError {
    fn from(reply: ErrorReply) -> Self {
        Self::Broker(reply)
    }
}

impl From<BrokerError> for SessionError {
    fn from(error: BrokerError) -> Self {
        Self::Broker(error.reply())
    }
}
