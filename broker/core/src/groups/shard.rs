//! After a failover, the new coordinator must know everything that the old coordinator has told the members.
//! A *shard* ensures that. It holds the consumer groups of one raft group, during one term in which this node
//! leads that raft group. Kafka's coordinator has shards too. A shard has no clock, sockets or tasks.
//!
//! 1. A shard begins with the consumer groups that the raft group has stored. It ends with its term.
//! 2. After each change of a consumer group, the shard asks for a write that saves the change. A group has
//!    one write at a time, and the next write has all changes since.
//! 3. An answer leaves only when the changes before it are durable.
//! 4. If a write fails, the answers that waited for it become errors, which members treat like lost answers.
//!    The failed write may still be applied, so the next write replaces the whole group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_messages::kafka::ErrorCode;
use tidelog_state::groups::{ALL_MEMBERSHIP_BYTES_MAX, MEMBERSHIP_BYTES_MAX, Membership, MembershipChange};
use tidelog_wire::lengths::wide;

use super::group::Group;
use super::messages::{Answers, Reply, Ticket};
use super::stored::UnsavedChanges;
use crate::limits::GroupSettings;

/// Most consumer groups with members, or with members on their way.
const GROUPS_MAX: usize = 4096;
/// Leaders count hours to find out which consumer groups are not in use.
pub(super) const HOUR: Duration = Duration::from_secs(3_600);
/// Time from a failed write to the next one. It grows with each further failure, up to ten times.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// What the caller of a shard must do.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Answers to send.
    pub(super) answers: Vec<(Ticket, Result<Reply, ErrorCode>)>,
    /// Writes to propose, in this order. The result of each goes to [`Shard::saved`].
    pub(super) writes: Vec<(String, MembershipChange)>,
}

/// The last write of a consumer group.
#[derive(Debug)]
enum WriteState {
    Done,
    /// These answers wait for it.
    Running(Answers),
    Failed {
        error: ErrorCode,
        retry_at: Duration,
    },
}

#[derive(Debug)]
struct HostedGroup {
    group: Group,
    write: WriteState,
    /// Writes that have failed since the last good one.
    failures: u32,
    /// Answers that wait for the next write.
    waiting: Answers,
    /// The entry in [`Shard::timers`]. May be earlier than necessary.
    wakes: Option<Duration>,
    bytes: usize,
}

/// The proposed changes of offsets, numbered from 1.
#[derive(Debug, Default)]
struct Commits {
    newest: u64,
    /// The number of commits without a result, for each consumer group that has any.
    running: BTreeMap<String, usize>,
    /// The result of an earlier commit is unknown, so it may still be applied. The result of this
    /// commit or a later one decides it, because raft applies entries in the order of their proposals.
    decided_by: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Shard {
    limits: GroupSettings,
    hosted: BTreeMap<String, HostedGroup>,
    timers: BTreeSet<(Duration, String)>,
    bytes: usize,
    commits: Commits,
    /// Begin of the current hour.
    hour: Duration,
    /// Groups that repeated a commit in this hour. That is not replicated, so only the coordinator
    /// knows that they are in use.
    repeated: BTreeSet<String>,
}

impl HostedGroup {
    const fn new(group: Group) -> Self {
        Self { group, write: WriteState::Done, failures: 0, waiting: Answers::new(), wakes: None, bytes: 0 }
    }

    /// Releases the answers that may leave. Returns the next write if it is due.
    fn step(&mut self, now: Duration, out: &mut Output) -> Option<MembershipChange> {
        if seeded!(AnswerBeforeSave) {
            out.answers.extend(self.waiting.drain(..).map(|(ticket, reply)| (ticket, Ok(reply))));
        }

        let has_changed = *self.group.unsaved() != UnsavedChanges::Nothing;
        match &mut self.write {
            WriteState::Running(_) if has_changed => {}
            WriteState::Running(answers) => answers.append(&mut self.waiting),
            WriteState::Failed { error, retry_at } if now < *retry_at => {
                out.answers.extend(self.waiting.drain(..).map(|(ticket, _)| (ticket, Err(*error))));
            }
            WriteState::Done if !has_changed => {
                out.answers.extend(self.waiting.drain(..).map(|(ticket, reply)| (ticket, Ok(reply))));
            }
            WriteState::Done | WriteState::Failed { .. } => {
                self.write = WriteState::Running(std::mem::take(&mut self.waiting));
                return Some(self.group.save());
            }
        }
        None
    }

