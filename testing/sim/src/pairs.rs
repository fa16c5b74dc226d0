//! The features and faults that should meet in some seed.
//!
//! Each is one counted event ([`Seen`]). So it counts only for the seeds in which it took effect.

use tidelog_pairs::{Name, Pairs};

use crate::coverage::{Coverage, Seen};

/// Each feature, and the event which shows that it has done something.
const FEATURES: &[(Name, Seen)] = &[
    ("added_partitions", Seen::PartitionsAdded),
    ("archive", Seen::OnlyArchived),
    ("audit_log", Seen::ChangeAudited),
    ("backups", Seen::BackupRestored),
    ("bundles", Seen::Bundled),
    ("changed_replicas", Seen::ReplicasChanged),
    ("changed_settings", Seen::SettingChanged),
    ("cluster_settings", Seen::ClusterSettingChanged),
    ("compaction", Seen::CompactionBegun),
    ("conditions", Seen::ConditionMet),
    ("consumer_groups", Seen::Committed),
    ("cursors", Seen::CursorSet),
    ("dead_letters", Seen::LetterWritten),
    ("defaults_by_prefix", Seen::RemovedByDefault),
    ("delays", Seen::DelayedTaken),
    ("drains", Seen::LeadersKeptOff),
    ("encryption", Seen::Encrypted),
    ("encryption_enabled_later", Seen::StoredPlain),
    ("expired_producers", Seen::ProducersExpired),
    ("filters", Seen::RecordFiltered),
    ("full.abort_list", Seen::OutcomeSearched),
    ("full.delay_cache", Seen::DelayedSearched),
    ("key_retirement", Seen::KeyRetired),
    ("key_rotation", Seen::KeysRotated),
    ("little_memory", Seen::TailFull),
    ("moves", Seen::ChildMoved),
    ("permissions", Seen::GuestAllowed),
    ("queues", Seen::Delivered),
    ("quotas", Seen::Throttled),
    ("rebuilds", Seen::Rebuilt),
    ("recreated_channels", Seen::Recreated),
    ("retention_by_age", Seen::ExpiredByAge),
    ("retention_by_count", Seen::ExpiredByCount),
    ("retention_by_size", Seen::ExpiredBySize),
    ("retention_of_finished", Seen::FinishedRemoved),
    ("snapshots", Seen::SnapshotInstalled),
    ("splits", Seen::GroupSplit),
    ("tail_cache", Seen::TailCached),
    ("transactions", Seen::TransactionCommitted),
    ("trims", Seen::Trimmed),
    ("unused_channels", Seen::UnusedDeleted),
    ("upgrade", Seen::Upgraded),
    ("write_buffers", Seen::Buffered),
    ("write_once", Seen::WrittenOnce),
];

/// All events whose names begin so take part under these names.
const KINDS: [&str; 2] = ["fault.", "full."];

/// The faults with other names.
const FAULTS: &[Seen] = &[
    Seen::AnswerLost,
    Seen::CheckpointsLost,
    Seen::DiskPutBack,
    Seen::FailedRemoved,
    Seen::LateRequest,
    Seen::MessageLost,
    Seen::NodeAdded,
    Seen::NodeLeft,
    Seen::RaftLogDamaged,
    Seen::RaftLogLost,
    Seen::SegmentDamaged,
    Seen::Wiped,
];

fn all() -> impl Iterator<Item = (Name, Seen)> {
    let is_fault =
        |seen: &&Seen| FAULTS.contains(seen) || KINDS.iter().any(|kind| seen.name().starts_with(kind));
    FEATURES.iter().copied().chain(Seen::ALL.iter().filter(is_fault).map(|seen| (seen.name(), *seen)))
}

/// The pairs before the first seed.
pub(crate) fn none_met() -> Pairs {
    Pairs::new(all().map(|(name, _)| name))
}

/// The features and faults of a seed with this coverage.
pub(crate) fn happened(coverage: &Coverage) -> impl Iterator<Item = Name> {
    all().filter(|(_, seen)| coverage.of(*seen) > 0).map(|(name, _)| name)
}
