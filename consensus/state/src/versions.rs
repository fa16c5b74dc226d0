//! Apply versions: how different releases run in one cluster. An *apply version* numbers the rules by which
//! the replicas of a raft group apply entries.
//!
//! The replicas of a raft group must apply an entry identically, or they diverge permanently. During an
//! upgrade they run different releases. So a raft group uses only rules that the nodes of all members
//! support, and an entry raises its version. This order makes upgrades safe:
//! 1. A node reports the versions that it supports when it registers.
//! 2. A command of a new release is proposed only when every node supports it. The node checks that for each
//!    command that it submits or forwards, so callers need no check. The exceptions are appends that name the
//!    owner of their producer, and evictions of producers. A leader proposes them only after its raft group
//!    has the version.
//! 3. The meta group (the raft group with the cluster's metadata) raises its version first. From then on, no
//!    older node can join.
//! 4. The other raft groups follow. So every node that gets a replica supports the rules of its raft group.
//!
//! A release that changes how an entry is applied raises [`APPLY_VERSION`]. The row of each command and of
//! each setting names the version that introduced it: `since 2`. An older release cannot apply such a
//! command.
//!
//! Not here: proposing the entry ([`crate::machine::Machines::reconcile`]).

mod checks;
#[cfg(test)]
mod tests;

use tidelog_engine::defects;

pub use checks::{expects_owners, refuse_new};
pub(crate) use checks::{known, needed, refuse_old};

/// The newest apply version that this release supports. It includes the bytes that compaction writes
/// ([`tidelog_wire::records::retain`]).
pub const APPLY_VERSION: u16 = 3;

/// The apply version of every new cluster. It never changes: the first nodes may run different
/// releases, and each node writes the first checkpoints by itself. An entry raises a group's
/// version later.
pub const GENESIS_VERSION: u16 = 1;

/// The apply version that introduced transactions.
pub const TRANSACTIONS_VERSION: u16 = 2;

/// The apply version that introduced rules that deny, or name a role or a range of addresses.
pub const DENIALS_VERSION: u16 = 2;

/// The apply version that introduced the audit log, and the addresses of clients in entries.
pub const AUDIT_VERSION: u16 = 3;

/// From this apply version on, each node with an archive writes coverage reports.
pub const COVERAGE_VERSION: u16 = 3;

/// From this version on, the catalogue knows the state of the scheduled backups.
pub const SCHEDULE_VERSION: u16 = 3;

/// The apply version that introduced bundles of small appends.
pub const BUNDLES_VERSION: u16 = 3;

/// The apply version that introduced quotas.
pub const QUOTAS_VERSION: u16 = 2;

/// The apply version that introduced splits, and the balance by load.
pub const BALANCE_VERSION: u16 = 2;

/// The apply version that introduced mirrors and read-only channels.
pub const MIRRORS_VERSION: u16 = 2;

/// From this apply version on, a log knows the owners of its producers.
pub const OWNERS_VERSION: u16 = 2;

/// The apply version with which tests play the next release. A node supports it only if its configuration asks
/// for it, and never in a release build. Its only new feature is the cursor [`TEST_CURSOR`].
pub const TEST_APPLY_VERSION: u16 =
    if cfg!(any(test, debug_assertions)) || defects::ENABLED { APPLY_VERSION + 1 } else { APPLY_VERSION };

/// The name of the cursor that needs [`TEST_APPLY_VERSION`].
pub const TEST_CURSOR: &str = "tidelog-test-of-an-upgrade";
