use proptest::prelude::*;
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_messages::access::{Acl, KeysChange, KeysChanges, Operation, PasswordKeys, UserKeys};
use tidelog_wire::ids::{BootEpoch, ChannelUuid, Incarnation, LeaderEpoch, NodeId, Partition, ReplicaId};

use super::*;
use crate::access::AccessChange;
use crate::channels::settings::Setting;
use crate::channels::{ChannelChange, ChannelStart, ClosedLogs, LogBeginning, LogEnd, NewChannel};
use crate::cluster::{NodeRecord, Replication, WantedRole};
use crate::groups::{ConsumerOffset, MembershipChange, OpaqueBytes};

fn log() -> LogId {
    LogId { generation: Generation(0x0102_0304_0506_0708), partition: Partition(9) }
}

fn record() -> NodeRecord {
    NodeRecord {
        node: NodeId(2),
        incarnation: Incarnation(0x1122),
        boot_epoch: BootEpoch(7),
        session: 9,
        native: "127.0.0.1:9020".to_owned(),
        kafka: None,
        admin: "127.0.0.1:9023".to_owned(),
        peer: "127.0.0.1:9021".to_owned(),
        version: "0.1.0".to_owned(),
        apply_version_max: 2,
        zone: Some("west".to_owned()),
        zones: ["east", "west"].map(str::to_owned).into(),
    }
}

fn end() -> LogEnd {
    LogEnd { offset: Offset(100), cursors: ["audit", "billing"].map(str::to_owned).into() }
}

fn new_channel() -> NewChannel {
    NewChannel {
        name: "flights".to_owned(),
        uuid: ChannelUuid(0xabcd),
        partitions: 3,
        replicas: Some(3),
        segment_bytes: 1 << 26,
    }
}

fn other_channel() -> NewChannel {
    NewChannel { name: "orders".to_owned(), uuid: ChannelUuid(0xabce), replicas: None, ..new_channel() }
}

macro_rules! case {
    ($name:literal, $command:expr) => {
        case!("format-1", $name, $command)
    };
    ($format:literal, $name:literal, $command:expr) => {
        (
            $name,
            include_bytes!(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/testdata/",
                $format,
                "/entry/",
                $name,
                ".bin"
            ))
            .as_slice(),
            $command,
        )
    };
}

type Golden = (&'static str, &'static [u8], Command);

mod bundles;
mod events;
mod keys;
mod mirrored_logs;
mod mirrors;
mod queues;
mod settings;
mod transactions;
mod versions;

fn golden() -> Vec<Golden> {
    [
        golden_of_first_release(),
        events::golden_of_audit(),
        transactions::golden(),
        queues::golden(),
        keys::golden(),
        mirrored_logs::golden(),
        mirrors::golden(),
        settings::golden(),
        bundles::golden(),
        golden_of_conditions(),
    ]
    .concat()
}

fn golden_of_conditions() -> Vec<Golden> {
    let command = Command::AppendIf {
        log: LogId { generation: Generation(41), partition: Partition(2) },
        append_time: TimestampMs(1_000),
        owner: Owner(7),
        end: Offset(300),
        key: Some(IdempotencyKey { id: [5; 16], content: 9, partitions: 3 }),
        resumes: Some(true),
        batch: Bytes::from_static(b"a batch as it came"),
    };
    vec![case!("format-3", "append-if", command)]
}

fn golden_of_first_release() -> Vec<Golden> {
    let logs = [golden_of_logs(), golden_of_copies(), golden_of_consumers()].concat();
    let catalogue = [golden_of_nodes(), golden_of_groups(), golden_of_channels(), golden_of_changes()];
    [logs, catalogue.concat(), golden_of_access(), events::golden()].concat()
}

