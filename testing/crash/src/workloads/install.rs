//! Installs a snapshot on a node that is far behind. The node fetches the snapshot into the staging
//! directory, marks it in the raft log, and switches to it. If a crash interrupts the switch, the
//! next start completes it.

use std::sync::Arc;

use raft::eraftpb::HardState;
use tidelog_consensus::core::{SnapshotFetch, SnapshotInstallation};
use tidelog_consensus::raft_log::{GroupWrite, InstallChange, InstallMark, RaftLog};
use tidelog_consensus::snapshot::{Exports, FetchStep, Fetcher, TransferEnd, build_manifest, install};
use tidelog_consensus::transport::BulkSource;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::Storage;
use tidelog_wire::ids::{ClusterId, NodeId, RaftIndex};

use super::node::{GROUP, Guarantee, Node, RunningNode, term};
use crate::raft_files::RecordedLog;
use crate::scenario::{Breach, Result, Scenario, data, formatted};

const CLUSTER: ClusterId = ClusterId(1);
/// Bytes that arrive in one step.
const ARRIVES: usize = 1_500;
/// Most steps of a fetch. Each file takes a few.
const STEPS_MAX: usize = 1_000;

/// Fetches the snapshot of another node at entry `to` into the staging directory, and marks it in
/// the raft log.
pub(super) fn fetch_and_mark(
    running: &RunningNode,
    storage: &Arc<dyn Storage>,
    guarantee: &mut Guarantee,
    to: u64,
    tell: &dyn Fn(Guarantee),
) -> Result<SnapshotInstallation> {
    // The disk of the other node is not recorded.
    let disk = formatted()?;
    let (mut source, mut theirs) = Node { name: "source", rounds: 0, installs: None, writes_once: false }
        .open(&disk.storage(), &Guarantee::default())?;
    source.entries(&mut theirs, to, &|_| ())?;

    let checkpoint = source.checkpoint(&mut theirs, &|_| ())?;
    let manifest = build_manifest(disk.storage().as_ref(), data(), CLUSTER, &checkpoint, &[])
        .map_err(Breach::by("create a manifest"))?;
    let exports = Exports::new(disk.storage(), data());
    let offered = exports
        .offer(manifest, Arc::new(()))
        .ok_or_else(|| Breach("a snapshot exceeds the limits of its metadata".to_owned()))?;
    let offer = SnapshotFetch {
        group: GROUP,
        from: NodeId(1),
        snapshot: offered.snapshot,
        digest: offered.digest,
        manifest_bytes: offered.manifest_bytes,
    };

    let mut fetcher =
        Fetcher::new(Arc::clone(storage), data(), CLUSTER, offer).map_err(Breach::by("begin a fetch"))?;
    if let Some(own) = running.engine.load_checkpoint(GROUP).map_err(Breach::by("load a checkpoint"))? {
        fetcher.continue_from(own.newest);
    }

    let reused = fetch(fetcher, &exports)?;
    let _pin = running.engine.pin(reused);
    let mark = InstallMark { index: RaftIndex(to), term: term(to), digest: offered.digest };
    let hard_state = HardState { term: term(to).get(), vote: 1, commit: to, ..HardState::default() };
    let set = GroupWrite {
        hard_state: Some(hard_state.clone()),
        install: InstallChange::Set(mark),
        ..GroupWrite::new(GROUP)
    };

    guarantee.installing(to);
    tell(*guarantee);
    running.raft.log.write(&[set], true).map_err(Breach::by("write the install mark"))?;
    guarantee.marked(to);
    tell(*guarantee);
    Ok(SnapshotInstallation { group: GROUP, mark, hard_state })
}

fn fetch(
    fetcher: Fetcher,
    exports: &Exports,
) -> Result<Vec<(tidelog_wire::ids::LogId, tidelog_wire::ids::Offset)>> {
    let mut fetcher = fetcher;
    const FETCH: &str = "fetch a snapshot";
    for _ in 0..STEPS_MAX {
        match fetcher.next_step().map_err(Breach::by(FETCH))? {
            FetchStep::Staged(staged) => return Ok(staged.reused),
            FetchStep::Ask { request, position, .. } => {
                let mut object = exports.open(NodeId(0), request).map_err(Breach::by(FETCH))?;
                let mut at = position;
                while at < object.total() {
                    let bytes = object.read(at, ARRIVES).map_err(Breach::by(FETCH))?;
                    fetcher.arrived(&bytes).map_err(Breach::by(FETCH))?;
                    at = at.saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
                }
                fetcher.ended(TransferEnd::Complete).map_err(Breach::by(FETCH))?;
            }
        }
    }
    Err(Breach("the fetch of a snapshot does not complete".to_owned()))
}

/// Switches to the staged snapshot, or completes an interrupted switch. Removes logs that the
/// snapshot does not contain.
pub(super) fn switch(engine: &Arc<Engine>, raft: &RecordedLog, switch: &SnapshotInstallation) -> Result<()> {
    let checkpoint = install(engine, raft.log.as_ref(), switch).map_err(Breach::by("install a snapshot"))?;
    for log in engine.logs_on_disk().map_err(Breach::by("list the logs"))? {
        if !checkpoint.logs.iter().any(|named| named.log == log) {
            engine.remove_log(log).map_err(Breach::by(&format!("remove log {log}")))?;
        }
    }
    Ok(())
}
