//! All consumer groups that this node coordinates: when each has to be woken, what it costs, and when
//! it is forgotten. Like a single group, it has no clock, sockets and tasks.
//!
//! A group belongs to a [`ConsumerHome`]: the raft group with its offsets, and the term in which this
//! node leads it. In a later term, another node may have coordinated the group in between. So the
//! members of an older term are dismissed, and join again.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_wire::kafka::ErrorCode;

use super::GroupSettings;
use super::group::{Answers, Group, Predecessor};
use super::messages::Ticket;
use tidelog_broker::ConsumerHome;

/// Most groups with members, or with commits under way, on one node.
const GROUPS_MAX: usize = 16_384;
/// Most bytes of subscriptions and assignments on one node.
const BYTES_MAX: usize = 64 << 20;
/// Leaders count hours to find out which groups are not in use.
pub(super) const HOUR: Duration = Duration::from_secs(3_600);
/// Distance between the first epochs of two terms. So no epoch is used twice, unless a group
/// rebalances more often in one term and never commits.
const EPOCHS_PER_TERM: i32 = 1024;

/// The proposed commits of all groups of one home, numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Commits {
    newest: u64,
    /// The result of an earlier commit is unknown, so it may still be applied. The result of this
    /// commit or a later one decides it, because raft applies entries in the order of their proposals.
    decided_by: Option<u64>,
}

#[derive(Debug)]
struct Hosted {
    home: ConsumerHome,
    group: Group,
    /// Number of commits whose result is not known yet.
    committing: usize,
    /// The entry in [`Registry::timers`]. May be earlier than necessary.
    wakes: Option<Duration>,
    bytes: usize,
}

/// A home that this node leads.
#[derive(Debug)]
struct Led {
    /// When this was first seen.
    since: Duration,
    commits: Commits,
    /// Begin of the current hour.
    hour: Duration,
    /// Groups that repeated a commit in this hour. That is not replicated, so only the coordinator
    /// knows that they are in use.
    repeated: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Registry {
    limits: GroupSettings,
    hosted: BTreeMap<String, Hosted>,
    timers: BTreeSet<(Duration, String)>,
    led: BTreeMap<ConsumerHome, Led>,
    next_ticket: Ticket,
    bytes: usize,
}

/// What a change may do to a group that does not exist yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Missing {
    /// Create it. The number is the newest epoch that committed offsets, if any did.
    Create(Option<i32>),
    /// Fail with [`ErrorCode::UNKNOWN_MEMBER_ID`].
    Refuse,
}

impl Registry {
    pub(super) fn new(limits: GroupSettings) -> Self {
        Self {
            limits,
            hosted: BTreeMap::new(),
            timers: BTreeSet::new(),
            led: BTreeMap::new(),
            next_ticket: 0,
            bytes: 0,
        }
    }

    pub(super) fn ticket(&mut self) -> Ticket {
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.next_ticket
    }

    /// Whether the members may send so many more bytes of subscriptions or assignments.
    pub(super) fn has_space(&self, bytes: usize) -> bool {
        self.bytes.saturating_add(bytes) <= BYTES_MAX
    }

    /// A group with members or commits under way.
    pub(super) fn group(&self, home: ConsumerHome, name: &str) -> Option<&Group> {
        self.hosted.get(name).filter(|hosted| hosted.home == home).map(|hosted| &hosted.group)
    }

    pub(super) fn groups(&self, home: ConsumerHome) -> impl Iterator<Item = (&str, &Group)> {
        let hosted = self.hosted.iter().filter(move |(_, hosted)| hosted.home == home);
        hosted.map(|(name, hosted)| (name.as_str(), &hosted.group))
    }

