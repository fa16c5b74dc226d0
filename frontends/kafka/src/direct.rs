//! Answers the requests of Kafka clients without a socket, for the simulation. Needs the feature `direct`.
//!
//! A request passes the same decoder, handler and encoder as on a real connection. The handlers take their time from the
//! [`Effects`](tidelog_broker::Effects) of the broker. So they need no tokio runtime, and a simulated run repeats exactly.
//!
//! Not here: all that `connection` does around the handlers, because it needs a socket or tokio's clock. So a direct
//! connection has no quotas, no memory for requests and no share of threads. No stall and no revoked login ends it.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_server::config::{ListenerName, Security};
use tidelog_server::session::{Clients, Login};

use crate::connection::{Client, CloseReason, Reply};
use crate::throttling::Admission;
use crate::{FrontEndState, KafkaSettings, Listener, apis};

/// The bytes of the size before each frame.
const SIZE_BYTES: usize = 4;

/// The Kafka listener of one node. It has no name, and creates no topic for a request of metadata.
#[derive(Clone, Debug)]
pub struct DirectListener {
    shared: Arc<FrontEndState>,
    listener: Arc<Listener>,
}

/// The connection of one client, with its fetch session. It ends when it is dropped.
#[derive(Debug)]
pub struct DirectConnection(Arc<Client>);

/// Why the node has closed a connection.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ConnectionClosed(#[from] CloseReason);

impl DirectListener {
    /// Creates the state that all connections of `clients` share.
    #[must_use]
    pub fn new(clients: Arc<Clients>) -> Self {
        let settings =
            KafkaSettings { auto_create: false, default_partitions: 1, replicas_min: 1, queued_logins: 1 };
        let listener = Listener {
            name: ListenerName::default(),
            security: Security::Plaintext,
            tls: None,
            is_local: false,
        };
        Self { shared: Arc::new(FrontEndState::new(clients, settings)), listener: Arc::new(listener) }
    }

    /// Connects a client at the address `from`. Nothing checks its `login`.
    ///
    /// # Errors
    /// The principal has its share of the connections.
    pub fn connect(&self, login: Login, from: SocketAddr) -> Result<DirectConnection, ConnectionClosed> {
        let client = Client::open(Arc::clone(&self.shared), Arc::clone(&self.listener), login, from)?;
        Ok(DirectConnection(Arc::new(client)))
    }
}

impl DirectConnection {
    /// Returns the response to a request, or `None` if the request has `acks=0`. Both frames are without their size.
    /// Await each result before the next call.
    ///
    /// # Errors
    /// The node would close a socket, so drop the connection. The request may have had its effect.
    pub async fn answer(&self, request: Bytes) -> Result<Option<Bytes>, ConnectionClosed> {
        self.check_confirmed()?;
        let (_, reply) = Box::pin(apis::begin(&self.0, request, Admission::Free)).await?;
        let reply = reply.await;
        self.check_confirmed()?;
        match reply {
            Reply::Send(parts, _budget) => Ok(Some(Bytes::from(parts.concat()).slice(SIZE_BYTES..))),
            Reply::Nothing => Ok(None),
            Reply::Close(broken) | Reply::CloseSending(broken) => Err(broken.into()),
        }
    }

    /// A node that is cut off answers no Kafka client.
    fn check_confirmed(&self) -> Result<(), CloseReason> {
        if self.0.broker().is_cut_off() { Err(CloseReason::CutOff) } else { Ok(()) }
    }
}
