//! An *upstream* is the state that all logs of one mirror share on a node. Without it, the source cluster would
//! get the same request from each log.
//!
//! The logs share the list of partition leaders at the source, the connections to its brokers (*feeds*), the
//! rate limit, and the raft entries that store the progress of idle logs.
//!
//! One task asks for the leaders of all partitions, however many logs need them. A deposed leader may keep
//! its connections open. So the task also asks regularly, and while a broker does not answer a fetch. It asks
//! the brokers in turn, because a deposed leader still names itself as the leader.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use tidelog_engine::seeded;
use tidelog_state::channels::settings::Setting;
use tidelog_state::command::Command;
use tidelog_state::mirrors::{CopyNote, LogsCommand, MirrorChange};
use tidelog_wire::ids::{ChannelUuid, Generation, GroupId, LogId, Offset};
use tidelog_wire::lengths::{narrow, wide};
use tokio::sync::{Notify, watch};

use super::feed::{Feed, NextFetch};
use super::progress::is_outdated;
use super::{Fault, Progress, Task};
use crate::Mirrors;
use crate::source::{Client, Metadata, SourceError};

/// Shortest and longest time between two questions for the leaders.
const LOOKUP_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
/// Shortest time between them while the source does not answer.
const FAILED_LOOKUP_PAUSE: Duration = Duration::from_secs(1);
/// After so long without a response, a broker may have lost its partitions.
const SILENCE: Duration = Duration::from_secs(3);
/// Longest pause for the source's quota. The next response asks for another one if that is too short.
const THROTTLE_MAX: Duration = Duration::from_secs(300);
/// With a rate, one response has at most this part of a second's bytes.
const BURSTS_PER_SECOND: u64 = 4;
/// For so long, a setting of the source counts as current.
const SETTING_AGE_MAX: Duration = Duration::from_secs(5);
/// Most notes in one entry.
const NOTES_MAX: usize = 4096;
/// Shortest time between two rounds of notes.
const NOTE_PAUSE: Duration = Duration::from_millis(250);

/// What a node has to copy for one mirror.
#[derive(Debug, Default)]
pub(super) struct Duties {
    pub(super) topics: Vec<String>,
    /// In the order of their raft groups.
    pub(super) logs: Vec<(GroupId, LogId)>,
    /// This node's part of the mirror's bytes per second.
    pub(super) rate: Option<u64>,
    /// How often it stores the progress of idle logs.
    pub(super) note_interval: Duration,
}

/// The part of an [`Upstream`] that its feeds use.
pub(super) struct UpstreamContext {
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) name: String,
    pub(super) cluster_id: String,
    duties: Mutex<Arc<Duties>>,
    /// The time at which the rate limit allows all bytes that were fetched so far.
    paid_at: Mutex<Duration>,
    lookup_wanted: Notify,
}

/// A feed's equal part of the memory for mirrors.
pub(super) struct Memory<'a> {
    feeds: &'a AtomicUsize,
    total: usize,
}

impl Memory<'_> {
    pub(super) fn bytes(&self) -> usize {
        self.total / self.feeds.load(Ordering::Relaxed).max(1)
    }
}

impl Drop for Memory<'_> {
    fn drop(&mut self) {
        self.feeds.fetch_sub(1, Ordering::Relaxed);
    }
}

impl UpstreamContext {
    /// A client without connections. It closes its own when it is dropped.
    pub(super) fn client(&self) -> Client {
        self.mirrors.client(&self.name, (!seeded!(MirrorTrustsSource)).then_some(self.cluster_id.as_str()))
    }

