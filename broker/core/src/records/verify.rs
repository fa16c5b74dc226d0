//! Operators want to check that all stored bytes are intact, without slowing down other clients. This module
//! verifies the replicas of this node.
//!
//! A request verifies one piece of a log, which is small enough for a prompt response. The node reads one
//! piece at a time, however many clients ask. So normal reads keep most of the disk's throughput.

use tidelog_engine::log::VerifiedPiece;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{BadRange, VerifiedPart};
use tidelog_wire::ids::{LogId, Offset};

use super::Records;
use crate::error::{BrokerError, not_ready};

/// Bytes of one piece.
const PIECE_BYTES: u64 = 8 << 20;

impl Records<'_> {
    /// Reads and verifies one piece of this node's replica, starting at `from`.
    pub async fn verify(self, log: LogId, from: Offset) -> Result<VerifiedPart, BrokerError> {
        self.context.check_log(Operation::Read, log)?;
        let turn = self.context.turn(&self.shared.verifying, self.context.deadline()).await;
        let turn = turn.ok_or_else(|| not_ready!("a verification of a log"))?;
        let (reader, may_lag) = self.context.reader(log, true).await?;
        if may_lag && from > reader.end() {
            // After a restart a replica applies its last entries again.
            return Err(not_ready!("offset {from} of {log:#}"));
        }

        let verify = move || {
            let verified = reader.verify(from, PIECE_BYTES);
            // The read holds the permit, because it goes on even if the client has gone.
            drop(turn);
            verified.map(|verified| (verified, reader.end()))
        };

        let (verified, high_watermark) = self.read_log(log, verify).await?;
        let bad = verified.bad.into_iter().map(|bad| BadRange {
            start: bad.offsets.start,
            end: bad.offsets.end,
            refused: bad.refused,
        });
        let VerifiedPiece { next, bytes, contents, compacted: (keys, tombstones), dropped_offsets, .. } =
            verified;

        // Only replicas that have finished the same compaction must be equal.
        let goal = self.context.open()?.compaction_goal(log).unwrap_or_default();
        let has_reached = keys == goal.keys && tombstones == goal.tombstones;
        let (compacted_to, tombstones_to) =
            if has_reached { (keys, tombstones) } else { (Offset::ZERO, Offset::ZERO) };
        let bad = bad.collect();
        Ok(VerifiedPart {
            next,
            high_watermark,
            bytes,
            compacted_to,
            tombstones_to,
            contents,
            bad,
            dropped_offsets,
        })
    }
}
