//! Fetch sessions (KIP-227): the node remembers the partitions of a consumer. Requests and responses then name only
//! those that have changed, and the node reads only those with new records ([`LogWatch`]).
//!
//! A session belongs to its connection, which has at most one. So no other client can use or displace it, and it needs
//! no timer. A client that has lost its session names all partitions again, and loses nothing else.
//!
//! | limit | beyond it |
//! |---|---|
//! | [`PARTITIONS_MAX`] partitions in all sessions of a node, about 500 bytes each | a fetch gets no session, or its session ends |
//! | [`FAILED_MAX`] partitions with errors in one response | the session ends. So a client without permissions holds little |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tidelog_broker::{Broker, LogWatch};
use tidelog_wire::ids::{ChannelUuid, LogId, Offset};
use tidelog_wire::kafka::{ErrorCode, FetchPartition, FetchRequest, PartitionData};
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const PARTITIONS_MAX: usize = 200_000;
pub(super) const FAILED_MAX: usize = 1_000;

/// A partition as requests name it: by the name of its topic, or by its id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) topic: Arc<str>,
    pub(super) topic_id: ChannelUuid,
    pub(super) partition: i32,
}

impl Key {
    pub(super) fn has_topic_of(&self, other: &Self) -> bool {
        self.topic_id == other.topic_id && self.topic == other.topic
    }
}

/// The partitions that a request names.
pub(super) fn named(request: &FetchRequest) -> Vec<(Key, FetchPartition)> {
    let mut all = Vec::new();
    for asked in &request.topics {
        let (topic, topic_id) = (Arc::<str>::from(asked.topic.as_str()), asked.topic_id);
        let key = |partition| Key { topic: Arc::clone(&topic), topic_id, partition };
        all.extend(asked.partitions.iter().map(|partition| (key(partition.partition), partition.clone())));
    }
    all
}

/// What all sessions of a node share.
#[derive(Debug)]
pub(super) struct Sessions {
    places: Arc<Semaphore>,
    opened: AtomicU32,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: i32,
    /// The epoch of the next request.
    epoch: i32,
    version: i16,
    partitions: BTreeMap<Key, Cached>,
    /// The partitions to read. `watch` has the others.
    active: BTreeSet<Key>,
    pub(super) watch: LogWatch<Key>,
    /// One for each partition.
    places: OwnedSemaphorePermit,
}

#[derive(Debug)]
struct Cached {
    asked: FetchPartition,
    /// The high watermark and the log start that the client knows.
    reported: Option<(i64, i64)>,
}

impl Default for Sessions {
    fn default() -> Self {
        Self { places: Arc::new(Semaphore::new(PARTITIONS_MAX)), opened: AtomicU32::new(0) }
    }
}

impl Sessions {
    /// Opens a session with the partitions of a request, unless that exceeds a limit.
    pub(super) fn open(&self, broker: &Arc<Broker>, version: i16, request: &FetchRequest) -> Option<Session> {
        let number = self.opened.fetch_add(1, Ordering::Relaxed) % i32::MAX.unsigned_abs();
        let mut session = Session {
            id: i32::try_from(number + 1).ok()?,
            epoch: 1,
            version,
            partitions: BTreeMap::new(),
            active: BTreeSet::new(),
            watch: LogWatch::new(Arc::clone(broker)),
            places: Arc::clone(&self.places).try_acquire_many_owned(0).ok()?,
        };
        session.update(request).then_some(session)
    }
}

impl Session {
    /// Continues the session with its next request. After an error, the client begins a new one.
    pub(super) fn resume(mut self, version: i16, request: &FetchRequest) -> Result<Self, ErrorCode> {
        if request.session_id != self.id || version != self.version {
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        if request.session_epoch != self.epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        if self.update(request) { Ok(self) } else { Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND) }
    }

    /// Removes, adds and changes partitions. Returns `false` if they exceed a limit.
    fn update(&mut self, request: &FetchRequest) -> bool {
        for forgotten in &request.forgotten_topics_data {
            let (topic, topic_id) = (Arc::<str>::from(forgotten.topic.as_str()), forgotten.topic_id);
            for partition in &forgotten.partitions {
                let key = Key { topic: Arc::clone(&topic), topic_id, partition: *partition };
                self.partitions.remove(&key);
                self.active.remove(&key);
                self.watch.remove(&key);
            }
        }
        for (key, asked) in named(request) {
            let reported = self.partitions.get(&key).and_then(|cached| cached.reported);
            self.partitions.insert(key.clone(), Cached { asked, reported });
            self.watch.remove(&key);
            self.active.insert(key);
        }
        request.topics.iter().all(|topic| topic.topic.len() <= CHANNEL_NAME_BYTES_MAX) && self.take_places()
    }

    fn take_places(&mut self) -> bool {
        let (held, needed) = (self.places.num_permits(), self.partitions.len());
        drop(self.places.split(held.saturating_sub(needed)));
        let more = u32::try_from(needed.saturating_sub(held)).unwrap_or(u32::MAX);
        let more = Arc::clone(self.places.semaphore()).try_acquire_many_owned(more);
        more.map(|more| self.places.merge(more)).is_ok()
    }

    /// The partitions to read now.
    pub(super) fn due(&mut self) -> Vec<(Key, FetchPartition)> {
        self.active.extend(self.watch.take_due());
        self.active
            .iter()
            .filter_map(|key| Some((key.clone(), self.partitions.get(key)?.asked.clone())))
            .collect()
    }

    /// Notes the result of a read of `log`. Returns whether the client must get it.
    pub(super) fn note(&mut self, key: &Key, log: Option<LogId>, data: &PartitionData) -> bool {
        let Some(cached) = self.partitions.get_mut(key) else { return true };
        let Some(log) = log else {
            cached.reported = None;
            return true;
        };
        let ends = Some((data.high_watermark, data.log_start_offset));
        let is_news = std::mem::replace(&mut cached.reported, ends) != ends || !data.records.0.is_empty();
        let end = u64::try_from(data.high_watermark)
            .ok()
            .filter(|_| cached.asked.fetch_offset == data.high_watermark);
        if end.is_some_and(|end| self.watch.add(key.clone(), log, Offset(end))) {
            self.active.remove(key);
        }
        is_news
    }
}
