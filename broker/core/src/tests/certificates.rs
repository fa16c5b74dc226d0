//! Revoked certificates.

use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{AccessRequest, ForwardedRequest, Request};
use tidelog_state::access::AccessChange;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::certificates::{CertificatePurpose, CertificateStatus, OwnCertificate, Revocation};
use tidelog_wire::ids::{GroupId, LogId, TimestampMs};

use super::*;
use crate::access::certificates::judge;
use crate::test_node::change_access;

const AUTHORITY: CertificateId = CertificateId(99);

fn revocation() -> Revocation {
    Revocation { time: TimestampMs(5), note: "client test: lost".to_owned() }
}

fn revoke(id: CertificateId) -> AccessRequest {
    AccessRequest::Revoke { id, revocation: revocation(), force: false }
}

fn administrator(own: &Arc<Broker>, id: CertificateId) -> Arc<Broker> {
    own.serve_as(Principal::Client("test".to_owned())).with_certificate(Some(id))
}

#[tokio::test]
async fn a_revoked_administrator_can_do_nothing_also_through_another_node() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    let id = CertificateId(1);
    let stolen = administrator(&own, id);
    let reissued = administrator(&own, CertificateId(2));
    assert_eq!(stolen.access().answer(revoke(id)).await, Err(BrokerError::OwnCertificate { id }));
    change_access(&reissued, revoke(id)).await;

    let revoked = BrokerError::Revoked { id };
    assert_eq!(stolen.access().answer(AccessRequest::Reinstate { id }).await, Err(revoked.clone()));
    let log = LogId { generation: Generation(1), partition: Partition(0) };
    assert_eq!(stolen.records().chain_at(log, Offset(0)).await, Err(revoked.clone()));

    let principal = stolen.principal.clone();
    let request = Request::Cluster;
    let forwarded = ForwardedRequest {
        is_observer: false,
        principal,
        certificate: Some(id),
        request,
        payload: Vec::new(),
        attributes: tidelog_messages::access::Attributes::default(),
    };

    let service = requests::service(Arc::downgrade(&own.features));
    let answer = service(forwarded.encode().unwrap()).await;
    assert_eq!(ForwardedRequest::decode_answer(&answer).unwrap(), Err(revoked.reply()));

    change_access(&reissued, AccessRequest::Reinstate { id }).await;
    let events = stolen.monitoring().events(events::NEWEST).await.unwrap().events;
    let texts: Vec<_> =
        events.into_iter().filter(|event| event.actor.is_some()).map(|event| event.text).collect();
    let expected =
        [format!("revoked certificate {id} (client test: lost)"), format!("reinstated certificate {id}")];
    assert_eq!(texts, expected);
}

/// Such a node may lack the revocation, and the other nodes would accept its proposal.
#[tokio::test]
async fn a_node_that_is_cut_off_changes_the_catalogue_for_no_certificate() {
    let node = TestNode::start_without_quorum().await;
    let stolen =
        administrator(&node.broker(Limits { request: Duration::from_millis(50), ..LIMITS }), AUTHORITY);
    let refused = ProposeError::NoLeader { group: GroupId::META };
    assert_eq!(stolen.confirm_certificate().await, Err(refused.into()));
}

/// Regression: a node that was cut off served records to a revoked administrator without a time limit.
#[tokio::test]
async fn a_node_that_is_cut_off_can_refuse_records_to_administrators() {
    let node = TestNode::start_without_quorum().await;
    let log = LogId { generation: Generation(1), partition: Partition(0) };
    for admins_when_cut_off in [true, false] {
        let stolen = administrator(&node.broker(Limits { admins_when_cut_off, ..LIMITS }), AUTHORITY);
        assert_eq!(stolen.check_log(Operation::Read, log).is_ok(), admins_when_cut_off);
        assert_eq!(stolen.check_channel(Operation::Write, "orders").is_ok(), admins_when_cut_off);
        assert_eq!(stolen.check_cluster(Operation::Describe), Ok(()));
    }
}

/// Regression: the holder sent its request while the revocation was under way, and so undid it.
#[tokio::test]
async fn a_holder_cannot_undo_a_revocation_that_is_under_way() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    let id = CertificateId(1);
    let stolen = administrator(&own, id);
    let honest = administrator(&own, CertificateId(2));
    let forced = AccessRequest::Revoke { id, revocation: revocation(), force: true };
    let (revoked, undone) =
        tokio::join!(honest.access().answer(forced), stolen.access().answer(AccessRequest::Reinstate { id }));
    assert!(revoked.is_ok(), "{revoked:?}");
    assert_eq!(undone, Err(BrokerError::Revoked { id }));
}

#[test]
fn a_revocation_that_takes_a_majority_or_has_no_effect_is_refused() {
    let mut catalogue = Catalogue::genesis(&[GROUP], &[0, 1, 2].map(NodeId));
    let id = |node: u64| CertificateId(node.into());
    let status = |node: u64| {
        let purpose = CertificatePurpose::Node;
        let trusted = vec![AUTHORITY];
        let own = vec![OwnCertificate { purpose, id: id(node), chain: Vec::new(), trusted }];
        CertificateStatus { node: NodeId(node), own, clients: Vec::new(), is_complete: true }
    };

    let all = [0, 1, 2].map(status);
    let none = BTreeSet::new();
    let takes =
        Err(BrokerError::TakesMajority { id: id(1), node: NodeId(1), group: GroupId::META, others: 1 });
    assert_eq!(judge(&catalogue, &all, &none, id(1)), Ok(()));
    assert_eq!(judge(&catalogue, &all[..2], &none, id(1)), takes, "node 2 is down");
    assert_eq!(judge(&catalogue, &all[..2], &none, id(2)), Ok(()));
    assert!(matches!(judge(&catalogue, &all, &none, AUTHORITY), Err(BrokerError::NotRevocable { .. })));

    let silent =
        |answered, silent: &[NodeId]| judge(&catalogue, answered, &silent.iter().copied().collect(), id(7));
    assert_eq!(silent(&all[..2], &[NodeId(2)]), Ok(()), "it does no harm if node 2 has the certificate");
    assert!(matches!(silent(&all[..1], &[NodeId(1)]), Err(BrokerError::NotReady { .. })));
    catalogue.apply(MetaCommand::ChangeAccess(AccessChange::Revoke { id: id(2), revocation: revocation() }));
    assert_eq!(judge(&catalogue, &all, &none, id(1)), takes, "node 2 has answered, but is revoked");
}
