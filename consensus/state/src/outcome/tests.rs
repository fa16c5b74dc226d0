//! A node gets the outcome of a forwarded command from another node, which may run another release. So golden
//! files pin the bytes of each outcome and refusal. A new variant gets a new golden file.

use std::fmt::Debug;

use tidelog_wire::fields::Field;
use tidelog_wire::ids::{LeaderEpoch, Partition};
use tidelog_wire::keys::MasterKeyId;

use super::*;

const LOG: LogId = LogId { generation: Generation(7), partition: Partition(8) };

/// The encodings of `values`, one after the other. Checks that each decodes to its value.
fn encode_all<T: Field + PartialEq + Debug>(values: &[T]) -> Vec<u8> {
    let mut all = Vec::new();
    for value in values {
        let bytes = value.to_bytes();
        assert_eq!(T::from_bytes(&bytes).as_ref(), Ok(value));
        all.extend_from_slice(&bytes);
    }
    all
}

/// No node sends `Outcome::Bundled`.
#[test]
fn version_2_bytes_of_outcomes_never_change() {
    let bytes = encode_all(&[
        Outcome::Appended {
            base_offset: Offset(1),
            last_offset: Offset(2),
            chain: Chain(3),
            append_time: TimestampMs(4),
            duplicate: true,
        },
        Outcome::LogsOpened,
        Outcome::LogsClosed,
        Outcome::LogStartSet { start: Offset(1) },
        Outcome::CompactionGoalSet(CompactionGoal { keys: Offset(2), tombstones: Offset(1) }),
        Outcome::SegmentEnded,
        Outcome::CheckpointDue,
        Outcome::ProducersExpired,
        Outcome::CursorSet { offset: Offset(1) },
        Outcome::CursorDeleted,
        Outcome::ConsumersChanged,
        Outcome::ApplyVersionRaised { version: 1 },
        Outcome::NodeRegistered,
        Outcome::Noted,
        Outcome::GroupCreated { group: GroupId(1) },
        Outcome::ReplicaPlaced { replica: ReplicaId(1) },
        Outcome::ChannelsCreated(vec![Ok(Generation(1)), Err(Refusal::StaleSettings)]),
        Outcome::ChannelsDeleted(vec![Ok(()), Err(Refusal::StaleSettings)]),
        Outcome::ProducerMinted(ProducerId(1)),
        Outcome::Refused(Refusal::NotCoordinator),
        Outcome::Recorded,
        Outcome::Transactional { producer: ProducerEpoch { id: ProducerId(3), epoch: 4 }, open: Some(2) },
        Outcome::TransactionsChanged,
        Outcome::QueuesChanged { revision: RaftIndex(1) },
        Outcome::GroupSplit { child: GroupId(1) },
        Outcome::KeyReserved { partitions: 1 },
        Outcome::KeysExpired,
        Outcome::Mirrored { end: Offset(1), chain: Chain(2), trimmed: true },
    ]);
    assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-outcomes.bin"));
}

#[test]
fn version_2_bytes_of_refusals_never_change() {
    let bytes = encode_all(&[
        Refusal::LogUnknown { log: LOG },
        Refusal::LogClosed { log: LOG },
        Refusal::InvalidBatch { reason: "reason".into() },
        Refusal::OutOfOrderSequence { producer: ProducerId(1), expected: 2, found: 3 },
        Refusal::UnknownProducer { producer: ProducerId(1), found: 2 },
        Refusal::ProducerFenced { producer: ProducerId(1), current: 2, found: 3 },
        Refusal::EpochExhausted { log: LOG },
        Refusal::OffsetOutOfRange { log: LOG, asked: Offset(2), start: Offset(3), end: Offset(4) },
        Refusal::OtherHistory { log: LOG, asked: Offset(2), end: Offset(3), chain: Chain(4) },
        Refusal::TooManyLogs { max: 1 },
        Refusal::WrongGroup { group: GroupId(1) },
        Refusal::StaleNode { node: NodeId(1), found: BootEpoch(2), known: BootEpoch(3) },
        Refusal::OtherIncarnation { node: NodeId(1), found: Incarnation(2), known: Incarnation(3) },
        Refusal::IncarnationRetired { node: NodeId(1), incarnation: Incarnation(2) },
        Refusal::UnknownNode { node: NodeId(1) },
        Refusal::NodeState { node: NodeId(1), state: NodeState::Draining },
        Refusal::NodeLeaves { node: NodeId(1) },
        Refusal::NodeNotEmpty { node: NodeId(1), replicas: 2 },
        Refusal::TooFewNodes { nodes: 1, needed: 2 },
        Refusal::TooFewNodesForReplicas { asked: 1, needed: 2, nodes: 3 },
        Refusal::UnknownGroup { group: GroupId(1) },
        Refusal::GroupOutOfTurn { asked: GroupId(1), next: GroupId(2) },
        Refusal::TooManyGroups { max: 1 },
        Refusal::UnknownReplica { group: GroupId(1), replica: ReplicaId(2) },
        Refusal::LastVoter { group: GroupId(1), replica: ReplicaId(2) },
        Refusal::TooManyCursors { log: LOG, max: 2 },
        Refusal::ConsumersFull { groups_max: 1, bytes_max: 2 },
        Refusal::ClaimsFull { max: 1 },
        Refusal::UpgradeIncomplete { supported: 1, needed: 2 },
        Refusal::ApplyVersionTooLow { group: GroupId(1), current: 2, needed: 3 },
        Refusal::NodeTooOld { node: NodeId(1), known: 2, needed: 3 },
        Refusal::TooManyNodes { max: 1 },
        Refusal::InvalidName { reason: NameProblem::TooLong },
        Refusal::ChannelExists { generation: Generation(1) },
        Refusal::ChannelBeingDeleted { generation: Generation(1) },
        Refusal::UuidTaken { generation: Generation(1) },
        Refusal::UnknownGeneration { generation: Generation(1) },
        Refusal::PartitionsOutOfRange { asked: 1, max: 2 },
        Refusal::FewerPartitions { asked: 1, present: 2 },
        Refusal::ChannelNotOpen { generation: Generation(1) },
        Refusal::TooManyDefaults { max: 1 },
        Refusal::SettingOutOfRange { name: "name".into(), value: "value".into() },
        Refusal::TooManyChannels { max: 1 },
        Refusal::TooManyPartitions { asked: 1, max: 2 },
        Refusal::ReplicasOutOfRange { asked: 1, max: 2 },
        Refusal::SegmentBytesOutOfRange { asked: 1, min: 2, max: 3 },
        Refusal::StartOffsetOutOfRange { asked: Offset(1), max: Offset(2) },
        Refusal::InvalidAccess { problem: "problem".into() },
        Refusal::TooMuchAccess { what: "what".into(), max: 2 },
        Refusal::Exhausted { counter: "counter".into() },
        Refusal::NotCoordinator,
        Refusal::UndeclaredZone { node: NodeId(1), zone: "zone".into(), declared: ["west".into()].into() },
        Refusal::ZoneInUse { zone: "zone".into(), node: NodeId(2) },
        Refusal::InvalidZone,
        Refusal::Transaction { reason: TransactionRefusal::Fenced },
        Refusal::Queue { reason: QueueRefusal::Stale },
        Refusal::TooManyProducers { log: LOG, active: 2 },
        Refusal::OwnerMissing { producer: ProducerId(1) },
        Refusal::CannotSplit { group: GroupId(1) },
        Refusal::LogMoved { log: LOG, group: GroupId(2) },
        Refusal::LastLeadingNode { node: NodeId(1) },
        Refusal::BalanceOutOfRange { what: "what".into(), asked: 2, min: 3 },
        Refusal::StalePlan { group: GroupId(1) },
        Refusal::KeyReused { content: 1 },
        Refusal::TooManyKeys { kept: 1 },
        Refusal::OtherPartitions { partitions: 1 },
        Refusal::Mode { log: LOG, reason: ModeRefusal::ReadOnly },
        Refusal::Mirror { reason: Box::new(MirrorRefusal::Invalid) },
        Refusal::Keys { reason: KeyRefusal::NotEnabled },
        Refusal::StaleKey { log: LOG },
        Refusal::StaleSettings,
        Refusal::Conflict { expected: Offset(1), end: Offset(2) },
    ]);
    assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-refusals.bin"));
}