    /// Changes the group `name`, and returns what `change` returns.
    pub(super) fn change<T>(
        &mut self,
        now: Duration,
        (home, name, missing): (ConsumerHome, &str, Missing),
        out: &mut Answers,
        change: impl FnOnce(&mut Group, &mut Answers) -> T,
    ) -> Result<T, ErrorCode> {
        match self.hosted.get(name).map(|hosted| hosted.home.cmp(&home)) {
            Some(Ordering::Less) => self.close(name, ErrorCode::NOT_COORDINATOR, out),
            // The request is from an older term.
            Some(Ordering::Greater) => return Err(ErrorCode::NOT_COORDINATOR),
            Some(Ordering::Equal) | None => {}
        }
        if !self.hosted.contains_key(name) {
            let Missing::Create(committed) = missing else { return Err(ErrorCode::UNKNOWN_MEMBER_ID) };
            if self.hosted.len() >= GROUPS_MAX {
                return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
            }
            self.begin(now, home, name, committed);
        }
        let Some(hosted) = self.hosted.get_mut(name) else { return Err(ErrorCode::UNKNOWN_MEMBER_ID) };
        let result = change(&mut hosted.group, out);
        self.update(name);
        Ok(result)
    }

    /// Checks a commit with `check`, which may refuse it. Then `changes` tells whether it has to be
    /// proposed; its argument tells whether the applied offsets are up to date. Returns the number of
    /// the commit if it is to be proposed. The caller must report its end to [`Registry::settle`].
    pub(super) fn commit(
        &mut self,
        now: Duration,
        (home, name, committed): (ConsumerHome, &str, Option<i32>),
        out: &mut Answers,
        check: impl FnOnce(&mut Group) -> Result<(), ErrorCode>,
        changes: impl FnOnce(bool) -> bool,
    ) -> Result<Option<u64>, ErrorCode> {
        let is_committing = self.hosted.get(name).is_some_and(|hosted| hosted.committing > 0);
        self.change(now, (home, name, Missing::Create(committed)), out, |group, _| check(group))??;
        let commits = self.led(now, home).commits;
        if !changes(!is_committing && commits.decided_by.is_none()) {
            return Ok(None);
        }
        // An empty group was just forgotten again.
        if !self.hosted.contains_key(name) {
            self.begin(now, home, name, committed);
        }
        if let Some(hosted) = self.hosted.get_mut(name) {
            hosted.committing = hosted.committing.saturating_add(1);
        }
        let commits = &mut self.led(now, home).commits;
        commits.newest = commits.newest.saturating_add(1);
        Ok(Some(commits.newest))
    }

    /// A commit has ended. `is_decided` tells whether its result is known.
    pub(super) fn settle(&mut self, home: ConsumerHome, name: &str, commit: u64, is_decided: bool) {
        if let Some(Led { commits, .. }) = self.led.get_mut(&home) {
            if !is_decided {
                commits.decided_by = Some(commits.newest.saturating_add(1));
            } else if commits.decided_by.is_some_and(|first| commit >= first) {
                commits.decided_by = None;
            }
        }
        if let Some(hosted) = self.hosted.get_mut(name).filter(|hosted| hosted.home == home) {
            hosted.committing = hosted.committing.saturating_sub(1);
            self.update(name);
        }
    }

    /// The members show that they are alive. This only moves deadlines back, so the timers stay.
    pub(super) fn hear<T>(
        &mut self,
        home: ConsumerHome,
        name: &str,
        hear: impl FnOnce(&mut Group) -> Result<T, ErrorCode>,
    ) -> Option<Result<T, ErrorCode>> {
        let hosted = self.hosted.get_mut(name).filter(|hosted| hosted.home == home)?;
        Some(hear(&mut hosted.group))
    }

    fn led(&mut self, now: Duration, home: ConsumerHome) -> &mut Led {
        let new = || Led { since: now, commits: Commits::default(), hour: now, repeated: BTreeSet::new() };
        self.led.entry(home).or_insert_with(new)
    }

