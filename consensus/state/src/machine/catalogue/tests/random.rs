//! Random commands in any order: a refusal changes nothing, the encoding is lossless, and ids only
//! increase.

use proptest::prelude::*;
use tidelog_testkit::sized;

use super::*;
use crate::access::AccessChange;
use crate::access::tests::users::{allow, set_user, withdraw};
use crate::channels::settings::Setting;
use crate::channels::{ChannelChange, LogEnd};

fn any_change_of_nodes_and_groups() -> impl Strategy<Value = MetaCommand> {
    let group = (0_u64..7).prop_map(GroupId);
    let id = (0_u64..4).prop_map(NodeId);
    let replica = (1_u64..20).prop_map(ReplicaId);
    let want = prop_oneof![Just(WantedRole::Voter), Just(WantedRole::Learner), Just(WantedRole::Gone)];
    let replicas = prop::collection::vec(replica.clone(), 0..4);
    prop_oneof![
        (0_u128..4).prop_map(|incarnation| {
            let MetaCommand::RegisterNode(record) = node(1, incarnation) else { unreachable!() };
            MetaCommand::JoinNode(record)
        }),
        id.clone().prop_map(|node| MetaCommand::DrainNode { node }),
        id.clone().prop_map(|node| MetaCommand::KeepNode { node }),
        id.clone().prop_map(|node| MetaCommand::ForgetNode { node }),
        (group.clone(), 0_u32..4, prop::collection::vec(id.clone(), 0..4)).prop_map(
            |(group, copies, nodes)| {
                MetaCommand::CreateGroup { group, replication: Replication::from_number(copies), nodes }
            }
        ),
        (group.clone(), id, want).prop_map(|(group, node, want)| MetaCommand::PlaceReplica {
            group,
            node,
            want
        }),
        (group.clone(), replica.clone())
            .prop_map(|(group, replica)| MetaCommand::RetireReplica { group, replica }),
        (group.clone(), replica).prop_map(|(group, lost)| MetaCommand::ReplaceReplica { group, lost }),
        (group, 0_u64..9, replicas.clone(), replicas).prop_map(|(group, index, voters, learners)| {
            let index = RaftIndex(index);
            let outgoing = Vec::new();
            MetaCommand::ReportMembers { group, index, voters, outgoing, learners }
        }),
    ]
}

fn any_change_of_access() -> impl Strategy<Value = MetaCommand> {
    let principal = prop_oneof![Just("anonymous"), Just("user:a"), Just("user:*"), Just("client:a")];
    let operations = prop_oneof![Just("read"), Just("read,write"), Just("all")];
    let resource = prop_oneof![Just("cluster"), Just("channel:a"), Just("group:*")];
    prop_oneof![
        "[ab*]".prop_map(|name| set_user(&name)),
        "[ab]".prop_map(|name| MetaCommand::ChangeAccess(AccessChange::RemoveUser { name })),
        (any::<bool>(), principal, operations, resource).prop_map(
            |(adds, principal, operations, resource)| {
                let change = if adds { allow } else { withdraw };
                change(principal, operations, resource)
            }
        ),
    ]
}

fn generation_number() -> impl Strategy<Value = Generation> {
    (0_u64..12).prop_map(Generation)
}

