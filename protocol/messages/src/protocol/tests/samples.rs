//! One message of each kind, with every field set.

use tidelog_wire::codes::Code;

use super::*;

pub(super) fn requests() -> Vec<Request> {
    let mut requests = vec![
        Request::Metadata { channels: Some(vec!["flights".to_owned()]) },
        creation(ChannelStart::Continue),
        Request::DeleteChannel { name: "flights".to_owned(), generation: Some(Generation(3)) },
        Request::Trim { log: LOG, to: Offset(1000) },
        Request::InitProducer,
        Request::Produce { log: LOG },
        Request::Fetch(FetchRequest {
            log: LOG,
            offset: Offset(7),
            max_bytes: 1 << 20,
            min_bytes: 1,
            max_wait_ms: 500,
            any_replica: true,
            isolation: Isolation::Committed,
        }),
        Request::OffsetAt {
            log: LOG,
            at: OffsetSpec::Time(TimestampMs(1_700_000_000_000)),
            any_replica: true,
        },
        Request::NodeStatus { with_logs: true },
        Request::ChainAt { log: LOG, offset: Offset(9) },
        Request::TransferLeader { group: GroupId(2), to: NodeId(1) },
        Request::Cluster,
        Request::DrainNode { node: NodeId(2), force: true },
        Request::ForgetNode { node: NodeId(2) },
        Request::Rebalance { dry_run: true },
        Request::SetCursor { log: LOG, name: "reader".to_owned(), offset: Some(Offset(7)) },
        Request::Cursors { log: LOG, name: Some("reader".to_owned()) },
        Request::Echo { through: Some(NodeId(2)) },
        Request::KeepNode { node: NodeId(2) },
        Request::MoveVotes { node: NodeId(2) },
        Request::Verify { log: LOG, from: Offset(7) },
        Request::AddZone { zone: "west".to_owned() },
        Request::RemoveZone { zone: "west".to_owned() },
    ];

    requests.extend(channel_requests());
    requests.extend(consumers::samples::requests().map(Request::Consumers));
    requests.extend(access::samples::requests().map(Request::Access));
    requests
}

fn creation(start: ChannelStart) -> Request {
    let name = "flights".to_owned();
    let segment_bytes = Some(1 << 20);
    let channels = vec![NewChannel { name, partitions: 1, replicas: Some(3), segment_bytes }];
    let settings = vec![("retention.ms".to_owned(), "-1".to_owned())];
    Request::CreateChannels { channels, options: ChannelOptions { start, settings } }
}

fn channel_requests() -> [Request; 7] {
    [
        creation(ChannelStart::At(Offset(7))),
        Request::Settings { channel: "flights".to_owned() },
        Request::ConfigureChannel {
            channel: "flights".to_owned(),
            partitions: Some(8),
            set: vec![("retention.ms".to_owned(), "-1".to_owned())],
            reset: vec!["cleanup.policy".to_owned()],
        },
        creation(ChannelStart::Restored(vec![(Offset(7), Chain(9))])),
        Request::Copy {
            log: LOG,
            base: Offset(7),
            chain: Chain(9),
            after: Some(Chain(5)),
            purpose: CopyPurpose::Restore,
        },
        Request::Archive,
        Request::Backup {
            step: BackupStep {
                name: "monday".to_owned(),
                token: 7,
                channels: vec!["orders".to_owned()],
                reads_back: true,
                group: GroupId(0),
                saved: vec![(GroupId(1), Term(2), RaftIndex(9))],
            },
            keep_ms: None,
        },
    ]
}

pub(super) fn node() -> NodeInfo {
    NodeInfo {
        node: NodeId(1),
        native: "127.0.0.1:9010".to_owned(),
        kafka: None,
        admin: "127.0.0.1:9013".to_owned(),
        version: "0.1.0".to_owned(),
        zone: Some("west".to_owned()),
    }
}

pub(super) fn metadata() -> Answer {
    Answer::Metadata(MetadataInfo {
        cluster: ClusterId(5),
        nodes: vec![node()],
        channels: vec![ChannelInfo {
            name: "flights".to_owned(),
            generation: Generation(3),
            uuid: ChannelUuid(9),
            state: ChannelState::Active,
            replicas: 3,
            segment_bytes: 1 << 26,
            batch_bytes_max: Some(2 << 20),
            partitions: vec![PartitionInfo {
                log: LOG,
                group: GroupId(2),
                leader: Some(NodeId(1)),
                replicas: vec![NodeId(0), NodeId(1), NodeId(2)],
            }],
        }],
    })
}

pub(super) fn status() -> Answer {
    Answer::NodeStatus(Box::new(NodeStatus {
        info: node(),
        incarnation: Incarnation(6),
        boot_epoch: BootEpoch(2),
        pid: 4711,
        ready: true,
        recovery: RecoveryProgress { phase: "done".to_owned(), done: 3, total: 3 },
        groups: vec![GroupInfo {
            group: GroupId(2),
            replica: ReplicaId(2),
            role: ReplicaRole::Leader,
            term: Term(4),
            committed: RaftIndex(100),
            applied: RaftIndex(99),
            last: RaftIndex(101),
            last_term: Term(3),
            leader: Some(NodeId(1)),
            peers: vec![PeerInfo {
                node: NodeId(0),
                replica: ReplicaId(1),
                match_index: RaftIndex(98),
                active: true,
                learner: false,
                caught_up: true,
            }],
        }],
        certificate_expires: Some(TimestampMs(1_800_000_000_000)),
        disk: DiskInfo { free_bytes: 1 << 40, full_in_seconds: Some(86_400) },
        removed: vec![RemovedInfo { setting: "retention.ms".to_owned(), records: 7, bytes: 900 }],
        logs: vec![LogInfo {
            log: LOG,
            group: GroupId(2),
            log_start: Offset(0),
            end: Offset(10),
            chain: Chain(0xfeed),
            damaged: vec![DamagedRange { start: Offset(2), end: Offset(4) }],
            bytes: Some(4_096),
        }],
    }))
}

