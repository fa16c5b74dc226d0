//! Most clients of a real broker are idle, and still cost it memory and time. So a round can run beside idle connections.
//!
//! A broker that closes them would look better than one that keeps them. So each connection must answer after the round.

use tidelog_kafka_client::Connection;

use super::fault::Fault;
use super::topic::{CLIENT_ID, Leader, Topic, by_broker, metadata};

/// Connections that send nothing between their login and [`Self::check_alive`].
pub(super) struct IdleConnections(Vec<Connection>);

impl IdleConnections {
    /// Spreads `count` connections evenly over the brokers among `leaders`.
    pub(super) async fn open(topic: &Topic<'_>, leaders: &[Leader], count: u16) -> Result<Self, Fault> {
        let brokers = by_broker(leaders);
        let mut connections = Vec::new();
        for (address, _) in brokers.iter().cycle().take(count.into()) {
            connections.push(Connection::open(address, CLIENT_ID, &topic.cluster.security).await?);
        }
        Ok(Self(connections))
    }

    pub(super) async fn check_alive(self) -> Result<(), Fault> {
        for mut connection in self.0 {
            metadata(&mut connection, None).await?;
        }
        Ok(())
    }
}
