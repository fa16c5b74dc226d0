//! Fetch sessions (KIP-227): the node remembers the partitions of a consumer. Requests and responses then name only
//! those that have changed, and the node reads only those with new records ([`LogWatch`]).
//!
//! A session belongs to its connection, which has at most one. So no other client can use or displace it, and it needs
//! no timer. A client that has lost its session names all partitions again, and loses nothing else.
//!
//! Some clients, such as librdkafka, ask for no session. Their connection gets an **implicit** one, which they cannot
//! see: the node compares each request with the one before, and answers for an idle partition with the ends that it has
//! read last.
//!
//! | limit | beyond it |
//! |---|---|
//! | the partitions in all sessions that the memory of the node allows, about 500 bytes each, or a principal's share of them | a fetch gets no session, or its session ends |
//! | [`FAILED_MAX`] partitions with errors in one response | the session ends. So a client without permissions holds little |

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tidelog_broker::{Broker, Budget, Isolation, LogWatch, Share};
use tidelog_messages::kafka::{ErrorCode, FetchPartition, FetchRequest, PartitionData};
use tidelog_wire::ids::{ChannelUuid, LogId, Offset};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;

use super::partitions::{isolation, offset};

pub(super) const FAILED_MAX: usize = 1_000;
/// A request with fewer partitions gets no implicit session: reading all of them costs little.
const IMPLICIT_PARTITIONS_MIN: u64 = 64;

/// The name and the id of a topic. A request has one of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Topic {
    pub(super) name: Arc<str>,
    pub(super) id: ChannelUuid,
}

/// A partition as requests name it: by the name of its topic, or by its id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) topic: Topic,
    pub(super) partition: i32,
}

impl Key {
    fn new(topic: &Topic, partition: i32) -> Self {
        Self { topic: topic.clone(), partition }
    }
}

/// The partitions that a request names.
pub(super) fn named(request: &FetchRequest) -> Vec<(Key, FetchPartition)> {
    let mut all = Vec::new();
    for asked in &request.topics {
        let topic = Topic { name: asked.topic.as_str().into(), id: asked.topic_id };
        all.extend(asked.partitions.iter().map(|asked| (Key::new(&topic, asked.partition), asked.clone())));
    }
    all
}

/// What all sessions of a node share.
#[derive(Debug)]
pub(super) struct Sessions {
    places: Arc<Budget>,
    places_max: u64,
    opened: AtomicU32,
}

#[derive(Debug)]
pub(super) struct Session {
    kind: Kind,
    version: i16,
    /// A request with another one begins a new session, because idle partitions may have records for it.
    isolation: Isolation,
    partitions: BTreeMap<Topic, BTreeMap<i32, CachedPartition>>,
    /// The partitions to read. `watch` has the others.
    active: BTreeSet<Key>,
    pub(super) watch: LogWatch<Key>,
    /// One for each partition.
    places: Share,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The client has asked for the session. `epoch` is that of its next request.
    Incremental { id: i32, epoch: i32 },
    /// Each request and each response names all partitions. `requests` counts them.
    Implicit { requests: u64 },
}

#[derive(Debug, Default)]
struct CachedPartition {
    asked: FetchPartition,
    /// The ends at the last read, unless it has failed.
    ends: Option<Ends>,
    /// In an implicit session: the number of the last request that has named the partition.
    named_by: u64,
}

/// What each answer tells about its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    pub(super) log_start_offset: i64,
    pub(super) last_stable_offset: i64,
    pub(super) high_watermark: i64,
}

impl Ends {
    pub(super) fn of(log_start: Offset, last_stable: Offset, high_watermark: Offset) -> Self {
        let [log_start_offset, last_stable_offset, high_watermark] =
            [log_start, last_stable, high_watermark].map(|end| offset(end.get()));
        Self { log_start_offset, last_stable_offset, high_watermark }
    }
}

impl Sessions {
    pub(super) fn new(broker: &Broker) -> Self {
        let task = "Find the consumers of this principal that follow many partitions. Its further consumers get no session \
                    meanwhile, so their fetches cost more.";
        let places_max = wide(broker.limits().memory.session_partitions());
        let places = broker.budget("partitions in fetch sessions", places_max, task);
        Self { places, places_max, opened: AtomicU32::new(0) }
    }

