//! A client may follow thousands of logs, of which only a few get records. Reading all logs for each fetch
//! would be wasteful. A *watch* tells the client which logs to read, so the cost follows the number of
//! records and not of logs.
//!
//! 1. The client reads a log. At the end of the log, it hands the log to the watch, and stops reading it.
//! 2. The watch hands the log back when the log has new records.
//! 3. The watch hands all logs back if a read could have another result for any other reason: a channel was
//!    deleted, a raft group was split, or permissions or leaders have changed. It also does so every few
//!    seconds, which covers the remaining reasons, such as a new log start.
//!
//! The watch reads no record. So each read still checks the permission and the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_engine::log::Subscription;
use tidelog_messages::protocol::Isolation;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, Term};
use tokio::sync::Notify;

use super::Records;
use super::committed::visible_to;
use crate::context::Context;
use crate::effects::Deadline;

/// Longest time for which a log is not read.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// Time for which a read may keep new records of idle logs waiting.
const READ_TIMEOUT: Duration = Duration::from_millis(100);

/// Logs without new records. The client names each with a key `K`.
pub struct LogWatch<K> {
    context: Arc<Context>,
    idle: BTreeMap<K, Subscription>,
    ready: Arc<ReadyLogs<K>>,
    /// What the reads of the idle logs have seen.
    catalogue: Option<Arc<Catalogue>>,
    leaders: Vec<(GroupId, Term, Option<NodeId>)>,
    idle_until: Deadline,
    wait_until: Deadline,
}

/// The logs that have new records.
struct ReadyLogs<K> {
    keys: Mutex<BTreeSet<K>>,
    added: Notify,
}

impl<K> std::fmt::Debug for LogWatch<K> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("LogWatch").field("idle", &self.idle.len()).finish_non_exhaustive()
    }
}

impl Records<'_> {
    /// A watch without logs.
    #[must_use]
    pub fn watch<K>(self) -> LogWatch<K> {
        let ready = Arc::new(ReadyLogs { keys: Mutex::default(), added: Notify::new() });
        let now = self.context.effects().after(Duration::ZERO);
        let idle = BTreeMap::new();
        let leaders = Vec::new();
        let context = Arc::clone(self.context);
        LogWatch { context, idle, ready, catalogue: None, leaders, idle_until: now, wait_until: now }
    }
}

impl<K: Clone + Ord + Send + Sync + 'static> LogWatch<K> {
    /// Takes a log that the client has read up to `end`. With [`Isolation::Committed`], it is due when its last stable
    /// offset has passed that. Returns `false` if this node has no replica of it any more.
    pub fn add(&mut self, key: K, log: LogId, end: Offset, isolation: Isolation) -> bool {
        let Some(reader) = self.context.attached().ok().and_then(|handle| handle.reader(log)) else {
            return false;
        };
        let ready = Arc::clone(&self.ready);
        let woken = key.clone();
        let wake = move || {
            ready.keys.lock().insert(woken);
            ready.added.notify_one();
        };
        self.idle.insert(key, reader.seeing(visible_to(isolation)).on_advance(end, Box::new(wake)));
        true
    }

    /// Stops watching a log.
    pub fn remove(&mut self, key: &K) {
        self.idle.remove(key);
    }

    /// Hands back the logs that must be read again. Call it before each round of reads.
    pub fn take_due(&mut self) -> Vec<K> {
        let ready = std::mem::take(&mut *self.ready.keys.lock());
        if self.has_changed() {
            return std::mem::take(&mut self.idle).into_keys().collect();
        }
        ready.into_iter().filter(|key| self.idle.remove(key).is_some()).collect()
    }

    /// Makes all logs due.
    pub fn expire(&mut self) {
        self.catalogue = None;
    }

    /// Whether the reads of the idle logs have seen the same deletions, splits and permissions.
    fn knows(&self, now: &Catalogue) -> bool {
        let is_same =
            |known: &Arc<Catalogue>| now.has_kept_logs_since(known) && Arc::ptr_eq(known.acls(), now.acls());
        self.catalogue.as_ref().is_some_and(is_same)
    }

    fn has_changed(&mut self) -> bool {
        let Ok(handle) = self.context.open() else { return true };
        let catalogue = handle.catalogue();
        let statuses = handle.group_status();
        let effects = self.context.effects();
        let leaders = || statuses.iter().map(|status| (status.group, status.term, status.leader));

        if self.knows(&catalogue)
            && leaders().eq(self.leaders.iter().copied())
            && !effects.has_passed(self.idle_until)
        {
            return false;
        }

        self.catalogue = Some(catalogue);
        self.leaders = leaders().collect();
        self.idle_until = effects.after(IDLE_MAX);
        true
    }

    /// Begins the wait of a fetch. The limit of this node applies, too.
    pub fn begin_wait(&mut self, wait: Duration) {
        self.wait_until = self.context.effects().after(wait.min(self.context.limits().fetch_wait));
    }

    /// What is left of that wait.
    #[must_use]
    pub fn wait_left(&self) -> Duration {
        self.wait_until.0.saturating_sub(self.context.effects().now())
    }

    /// Completes once a log has new records, but not within 100 ms. A read of the other logs that takes longer
    /// probably waits for the archive, and should begin again with this log.
    pub async fn overtaken(&self) {
        self.context.effects().sleep(READ_TIMEOUT).await;
        while !self.ready.keys.lock().iter().any(|key| self.idle.contains_key(key)) {
            self.ready.added.notified().await;
        }
    }

    /// Waits until a log may be due. Returns `false` if the wait is over, or if the node stops.
    pub async fn wait(&mut self) -> bool {
        let effects = self.context.effects();
        if effects.has_passed(self.wait_until) {
            return false;
        }

        let Ok(mut catalogue) = self.context.open().map(NodeHandle::watch_catalogue) else { return false };
        let changed = async { catalogue.wait_for(|now| !self.knows(now)).await.is_ok() };
        tokio::select! {
            biased;
            () = self.context.stopped() => false,
            woken = effects.by(self.wait_until, self.ready.added.notified()) => woken.is_some(),
            has_changed = changed => has_changed,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::NewChannel;
    use tidelog_wire::ids::Partition;

    use super::*;
    use crate::test_node::TestNode;

    /// Regression: after the creation of any channel, every fetch session read all of its partitions again.
    #[tokio::test]
    async fn a_new_channel_makes_no_idle_log_due_but_a_deletion_does() {
        let (_node, broker) = TestNode::start_with_broker().await;
        let new = |name: &str| NewChannel {
            name: name.to_owned(),
            partitions: 1,
            replicas: None,
            segment_bytes: None,
        };

        let generation = broker.channels().create_channel(new("orders")).await.unwrap().generation;
        let mut watch = broker.records().watch();
        assert!(watch.take_due().is_empty());
        assert!(watch.add(
            "orders",
            LogId { generation, partition: Partition(0) },
            Offset::ZERO,
            Isolation::Uncommitted
        ));
        watch.idle_until = broker.effects().after(Duration::from_secs(3600));

        broker.channels().create_channel(new("bills")).await.unwrap();
        assert!(watch.take_due().is_empty());

        broker.channels().delete_channel("orders", None).await.unwrap();
        assert_eq!(watch.take_due(), ["orders"]);
    }
}
