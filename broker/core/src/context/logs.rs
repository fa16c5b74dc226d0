//! A follower or a new leader may lack acknowledged records, so not every replica may answer a read. This
//! module checks whether this node leads a log, and whether its replica is current enough.

use std::sync::Arc;

use tidelog_consensus::core::{GroupStatus, ProposeError};
use tidelog_engine::log::LogReader;
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::ids::{GroupId, LogId, NodeId};
use tokio::sync::watch;

use super::Context;
use crate::error::{BrokerError, not_ready};
use crate::place;

/// The replicas of this node, to be watched.
pub(crate) type Statuses = watch::Receiver<Arc<Vec<Arc<GroupStatus>>>>;

impl Context {
    pub(crate) fn check_leads(&self, handle: &NodeHandle, group: GroupId) -> Result<(), BrokerError> {
        let leader = place::known_leader(handle, group);
        if leader == Some(self.shared.node) {
            Ok(())
        } else {
            Err(ProposeError::not_leader(group, leader).into())
        }
    }

    /// The raft group that carries `log`. Fails unless this node leads it.
    pub(crate) fn led_group(&self, handle: &NodeHandle, log: LogId) -> Result<GroupId, BrokerError> {
        let group = place::current_group(handle, &handle.catalogue(), log)?;
        self.check_leads(handle, group)?;
        Ok(group)
    }

    /// The reader of a log, and whether this replica may lack acknowledged records. Without
    /// `any_replica`, only the leader has one. If this node has just become the leader, the call
    /// waits until it may answer, because some clients do not retry a lookup.
    pub(crate) async fn reader(
        &self,
        log: LogId,
        any_replica: bool,
    ) -> Result<(LogReader, bool), BrokerError> {
        let handle = self.open()?;
        let group = place::current_group(handle, &handle.catalogue(), log)?;
        let mut current = check_current(self.shared.node, group, handle.status(group).as_deref());
        if !any_replica {
            if matches!(current, Err(BrokerError::NotReady { .. })) {
                let statuses = handle.watch_statuses();
                let timeout = self.effects().sleep(self.limits().request);
                current = check_settled(self.shared.node, group, statuses, timeout).await;
            }
            current.clone()?;
        }

        let reader = handle.reader(log);
        place::check_stays(handle, group, log)?;
        let may_lag = current.is_err();
        Ok((reader.ok_or_else(|| not_ready!("{log:#}"))?, may_lag))
    }
}

/// As [`check_current`], but waits while this node is a new leader.
async fn check_settled(
    here: NodeId,
    group: GroupId,
    mut statuses: Statuses,
    timeout: impl Future<Output = ()>,
) -> Result<(), BrokerError> {
    let check = |statuses: &Vec<Arc<GroupStatus>>| {
        let status = statuses.iter().find(|status| status.group == group);
        check_current(here, group, status.map(Arc::as_ref))
    };
    let settled = statuses.wait_for(|now| !matches!(check(now), Err(BrokerError::NotReady { .. })));

    // After the timeout, the status tells that the node is not ready.
    tokio::select! {
        biased;
        _ = settled => {}
        () = timeout => {}
    }

    let now = statuses.borrow();
    check(&now)
}

/// Fails unless this node leads `group` and has applied everything that was acknowledged before it
/// became the leader.
fn check_current(here: NodeId, group: GroupId, status: Option<&GroupStatus>) -> Result<(), BrokerError> {
    match status.and_then(|status| status.leader) {
        Some(leader) if leader == here && status.is_some_and(|status| status.serves) => Ok(()),
        Some(leader) if leader == here => Err(not_ready!("raft group {group}, whose leader is new,")),
        leader => Err(ProposeError::not_leader(group, leader).into()),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::test_node::{GROUP, TIMEOUT, status};

    /// Story: librdkafka does not retry a lookup of offsets, and reported an error to its user when
    /// the leadership had just been transferred.
    /// A fetch failed at the same moment, and aiokafka repeated it without a pause.
    #[tokio::test(start_paused = true)]
    async fn a_read_waits_until_a_new_leader_may_answer() {
        let here = NodeId(0);
        let led_by = |leader, serves| {
            Arc::new(vec![Arc::new(GroupStatus { leader: Some(NodeId(leader)), serves, ..status(GROUP) })])
        };
        for (leader, expected) in
            [(0, Ok(())), (2, Err(ProposeError::NotLeader { group: GROUP, leader: NodeId(2) }.into()))]
        {
            let shown = watch::Sender::new(led_by(0, false));
            let asked =
                tokio::spawn(check_settled(here, GROUP, shown.subscribe(), tokio::time::sleep(TIMEOUT)));
            tokio::task::yield_now().await;
            assert!(!asked.is_finished());
            shown.send_replace(led_by(leader, leader == 0));
            assert_eq!(asked.await.unwrap(), expected);
        }

        let shown = watch::Sender::new(led_by(0, false));
        let found = check_settled(here, GROUP, shown.subscribe(), tokio::time::sleep(TIMEOUT)).await;
        assert!(matches!(found, Err(BrokerError::NotReady { .. })), "{found:?}");
    }

    /// A consumer has read up to an offset from the old leader. The new leader must not say that
    /// this offset does not exist, only because it has not applied it yet.
    #[test]
    fn a_new_leader_asks_to_wait_until_it_knows_what_was_acknowledged() {
        let here = NodeId(0);
        let check = |leader: Option<u64>, serves| {
            let status = GroupStatus { leader: leader.map(NodeId), serves, ..status(GROUP) };
            check_current(here, GROUP, Some(&status))
        };
        assert_eq!(check(Some(0), true), Ok(()));
        assert!(matches!(check(Some(0), false), Err(BrokerError::NotReady { .. })));

        let elsewhere = ProposeError::NotLeader { group: GROUP, leader: NodeId(2) };
        assert_eq!(check(Some(2), false), Err(elsewhere.into()));
        assert_eq!(check(None, false), Err(ProposeError::NoLeader { group: GROUP }.into()));
        assert_eq!(check_current(here, GROUP, None), Err(ProposeError::NoLeader { group: GROUP }.into()));
    }
}
