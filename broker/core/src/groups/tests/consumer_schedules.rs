//! Random schedules of a consumer protocol group: members come, go, restart and fall silent, answers get lost,
//! topics change, and the coordinator fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use tidelog_messages::kafka::ErrorCode;
use tidelog_state::groups::Membership;
use tidelog_testkit::sized;
use tidelog_wire::ids::{Generation, LogId};

use super::{LIMITS, save, sender};
use crate::groups::group::Group;
use crate::groups::messages::{Heartbeat, HeartbeatAnswer};
use crate::groups::patterns::Pattern;
use crate::groups::positions::Topic;
use crate::groups::stored::UnsavedChanges;

#[derive(Clone, Copy, Debug)]
enum Step {
    Heartbeat(usize),
    /// The answer gets lost.
    LostAnswer(usize),
    /// The application of the client takes over its new assignment.
    Apply(usize),
    Leave(usize),
    /// The process of the client crashes and starts again. It has forgotten its id.
    Restart(usize),
    Wait(u64),
    /// A topic is created again with this number of partitions.
    Recreate(u32),
    /// Another node coordinates the group.
    Failover,
}

fn any_step() -> impl Strategy<Value = Step> {
    let client = 0_usize..5;
    prop_oneof![
        12 => client.clone().prop_map(Step::Heartbeat),
        2 => client.clone().prop_map(Step::LostAnswer),
        8 => client.clone().prop_map(Step::Apply),
        1 => client.clone().prop_map(Step::Leave),
        1 => client.prop_map(Step::Restart),
        5 => (1_u64..12_000).prop_map(Step::Wait),
        1 => (0_u32..9).prop_map(Step::Recreate),
        1 => Just(Step::Failover),
    ]
}

#[derive(Debug, Default)]
struct Client {
    instance: Option<String>,
    id: String,
    epoch: i32,
    /// The partitions that it reads.
    reads: BTreeSet<LogId>,
    /// An assignment that its application has not seen yet.
    told: Option<BTreeSet<LogId>>,
    /// What it reads is not known to the coordinator.
    has_news: bool,
    sends_all: bool,
}

/// This client subscribes to a pattern.
const WITH_PATTERN: usize = 1;

struct World {
    group: Group,
    stored: Membership,
    now: Duration,
    clients: Vec<Client>,
    topic: Topic,
    ids: u32,
}

impl World {
    fn new() -> Self {
        let client = |number: usize| Client {
            instance: (number % 3 == 2).then(|| format!("static-{number}")),
            ..Client::default()
        };
        Self {
            group: Group::new(LIMITS, 7),
            stored: Membership::default(),
            now: Duration::ZERO,
            clients: (0..5).map(client).collect(),
            topic: Topic { generation: Generation(1), partitions: 8 },
            ids: 0,
        }
    }

    fn send(&mut self, client: usize, epoch: i32) -> Result<HeartbeatAnswer, ErrorCode> {
        let sending = &mut self.clients[client];
        if sending.epoch == 0 && epoch == 0 && sending.id.is_empty() {
            self.ids += 1;
            sending.id = format!("member-{}", self.ids);
        }

        let sends_all = epoch == 0 || sending.sends_all;
        let has_pattern = client == WITH_PATTERN;
        let topics = || BTreeSet::from(["t".to_owned()]);
        let pattern = || Pattern { text: "t.*".to_owned(), reader: None };
        let heartbeat = Heartbeat {
            sender: sender(&sending.id, sending.instance.as_deref()),
            epoch,
            rebalance_timeout: sends_all.then_some(Duration::from_secs(30)),
            names: sends_all.then(|| if has_pattern { BTreeSet::new() } else { topics() }),
            pattern: (sends_all && has_pattern).then(pattern),
            matching: vec![(pattern(), Arc::new(topics()))],
            owned: (sends_all || sending.has_news).then(|| sending.reads.clone()),
            ..Heartbeat::default()
        };

        sending.sends_all = false;
        sending.has_news = false;
        let topic = self.topic;
        self.group.consumer().unwrap().heartbeat(self.now, heartbeat, &|_| Some(topic))
    }

