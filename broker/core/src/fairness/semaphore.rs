//! With a plain semaphore, a principal with thousands of waiting requests would delay all other principals.
//! This semaphore limits how many requests of one principal are in its queue, so the principals take turns.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidelog_messages::access::Principal;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A number of turns for work on threads. A principal has at most that many requests that run or are in the
/// queue. Its further requests wait outside the queue. So a request waits for one turn of each other principal.
#[derive(Debug)]
pub(crate) struct FairSemaphore {
    /// Requests of one principal that run or are in the queue.
    own_max: usize,
    queue: Arc<Semaphore>,
    gates: Mutex<BTreeMap<Option<Principal>, Weak<Semaphore>>>,
}

/// A turn. The next one begins when this value is dropped.
#[derive(Debug)]
pub(crate) struct FairPermit {
    _permits: [OwnedSemaphorePermit; 2],
}

impl FairSemaphore {
    pub(crate) fn new(count: usize) -> Self {
        Self::with_share(count, count)
    }

    /// Turns of which one principal gets at most `own_max`.
    pub(crate) fn with_share(count: usize, own_max: usize) -> Self {
        Self { own_max, queue: Arc::new(Semaphore::new(count)), gates: Mutex::default() }
    }

    /// Waits for a turn of `client`. The semaphores are never closed, so the result is never `None`.
    pub(crate) async fn take(&self, client: &Option<Principal>) -> Option<FairPermit> {
        let own = self.gate(client).acquire_owned().await.ok()?;
        Some(FairPermit { _permits: [Arc::clone(&self.queue).acquire_owned().await.ok()?, own] })
    }

    /// Whether `client` has a turn or waits for one. It allocates nothing, and looks only at recent users of the semaphore.
    pub(crate) fn is_used_by(&self, client: Option<&Principal>) -> bool {
        self.gates.lock().iter().any(|(owner, gate)| gate.strong_count() > 0 && owner.as_ref() == client)
    }

    fn gate(&self, client: &Option<Principal>) -> Arc<Semaphore> {
        let mut gates = self.gates.lock();
        gates.get(client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let gate = Arc::new(Semaphore::new(self.own_max));
            gates.retain(|_, gate| gate.strong_count() > 0);
            gates.insert(client.clone(), Arc::downgrade(&gate));
            gate
        })
    }

    /// Takes as many turns as one principal can have.
    #[cfg(test)]
    pub(crate) async fn block(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.queue).acquire_many_owned(self.own_max.try_into().unwrap()).await.unwrap()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Story: one user had compressed batches waiting on a hundred connections. The batch of another one came after all of them.
    #[tokio::test]
    async fn a_principal_waits_for_one_turn_of_another_one_however_many_that_has_waiting() {
        let user = |name: &str| Principal::User(name.to_owned());
        let turns = FairSemaphore::new(1);
        let eve = Some(user("eve"));
        let bob = Some(user("bob"));
        let running = turns.take(&eve).await;
        let mut waiting: Vec<_> =
            [&eve, &eve, &bob].into_iter().map(|client| Box::pin(turns.take(client))).collect();
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));

        drop(running);
        let got: Vec<_> = waiting.iter_mut().map(|turn| turn.now_or_never().flatten()).collect();
        assert_eq!(got.iter().map(Option::is_some).collect::<Vec<_>>(), [false, false, true]);
    }
}
