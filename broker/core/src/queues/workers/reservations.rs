//! On its last attempt, a record must be delivered alone, so that another record cannot make it fail. But a
//! Kafka client has sessions on several nodes, and the Java client merges their answers into one poll. So the
//! nodes must agree that only one of them delivers to this member of the share group.
//!
//! 1. A node with such a record *reserves* the member: it draws a *ticket*, a number above all tickets that
//!    it knows for this member, and tells all nodes. The other nodes then give the member no records.
//! 2. Each node answers whether the member is *clear* there: the member holds no lock, and no lock is being
//!    made for it.
//! 3. The node delivers once the member is clear on all nodes, unless the node knows of a lower ticket. Until
//!    then it asks again.
//! 4. The node renews the reservation while the member holds the record. The reservation ends with the
//!    acknowledgement or with the lock, when another worker has taken the record, or when the queue fails.
//!
//! As long as all nodes answer, two nodes never deliver at once. A node that hears of a ticket before it
//! locks a record obeys the lower ticket. A node that hears of the ticket later answers that the member is
//! not clear. The tickets work as in Lamport's bakery algorithm ("A New Solution of Dijkstra's Concurrent
//! Programming Problem", 1974).
//!
//! Reservations exist only in memory, and lapse after [`LEASE`]. A silent node counts as clear. So a fault
//! stops no worker, but the record may then not be alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{Reservation, TypedRequest, typed};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::queues::{Holder, QueueKey, Queues, RecordState};
use tidelog_wire::ids::{GroupId, LogId, NodeId};
use tokio::sync::watch;

use crate::error::BrokerError;
use crate::queues::{WorkQueues, WorkQueuesState};

/// How long a reservation of another node holds. The timers of queues renew it well before.
const LEASE: Duration = Duration::from_secs(2);
/// The longest wait for the other nodes.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// A queue that has failed under a reservation gets no new one for this time, so the member gets records of the others.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);

/// What this node knows about one member of a share group.
#[derive(Debug)]
pub(in crate::queues) struct Member {
    group: String,
    id: String,
    state: Mutex<State>,
    /// Wakes its fetches when a reservation of another node begins or ends.
    pub(in crate::queues) changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The queues in which its sessions may hold locks.
    asked: BTreeMap<Holder, BTreeMap<QueueKey, GroupId>>,
    /// The number of [`Turn`]s.
    turns: usize,
    highest_ticket: u64,
    own: OwnReservation,
    others: BTreeMap<NodeId, Lease>,
    /// When the [`FAILURE_PAUSE`] of a log ends.
    paused: BTreeMap<LogId, Duration>,
}

/// The reservation of this node, with its ticket.
#[derive(Clone, Copy, Debug, Default)]
enum OwnReservation {
    #[default]
    None,
    Waiting(u64),
    Used(u64),
}

/// The reservation of another node.
#[derive(Clone, Copy, Debug)]
struct Lease {
    ticket: u64,
    /// `None` if the member was busy here. The time then begins with its next fetch, however long its jobs take.
    until: Option<Duration>,
}

/// While this exists, the node may lock records for the member.
#[derive(Debug)]
pub(in crate::queues) struct Turn<'a>(&'a Member);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.state.lock().turns -= 1;
    }
}

impl State {
    /// The lowest ticket of another node.
    fn first_other(&mut self, now: Duration) -> Option<(u64, NodeId)> {
        self.others.retain(|_, lease| now < *lease.until.get_or_insert(now + LEASE));
        self.others.iter().map(|(node, lease)| (lease.ticket, *node)).min()
    }

    /// Whether the member holds no lock here, and gets none. It cannot end the locks of a log that this node no longer leads.
    fn is_clear(&self, handle: &NodeHandle) -> bool {
        let has_locks = |holder: Holder, key: &QueueKey, queues: &Queues| {
            let mut records = queues.all().get(key).into_iter().flat_map(|queue| queue.records().values());
            records.any(|record| record.state == RecordState::Locked(holder))
        };
        let holds = |(holder, asked): (&Holder, &BTreeMap<QueueKey, GroupId>)| {
            let asked =
                asked.iter().map(|(key, group)| (key, handle.readers().after_splits(*group, key.log)));
            let mut led = asked.filter(|(_, group)| handle.leader(*group) == Some(handle.identity().node));
            led.any(|(key, group)| {
                let stored = handle.readers().queues(group);
                stored.is_some_and(|stored| stored.read(|queues| has_locks(*holder, key, queues)))
            })
        };
        self.turns == 0 && !self.asked.iter().any(holds)
    }
}