fn any_command() -> impl Strategy<Value = MetaCommand> {
    let generation = generation_number().boxed();
    prop_oneof![
        (0_u64..4, 0_u128..3).prop_map(|(boot, incarnation)| node(boot, incarnation)),
        ("[abc]", 0_u32..4, any::<u128>(), 0_u64..3).prop_map(|(name, partitions, uuid, bytes)| {
            let uuid = ChannelUuid(uuid);
            let new = NewChannel { name, uuid, partitions, replicas: None, segment_bytes: bytes << 12 };
            MetaCommand::create(vec![new])
        }),
        (1_u64..6, generation.clone(), 1_u32..4).prop_map(|(group, generation, partitions)| {
            MetaCommand::ReportLogs {
                group: GroupId(group),
                opened: vec![(generation, partitions)],
                closed: Vec::new(),
            }
        }),
        generation.clone().prop_map(|generation| MetaCommand::DeleteChannels(vec![generation])),
        (1_u64..6, generation, 0_i32..50).prop_map(|(group, generation, epoch)| MetaCommand::ReportLogs {
            group: GroupId(group),
            opened: Vec::new(),
            closed: vec![ClosedLogs { generation, last_epoch: LeaderEpoch(epoch), ends: Ends::new() }],
        }),
        (1_u64..6, generation_number(), 0_u32..3, 0_u64..9).prop_map(
            |(group, generation, partition, offset)| {
                let ends = Ends::from([(Partition(partition), LogEnd::at(Offset(offset)))]);
                let closed = vec![ClosedLogs { generation, last_epoch: LeaderEpoch(1), ends }];
                MetaCommand::ReportLogs { group: GroupId(group), opened: Vec::new(), closed }
            }
        ),
        (generation_number(), 0_u32..6).prop_map(|(generation, count)| {
            MetaCommand::ChangeChannel { generation, change: ChannelChange::Partitions { count } }
        }),
        (generation_number(), -3_i64..3, any::<bool>()).prop_map(|(generation, value, resets)| {
            let set = [(Setting::RetentionMs, value)].into();
            let reset = resets.then_some(Setting::RetentionMs).into_iter().collect();
            let set = if resets { Settings::new() } else { set };
            MetaCommand::ChangeChannel { generation, change: ChannelChange::Settings { set, reset } }
        }),
        (1_u64..6, generation_number(), 0_u32..6).prop_map(|(group, generation, partitions)| {
            MetaCommand::ReportLogs {
                group: GroupId(group),
                opened: vec![(generation, partitions)],
                closed: Vec::new(),
            }
        }),
        any_change_of_nodes_and_groups(),
        any_change_of_access(),
        Just(MetaCommand::MintProducer),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(64, 256)))]

    /// At any point the catalogue can be decoded from its bytes and continues identically.
    /// Generations only increase, and so do the leader epochs of a name.
    #[test]
    fn a_decoded_catalogue_continues_identically(commands in prop::collection::vec(any_command(), 0..60), at in 0_usize..60) {
        let mut straight = catalogue();
        let mut restored = catalogue();
        let mut bases: BTreeMap<String, i32> = BTreeMap::new();
        let mut newest = Generation(0);
        for (number, command) in commands.into_iter().enumerate() {
            if number == at {
                restored = Catalogue::decode(&restored.encode()).unwrap();
            }

            let before = straight.clone();
            let outcome = straight.apply(command.clone());
            if matches!(outcome, Outcome::Refused(_)) {
                prop_assert_eq!(&before, &straight, "a refusal changes nothing");
            }
            prop_assert_eq!(&outcome, &restored.apply(command));
            let created = if let Outcome::ChannelsCreated(created) = outcome { created } else { Vec::new() };
            for generation in created.into_iter().flatten() {
                prop_assert!(generation > newest);
                newest = generation;
                let channel = straight.channel_of(generation).unwrap();
                let before = bases.insert(channel.name.clone(), channel.epoch_base);
                prop_assert!(before.is_none_or(|before| before <= channel.epoch_base));
            }
        }
        prop_assert_eq!(straight.encode(), restored.encode());
        prop_assert_eq!(&Catalogue::decode(&straight.encode()).unwrap(), &straight, "also what is derived");
    }

    /// The decoder never panics, and encoding a decoded catalogue gives the same bytes.
    #[test]
    fn damaged_catalogue_bytes_do_not_panic(at in 0_usize..1400, to in any::<u8>(), cut in any::<bool>()) {
        let mut bytes = golden_catalogue().encode();
        if cut {
            bytes.truncate(at);
        } else if let Some(byte) = bytes.get_mut(at) {
            *byte = to;
        }
        if let Ok(catalogue) = Catalogue::decode(&bytes) {
            prop_assert_eq!(catalogue.encode(), bytes);
        }
    }
}
