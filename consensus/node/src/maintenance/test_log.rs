//! For tests: a log that an open transaction holds back.

use std::path::Path;
use std::sync::Arc;

use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::log::{AppendStamp, LogWriter};
use tidelog_engine::replica::{Engine, LogConfig};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{
    ClusterId, Generation, Incarnation, LeaderEpoch, LogId, NodeId, Partition, RaftIndex,
};

use crate::test_transactions::{TIME, batch, run};

/// Six segments of two records. A transaction is open from offset 5 on, in the segment that begins at 4.
pub(super) fn held_back() -> (Arc<Engine>, LogWriter) {
    let disk = SimDisk::new(1);
    let data = Path::new("/data");
    let identity = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
    Engine::format(&disk.storage(), data, identity).unwrap();

    let engine =
        Engine::open(disk.storage(), data, Options { reserve_bytes: 0, ..Options::new(TIME) }).unwrap();
    let log = LogId { generation: Generation(1), partition: Partition(0) };
    let (mut writer, _) =
        engine.open_log(log, LogConfig { segment_bytes: 4096, epoch_base: 0 }, None).unwrap();

    for offset in 0..12 {
        let open = batch(run(7, 0), 0, &[1; 1500]);
        let next = if offset == 5 { open } else { Batch::copied(open.as_ref().without_transaction()) };
        let raft_index = RaftIndex(offset + 2);
        let leader_epoch = LeaderEpoch(1);
        writer
            .append(&next, AppendStamp { raft_index, append_time: TIME, leader_epoch, chain: None })
            .unwrap();
    }
    (engine, writer)
}