    /// Whether the client may read its partitions. Otherwise it learns that with its next heartbeat.
    fn may_read(&self, client: &Client) -> bool {
        self.stored.members.contains_key(&client.id)
    }

    fn heartbeat(&mut self, client: usize) {
        let answer = self.send(client, self.clients[client].epoch);
        let client = &mut self.clients[client];
        match answer {
            Ok(heard) => {
                client.epoch = heard.epoch;
                client.told = heard.assignment.or(client.told.take());
            }
            Err(ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID) => {
                client.epoch = 0;
                client.told = None;
                client.reads.clear();
            }
            // A static member that crashed has to wait for the end of its old session.
            Err(ErrorCode::UNRELEASED_INSTANCE_ID) => client.id.clear(),
            Err(error) => panic!("{error:?}"),
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Heartbeat(client) => self.heartbeat(client),
            Step::LostAnswer(client) => {
                // A client that loses several answers during one rebalance may read a partition until its
                // next heartbeat, although it has a new member. The protocol has no remedy.
                self.apply(client);
                let lost = self.send(client, self.clients[client].epoch);
                self.clients[client].sends_all = true;
                drop(lost);
            }
            Step::Apply(client) => self.apply(client),
            Step::Leave(client) => {
                let epoch = if self.clients[client].instance.is_some() { -2 } else { -1 };
                drop(self.send(client, epoch));
                self.forget(client);
            }
            Step::Restart(client) => self.forget(client),
            Step::Wait(millis) => {
                self.now += Duration::from_millis(millis);
                self.group.advance(self.now, &mut Vec::new());
                assert!(self.group.deadline().is_none_or(|next| next > self.now), "nothing is due twice");
            }
            Step::Recreate(partitions) => {
                self.topic = Topic { generation: Generation(self.topic.generation.get() + 1), partitions };
            }
            Step::Failover if self.stored.members.is_empty() => {
                self.group = Group::new(LIMITS, self.stored.epoch);
            }
            Step::Failover => self.group = Group::load(LIMITS, self.now, &self.stored).unwrap(),
        }
        save(&mut self.group, &mut self.stored);
        self.check();
    }

    fn apply(&mut self, client: usize) {
        let client = &mut self.clients[client];
        if let Some(told) = client.told.take() {
            client.reads = told;
            client.has_news = true;
        }
    }

    fn forget(&mut self, client: usize) {
        let instance = self.clients[client].instance.take();
        self.clients[client] = Client { instance, ..Client::default() };
    }

    fn check(&mut self) {
        if self.group.members() > 0 {
            let mut whole = Membership::default();
            *self.group.unsaved() = UnsavedChanges::Everything;
            save(&mut self.group, &mut whole);
            assert_eq!(self.stored.members, whole.members, "the writes have every change");
        }

        let mut read = BTreeSet::new();
        for client in self.clients.iter().filter(|client| self.may_read(client)) {
            for log in &client.reads {
                assert!(read.insert(*log), "{log:?} has two members: {:?}", self.clients);
            }
        }
    }

    /// All clients follow the protocol for some time.
    fn behave(&mut self) {
        for _ in 0..70 {
            for client in 0..self.clients.len() {
                self.step(Step::Heartbeat(client));
                self.step(Step::Apply(client));
            }
            self.step(Step::Wait(1_000));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(48, 512)))]

    /// At no time do two members read the same partition. After any history, members that follow the
    /// protocol share all partitions.
    #[test]
    fn a_partition_has_one_member_and_all_are_read_in_the_end(
        steps in prop::collection::vec(any_step(), 1..150),
    ) {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.step(step));
        world.behave();
        prop_assert_eq!(world.group.state(), "Stable");
        let sizes: Vec<usize> = world.clients.iter().map(|client| client.reads.len()).collect();
        let partitions = usize::try_from(world.topic.partitions).unwrap();
        prop_assert_eq!(sizes.iter().sum::<usize>(), partitions);
        prop_assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{sizes:?}");
        let epochs: BTreeSet<i32> = world.clients.iter().map(|client| client.epoch).collect();
        prop_assert_eq!(epochs, BTreeSet::from([world.stored.epoch]));
    }
}
