//! One message of each kind about cluster settings.

use tidelog_wire::ids::{GroupId, NodeId};

use super::frames;
use crate::protocol::*;

pub(super) fn requests() -> Vec<Request> {
    let values = vec![("a".to_owned(), "b".to_owned())];
    let requests = [
        ConfigRequest::Show,
        ConfigRequest::Change { set: values.clone(), unset: vec!["c".to_owned()] },
        ConfigRequest::Revert,
        ConfigRequest::OfNode,
        ConfigRequest::Try { token: 7, values },
    ];
    requests.map(Request::Config).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let setting = UsedSetting { key: "a".to_owned(), value: "b".to_owned(), source: ValueSource::OtherFiles };
    let unusable = vec![UnusableSection { node: NodeId(1), section: "s".to_owned(), reason: "r".to_owned() }];
    let node = NodeSettings { revision: 3, used: vec![setting.clone()], unusable: unusable.clone() };
    let cluster = ClusterConfig {
        settings: vec![SettingOfNodes { setting, nodes: vec![NodeId(0)] }],
        unusable,
        unanswered: vec![NodeId(2)],
        revert: vec![RevertedSetting { key: "a".to_owned(), value: None }],
        current: true,
    };

    let passed = PassedTrial { leaves_archive: true, checked: vec![GroupId(4)] };
    let answers =
        [ConfigAnswer::Cluster(cluster), ConfigAnswer::Node(node), ConfigAnswer::Tried(Some(passed))];
    answers.map(|answer| Ok(Answer::Config(answer))).into()
}

#[test]
fn version_2_bytes_of_cluster_settings_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-settings.bin").as_slice());
}