fn golden_of_access() -> Vec<Golden> {
    let keys = |bytes| PasswordKeys {
        salt: b"eight or more".to_vec(),
        iterations: 8192,
        stored_key: vec![1; bytes],
        server_key: vec![2; bytes],
    };

    let changes = KeysChanges { sha256: KeysChange::Remove, sha512: KeysChange::Set(keys(64)) };
    let keys = UserKeys { sha256: Some(keys(32)), sha512: Some(keys(64)) };
    let acl = |principal: &str, operations: &str, resource: &str| {
        Acl::allow(
            principal.parse().unwrap(),
            resource.parse().unwrap(),
            Operation::parse_list(operations).unwrap(),
        )
    };

    let name = "alice".to_owned();
    let id = tidelog_wire::ids::CertificateId(0xabcd);
    let time = TimestampMs(5);
    let revocation = tidelog_wire::certificates::Revocation { time, note: "lost".to_owned() };
    let change = |change| Command::Meta(MetaCommand::ChangeAccess(change));
    vec![
        case!("set-user", change(AccessChange::SetUser { name: name.clone(), keys })),
        case!("change-keys", change(AccessChange::ChangeKeys { name: name.clone(), changes })),
        case!("remove-user", change(AccessChange::RemoveUser { name })),
        case!(
            "allow-operations",
            change(AccessChange::Allow(acl("user:alice", "read,describe-configs", "channel:orders-*")))
        ),
        case!("revoke-certificate", change(AccessChange::Revoke { id, revocation })),
        case!("reinstate-certificate", change(AccessChange::Reinstate { id })),
        case!("withdraw-operations", change(AccessChange::Withdraw(acl("anonymous", "all", "cluster")))),
    ]
}

fn golden_of_logs() -> Vec<Golden> {
    let generation = Generation(41);
    vec![
        case!(
            "append",
            Command::Append {
                log: log(),
                append_time: TimestampMs(1_700_000_000_123),
                batch: Bytes::from_static(b"a batch as it came"),
            }
        ),
        case!(
            "open-logs",
            Command::OpenLogs {
                logs: vec![
                    OpenLog::first(LogId { generation, partition: Partition(0) }, 4096),
                    OpenLog {
                        log: log(),
                        segment_bytes: 1 << 26,
                        epoch_base: 12,
                        begin: end(),
                        chain: Chain(0xfeed)
                    },
                ],
            }
        ),
        case!("close-logs", Command::CloseLogs { generations: vec![generation, Generation(42)] }),
        case!(
            "set-log-start",
            Command::Log { log: log(), command: LogCommand::SetLogStart { start: Offset(77) } }
        ),
        case!(
            "set-local-start",
            Command::Log { log: log(), command: LogCommand::SetLocalStart { start: Offset(77) } }
        ),
        case!(
            "skip-archive",
            Command::Log { log: log(), command: LogCommand::SkipArchive { start: Offset(77) } }
        ),
        case!(
            "compact",
            Command::Log {
                log: log(),
                command: LogCommand::Compact {
                    goal: CompactionGoal { keys: Offset(77), tombstones: Offset(70) }
                }
            }
        ),
        case!("checkpoint", Command::Checkpoint),
        case!(
            "end-segment",
            Command::Log { log: log(), command: LogCommand::EndSegment { base: Offset(70) } }
        ),
        case!(
            "expire-producers",
            Command::Log { log: log(), command: LogCommand::ExpireProducers { before: TimestampMs(-5) } }
        ),
        case!(
            "set-cursor",
            Command::Log {
                log: log(),
                command: LogCommand::SetCursor { name: "billing".to_owned(), offset: Offset(12) }
            }
        ),
        case!(
            "delete-cursor",
            Command::Log { log: log(), command: LogCommand::DeleteCursor { name: "billing".to_owned() } }
        ),
        case!("raise-apply-version", Command::RaiseApplyVersion { version: 2 }),
    ]
}

