//! Encoding of requests and answers.

use super::*;

#[test]
fn answers_survive_encoding_and_invalid_bytes_do_not_panic() {
    let text = || "why".to_owned();
    let all = [
        ForwardOutcome::Done(None),
        ForwardOutcome::Done(Some(ReplicaId(9))),
        ForwardOutcome::Producer(ProducerId(8)),
        ForwardOutcome::Retired(text()),
        ForwardOutcome::Refused(text()),
        ForwardOutcome::Stale(text()),
        ForwardOutcome::NotLeader(None),
        ForwardOutcome::NotLeader(Some(NodeId(7))),
        ForwardOutcome::NotNow(text()),
    ];
    for asked in all {
        assert_eq!(ForwardOutcome::decode(&asked.encode()), asked);
    }
    for bytes in [&[][..], &[3], &[3, 0], &[9, 9], &[255; 40]] {
        assert!(matches!(ForwardOutcome::decode(bytes), ForwardOutcome::NotNow(_)), "{bytes:?}");
    }
}

/// Regression test. A node requested a new replica of the meta group, and was killed before it
/// received the id. Its next request was refused permanently, because the cluster had already
/// forgotten the lost replica. So the node never got a catalogue.
#[test]
fn a_repeated_request_for_a_replacement_replica_returns_its_id() {
    let (group, replica) = (GroupId::META, ReplicaId(3));
    let forgotten = ForwardOutcome::of(Ok(Outcome::Refused(Refusal::UnknownReplica { group, replica })));
    assert_eq!(forgotten, ForwardOutcome::Done(None), "`Answers` adds the id of the new replica");
}

#[test]
fn invalid_requests_are_refused() {
    for bytes in
        [&b""[..], b"\0", b"\0abcdefgh", b"\x01more", b"\x03", b"\x04", b"\x05more", b"\x06", b"\x07"]
    {
        assert!(Question::decode(Bytes::from_static(bytes)).is_err(), "{bytes:?}");
    }
    for question in [
        Question::Propose(MetaCommand::MintProducer),
        Question::MyReplicas,
        Question::Time,
        Question::CatalogueIndex,
        Question::View([GroupId(0), GroupId(7)].into()),
        Question::Relay(MetaCommand::MintProducer),
        Question::Runs(GroupId(7), ReplicaId(9)),
        Question::MayReplace(GroupId(7), ReplicaId(9)),
    ] {
        assert_eq!(Question::decode(question.clone().encode()).unwrap(), question);
    }
}
