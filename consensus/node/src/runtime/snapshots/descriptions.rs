//! Borrows the description of a segment, from other nodes. A description is the segment's entry in a
//! *manifest*, the list of the files of a snapshot. So a node can export a snapshot even if the header or
//! footer of a segment is damaged.
//!
//! A repair needs the manifest of another replica. If each replica has lost the header or footer of another
//! segment, no replica can build a manifest, although the raft group has every record. So an export that
//! fails at a segment notes that segment. The node then asks the other nodes how they describe that segment,
//! and the next attempt uses their answers.
//!
//! Not here: which answers fit (`tidelog_consensus::snapshot::build_manifest`).

use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::snapshot::{SegmentFile, SnapshotPart, SnapshotRequest};
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{GroupId, LogId, Offset};

use super::repair::fetch_whole;
use super::{KEPT, SnapshotManager, SnapshotResources};

/// What the exports of one group need from other nodes.
#[derive(Default)]
pub(super) struct Descriptions {
    /// The segment at which the last export has failed, until the others are asked.
    wanted: Option<(LogId, Offset)>,
    borrowed: Vec<(LogId, SegmentFile)>,
    asked_at: Duration,
}

impl SnapshotManager {
    /// Notes that an export has failed at the segment that begins at `base`.
    pub(super) fn want_description(&self, group: GroupId, log: LogId, base: Offset) {
        self.descriptions.lock().entry(group).or_default().wanted = Some((log, base));
    }

    pub(super) fn borrowed_descriptions(&self, group: GroupId) -> Vec<(LogId, SegmentFile)> {
        self.descriptions.lock().get(&group).map(|known| known.borrowed.clone()).unwrap_or_default()
    }

    /// Asks for the wanted descriptions, and forgets those of groups whose exports have not failed for a long time.
    pub(super) fn ask_for_descriptions(self: &Arc<Self>, now: Duration) {
        let mut due = Vec::new();
        self.descriptions.lock().retain(|group, known| {
            if let Some((log, base)) = known.wanted.take() {
                known.asked_at = now;
                due.push((*group, log, base));
            }
            now.saturating_sub(known.asked_at) < KEPT
        });
        for (group, log, base) in due {
            self.spawn(move |snapshots| async move { snapshots.borrow_description(group, log, base).await });
        }
    }

    async fn borrow_description(&self, group: GroupId, log: LogId, base: Offset) {
        let Some(SnapshotResources { transport: Some(transport), .. }) = self.files() else { return };
        let request = SnapshotRequest { group, digest: 0, part: SnapshotPart::Description { log, base } };
        let mut answers = Vec::new();
        for peer in transport.connected() {
            // A node without this segment refuses.
            let answer = fetch_whole(transport.as_ref(), peer.node, request.encode()).await.ok();
            let described = answer.and_then(|bytes| SegmentFile::from_bytes(&bytes).ok());
            answers.extend(described.filter(|file| file.base == base).map(|file| (log, file)));
        }

        if let Some(known) = self.descriptions.lock().get_mut(&group) {
            known.borrowed.retain(|(of, file)| (*of, file.base) != (log, base));
            known.borrowed.extend(answers);
        }
    }
}
