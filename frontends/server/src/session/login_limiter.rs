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
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// One address gets this part of the places.
const SHARE: usize = 8;
/// The owner of one IPv6 address usually has a whole network. So many bits name the network.
const NETWORK_BITS: u32 = 64;

/// A network, and the hash of a user's name if the limiter tells users apart.
type Owner = (IpAddr, u64);

/// Places of which one address gets only a part.
#[derive(Debug)]
pub struct LoginLimiter {
    places: usize,
    /// The places of one owner.
    own_max: usize,
    taken: Mutex<PermitCounts>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct PermitCounts {
    all: usize,
    by_owner: BTreeMap<Owner, usize>,
}

/// A place. It is free again when this value is dropped.
#[derive(Debug)]
pub struct LoginPermit {
    limiter: Arc<LoginLimiter>,
    owner: Owner,
}

impl LoginLimiter {
    /// One address gets an eighth of the `places`.
    #[must_use]
    pub fn new(places: usize) -> Arc<Self> {
        Self::with(places, places.div_ceil(SHARE))
    }

    /// Places for clients that wait for a place of another limiter. One address gets half of them.
    #[must_use]
    pub fn queue(places: usize) -> Arc<Self> {
        Self::with(places, places.div_ceil(2))
    }

    pub(super) fn with(places: usize, own_max: usize) -> Arc<Self> {
        Arc::new(Self { places, own_max, taken: Mutex::default(), freed: Notify::new() })
    }

    /// Waits for a place for a client.
    pub async fn wait(self: &Arc<Self>, from: IpAddr) -> LoginPermit {
        self.wait_as(from, 0).await
    }

    /// The same, where each `user` of an address has its own places.
    pub(super) async fn wait_as(self: &Arc<Self>, from: IpAddr, user: u64) -> LoginPermit {
        loop {
            // Created first, so that it misses no free place.
            let freed = self.freed.notified();
            match self.take((network_of(from), user)) {
                Some(place) => return place,
                None => freed.await,
            }
        }
    }

    /// Takes a place for a client. `None` if there is none for it.
    pub fn enter(self: &Arc<Self>, from: IpAddr) -> Option<LoginPermit> {
        self.take((network_of(from), 0))
    }

    fn take(self: &Arc<Self>, owner: Owner) -> Option<LoginPermit> {
        let mut taken = self.taken.lock();
        let own = taken.by_owner.get(&owner).copied().unwrap_or(0);
        if own >= self.own_max || taken.all >= self.places {
            return None;
        }
        taken.all += 1;
        taken.by_owner.insert(owner, own + 1);
        Some(LoginPermit { limiter: Arc::clone(self), owner })
    }
}

impl Drop for LoginPermit {
    fn drop(&mut self) {
        let mut taken = self.limiter.taken.lock();
        taken.all -= 1;
        match taken.by_owner.remove(&self.owner) {
            None | Some(0 | 1) => {}
            Some(more) => {
                taken.by_owner.insert(self.owner, more - 1);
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
        assert!(limiter.taken.lock().by_owner.is_empty());
    }
}
