//! The runs with work queues: their share groups, their workers, and what their channels do.
//!
//! A run with any focus may have queues. Those with the focus on queues have three nodes whose leaders change often.
//!
//! Not here: the workers (`crate::clients`), and the checkers (`crate::oracle::queues`).

use tidelog_messages::access::{Acl, Operation, Principal, Resource, ResourceKind};
use tidelog_wire::records::Record;

use super::{FaultKind, Focus, Settings};
use crate::chance::Chance;
use crate::clients::protocol::channel_name;

/// The name of the channel for the dead letters of all groups.
pub(crate) const DEAD_LETTERS: &str = "dead-letters";
/// An exponential back-off ends after this time at the latest.
const BACKOFF_MS_MAX: i64 = 800;

/// The work queues of a run.
#[derive(Clone, Debug, Default)]
pub struct QueueSettings {
    /// The share groups. None in most runs.
    pub groups: Vec<ShareGroup>,
    /// Number of workers in each group.
    pub workers: u64,
    /// A worker fails with one of so many records.
    pub fail_one_in: u64,
    /// A worker stalls or dies after one of so many takes.
    pub stall_one_in: u64,
    /// A tiny limit for the unfinished records of a queue. `None`: that of a server.
    pub unfinished_max: Option<usize>,
    /// Whether records have delivery times.
    pub has_delays: bool,
    /// Whether the channels have `retention.finished`.
    pub removes_finished: bool,
    /// Channels are created with one partition, and get the others from this time on.
    pub grows_from_micros: Option<u64>,
    /// The channel for dead letters is missing until this time.
    pub letters_from_micros: u64,
    /// Whether state machines hang, so that the leader of a queue stops waiting for its entry.
    pub apply_hangs: bool,
    /// The leader of the dead-letter log dies during one of so many batches. 0 disables that.
    pub letters_fail_one_in: u64,
}

/// A share group, which subscribes to one channel name.
#[derive(Clone, Debug)]
pub struct ShareGroup {
    pub(crate) name: String,
    /// The number of its channel.
    pub(crate) channel: u64,
    pub(crate) starts_at_end: bool,
    pub(crate) lock_ms: i64,
    pub(crate) failures_max: u16,
    pub(crate) locks_max: usize,
    pub(crate) reads_committed: bool,
    pub(crate) orders_by_key: bool,
    pub(crate) backoff: Backoff,
    pub(crate) letters: Letters,
    /// Whether its letters are written for a user whose rights come and go.
    pub(crate) has_principal: bool,
    /// The values of the header `tag` that its filter passes. Empty without a filter.
    pub(crate) tags: &'static [&'static str],
}

/// How long a record waits after a failure, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Backoff {
    Off,
    Fixed(i64),
    Exponential(i64),
}

/// What a group writes for a record that it gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Letters {
    None,
    Notices,
    Copies,
}

impl QueueSettings {
    /// Whether a share group has a filter. Records then have the header `tag`.
    #[must_use]
    pub fn has_filters(&self) -> bool {
        self.groups.iter().any(|group| !group.tags.is_empty())
    }

    /// In a third of the runs, the groups divide one channel by filters, mostly with `retention.finished`.
    fn draw_filters(&mut self, mut chance: Chance) {
        const TAGS: [[&[&str]; 3]; 2] = [[&["a"], &["a", "c"], &["a", "b"]], [&["b"], &["b", "c"], &[]]];
        if !chance.one_in(3) {
            return;
        }
        self.removes_finished |= chance.one_in(2);
        for (group, tags) in self.groups.iter_mut().zip(TAGS) {
            group.channel = 0;
            group.tags = chance.pick(&tags).unwrap_or_default();
        }
    }
}

impl ShareGroup {
    fn draw(number: u64, settings: &Settings, has_delays: bool, chance: &mut Chance) -> Self {
        let backoff_ms = chance.between(50, 400).cast_signed();
        let backoffs = [Backoff::Off, Backoff::Fixed(backoff_ms), Backoff::Exponential(backoff_ms)];
        let letters = [Letters::None, Letters::Notices, Letters::Copies, Letters::Copies, Letters::Copies];
        Self {
            name: format!("share-{number}"),
            channel: number % settings.channels,
            starts_at_end: chance.one_in(4),
            lock_ms: chance.between(1_000, 1_500).cast_signed(),
            failures_max: chance.pick(&[1, 2, 3, 3, 5]).unwrap_or(3),
            locks_max: chance.pick(&[8, 20, 30]).unwrap_or(20),
            reads_committed: !chance.one_in(3),
            orders_by_key: !has_delays && chance.one_in(2),
            backoff: chance.pick(&backoffs).unwrap_or(Backoff::Off),
            letters: chance.pick(&letters).unwrap_or(Letters::Copies),
            has_principal: Chance::new(settings.seed).fork(560 + number).one_in(3),
            tags: &[],
        }
    }

    /// Whether its filter skips a record.
    pub(crate) fn skips(&self, record: &Record) -> bool {
        let found = record.headers.iter().find(|header| header.key == "tag");
        let found = found.and_then(|header| header.value.as_deref());
        !self.tags.is_empty() && !self.tags.iter().any(|tag| Some(tag.as_bytes()) == found)
    }

    /// The user for whom its letters are written.
    fn principal(&self) -> Option<Principal> {
        (self.has_principal && self.letters != Letters::None)
            .then(|| Principal::User(format!("{}-owner", self.name)))
    }

    /// The rules that its letters need.
    pub(crate) fn rights(&self) -> Vec<Acl> {
        let needed =
            [(Operation::Read, channel_name(self.channel)), (Operation::Write, DEAD_LETTERS.to_owned())];
        let rule = |(operation, name)| {
            let resource = Resource { kind: ResourceKind::Channel, name };
            Some(Acl::allow(self.principal()?, resource, [operation].into_iter().collect()))
        };
        needed.into_iter().filter_map(rule).collect()
    }

