//! One message of each kind about the name of the cluster, its connections and the readers of a channel.

use tidelog_wire::ids::{Generation, NodeId, Partition, TimestampMs};

use super::frames;
use crate::protocol::*;

pub(super) fn requests() -> Vec<Request> {
    let filter = ConnectionFilter { node: Some(NodeId(1)), principal: Some("user:a".to_owned()), text: None };
    vec![
        Request::ClusterName { new: Some("prod".to_owned()) },
        Request::Usage(UsageRequest::Readers { channel: "orders".to_owned() }),
        Request::Usage(UsageRequest::NodeReaders(Generation(3))),
        Request::Usage(UsageRequest::Connections(filter.clone())),
        Request::Usage(UsageRequest::NodeConnections(filter)),
    ]
}

fn readers() -> ChannelReaders {
    let reader = Reader { kind: ReaderKind::ShareGroup, name: "a\n".to_owned(), members: Some(1), lag: None };
    ChannelReaders {
        readers: vec![reader],
        fetching: 2,
        clients: Vec::new(),
        unknown: vec!["why".to_owned()],
    }
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let connection = ClientConnection {
        node: NodeId(1),
        protocol: ClientProtocol::Http,
        principal: "user:a".to_owned(),
        address: "10.0.0.1:5".to_owned(),
        client_id: "id".to_owned(),
        software: "curl".to_owned(),
        since: TimestampMs(7),
    };

    let list = ConnectionList { connections: vec![connection], total: 4, unanswered: vec![NodeId(2)] };
    let part = NodeReaders {
        led: vec![Partition(1)],
        cursors: vec![("c".to_owned(), 5)],
        members: vec![("g".to_owned(), 6)],
        fetching: ConnectionList::default(),
        has_untracked: true,
    };

    vec![
        Ok(Answer::ClusterName(Some("prod".to_owned()))),
        Ok(Answer::Usage(UsageAnswer::Readers(Box::new(readers())))),
        Ok(Answer::Usage(UsageAnswer::NodeReaders(Box::new(part)))),
        Ok(Answer::Usage(UsageAnswer::Connections(list))),
    ]
}

#[test]
fn version_2_bytes_of_clients_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-clients.bin").as_slice());
}

#[test]
fn a_summary_says_none_only_if_nothing_is_unknown() {
    assert_eq!(ChannelReaders::default().summary(), "none");
    let unknown = ChannelReaders { unknown: readers().unknown, ..ChannelReaders::default() };
    assert_eq!(unknown.summary(), "unknown, because why");
    assert_eq!(
        readers().summary(),
        "share group `a\\n` (1 member, lag unknown), 2 fetching connections; there may be more, because why"
    );
}
