use tidelog_messages::protocol::ChannelState;
use tidelog_wire::ids::{ChannelUuid, ClusterId, Generation, GroupId, Partition};

use super::*;
use crate::tests::fake::FakeCluster;

fn metadata(leaders: &[Option<u64>]) -> MetadataInfo {
    of_generation(1, leaders)
}

fn of_generation(generation: u64, leaders: &[Option<u64>]) -> MetadataInfo {
    let generation = Generation(generation);
    let partition = |(number, leader): (u32, &Option<u64>)| PartitionInfo {
        log: LogId { generation, partition: Partition(number) },
        group: GroupId(u64::from(number) + 1),
        leader: leader.map(NodeId),
        replicas: Vec::new(),
    };
    MetadataInfo {
        cluster: ClusterId(1),
        nodes: Vec::new(),
        channels: vec![ChannelInfo {
            name: "flights".to_owned(),
            generation,
            uuid: ChannelUuid(1),
            state: ChannelState::Active,
            replicas: 1,
            segment_bytes: 1,
            batch_bytes_max: None,
            partitions: (0..).zip(leaders).map(partition).collect(),
        }],
    }
}

/// How long a client waits for more metadata after so many of three nodes have answered.
fn wait_after(received: usize, info: &MetadataInfo, channels: Option<&[String]>) -> Duration {
    let answers = AnswerCount { received, asked: 3 };
    View::default().wait_for_more(info, channels, answers, &BTreeSet::new())
}

/// Nodes know only the leaders of groups of which they have a replica. If a group has fewer
/// replicas than the cluster has nodes, no single node may know all leaders.
#[test]
fn metadata_answers_with_different_leaders_are_merged() {
    let mut view = View::default();
    let names = ["flights".to_owned()];
    let whole = view.completed(metadata(&[Some(0), None]), metadata(&[None, Some(2)]));
    assert!(view.is_complete(&whole, &names));
    assert_eq!(whole.channels, metadata(&[Some(0), Some(2)]).channels);

    // The client keeps a suspect leader only as long as no answer names another one.
    view.suspects.insert(NodeId(0), Instant::now() + SUSPECT);
    let newer = view.completed(metadata(&[Some(0), Some(2)]), metadata(&[Some(1), None]));
    assert_eq!(newer.channels, metadata(&[Some(1), Some(2)]).channels);
    let unknown = view.completed(metadata(&[Some(0), Some(2)]), metadata(&[None, None]));
    assert!(!view.is_complete(&unknown, &names));
}

/// Regression test. A channel was deleted and created again while one node had no contact to the
/// others. If that node answered first, a client used the deleted generation and was told to open
/// the channel again.
#[test]
fn the_newest_generation_wins_in_any_order_of_answers() {
    let view = View::default();
    let old = of_generation(1, &[None]);
    let new = of_generation(2, &[Some(2)]);
    assert_eq!(view.completed(old.clone(), new.clone()).channels, new.channels);
    assert_eq!(view.completed(new.clone(), old).channels, new.channels);
}

/// Regression: a channel got more partitions while one node had no contact to the others. If that node answered first,
/// the client dropped the new partitions from the later answers. `tidelog consume` then left out their records.
#[test]
fn added_partitions_are_kept_in_any_order_of_answers() {
    let view = View::default();
    let old = metadata(&[None]);
    let new = metadata(&[Some(1), Some(2)]);
    assert_eq!(view.completed(old.clone(), new.clone()).channels, new.channels);
    assert_eq!(view.completed(new.clone(), old).channels, new.channels);
}

/// Regression: two channels were deleted and one was created while one node had no contact to the others. The longer list
/// of that node won, so `tidelog channel list` lacked the new channel.
#[test]
fn a_longer_list_of_an_outdated_node_hides_no_new_channel() {
    let listing = |names: &[&str]| {
        let template = metadata(&[Some(0)]);
        let named = |name: &&str| ChannelInfo { name: (*name).to_owned(), ..template.channels[0].clone() };
        let channels = names.iter().map(named).collect();
        MetadataInfo { channels, ..template }
    };

    let merged = View::default().completed(listing(&["new"]), listing(&["deleted", "dropped"]));
    assert_eq!(merged, listing(&["deleted", "dropped", "new"]));
}

