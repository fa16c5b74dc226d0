//! Random schedules: members join, sync, restart, leave and fall silent in any order, and the coordinator fails.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use tidelog_messages::kafka::ErrorCode;
use tidelog_state::groups::Membership;
use tidelog_testkit::sized;

use super::{LIMITS, join, save, sender};
use crate::groups::group::Group;
use crate::groups::messages::{Answers, Reply, Sender, SyncRequest, Ticket};
use crate::groups::state::GroupState;

const PARTITIONS: u8 = 8;

#[derive(Clone, Copy, Debug)]
enum Step {
    Join(usize),
    Sync(usize),
    Heartbeat(usize),
    Leave(usize),
    /// The process of the client starts again and has forgotten its id.
    Restart(usize),
    Wait(u64),
    /// Another node coordinates the group. The requests that wait get an error.
    Failover,
}

fn any_step() -> impl Strategy<Value = Step> {
    let client = 0_usize..5;
    prop_oneof![
        6 => client.clone().prop_map(Step::Join),
        6 => client.clone().prop_map(Step::Sync),
        3 => client.clone().prop_map(Step::Heartbeat),
        1 => client.clone().prop_map(Step::Leave),
        1 => client.prop_map(Step::Restart),
        3 => (1_u64..12_000).prop_map(Step::Wait),
        1 => Just(Step::Failover),
    ]
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Outside,
    Waiting,
    Joined,
    Assigned,
}

#[derive(Debug, Default)]
struct Client {
    instance: Option<String>,
    id_required: bool,
    id: String,
    epoch: i32,
    phase: Phase,
    /// All members, if the client leads the group.
    members: Vec<String>,
    asked: Option<Ticket>,
    partitions: Vec<u8>,
}

struct World {
    group: Group,
    stored: Membership,
    now: Duration,
    clients: Vec<Client>,
    next: u64,
    /// The client and its epoch for each request without an answer.
    open: BTreeMap<Ticket, (usize, i32)>,
    /// The client that owns a partition in an epoch.
    owners: BTreeMap<(i32, u8), usize>,
}

impl World {
    fn new() -> Self {
        let client = |number: usize| Client {
            instance: (number % 3 == 2).then(|| format!("static-{number}")),
            id_required: number.is_multiple_of(2),
            ..Client::default()
        };
        Self {
            group: Group::new(LIMITS, 7),
            stored: Membership::default(),
            now: Duration::ZERO,
            clients: (0..5).map(client).collect(),
            next: 0,
            open: BTreeMap::new(),
            owners: BTreeMap::new(),
        }
    }

    fn ticket(&mut self, client: usize) -> Ticket {
        self.next += 1;
        self.open.insert(self.next, (client, self.clients[client].epoch));
        let asking = &mut self.clients[client];
        asking.asked = Some(self.next);
        asking.phase = Phase::Waiting;
        self.next
    }

    fn sender(&self, client: usize) -> Sender {
        let Client { id, instance, .. } = &self.clients[client];
        sender(id, instance.as_deref())
    }

    fn step(&mut self, step: Step) {
        let mut out = Answers::new();
        match step {
            Step::Join(client) => {
                let ticket = self.ticket(client);
                let id_required = self.clients[client].id_required;
                let mut join = join(self.sender(client), &format!("member-{ticket}"));
                join.id_required = id_required;
                self.group.classic().unwrap().join(self.now, ticket, join, &mut out);
            }
            Step::Sync(client) => {
                let sender = self.sender(client);
                let epoch = self.clients[client].epoch;
                let members = self.clients[client].members.clone();
                let ticket = self.ticket(client);
                let share = |(at, id): (usize, &String)| {
                    let partitions = (0..PARTITIONS).filter(|each| usize::from(*each) % members.len() == at);
                    (id.clone(), Bytes::from(partitions.collect::<Vec<u8>>()))
                };
                let assignments = members.iter().enumerate().map(share).collect();
                let sync = SyncRequest { sender, epoch, assignments, ..SyncRequest::default() };
                self.group.classic().unwrap().sync(self.now, ticket, sync, &mut out);
            }
            Step::Heartbeat(client) => {
                let sender = self.sender(client);
                let epoch = self.clients[client].epoch;
                let heard = self.group.classic().unwrap().heartbeat(self.now, &sender, epoch);
                self.learn(client, heard);
            }
            Step::Leave(client) => {
                let left = self.group.leave(self.now, &[self.sender(client)], &mut out);
                assert_eq!(left.len(), 1);
            }
            Step::Restart(client) => {
                let Client { instance, id_required, .. } = std::mem::take(&mut self.clients[client]);
                self.clients[client] = Client { instance, id_required, ..Client::default() };
            }
            Step::Wait(millis) => {
                self.now += Duration::from_millis(millis);
                self.group.advance(self.now, &mut out);
                let next = self.group.deadline();
                assert!(next.is_none_or(|next| next > self.now), "nothing is due twice");
            }
            Step::Failover => {
                self.group = match self.stored.members.is_empty() {
                    true => Group::new(LIMITS, self.stored.epoch.max(7)),
                    false => Group::load(LIMITS, self.now, &self.stored).unwrap(),
                };
                for (ticket, (client, _)) in std::mem::take(&mut self.open) {
                    if self.clients[client].asked == Some(ticket) {
                        self.clients[client].phase = Phase::Outside;
                    }
                }
            }
        }

        save(&mut self.group, &mut self.stored);
        for (ticket, reply) in out {
            self.receive(ticket, reply);
        }
    }

