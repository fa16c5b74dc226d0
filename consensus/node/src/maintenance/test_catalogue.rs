//! For tests: the catalogue of a small cluster.

use tidelog_state::channels::NewChannel;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{ChannelUuid, Generation, GroupId, NodeId};

/// One node, group 1, and one active channel of generation 1.
pub(super) fn with_one_channel(partitions: u32) -> Catalogue {
    let mut catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(0)]);
    let new = NewChannel {
        name: "clicks".to_owned(),
        uuid: ChannelUuid(1),
        partitions,
        replicas: None,
        segment_bytes: 1 << 20,
    };

    catalogue.apply(MetaCommand::create(vec![new]));
    let group = GroupId(1);
    let opened = vec![(Generation(1), partitions)];
    catalogue.apply(MetaCommand::ReportLogs { group, opened, closed: Vec::new() });
    catalogue
}
