//! Places for clients that have not logged in.
//!
//! Everyone who reaches the port can connect, and then say nothing until the deadline. So such clients
//! have only a part of all places, and those of one address only a part of these. Otherwise a single
//! machine could keep all others from logging in.
//!
//! Many honest clients may start behind one address. So a client without a place can wait for one. It then costs only its
//! socket, and delays no client of another address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

/// One address gets this part of the places.
const SHARE: usize = 8;
/// The owner of one IPv6 address usually has a whole network. So many bits name the network.
const NETWORK_BITS: u32 = 64;

#[derive(Debug)]
pub(crate) struct LoginLimiter {
    places: usize,
    /// The places of one address.
    own_max: usize,
    taken: Mutex<BTreeMap<IpAddr, usize>>,
    freed: Notify,
}

/// A place. It is free again when this value is dropped.
#[derive(Debug)]
pub(crate) struct LoginPermit {
    limiter: Arc<LoginLimiter>,
    network: IpAddr,
}

impl LoginLimiter {
    pub(crate) fn new(places: usize) -> Arc<Self> {
        Self::with(places, places.div_ceil(SHARE))
    }

    /// Places for clients that wait for a place of another limiter. One address gets half of them.
    pub(crate) fn queue(places: usize) -> Arc<Self> {
        Self::with(places, places.div_ceil(2))
    }

    fn with(places: usize, own_max: usize) -> Arc<Self> {
        Arc::new(Self { places, own_max, taken: Mutex::default(), freed: Notify::new() })
    }

    /// Waits for a place for a client.
    pub(crate) async fn wait(self: &Arc<Self>, from: IpAddr) -> LoginPermit {
        loop {
            // Created first, so that it misses no free place.
            let freed = self.freed.notified();
            match self.enter(from) {
                Some(place) => return place,
                None => freed.await,
            }
        }
    }

    /// Takes a place for a client. `None` if there is none for it.
    pub(crate) fn enter(self: &Arc<Self>, from: IpAddr) -> Option<LoginPermit> {
        let network = network_of(from);
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let own = taken.get(&network).copied().unwrap_or(0);
        if own >= self.own_max || taken.values().sum::<usize>() >= self.places {
            return None;
        }
        taken.insert(network, own + 1);
        Some(LoginPermit { limiter: Arc::clone(self), network })
    }
}

impl Drop for LoginPermit {
    fn drop(&mut self) {
        let mut taken = self.limiter.taken.lock().unwrap_or_else(PoisonError::into_inner);
        match taken.remove(&self.network) {
            None | Some(0 | 1) => {}
            Some(more) => {
                taken.insert(self.network, more - 1);
            }
        }
        drop(taken);
        self.limiter.freed.notify_waiters();
    }
}

fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << NETWORK_BITS)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: 512 idle connections from one machine, renewed every few seconds, kept all others from
    /// logging in.
    #[test]
    fn idle_clients_of_one_address_leave_places_for_others() {
        let limiter = LoginLimiter::new(64);
        let flood = |address: &str| -> Vec<LoginPermit> {
            let from = address.parse().unwrap();
            (0..100).map_while(|_| limiter.enter(from)).collect()
        };
        let mut places = vec![flood("10.0.0.1"), flood("2001:db8::1")];
        assert!(places.iter().all(|places| places.len() == 8));
        assert!(flood("::ffff:10.0.0.1").is_empty(), "the same address");
        assert!(flood("2001:db8::2").is_empty(), "the same network");
        assert_eq!(flood("10.0.0.2").len(), 8);
        places.extend((3..=8).map(|last| flood(&format!("10.0.0.{last}"))));
        assert!(flood("10.0.0.9").is_empty(), "all places are taken");
        drop(places);
        assert!(limiter.taken.lock().unwrap().is_empty());
    }
}
