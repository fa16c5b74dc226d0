//! The envelope in which a node forwards a request. The other golden files pin the requests and answers in it.

use std::net::IpAddr;

use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{CertificateId, NodeId};

use crate::access::{Attributes, Principal};
use crate::protocol::{Answer, ErrorCode, ErrorReply, ForwardedRequest, Request, Retry};

fn requests() -> Vec<ForwardedRequest> {
    let of_client = |principal, address| ForwardedRequest {
        principal: Some(principal),
        certificate: Some(CertificateId(0xabcd)),
        request: Request::Cluster,
        payload: b"payload".to_vec(),
        attributes: Attributes { roles: ["ops".to_owned()].into(), address },
        is_observer: false,
    };
    let of_node = |is_observer| ForwardedRequest {
        principal: None,
        certificate: None,
        request: Request::Cluster,
        payload: Vec::new(),
        attributes: Attributes::default(),
        is_observer,
    };

    vec![
        of_client(Principal::Anonymous, None),
        of_client(Principal::Client("loader".to_owned()), Some(IpAddr::from([192_u8, 0, 2, 1]))),
        of_client(
            Principal::User("alice".to_owned()),
            Some(IpAddr::from([0x2001_u16, 0xdb8, 0, 0, 0, 0, 0, 1])),
        ),
        of_client(Principal::Role("ops".to_owned()), None),
        of_node(false),
        of_node(true),
    ]
}

#[test]
fn version_2_bytes_of_forwarded_requests_and_their_answers_never_change() {
    let mut bytes = Vec::new();
    for request in requests() {
        let encoded = request.encode().unwrap();
        assert_eq!(ForwardedRequest::decode(&encoded).unwrap(), request);
        bytes.extend_from_slice(&encoded);
    }

    let code = ErrorCode::NotLeader { leader: Some(NodeId(2)) };
    for answer in [Ok(Answer::Done), Err(ErrorReply::new(code, &ErrorText::plain("no"), Retry::Leader))] {
        let encoded = ForwardedRequest::encode_answer(&answer).unwrap();
        assert_eq!(ForwardedRequest::decode_answer(&encoded).unwrap(), answer);
        bytes.extend_from_slice(&encoded);
    }
    assert_eq!(bytes, include_bytes!("../../../testdata/format-2/peer-forwarding.bin"));
}