    fn deadline(&self) -> Option<Duration> {
        let retry = match self.write {
            WriteState::Failed { retry_at, .. } => Some(retry_at),
            WriteState::Done | WriteState::Running(_) => None,
        };
        self.group.deadline().into_iter().chain(retry).min()
    }
}

impl Shard {
    /// Continues the `stored` consumer groups that have members.
    pub(super) fn load<'a>(
        limits: GroupSettings,
        now: Duration,
        stored: impl Iterator<Item = (&'a str, &'a Membership)>,
        out: &mut Output,
    ) -> Self {
        let mut shard = Self { limits, hour: now, ..Self::default() };
        for (name, stored) in stored.filter(|(_, stored)| !stored.members.is_empty()) {
            let group = Group::load(limits, now, stored).unwrap_or_else(|error| {
                tracing::error!(group = name, %error, "cannot read the members of a consumer group; they join again");
                let mut group = Group::new(limits, stored.epoch);
                *group.unsaved() = UnsavedChanges::Everything;
                group
            });
            shard.hosted.insert(name.to_owned(), HostedGroup::new(group));
            shard.update(now, name, out);
        }
        shard
    }

    /// About as many bytes as members make this node hold.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The bytes of each consumer group.
    pub(super) fn sizes(&self) -> impl ExactSizeIterator<Item = (&str, u64)> {
        self.hosted.iter().map(|(name, hosted)| (name.as_str(), wide(hosted.bytes)))
    }

    /// Whether the members of a consumer group may send so many more bytes of subscriptions or assignments.
    pub(super) fn has_space(&self, name: &str, bytes: usize) -> bool {
        let held = self.hosted.get(name).map_or(0, |hosted| hosted.bytes);
        held.saturating_add(bytes) <= MEMBERSHIP_BYTES_MAX
            && self.bytes.saturating_add(bytes) <= ALL_MEMBERSHIP_BYTES_MAX
    }