    pub(super) fn memory(&self) -> Memory<'_> {
        let feeds = &self.mirrors.copier.feeds;
        feeds.fetch_add(1, Ordering::Relaxed);
        Memory { feeds, total: self.mirrors.broker.limits().memory.mirror_bytes() }
    }

    fn duties(&self) -> Arc<Duties> {
        Arc::clone(&self.duties.lock())
    }

    /// Most bytes that the rate allows for one response.
    pub(super) fn burst_bytes(&self) -> usize {
        self.duties().rate.map_or(usize::MAX, |rate| narrow(rate.div_ceil(BURSTS_PER_SECOND)))
    }

    /// Waits after a response with so many `bytes`, for the source's `throttle` time and for the rate.
    pub(super) async fn pause(&self, bytes: usize, throttle: Duration) {
        let effects = self.mirrors.effects();
        let until = self.duties().rate.filter(|_| bytes > 0).map_or(Duration::ZERO, |rate| {
            // The time of the fetch itself counts, too.
            let cost = Duration::from_micros(wide(bytes).saturating_mul(1_000_000) / rate);
            let earliest = effects.now().saturating_sub(Duration::from_millis(1_000 / BURSTS_PER_SECOND));
            let mut paid_at = self.paid_at.lock();
            *paid_at = earliest.max(*paid_at).saturating_add(cost);
            *paid_at
        });

        if !throttle.is_zero() {
            effects.sleep(throttle.min(THROTTLE_MAX)).await;
        }

        loop {
            // A new rate cancels the debt.
            let left = until.min(*self.paid_at.lock()).saturating_sub(effects.now());
            if left.is_zero() {
                return;
            }
            effects.sleep(left.min(Duration::from_secs(1))).await;
        }
    }

    /// Waits for a broker, and meanwhile asks whether its partitions have moved.
    pub(super) async fn wait_for_broker<T>(
        &self,
        mut response: Pin<Box<dyn Future<Output = T> + Send + '_>>,
    ) -> T {
        loop {
            match self.mirrors.effects().timeout(SILENCE, &mut response).await {
                Ok(response) => return response,
                Err(_) => self.lookup_wanted.notify_one(),
            }
        }
    }
}

/// The number of a question for the leaders, and its answer.
type Lookup = (u64, Result<Arc<Metadata>, SourceError>);
/// The address of a broker, and whether the fetches name topics by their ids.
type FeedKey = (String, bool);

pub(super) struct Upstream {
    pub(super) shared: Arc<UpstreamContext>,
    lookups_begun: AtomicU64,
    lookup: watch::Sender<Lookup>,
    feeds: Mutex<BTreeMap<FeedKey, (Arc<Feed>, Task)>>,
    notes_wanted: Notify,
    raising: tokio::sync::Mutex<()>,
    retentions: tokio::sync::Mutex<Retentions>,
}

/// What the source has recently said about `delete.retention.ms`.
#[derive(Default)]
struct Retentions {
    valid_until: Duration,
    client: Option<Client>,
    by_topic: BTreeMap<String, Option<u64>>,
}

impl Upstream {
    pub(super) fn new(mirrors: &Arc<Mirrors>, name: &str, cluster_id: &str) -> Self {
        let shared = Arc::new(UpstreamContext {
            mirrors: Arc::clone(mirrors),
            name: name.to_owned(),
            cluster_id: cluster_id.to_owned(),
            duties: Mutex::default(),
            paid_at: Mutex::default(),
            lookup_wanted: Notify::new(),
        });
        Self {
            shared,
            lookups_begun: AtomicU64::new(0),
            lookup: watch::Sender::new((0, Ok(Arc::default()))),
            feeds: Mutex::default(),
            notes_wanted: Notify::new(),
            raising: tokio::sync::Mutex::new(()),
            retentions: tokio::sync::Mutex::default(),
        }
    }

    /// Call it before the followers of new logs start.
    pub(super) fn assign(&self, duties: Duties) -> Arc<Duties> {
        let duties = Arc::new(duties);
        let before = std::mem::replace(&mut *self.shared.duties.lock(), Arc::clone(&duties));
        if before.rate != duties.rate {
            *self.shared.paid_at.lock() = Duration::ZERO;
        }
        if before.note_interval != duties.note_interval {
            self.request_notes();
        }
        duties
    }

    pub(super) async fn run(self: Arc<Self>) {
        join(self.look_up_leaders(), self.note_progress()).await;
    }

    /// The number of the last question for the leaders. A later one knows all that has happened so far.
    pub(super) fn last_lookup(&self) -> u64 {
        self.lookups_begun.load(Ordering::SeqCst)
    }