    /// Opens a session with the partitions of a request, unless that exceeds a limit.
    pub(super) fn open(&self, broker: &Arc<Broker>, version: i16, request: &FetchRequest) -> Option<Session> {
        let number = self.opened.fetch_add(1, Ordering::Relaxed) % i32::MAX.unsigned_abs();
        let kind = Kind::Incremental { id: i32::try_from(number + 1).ok()?, epoch: 1 };
        let mut session = self.empty(broker, kind, version, request);
        session.update(request).then_some(session)
    }

    /// The implicit session for a request that names all of its partitions. Continues `last`, if that is one.
    /// Returns `None` if the request has too few partitions, names one twice, or exceeds a limit.
    pub(super) fn implicit(
        &self,
        broker: &Arc<Broker>,
        last: Option<Session>,
        version: i16,
        request: &FetchRequest,
    ) -> Option<Session> {
        let last = last.filter(|last| last.is_implicit() && last.fits(version, request));
        let held = last.as_ref().map_or(0, |last| last.places.amount());
        let named: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        // Half of the places stay for the clients that ask for a session.
        let free = (self.places_max / 2).saturating_sub(self.places.used());
        if !(IMPLICIT_PARTITIONS_MIN..=held + free).contains(&wide(named)) {
            return None;
        }

        let mut session =
            last.unwrap_or_else(|| self.empty(broker, Kind::Implicit { requests: 0 }, version, request));
        session.replace(request, named).then_some(session)
    }

    fn empty(&self, broker: &Arc<Broker>, kind: Kind, version: i16, request: &FetchRequest) -> Session {
        Session {
            kind,
            version,
            isolation: isolation(request.isolation_level),
            partitions: BTreeMap::new(),
            active: BTreeSet::new(),
            watch: broker.records().watch(),
            places: self.places.share(broker.limited_client()),
        }
    }
}

impl Session {
    /// The id that the client knows. 0 says that it has no session.
    pub(super) const fn id(&self) -> i32 {
        match self.kind {
            Kind::Incremental { id, .. } => id,
            Kind::Implicit { .. } => 0,
        }
    }

    pub(super) const fn is_implicit(&self) -> bool {
        matches!(self.kind, Kind::Implicit { .. })
    }

    fn fits(&self, version: i16, request: &FetchRequest) -> bool {
        (self.version, self.isolation) == (version, isolation(request.isolation_level))
    }