fn golden_of_copies() -> Vec<Golden> {
    vec![
        case!(
            "resume",
            Command::Resume {
                log: log(),
                append_time: TimestampMs(1_700_000_000_123),
                inherited: true,
                batch: Bytes::from_static(b"a batch as it came"),
            }
        ),
        case!(
            "copy",
            Command::Copy {
                log: log(),
                append_time: TimestampMs(1_700_000_000_123),
                base: Offset(70),
                chain: Chain(0xfeed),
                after: None,
                batch: Bytes::from_static(b"a batch as it was"),
            }
        ),
        case!(
            "copy-compacted",
            Command::Copy {
                log: log(),
                append_time: TimestampMs(1_700_000_000_123),
                base: Offset(70),
                chain: Chain(0xfeed),
                after: Some(Chain(0xbeef)),
                batch: Bytes::from_static(b"a batch as it was"),
            }
        ),
    ]
}

fn golden_of_consumers() -> Vec<Golden> {
    let name = "billing".to_owned();
    let metadata = "note".to_owned();
    let offset = ConsumerOffset { offset: Offset(12).into(), leader_epoch: LeaderEpoch(-1), metadata };
    let other = LogId { generation: Generation(41), partition: Partition(0) };
    let commit = ConsumerCommand::Commit {
        name: name.clone(),
        claim: 7,
        set: vec![(log(), offset)],
        remove: vec![other],
    };

    let age =
        ConsumerCommand::Age { hour: 5, hours_kept: 168, active: vec![name.clone()], claims_expired: 6 };
    let members = vec![("a".to_owned(), Some(OpaqueBytes("member".into()))), ("b".to_owned(), None)];
    let change =
        MembershipChange { epoch: 2, state: OpaqueBytes("state".into()), is_complete: false, members };
    let members = ConsumerCommand::SetMembers { name: name.clone(), claim: 7, change };
    let claim = MetaCommand::ClaimConsumerGroups { group: GroupId(2), above: 6, names: vec![name.clone()] };
    let forget = MetaCommand::ForgetConsumerGroups { claims: vec![(name.clone(), 7)] };
    let in_term = |command| Command::Consumers { term: Term(3), command };

    vec![
        case!("commit-offsets", in_term(commit)),
        case!("set-members", in_term(members)),
        case!("delete-consumers", in_term(ConsumerCommand::Delete { names: vec![name] })),
        case!("age-consumers", in_term(age)),
        case!("claim-consumer-groups", Command::Meta(claim)),
        case!("forget-consumer-groups", Command::Meta(forget)),
    ]
}

fn golden_of_nodes() -> Vec<Golden> {
    vec![
        case!("register-node", Command::Meta(MetaCommand::RegisterNode(record()))),
        case!(
            "register-node-kafka",
            Command::Meta(MetaCommand::RegisterNode(NodeRecord {
                kafka: Some("127.0.0.1:9022".to_owned()),
                ..record()
            }))
        ),
        case!("join-node", Command::Meta(MetaCommand::JoinNode(record()))),
        case!("drain-node", Command::Meta(MetaCommand::DrainNode { node: NodeId(2) })),
        case!("keep-node", Command::Meta(MetaCommand::KeepNode { node: NodeId(2) })),
        case!("add-zone", Command::Meta(MetaCommand::AddZone { zone: "west".to_owned() })),
        case!("remove-zone", Command::Meta(MetaCommand::RemoveZone { zone: "west".to_owned() })),
        case!("forget-node", Command::Meta(MetaCommand::ForgetNode { node: NodeId(2) })),
    ]
}

fn golden_of_groups() -> Vec<Golden> {
    vec![
        case!(
            "create-group",
            Command::Meta(MetaCommand::CreateGroup {
                group: GroupId(5),
                replication: Replication::Fixed(2),
                nodes: vec![NodeId(0), NodeId(2)],
            })
        ),
        case!(
            "place-replica",
            Command::Meta(MetaCommand::PlaceReplica {
                group: GroupId(5),
                node: NodeId(2),
                want: WantedRole::Learner
            })
        ),
        case!(
            "retire-replica",
            Command::Meta(MetaCommand::RetireReplica { group: GroupId(5), replica: ReplicaId(6) })
        ),
        case!(
            "replace-replica",
            Command::Meta(MetaCommand::ReplaceReplica { group: GroupId(5), lost: ReplicaId(6) })
        ),
    ]
}

