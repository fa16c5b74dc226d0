mod consumer;
mod consumer_schedules;
mod heartbeats;
mod node;
mod scenarios;
mod schedules;
mod shard;

use std::time::Duration;

use bytes::Bytes;
use tidelog_state::groups::Membership;

use super::group::Group;
use super::messages::{JoinRequest, Sender};
use super::stored::UnsavedChanges;
use crate::GroupSettings;

const LIMITS: GroupSettings = GroupSettings {
    initial_delay: Duration::from_millis(500),
    session: Duration::from_secs(45),
    session_min: Duration::from_secs(6),
    session_max: Duration::from_secs(1_800),
    members_max: 50,
    offsets_kept: Duration::from_secs(3_600),
};

fn sender(member_id: &str, instance_id: Option<&str>) -> Sender {
    Sender { member_id: member_id.to_owned(), instance_id: instance_id.map(str::to_owned) }
}

/// A join with a session timeout of 10 s and a rebalance timeout of 30 s.
fn join(sender: Sender, new_id: &str) -> JoinRequest {
    JoinRequest {
        sender,
        client_id: "test".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        session_timeout: Duration::from_secs(10),
        rebalance_timeout: Duration::from_secs(30),
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t"))],
        new_id: new_id.to_owned(),
        id_required: false,
        may_skip: true,
    }
}

/// Saves the changes of a group, as a shard does before it answers.
fn save(group: &mut Group, stored: &mut Membership) {
    if *group.unsaved() != UnsavedChanges::Nothing {
        stored.apply(group.save());
    }
}

/// The group at its next coordinator, which takes over at `now`.
fn fail_over(mut group: Group, now: Duration) -> Group {
    let mut stored = Membership::default();
    save(&mut group, &mut stored);
    Group::load(LIMITS, now, &stored).unwrap()
}
