//! One message of each kind about the balance.

use tidelog_wire::ids::{Generation, GroupId, NodeId};

use super::{LOG, frames};
use crate::protocol::{
    Answer, BalanceAnswer, BalanceConcerns, BalancePlan, BalanceRequest, BalanceSettings, BalanceState,
    ErrorReply, HotPartition, NodeLoad, PlannedMove, ReplicaProgress, Request,
};

pub(super) fn requests() -> Vec<Request> {
    let all = [
        BalanceRequest::Plan,
        BalanceRequest::Loads,
        BalanceRequest::Concerns,
        BalanceRequest::Replicas { channel: "jobs".to_owned() },
        BalanceRequest::Pause { paused: true },
        BalanceRequest::LimitCopies { bytes_per_second: Some(200) },
        BalanceRequest::RebuildAfter { ms: None },
        BalanceRequest::KeepLeadersOff { node: NodeId(2), off: true },
        BalanceRequest::SetReplicas { channel: "jobs".to_owned(), generation: Some(Generation(3)), count: 5 },
    ];
    all.map(Request::Balance).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    use BalanceState::{Balanced, Blocked, Measuring, Moving, Paused, Settling};
    let load = NodeLoad {
        node: NodeId(2),
        partitions_led: 3,
        partitions_stored: 4,
        led_bytes_per_second: Some(5),
        written_bytes_per_second: Some(6),
        stored_bytes: Some(7),
        free_bytes: None,
    };

    let step = PlannedMove {
        group: GroupId(4),
        text: "copy".to_owned(),
        is_leader_change: false,
        to: Some(NodeId(2)),
        bytes: Some(90),
        bytes_done: 10,
        under_way: true,
    };

    let plans = [Balanced, Moving, Settling, Measuring, Paused, Blocked].map(|state| {
        BalanceAnswer::Plan(Box::new(BalancePlan {
            state,
            reasons: vec!["why".to_owned()],
            settings: BalanceSettings {
                paused: true,
                copy_bytes_per_second: Some(20),
                rebuild_after_ms: None,
            },
            moves: vec![step.clone()],
            bytes_left: Some(80),
            seconds_left: Some(4),
            assumed_bytes_per_second: 20,
            nodes: vec![load],
        }))
    });

    let concerns = BalanceConcerns {
        hot: vec![HotPartition { log: LOG, bytes_per_second: 9, mean_bytes_per_second: 4 }],
        stuck: vec![(GroupId(4), 60)],
        unbalanced: vec!["why".to_owned()],
    };
    let others = [
        BalanceAnswer::Loads(vec![load]),
        BalanceAnswer::Concerns(Box::new(concerns)),
        BalanceAnswer::Replicas(ReplicaProgress { replicas: 5, partitions: 8, partitions_done: 2 }),
    ];
    plans.into_iter().chain(others).map(|answer| Ok(Answer::Balancing(answer))).collect()
}

#[test]
fn version_2_bytes_about_the_balance_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-balance.bin").as_slice());
}