fn golden_of_channels() -> Vec<Golden> {
    let generation = Generation(41);
    vec![
        case!("create-channels", Command::Meta(MetaCommand::create(vec![new_channel(), other_channel()]))),
        case!(
            "delete-channels",
            Command::Meta(MetaCommand::DeleteChannels(vec![generation, Generation(43)]))
        ),
        case!(
            "report-logs",
            Command::Meta(MetaCommand::ReportLogs {
                group: GroupId(3),
                opened: vec![(generation, 8)],
                closed: vec![ClosedLogs {
                    generation: Generation(7),
                    last_epoch: LeaderEpoch(17),
                    ends: [(Partition(0), LogEnd::at(Offset(5))), (Partition(2), end())].into(),
                }],
            })
        ),
        case!(
            "create-channels-at",
            Command::Meta(MetaCommand::CreateChannels {
                start: ChannelStart::At(Offset(70)),
                settings: [(Setting::CleanupPolicy, 2), (Setting::RetentionMs, 604_800_000)].into(),
                channels: vec![new_channel(), other_channel()],
            })
        ),
        case!(
            "report-members",
            Command::Meta(MetaCommand::ReportMembers {
                group: GroupId(3),
                index: RaftIndex(99),
                voters: vec![ReplicaId(1), ReplicaId(2)],
                outgoing: vec![ReplicaId(3)],
                learners: vec![ReplicaId(8)],
            })
        ),
        case!("mint-producer", Command::Meta(MetaCommand::MintProducer)),
        case!("restore-channel", Command::Meta(restoration())),
    ]
}

fn restoration() -> MetaCommand {
    let begin = |(offset, chain)| LogBeginning { offset: Offset(offset), chain: Chain(chain) };
    MetaCommand::CreateChannels {
        channels: vec![new_channel()],
        settings: [(Setting::DeleteUnusedMs, 2_592_000_000)].into(),
        start: ChannelStart::Restored {
            begins: [(70, 0xfeed), (0, 0), (9, 5)].map(begin).into(),
            epoch_base: 30_000_000,
        },
    }
}

fn golden_of_changes() -> Vec<Golden> {
    let generation = Generation(41);
    vec![
        case!(
            "set-segment-bytes",
            Command::Log { log: log(), command: LogCommand::SetSegmentBytes { bytes: 70 } }
        ),
        case!(
            "change-settings",
            Command::Meta(MetaCommand::ChangeChannel {
                generation,
                change: ChannelChange::Settings {
                    set: [(Setting::MaxMessageBytes, 65_536)].into(),
                    reset: vec![Setting::CleanupPolicy, Setting::RetentionBytes],
                },
            })
        ),
        case!(
            "change-defaults",
            Command::Meta(MetaCommand::ChangeDefaults {
                prefix: "logs.".to_owned(),
                set: [(Setting::RetentionRecords, 1_000), (Setting::SegmentMs, 3_600_000)].into(),
                reset: vec![Setting::RetentionMs],
            })
        ),
        case!(
            "add-partitions",
            Command::Meta(MetaCommand::ChangeChannel {
                generation,
                change: ChannelChange::Partitions { count: 8 },
            })
        ),
    ]
}

fn entry(context: Vec<u8>, data: Bytes) -> Entry {
    let mut entry = Entry::default();
    entry.set_index(5);
    entry.set_term(3);
    entry.set_context(context.into());
    entry.set_data(data);
    entry
}

/// A golden file has the length of the context (2 bytes), the context, and the data.
fn joined(context: &[u8], data: &[u8]) -> Vec<u8> {
    let mut bytes = u16::try_from(context.len()).unwrap().to_le_bytes().to_vec();
    bytes.extend_from_slice(context);
    bytes.extend_from_slice(data);
    bytes
}