    /// Adds an empty group. `committed` is its newest epoch that committed offsets, if any did.
    fn begin(&mut self, now: Duration, home: ConsumerHome, name: &str, committed: Option<i32>) {
        let term = i32::try_from(home.term.get()).unwrap_or(i32::MAX);
        let first = term.checked_mul(EPOCHS_PER_TERM).unwrap_or(0);
        // A group that has not committed yet may have members, too.
        let epoch = committed.unwrap_or(0).max(0);
        let until = self.led(now, home).since.saturating_add(self.limits.session);
        let predecessor = Predecessor { epoch, last: first.max(epoch), until, complete: None };
        let group = Group::new(self.limits, predecessor);
        let hosted = Hosted { home, group, committing: 0, wakes: None, bytes: 0 };
        self.hosted.insert(name.to_owned(), hosted);
    }

    /// Sets the timer of a group after a change, or forgets the group.
    fn update(&mut self, name: &str) {
        let Some(hosted) = self.hosted.get_mut(name) else { return };
        let bytes = hosted.group.bytes();
        self.bytes = self.bytes.saturating_sub(hosted.bytes).saturating_add(bytes);
        hosted.bytes = bytes;
        let wakes = hosted.group.deadline();
        if wakes != hosted.wakes {
            if let Some(before) = std::mem::replace(&mut hosted.wakes, wakes) {
                self.timers.remove(&(before, name.to_owned()));
            }
            self.timers.extend(wakes.map(|wakes| (wakes, name.to_owned())));
        }
        if hosted.group.is_idle() && hosted.committing == 0 {
            self.bytes = self.bytes.saturating_sub(hosted.bytes);
            self.hosted.remove(name);
        }
    }

    fn close(&mut self, name: &str, error: ErrorCode, out: &mut Answers) {
        let Some(hosted) = self.hosted.remove(name) else { return };
        self.bytes = self.bytes.saturating_sub(hosted.bytes);
        if let Some(wakes) = hosted.wakes {
            self.timers.remove(&(wakes, name.to_owned()));
        }
        hosted.group.close(error, out);
    }

    /// Notes that a group without members is in use.
    pub(super) fn note_repeated(&mut self, now: Duration, home: ConsumerHome, name: &str) {
        let repeated = &mut self.led(now, home).repeated;
        if !repeated.contains(name) {
            repeated.insert(name.to_owned());
        }
    }

    /// Closes the groups of all homes that this node does not lead any more. Returns the homes whose
    /// hour is over, with the groups that repeated a commit in it.
    pub(super) fn lead(
        &mut self,
        now: Duration,
        homes: &BTreeSet<ConsumerHome>,
        out: &mut Answers,
    ) -> Vec<(ConsumerHome, BTreeSet<String>)> {
        let lost = self.hosted.iter().filter(|(_, hosted)| !homes.contains(&hosted.home));
        let lost: Vec<String> = lost.map(|(name, _)| name.clone()).collect();
        for name in lost {
            self.close(&name, ErrorCode::NOT_COORDINATOR, out);
        }
        self.led.retain(|home, _| homes.contains(home));
        let mut over = Vec::new();
        for home in homes {
            let led = self.led(now, *home);
            if now.saturating_sub(led.hour) >= HOUR {
                led.hour = now;
                over.push((*home, std::mem::take(&mut led.repeated)));
            }
        }
        over
    }

    /// Does what is due at `now`.
    pub(super) fn advance(&mut self, now: Duration, out: &mut Answers) {
        while let Some((wakes, name)) = self.timers.first().filter(|(wakes, _)| *wakes <= now).cloned() {
            self.timers.remove(&(wakes, name.clone()));
            let Some(hosted) = self.hosted.get_mut(&name) else { continue };
            hosted.wakes = None;
            hosted.group.advance(now, out);
            self.update(&name);
        }
    }

    /// When [`Registry::advance`] has something to do.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.timers.first().map(|(wakes, _)| *wakes)
    }
}
