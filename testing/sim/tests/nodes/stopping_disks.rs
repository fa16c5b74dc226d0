//! The checkers read the disk of a machine at any moment, also while it stops.

use std::path::Path;

use tidelog_consensus::raft_log::{GroupWrite, RaftLog, SimLog, SimLogOptions};
use tidelog_wire::ids::ReplicaId;

use super::*;

/// Past bug of the checkers: they read a copy of the disk, and this copy stopped like the machine. So they
/// reported an unreadable raft log, or skipped their checks.
#[test]
fn the_raft_log_of_a_machine_that_stops_during_an_operation_can_be_checked() {
    let disk = SimDisk::new(1);
    let replica = Some(ReplicaId(3));
    disk.storage().create_dir(Path::new("/data")).unwrap();

    let log = SimLog::open(disk.storage(), Path::new("/data/raft"), SimLogOptions::default()).unwrap();
    log.write(&[GroupWrite { replica, ..GroupWrite::new(GroupId(1)) }], true).unwrap();
    let node = SimNode::new(NodeId(0), disk, Start::Resume);
    for operations in 0..8 {
        node.disk.stop_at(node.disk.changes() + operations);
        assert_eq!(node.raft_log().unwrap().load(GroupId(1)).unwrap().replica, replica, "{operations}");
    }
}
