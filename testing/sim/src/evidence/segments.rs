//! Passes the segment files on the simulated disks to the checkers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tidelog_engine::segment::parse_file_name;
use tidelog_engine::storage::{Storage as _, read_whole};
use tidelog_wire::ids::{Generation, LogId, NodeId, Offset, Partition};

use crate::coverage::CoverageEvent;
use crate::node::{CLUSTER, DATA};
use crate::oracle::chain_agreement::ChainAgreement;
use crate::oracle::segments::{Segment, intact_batches, is_sealed, walk};
use crate::oracle::{Result, Violation, offset_density};
use crate::world::World;

/// Maximum size of a file on a simulated disk.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;

impl World {
    /// Checks the segments of a node that were sealed since the last call.
    pub(crate) fn record_segments(&mut self, node: NodeId) -> Result<()> {
        for (log, base, path) in self.segment_files(node) {
            // At the end of the run, all replicas are compared.
            if base < self.oracles.compaction.may_lack(log) {
                self.record_salts(node, log, &path)?;
                continue;
            }

            let Some(state) = self.nodes.get_mut(&node) else { return Ok(()) };
            if state.looked_at.contains(&(log, base))
                || state.damaged.contains(&log)
                || state.stays_damaged(log, base)
            {
                continue;
            }

            let Ok(bytes) = read_whole(state.disk.storage().as_ref(), &path, FILE_BYTES_MAX) else {
                continue;
            };
            if !is_sealed(CLUSTER, &bytes) {
                continue;
            }

            state.looked_at.insert((log, base));
            self.coverage.note(CoverageEvent::SegmentSealed);
            self.record_segment(node, log, base, &bytes.into())?;
        }
        Ok(())
    }

    /// Checks the salts in a segment that compaction may have changed.
    fn record_salts(&mut self, node: NodeId, log: LogId, path: &Path) -> Result<()> {
        let Some(state) = self.nodes.get(&node).filter(|_| self.keys.is_some()) else { return Ok(()) };
        let bytes = Bytes::from(read_whole(&state.disk, path, FILE_BYTES_MAX).unwrap_or_default());
        for batch in intact_batches(&bytes) {
            self.coverage
                .add(CoverageEvent::EncryptedAgain, u64::from(self.oracles.encryption.salted(log, &batch)?));
        }
        Ok(())
    }

    pub(crate) fn record_segment(
        &mut self,
        node: NodeId,
        log: LogId,
        base: Offset,
        bytes: &Bytes,
    ) -> Result<Segment> {
        let place = || format!("segment {base} of log {log} on node {node}");
        let segment = walk(CLUSTER, bytes, &mut self.oracles.encryption)
            .map_err(|why| Violation::of("stored data is valid", format!("{}: {why}", place())))?;
        self.oracles.generation_isolation.lies(node, log.generation, segment.header.log)?;

        let mut next = base;
        for frame in &segment.frames {
            offset_density::follows(node, log, next, Some(next), Offset::ZERO, &frame.read)?;
            next = frame.read.last.plus(1);
            ChainAgreement::computes(log, next, frame.said, frame.computed, &place())?;
            self.oracles.chain_agreement.is(log, next, frame.computed, place)?;
            self.oracles.origin(node, log, &frame.read)?;
            self.oracles.exactly_once.stands(log, &frame.read)?;
        }

        if segment.sealed {
            self.oracles.sealed_segments.lies(node, log, base, bytes)?;
        }
        Ok(segment)
    }

    /// The segment files of the open logs of a node, except those that end before the start of
    /// their log. No checkpoint syncs such a file any more, so a crash may leave any part of it
    /// until it is deleted. Also leaves out files with a hole in place of obsolete records.
    pub(crate) fn segment_files(&self, node: NodeId) -> Vec<(LogId, Offset, PathBuf)> {
        let Some(state) = self.nodes.get(&node) else { return Vec::new() };
        let Some(handle) = state.handle() else { return Vec::new() };
        let placed = |path: PathBuf| segment_of(&path).map(|(log, base)| ((log, base), path));
        let files: BTreeMap<(LogId, Offset), PathBuf> =
            state.disk.files().into_iter().filter_map(placed).collect();
        let next_of = |log: LogId, base: Offset| {
            let mut behind = files.range((log, base.plus(1))..);
            behind.next().filter(|((of, _), _)| *of == log).map(|((_, next), _)| *next)
        };
        let is_kept = |log: LogId, base: Offset| {
            let reader = handle.reader(log);
            reader.is_some_and(|reader| next_of(log, base).unwrap_or(reader.end()) > reader.start())
        };
        let has_hole = |path: &Path| state.disk.facts(path).is_ok_and(|facts| facts.disk_bytes < facts.len);
        let kept = files.iter().filter(|((log, base), path)| is_kept(*log, *base) && !has_hole(path));
        kept.map(|((log, base), path)| (*log, *base, path.clone())).collect()
    }
}

/// The log and base offset of the segment file with this path.
fn segment_of(path: &Path) -> Option<(LogId, Offset)> {
    let mut parts = path.strip_prefix(DATA).ok()?.strip_prefix("logs").ok()?.iter().map(|part| part.to_str());
    let generation = Generation(parts.next()??.parse().ok()?);
    let partition = Partition(parts.next()??.parse().ok()?);
    let base = parse_file_name(parts.next()??)?;
    Some((LogId { generation, partition }, base))
}
