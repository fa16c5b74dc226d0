//! A stolen certificate must stop working on all nodes. But revoking the wrong certificate could stop the
//! cluster, or lock the administrator out. This module checks revocations, and the clients that have a
//! certificate.
//!
//! 1. The leader of the meta group asks all connected nodes for their certificates. It refuses a revocation
//!    that would leave a raft group without a majority, or the caller without its certificate. The leader
//!    handles one revocation at a time, so two revocations cannot destroy a majority together. The caller can
//!    skip these checks with `force`.
//! 2. The revocation is one entry in the meta group. A node that has applied the entry refuses all calls with
//!    the certificate, including forwarded calls, and closes the connections that use it.
//! 3. A node that lacks the entry is *cut off* within 10 s: it can no longer confirm with a majority that its
//!    catalogue, the replicated metadata of the cluster, is current. That node then serves only administrators
//!    on the native protocol, and does not change the catalogue for them. Without
//!    `Limits::admins_when_cut_off`, the node only describes its state to administrators.
//!
//! Not here: connections between nodes (`tidelog_consensus::transport`), and authorities (`tidelog_tls`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{Answer, typed};
use tidelog_node::runtime::Confirmation;
use tidelog_state::access::AccessChange;
use tidelog_state::cluster::WantedRole;
use tidelog_state::machine::Catalogue;
use tidelog_tls::{Credentials, HostCredentials, TlsError};
use tidelog_wire::certificates::{
    CLIENTS_LISTED_MAX, CertificatePurpose, CertificateStatus, NOTE_BYTES_MAX, PeerCertificate, Revocation,
};
use tidelog_wire::ids::{CertificateId, GroupId, NodeId, ReplicaId, TimestampMs};

use super::Access;
use crate::error::{BrokerError, invalid_request, not_ready};

/// How long the leader waits for the certificates of the other nodes.
const REPORTS_MAX: Duration = Duration::from_secs(2);
/// Pause while a connection waits for the start of the node.
const PAUSE: Duration = Duration::from_millis(50);

/// What a node keeps about certificates.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    /// The number of open connections with each certificate. The limits of connections bound it.
    connected: Mutex<BTreeMap<PeerCertificate, usize>>,
    /// Held from the checks of a revocation until it is committed.
    revoking: tokio::sync::Mutex<()>,
}

/// Counts one connection until it is dropped.
struct ConnectionGuard<'a>(&'a Certificates, &'a PeerCertificate);

impl<'a> ConnectionGuard<'a> {
    fn new(all: &'a Certificates, peer: &'a PeerCertificate) -> Self {
        *all.connected.lock().entry(peer.clone()).or_default() += 1;
        Self(all, peer)
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        let mut connected = self.0.connected.lock();
        if let Some((peer, count @ 2..)) = connected.remove_entry(self.1) {
            connected.insert(peer, count - 1);
        }
    }
}

pub(super) fn check_note(revocation: &Revocation) -> Result<(), BrokerError> {
    if !revocation.is_valid() {
        return Err(invalid_request!("the note must be one line of at most {NOTE_BYTES_MAX} bytes"));
    }
    Ok(())
}

impl<'a> Access<'a> {
    /// Completes once the certificate of a client is revoked, at once if it is already. The connection must then
    /// end. Until then, the status of this node lists the certificate.
    pub async fn certificate_revoked(self, peer: &PeerCertificate) -> TlsError {
        let _counted = ConnectionGuard::new(&self.shared.certificates, peer);
        let mut watched = loop {
            match self.context.handle() {
                Some(handle) => break handle.watch_catalogue(),
                None => self.context.effects().sleep(PAUSE).await,
            }
        };

        if watched.wait_for(|catalogue| catalogue.revoked().contains_key(&peer.id)).await.is_err() {
            // The node stops, and ends all connections itself.
            std::future::pending::<()>().await;
        }
        TlsError::revoked(peer)
    }

