//! One message of each kind for health, events and usage, with every field set. They have golden
//! bytes of their own. Most samples of an enum are its last variant, whose number changes with any insertion.

use tidelog_wire::certificates::CertificatePurpose;
use tidelog_wire::codes::Code;

use super::super::usage::{CoordinatedGroups, ReadPosition, ReplicaSize, Traffic, UnreadRecords};
use super::*;

const TIME: TimestampMs = TimestampMs(1_700_000_000_000);
const POSITION: ReadPosition = ReadPosition { log: LOG, committed: Some(Offset(7)) };

pub(super) fn requests() -> Vec<Request> {
    let name = || "billing".to_owned();
    let health = [HealthRequest::Verdict, HealthRequest::Report, HealthRequest::Acknowledge { loss: 3 }];
    let usage = [
        UsageRequest::Channels,
        UsageRequest::Groups,
        UsageRequest::Group { name: name() },
        UsageRequest::History,
        UsageRequest::NodeChannels,
        UsageRequest::NodeGroups { from: name(), only: true },
        UsageRequest::NodeUnread(vec![POSITION]),
        UsageRequest::NodeHistory,
    ];

    let consumers = [
        ConsumerRequest::CommitOffsets { name: name(), offsets: vec![(LOG, Offset(7))] },
        ConsumerRequest::DeleteEmpty { stored_by: GroupId(2), names: vec![name()] },
    ];
    let mut requests = vec![Request::Events(EventsRequest { after: Some(7), count: 100, wait_ms: 500 })];
    requests.extend(health.map(Request::Health));
    requests.extend(usage.map(Request::Usage));
    requests.extend(consumers.map(Request::Consumers));
    requests
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let actor = Some("user:alice".to_owned());
    let text = "acknowledged loss 3".to_owned();
    let event = Event { number: 8, time: TIME, node: NodeId(1), kind: EventKind::Loss, actor, text };
    let answers = [
        Answer::Health(Box::new(health())),
        Answer::Report(Box::new(report())),
        Answer::Events(EventPage { events: vec![event], dropped: 2, current: true }),
    ];
    answers.into_iter().chain(usage().map(Answer::Usage)).map(Ok).collect()
}

fn health() -> Health {
    let channel = AffectedChannel { name: "flights".to_owned(), partition_count: 2, partitions: vec![0, 1] };
    let finding = |next| Finding {
        kind: FindingKind::LimitNear,
        level: Level::Degraded,
        summary: "summary".to_owned(),
        since: Some(TIME),
        nodes: vec![NodeId(2)],
        affected: AffectedPartitions {
            channel_count: 1,
            partition_count: 2,
            channels: vec![channel.clone()],
        },
        evidence: vec!["evidence".to_owned()],
        risk: "risk".to_owned(),
        next,
        loss: Some(3),
    };

    let steps = [
        NextStep::Run { command: "tidelog backup".to_owned(), effect: "effect".to_owned() },
        NextStep::Wait { until: "until".to_owned() },
    ];
    Health {
        level: Level::DataLost,
        node: NodeId(1),
        time: TIME,
        current: true,
        loss_budget: LossBudget { before_unavailable: Some(1), before_loss: Some(2), zones: Some(1) },
        findings: steps.map(finding).to_vec(),
        nodes: vec![NodeHealth {
            info: samples::node(),
            membership: NodeState::Draining,
            presence: Presence::Down { since: Some(TIME) },
            report: Some(report()),
        }],
        groups: vec![GroupHealth {
            group: GroupId(2),
            state: GroupState::Lost,
            leader: Some(NodeId(1)),
            voters: vec![NodeId(0), NodeId(1)],
            in_sync: vec![NodeId(1)],
        }],
    }
}

