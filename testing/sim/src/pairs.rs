//! The features and faults that should meet in some seed.
//!
//! Each is one counted event ([`CoverageEvent`]). So it counts only for the seeds in which it took effect.

use tidelog_pairs::{Name, Pairs};

use crate::coverage::{Coverage, CoverageEvent};

/// Each feature, and the event which shows that it has done something.
const FEATURES: &[(Name, CoverageEvent)] = &[
    ("added_partitions", CoverageEvent::PartitionsAdded),
    ("archive", CoverageEvent::OnlyArchived),
    ("audit_log", CoverageEvent::ChangeAudited),
    ("backups", CoverageEvent::BackupRestored),
    ("bundles", CoverageEvent::Bundled),
    ("changed_replicas", CoverageEvent::ReplicasChanged),
    ("changed_settings", CoverageEvent::SettingChanged),
    ("cluster_settings", CoverageEvent::ClusterSettingChanged),
    ("compaction", CoverageEvent::CompactionBegun),
    ("conditions", CoverageEvent::ConditionMet),
    ("consumer_groups", CoverageEvent::Committed),
    ("cursors", CoverageEvent::CursorSet),
    ("dead_letters", CoverageEvent::LetterWritten),
    ("defaults_by_prefix", CoverageEvent::RemovedByDefault),
    ("delays", CoverageEvent::DelayedTaken),
    ("drains", CoverageEvent::LeadersKeptOff),
    ("encryption", CoverageEvent::Encrypted),
    ("encryption_enabled_later", CoverageEvent::StoredPlain),
    ("expired_producers", CoverageEvent::ProducersExpired),
    ("filters", CoverageEvent::RecordFiltered),
    ("full.abort_list", CoverageEvent::OutcomeSearched),
    ("full.delay_cache", CoverageEvent::DelayedSearched),
    ("key_retirement", CoverageEvent::KeyRetired),
    ("key_rotation", CoverageEvent::KeysRotated),
    ("little_memory", CoverageEvent::TailFull),
    ("moves", CoverageEvent::ChildMoved),
    ("permissions", CoverageEvent::GuestAllowed),
    ("queues", CoverageEvent::Delivered),
    ("quotas", CoverageEvent::Throttled),
    ("rebuilds", CoverageEvent::Rebuilt),
    ("recreated_channels", CoverageEvent::Recreated),
    ("retention_by_age", CoverageEvent::ExpiredByAge),
    ("retention_by_count", CoverageEvent::ExpiredByCount),
    ("retention_by_size", CoverageEvent::ExpiredBySize),
    ("retention_of_finished", CoverageEvent::FinishedRemoved),
    ("snapshots", CoverageEvent::SnapshotInstalled),
    ("splits", CoverageEvent::GroupSplit),
    ("tail_cache", CoverageEvent::TailCached),
    ("transactions", CoverageEvent::TransactionCommitted),
    ("trims", CoverageEvent::Trimmed),
    ("unused_channels", CoverageEvent::UnusedDeleted),
    ("upgrade", CoverageEvent::Upgraded),
    ("write_buffers", CoverageEvent::Buffered),
    ("write_once", CoverageEvent::WrittenOnce),
];

/// All events whose names begin so take part under these names.
const KINDS: [&str; 2] = ["fault.", "full."];

/// The faults with other names.
const FAULTS: &[CoverageEvent] = &[
    CoverageEvent::AnswerLost,
    CoverageEvent::CheckpointsLost,
    CoverageEvent::DiskPutBack,
    CoverageEvent::FailedRemoved,
    CoverageEvent::LateRequest,
    CoverageEvent::MessageLost,
    CoverageEvent::NodeAdded,
    CoverageEvent::NodeLeft,
    CoverageEvent::RaftLogDamaged,
    CoverageEvent::RaftLogLost,
    CoverageEvent::SegmentDamaged,
    CoverageEvent::Wiped,
];

fn all() -> impl Iterator<Item = (Name, CoverageEvent)> {
    let is_fault = |seen: &&CoverageEvent| {
        FAULTS.contains(seen) || KINDS.iter().any(|kind| seen.name().starts_with(kind))
    };
    FEATURES
        .iter()
        .copied()
        .chain(CoverageEvent::ALL.iter().filter(is_fault).map(|seen| (seen.name(), *seen)))
}

/// The pairs before the first seed.
pub(crate) fn none_met() -> Pairs {
    Pairs::new(all().map(|(name, _)| name))
}

/// The features and faults of a seed with this coverage.
pub(crate) fn happened(coverage: &Coverage) -> impl Iterator<Item = Name> {
    all().filter(|(_, seen)| coverage.of(*seen) > 0).map(|(name, _)| name)
}