    /// Logs why the node does not accept the certificate of this client, at a limited rate.
    pub fn log_certificate_refused(self, reason: &str) {
        self.context.log_refusal(reason);
    }

    pub(super) async fn revocations(self) -> Result<Answer, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        // A node that is cut off answers at once.
        let current =
            self.context.confirmation() != Confirmation::Missing && self.context.catch_up_catalogue().await;
        let catalogue = self.context.open()?.catalogue();
        let revoked = catalogue.revoked().iter().map(|(id, revocation)| (*id, revocation.clone())).collect();
        Ok(Answer::Revocations { revoked, current })
    }

    /// Whether the cluster encrypts at rest, and its revoked certificates. A mirror compares them with its own.
    ///
    /// # Errors
    /// The client may not describe the cluster, or this node cannot confirm that it has the newest catalogue.
    pub async fn protection(self) -> Result<(bool, Vec<CertificateId>), BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::Describe).await?;
        Ok((catalogue.master_key().is_some(), catalogue.revoked().keys().copied().collect()))
    }

    pub(super) fn certificate_status(self) -> Result<CertificateStatus, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let credentials = self.shared.credentials.get();
        let kafka = credentials.and_then(|(_, kafka)| kafka.as_ref());
        let own = [
            credentials.map(|(own, _)| own.own()),
            kafka.map(|kafka| kafka.own(CertificatePurpose::Kafka)),
            self.shared.admin_certificate.get().map(|admin| admin.own(CertificatePurpose::Admin)),
        ];
        let connected = self.shared.certificates.connected.lock();

        Ok(CertificateStatus {
            node: self.context.node(),
            own: own.into_iter().flatten().collect(),
            clients: connected.keys().take(CLIENTS_LISTED_MAX).cloned().collect(),
            is_complete: connected.len() <= CLIENTS_LISTED_MAX,
        })
    }

    /// Revokes a certificate, if this node leads the meta group. Returns once that is committed.
    pub(super) async fn revoke(
        self,
        id: CertificateId,
        revocation: Revocation,
        force: bool,
    ) -> Result<Answer, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        check_note(&revocation)?;
        let _turn = self.revocation_turn().await?;
        if !force {
            self.check_revocation(id).await?;
        }
        self.propose_access(AccessChange::Revoke { id, revocation }).await
    }

    /// Waits until no other revocation is under way. Then checks the caller's certificate again, so that a
    /// caller whose certificate was just revoked cannot undo that.
    pub(super) async fn revocation_turn(self) -> Result<tokio::sync::MutexGuard<'a, ()>, BrokerError> {
        self.context.check_leads(self.context.open()?, GroupId::META)?;
        let revoking = &self.shared.certificates.revoking;
        let turn = self.context.effects().by(self.context.deadline(), revoking.lock()).await;
        let turn = turn.ok_or_else(|| not_ready!("another revocation"))?;
        self.context.confirmed_catalogue(Operation::Alter).await?;
        self.context.check_certificate().map(|()| turn)
    }

    pub(super) async fn check_revocation(self, id: CertificateId) -> Result<(), BrokerError> {
        if self.context.certificate == Some(id) {
            return Err(BrokerError::OwnCertificate { id });
        }

        let catalogue = self.context.confirmed_catalogue(Operation::Alter).await?;
        let connected = self.context.connected();
        let answers = self.shared.forwarding.own().ask_all(typed::certificates(), REPORTS_MAX).await;
        let statuses: Vec<CertificateStatus> = answers.into_iter().map(|(_, status)| status).collect();
        let silent = connected.into_iter().filter(|node| statuses.iter().all(|status| status.node != *node));
        judge(&catalogue, &statuses, &silent.collect(), id)
    }

    /// Sets the certificates whose expiry is a metric: that of the node, and the one for Kafka clients. A
    /// second call changes nothing.
    pub fn attach_credentials(self, own: Credentials, kafka: Option<HostCredentials>) {
        if self.shared.credentials.set((own, kafka)).is_err() {
            tracing::warn!("a broker was given credentials twice");
        }
    }

    /// Returns when the node's current certificate expires, or `None` if it never does.
    #[must_use]
    pub fn certificate_expires(self) -> Option<TimestampMs> {
        self.shared.credentials.get()?.0.expires()
    }

    /// Returns when the certificate for Kafka clients expires. `None` if it never does, or if there is
    /// none.
    #[must_use]
    pub fn kafka_certificate_expires(self) -> Option<TimestampMs> {
        self.shared.credentials.get()?.1.as_ref()?.expires()
    }

    /// Lets the verdict warn before the certificate of the admin API expires. A second call changes nothing.
    pub fn attach_admin_certificate(self, credentials: HostCredentials) {
        self.shared.admin_certificate.get_or_init(|| credentials);
    }

    /// Returns when the certificate of the admin API expires. `None` if it never does, or if there is none.
    pub(crate) fn admin_certificate_expires(self) -> Option<TimestampMs> {
        self.shared.admin_certificate.get()?.expires()
    }
}

