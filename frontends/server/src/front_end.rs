//! The interface between a node and the protocols that it serves.
//!
//! 1. [`FrontEnd::bind`] opens the sockets, before the node opens its logs. So an address in use is reported at once.
//! 2. [`FrontEnd::serve`] gets a [`Host`], and returns the task that serves the clients.
//! 3. The task ends soon after [`Host::finishing`]. If it ends earlier, or panics, the node stops cleanly and the program
//!    gets [`ServerError::FrontEndEnded`].
//!
//! A node may have to rejoin its cluster. It then stops its front-ends, and repeats these steps.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::BoxedFuture;
use tidelog_tls::{Credentials, HostCredentials};
use tokio::sync::watch;

use crate::config::Configuration;
use crate::session::Clients;
use crate::{Addresses, Capacity, Ports, ServerError};

/// Longest time for a front-end to send its last answers. Consensus has stopped by then, so every request has an
/// answer, and a client that does not read it must not delay the stop.
pub const STOP_WITHIN: Duration = Duration::from_secs(2);

/// A protocol that a node serves. Add it with [`Builder::front_end`](crate::Builder::front_end).
pub trait FrontEnd: Send + Sync + 'static {
    /// The name in errors, logs and the health verdict, such as "Kafka".
    const NAME: &'static str;
    /// Whether [`FrontEnd::serve`] is called before the node has recovered its data. Calls fail until then.
    const SERVES_DURING_RECOVERY: bool = false;

    /// What [`FrontEnd::bind`] has opened.
    type Sockets: Send + 'static;

    /// Opens the sockets.
    ///
    /// # Errors
    /// An error ends the start of the node, which has then acknowledged nothing.
    fn bind(&self, ports: &mut Ports) -> Result<Self::Sockets, ServerError>;

    /// Returns the task that serves the clients. It must end within [`STOP_WITHIN`] after [`Host::finishing`], or it is
    /// aborted. For a protocol of requests and answers over TCP, [`Host::serve_tcp`] is such a task.
    ///
    /// # Errors
    /// An error ends the start of the node.
    fn serve(&self, sockets: Self::Sockets, host: Host) -> io::Result<BoxedFuture<()>>;

    /// Most connections at a time.
    #[must_use]
    fn connections_max(capacity: &Capacity) -> usize {
        capacity.other_connections
    }

    /// Most bytes of the answers that clients have not read yet.
    #[must_use]
    fn answer_bytes_max(capacity: &Capacity) -> usize {
        capacity.page_bytes
    }
}

/// A front-end whose sockets are open.
pub(crate) struct BoundFrontEnd {
    pub(crate) name: &'static str,
    pub(crate) serves_during_recovery: bool,
    pub(crate) connections_max: fn(&Capacity) -> usize,
    pub(crate) answer_bytes_max: fn(&Capacity) -> usize,
    pub(crate) serve: Box<dyn FnOnce(Host) -> io::Result<BoxedFuture<()>> + Send>,
}

/// A front-end of any type.
pub(crate) type Binder = Box<dyn Fn(&mut Ports) -> Result<BoundFrontEnd, ServerError> + Send + Sync>;

pub(crate) fn binder<F: FrontEnd>(front_end: F) -> Binder {
    let front_end = Arc::new(front_end);
    Box::new(move |ports| {
        let sockets = catching(F::NAME, || front_end.bind(ports))??;
        let front_end = Arc::clone(&front_end);
        Ok(BoundFrontEnd {
            name: F::NAME,
            serves_during_recovery: F::SERVES_DURING_RECOVERY,
            connections_max: F::connections_max,
            answer_bytes_max: F::answer_bytes_max,
            serve: Box::new(move |host| front_end.serve(sockets, host)),
        })
    })
}

/// Runs code of a front-end, and turns its panic into an error.
pub(crate) fn catching<T>(front_end: &'static str, code: impl FnOnce() -> T) -> Result<T, ServerError> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(code))
        .map_err(|_| ServerError::FrontEndEnded { front_end, how: "it has panicked at its start".to_owned() })
}

/// What a node gives to a front-end.
#[derive(Clone)]
#[non_exhaustive]
pub struct Host {
    /// Checks logins, and opens sessions. It is the only way to records.
    pub clients: Arc<Clients>,
    /// The configuration of the node.
    pub configuration: Arc<Configuration>,
    /// The limits that follow from the configuration and the machine.
    pub capacity: Capacity,
    /// The addresses of all front-ends.
    pub addresses: Addresses,
    /// The node's certificate of the cluster. Like the next two, it follows each renewal.
    pub credentials: Credentials,
    /// The certificate in `kafka.tls_cert`.
    pub kafka_credentials: Option<HostCredentials>,
    /// The certificate in `admin.tls_cert`.
    pub admin_credentials: Option<HostCredentials>,
    /// Logs browsers in at the OIDC provider, if `oidc.client_id` is set.
    pub sign_on: LiveValue<Arc<tidelog_oidc::Console>>,
    /// The URL of the archive. A cluster setting may have replaced the one in `configuration`.
    pub archive_url: LiveValue<String>,
    pub(crate) stop: StopSignals,
}

/// A value that the cluster settings can replace or remove while the node runs. Clones share it.
#[derive(Clone, Debug)]
pub struct LiveValue<T>(watch::Sender<Option<T>>);

impl<T> Default for LiveValue<T> {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl<T: Clone> LiveValue<T> {
    /// Begins with `value`.
    #[must_use]
    pub fn new(value: Option<T>) -> Self {
        Self(watch::Sender::new(value))
    }

    /// The value at this moment.
    #[must_use]
    pub fn get(&self) -> Option<T> {
        self.0.borrow().clone()
    }

    /// Returns the previous value.
    pub(crate) fn replace(&self, value: Option<T>) -> Option<T> {
        self.0.send_replace(value)
    }
}

/// The steps of a stop that concern front-ends.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopSignals {
    /// Each [`StopDelay`] is a receiver.
    pub(crate) announced: watch::Sender<bool>,
    pub(crate) finishing: watch::Sender<bool>,
}

/// While this value exists, a stopping node keeps its leadership and takes appends. `stop_seconds` limits that.
#[derive(Debug)]
pub struct StopDelay(watch::Receiver<bool>);

impl StopDelay {
    /// Completes when the node wants to stop.
    pub async fn announced(&mut self) {
        // Without a sender, the node has stopped.
        drop(self.0.wait_for(|is_announced| *is_announced).await);
    }
}

impl Host {
    /// For a front-end that holds records which it must append before a stop.
    #[must_use]
    pub fn delay_stop(&self) -> StopDelay {
        StopDelay(self.stop.announced.subscribe())
    }

    /// Completes when consensus has stopped. The front-end must then send its last answers, and end.
    pub async fn finishing(&self) {
        // `self` has a sender, so this cannot fail.
        drop(self.stop.finishing.subscribe().wait_for(|is_finishing| *is_finishing).await);
    }
}
