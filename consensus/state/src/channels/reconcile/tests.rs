use std::collections::BTreeMap;

use tidelog_wire::ids::{ChannelUuid, NodeId, Offset, Partition};

use super::*;
use crate::channels::command::{ChannelChange, NewChannel};
use crate::channels::ends::LogEnd;
use crate::outcome::Outcome;

#[derive(Default)]
struct FakeProgress {
    open: BTreeSet<(GroupId, LogId)>,
    closed: BTreeMap<(GroupId, Generation), LeaderEpoch>,
    ends: BTreeMap<(GroupId, Generation), Ends>,
}

impl FakeProgress {
    /// Applies the proposals as the leaders of the groups would.
    fn carry_out(&mut self, catalogue: &mut Catalogue, proposals: Vec<(GroupId, Command)>) {
        for (group, command) in proposals {
            match command.clone() {
                Command::OpenLogs { logs } => {
                    self.open.extend(logs.into_iter().map(|open| (group, open.log)));
                }
                Command::CloseLogs { generations } => {
                    self.closed
                        .extend(generations.into_iter().map(|closed| ((group, closed), LeaderEpoch(5))));
                }
                Command::Meta(command) => assert_eq!(catalogue.apply(command), Outcome::Noted),
                Command::Append { .. }
                | Command::Bundle { .. }
                | Command::AppendAs { .. }
                | Command::AppendOnce { .. }
                | Command::AppendIf { .. }
                | Command::Resume { .. }
                | Command::Copy { .. }
                | Command::Mirror { .. }
                | Command::Mirrors(_)
                | Command::Log { .. }
                | Command::AppendInTransaction { .. }
                | Command::Transactions(_)
                | Command::Queues(_)
                | Command::ReserveKey { .. }
                | Command::ExpireKeys { .. }
                | Command::Checkpoint
                | Command::Split(_)
                | Command::Consumers { .. }
                | Command::RaiseApplyVersion { .. } => {
                    panic!("{command:?}")
                }
            }
        }
    }
}

impl GroupProgress for FakeProgress {
    fn is_open(&self, group: GroupId, log: LogId) -> bool {
        self.open.contains(&(group, log))
    }
    fn closed(&self, group: GroupId, generation: Generation) -> Option<LeaderEpoch> {
        self.closed.get(&(group, generation)).copied()
    }
    fn ends(&self, group: GroupId, generation: Generation) -> Ends {
        self.ends.get(&(group, generation)).cloned().unwrap_or_default()
    }
}

fn leading(groups: impl IntoIterator<Item = u64>) -> BTreeSet<GroupId> {
    groups.into_iter().map(GroupId).collect()
}

fn with_channel() -> (Catalogue, Generation) {
    let mut catalogue = Catalogue::genesis(&[GroupId(1), GroupId(2)], &[0, 1, 2].map(NodeId));
    let created = catalogue.apply(MetaCommand::create(vec![NewChannel {
        name: "orders".to_owned(),
        uuid: ChannelUuid(1),
        partitions: 3,
        replicas: None,
        segment_bytes: 1 << 20,
    }]));
    let Outcome::ChannelsCreated(created) = created else { panic!("{created:?}") };
    (catalogue, created[0].clone().unwrap())
}

/// The nodes lead one group each. Each leader opens or closes its logs and reports them. At the end
/// there are no more proposals.
#[test]
fn a_channel_is_opened_reported_closed_and_deleted() {
    let (mut catalogue, generation) = with_channel();
    let mut done = FakeProgress::default();
    assert!(reconcile(&catalogue, &done, &leading([3])).is_empty(), "it has none of the logs");
    for leader in [1, 2] {
        for step in ["open", "report"] {
            let proposals = reconcile(&catalogue, &done, &leading([leader]));
            assert_eq!(proposals.len(), 1, "group {leader}: {step}");
            done.carry_out(&mut catalogue, proposals);
        }
    }

    assert_eq!(catalogue.channel_of(generation).unwrap().state, ChannelState::Active);
    assert!(reconcile(&catalogue, &done, &leading([0, 1, 2])).is_empty());
    // Delete the channel.
    catalogue.apply(MetaCommand::DeleteChannels(vec![generation]));
    for leader in [2, 1] {
        for step in ["close", "report"] {
            let proposals = reconcile(&catalogue, &done, &leading([leader]));
            assert_eq!(proposals.len(), 1, "group {leader}: {step}");
            done.carry_out(&mut catalogue, proposals);
        }
    }

    assert_eq!(catalogue.channel_of(generation), None);
    assert!(reconcile(&catalogue, &done, &leading([0, 1, 2])).is_empty());
}

