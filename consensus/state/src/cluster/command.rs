//! The parts of the commands that change nodes, raft groups and their replicas.

use std::collections::BTreeSet;

use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{BootEpoch, Incarnation, NodeId};
use tidelog_wire::zones::ZONES_MAX;
use tidelog_wire::{encode_enum, encode_struct};

/// Maximum number of members of a group, in a report and in a creation.
pub const MEMBERS_MAX: usize = 1024;

/// The number of copies of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replication {
    /// As many as the number of nodes allows, at most three.
    Auto,
    /// This number of voters: an odd number. [`Replication::fixed`] rounds up.
    Fixed(u32),
}

encode_enum! {
    /// The intended kind of a replica.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum WantedRole {
        /// Has a vote.
        1 = Voter,
        /// Receives the log and has no vote.
        2 = Learner,
        /// Is to leave the group.
        3 = Gone,
    }
}

impl Replication {
    /// This number of voters, rounded up to an odd number.
    #[must_use]
    pub const fn fixed(replicas: u32) -> Self {
        Self::Fixed(replicas | 1)
    }

    /// The number in entries and checkpoints; 0 is `Auto`.
    pub(crate) const fn number(self) -> u32 {
        match self {
            Self::Auto => 0,
            Self::Fixed(copies) => copies,
        }
    }

    pub(crate) const fn from_number(number: u32) -> Self {
        match number {
            0 => Self::Auto,
            copies => Self::Fixed(copies),
        }
    }
}

impl Field for Replication {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.number());
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        from.get(field).map(Self::from_number)
    }
}

/// The identity and addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// The node.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Counts the starts of the node. The catalogue refuses a record with a lower boot epoch than
    /// it knows.
    pub boot_epoch: BootEpoch,
    /// Chosen at random by the process. Distinguishes two processes that report the same boot
    /// epoch.
    pub session: u64,
    /// Address of the native protocol, `host:port`.
    pub native: String,
    /// Address of the Kafka protocol, if the node serves it.
    pub kafka: Option<String>,
    /// Address of the admin HTTP server.
    pub admin: String,
    /// Address for other nodes.
    pub peer: String,
    /// Release that the node runs.
    pub version: String,
    /// The newest apply version that this release supports, see [`crate::versions::APPLY_VERSION`].
    pub apply_version_max: u16,
    /// Its zone. The catalogue refuses one that is not declared.
    pub zone: Option<String>,
    /// The zones in its configuration. The first founder with such a list declares them for the cluster.
    pub zones: BTreeSet<String>,
}

encode_struct!(NodeRecord {
    node,
    incarnation,
    boot_epoch,
    session,
    native,
    kafka,
    admin,
    peer,
    version,
    apply_version_max,
    zone,
    zones: set ZONES_MAX,
});
