//! Golden bytes of the requests between nodes, and of their answers. Answers with private fields have their
//! tests next to their types.

use tidelog_wire::ids::{Generation, LogId, Partition, RaftIndex, Term};
use tidelog_wire::keys::MasterKeyId;

use super::super::link_quality::Grade;
use super::super::member_state::{LedGroups, View};
use super::*;
use crate::placement::{Disk, LoadReport, LogReport};
use crate::test_messages::encode_all;

#[test]
fn version_2_bytes_of_questions_never_change() {
    let no_copies = CopyRequest::from_bytes(&(GroupId(7), 0_u32).to_bytes()).unwrap();
    let bytes = encode_all(&[
        Question::Propose(MetaCommand::MintProducer),
        Question::MyReplicas,
        Question::Runs((GroupId(7), ReplicaId(9))),
        Question::MayReplace((GroupId(7), ReplicaId(9))),
        Question::CatalogueIndex,
        Question::View([GroupId(0), GroupId(7)].into()),
        Question::Relay(MetaCommand::MintProducer),
        Question::Broker(OpaqueBytes(Bytes::from_static(b"request"))),
        Question::Standing(false),
        Question::Standing(true),
        Question::TimeReport,
        Question::Predecessor,
        Question::Content([GroupId(0), GroupId(7)].into()),
        Question::IsRetired,
        Question::DamagedGroups,
        Question::Copies(no_copies),
        Question::Load,
        Question::LedGroups,
        Question::Keys,
    ]);
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-questions.bin"));
}

#[test]
fn version_2_bytes_of_a_request_for_checkpoints_never_change() {
    let bytes = encode_all(&[Question::Checkpoints([GroupId(3), GroupId(7)].into())]);
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-checkpoint-request.bin"));
}

/// These answers have no type of their own: yes or no, the index of the catalogue, the content of groups, and
/// the damaged groups.
#[test]
fn version_2_bytes_of_plain_answers_never_change() {
    let answers = [
        encode_all(&[false, true]),
        encode_all(&[RaftIndex(1 << 40)]),
        encode_all(&[OpaqueBytes(Bytes::from_static(b"content"))]),
        encode_all(&[BTreeSet::from([GroupId(0), GroupId(7)])]),
    ];
    let bytes = answers.concat();
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-plain-answers.bin"));
}

#[test]
fn version_2_bytes_of_a_view_never_change() {
    let bytes = encode_all(&[View {
        serving: [NodeId(1), NodeId(2)].into(),
        leaders: [(GroupId(3), NodeId(7))].into(),
        poor_links: [(NodeId(4), Grade::Good), (NodeId(5), Grade::Fair), (NodeId(6), Grade::Bad)].into(),
        unreadable: [GroupId(8)].into(),
    }]);
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-view.bin"));
}

#[test]
fn version_2_bytes_of_led_groups_never_change() {
    let led = LedGroups { terms: [(GroupId(1), Term(2)), (GroupId(3), Term(4))].into() };
    let bytes = led.to_bytes().to_vec();
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-led-groups.bin"));
    assert_eq!(LedGroups::from_bytes(&bytes).unwrap().terms, led.terms);
}

#[test]
fn version_2_bytes_of_a_load_report_never_change() {
    let log = |partition| LogId { generation: Generation(7), partition: Partition(partition) };
    let report = LoadReport {
        disk: Disk { stored_bytes: 1, free_bytes: 2, free_bytes_min: 3, is_full: true },
        led: [GroupId(4), GroupId(5)].into(),
        damaged: [GroupId(6)].into(),
        logs: vec![
            LogReport { log: log(8), bytes: 9, bytes_per_second: Some(10) },
            LogReport { log: log(11), bytes: 12, bytes_per_second: None },
        ],
    };

    let bytes = encode_all(&[report, LoadReport::default()]);
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-load.bin"));
}

#[test]
fn version_2_bytes_of_a_key_report_never_change() {
    let report = KeyReport {
        given: [MasterKeyId(1), MasterKeyId(2)].into(),
        needed: [MasterKeyId(3)].into(),
        in_use: Some([MasterKeyId(4)].into()),
        completed: 5,
    };

    let bytes = encode_all(&[report, KeyReport::default()]);
    assert_eq!(bytes, include_bytes!("../../../../testdata/format-2/peer-keys.bin"));
}
