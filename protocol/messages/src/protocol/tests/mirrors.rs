//! The messages for mirrors.

use tidelog_wire::codes::{Code, ErrorText};
use tidelog_wire::ids::{ChannelUuid, Offset, TimestampMs};

use super::{LOG, frames};
use crate::protocol::*;

fn spec() -> MirrorSpec {
    MirrorSpec { topics: vec!["*".to_owned()], groups: Vec::new(), acls: true, rate: Some(9) }
}

pub(super) fn requests() -> Vec<Request> {
    let name = || "m".to_owned();
    let topics = || vec!["a".to_owned()];
    let job = |work| MirrorRequest::Job { name: name(), job: MirrorJob { run: 7, work } };
    let destination = || TailDestination { to: "t".to_owned(), prefix: "p".to_owned() };
    let requests = [
        MirrorRequest::Status { name: Some(name()), topics: topics(), partitions: true },
        MirrorRequest::Copies { name: None, confirmed: true },
        MirrorRequest::Create { name: name(), spec: spec(), adopt: true },
        MirrorRequest::Compare { name: name(), cluster_id: "c".to_owned(), logs: vec![LOG] },
        MirrorRequest::Pause { name: name(), paused: true },
        MirrorRequest::Recopy { name: name(), topics: topics(), accept_loss: true },
        MirrorRequest::Delete { name: name() },
        MirrorRequest::Promote { name: name(), topics: topics(), seen: Some(7) },
        MirrorRequest::Failover { name: name(), topics: topics(), gap: 100, accept_loss: true },
        MirrorRequest::Plan { name: name(), spec: spec(), adopt: true },
        MirrorRequest::Probe { name: name(), cluster_id: "c".to_owned() },
        MirrorRequest::Retry { name: name() },
        MirrorRequest::Restore {
            name: name(),
            spec: spec(),
            cluster_id: "c".to_owned(),
            channels: vec![(LOG.generation, ChannelUuid(8))],
            released: topics(),
            rules: Vec::new(),
        },
        MirrorRequest::RestoreCopy(RestoredCopy {
            log: LOG,
            source_end: Offset(77),
            complete_at: Some(TimestampMs(5)),
            is_unproven: true,
            halt: Some((2520, "why".to_owned())),
        }),
        job(MirrorWork::Channels),
        job(MirrorWork::VerifyLog(LOG)),
        job(MirrorWork::VerifyRest),
        job(MirrorWork::PrepareTail(destination())),
        job(MirrorWork::CopyTail(LOG, destination())),
        MirrorRequest::Tails { logs: vec![LOG] },
    ];
    requests.map(|request| Request::Mirror(Box::new(request))).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let state = CopyState::Halted;
    let time = TimestampMs(5);
    let end = Offset(70);
    let source_end = Some(Offset(77));
    let complete_at = Some(time);
    let problems = || vec![MirrorProblem::of(ErrorText::with_code(Code::new(2520), "why"))];
    let copies = vec![CopyInfo {
        log: LOG,
        state,
        start: Offset(2),
        end,
        stable: Offset(60),
        open_transactions: 1,
        source_end,
        complete_at,
    }];

    let logs =
        vec![PromotedLog { end: Some(end), source_end, complete_at, aborted: 1, ..Default::default() }];
    let promotion = Some(Promotion { kind: PromotionKind::Failover, time, gap: 100, logs });
    let name = "a".to_owned();
    let lag = MirrorLag { state, offsets: None, complete_at, ms: Some(4) };
    let status = MirrorStatus {
        name: "m".to_owned(),
        spec: spec(),
        cluster_id: "c".to_owned(),
        state: MirrorState::Paused,
        time,
        lag,
        synced_at: Some(time),
        watched_at: None,
        channels: vec![MirroredChannelStatus {
            name,
            generation: LOG.generation,
            partitions: 2,
            lag,
            copies,
            promotion,
        }],
        concerns: vec![MirrorConcern {
            kind: MirrorConcernKind::Behind,
            affected: AffectedPartitions::default(),
            problems: problems(),
        }],
        problems: Vec::new(),
    };

    let answers = [
        MirrorAnswer::Obstacles { problems: problems(), more: 2 },
        MirrorAnswer::Quiet { seen: 7 },
        MirrorAnswer::Promoted(Box::new(status)),
    ];
    answers.map(|answer| Ok(Answer::Mirror(Box::new(answer)))).into()
}

#[test]
fn version_2_bytes_of_mirrors_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-mirrors.bin").as_slice());
}

#[test]
fn a_star_matches_any_text_but_no_internal_topic() {
    for (pattern, name, is_match) in [
        ("a", "ab", false),
        ("a*", "a", true),
        ("a*a", "a", false),
        ("*b*c*", "abac", true),
        ("*c*b*", "abac", false),
    ] {
        assert_eq!(matches_pattern(pattern, name), is_match, "{pattern} {name}");
    }
    assert!(spec().has_topic("_schemas") && !spec().has_topic("__consumer_offsets"));
}
