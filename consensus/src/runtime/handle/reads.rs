//! Linearizable reads: the index that a read needs, and the wait until it is applied.

use std::sync::Arc;
use std::time::Duration;

use tidelog_wire::ids::{GroupId, RaftIndex};

use super::NodeHandle;
use crate::core::{GroupStatus, Input, ProposeError};
use crate::runtime::threads::waiters::Told;

/// First and longest wait for the answer to a read-index round. Then the round is repeated.
const READ_ROUND: (Duration, Duration) = (Duration::from_millis(150), Duration::from_millis(1_200));
/// Pause before a read is repeated.
const PAUSE: Duration = Duration::from_millis(10);

impl NodeHandle {
    /// The index that this node must have applied before it reads. The read then sees everything
    /// that was acknowledged before this call.
    ///
    /// # Errors
    /// [`ProposeError`]. A read never changes anything.
    pub async fn read_index(&self, group: GroupId, within: Duration) -> Result<RaftIndex, ProposeError> {
        let attempts = async {
            let mut round = READ_ROUND.0;
            loop {
                let waiting = self.enter(group, 0, |token| Input::ReadIndex { group, token })?;
                match waiting.told(round).await {
                    Told::ReadIndex(index) => return Ok(index),
                    // The round may be lost, or the network may need longer.
                    Told::Failed(ProposeError::MayHaveCommitted { .. }) => {
                        round = round.saturating_mul(2).min(READ_ROUND.1);
                        self.shared.executor.sleep(PAUSE).await;
                    }
                    // The leader may be new: try again.
                    Told::Failed(
                        ProposeError::NotReady { .. }
                        | ProposeError::Busy { .. }
                        | ProposeError::Superseded { .. }
                        | ProposeError::NoLeader { .. },
                    )
                    | Told::Outcome(_) => self.shared.executor.sleep(PAUSE).await,
                    Told::Failed(
                        error @ (ProposeError::NotLeader { .. }
                        | ProposeError::TooLarge { .. }
                        | ProposeError::Members { .. }
                        | ProposeError::DiskFull { .. }
                        | ProposeError::Stopping),
                    ) => return Err(error),
                }
            }
        };
        let read = self.shared.executor.timeout(within, attempts);
        read.await.unwrap_or(Err(ProposeError::NotReady { group }))
    }

    /// Returns once this node has applied entry `index` of `group`.
    ///
    /// # Errors
    /// - [`ProposeError::NotReady`]: the entry was not applied within `within`, or this node has no
    ///   running replica of the group.
    /// - [`ProposeError::Stopping`]: the node is stopping.
    pub async fn wait_applied(
        &self,
        group: GroupId,
        index: RaftIndex,
        within: Duration,
    ) -> Result<(), ProposeError> {
        let mut applied = self.shared.board.watch_applied(group).ok_or(ProposeError::NotReady { group })?;
        let has_applied = async {
            tokio::select! {
                biased;
                reached = applied.wait_for(|applied| *applied >= index) => reached.is_ok(),
                () = self.halted(group) => false,
            }
        };
        match self.shared.executor.timeout(within, has_applied).await {
            Ok(true) => Ok(()),
            Ok(false) if self.shared.board.is_stopping() => Err(ProposeError::Stopping),
            Ok(false) | Err(_) => Err(ProposeError::NotReady { group }),
        }
    }

    /// Returns once this node's replica of `group` is halted. It then applies nothing more.
    async fn halted(&self, group: GroupId) {
        let mut statuses = self.watch_statuses();
        let halted = |status: &Arc<GroupStatus>| status.group == group && status.halted.is_some();
        // An error means that the node has ended, and all its replicas with it.
        drop(statuses.wait_for(|shown| shown.iter().any(halted)).await);
    }
}
