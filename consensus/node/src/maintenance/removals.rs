//! Reports removals of old records to operators, in the node's log output and in its metrics. Each removal
//! should be reported once, even if its proposal timed out.
//!
//! A slow raft group may apply a proposal after the task has stopped waiting. No later pass proposes these
//! records again. So the node remembers the removal, and reports it when the start of the log has reached the
//! end of the removal. The node remembers at most two removals for each log: one from the nodes, and one from
//! the archive.
//!
//! If the proposal was lost and the next leader removes the same records, both nodes report them.
//!
//! Not here: which records are removed (`super::limits`, `super::archiving`).

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{LogId, Offset};

use super::limits::Removal;
use crate::runtime::NodeHandle;

/// Where the removed records were.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// On the nodes, and they leave the log.
    Log,
    /// On the nodes, and the archive keeps them.
    Nodes,
    /// Only in the archive.
    Archive,
}

/// A proposed removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProposedRemoval {
    pub(super) log: LogId,
    pub(super) place: Place,
    pub(super) removal: Removal,
}

impl ProposedRemoval {
    /// The start that this removal raises. `None` if the log is not open on this node.
    fn start(&self, node: &NodeHandle) -> Option<Offset> {
        match self.place {
            Place::Log | Place::Nodes => node.reader(self.log).map(|reader| reader.start()),
            Place::Archive => node.readers().archive_start(self.log),
        }
    }

    fn report(self, node: &NodeHandle) {
        let place = match self.place {
            Place::Log => "from the log",
            Place::Nodes => "from the nodes; the archive has them",
            Place::Archive => "from the archive",
        };
        self.removal.report(node, self.log, place);
    }
}

/// The reports of all tasks of a node.
#[derive(Debug, Default)]
pub(super) struct Removals(Mutex<UnansweredRemovals>);

impl Removals {
    /// Reports a removal if `outcome` confirms it. Remembers it if there is no outcome.
    pub(super) fn note(&self, node: &NodeHandle, proposed: ProposedRemoval, outcome: Option<&Outcome>) {
        if matches!(outcome, None | Some(Outcome::LogStartSet { .. })) {
            let done = self.0.lock().note(proposed, outcome.is_some());
            done.into_iter().for_each(|done| done.report(node));
        }
    }

    /// Reports the remembered removals that have happened since.
    pub(super) fn report_late(&self, node: &NodeHandle) {
        let done = self.0.lock().check(|proposed| proposed.start(node));
        done.into_iter().for_each(|done| done.report(node));
    }
}

/// The last removals without an outcome, by log and by whether only the archive had the records.
#[derive(Debug, Default)]
struct UnansweredRemovals(BTreeMap<(LogId, bool), RememberedRemoval>);

#[derive(Clone, Copy, Debug)]
struct RememberedRemoval {
    proposed: ProposedRemoval,
    /// A removal stays remembered after its report, because a task may have planned the same removal again
    /// meanwhile.
    is_reported: bool,
}

impl UnansweredRemovals {
    /// Replaces the earlier removal of the log. Returns the removals to report.
    fn note(&mut self, mut later: ProposedRemoval, is_confirmed: bool) -> Vec<ProposedRemoval> {
        let key = (later.log, later.place == Place::Archive);
        let mut done = Vec::new();
        if let Some(RememberedRemoval { proposed: earlier, is_reported }) = self.0.remove(&key) {
            if is_reported {
                later.removal.from = later.removal.from.max(earlier.removal.to);
            } else if earlier.removal.to <= later.removal.from {
                done.push(earlier);
            }
        }

        let is_reported = later.removal.to <= later.removal.from;
        if !is_confirmed {
            self.0.insert(key, RememberedRemoval { proposed: later, is_reported });
        } else if !is_reported {
            done.push(later);
        }
        done
    }

    /// Returns the removals to report, and forgets those whose log has no `start`.
    fn check(&mut self, start: impl Fn(&ProposedRemoval) -> Option<Offset>) -> Vec<ProposedRemoval> {
        let mut done = Vec::new();
        self.0.retain(|_, remembered| {
            let Some(start) = start(&remembered.proposed) else { return false };
            if !remembered.is_reported && start >= remembered.proposed.removal.to {
                remembered.is_reported = true;
                done.push(remembered.proposed);
            }
            true
        });
        done
    }
}

#[cfg(test)]
mod tests {
    use tidelog_state::channels::settings::Setting;
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    fn removal(from: u64, to: u64) -> ProposedRemoval {
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let removal = Removal { from: Offset(from), to: Offset(to), setting: Setting::RetentionMs, bytes: 1 };
        ProposedRemoval { log, place: Place::Log, removal }
    }

    /// Regression: a slow group applied a removal after the leader had stopped waiting for the outcome. Neither the
    /// log of the node nor its metrics ever showed these records.
    #[test]
    fn a_removal_without_an_outcome_is_reported_once_after_it_has_happened() {
        let mut unanswered = UnansweredRemovals::default();
        assert_eq!(unanswered.note(removal(0, 10), false), []);
        assert_eq!(unanswered.check(|_| Some(Offset(0))), []);
        assert_eq!(unanswered.check(|_| Some(Offset(10))), [removal(0, 10)]);
        assert_eq!(unanswered.check(|_| Some(Offset(10))), []);
        assert_eq!(unanswered.note(removal(0, 10), true), [], "it was planned again before it happened");
        assert!(unanswered.0.is_empty());
    }

    #[test]
    fn a_later_removal_includes_or_proves_the_earlier_one() {
        let mut unanswered = UnansweredRemovals::default();
        assert_eq!(unanswered.note(removal(0, 10), false), []);
        assert_eq!(unanswered.note(removal(0, 20), true), [removal(0, 20)]);
        assert_eq!(unanswered.note(removal(20, 30), false), []);
        assert_eq!(unanswered.note(removal(30, 40), true), [removal(20, 30), removal(30, 40)]);
        assert!(unanswered.0.is_empty());
    }

    #[test]
    fn a_removal_is_forgotten_with_its_log() {
        let mut unanswered = UnansweredRemovals::default();
        assert_eq!(unanswered.note(removal(0, 10), false), []);
        assert_eq!(unanswered.check(|_| None), []);
        assert!(unanswered.0.is_empty());
    }
}
