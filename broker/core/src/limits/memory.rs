//! An operator should need to set only one number for the memory of a node. This module derives all memory
//! budgets from that limit. `docs/reference/limits.md` has the same rules as a table.
//!
//! - The numbers of connections and logins, and the memory for all responses, grow with the limit, because more
//!   memory serves more clients.
//! - Every other budget has its full size from 2 GiB on, because a longer queue would only add latency. Below
//!   2 GiB, the budget shrinks in proportion, down to a minimum. The minimums still let the largest batch pass.
//!
//! The nodes of a cluster may have different limits. So no budget here decides what a replica stores, or which entries it
//! can take from its leader.
//!
//! Not here: how much memory the machine has, and the keys that override a budget (`tidelog-server`).

use tidelog_consensus::core::CoreLimits;
use tidelog_consensus::transport::TransportTuning;
use tidelog_node::runtime::{CheckpointPace, NodeTuning, WriteBuffers};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::limits::{KIB, MEMORY_BYTES_MIN, MIB, PEER_FRAME_BYTES_MAX};

use super::DELAYED_CACHED;

/// The resident memory that a node plans with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit(u64);

impl MemoryLimit {
    /// The smallest limit at which no budget is reduced.
    pub const FULL: Self = Self(2 << 30);

    /// A limit of `bytes`, and of at least [`MEMORY_BYTES_MIN`].
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        Self(bytes.max(MEMORY_BYTES_MIN))
    }

    /// The limit in bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.0
    }

    /// One of so many equal `parts` of the limit.
    fn part(self, parts: usize) -> usize {
        narrow(self.0) / parts
    }

    /// A budget that is `full` at [`MemoryLimit::FULL`] and above, and never below `floor`.
    fn scaled(self, full: usize, floor: usize) -> usize {
        narrow(wide(full).saturating_mul(self.0.min(Self::FULL.0)) / Self::FULL.0).max(floor)
    }

    /// Most Kafka connections. Idle ones then take up to a third of the limit.
    #[must_use]
    pub fn kafka_connections(self, has_tls: bool) -> usize {
        self.part(if has_tls { 96 * KIB } else { 51 * KIB })
    }

    /// Most Kafka clients that log in at a time. Each may have a handshake and a request in memory.
    #[must_use]
    pub fn logins(self) -> usize {
        self.part(MIB)
    }

    /// Most native connections. They are fewer, because QUIC keeps in the process what TCP keeps in the kernel.
    #[must_use]
    pub fn native_connections(self) -> usize {
        self.part(2 * MIB)
    }

    /// Most connections of HTTP, and of each front-end that a program adds.
    #[must_use]
    pub fn other_connections(self) -> usize {
        self.part(512 * KIB)
    }

    /// Most bytes that QUIC buffers for a stream of a native client.
    #[must_use]
    pub fn client_window_bytes(self) -> usize {
        self.scaled(2 * MIB, 256 * KIB)
    }

    /// Most bytes of large requests.
    #[must_use]
    pub fn request_bytes(self) -> usize {
        self.scaled(256 * MIB, 32 * MIB)
    }

    /// Most bytes of responses for each of so many `protocols`. A principal can use three eighths of them for one batch.
    #[must_use]
    pub fn response_bytes(self, protocols: usize) -> usize {
        self.part(4 * protocols.max(1)).max(48 * MIB)
    }

    /// Most bytes of batches in one response. Each thread that reads keeps freed memory for its next peak, and smaller
    /// responses keep these peaks low.
    #[must_use]
    pub fn fetch_bytes(self) -> usize {
        self.scaled(8 * MIB, MIB)
    }

    /// Most bytes that all mirrors have fetched and not stored yet. It is below one principal's share of the appends.
    #[must_use]
    pub fn mirror_bytes(self) -> usize {
        self.scaled(32 * MIB, 8 * MIB)
    }

    /// Most partitions in the fetch sessions of the node.
    #[must_use]
    pub fn session_partitions(self) -> usize {
        self.scaled(200_000, 25_000)
    }

    /// Most delayed records whose times the work queues keep.
    #[must_use]
    pub fn delayed_cached(self) -> usize {
        self.scaled(DELAYED_CACHED, 50_000)
    }

    /// Most bytes of the records from dead letters that wait for a worker.
    pub(crate) fn copies_bytes(self) -> usize {
        self.scaled(128 * MIB, 40 * MIB)
    }

    /// Most threads that verify batches at a time. Each holds the decompressed records of one.
    pub(crate) fn verifying_threads(self) -> usize {
        self.scaled(8, 2)
    }

    /// Most steps of searches that run at once. Each holds the records that it merges.
    pub(crate) fn search_steps(self) -> usize {
        self.scaled(8, 2)
    }

    /// Most lookups by time that run at once. Each may decompress a batch.
    pub(crate) fn time_lookups(self) -> usize {
        self.scaled(4, 2)
    }

    /// Most questions to the archive that run at once. Each keeps a thread and its answer.
    pub(crate) fn archive_reads(self) -> usize {
        self.scaled(64, 8)
    }

    /// Most bytes of appends that wait for their outcome. The largest batch fits beside small ones.
    pub(crate) fn append_bytes(self) -> u64 {
        wide(self.scaled(narrow(CoreLimits::default().uncommitted_bytes_max), 32 * MIB))
    }

    /// The defaults of a server, with the budgets of consensus and of maintenance for this limit.
    ///
    /// `tail_bytes_max` stays as it is. A follower must be able to hold all uncommitted entries of a leader with more
    /// memory, or a new leader could never commit.
    #[must_use]
    pub fn tuning(self) -> NodeTuning {
        let full = NodeTuning::default();
        let scaled = |bytes: u64, floor: usize| wide(self.scaled(narrow(bytes), floor));
        NodeTuning {
            limits: CoreLimits {
                uncommitted_bytes_max: self.append_bytes(),
                inflight_bytes_max: scaled(full.limits.inflight_bytes_max, 4 * MIB),
                applying_bytes_max: scaled(full.limits.applying_bytes_max, 8 * MIB),
                tail_bytes_kept: scaled(full.limits.tail_bytes_kept, 4 * MIB),
                catch_up_bytes_max: scaled(full.limits.catch_up_bytes_max, 128 * MIB),
                ..full.limits
            },
            input_bytes_max: self.scaled(full.input_bytes_max, 32 * MIB),
            transport: TransportTuning {
                queue_bytes_max: self.scaled(full.transport.queue_bytes_max, 32 * MIB),
                stream_window_bytes: self.scaled(full.transport.stream_window_bytes, PEER_FRAME_BYTES_MAX),
                ..full.transport
            },
            // The raft log keeps an index of its entries in memory, until a checkpoint lets it drop them.
            checkpoints: CheckpointPace {
                bytes: scaled(full.checkpoints.bytes, 8 * MIB),
                ..full.checkpoints
            },
            write_buffers: WriteBuffers {
                logs_max: self.scaled(full.write_buffers.logs_max, 32),
                ..full.write_buffers
            },
            tail_cache_bytes: self.scaled(full.tail_cache_bytes, 4 * MIB),
            compaction_keys_max: self.scaled(full.compaction_keys_max, 225_000),
            ..full
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_the_full_limit_on_consensus_has_its_defaults() {
        for limit in [MemoryLimit::FULL, MemoryLimit::new(u64::MAX)] {
            assert_eq!(format!("{:?}", limit.tuning()), format!("{:?}", NodeTuning::default()));
        }
    }

    #[test]
    fn the_smallest_node_keeps_less_but_can_follow_any_leader() {
        let small = MemoryLimit::new(0).tuning();
        let full = NodeTuning::default();
        assert!(small.limits.tail_bytes_kept < full.limits.tail_bytes_kept);
        assert_eq!(small.limits.tail_bytes_max, full.limits.tail_bytes_max);
        assert!(small.limits.uncommitted_bytes_max > full.limits.entry_bytes_max);
        assert!(small.transport.stream_window_bytes >= PEER_FRAME_BYTES_MAX);
    }
}