fn parted(bytes: &[u8]) -> Entry {
    let (len, rest) = bytes.split_first_chunk::<2>().unwrap();
    let (context, data) = rest.split_at(usize::from(u16::from_le_bytes(*len)));
    entry(context.to_vec(), Bytes::copy_from_slice(data))
}

#[test]
fn entry_bytes_never_change() {
    for (name, bytes, command) in golden() {
        let (context, data) = encode(command.clone());
        assert_eq!(joined(&context, &data), bytes, "{name}");
        assert_eq!(decode(GroupId(1), &parted(bytes)), Ok(Some(command)), "{name}");
    }
}

/// An unknown version or kind is an error that names the entry. Apply never skips the entry.
#[test]
fn unknown_version_and_kind_stop_apply() {
    let (mut context, data) = encode(Command::Meta(MetaCommand::MintProducer));
    context[2] = 99;
    assert!(matches!(
        decode(GroupId(0), &entry(context.clone(), data.clone())),
        Err(EntryError::UnknownKind { index: RaftIndex(5), term: Term(3), found: 99, .. })
    ));

    context[0] = 2;
    assert!(matches!(
        decode(GroupId(0), &entry(context, data)),
        Err(EntryError::UnknownVersion { found: 2, expected: 1, .. })
    ));
}

#[test]
fn reserved_bytes_and_trailing_bytes_are_refused() {
    let (mut context, data) = encode(Command::CloseLogs { generations: vec![Generation(1)] });
    let longer = [&data[..], &[0]].concat();
    assert!(matches!(
        decode(GroupId(1), &entry(context.clone(), longer.into())),
        Err(EntryError::Malformed { .. })
    ));
    context[3] = 1;
    assert!(matches!(decode(GroupId(1), &entry(context, data)), Err(EntryError::Malformed { .. })));
}

#[test]
fn a_new_leaders_empty_entry_and_a_member_change_carry_no_command() {
    assert_eq!(decode(GroupId(1), &entry(Vec::new(), Bytes::new())), Ok(None));
    let mut change = entry(Vec::new(), Bytes::from_static(b"change"));
    change.set_entry_type(EntryType::EntryConfChangeV2);
    assert_eq!(decode(GroupId(1), &change), Ok(None));
}

#[test]
fn the_log_of_an_append_is_read_off_its_context() {
    let append = Command::Append { log: log(), append_time: TimestampMs(1), batch: Bytes::new() };
    assert_eq!(routed_log(&encode(append).0), Some(log()));
    assert_eq!(routed_log(&encode(Command::Meta(MetaCommand::MintProducer)).0), None);
    assert_eq!(routed_log(&[1]), None);
}

proptest! {
    /// The decoder never panics, and encoding a decoded command gives the same bytes.
    #[test]
    fn decoding_is_total_and_exact(
        version in 0_u16..3,
        kind in 0_u8..15,
        more in prop::collection::vec(any::<u8>(), 0..24),
        data in prop::collection::vec(any::<u8>(), 0..120),
    ) {
        let mut context = version.to_le_bytes().to_vec();
        context.extend_from_slice(&[kind, 0]);
        context.extend_from_slice(&more);
        let entry = entry(context.clone(), data.clone().into());
        if let Ok(Some(command)) = decode(GroupId(1), &entry) {
            prop_assert_eq!(encode(command), (context, Bytes::from(data)));
        }
    }

    /// A golden entry with one changed byte, or a truncated one, is an error or another command,
    /// never a panic.
    #[test]
    fn damaged_entries_do_not_panic(which in 0..golden().len(), at in 0_usize..200, to in any::<u8>(), cut in any::<bool>()) {
        let (_, bytes, _) = golden().swap_remove(which);
        let mut entry = parted(bytes);
        let mut data = entry.data.to_vec();
        if cut {
            data.truncate(at);
        } else if let Some(byte) = data.get_mut(at) {
            *byte = to;
        }
        entry.set_data(data.into());
        if let Ok(Some(command)) = decode(GroupId(1), &entry) {
            prop_assert_eq!(encode(command).1, entry.data);
        }
    }
}
