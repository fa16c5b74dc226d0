//! Share sessions (KIP-932): the partitions that one member fetches at this node, and the holder of its locks.
//!
//! Epoch 0 opens a session, each request adds 1, and -1 closes it. A request may come over any connection of the same
//! principal, because franz-go uses two. The session ends with the connection that has opened it, and so do its locks. A member
//! that opens its session again keeps them.
//!
//! A fetch has an error for each partition that fails, also if it names none. So a session with too many of them is closed.
//! Its client then names all its partitions again. It would not notice if only the failed ones were dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidelog_broker::{Broker, BrokerError, Budget, Principal, Share, Worker};
use tidelog_messages::kafka::ErrorCode;
use tidelog_wire::ids::ChannelUuid;
use tidelog_wire::lengths::wide;

use super::errors::Refusal;

/// The epochs that open and close a session.
pub(super) const OPEN: i32 = 0;
pub(super) const CLOSE: i32 = -1;
/// Most partitions in all sessions of a node. Each needs about 100 bytes.
const PARTITIONS_MAX: u64 = 1 << 20;

/// The principal, unless it is an administrator, the group and the member.
type Key = (Option<Principal>, String, String);
type Table = Mutex<BTreeMap<Key, Weak<ShareSession>>>;

/// The share sessions of a node. A connection owns the one that it has opened last.
#[derive(Debug)]
pub(super) struct ShareSessions {
    table: Arc<Table>,
    budget: Arc<Budget>,
}

#[derive(Debug)]
pub(super) struct ShareSession {
    pub(super) worker: Worker,
    key: Key,
    table: Arc<Table>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The epoch of the next request. `None` once the session is closed.
    epoch: Option<i32>,
    partitions: BTreeSet<(ChannelUuid, i32)>,
    share: Share,
}

impl ShareSessions {
    pub(super) fn new(broker: &Broker) -> Self {
        let task = "Find the share consumers with very many partitions: see `tidelog group describe`.";
        Self {
            table: Arc::default(),
            budget: broker.budget("partitions in share sessions", PARTITIONS_MAX, task),
        }
    }

    fn find(&self, key: &Key) -> Option<Arc<ShareSession>> {
        self.table.lock().get(key)?.upgrade()
    }

    /// Opens the session of a member, without partitions.
    pub(super) fn open(
        &self,
        broker: &Broker,
        group: &str,
        member: &str,
    ) -> Result<Arc<ShareSession>, BrokerError> {
        let worker = broker.queues().session(group, member)?;
        let principal = broker.limited_client();
        let key = (principal.cloned(), group.to_owned(), member.to_owned());
        let state =
            State { epoch: Some(OPEN + 1), partitions: BTreeSet::new(), share: self.budget.share(principal) };
        if let Some(known) = self.find(&key) {
            *known.state.lock() = state;
            return Ok(known);
        }

        let session = Arc::new(ShareSession {
            worker,
            key: key.clone(),
            table: Arc::clone(&self.table),
            state: Mutex::new(state),
        });
        self.table.lock().insert(key, Arc::downgrade(&session));
        Ok(session)
    }

    /// The session for a request with this `epoch`, which is not [`OPEN`].
    pub(super) fn resume(
        &self,
        broker: &Broker,
        group: &str,
        member: &str,
        epoch: i32,
    ) -> Result<Arc<ShareSession>, Refusal> {
        let unknown = || {
            (
                ErrorCode::SHARE_SESSION_NOT_FOUND,
                "this node has no session of the member: open one".to_owned(),
            )
        };

        let session = self
            .find(&(broker.limited_client().cloned(), group.to_owned(), member.to_owned()))
            .ok_or_else(unknown)?;
        let mut state = session.state.lock();
        let expected = state.epoch.ok_or_else(unknown)?;
        if epoch != expected && epoch != CLOSE {
            let message = format!("session epoch {epoch}, expected {expected}: open the session again");
            return Err((ErrorCode::INVALID_SHARE_SESSION_EPOCH, message));
        }

        state.epoch = (epoch != CLOSE).then(|| epoch.checked_add(1).unwrap_or(OPEN + 1));
        drop(state);
        Ok(session)
    }
}

impl ShareSession {
    /// Adds and removes partitions.
    pub(super) fn update(
        &self,
        added: impl Iterator<Item = (ChannelUuid, i32)>,
        forgotten: impl Iterator<Item = (ChannelUuid, i32)>,
    ) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        state.partitions.extend(added);
        forgotten.for_each(|partition| _ = state.partitions.remove(&partition));

        let count = wide(state.partitions.len());
        if state.share.resize(count).is_err() {
            state.close();
            let message =
                "the client has its share of the partitions in share sessions: stop some of its consumers";
            return Err((ErrorCode::SHARE_SESSION_LIMIT_REACHED, message.to_owned()));
        }
        Ok(())
    }

    /// All its partitions, in order.
    pub(super) fn partitions(&self) -> Vec<(ChannelUuid, i32)> {
        self.state.lock().partitions.iter().copied().collect()
    }

    /// Makes the member open the session again. It keeps its locks.
    pub(super) fn close(&self) {
        self.state.lock().close();
    }
}

impl State {
    fn close(&mut self) {
        self.epoch = None;
        self.partitions = BTreeSet::new();
        _ = self.share.resize(0);
    }
}

impl Drop for ShareSession {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if table.get(&self.key).is_some_and(|known| known.strong_count() == 0) {
            table.remove(&self.key);
        }
    }
}
