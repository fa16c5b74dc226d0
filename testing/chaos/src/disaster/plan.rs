//! The features and faults of a seed. Each is drawn by itself, so that any two can meet.
//!
//! A step asks the [`Plan`] whether it may use one, and tells the history once it has. The summary lists the pairs that
//! no seed has had.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::model::{
    BATCH_BYTES, DIRTY_RATIO, LOCAL_RETENTION_MS, POLICY, RETENTION_BYTES, RETENTION_MS, RETENTION_RECORDS,
    SEGMENT_BYTES,
};
use crate::keys::encrypts;

/// A limit for batches and segments that has space for any one record of the test.
pub(super) const TINY_BYTES: &str = "4096";

macro_rules! features {
    ($($feature:ident $name:literal $percent:literal,)*) => {
        /// A feature, a setting or a fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Feature { $($feature,)* }

        impl Feature {
            /// Each one, with the percentage of the seeds that draw it.
            pub(super) const ALL: &[(Self, u8)] = &[$((Self::$feature, $percent),)*];

            pub(super) const fn name(self) -> &'static str {
                match self { $(Self::$feature => $name,)* }
            }
        }
    };
}

features! {
    Compaction "compaction" 50,
    RetentionByAge "retention_by_age" 70,
    RetentionByCount "retention_by_count" 50,
    RetentionBySize "retention_by_size" 50,
    RetentionOfFinished "retention_of_finished" 50,
    LocalRetention "local_retention" 50,
    Defaults "defaults_by_prefix" 50,
    Trims "trims" 70,
    Deletions "deleted_channels" 80,
    OneReplica "one_replica" 50,
    Cursors "cursors" 80,
    Commits "commits" 80,
    Access "users_and_permissions" 70,
    Quota "quota" 40,
    Transactions "transactions" 65,
    Queues "queues" 65,
    Pipeline "pipeline" 65,
    WriteOnce "write_once" 40,
    RaftVolume "raft_volume" 40,
    FrequentCheckpoints "frequent_checkpoints" 60,
    FrequentMaintenance "frequent_maintenance" 70,
    TinyBatches "tiny_batches" 35,
    TinySegments "tiny_segments" 35,
    TinyNodeLimits "tiny_node_limits" 35,
    Restart "fault.restart" 70,
    Outage "fault.store_outage" 55,
    Harm "fault.harmed_object" 60,
    SlowLink "fault.slow_link" 60,
    WrongClock "fault.wrong_clock" 45,
    ClockJump "fault.all_clocks_jump" 35,
    MissingVolume "fault.missing_volume" 45,
    DamagedSegment "fault.damaged_segment" 45,
    NodeDown "fault.node_down" 45,
    Encryption "encryption" 50,
}

/// The flags that a feature gives to every node.
const FLAGS: [(Feature, &[&str]); 4] = [
    (Feature::WriteOnce, &["--raft-write-ahead-bytes=1"]),
    (Feature::FrequentCheckpoints, &["--checkpoint-seconds=2"]),
    (Feature::FrequentMaintenance, &["--maintenance-interval-ms=500"]),
    (
        Feature::TinyNodeLimits,
        &["--limits-in-flight=4", "--limits-fetch-bytes=1KiB", "--checkpoint-bytes=64KiB"],
    ),
];

/// The settings of channels, with their values. The long age never passes by the true time, but by each wrong clock.
pub(super) const SETTINGS: [(Feature, &str, &[&str]); 8] = [
    (Feature::Compaction, POLICY, &["compact", "compact,delete"]),
    (Feature::Compaction, DIRTY_RATIO, &["0.01"]),
    (Feature::RetentionByAge, RETENTION_MS, &["6000", "3600000", "3600000"]),
    (Feature::RetentionByCount, RETENTION_RECORDS, &["1", "40", "80"]),
    (Feature::RetentionBySize, RETENTION_BYTES, &["1", "100000"]),
    (Feature::LocalRetention, LOCAL_RETENTION_MS, &["500"]),
    (Feature::TinyBatches, BATCH_BYTES, &[TINY_BYTES]),
    (Feature::TinySegments, SEGMENT_BYTES, &[TINY_BYTES]),
];

/// What a seed may use.
#[derive(Clone, Debug)]
pub(super) struct Plan(BTreeSet<Feature>);

impl Plan {
    /// Encryption is not drawn: exactly the even seeds have it.
    pub(super) fn draw(seed: u64, rng: &mut Rng) -> Self {
        let is_drawn = |(feature, percent): &&(Feature, u8)| {
            if *feature == Feature::Encryption { encrypts(seed) } else { rng.u8(..100) < *percent }
        };
        Self(Feature::ALL.iter().filter(is_drawn).map(|(it, _)| *it).collect())
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }

    /// The features of the nodes, with their flags.
    pub(super) fn flags(&self) -> impl Iterator<Item = (Feature, &'static [&'static str])> {
        FLAGS.into_iter().filter(|(feature, _)| self.has(*feature))
    }

    /// The settings that channels and prefixes may get, each with a random value.
    pub(super) fn settings(&self, rng: &mut Rng) -> Vec<(&'static str, &'static str)> {
        let allowed = SETTINGS.into_iter().filter(|(feature, ..)| self.has(*feature));
        allowed.filter_map(|(_, name, values)| Some((name, *rng.choice(values)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use tidelog_pairs::Pairs;

    use super::*;

    #[test]
    fn a_hundred_seeds_draw_every_pair() {
        let mut pairs = Pairs::new(Feature::ALL.iter().map(|(feature, _)| feature.name()));
        for seed in 1..=100 {
            pairs.add(Plan::draw(seed, &mut Rng::with_seed(seed)).0.into_iter().map(Feature::name));
        }
        assert_eq!(pairs.never(), []);
    }
}