    /// The answer to a question with a higher number than `stale`.
    pub(super) async fn metadata_after(&self, stale: u64) -> Result<Arc<Metadata>, SourceError> {
        if self.last_lookup() <= stale {
            self.shared.lookup_wanted.notify_one();
        }
        // The sender is a part of `self`, so this cannot fail.
        drop(self.lookup.subscribe().wait_for(|(number, _)| *number > stale).await);
        self.lookup.borrow().1.clone()
    }

    async fn look_up_leaders(&self) {
        let effects = self.shared.mirrors.effects();
        loop {
            effects
                .timeout(LOOKUP_INTERVAL.1, self.shared.lookup_wanted.notified())
                .await
                .unwrap_or_default();

            let number = self.lookups_begun.fetch_add(1, Ordering::SeqCst) + 1;
            let found = Box::pin(self.ask_for_leaders(number)).await.map(Arc::new);
            let pause = match &found {
                Ok(metadata) => {
                    self.follow_moves(metadata);
                    LOOKUP_INTERVAL.0
                }
                Err(error) => {
                    if self.lookup.borrow().1.is_ok() {
                        tracing::warn!("{error}");
                    }
                    FAILED_LOOKUP_PAUSE
                }
            };
            self.lookup.send_modify(|lookup| *lookup = (number, found));
            effects.sleep(pause).await;
        }
    }

    /// Asks a broker of the last answer, or else a bootstrap server.
    async fn ask_for_leaders(&self, turn: u64) -> Result<Metadata, SourceError> {
        let client = self.shared.client();
        let duties = self.shared.duties();
        let last = self.lookup.borrow().1.clone().unwrap_or_default();
        if last.brokers.len() > 1 {
            let broker = last.brokers.values().nth(narrow(turn) % last.brokers.len());
            let asked = Box::pin(client.metadata_from(broker.map(String::as_str), Some(&duties.topics)));
            if let Ok(Ok(found)) = self.shared.mirrors.effects().timeout(SILENCE, asked).await {
                return Ok(found);
            }
        }
        client.metadata(Some(&duties.topics)).await
    }

    /// Ends the subscriptions whose partition has a newer leader or another id, and the feeds that nobody uses.
    fn follow_moves(&self, metadata: &Arc<Metadata>) {
        self.feeds.lock().retain(|(address, _), (feed, _)| {
            feed.dismiss(metadata, |NextFetch { target, leader_epoch, .. }| {
                let id = metadata.topics.get(&*target.topic).map_or(target.id, |topic| topic.topic_id);
                let epoch =
                    metadata.partition(&target.topic, target.partition).map(|found| found.leader_epoch);
                let is_elsewhere =
                    metadata.leader(&target.topic, target.partition).is_ok_and(|now| now != address);
                ![target.id, ChannelUuid(0)].contains(&id) || is_elsewhere && epoch >= Some(*leader_epoch)
            });
            // Only the map and its task refer to an unused one.
            Arc::strong_count(feed) > 2
        });
    }

    /// The feed of a broker. It connects anew if the last one has failed.
    pub(super) fn feed(&self, address: &str, has_ids: bool) -> Arc<Feed> {
        let mut feeds = self.feeds.lock();
        let key = (address.to_owned(), has_ids);
        if let Some((feed, _)) = feeds.get(&key).filter(|(feed, _)| !feed.is_closed()) {
            return Arc::clone(feed);
        }

        let feed = Arc::new(Feed::default());
        let run = Box::pin(Arc::clone(&feed).run(Arc::clone(&self.shared), address.to_owned(), has_ids));
        feeds.insert(key, (Arc::clone(&feed), self.shared.mirrors.effects().executor.start(run)));
        feed
    }