    /// The most records of a response with a record that has failed so often.
    pub(crate) fn batch_max(&self, failures: u16) -> Option<usize> {
        let shrunk = failures
            .checked_sub(1)
            .map(|earlier| [64, 16, 4].get(usize::from(earlier)).copied().unwrap_or(1));
        if failures + 1 >= self.failures_max { Some(1) } else { shrunk }
    }

    /// The back-off after this number of failures.
    pub(crate) fn backoff_ms(&self, failures: u16) -> i64 {
        match self.backoff {
            Backoff::Off => 0,
            Backoff::Fixed(ms) => ms,
            Backoff::Exponential(ms) => (ms << failures.saturating_sub(1).min(16)).min(BACKOFF_MS_MAX),
        }
    }

    /// Its settings, as an operator writes them.
    pub(crate) fn texts(&self) -> [(&'static str, String); 13] {
        let word =
            |is_first: bool, first: &str, second: &str| if is_first { first } else { second }.to_owned();
        let (mode, backoff_ms) = match self.backoff {
            Backoff::Off => ("off", 500),
            Backoff::Fixed(ms) => ("fixed", ms),
            Backoff::Exponential(ms) => ("exponential", ms),
        };
        [
            ("share.auto.offset.reset", word(self.starts_at_end, "latest", "earliest")),
            ("share.record.lock.duration.ms", self.lock_ms.to_string()),
            ("share.delivery.count.limit", self.failures_max.to_string()),
            ("share.partition.max.record.locks", self.locks_max.to_string()),
            ("share.isolation.level", word(self.reads_committed, "read_committed", "read_uncommitted")),
            ("share.release.backoff.mode", mode.to_owned()),
            ("share.release.backoff.ms", backoff_ms.to_string()),
            ("share.release.backoff.max.ms", BACKOFF_MS_MAX.to_string()),
            ("errors.deadletterqueue.topic.name", word(self.letters == Letters::None, "", DEAD_LETTERS)),
            ("errors.deadletterqueue.copy.record.enable", (self.letters == Letters::Copies).to_string()),
            (
                "errors.deadletterqueue.principal",
                self.principal().map(|user| user.to_string()).unwrap_or_default(),
            ),
            ("share.order", word(self.orders_by_key, "key", "none")),
            ("share.filter", word(self.tags.is_empty(), "", &format!("tag={}", self.tags.join(",")))),
        ]
    }
}

impl Settings {
    /// Gives one of eight runs without a focus the focus [`Focus::Queues`], and a fifth of all others queues, too.
    /// With the focus [`Focus::Backups`], half of the runs have them.
    pub(super) fn with_queues(mut self, mut chance: Chance) -> Self {
        let is_focus = chance.one_in(8) && self.focus.is_none();
        // Without a queue, `retention.finished` must remove nothing.
        self.queues.removes_finished = chance.one_in(3);
        self.queues.grows_from_micros = chance.sometimes(4, 2_000_000..=5_000_000);
        if !is_focus && !chance.one_in(if self.focus == Some(Focus::Backups) { 2 } else { 5 }) {
            return self;
        }

        // The workers must keep up with the producers.
        self.pause_micros = self.pause_micros.max(self.producers * chance.between(15_000, 50_000));
        if !self.transactions.clocks_race {
            // A leader repeats a batch of dead letters for as long as it takes.
            self.expiry_micros = 3_600_000_000;
        }

        let has_delays = chance.one_in(2);
        let groups = 0..chance.between(1, 2);
        self.queues = QueueSettings {
            groups: groups.map(|number| ShareGroup::draw(number, &self, has_delays, &mut chance)).collect(),
            unfinished_max: Chance::new(self.seed)
                .fork(171)
                .pick(&[None, None, None, None, Some(4), Some(12)])
                .flatten(),
            workers: chance.between(2, 4),
            fail_one_in: chance.between(3, 8),
            stall_one_in: chance.between(15, 60),
            has_delays,
            letters_from_micros: if chance.one_in(3) { chance.between(2_000_000, 6_000_000) } else { 0 },
            ..self.queues
        };
        self.queues.draw_filters(Chance::new(self.seed).fork(6_001));
        if self.queues.groups.iter().any(|group| group.failures_max == 1) {
            // Each take has one record.
            self.pause_micros = self.pause_micros.max(self.producers * 100_000);
        }

        if is_focus {
            self.focus = Some(Focus::Queues);
            self.mixes_releases = false;
            self.lingers = false;
            self.admin_micros *= 2;
            self.change_leaders(&mut chance);
        }
        self
    }

    /// Three nodes whose leaders change often.
    fn change_leaders(&mut self, chance: &mut Chance) {
        use FaultKind::{CutAllPower, CutLink, CutPower, Isolate, KillProcess, Pause, StopNode, Transfer};
        self.nodes = 3;
        self.data_groups = chance.between(2, 3);
        self.operator_micros = 0;
        self.operator = Vec::new();
        self.entry_damage_micros = 0;
        self.faults = vec![(Transfer, 4), (Pause, 2), (Isolate, 2), (CutLink, 2), (KillProcess, 2)];
        self.faults.extend([(CutPower, 1), (StopNode, 1), (CutAllPower, 1)]);
        self.fault_micros = chance.between(600_000, 2_000_000);
        self.network.loss_permille /= 2;
        self.network.answer_loss_permille = if chance.one_in(2) { chance.between(5, 50) } else { 0 };
        self.queues.apply_hangs = chance.one_in(2);
        self.queues.letters_fail_one_in = if self.queues.apply_hangs { 0 } else { 6 };
    }
}