    /// What a client does with an error.
    fn learn(&mut self, client: usize, result: Result<(), ErrorCode>) {
        let client = &mut self.clients[client];
        match result {
            Ok(()) => return,
            Err(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID) => client.id.clear(),
            Err(_) => {}
        }
        if client.phase != Phase::Waiting {
            client.phase = Phase::Outside;
        }
    }

    fn receive(&mut self, ticket: Ticket, reply: Reply) {
        let (number, epoch) = self.open.remove(&ticket).expect("each request gets one answer");
        if let Reply::Synced(synced) = &reply {
            for partition in &synced.assignment {
                let owner = *self.owners.entry((epoch, *partition)).or_insert(number);
                assert_eq!(owner, number, "partition {partition} has two members in epoch {epoch}");
            }
        }

        let client = &mut self.clients[number];
        if client.asked != Some(ticket) {
            return;
        }

        client.phase = Phase::Outside;
        let error = match reply {
            Reply::Joined(joined) if joined.error_code == ErrorCode::NONE => {
                assert!(!joined.protocol_name.unwrap().is_empty() && joined.generation_id > 7);
                client.id = joined.member_id;
                client.epoch = joined.generation_id;
                client.phase = Phase::Joined;
                let leads = joined.leader == client.id && !joined.skip_assignment;
                let members = joined.members.into_iter().map(|member| member.member_id);
                client.members = members.filter(|_| leads).collect();
                return;
            }
            Reply::Joined(refused) if refused.error_code == ErrorCode::MEMBER_ID_REQUIRED => {
                client.id = refused.member_id;
                return;
            }
            Reply::Synced(synced) if synced.error_code == ErrorCode::NONE => {
                client.phase = Phase::Assigned;
                client.partitions = synced.assignment.to_vec();
                return;
            }
            Reply::Joined(refused) => refused.error_code,
            Reply::Synced(refused) => refused.error_code,
            Reply::Heard(_) | Reply::Left(_) => panic!("nobody waits for {reply:?}"),
        };
        self.learn(number, Err(error));
    }

    /// All clients follow the protocol for some time.
    fn behave(&mut self) {
        for _ in 0..900 {
            for client in 0..self.clients.len() {
                match self.clients[client].phase {
                    Phase::Outside => self.step(Step::Join(client)),
                    Phase::Waiting => {}
                    Phase::Joined => self.step(Step::Sync(client)),
                    Phase::Assigned => self.step(Step::Heartbeat(client)),
                }
            }
            self.step(Step::Wait(100));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(48, 512)))]

    /// In every epoch, a partition has at most one member. Every request gets exactly one answer, even
    /// if all members fall silent.
    #[test]
    fn no_partition_has_two_members_and_no_request_waits_forever(
        steps in prop::collection::vec(any_step(), 1..120),
    ) {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.step(step));
        for _ in 0..1_000 {
            let Some(next) = world.group.deadline() else { break };
            let millis = u64::try_from((next - world.now).as_millis()).unwrap();
            world.step(Step::Wait(millis.max(1)));
        }
        prop_assert!(world.open.is_empty(), "{:?} have no answer", world.open);
        prop_assert_eq!((world.group.classic().unwrap().state, world.group.is_idle()), (GroupState::Empty, true));
    }

    /// After any history, members that follow the protocol share all partitions.
    #[test]
    fn a_group_of_well_behaved_members_becomes_stable(steps in prop::collection::vec(any_step(), 0..60)) {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.step(step));
        world.behave();
        prop_assert_eq!(world.group.classic().unwrap().state, GroupState::Stable);
        let mut partitions: Vec<u8> = Vec::new();
        for client in &world.clients {
            prop_assert_eq!((client.phase, client.epoch), (Phase::Assigned, world.group.classic().unwrap().epoch));
            partitions.extend(&client.partitions);
        }
        partitions.sort_unstable();
        prop_assert_eq!(partitions, (0..PARTITIONS).collect::<Vec<u8>>());
    }
}
