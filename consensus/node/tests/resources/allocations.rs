//! Number of allocations per proposal.
//!
//! Counted is a batch of 1 KiB from [`NodeHandle::submit`] to its outcome: first on a single node,
//! then on three nodes whose followers have applied it too. Half of the difference is the cost of
//! one follower: its own work, the leader's message to it, and the connection.
//!
//! [`NodeHandle::submit`]: tidelog_node::runtime::NodeHandle::submit

use std::alloc::System;
use std::time::Duration;

use bytes::Bytes;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tidelog_state::command::Command;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use crate::PROCESS;
use crate::nodes::{Cluster, batch};

#[global_allocator]
static MEMORY: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Proposals per measurement.
const PROPOSALS: u64 = 100;
/// Number of measurements. The lowest one counts, because it includes the least background work.
const TIMES: u64 = 10;

/// Four times the values measured on an idle machine, 25 and 57. An allocation per byte or per waiting
/// proposal would add hundreds.
const LEADER_MAX: u64 = 100;
const FOLLOWER_MAX: u64 = 230;

/// Allocations per proposal in a cluster of `count` nodes.
async fn counted(count: usize) -> u64 {
    let cluster = Cluster::bootstrap(count).await;
    let log = cluster.create_channel("flights", 1).await;
    let batch = batch(&"x".repeat(1024));
    let mut least = u64::MAX;
    for _ in 0..TIMES {
        least = least.min(counted_once(&cluster, count, log, &batch).await.unwrap_or(u64::MAX));
    }
    assert!(least < u64::MAX, "a message was lost each time");
    least
}

/// One measurement. The clock stands still meanwhile, so there are neither ticks nor heartbeats nor
/// elections, however slow disk and processors are. `None` if a message was lost, because only a
/// tick repeats it.
async fn counted_once(cluster: &Cluster, count: usize, log: LogId, batch: &Bytes) -> Option<u64> {
    let group = cluster.group_of(log);
    let leader = cluster.fixed_leader_of(log).await;
    let node = cluster.node(leader);
    let region = Region::new(MEMORY);
    let mut end = Offset(0);

    for _ in 0..PROPOSALS {
        let command = Command::Append { log, append_time: TimestampMs(1), batch: batch.clone() };
        let answer = node.submit(group, command, Duration::from_secs(5)).await;
        let Ok(Outcome::Appended { last_offset, .. }) = answer else {
            cluster.clock.run();
            return None;
        };
        end = last_offset.plus(1);
    }

    cluster.clock.run();
    for number in 0..count {
        cluster.caught_up(number, log, end).await;
    }

    let change = region.change();
    Some(u64::try_from(change.allocations + change.reallocations).unwrap() / PROPOSALS)
}

/// No step allocates memory per byte, per waiting proposal or per replica of the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_proposal_takes_a_bounded_number_of_allocations() {
    let _process = PROCESS.lock().await;
    let alone = counted(1).await;
    let follower = counted(3).await.saturating_sub(alone) / 2;
    println!("allocations of one proposal: {alone} on its leader, {follower} for each follower");
    assert!(alone <= LEADER_MAX, "{alone} on the leader");
    assert!(follower <= FOLLOWER_MAX, "{follower} for each follower");
}