/// The leaders open the logs of added partitions and report them. The channel stays active.
#[test]
fn added_partitions_are_opened_and_reported() {
    let (mut catalogue, generation) = with_channel();
    let mut done = FakeProgress::default();
    let change = ChannelChange::Partitions { count: 5 };
    let steps = ["open", "report"];
    for _ in steps {
        let proposals = reconcile(&catalogue, &done, &leading([1, 2]));
        done.carry_out(&mut catalogue, proposals);
    }

    assert_eq!(catalogue.apply(MetaCommand::ChangeChannel { generation, change }), Outcome::Noted);
    for step in steps {
        assert!(catalogue.channel_of(generation).unwrap().is_growing(), "{step}");
        let proposals = reconcile(&catalogue, &done, &leading([1, 2]));
        assert_eq!(proposals.len(), 2, "{step}");
        done.carry_out(&mut catalogue, proposals);
    }

    assert!(!catalogue.channel_of(generation).unwrap().is_growing());
    assert_eq!(done.open.len(), 5);
    assert!(reconcile(&catalogue, &done, &leading([0, 1, 2])).is_empty());
}

/// The meta leader can report for a group, because applied entries are committed on every node.
#[test]
fn the_meta_leader_reports_what_it_sees_applied() {
    let (mut catalogue, generation) = with_channel();
    let mut done = FakeProgress::default();
    let opened = reconcile(&catalogue, &done, &leading([1, 2]));
    done.carry_out(&mut catalogue, opened);
    let reports = reconcile(&catalogue, &done, &leading([0]));
    assert_eq!(reports.len(), 2);
    done.carry_out(&mut catalogue, reports);
    assert_eq!(catalogue.channel_of(generation).unwrap().state, ChannelState::Active);
}

/// The channel was deleted before it was open. Its groups close logs that they never opened, so a
/// late `OpenLogs` has no effect.
#[test]
fn a_channel_deleted_before_it_was_open_is_closed_nevertheless() {
    let (mut catalogue, generation) = with_channel();
    catalogue.apply(MetaCommand::DeleteChannels(vec![generation]));
    let proposals = reconcile(&catalogue, &FakeProgress::default(), &leading([0, 1, 2]));
    let close = Command::CloseLogs { generations: vec![generation] };
    assert_eq!(proposals, [(GroupId(1), close.clone()), (GroupId(2), close)]);
}

/// Group 1 has partitions 0 and 2, group 2 has partition 1. Each partition of the next generation
/// begins where its predecessor ended, with the predecessor's cursors, on whatever group it is.
#[test]
fn a_channel_that_is_created_again_continues_where_it_ended() {
    let (mut catalogue, generation) = with_channel();
    let mut done = FakeProgress::default();
    let end = |offset, cursors: &[&str]| LogEnd {
        offset: Offset(offset),
        cursors: cursors.iter().map(|name| (*name).to_owned()).collect(),
    };
    let ends: Ends = (0..).map(Partition).zip([end(100, &["billing"]), end(7, &[]), end(0, &[])]).collect();
    catalogue.apply(MetaCommand::DeleteChannels(vec![generation]));

    let carriers: Vec<_> = catalogue.channel_of(generation).unwrap().logs().collect();
    for (log, group) in &carriers {
        let of_group = done.ends.entry((*group, generation)).or_default();
        of_group.insert(log.partition, ends[&log.partition].clone());
        done.closed.insert((*group, generation), LeaderEpoch(5));
    }

    let reports = reconcile(&catalogue, &done, &leading([0]));
    done.carry_out(&mut catalogue, reports);
    assert_eq!(catalogue.channel_of(generation), None);

    let name = "orders".to_owned();
    let uuid = ChannelUuid(2);
    let new = NewChannel { name, uuid, partitions: 3, replicas: None, segment_bytes: 1 << 20 };
    catalogue.apply(MetaCommand::create(vec![new]));

    let next = catalogue.channel("orders").unwrap();
    for (partition, end) in &ends {
        assert_eq!(next.first_offset(*partition), end.offset);
    }

    let mut begun = Ends::new();
    for (_, command) in reconcile(&catalogue, &done, &leading([1, 2])) {
        if let Command::OpenLogs { logs } = command {
            begun.extend(logs.into_iter().map(|open| (open.log.partition, open.begin)));
        }
    }
    assert_eq!(begun, ends);
}

#[test]
fn a_node_that_leads_nothing_proposes_nothing() {
    let (catalogue, _) = with_channel();
    assert!(reconcile(&catalogue, &FakeProgress::default(), &leading([])).is_empty());
}

/// Past bug: a single node had lost the entry that deleted a channel. It tried to open the
/// channel's permanently closed logs again, and wrote such commands into its raft log without end.
#[test]
fn permanently_closed_logs_are_not_requested_again() {
    let (catalogue, generation) = with_channel();
    let mut done = FakeProgress::default();
    done.closed.extend([1, 2].map(|group| ((GroupId(group), generation), LeaderEpoch(5))));
    assert!(reconcile(&catalogue, &done, &leading([0, 1, 2])).is_empty());
}
