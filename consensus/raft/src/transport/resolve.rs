//! Resolves the addresses of a peer for each attempt to connect.
//!
//! A machine may return with another IP address under its old host name, so a result is valid for one attempt
//! only. A lookup can go wrong in three ways, and none may delay anything else:
//! - The lookup hangs. Each name has at most one running lookup, and the next attempt waits for the same
//!   lookup.
//! - The lookup fails. Then the last known addresses are used, so that a DNS outage does not separate nodes
//!   that have not moved.
//! - The result is outdated. The certificate proves the node's identity, and the next attempt resolves the
//!   name again.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use tidelog_wire::address::{Address, HostName};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Limit of addresses per name.
const ADDRESSES_MAX: usize = 8;

/// The future addresses of a name.
pub type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Resolves host names.
pub trait Resolver: fmt::Debug + Send + Sync + 'static {
    /// Starts to resolve `name`. The returned addresses have `port`. Must not block.
    fn lookup(&self, name: &HostName, port: u16) -> Lookup;
}

/// The operating system's resolver, on threads that may block.
#[derive(Clone, Copy, Debug)]
pub struct SystemResolver;

impl Resolver for SystemResolver {
    fn lookup(&self, name: &HostName, port: u16) -> Lookup {
        let name = name.as_str().to_owned();
        Box::pin(async move { Ok(tokio::net::lookup_host((name, port)).await?.collect()) })
    }
}

/// One address of a peer, and the state of its lookup.
pub(super) struct DialTarget {
    address: Address,
    name: Mutex<Name>,
}

#[derive(Default)]
struct Name {
    under_way: Option<Lookup>,
    /// Result of the last successful lookup.
    last: Vec<SocketAddr>,
}

impl DialTarget {
    pub(super) fn new(address: Address) -> Self {
        Self { address, name: Mutex::default() }
    }

    pub(super) const fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the addresses to dial. Waits for the resolver for at most `limit`.
    ///
    /// # Errors
    /// The name has no address, and never had one.
    pub(super) async fn find(&self, resolver: &dyn Resolver, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        let (name, port) = match &self.address {
            Address::Ip(address) => return Ok(vec![*address]),
            Address::Name(name, port) => (name, *port),
        };
        let mut known = self.name.lock().await;

        // If the caller stops waiting, the lookup stays here for the next attempt.
        let under_way = known.under_way.get_or_insert_with(|| resolver.lookup(name, port));
        let outcome = match timeout(limit, under_way).await {
            Ok(outcome) => {
                known.under_way = None;
                outcome
            }
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the resolver has not answered yet")),
        };

        match outcome {
            Ok(mut found) if !found.is_empty() => {
                found.truncate(ADDRESSES_MAX);
                known.last.clone_from(&found);
                Ok(found)
            }
            Ok(_) if known.last.is_empty() => {
                Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
            }
            Err(error) if known.last.is_empty() => Err(error),
            Ok(_) | Err(_) => Ok(known.last.clone()),
        }
    }
}