    /// Continues the session with its next request. After an error, the client begins a new one.
    pub(super) fn resume(mut self, version: i16, request: &FetchRequest) -> Result<Self, ErrorCode> {
        let Kind::Incremental { id, epoch } = self.kind else {
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        };
        if request.session_id != id || !self.fits(version, request) {
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        if request.session_epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }

        self.kind = Kind::Incremental { id, epoch: epoch.checked_add(1).unwrap_or(1) };
        if self.update(request) { Ok(self) } else { Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND) }
    }

    /// Removes, adds and changes partitions. Returns `false` if they exceed a limit.
    fn update(&mut self, request: &FetchRequest) -> bool {
        for forgotten in &request.forgotten_topics_data {
            let topic = Topic { name: forgotten.topic.as_str().into(), id: forgotten.topic_id };
            forgotten.partitions.iter().for_each(|partition| self.forget(&Key::new(&topic, *partition)));
        }
        for (key, asked) in named(request) {
            self.partitions.entry(key.topic.clone()).or_default().entry(key.partition).or_default().asked =
                asked;
            self.watch.remove(&key);
            self.active.insert(key);
        }
        self.take_places(request)
    }

    /// Makes the `named` partitions of the request those of an implicit session. Only new and changed ones
    /// become due. Returns `false` if one is named twice, or if they exceed a limit.
    fn replace(&mut self, request: &FetchRequest, named: usize) -> bool {
        let Kind::Implicit { requests } = &mut self.kind else { return false };
        *requests += 1;
        let number = *requests;
        for asked in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            let topic = Topic { name: asked.topic.as_str().into(), id: asked.topic_id };
            let partitions = self.partitions.entry(topic.clone()).or_default();
            for asked in &asked.partitions {
                let cached = partitions.entry(asked.partition).or_default();
                let named_by = std::mem::replace(&mut cached.named_by, number);
                if named_by == number {
                    return false;
                }
                if named_by == 0 || cached.asked != *asked {
                    cached.asked = asked.clone();
                    let key = Key::new(&topic, asked.partition);
                    self.watch.remove(&key);
                    self.active.insert(key);
                }
            }
        }

        if self.len() > named {
            let dropped = self.partitions.iter().flat_map(|(topic, partitions)| {
                let dropped = partitions.iter().filter(|(_, cached)| cached.named_by != number);
                dropped.map(|(partition, _)| Key::new(topic, *partition))
            });
            dropped.collect::<Vec<_>>().iter().for_each(|key| self.forget(key));
        }
        self.take_places(request)
    }

    fn forget(&mut self, key: &Key) {
        if let Entry::Occupied(mut partitions) = self.partitions.entry(key.topic.clone()) {
            partitions.get_mut().remove(&key.partition);
            if partitions.get().is_empty() {
                partitions.remove();
            }
        }
        self.active.remove(key);
        self.watch.remove(key);
    }

    fn len(&self) -> usize {
        self.partitions.values().map(BTreeMap::len).sum()
    }

    /// Takes one place for each partition. Returns `false` if there are too few, or if a name is too long for one.
    fn take_places(&mut self, request: &FetchRequest) -> bool {
        request.topics.iter().all(|topic| topic.topic.len() <= CHANNEL_NAME_BYTES_MAX)
            && self.places.resize(wide(self.len())).is_ok()
    }

    /// Returns the ends that were read last, for each partition of a topic.
    pub(super) fn ends(&self, topic: &Topic) -> impl Fn(i32) -> Option<Ends> {
        let partitions = self.partitions.get(topic);
        move |partition| partitions?.get(&partition)?.ends
    }

    /// The partitions to read now.
    pub(super) fn due(&mut self) -> Vec<(Key, FetchPartition)> {
        self.active.extend(self.watch.take_due());
        let asked = |key: &Key| Some(self.partitions.get(&key.topic)?.get(&key.partition)?.asked.clone());
        self.active.iter().filter_map(|key| Some((key.clone(), asked(key)?))).collect()
    }

    /// Notes the result of a read. `read` has the log and the offset at which the read has ended, unless it has
    /// failed. Returns whether the result ends the wait of the client.
    pub(super) fn note(&mut self, key: &Key, read: Option<(LogId, Offset)>, data: &PartitionData) -> bool {
        let cached = self.partitions.get_mut(&key.topic).and_then(|topic| topic.get_mut(&key.partition));
        let Some(cached) = cached else { return true };
        let Some((log, next)) = read else {
            cached.ends = None;
            return true;
        };
        let PartitionData { log_start_offset, last_stable_offset, high_watermark, .. } = *data;
        let ends = Some(Ends { log_start_offset, last_stable_offset, high_watermark });
        let end = if self.isolation == Isolation::Committed { last_stable_offset } else { high_watermark };
        let has_moved = std::mem::replace(&mut cached.ends, ends) != ends;
        let has_records = !data.records.0.is_empty();

        // Not the offset that the client has asked for: those before the end may have no records.
        let is_idle = !has_records && offset(next.get()) >= end;
        if is_idle && self.watch.add(key.clone(), log, next, self.isolation) {
            self.active.remove(key);
        }

        match self.kind {
            Kind::Incremental { .. } => has_records || has_moved,
            // Each response has the ends. If they ended the wait, a client that names other partitions each time
            // would never wait.
            Kind::Implicit { .. } => !is_idle,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_broker::test_node::{LIMITS, TestNode};
    use tidelog_messages::access::Principal;
    use tidelog_messages::kafka::FetchTopic;

    use super::*;

    /// Story: one user could take the places of all sessions. Each fetch of the others then named all of its partitions.
    #[tokio::test]
    async fn one_user_leaves_places_for_the_sessions_of_another() {
        let node = TestNode::start().await;
        let own = node.broker(LIMITS);
        let sessions = Sessions::new(&own);
        let open = |user: &str| {
            let partitions = (0..25_000).map(|partition| FetchPartition { partition, ..Default::default() });
            let topic = FetchTopic {
                topic: "orders".to_owned(),
                partitions: partitions.collect(),
                ..Default::default()
            };
            let request = FetchRequest { topics: vec![topic], ..Default::default() };
            sessions.open(&own.serve_as(Principal::User(user.to_owned())), 12, &request)
        };

        let held: Vec<_> = (0..7).filter_map(|_| open("eve")).collect();
        assert_eq!(held.len(), 6);
        assert!(open("bob").is_some());
    }
}
