//! Nodes differ in size and purpose, so operators can configure some limits. This module holds the limits
//! that the broker is given at its start. A server takes most of them from its configuration or from the size
//! of its memory. Some are the same on every server, such as all [`GroupSettings`] except `offsets_kept`.
//!
//! Not here: limits that the broker's caller cannot choose. They are constants beside the code that checks them.

pub(crate) mod memory;

use std::time::Duration;

use memory::MemoryLimit;

/// Most cached times of delayed records on a node with enough memory. They need 16 MiB during a search.
pub const DELAYED_CACHED: usize = 400_000;

/// The limits of requests on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The memory of the node. Budgets without a field of their own follow from it.
    pub memory: MemoryLimit,
    /// Largest batch in bytes, for channels without `max.message.bytes`.
    pub batch_bytes: usize,
    /// Most bytes in the response to a fetch. A single larger batch is still served.
    pub fetch_bytes: usize,
    /// Longest wait of a fetch for new records.
    pub fetch_wait: Duration,
    /// Longest wait for a quorum.
    pub request: Duration,
    /// Segment size of channels that are created without one.
    pub segment_bytes: u64,
    /// The limits of consumer groups.
    pub groups: GroupSettings,
    /// Longest timeout that a transactional producer may ask for.
    pub transaction_timeout: Duration,
    /// Most delayed records whose times the work queues of this node keep in memory. At most [`DELAYED_CACHED`] on a server.
    pub delayed_cached: usize,
    /// A work queue with this many unfinished records delivers only retries. A server has the most,
    /// [`UNFINISHED_MAX`](tidelog_state::queues::UNFINISHED_MAX).
    pub unfinished_records: usize,
    /// Whether a node that is cut off serves records to administrators, whose certificates may be revoked by now.
    pub admins_when_cut_off: bool,
}

/// How the node treats consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// A new consumer group waits this long for more members before its first rebalance.
    pub initial_delay: Duration,
    /// Members of a group with `group.protocol=consumer` are removed if they are silent for this long.
    pub session: Duration,
    /// Shortest session timeout that other members may choose.
    pub session_min: Duration,
    /// Longest session timeout that they may choose.
    pub session_max: Duration,
    /// Most members of one group.
    pub members_max: usize,
    /// The offsets of a group without members are deleted after this time. Rounded up to hours.
    pub offsets_kept: Duration,
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl GroupSettings {
    /// The settings of a server.
    pub const DEFAULT: Self = Self {
        initial_delay: Duration::from_millis(500),
        session: Duration::from_secs(45),
        session_min: Duration::from_secs(6),
        session_max: Duration::from_secs(30 * 60),
        members_max: 1_000,
        offsets_kept: Duration::from_secs(7 * 24 * 3_600),
    };
}
