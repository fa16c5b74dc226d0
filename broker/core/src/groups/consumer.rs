//! A classic rebalance waits for all members of a consumer group. With the consumer protocol ([KIP-848]), the
//! coordinator (the node that manages the consumer group) assigns the partitions, and each member moves on by
//! itself. This module is such a group. It is a state machine without clock, sockets or tasks.
//!
//! Members send only heartbeats, and the group answers each heartbeat at once:
//! 1. *Assign.* If a member has joined, left or changed its subscription, or if topics have changed, the
//!    group enters a new epoch, at most every 200 ms. Each member gets a *target*: the partitions that it
//!    will have (`assignors`).
//! 2. *Release.* A member learns which partitions it must give up. It confirms the release with the next
//!    heartbeat in which it owns none of them. The group removes a member that takes longer than its
//!    rebalance timeout.
//! 3. *Take.* The member enters the epoch of the group, and gets the partitions of its target that no member
//!    holds. It asks every second for the other partitions.
//!
//! So a partition never has two members, and members keep reading the partitions that do not move.
//!
//! The coordinator saves the group whenever a member, its subscription, its epoch or its partitions change.
//! The next coordinator continues from there. It assigns again only if the topics differ from the topics of
//! the last assignment.
//!
//! [KIP-848]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-848%3A+The+Next+Generation+of+the+Consumer+Rebalance+Protocol

pub(super) mod assignors;
pub(super) mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::kafka::ErrorCode;
use tidelog_state::groups::{Membership, MembershipChange};
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::LogId;

use super::messages::{Heartbeat, HeartbeatAnswer, Sender};
use super::patterns::Pattern;
use super::positions::Topic;
use super::stored::{CONSUMER_KIND, UnsavedChanges, read_members};
use crate::limits::GroupSettings;
use assignors::{Assignor, Plan};
use members::{AWAY, ConsumerMember};

/// Members send a heartbeat this often.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(3);
/// A member that waits for partitions sends a heartbeat this often.
const WAITING_EVERY: Duration = Duration::from_secs(1);
/// Least time between two assignments. So a thousand members that start together cause few of them.
const ASSIGN_EVERY: Duration = Duration::from_millis(200);
/// The group looks this often whether its topics have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Finds a topic by its name.
pub(super) type TopicLookup<'a> = &'a dyn Fn(&str) -> Option<Topic>;

/// Whether the targets fit the members and topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Targets {
    /// They fit the topics with this digest.
    Current(u64),
    /// As `Current`, according to the last coordinator. This coordinator has not compared the topics yet.
    Loaded(u64),
    #[default]
    Outdated,
}

#[derive(Debug, Default)]
pub(super) struct ConsumerProtocolGroup {
    pub(super) limits: GroupSettings,
    /// Increased by each assignment.
    pub(super) epoch: i32,
    pub(super) unsaved: UnsavedChanges,
    pub(super) members: BTreeMap<String, ConsumerMember>,
    /// The partitions that members may read, or whose release they have not confirmed yet.
    held: BTreeSet<LogId>,
    /// All topics to which members subscribe, as the last assignment found them.
    topics: BTreeMap<String, Option<Topic>>,
    /// The topics that the pattern of a member selects.
    pub(super) matching: BTreeMap<Pattern, Arc<BTreeSet<String>>>,
    /// Memory for `topics` and `matching`.
    topics_bytes: usize,
    targets: Targets,
    next_assignment: Duration,
    next_check: Duration,
}

impl ConsumerProtocolGroup {
    /// An empty group. Its epochs are above `epoch`.
    pub(super) fn new(limits: GroupSettings, epoch: i32) -> Self {
        Self { limits, epoch: epoch.checked_add(1).unwrap_or(1), ..Self::default() }
    }

    /// The group that [`ConsumerProtocolGroup::save`] has saved. `from` has its state, without the first byte.
    pub(super) fn load(
        limits: GroupSettings,
        now: Duration,
        from: &mut FieldReader<'_>,
        stored: &Membership,
    ) -> Result<Self, MalformedField> {
        let targets = from.get::<Option<u64>>("topics")?.map_or(Targets::Outdated, Targets::Loaded);
        let members =
            read_members(&stored.members, |from| ConsumerMember::decode(now, limits.session, from))?;
        let held = members.values().flat_map(|member| member.assigned.iter().chain(&member.releasing));
        let held = held.copied().collect();
        Ok(Self { epoch: stored.epoch, members, held, targets, ..Self::new(limits, 0) })
    }

