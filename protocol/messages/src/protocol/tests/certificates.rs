//! One message of each kind about certificates.

use tidelog_wire::certificates::{
    CertificatePurpose, CertificateStatus, OwnCertificate, PeerCertificate, Revocation,
};
use tidelog_wire::ids::{CertificateId, NodeId, TimestampMs};

use super::frames;
use crate::protocol::{AccessRequest, Answer, ErrorReply, Request};

const ID: CertificateId = CertificateId(0xabcd);
const AUTHORITY: CertificateId = CertificateId(0xca);

fn revocation() -> Revocation {
    Revocation { time: TimestampMs(1_800_000_000_000), note: "client loader".to_owned() }
}

pub(super) fn requests() -> Vec<Request> {
    let requests = [
        AccessRequest::Revoke { id: ID, revocation: revocation(), force: true },
        AccessRequest::Reinstate { id: ID },
        AccessRequest::Revocations,
        AccessRequest::Certificates,
    ];
    requests.map(Request::Access).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let purpose = CertificatePurpose::Kafka;
    let holder = "user alice".to_owned();
    let status = CertificateStatus {
        node: NodeId(1),
        own: vec![OwnCertificate { purpose, id: ID, chain: vec![vec![0x30, 0]], trusted: vec![AUTHORITY] }],
        clients: vec![PeerCertificate { purpose, holder, id: ID, authority: AUTHORITY }],
        is_complete: true,
    };

    vec![
        Ok(Answer::Revocations { revoked: vec![(ID, revocation())], current: true }),
        Ok(Answer::Certificates(Box::new(status))),
    ]
}

#[test]
fn version_2_bytes_about_certificates_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-certificates.bin").as_slice());
}