#[test]
fn version_2_bytes_of_the_reasons_within_refusals_never_change() {
    let reasons = [
        encode_all(&[
            TransactionRefusal::UnknownProducer,
            TransactionRefusal::Fenced,
            TransactionRefusal::NotJoined,
            TransactionRefusal::OtherEnd,
            TransactionRefusal::Ending,
            TransactionRefusal::OtherOpen { open: 1 },
            TransactionRefusal::NeedsProducerId,
            TransactionRefusal::Held,
            TransactionRefusal::Finished,
            TransactionRefusal::Full,
            TransactionRefusal::TooLarge,
            TransactionRefusal::InsideTransaction,
            TransactionRefusal::FollowsAbort,
            TransactionRefusal::Timeout { max_ms: 1 },
            TransactionRefusal::NotHeld,
            TransactionRefusal::NotCopied,
            TransactionRefusal::TooManyIds,
        ]),
        encode_all(&[
            QueueRefusal::Stale,
            QueueRefusal::Invalid,
            QueueRefusal::Full,
            QueueRefusal::InUse,
            QueueRefusal::TooManyGroups,
        ]),
        encode_all(&[
            ModeRefusal::ReadOnly,
            ModeRefusal::Mirrored,
            ModeRefusal::NotMirrored,
            ModeRefusal::Halted,
            ModeRefusal::EpochTooHigh { epoch: LeaderEpoch(1) },
            ModeRefusal::BadCopy { offset: Offset(1), problem: "problem".into() },
        ]),
        encode_all(&[
            MirrorRefusal::Unknown { name: "name".into() },
            MirrorRefusal::Exists { name: "name".into() },
            MirrorRefusal::Invalid,
            MirrorRefusal::Overlap { other: "other".into(), pattern: "pattern".into() },
            MirrorRefusal::TooMany,
            MirrorRefusal::Reserved { channel: "channel".into(), mirror: "mirror".into() },
            MirrorRefusal::Mirrored { channel: "channel".into(), mirror: "mirror".into() },
            MirrorRefusal::Stale { name: "name".into() },
            MirrorRefusal::Promoting { channel: "channel".into() },
            MirrorRefusal::Promoted { name: "name".into() },
        ]),
        encode_all(&[
            KeyRefusal::NotEnabled,
            KeyRefusal::OtherMaster { asked: MasterKeyId(1), current: MasterKeyId(2) },
            KeyRefusal::Retired { master: MasterKeyId(1) },
            KeyRefusal::InUse { master: MasterKeyId(1), channels: 2 },
            KeyRefusal::UnknownMaster { master: MasterKeyId(1) },
            KeyRefusal::Full { max: 1 },
            KeyRefusal::PlainPassword,
        ]),
        encode_all(&[NameProblem::Empty, NameProblem::TooLong, NameProblem::Character, NameProblem::Dots]),
        encode_all(&[NodeState::Joining, NodeState::Active, NodeState::Draining, NodeState::Removed]),
    ];
    let bytes = reasons.concat();
    assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-refusal-reasons.bin"));
}