    pub(super) fn save(&mut self) -> MembershipChange {
        let topics = match self.targets {
            Targets::Current(topics) | Targets::Loaded(topics) => Some(topics),
            Targets::Outdated => None,
        };
        let mut out = FieldWriter::new();
        out.put(&CONSUMER_KIND).put(&topics);
        self.unsaved.take(self.epoch, out, &self.members, ConsumerMember::encode)
    }

    /// The patterns of members for which the group knows no topics yet. It assigns nothing until it does.
    pub(super) fn unmatched(&self) -> impl Iterator<Item = &Pattern> {
        let patterns = self.members.values().map(|member| &member.pattern);
        patterns.filter(|pattern| !pattern.text.is_empty() && !self.matching.contains_key(pattern))
    }

    /// A member joins, leaves, or shows that it is alive. `find` returns the topics that exist now.
    pub(super) fn heartbeat(
        &mut self,
        now: Duration,
        mut beat: Heartbeat,
        find: TopicLookup<'_>,
    ) -> Result<HeartbeatAnswer, ErrorCode> {
        if beat.is_leaving() {
            return self.leave(now, &beat);
        }

        let wants_assignment = beat.is_joining() || beat.has_all_fields();
        self.admit(&beat)?;
        let id = beat.sender.member_id.clone();
        let owned = beat.owned.take();
        self.update(now, beat);

        if self.unmatched().next().is_none() {
            self.check_topics(now, find);
            if self.targets == Targets::Outdated && now >= self.next_assignment {
                self.assign(now, find);
            }
        }

        let epoch = self.epoch;
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let progress = |member: &ConsumerMember| (member.epoch, member.releasing.len());
        let before = progress(member);
        let has_changed = member.reconcile(now, epoch, owned.as_ref(), &mut self.held);
        if has_changed || progress(member) != before {
            self.unsaved.note(&id);
        }

        let waits = self.targets == Targets::Outdated || member.waits();
        let answer = HeartbeatAnswer {
            epoch: member.epoch,
            next_after: if waits { WAITING_EVERY } else { HEARTBEAT_EVERY },
            assignment: (wants_assignment || has_changed).then(|| member.assigned.clone()),
            member_id: id,
        };
        self.assert_consistent();
        Ok(answer)
    }

    /// Checks that `held` has as many partitions as all members together.
    fn assert_consistent(&self) {
        debug_assert_eq!(
            self.held.len(),
            self.members.values().map(|member| member.assigned.len() + member.releasing.len()).sum::<usize>(),
            "a partition has one member, until that member has confirmed its release"
        );
    }

    /// A member need not confirm the release of partitions that no longer exist. Answers leave them out, so it may
    /// see no change that it could confirm.
    pub(super) fn release_deleted(&mut self, id: &str, exists: impl Fn(&LogId) -> bool) {
        let Some(member) = self.members.get_mut(id) else { return };
        for log in member.releasing.extract_if(.., |log| !exists(log)) {
            self.held.remove(&log);
            self.unsaved.note(id);
        }
    }

    /// Notices topics that were created, deleted or enlarged.
    fn check_topics(&mut self, now: Duration, find: TopicLookup<'_>) {
        if let Targets::Loaded(saved) = self.targets {
            let is_same = self.find_topics(find) == saved;
            self.targets = if is_same { Targets::Current(saved) } else { Targets::Outdated };
        }
        if now < self.next_check {
            return;
        }

        self.next_check = now.saturating_add(CHECK_INTERVAL);
        if self.topics.iter().any(|(name, known)| find(name) != *known) {
            self.targets = Targets::Outdated;
        }
    }

    /// Looks up all topics to which members subscribe. Returns their digest. Another release may compute another
    /// one, which costs one assignment.
    fn find_topics(&mut self, find: TopicLookup<'_>) -> u64 {
        let patterns: BTreeSet<&Pattern> = self.members.values().map(|member| &member.pattern).collect();
        self.matching.retain(|pattern, _| patterns.contains(pattern));
        let names = self.members.values().flat_map(|member| &member.names);
        let names: BTreeSet<&String> =
            names.chain(self.matching.values().flat_map(|names| &**names)).collect();
        self.topics = names.into_iter().map(|name| (name.clone(), find(name))).collect();

        let names = self.topics.keys().chain(self.matching.values().flat_map(|names| &**names));
        let bytes = names.map(|name| name.len().saturating_add(size_of::<(String, Topic)>()));
        self.topics_bytes = bytes.fold(0, usize::saturating_add);
        let mut digest = DefaultHasher::new();
        (&self.topics, self.matching.values().collect::<Vec<_>>()).hash(&mut digest);
        digest.finish()
    }

