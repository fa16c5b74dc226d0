//! Encoding of requests and answers.

use super::*;
use crate::test_messages::encode_all;

fn outcomes() -> Vec<ForwardOutcome> {
    let reason = || "why".to_owned();
    let generation = tidelog_wire::ids::Generation(4);
    let applied = |outcome| ForwardOutcome::Applied { outcome, replica: None };
    vec![
        ForwardOutcome::Applied { outcome: Outcome::NodeRegistered, replica: Some(ReplicaId(9)) },
        applied(Outcome::ProducerMinted(tidelog_wire::ids::ProducerId(8))),
        applied(Outcome::ChannelsCreated(vec![Ok(generation), Err(Refusal::ChannelExists { generation })])),
        applied(Outcome::ChannelsDeleted(vec![Ok(()), Err(Refusal::UnknownGeneration { generation })])),
        applied(Outcome::Refused(Refusal::Exhausted { counter: reason() })),
        ForwardOutcome::Refused { reason: reason() },
        ForwardOutcome::NotLeader(None),
        ForwardOutcome::NotLeader(Some(NodeId(7))),
        ForwardOutcome::NotNow { reason: reason() },
        ForwardOutcome::Unknown { reason: reason() },
    ]
}

#[test]
fn version_2_bytes_of_forward_outcomes_never_change() {
    let bytes = encode_all(&outcomes());
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-forward-outcomes.bin"));
}

#[test]
fn answers_survive_encoding_and_invalid_bytes_do_not_panic() {
    for asked in outcomes() {
        assert_eq!(ForwardOutcome::of_answer(Ok(asked.encode())), asked);
    }

    for bytes in [&[][..], &[3], &[3, 0, 0], &[9, 9], &[255; 40]] {
        assert!(
            matches!(
                ForwardOutcome::of_answer(Ok(Bytes::copy_from_slice(bytes))),
                ForwardOutcome::Unknown { .. }
            ),
            "{bytes:?}"
        );
    }
}

/// Regression test. A node requested a new replica of the meta group, and was killed before it
/// received the id. Its next request was refused permanently, because the cluster had already
/// forgotten the lost replica. So the node never got a catalogue.
#[test]
fn a_repeated_request_for_a_replacement_replica_returns_its_id() {
    let group = GroupId::META;
    let replica = ReplicaId(3);
    assert!(grants_replica(&Outcome::Refused(Refusal::UnknownReplica { group, replica })));
    assert!(!grants_replica(&Outcome::Refused(Refusal::LastVoter { group, replica })));
}

#[test]
fn invalid_requests_are_refused() {
    for bytes in
        [&b""[..], b"\0", b"\0abcdefgh", b"\x01more", b"\x03", b"\x04", b"\x05more", b"\x06", b"\x07"]
    {
        assert!(Question::from_bytes(bytes).is_err(), "{bytes:?}");
    }
    for question in [
        Question::Propose(MetaCommand::MintProducer),
        Question::MyReplicas,
        Question::TimeReport,
        Question::LedGroups,
        Question::CatalogueIndex,
        Question::View([GroupId(0), GroupId(7)].into()),
        Question::Relay(MetaCommand::MintProducer),
        Question::Broker(OpaqueBytes(Bytes::from_static(b"request"))),
        Question::Runs((GroupId(7), ReplicaId(9))),
        Question::MayReplace((GroupId(7), ReplicaId(9))),
    ] {
        assert_eq!(Question::from_bytes(&question.to_bytes()).unwrap(), question);
    }
}