/// Decides whether the certificate `id` may be revoked. The nodes that run have sent their `statuses`, or are
/// `silent`. The certificate may be that of a silent node, so no majority may depend on one.
pub(crate) fn judge(
    catalogue: &Catalogue,
    statuses: &[CertificateStatus],
    silent: &BTreeSet<NodeId>,
    id: CertificateId,
) -> Result<(), BrokerError> {
    for own in statuses.iter().flat_map(|status| &status.own) {
        if own.trusted.contains(&id) {
            return Err(BrokerError::NotRevocable { id, what: "an authority" });
        }
        if own.id == id && own.purpose != CertificatePurpose::Node {
            return Err(BrokerError::NotRevocable {
                id,
                what: "the certificate of a host, which only clients check",
            });
        }
    }

    let id_of = |status: &CertificateStatus| status.own(CertificatePurpose::Node).map(|own| own.id);
    let holder = statuses.iter().find(|status| id_of(status) == Some(id)).map(|status| status.node);
    // A node whose certificate was revoked a moment ago may still have answered.
    let is_revoked =
        |status: &CertificateStatus| id_of(status).is_some_and(|id| catalogue.revoked().contains_key(&id));
    let answered = statuses.iter().filter(|status| !is_revoked(status)).map(|status| status.node);
    let before: BTreeSet<NodeId> = answered.clone().chain(silent.iter().copied()).collect();
    let after: BTreeSet<NodeId> = answered.filter(|node| Some(*node) != holder).collect();
    let groups = catalogue.groups().map(|(group, _)| group);
    let mut lost = groups
        .filter(|group| has_majority(catalogue, *group, &before) && !has_majority(catalogue, *group, &after));

    match (lost.next(), silent.first(), holder) {
        (Some(_), Some(node), _) => Err(not_ready!("the certificate of node {node}")),
        (Some(group), None, Some(node)) => {
            Err(BrokerError::TakesMajority { id, node, group, others: lost.count() })
        }
        (Some(_), None, None) | (None, _, _) => Ok(()),
    }
}

/// Whether the nodes `alive` have a majority of a group, in both halves of a joint configuration.
fn has_majority(catalogue: &Catalogue, group: GroupId, alive: &BTreeSet<NodeId>) -> bool {
    let Some(placement) = catalogue.group(group) else { return false };
    let votes = |replica: &&ReplicaId| {
        let node = placement.replicas.get(*replica).map(|known| known.node);
        node.is_some_and(|node| alive.contains(&node)) && !catalogue.is_lost(group, **replica)
    };
    let suffices = |voters: &[ReplicaId]| voters.iter().filter(votes).count() > voters.len() / 2;
    if let Some(reported) = &placement.reported {
        return suffices(&reported.voters) && (reported.outgoing.is_empty() || suffices(&reported.outgoing));
    }

    let wanted = placement.wanted().filter(|(_, replica)| replica.want == WantedRole::Voter);
    suffices(&wanted.map(|(id, _)| id).collect::<Vec<_>>())
}