impl Member {
    pub(in crate::queues) fn new(group: &str, id: &str) -> Self {
        Self {
            group: group.to_owned(),
            id: id.to_owned(),
            state: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Notes that a session may get locks in a queue.
    pub(in crate::queues) fn note(&self, holder: Holder, key: QueueKey, group: GroupId) {
        self.state.lock().asked.entry(holder).or_default().insert(key, group);
    }

    /// Forgets a session. Returns the queues in which it may hold locks.
    pub(in crate::queues) fn forget(&self, holder: Holder) -> BTreeMap<QueueKey, GroupId> {
        self.state.lock().asked.remove(&holder).unwrap_or_default()
    }

    /// Whether another node has reserved the member. Only for one without a session here.
    pub(in crate::queues) fn is_reserved(&self, now: Duration) -> bool {
        self.state.lock().first_other(now).is_some()
    }

    /// A turn for records that need not be alone. `None` while another node has reserved the member.
    pub(in crate::queues) fn share(&self, queues: WorkQueues<'_>) -> Option<Turn<'_>> {
        let own = std::mem::take(&mut self.state.lock().own);
        if let OwnReservation::Waiting(ticket) | OwnReservation::Used(ticket) = own {
            self.announce(queues, ticket, true);
        }

        let mut state = self.state.lock();
        state.first_other(queues.context.effects().now()).is_none().then(|| {
            state.turns += 1;
            Turn(self)
        })
    }

    /// Reserves the member. Returns a turn if it is clear on all other nodes, and `is_clear_here`.
    pub(in crate::queues) async fn reserve(
        &self,
        queues: WorkQueues<'_>,
        is_clear_here: bool,
    ) -> Option<Turn<'_>> {
        let here = queues.context.node();
        let ticket = self.draw_ticket();
        let is_clear_elsewhere = tell(queues.shared, self.request(here, ticket, false)).await;
        let mut state = self.state.lock();
        let is_first =
            state.first_other(queues.context.effects().now()).is_none_or(|other| (ticket, here) < other);
        (is_clear_here && is_clear_elsewhere && is_first).then(|| {
            state.turns += 1;
            state.own = OwnReservation::Used(ticket);
            Turn(self)
        })
    }

    /// Ends the reservation under which the member has got a record.
    pub(in crate::queues) fn has_acknowledged(&self, queues: WorkQueues<'_>) {
        let mut state = self.state.lock();
        if let OwnReservation::Used(ticket) = state.own {
            state.own = OwnReservation::None;
            drop(state);
            self.announce(queues, ticket, true);
        }
    }

    /// Renews the reservation under which the member has got a record, or ends it if its lock is gone.
    pub(in crate::queues) fn renew(&self, queues: WorkQueues<'_>, handle: &NodeHandle) {
        let mut state = self.state.lock();
        let OwnReservation::Used(ticket) = state.own else { return };
        let is_over = state.is_clear(handle);
        if is_over {
            state.own = OwnReservation::None;
        }
        drop(state);
        self.announce(queues, ticket, is_over);
    }

    /// Notes that a log has failed under a reservation.
    pub(in crate::queues) fn pause(&self, log: LogId, now: Duration) {
        let mut state = self.state.lock();
        state.paused.retain(|_, until| now < *until);
        state.paused.insert(log, now + FAILURE_PAUSE);
    }

    pub(in crate::queues) fn is_paused(&self, log: LogId, now: Duration) -> bool {
        self.state.lock().paused.get(&log).is_some_and(|until| now < *until)
    }

    /// A ticket serves for one delivery, so the nodes take turns.
    fn draw_ticket(&self) -> u64 {
        let mut state = self.state.lock();
        if let OwnReservation::Waiting(ticket) = state.own {
            return ticket;
        }
        state.highest_ticket = state.highest_ticket.saturating_add(1);
        state.own = OwnReservation::Waiting(state.highest_ticket);
        state.highest_ticket
    }

    /// Tells the other nodes, and waits for no answer.
    fn announce(&self, queues: WorkQueues<'_>, ticket: u64, is_over: bool) {
        let shared = Arc::clone(queues.shared);
        let request = self.request(queues.context.node(), ticket, is_over);
        queues.context.effects().executor.spawn(Box::pin(async move { _ = tell(&shared, request).await }));
    }

    fn request(&self, node: NodeId, ticket: u64, is_over: bool) -> TypedRequest<bool> {
        let group = self.group.clone();
        let member = self.id.clone();
        typed::reserve_member(Reservation { group, member, node, ticket, is_over })
    }
}

/// Sends a reservation to all nodes. Returns whether it was sent, and none has answered that the member is busy.
async fn tell(shared: &WorkQueuesState, request: TypedRequest<bool>) -> bool {
    let effects = shared.own.effects();
    let Some(_turn) = effects.by(effects.after(ANSWER_MAX), shared.table.reservations.acquire()).await else {
        return false;
    };
    let deadline = effects.after(ANSWER_MAX);
    let ask = |node| {
        let asked = request.clone().call(move |request, _| shared.cluster.send(node, request));
        effects.by(deadline, asked)
    };
    let answers = join_all(shared.own.connected().into_iter().map(ask)).await;
    answers.into_iter().flatten().flatten().all(|is_clear| is_clear)
}

impl WorkQueues<'_> {
    /// Answers `QueueRequest::Reserve`. Returns whether the member is clear on this node.
    pub(in crate::queues) fn note_reservation(self, reservation: &Reservation) -> Result<bool, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let &Reservation { ref group, member: ref id, node, ticket, is_over } = reservation;
        if node == self.context.node() {
            return Ok(true);
        }

        let handle = self.context.attached()?;
        let member = self.shared.table.member(group, id);
        let mut state = member.state.lock();
        let is_known = state.others.get(&node).is_some_and(|lease| lease.ticket == ticket);
        let is_clear = state.is_clear(handle);

        if !is_over {
            let until = is_clear.then(|| self.context.effects().now() + LEASE);
            state.others.insert(node, Lease { ticket, until });
            state.highest_ticket = state.highest_ticket.max(ticket);
        } else if is_known {
            state.others.remove(&node);
        }

        drop(state);
        if is_over || !is_known {
            member.changed.send_replace(());
        }
        Ok(is_clear)
    }
}
