//! Requests about certificates: revocations, and what each node uses and sees.

use tidelog_messages::protocol::{AccessRequest, Request, typed};
use tidelog_wire::certificates::{CertificateStatus, Revocation};
use tidelog_wire::ids::{CertificateId, NodeId};
use tokio::time::Instant;

use super::{ANOTHER_NODE, Admin};
use crate::client::{Call, Target};
use crate::error::ClientError;

/// The revoked certificates, as one node knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokedCertificates {
    /// Ascending by id.
    pub revoked: Vec<(CertificateId, Revocation)>,
    /// Whether a majority has confirmed the list. If not, it may be outdated.
    pub current: bool,
}

impl Admin<'_> {
    /// Revokes a certificate. Succeeds if it is revoked already. On return, the revocation is durable on a quorum.
    ///
    /// # Errors
    /// [`ClientError::Refused`] without `force`, if a group would lose its majority or this client its access;
    /// [`ClientError::Timeout`].
    pub async fn revoke(
        self,
        id: CertificateId,
        revocation: Revocation,
        force: bool,
    ) -> Result<(), ClientError> {
        self.change_access(AccessRequest::Revoke { id, revocation, force }).await
    }

    /// Undoes a revocation. Succeeds if there is none.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn reinstate(self, id: CertificateId) -> Result<(), ClientError> {
        self.change_access(AccessRequest::Reinstate { id }).await
    }

    /// Returns the revoked certificates that `node` knows.
    ///
    /// # Errors
    /// [`ClientError::Refused`]; [`ClientError::Timeout`] after a few seconds.
    pub async fn revocations(self, node: NodeId) -> Result<RevokedCertificates, ClientError> {
        let request = typed::revocations();
        let (revoked, current) =
            self.client.ask_with(&request, self.short_call(node, request.request())).await?;
        Ok(RevokedCertificates { revoked, current })
    }

    /// Returns the certificates that `node` uses, and those of its clients.
    ///
    /// # Errors
    /// As [`Admin::revocations`].
    pub async fn certificates(self, node: NodeId) -> Result<CertificateStatus, ClientError> {
        let request = typed::certificates();
        self.client.ask_with(&request, self.short_call(node, request.request())).await
    }

    /// A call that does not wait long for a node that is down.
    pub(crate) fn short_call<'a>(self, node: NodeId, request: &'a Request) -> Call<'a> {
        let deadline = self.client.deadline().min(Instant::now() + ANOTHER_NODE);
        Call { deadline, ..self.client.call_of(Target::Node(node), request) }
    }
}