    /// A consumer group that has members, or that had some a moment ago.
    pub(super) fn group(&self, name: &str) -> Option<&Group> {
        self.hosted.get(name).map(|hosted| &hosted.group)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (&str, &Group)> {
        self.hosted.iter().map(|(name, hosted)| (name.as_str(), &hosted.group))
    }

    /// Whether the next coordinator would find members that this one has removed.
    pub(super) fn is_emptying(&self, name: &str) -> bool {
        let is_saved = |hosted: &HostedGroup| matches!(hosted.write, WriteState::Done);
        self.hosted.get(name).is_some_and(|hosted| hosted.group.members() == 0 && !is_saved(hosted))
    }

    /// Changes a consumer group. If it has no members, it continues after the stored `epoch`.
    ///
    /// # Errors
    /// There are too many consumer groups. `change` was not called.
    pub(super) fn change(
        &mut self,
        now: Duration,
        name: &str,
        epoch: i32,
        out: &mut Output,
        change: impl FnOnce(&mut Group, &mut Answers),
    ) -> Result<(), ErrorCode> {
        if !self.hosted.contains_key(name) && self.hosted.len() >= GROUPS_MAX {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }

        let new = || HostedGroup::new(Group::new(self.limits, epoch));
        let hosted = self.hosted.entry(name.to_owned()).or_insert_with(new);
        change(&mut hosted.group, &mut hosted.waiting);
        self.update(now, name, out);
        Ok(())
    }

    /// Checks a request against the members of a consumer group. `check` may extend their sessions, and must
    /// change nothing else. So the timers stay, and nothing is saved.
    pub(super) fn check<T>(&mut self, name: &str, check: impl FnOnce(&mut Group) -> T) -> T {
        match self.hosted.get_mut(name) {
            Some(hosted) => check(&mut hosted.group),
            None => check(&mut Group::new(self.limits, 0)),
        }
    }

    /// The write of a consumer group has ended.
    pub(super) fn saved(
        &mut self,
        now: Duration,
        name: &str,
        result: Result<(), ErrorCode>,
        out: &mut Output,
    ) {
        let Some(hosted) = self.hosted.get_mut(name) else { return };
        let write = std::mem::replace(&mut hosted.write, WriteState::Done);
        debug_assert!(matches!(write, WriteState::Running(_)), "each write has one result");
        if let WriteState::Running(answers) = write {
            out.answers.extend(answers.into_iter().map(|(ticket, reply)| (ticket, result.map(|()| reply))));
        }

        hosted.failures = if result.is_ok() { 0 } else { (hosted.failures + 1).min(10) };
        if let Err(error) = result {
            hosted.write =
                WriteState::Failed { error, retry_at: now.saturating_add(RETRY_AFTER * hosted.failures) };
            *hosted.group.unsaved() = UnsavedChanges::Everything;
        }
        self.update(now, name, out);
    }

    /// Saves a consumer group after a change and sets its timer, or forgets the group.
    fn update(&mut self, now: Duration, name: &str, out: &mut Output) {
        let Some(hosted) = self.hosted.get_mut(name) else { return };
        let earlier_answers = out.answers.len();
        if let Some(write) = hosted.step(now, out) {
            out.writes.push((name.to_owned(), write));
        }
        debug_assert!(
            matches!(hosted.write, WriteState::Done)
                || out.answers.iter().skip(earlier_answers).all(|(_, reply)| reply.is_err()),
            "a member gets its answer only after the changes before it are durable"
        );

        let is_done = hosted.group.is_idle() && matches!(hosted.write, WriteState::Done);
        let bytes = if is_done { 0 } else { hosted.group.bytes() };
        self.bytes = self.bytes - std::mem::replace(&mut hosted.bytes, bytes) + bytes;

        let wakes = hosted.deadline();
        if wakes != hosted.wakes {
            if let Some(before) = std::mem::replace(&mut hosted.wakes, wakes) {
                self.timers.remove(&(before, name.to_owned()));
            }
            self.timers.extend(wakes.map(|wakes| (wakes, name.to_owned())));
        }
        if is_done {
            debug_assert!(wakes.is_none() && hosted.waiting.is_empty(), "nothing waits for an idle group");
            self.hosted.remove(name);
        }

        debug_assert!(self.timers.len() <= self.hosted.len(), "a consumer group has at most one timer");
        debug_assert!(self.bytes == 0 || !self.hosted.is_empty(), "a shard without groups counts no bytes");
    }

    /// Whether the applied offsets of a consumer group are final, because no change of them is under way.
    pub(super) fn is_settled(&self, name: &str) -> bool {
        self.commits.decided_by.is_none() && !self.commits.running.contains_key(name)
    }

    /// Notes that a change of offsets is proposed. Returns its number for [`Shard::settle`].
    pub(super) fn begin_commit(&mut self, name: &str) -> u64 {
        *self.commits.running.entry(name.to_owned()).or_default() += 1;
        self.commits.newest += 1;
        self.commits.newest
    }

    /// A change of offsets has ended. `is_decided` tells whether its result is known.
    pub(super) fn settle(&mut self, name: &str, commit: u64, is_decided: bool) {
        let commits = &mut self.commits;
        debug_assert!((1..=commits.newest).contains(&commit), "only a commit of this shard ends here");
        debug_assert!(commits.running.contains_key(name), "each commit ends once");

        if !is_decided {
            commits.decided_by = Some(commits.newest + 1);
        } else if commits.decided_by.is_some_and(|first| commit >= first) {
            commits.decided_by = None;
        }
        match commits.running.get_mut(name) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(commits.running.remove(name)),
        }
    }

    /// Notes that a consumer group without members is in use.
    pub(super) fn note_repeated(&mut self, name: &str) {
        if !self.repeated.contains(name) {
            self.repeated.insert(name.to_owned());
        }
    }

    /// Begins the next hour if this one is over. Then returns the consumer groups that have repeated a commit
    /// in it.
    pub(super) fn end_hour(&mut self, now: Duration) -> Option<BTreeSet<String>> {
        (now.saturating_sub(self.hour) >= HOUR).then(|| {
            self.hour = now;
            std::mem::take(&mut self.repeated)
        })
    }

    /// Does what is due at `now`.
    pub(super) fn advance(&mut self, now: Duration, out: &mut Output) {
        while let Some((wakes, name)) = self.timers.first().filter(|(wakes, _)| *wakes <= now).cloned() {
            self.timers.remove(&(wakes, name.clone()));
            let Some(hosted) = self.hosted.get_mut(&name) else { continue };
            debug_assert_eq!(hosted.wakes, Some(wakes), "a consumer group knows its timer");
            hosted.wakes = None;
            hosted.group.advance(now, &mut hosted.waiting);
            self.update(now, &name, out);
        }
    }

    /// When [`Shard::advance`] has something to do.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.timers.first().map(|(wakes, _)| *wakes)
    }
}
