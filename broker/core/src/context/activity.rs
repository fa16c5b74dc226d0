//! A client may repeat a login, a refused request or an access thousands of times a second, and the audit log
//! may be unavailable. So this node cannot write a record for each occurrence. It counts them in a table
//! until the audit log has them:
//!
//! 1. The first occurrence of an activity is due for the audit log at once.
//! 2. Its repetitions are due as one record, one [`PERIOD`] after the previous record. If there were no
//!    repetitions, the table forgets the activity.
//! 3. Each client may have a limited number of entries for each kind of activity. Beyond that number, the table
//!    counts the client's further occurrences in one entry without details. If the whole table is full, it also
//!    drops the name of the client.
//!
//! So none of these requests waits for the audit log, and one noisy client cannot hide another client.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use serde::Serialize;
use tidelog_messages::access::Principal;
use tidelog_wire::ids::TimestampMs;

/// The time between two records of the same thing.
const PERIOD: Duration = Duration::from_secs(60);
/// Most entries of one kind with details. As many more may count further occurrences.
const ENTRIES_MAX: usize = 8_192;

/// What a client has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ActivityKind {
    Login,
    FailedLogin,
    Refusal,
    Read,
    Write,
}

impl ActivityKind {
    /// Most entries of one client.
    const fn share(self) -> usize {
        match self {
            Self::FailedLogin | Self::Refusal => 64,
            Self::Login | Self::Read | Self::Write => 2_048,
        }
    }
}

/// Something that a client has done. Equal values are repetitions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Activity {
    pub(crate) kind: ActivityKind,
    pub(crate) principal: Option<Principal>,
    pub(crate) address: Option<IpAddr>,
    /// The channel of an access, or else one line for people. `None` for the occurrences beyond a share.
    pub(crate) subject: Option<String>,
}

/// The key by which entries are limited. A client without a principal is identified by its address.
type Client = (ActivityKind, Option<Principal>, Option<IpAddr>);

impl Activity {
    fn client(&self) -> Client {
        (self.kind, self.principal.clone(), self.address.filter(|_| self.principal.is_none()))
    }
}

/// The content of one record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ActivityCount {
    pub(crate) activity: Activity,
    /// The time of the first of these occurrences.
    pub(crate) time: TimestampMs,
    pub(crate) count: u64,
}

#[derive(Debug)]
struct Entry {
    due: Duration,
    /// The time of the first occurrence that no record has.
    time: TimestampMs,
    count: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ActivityTable {
    entries: BTreeMap<Activity, Entry>,
    of_clients: BTreeMap<Client, usize>,
    of_kinds: BTreeMap<ActivityKind, usize>,
}

impl ActivityTable {
    pub(super) fn note(&mut self, activity: Activity, time: TimestampMs) {
        let activity = self.within_limits(activity);
        if !self.entries.contains_key(&activity) {
            *self.of_clients.entry(activity.client()).or_default() += 1;
            *self.of_kinds.entry(activity.kind).or_default() += 1;
        }

        let entry = self.entries.entry(activity).or_insert(Entry { due: Duration::ZERO, time, count: 0 });
        if entry.count == 0 {
            entry.time = time;
        }
        entry.count = entry.count.saturating_add(1);
    }

    /// `activity`, without the details for which the table has no space.
    fn within_limits(&self, activity: Activity) -> Activity {
        if self.entries.contains_key(&activity) {
            return activity;
        }

        let client = activity.client();
        let of_kind = self.of_kinds.get(&activity.kind).copied().unwrap_or(0);
        let of_client = self.of_clients.get(&client).copied().unwrap_or(0);
        if of_kind < ENTRIES_MAX && of_client < activity.kind.share() {
            return activity;
        }

        let (kind, principal, address) = client;
        let further = Activity { kind, principal, address, subject: None };
        if of_kind < 2 * ENTRIES_MAX || self.entries.contains_key(&further) {
            further
        } else {
            Activity { principal: None, address: None, ..further }
        }
    }

    /// Takes the records that are due `now`, the oldest first.
    pub(crate) fn take_due(&mut self, now: Duration) -> Vec<ActivityCount> {
        let idle = self.entries.extract_if(.., |_, entry| entry.due <= now && entry.count == 0);
        for (activity, _) in idle {
            release(&mut self.of_clients, &activity.client());
            release(&mut self.of_kinds, &activity.kind);
        }

        let mut due = Vec::new();
        for (activity, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.due <= now) {
            due.push(ActivityCount {
                activity: activity.clone(),
                time: entry.time,
                count: std::mem::take(&mut entry.count),
            });
            entry.due = now.saturating_add(PERIOD);
        }

        due.sort_by_key(|counted| counted.time);
        due
    }
}

fn release<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        Some(_) | None => drop(counts.remove(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(user: &str, subject: &str) -> Activity {
        let principal = Some(Principal::User(user.to_owned()));
        Activity { kind: ActivityKind::Refusal, principal, address: None, subject: Some(subject.to_owned()) }
    }

    #[test]
    fn the_first_occurrence_is_due_at_once_and_its_repetitions_after_a_period() {
        let mut table = ActivityTable::default();
        let counted = |time, count| ActivityCount {
            activity: refusal("eve", "orders"),
            time: TimestampMs(time),
            count,
        };
        table.note(refusal("eve", "orders"), TimestampMs(1));
        assert_eq!(table.take_due(Duration::ZERO), [counted(1, 1)]);

        (2..1_002).for_each(|time| table.note(refusal("eve", "orders"), TimestampMs(time)));
        assert_eq!(table.take_due(PERIOD / 2), []);
        assert_eq!(table.take_due(PERIOD), [counted(2, 1_000)]);
        assert_eq!(table.take_due(2 * PERIOD), []);
        assert!(table.entries.is_empty() && table.of_clients.is_empty() && table.of_kinds.is_empty());
    }

    #[test]
    fn a_noisy_client_hides_no_other_one_and_all_its_occurrences_count() {
        let mut table = ActivityTable::default();
        (0..20_000).for_each(|number| table.note(refusal("eve", &number.to_string()), TimestampMs(1)));
        table.note(refusal("bob", "orders"), TimestampMs(2));
        let due = table.take_due(Duration::ZERO);
        assert_eq!(due.len(), ActivityKind::Refusal.share() + 2);
        assert_eq!(due.iter().map(|counted| counted.count).sum::<u64>(), 20_001);
        assert_eq!(due.last().unwrap().activity, refusal("bob", "orders"));
    }

    #[test]
    fn many_clients_do_not_grow_the_table_without_a_limit() {
        let mut table = ActivityTable::default();
        (0..3 * ENTRIES_MAX)
            .for_each(|number| table.note(refusal(&number.to_string(), "orders"), TimestampMs(1)));
        assert_eq!(table.entries.len(), 2 * ENTRIES_MAX + 1);
    }
}