    /// Begins an epoch with new targets.
    fn assign(&mut self, now: Duration, find: TopicLookup<'_>) {
        self.targets = Targets::Current(self.find_topics(find));
        let targets = self.assignor().assign(&self.plan());
        debug_assert_eq!(targets.len(), self.members.len(), "the assignor gives each member a target");
        for ((id, member), target) in self.members.iter_mut().zip(targets) {
            if member.target != target {
                member.target = target;
                self.unsaved.note(id);
            }
            if member.is_away() {
                member.release_all_but_target(&mut self.held);
            }
        }

        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.unsaved.note_state();
        self.next_assignment = now.saturating_add(ASSIGN_EVERY);
    }

    /// The assignor that most members prefer.
    pub(super) fn assignor(&self) -> Assignor {
        let preferring = |wanted| self.members.values().filter(|member| member.assignor == wanted).count();
        if preferring(Assignor::Range) > preferring(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    /// Who may get what. Members with the same subscription share one entry, because there may be many.
    fn plan(&self) -> Plan<'_> {
        let mut topics: Vec<(Topic, &str)> =
            self.topics.iter().filter_map(|(name, topic)| Some(((*topic)?, name.as_str()))).collect();
        topics.sort_unstable_by_key(|(topic, _)| topic.generation);

        let places: BTreeMap<&str, usize> =
            topics.iter().enumerate().map(|(place, (_, name))| (*name, place)).collect();
        let mark = |wanted: &mut Vec<bool>, names: &BTreeSet<String>| {
            for place in names.iter().filter_map(|name| places.get(name.as_str())) {
                if let Some(is_wanted) = wanted.get_mut(*place) {
                    *is_wanted = true;
                }
            }
        };

        let nothing = vec![false; topics.len()];
        let of_pattern = self.matching.iter().map(|(pattern, names)| {
            let mut wanted = nothing.clone();
            mark(&mut wanted, names);
            (pattern, wanted)
        });
        let of_pattern: BTreeMap<&Pattern, Vec<bool>> = of_pattern.collect();
        let mut known = BTreeMap::new();
        let mut subscriptions = Vec::new();
        let members = self.members.values().map(|member| {
            let subscription = *known.entry((&member.names, &member.pattern)).or_insert_with(|| {
                let mut wanted = of_pattern.get(&member.pattern).unwrap_or(&nothing).clone();
                mark(&mut wanted, &member.names);
                subscriptions.push(wanted);
                subscriptions.len().saturating_sub(1)
            });
            (subscription, &member.target)
        });
        let members = members.collect();
        Plan { topics: topics.into_iter().map(|(topic, _)| topic).collect(), subscriptions, members }
    }

    /// Kafka's name of the state.
    pub(super) fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else if self.targets == Targets::Outdated {
            "Assigning"
        } else if self.members.values().any(|member| member.epoch != self.epoch || member.waits()) {
            "Reconciling"
        } else {
            "Stable"
        }
    }

    pub(super) fn subscribed(&self) -> BTreeSet<String> {
        let names = self.members.values().flat_map(|member| &member.names);
        names.chain(self.matching.values().flat_map(|names| &**names)).cloned().collect()
    }

    /// About as many bytes as members make this node hold.
    pub(super) fn bytes(&self) -> usize {
        let members = self.members.iter().map(|(id, member)| id.len().saturating_add(member.bytes()));
        members.fold(self.topics_bytes, usize::saturating_add)
    }

    /// Checks that the sender of a heartbeat is a member, or makes it one.
    fn admit(&mut self, beat: &Heartbeat) -> Result<(), ErrorCode> {
        let id = &beat.sender.member_id;
        let same_instance = self.with_instance(beat.sender.instance_id.as_deref());
        if beat.is_joining() {
            if !beat.has_all_fields() || beat.owned.as_ref().is_some_and(|owned| !owned.is_empty()) {
                return Err(ErrorCode::INVALID_REQUEST);
            }
            if let Some(old) = same_instance.filter(|old| old != id) {
                return self.replace(&old, id);
            }
            return if self.members.contains_key(id) { Ok(()) } else { self.add(beat) };
        }

        if same_instance.is_some_and(|owner| owner != *id) {
            return Err(ErrorCode::FENCED_INSTANCE_ID);
        }

        let member = self.members.get(id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let is_repeated = beat.epoch == member.epoch_before
            && beat.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
        if beat.epoch == member.epoch || is_repeated { Ok(()) } else { Err(ErrorCode::FENCED_MEMBER_EPOCH) }
    }

    /// The id of the member with an instance id.
    fn with_instance(&self, instance_id: Option<&str>) -> Option<String> {
        let instance_id = instance_id?;
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.instance_id.as_deref() == Some(instance_id));
        found.map(|(id, _)| id.clone())
    }

