//! A request must reach the raft group that stores its log, but this node's copy of the *catalogue*, the
//! replicated metadata of the cluster, may be old. Also, a *split* may give the log to a new raft group. This
//! module finds the raft group as far as this node knows it.
//!
//! Other nodes may be ahead. A channel that they already use may still be in creation here, or unknown. So
//! for a channel in creation, this module leaves the decision to the raft group, which knows whether the log
//! is open.
//!
//! A split gives a log to a raft group with a higher id. The catalogue and the replicas of a node learn of
//! the split in any order, so:
//! 1. A request goes to the newest raft group that the catalogue or a replica knows ([`current_group`]).
//! 2. A read waits until this node has applied all that the raft group had committed. It then checks that the
//!    raft group still has the log ([`log_barrier`]). A command gets the same check when it is applied.
//! 3. To a client, a log that has left its raft group looks like a log without a leader, so the client retries.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_node::placement;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::{Channel, ChannelState};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId};

use crate::error::{BrokerError, not_ready};

/// The raft group that carries `log` in this catalogue. To serve a request, use [`current_group`].
///
/// # Errors
/// - [`BrokerError::NotReady`]: the channel may be newer than everything that this node has
///   applied.
/// - [`BrokerError::GenerationMismatch`]: the channel was created again.
/// - [`BrokerError::UnknownLog`]: there is no such channel or partition.
pub(crate) fn group_of(catalogue: &Catalogue, log: LogId) -> Result<GroupId, BrokerError> {
    let channel = catalogue.channel_of(log.generation).ok_or_else(|| unknown(catalogue, log))?;
    let unknown = |reason: String| BrokerError::UnknownLog { log, reason };
    let partitions = channel.groups.len();
    let group = channel
        .group(log.partition)
        .ok_or_else(|| unknown(format!("the channel has {partitions} partitions, counted from 0")))?;

    match channel.state {
        ChannelState::Creating | ChannelState::Active => Ok(group),
        ChannelState::Deleting | ChannelState::Deleted => {
            Err(unknown("its channel is being deleted".to_owned()))
        }
    }
}

/// The raft group that carries `log`, after the splits that only the replicas of this node know.
pub fn current_group(handle: &NodeHandle, catalogue: &Catalogue, log: LogId) -> Result<GroupId, BrokerError> {
    Ok(handle.readers().after_splits(group_of(catalogue, log)?, log))
}

/// As [`current_group`], for a log that `group` once had. Its channel may be deleted.
pub(crate) fn group_since(handle: &NodeHandle, group: GroupId, log: LogId) -> GroupId {
    let listed =
        handle.catalogue().channel_of(log.generation).and_then(|channel| channel.group(log.partition));
    handle.readers().after_splits(listed.unwrap_or(group).max(group), log)
}

/// Fails if this node's replica of `group` has given `log` away.
pub(crate) fn check_stays(handle: &NodeHandle, group: GroupId, log: LogId) -> Result<(), BrokerError> {
    let now = handle.readers().after_splits(group, log);
    if now == group { Ok(()) } else { Err(ProposeError::NoLeader { group: now }.into()) }
}

/// The leader of `group` according to this node's replica. Without one, the peer that has last said that it leads.
pub(crate) fn known_leader(handle: &NodeHandle, group: GroupId) -> Option<NodeId> {
    handle.leader(group).or_else(|| handle.remote_leader(group).map(|(_, leader)| leader))
}

/// The nodes to ask for the leaders of groups without a replica on this node.
pub(crate) fn expected_leaders(handle: &NodeHandle) -> BTreeMap<GroupId, NodeId> {
    placement::expected_leaders(&handle.catalogue(), &handle.serving_nodes())
}

/// The node that leads `group`, or one that knows it.
pub(crate) fn leader_to_ask(handle: &NodeHandle, group: GroupId) -> Option<NodeId> {
    match handle.status(group) {
        Some(_) => handle.reported_leader(group),
        None => known_leader(handle, group).or_else(|| expected_leaders(handle).remove(&group)),
    }
}

/// The channel `name`, unless it is being deleted.
pub(crate) fn live<'a>(catalogue: &'a Catalogue, name: &str) -> Option<&'a Channel> {
    catalogue.channel(name).filter(|channel| channel.is_live())
}

/// Fails while a mirror follows the channel. Apply has the final say, because this catalogue may be old.
pub(crate) fn check_not_mirrored(catalogue: &Catalogue, generation: Generation) -> Result<(), BrokerError> {
    let Some(mirror) = catalogue.mirrored_by(generation) else { return Ok(()) };
    let channel = catalogue.name_of(generation).unwrap_or_default().to_owned();
    Err(BrokerError::Mirrored { channel, mirror: mirror.to_owned() })
}

