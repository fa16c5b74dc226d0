//! People tell clusters apart by a name more easily than by an id. This module shows and changes the name.
//! Every client may see the name, as it may see the id.

use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_state::command::MetaCommand;
use tidelog_wire::cluster_name::ClusterName;

use super::ClusterAdmin;
use crate::error::BrokerError;

/// Time between two proposals of the first name.
const PAUSE: Duration = Duration::from_millis(500);

impl ClusterAdmin<'_> {
    /// The name, as this node knows it. It asks no other node.
    pub fn name(self) -> Result<Option<String>, BrokerError> {
        Ok(self.context.attached()?.catalogue().cluster_name().map(ToString::to_string))
    }

    /// Changes the name, from any node. Returns once that is committed.
    pub async fn rename(self, name: &str) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let name = name.parse().map_err(|reason| BrokerError::InvalidRequest { reason })?;
        self.context.change_catalogue(MetaCommand::NameCluster { name, only_first: false }).await?;
        self.context.catch_up_catalogue().await;
        Ok(())
    }

    /// Proposes `name` until the cluster has any name, or the node stops. That needs a majority, and apply
    /// version 2.
    pub async fn give_first_name(self, name: ClusterName) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        while self.context.open()?.catalogue().cluster_name().is_none() {
            let command = MetaCommand::NameCluster { name: name.clone(), only_first: true };
            if self.context.change_catalogue(command).await.is_ok() {
                break;
            }
            self.context.effects().sleep(PAUSE).await;
        }
        Ok(())
    }
}