    /// A static member has restarted. It continues with the partitions of its earlier process.
    fn replace(&mut self, old: &str, new: &str) -> Result<(), ErrorCode> {
        if self.members.contains_key(new) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if self.members.get(old).is_some_and(|member| !member.is_away()) {
            return Err(ErrorCode::UNRELEASED_INSTANCE_ID);
        }

        let member = self.members.remove(old).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        self.members.insert(new.to_owned(), member);
        self.unsaved.note(old);
        self.unsaved.note(new);
        Ok(())
    }

    fn add(&mut self, beat: &Heartbeat) -> Result<(), ErrorCode> {
        if self.members.len() >= self.limits.members_max {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }

        let Sender { member_id, instance_id } = &beat.sender;
        self.members.insert(member_id.clone(), ConsumerMember::new(instance_id.clone()));
        self.unsaved.note(member_id);
        self.targets = Targets::Outdated;
        Ok(())
    }

    /// Notes what a heartbeat says about its sender, and about the topics of patterns.
    fn update(&mut self, now: Duration, mut beat: Heartbeat) {
        let Some(member) = self.members.get_mut(&beat.sender.member_id) else { return };
        member.session_end = now.saturating_add(self.limits.session);
        let mut is_outdated = member.subscribe(&mut beat);
        if member.describe(&mut beat) || is_outdated {
            self.unsaved.note(&beat.sender.member_id);
        }

        for (pattern, topics) in beat.matching {
            let before = self.matching.insert(pattern, Arc::clone(&topics));
            is_outdated |= before.is_some_and(|before| before != topics);
        }
        if is_outdated {
            self.targets = Targets::Outdated;
        }
    }

    /// The member leaves, or its process restarts.
    fn leave(&mut self, now: Duration, beat: &Heartbeat) -> Result<HeartbeatAnswer, ErrorCode> {
        let member = self.members.get_mut(&beat.sender.member_id);
        match member.filter(|member| beat.epoch == AWAY && member.instance_id.is_some()) {
            Some(member) => {
                member.epoch = AWAY;
                member.session_end = now.saturating_add(self.limits.session);
                member.release_all_but_target(&mut self.held);
                self.unsaved.note(&beat.sender.member_id);
            }
            None => self.remove(&beat.sender)?,
        }

        self.assert_consistent();

        let member_id = beat.sender.member_id.clone();
        Ok(HeartbeatAnswer { member_id, epoch: beat.epoch, next_after: Duration::ZERO, assignment: None })
    }

    /// Removes a member. An administrator names a static member by its instance id alone.
    pub(super) fn remove(&mut self, sender: &Sender) -> Result<(), ErrorCode> {
        let mut id = sender.member_id.clone();
        if let Some(owner) = self.with_instance(sender.instance_id.as_deref()) {
            if !id.is_empty() && id != owner {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
            id = owner;
        }

        let member = self.members.remove(&id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        self.held.retain(|log| !member.assigned.contains(log) && !member.releasing.contains(log));
        self.unsaved.note(&id);
        self.targets = Targets::Outdated;
        Ok(())
    }

    /// Checks that the sender is a member of this epoch. It may use its last epoch for `logs` that it
    /// still has, because the answer with the new epoch may be on its way.
    pub(super) fn check(&self, sender: &Sender, epoch: i32, logs: &BTreeSet<LogId>) -> Result<(), ErrorCode> {
        let member = self.members.get(&sender.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let is_late = epoch == member.epoch_before && logs.is_subset(&member.assigned);
        if epoch == member.epoch || is_late { Ok(()) } else { Err(ErrorCode::STALE_MEMBER_EPOCH) }
    }

    /// Removes members that are silent, or that take too long to release partitions.
    pub(super) fn advance(&mut self, now: Duration) {
        let expired = self.members.iter().filter(|(_, member)| member.expires() <= now);
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        for member_id in expired {
            let removed = self.remove(&Sender { member_id, instance_id: None });
            debug_assert!(removed.is_ok(), "the member was found above");
        }
    }

    /// When [`ConsumerProtocolGroup::advance`] has something to do, if no request comes before.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.members.values().map(ConsumerMember::expires).min()
    }
}