/// Regression test. While no node was connected, a producer accepted a record that was too large
/// for all nodes. The nodes rejected it later, and all records queued after it failed too.
#[tokio::test]
async fn the_batch_limit_of_the_nodes_holds_while_none_is_linked() {
    let fake = FakeCluster::start().await;
    let cluster = crate::Client::new(fake.profile.clone(), ClientOptions::default()).unwrap().cluster;
    let link = cluster.link(NodeId(0), Instant::now() + Duration::from_secs(10)).await.unwrap();
    cluster.suspect(NodeId(0));
    assert!(!cluster.is_linked());
    assert_eq!(u32::try_from(cluster.batch_bytes_max()), Ok(link.welcome.limits.batch_bytes_max));
}

/// Regression: a node without a replica answered first. The client gave up its handshake with the only replica after 40 ms,
/// again and again, and said that nobody led the partition.
#[test]
fn a_slow_replica_gets_time_to_name_its_leader() {
    let mut view = View::default();
    let mut info = metadata(&[None]);
    info.channels[0].partitions[0].replicas = vec![NodeId(1), NodeId(2)];
    let both = BTreeSet::from([NodeId(1), NodeId(2)]);
    assert_eq!(view.wait_for_better(&info, &both), BETTER_OF_REPLICA);
    assert_eq!(view.wait_for_better(&info, &BTreeSet::from([NodeId(2)])), BETTER, "an election");
    view.suspects.extend(both.iter().map(|node| (*node, Instant::now() + 100 * SUSPECT)));
    assert_eq!(view.wait_for_better(&info, &both), BETTER, "both are down");
}

/// Regression: a node with an old catalogue answered first. The client waited only 40 ms for the others, and reported
/// an existing channel as unknown.
#[test]
fn a_channel_is_not_missing_before_a_majority_had_time_to_answer() {
    let info = metadata(&[None]);
    let other = ["orders".to_owned()];
    assert_eq!(wait_after(1, &info, Some(&other)), BETTER_OF_MAJORITY);
    assert_eq!(wait_after(2, &info, Some(&other)), BETTER, "a dead node causes no delay");
}

/// Regression: a node without contact to the others answered first, and the others 200 ms later. The client did not wait
/// for them. So `tidelog consume` skipped new partitions or read a deleted generation, and exited with 0.
#[test]
fn a_minority_does_not_describe_a_channel_before_a_majority_had_time_to_answer() {
    let names = ["flights".to_owned()];
    let led = metadata(&[Some(0)]);
    let leaderless = metadata(&[None]);

    for channels in [Some(names.as_slice()), None] {
        assert_eq!(wait_after(1, &led, channels), BETTER_OF_MAJORITY);
        assert_eq!(wait_after(1, &leaderless, channels), BETTER_OF_MAJORITY);
        assert_eq!(wait_after(2, &led, channels), Duration::ZERO, "a dead node causes no delay");
        assert_eq!(wait_after(2, &leaderless, channels), BETTER);
    }
}

/// `tidelog status` and other commands for an outage look for any node that is alive.
#[test]
fn the_list_of_nodes_needs_no_majority() {
    let info = MetadataInfo { channels: Vec::new(), ..metadata(&[]) };
    assert_eq!(wait_after(1, &info, Some(&[])), Duration::ZERO);
}

/// Otherwise the two partitions would send each other to the wrong node for ever: a named leader causes no refresh.
#[tokio::test]
async fn partitions_of_a_group_that_was_split_get_different_leaders() {
    let fake = FakeCluster::start().await;
    let cluster = crate::Client::new(fake.profile, ClientOptions::default()).unwrap().cluster;
    let mut before = metadata(&[Some(1), Some(1)]);
    let after = metadata(&[Some(1), None]);
    before.channels[0].partitions[1].group = GroupId(1);

    let [kept, moved] = [0, 1].map(|number| before.channels[0].partitions[number].log);
    cluster.remember(&before, None);
    cluster.set_leader("flights", moved, Some(NodeId(0)));
    assert_eq!(
        [kept, moved].map(|log| cluster.known_leader("flights", log)),
        [Some(NodeId(1)), Some(NodeId(0))]
    );
    for (one, other) in [(&before, &after), (&after, &before)] {
        assert_eq!(View::default().completed(one.clone(), other.clone()).channels, after.channels);
    }
}
