//! A value that clients overwrite: which of its values may a read return?
//!
//! A write takes effect at one moment between its begin and its end on a node. If it was not acknowledged, it may also
//! never do so. So a value is outdated once a write that began after the end of its own has been acknowledged. This
//! is Lamport's regular register ("On Interprocess Communication", 1986).

use std::collections::BTreeMap;

use crate::schedule::Micros;

/// How a write has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Acknowledged,
    /// With an error that says that it has no effect.
    Refused,
    /// With another error, with its connection, or with its node.
    Unknown,
}

#[derive(Debug)]
struct Write<V> {
    value: V,
    began: Micros,
    ended: Option<(Micros, WriteOutcome)>,
}

/// The writes of a value, by the number of their request.
#[derive(Debug)]
pub(crate) struct Register<V>(BTreeMap<u64, Write<V>>);

impl<V> Default for Register<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V> Register<V> {
    pub(crate) fn begins(&mut self, number: u64, value: V, now: Micros) {
        self.0.insert(number, Write { value, began: now, ended: None });
    }

    pub(crate) fn ends(&mut self, number: u64, ending: WriteOutcome, now: Micros) {
        if let Some(write) = self.0.get_mut(&number) {
            write.ended = Some((now, ending));
        }
    }

    /// The values that a read may return now, if it must see everything from before `since`. `None` stands for the
    /// state before the first write.
    pub(crate) fn possible(&self, since: Micros) -> Vec<Option<&V>> {
        let is_seen =
            |write: &&Write<V>| matches!(write.ended, Some((at, WriteOutcome::Acknowledged)) if at < since);
        let newest = self.0.values().filter(is_seen).map(|write| write.began).max();
        let is_possible = |write: &&Write<V>| {
            write.ended.is_none_or(|(at, ending)| ending != WriteOutcome::Refused && Some(at) >= newest)
        };
        let written = self.0.values().filter(is_possible).map(|write| Some(&write.value));
        newest.is_none().then_some(None).into_iter().chain(written).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_outdated_once_a_later_write_is_acknowledged() {
        let mut register = Register::default();
        let writes = [
            ("lost", 1, 2, WriteOutcome::Unknown),
            ("slow", 3, 6, WriteOutcome::Unknown),
            ("good", 4, 5, WriteOutcome::Acknowledged),
            ("refused", 7, 8, WriteOutcome::Refused),
        ];

        for (value, began, ended, ending) in writes {
            register.begins(began, value, Micros(began));
            register.ends(began, ending, Micros(ended));
        }
        assert_eq!(register.possible(Micros(5)), [None, Some(&"lost"), Some(&"slow"), Some(&"good")]);
        assert_eq!(register.possible(Micros(9)), [Some(&"slow"), Some(&"good")]);
    }
}