    /// The current value for a topic, or `None` if the source tells no settings. After an outage, the records may
    /// arrive before the channel has this value.
    pub(super) async fn delete_retention_ms(&self, topic: &str) -> Result<Option<u64>, SourceError> {
        let mut known = self.retentions.lock().await;
        let now = self.shared.mirrors.effects().now();
        if now >= known.valid_until {
            *known = Retentions { valid_until: now.saturating_add(SETTING_AGE_MAX), ..Retentions::default() };
        }
        if let Some(value) = known.by_topic.get(topic) {
            return Ok(*value);
        }

        let client = known.client.get_or_insert_with(|| self.shared.client());
        let settings = match client.settings(Client::TOPIC, &[topic.to_owned()]).await {
            Err(SourceError::Unsupported { .. }) => None,
            found => found?.remove(topic).transpose()?,
        };
        let setting =
            settings.into_iter().flatten().find(|one| one.name == Setting::DeleteRetentionMs.name());
        let value = setting.and_then(|setting| setting.value?.parse().ok());
        known.by_topic.insert(topic.to_owned(), value);
        Ok(value)
    }

    /// Raises the epoch base of a channel, unless another of its logs has just done so for `epoch`.
    pub(super) async fn raise_epochs(
        &self,
        generation: Generation,
        epoch: i32,
        base: i32,
    ) -> Result<(), Fault> {
        let _turn = self.raising.lock().await;
        let UpstreamContext { mirrors, name, .. } = &*self.shared;
        let catalogue = mirrors.catalogue();
        let is_needed = catalogue.channel_of(generation).is_some_and(|channel| channel.epoch_base < epoch);
        let Some(mirror) = catalogue.mirror(name).filter(|_| is_needed) else { return Ok(()) };
        let raised = mirrors.change(name, mirror, MirrorChange::RaiseEpochs(vec![(generation, base)])).await;
        raised.map(drop).map_err(|error| Fault::not_stored(error.message))
    }

    /// Stores the progress of logs without entries soon.
    pub(super) fn request_notes(&self) {
        self.notes_wanted.notify_one();
    }

    async fn note_progress(&self) {
        let effects = self.shared.mirrors.effects();
        loop {
            effects.sleep(NOTE_PAUSE).await;
            let interval = self.shared.duties().note_interval;
            effects.timeout(interval, self.notes_wanted.notified()).await.unwrap_or_default();
            join_all(self.due_notes().into_iter().map(|(group, notes)| self.note(group, notes))).await;
        }
    }

    /// The entries for all logs whose stored progress is out of date.
    fn due_notes(&self) -> Vec<(GroupId, Vec<(LogId, CopyNote)>)> {
        let mirrors = &self.shared.mirrors;
        let duties = self.shared.duties();
        let mut entries: Vec<(GroupId, Vec<_>)> = Vec::new();
        for &(group, log) in &duties.logs {
            let stored = mirrors.handle.readers().mirror_marks(log).filter(|stored| stored.halt.is_none());
            let Some((stored, known)) = stored.zip(mirrors.copier.progress(log)) else { continue };
            let has_other_time = is_outdated(stored.complete_at, known.complete_at, duties.note_interval);

            if has_other_time || known.source_end > Some(stored.source_end) {
                let notes = notes_of(log, &known);
                match entries
                    .last_mut()
                    .filter(|last| last.0 == group && last.1.len() + notes.len() <= NOTES_MAX)
                {
                    Some((_, entry)) => entry.extend(notes),
                    None => entries.push((group, notes.into())),
                }
            }
        }
        entries
    }

    /// Returns whether `group` has applied the notes. Each is due again if not.
    pub(super) async fn note(&self, group: GroupId, notes: Vec<(LogId, CopyNote)>) -> bool {
        let Mirrors { handle, broker, .. } = &*self.shared.mirrors;
        handle
            .submit(group, Command::Mirrors(LogsCommand::Note { notes }), broker.limits().request)
            .await
            .is_ok()
    }
}

/// The time belongs to an end that the log has reached, which need not be the last known end of the source.
pub(super) fn notes_of(log: LogId, known: &Progress) -> [(LogId, CopyNote); 2] {
    [
        (log, CopyNote::Progress { source_end: Offset::ZERO, complete_at: known.complete_at }),
        (log, CopyNote::Progress { source_end: known.source_end.unwrap_or_default(), complete_at: None }),
    ]
}