/// As [`check_not_mirrored`], and also fails for a read-only channel.
pub(crate) fn check_writable(catalogue: &Catalogue, generation: Generation) -> Result<(), BrokerError> {
    check_not_mirrored(catalogue, generation)?;
    match catalogue.channel_of(generation).filter(|channel| channel.settings.is_read_only()) {
        Some(channel) => Err(BrokerError::ReadOnly { channel: channel.name.clone() }),
        None => Ok(()),
    }
}

/// The error for a log whose channel the catalogue does not have.
pub(crate) fn unknown(catalogue: &Catalogue, log: LogId) -> BrokerError {
    if log.generation.get() > 0 && !catalogue.was_minted(log.generation) {
        return not_ready!("{log:#}, which this node does not know yet,");
    }
    match catalogue.successor(log.generation) {
        Some(current) => BrokerError::GenerationMismatch { asked: log.generation, current },
        None => {
            let reason = "no channel has this generation, so it was deleted or never existed".to_owned();
            BrokerError::UnknownLog { log, reason }
        }
    }
}

/// Completes once everything that `group` had acknowledged before the call is applied on this node.
pub async fn read_barrier(handle: &NodeHandle, group: GroupId, within: Duration) -> Result<(), BrokerError> {
    let applied = async {
        let index = handle.read_index(group, within).await?;
        handle.wait_applied(group, index, within).await
    };
    applied.await.map_err(|error| {
        // A read changes nothing. If its answer got lost, the client may simply repeat it.
        let lost = matches!(error, ProposeError::MayHaveCommitted { .. });
        if lost { ProposeError::NoLeader { group }.into() } else { error.into() }
    })
}

/// As [`read_barrier`], for everything that `log` had acknowledged. After a split, the barrier of the parent says nothing about that.
pub async fn log_barrier(
    handle: &NodeHandle,
    group: GroupId,
    log: LogId,
    within: Duration,
) -> Result<(), BrokerError> {
    read_barrier(handle, group, within).await?;
    check_stays(handle, group, log)
}

#[cfg(test)]
mod tests {
    use tidelog_state::channels::{ClosedLogs, Ends, NewChannel};
    use tidelog_state::command::MetaCommand;
    use tidelog_wire::ids::{ChannelUuid, LeaderEpoch, Partition};

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn log(generation: u64, partition: u32) -> LogId {
        LogId { generation: Generation(generation), partition: Partition(partition) }
    }

    fn create(catalogue: &mut Catalogue, uuid: u128) {
        let name = "orders".to_owned();
        let uuid = ChannelUuid(uuid);
        let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 1 << 20 };
        catalogue.apply(MetaCommand::create(vec![new]));
    }

    fn delete(catalogue: &mut Catalogue, generation: Generation) {
        catalogue.apply(MetaCommand::DeleteChannels(vec![generation]));
        let closed = vec![ClosedLogs { generation, last_epoch: LeaderEpoch(1), ends: Ends::new() }];
        catalogue.apply(MetaCommand::ReportLogs { group: GROUP, opened: Vec::new(), closed });
    }

    /// Story: a channel was created, and the leader of its log had not applied yet that it is open.
    /// It refused the first records. If it had not known the channel at all, it would have said
    /// that the channel was deleted.
    #[test]
    fn a_node_that_lags_does_not_refuse_the_records_of_a_new_channel() {
        let mut catalogue = Catalogue::genesis(&[GROUP], &[NodeId(0)]);
        assert!(matches!(group_of(&catalogue, log(1, 0)), Err(BrokerError::NotReady { .. })));
        create(&mut catalogue, 1);
        assert_eq!(group_of(&catalogue, log(1, 0)), Ok(GROUP), "in creation");
        let opened = vec![(Generation(1), catalogue.channel_of(Generation(1)).unwrap().partitions())];
        catalogue.apply(MetaCommand::ReportLogs { group: GROUP, opened, closed: Vec::new() });
        assert_eq!(group_of(&catalogue, log(1, 0)), Ok(GROUP), "active");
    }

    #[test]
    fn a_log_that_does_not_exist_is_refused_with_what_exists_instead() {
        let mut catalogue = Catalogue::genesis(&[GROUP], &[NodeId(0)]);
        let text = |catalogue: &Catalogue, log| group_of(catalogue, log).unwrap_err().to_string();
        assert!(text(&catalogue, log(0, 0)).starts_with("E2104"), "no channel ever gets generation 0");
        create(&mut catalogue, 1);
        assert!(text(&catalogue, log(1, 1)).contains("the channel has 1 partitions"));

        catalogue.apply(MetaCommand::DeleteChannels(vec![Generation(1)]));
        assert!(text(&catalogue, log(1, 0)).contains("is being deleted"));
        delete(&mut catalogue, Generation(1));
        assert!(text(&catalogue, log(1, 0)).contains("no channel has this generation"));
        create(&mut catalogue, 2);
        let mismatch = BrokerError::GenerationMismatch { asked: Generation(1), current: Generation(2) };
        assert_eq!(group_of(&catalogue, log(1, 0)), Err(mismatch));
    }
}
