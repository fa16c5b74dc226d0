//! Removes records from the nodes that the local limits no longer keep. Then the archive has the only copy.
//!
//! 1. Retention finds the records, and asks for their removal.
//! 2. This step reads each of their segments back from the store, and verifies every byte. It uploads a segment
//!    again whose copy is missing or damaged.
//! 3. It reads the settings again, and proposes the new start at once.
//!
//! So no removal relies on an upload that was verified long ago.

use std::time::Duration;

use tidelog_archive::Check;

use super::uploading::UPLOADS_MAX;
use super::{Archiving, Led, SEGMENTS_OF_LOG_MAX};
use crate::apply::versions::refuse_new;
use crate::entry::Command;
use crate::outcome::Outcome;
use crate::runtime::cluster::limits::{Limits, Removal};
use crate::runtime::replicas::error::ReplicaError;

/// How long the task waits for the outcome of a proposal.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);

impl Archiving {
    /// Carries out the removal that retention has asked for, or its first part.
    pub(super) async fn remove_from_nodes(&self, Led { group, log, .. }: Led) -> Result<(), ReplicaError> {
        let Some((limits, wanted)) = self.archived.take_removal(log) else { return Ok(()) };
        let Some(from) = self.node.reader(log).map(|reader| reader.start()) else { return Ok(()) };
        // Below this offset, clients would read a deleted key from the archive, although its tombstone is gone.
        let least = || self.node.compaction_goal(log).unwrap_or_default().tombstones;
        let sealed = self.uploader.sealed(log).await?;
        let due: Vec<_> =
            sealed.into_iter().filter(|base| *base < wanted.to).map(|base| (log, base)).collect();
        let mut removal = Removal { from, to: from, bytes: 0, ..wanted };
        'segments: for (done, some) in (0..).step_by(UPLOADS_MAX).zip(due.chunks(UPLOADS_MAX)) {
            if done >= SEGMENTS_OF_LOG_MAX && removal.to >= least() {
                self.archived.ask_removal(log, limits, wanted);
                break;
            }
            for copied in self.uploader.secure_all(some, Check::Contents).await {
                let Some(copy) = copied?.filter(|copy| copy.segment.base <= removal.to) else {
                    break 'segments;
                };
                removal.to = removal.to.max(copy.segment.end);
                removal.bytes = removal.bytes.saturating_add(copy.bytes);
            }
        }
        if removal.to <= from || !self.node.knows_settings().await {
            return Ok(());
        }
        let (catalogue, command) = (self.node.catalogue(), Command::SetLocalStart { log, start: removal.to });
        let channel = catalogue.channel_of(log.generation);
        if channel.is_some_and(|channel| Limits::of(&catalogue, channel).is_locally_like(&limits))
            && removal.to >= least()
            && refuse_new(&catalogue, group, &command).is_none()
            && let Ok(Outcome::LogStartSet { .. }) = self.node.submit(group, command, ANSWER_MAX).await
        {
            self.node.report_removal(log, removal, "from the nodes; the archive has them");
        }
        Ok(())
    }
}
