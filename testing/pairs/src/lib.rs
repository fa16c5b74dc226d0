//! Records which features and faults have met in the seeds of a random test.
//!
//! Each feature may work alone, and lose records together with another one. Counters of single events
//! cannot show that a test has never combined the two.
//!
//! 1. A test names all its features and faults ([`Pairs::new`]).
//! 2. After each seed it reports those that took effect ([`Pairs::add`]). A setting that was drawn but
//!    changed nothing does not count.
//! 3. At the end it prints the pairs that no seed has had.

use std::collections::BTreeSet;
use std::fmt;

/// The name of a feature or a fault.
pub type Name = &'static str;

/// The features and faults of a test, and the pairs of them that have occurred in one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs {
    names: BTreeSet<Name>,
    /// Each pair is in both orders. A name that has occurred has met itself.
    met: BTreeSet<(Name, Name)>,
}

impl Pairs {
    /// None of these features and faults has occurred yet.
    pub fn new(names: impl IntoIterator<Item = Name>) -> Self {
        Self { names: names.into_iter().collect(), met: BTreeSet::new() }
    }

    /// Records what took effect in one seed. A new name counts like those of [`Pairs::new`].
    pub fn add(&mut self, happened: impl IntoIterator<Item = Name>) {
        let happened: BTreeSet<Name> = happened.into_iter().collect();
        for first in &happened {
            self.met.extend(happened.iter().map(|second| (*first, *second)));
        }
        self.names.extend(happened);
    }

    /// The pairs that no seed has had, each once and in alphabetical order.
    #[must_use]
    pub fn never(&self) -> Vec<(Name, Name)> {
        self.all().filter(|pair| !self.met.contains(pair)).collect()
    }

    fn all(&self) -> impl Iterator<Item = (Name, Name)> {
        self.names.iter().flat_map(|first| self.names.range(*first..).skip(1).map(|second| (*first, *second)))
    }
}

/// Whole lines: the number of missing pairs, the names that never occurred, and the missing pairs of the
/// other names.
impl fmt::Display for Pairs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let never = self.never();
        writeln!(
            out,
            "pairs of features and faults that never met: {} of {}",
            never.len(),
            self.all().count()
        )?;

        let (present, absent): (Vec<Name>, Vec<Name>) =
            self.names.iter().partition(|name| self.met.contains(&(**name, **name)));
        if !absent.is_empty() {
            writeln!(out, "  never occurred: {}", absent.join(", "))?;
        }

        for name in &present {
            let own = never.iter().filter(|(first, second)| first == name && present.contains(second));
            let others: Vec<Name> = own.map(|(_, second)| *second).collect();
            if !others.is_empty() {
                writeln!(out, "  {name} never met: {}", others.join(", "))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_names_meet_only_within_one_seed() {
        let mut pairs = Pairs::new(["queues", "crash", "archive"]);
        pairs.add(["queues", "crash"]);
        pairs.add(["crash", "archive"]);
        assert_eq!(pairs.never(), [("archive", "queues")]);
        pairs.add(["queues", "archive"]);
        assert_eq!(pairs.never(), []);
    }

    #[test]
    fn a_name_that_never_occurred_is_printed_once() {
        let mut pairs = Pairs::new(["archive", "crash", "quotas"]);
        pairs.add(["archive"]);
        pairs.add(["crash", "queues"]);
        let expected = [
            "pairs of features and faults that never met: 5 of 6",
            "  never occurred: quotas",
            "  archive never met: crash, queues",
        ];
        assert_eq!(pairs.to_string().lines().collect::<Vec<_>>(), expected);
    }
}