fn report() -> NodeReport {
    let ranges = vec![DamagedRange { start: Offset(2), end: Offset(4) }];
    let group = GroupId(2);
    let source = Some(NodeId(0));
    let next = NextStep::Person { task: "task".to_owned() };
    NodeReport {
        node: NodeId(1),
        time: TIME,
        started: TimestampMs(1_600_000_000_000),
        cut_off: true,
        connected: vec![NodeId(0)],
        absent_ms: vec![(NodeId(2), 6_000)],
        replicas: vec![ReplicaReport {
            group,
            replica: ReplicaId(5),
            role: ReplicaRole::Halted,
            term: Term(4),
            voters: vec![NodeId(0), NodeId(1)],
            in_sync: vec![NodeId(1)],
            halted: Some("E1271".to_owned()),
            halt_code: Some(Code::new(1271)),
            lost_state: true,
            is_empty: true,
        }],
        damaged: vec![DamagedLog { log: LOG, ranges }],
        unreadable: vec![DamagedLog { log: LOG, ranges: Vec::new() }],
        transfers: vec![Transfer { group, repaired: Some(LOG), source, bytes_done: 9, bytes: Some(900) }],
        disk: DiskReport {
            used_bytes: 1,
            free_bytes: Some(2),
            full_in_seconds: Some(3),
            is_full: true,
            unreadable_repairs: 4,
        },
        certificates: vec![CertificateReport { purpose: CertificatePurpose::Admin, expires: TIME }],
        archive: Some(ArchiveReport {
            url: "s3://bucket".to_owned(),
            lag_seconds: Some(70),
            lag_seconds_max: 60,
            failing: Some((TIME, "E1605".to_owned())),
            drill: Some(Drill { time: TIME, error: Some("E1255".to_owned()), log: Some(LOG) }),
            missed_backup: Some(MissedBackup {
                due: TIME,
                newest: Some("night".to_owned()),
                error: Some("E3277".to_owned()),
            }),
        }),
        limits: vec![LimitUse {
            what: "users".to_owned(),
            scope: LimitScope::Principal,
            used: 9,
            max: 10,
            next,
        }],
        stalled: vec![StalledTask { task: "raft".to_owned(), error: "E1270".to_owned() }],
        stale_keys: Some(StaleKeys { cause: "no answer".to_owned(), has_keys: true }),
        links: vec![LinkReport { node: NodeId(1), round_trip_us: 2_000, loss_ppm: 50_000 }],
        small_socket_buffer_bytes: Some(212_992),
    }
}

fn usage() -> [UsageAnswer; 8] {
    let lag = GroupLag {
        name: "billing".to_owned(),
        state: "Stable".to_owned(),
        members: 1,
        coordinator: NodeId(2),
        records: Some(3),
        seconds: Some(4),
        trend: vec![None, Some(5)],
    };

    let channel = "flights".to_owned();
    let committed = Some(Offset(7));
    let end = Some(Offset(10));
    let partitions =
        vec![PartitionLag { channel, partition: 1, committed, end, records: Some(3), seconds: Some(4) }];
    let sample = Sample {
        time: TIME,
        records_in_per_second: 1,
        bytes_in_per_second: 2,
        records_out_per_second: 3,
        bytes_out_per_second: 4,
        append_us_p50: Some(5),
        append_us_p99: Some(6),
        fsync_us_p50: Some(7),
        fsync_us_p99: Some(8),
    };

    let generation = Generation(3);
    let group = GroupId(2);
    let size = ReplicaSize { generation, group, leads: true, partitions: 4, bytes: 5, records: 6 };
    let traffic = Traffic { records_in: 1, bytes_in: 2, records_out: 3, bytes_out: 4 };
    [
        UsageAnswer::Channels(vec![ChannelUsage {
            name: "flights".to_owned(),
            bytes: Some(1),
            records: Some(2),
            records_in_per_second: Some(3),
            bytes_in_per_second: Some(4),
            records_out_per_second: Some(5),
            bytes_out_per_second: Some(6),
        }]),
        UsageAnswer::Groups(GroupLags { groups: vec![lag.clone()], complete: true }),
        UsageAnswer::Group(Some(Box::new(GroupLagDetail { lag: lag.clone(), partitions }))),
        UsageAnswer::History(vec![sample]),
        UsageAnswer::NodeChannels { sizes: vec![size], rates: vec![(generation, traffic)] },
        UsageAnswer::NodeGroups(CoordinatedGroups {
            stored_by: vec![group],
            groups: vec![(lag, vec![POSITION])],
            next: Some("shipping".to_owned()),
        }),
        UsageAnswer::NodeUnread(vec![
            None,
            Some(UnreadRecords { end: Offset(10), records: 3, seconds: Some(4) }),
        ]),
        UsageAnswer::NodeHistory { samples: vec![sample], now: TIME },
    ]
}
