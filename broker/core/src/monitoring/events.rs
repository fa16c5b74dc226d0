//! Operators need to see what has happened in the cluster, and to confirm that they know of a loss. This
//! module reads the list of events, and acknowledges losses. The health check of the cluster reports lost
//! records until an operator acknowledges the loss.
//!
//! Not here: the list, and how it is replicated (`tidelog_state::cluster::events`); noting events, and refused
//! requests (`crate::context`).

use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{EVENTS_PER_ANSWER_MAX, EventPage, EventsRequest};
use tidelog_node::runtime::Confirmation;
use tidelog_state::command::MetaCommand;

use super::Monitoring;
use crate::error::{BrokerError, not_ready};

impl Monitoring<'_> {
    /// Returns a part of the list of events, as this node knows it. Works without a majority. If there is no such
    /// event yet, it waits as long as the request asks for, but no longer than a fetch may wait.
    pub async fn events(self, request: EventsRequest) -> Result<EventPage, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let handle = self.context.open()?;
        let EventsRequest { after, count, wait_ms } = request;
        // A reader that does not wait expects the change that it has just made through another node.
        if wait_ms == 0 && handle.confirmation() == Confirmation::Recent {
            self.context.catch_up_catalogue().await;
        }

        let wait = Duration::from_millis(wait_ms.into()).min(self.context.limits().fetch_wait);
        let mut last = handle.watch_events();
        let arrived = async {
            tokio::select! {
                biased;
                _ = last.wait_for(|last| *last > after.unwrap_or(0)) => {}
                () = self.context.stopped() => {}
            }
        };

        self.context.effects().by(self.context.effects().after(wait), arrived).await;
        // The permission may have ended meanwhile.
        self.context.check_cluster(Operation::Describe)?;
        let current = handle.confirmation() == Confirmation::Recent;
        let count = usize::try_from(count.min(EVENTS_PER_ANSWER_MAX)).unwrap_or(0);
        let (events, dropped) = handle.catalogue().events(after, count);
        Ok(EventPage { events, dropped, current })
    }

    /// Acknowledges a loss, from any node, so that the health verdict no longer shows it. Returns once this node knows
    /// that. A second call changes nothing.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] if there is no such loss; otherwise as every change of the catalogue.
    pub async fn acknowledge_loss(self, number: u64) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let deadline = self.context.deadline();
        let is_current = self.context.catch_up_catalogue().await;
        let catalogue = self.context.open()?.catalogue();
        match catalogue.losses().find(|loss| loss.number == number) {
            Some(loss) if loss.acknowledged => return Ok(()),
            Some(_) => {}
            None if !is_current => {
                return Err(not_ready!("the list of losses"));
            }
            None => {
                let reason =
                    format!("there is no loss {number}: `tidelog health` shows the number of each loss");
                return Err(BrokerError::InvalidRequest { reason });
            }
        }

        self.context.change_catalogue(MetaCommand::AcknowledgeLoss { number }).await?;
        self.context
            .until(deadline, |catalogue| {
                catalogue.losses().all(|loss| loss.number != number || loss.acknowledged)
            })
            .await
    }
}
