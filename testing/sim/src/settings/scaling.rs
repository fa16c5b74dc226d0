//! The runs in which raft groups split and move. A run with any focus may be one of them.
//!
//! Not here: the changes themselves (`crate::faults::scaling`).

use std::time::Duration;

use tidelog_node::runtime::BalancePace;

use super::{Focus, Settings};
use crate::chance::Chance;

/// The splits and moves of a run. By default there are only those that a server would plan.
#[derive(Clone, Debug, Default)]
pub struct ScalingSettings {
    /// How soon the nodes balance the cluster.
    pub pace: BalancePace,
    /// The changes to choose from.
    pub(crate) kinds: Vec<ScalingKind>,
    /// Longest time between two changes.
    pub(crate) change_micros: u64,
    /// A fault follows one of so many steps of splits.
    pub(crate) disturb_one_in: Option<u64>,
}

/// A change that makes groups split or move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScalingKind {
    /// Plans a split of any logs of any group.
    Split,
    /// Adds a node.
    Grow,
    /// Changes the number of replicas of a channel.
    Replicas,
    /// Keeps leaders off a node, or allows them again.
    Drain,
    /// Pauses the balancing, or resumes it.
    Pause,
    /// Sets or removes the bandwidth limit of copies.
    LimitCopies,
    /// Switches a machine off until its replicas may be rebuilt.
    Outage,
}

impl ScalingSettings {
    /// Whether the run forces splits.
    #[must_use]
    pub const fn has_splits(&self) -> bool {
        !self.kinds.is_empty()
    }
}

impl Settings {
    /// Half of the runs have splits, and balance even tiny loads within seconds.
    pub(super) fn with_scaling(mut self, mut chance: Chance) -> Self {
        use Focus::{
            Backups, FullDisks, Groups, LateApply, Queues, Recreation, RefusedOperations, Snapshots,
            Transactions,
        };
        use ScalingKind::{Drain, Grow, LimitCopies, Outage, Pause, Replicas, Split};
        if chance.one_in(2) {
            return self;
        }

        // The other kinds of trouble count on their numbers of nodes and replicas.
        let of_any_size = [
            Backups,
            FullDisks,
            Groups,
            LateApply,
            Queues,
            Recreation,
            RefusedOperations,
            Snapshots,
            Transactions,
        ];

        let mut kinds = vec![Split, Drain, Pause, LimitCopies];
        if self.focus.is_none_or(|focus| of_any_size.contains(&focus)) {
            kinds.extend([Grow, Grow, Replicas]);
        }

        kinds.retain(|_| chance.one_in(2));
        kinds.extend([Split, Split]);
        if self.focus.is_none() && self.nodes > 3 && chance.one_in(3) {
            kinds.extend([Outage; 3]);
            self.storm_micros = 20_000_000;
            self.pause_micros = self.pause_micros.max(20_000);
        }

        let mut pace = BalancePace {
            interval: Duration::from_millis(chance.between(200, 600)),
            settle: Duration::from_millis(chance.between(300, 1_500)),
            window: Duration::from_secs(2),
            ..BalancePace::default()
        };

        if chance.one_in(2) {
            pace.bytes_per_second_min = 2 << 10;
            pace.bytes_min = 8 << 10;
        }

        let change_micros = chance.between(400_000, 2_000_000);
        let disturb_one_in = chance.sometimes(2, 3..=12);
        Self { scaling: ScalingSettings { pace, kinds, change_micros, disturb_one_in }, ..self }
    }
}