pub(super) fn cluster() -> Answer {
    let wanted =
        |replica, node, want| WantedReplica { replica: ReplicaId(replica), node: NodeId(node), want };
    Answer::Cluster(Box::new(ClusterInfo {
        cluster: ClusterId(5),
        current: true,
        nodes: vec![MemberNode {
            info: node(),
            peer: "127.0.0.1:9011".to_owned(),
            incarnation: Incarnation(6),
            boot_epoch: BootEpoch(2),
            state: NodeState::Draining,
            apply_version: 2,
        }],
        groups: vec![MemberGroup {
            group: GroupId(2),
            leader: Some(NodeId(1)),
            wanted: vec![
                wanted(1, 0, WantedRole::Voter),
                wanted(4, 2, WantedRole::Learner),
                wanted(3, 1, WantedRole::Gone),
            ],
            voters: vec![ReplicaId(1), ReplicaId(3)],
            learners: vec![ReplicaId(4)],
        }],
        zones: vec!["west".to_owned()],
    }))
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let mut answers = vec![
        Ok(metadata()),
        Ok(Answer::ChannelDeleted { generation: Generation(3) }),
        Ok(Answer::Trimmed { log_start: Offset(1000) }),
        Ok(Answer::Producer { id: ProducerId(11), epoch: 0 }),
        Ok(Answer::Produced {
            base_offset: Offset(5),
            last_offset: Offset(9),
            chain: Chain(0xfeed),
            append_time: TimestampMs(1_700_000_000_000),
            duplicate: true,
        }),
        Ok(Answer::Fetched {
            high_watermark: Offset(10),
            last_stable_offset: Offset(8),
            log_start: Offset(0),
            next_offset: Offset(10),
            compacted_to: Offset(7),
        }),
        Ok(Answer::Offset { offset: Offset(4) }),
        Ok(status()),
        Ok(Answer::Chain { chain: Chain(1) }),
        Ok(Answer::TransferStarted),
        Ok(Answer::ChannelsCreated(vec![
            Ok(CreatedChannel { generation: Generation(3), uuid: ChannelUuid(9) }),
            Err(ErrorReply::new(ErrorCode::ChannelExists, &only_code(2116), Retry::Never)),
        ])),
        Ok(cluster()),
        Ok(Answer::Done),
        Ok(Answer::Balance {
            replicas: vec!["group 2: a voter on node 3".to_owned()],
            leaders: vec!["group 1: leader from node 0 to node 1".to_owned()],
        }),
        Ok(Answer::Cursors(vec![CursorInfo { name: "reader".to_owned(), offset: Offset(7) }])),
        Ok(Answer::Echoed { peer_ns: Some(90_000) }),
        Ok(Answer::Verified(VerifiedPart {
            next: Offset(9),
            high_watermark: Offset(10),
            bytes: 4_000_000,
            compacted_to: Offset(6),
            tombstones_to: Offset(5),
            contents: 77,
            bad: vec![BadRange { start: Offset(2), end: Offset(4), refused: Some("E0111".to_owned()) }],
            dropped_offsets: 1,
        })),
        Ok(Answer::Settings(vec![SettingInfo {
            name: "retention.ms".to_owned(),
            value: "-1".to_owned(),
            is_set: false,
            can_change: true,
            is_enforced: true,
        }])),
        Err(ErrorReply::new(
            ErrorCode::NotLeader { leader: Some(NodeId(2)) },
            &ErrorText::with_code(Code::new(2101), "log 3/1: node 2 leads"),
            Retry::Leader,
        )),
        Err(ErrorReply::new(
            ErrorCode::OffsetOutOfRange { asked: Offset(99), start: Offset(0), end: Offset(10) },
            &only_code(2102),
            Retry::Never,
        )),
    ];

    answers.extend(consumers::samples::answers().into_iter().chain(access::samples::answers()).map(Ok));
    answers.extend(backup_answers());
    answers
}

fn backup_answers() -> Vec<Result<Answer, ErrorReply>> {
    vec![
        Ok(Answer::Archive(ArchiveInfo {
            cluster: ClusterId(5),
            origin: Incarnation(6),
            url: Some("s3://bucket".to_owned()),
            groups: vec![GroupId(1)],
        })),
        Ok(Answer::Backup(BackupProgress::Working { segments: 3, waits_for: Some("E1605".to_owned()) })),
        Ok(Answer::Backup(BackupProgress::Saved { term: Term(2), index: RaftIndex(9) })),
        Ok(Answer::Backup(BackupProgress::Complete {
            channels: vec![("orders".to_owned(), Generation(3), vec![Offset(7)])],
        })),
        Ok(Answer::Backup(BackupProgress::Failed {
            reason: "E1255".to_owned(),
            code: Some(Code::new(1255)),
        })),
    ]
}
