//! **Cursors keep their position**: on every replica, a cursor is where it was last set. It belongs
//! to one generation of its channel.
//!
//! If a channel is created again, its cursors keep their names. They are at its first offset until
//! a client moves them (docs/design/generations.md).
//!
//! The checker gets each request to set or delete a cursor, and each confirmation. A request
//! without a response may take effect at any later time, so its position stays possible. A lagging
//! replica may show an older position, but never one that no client requested.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::{Result, Violation};

const PROPERTY: &str = "cursors keep their position";

/// The position of a cursor. `None` if it does not exist.
pub(crate) type CursorPosition = Option<Offset>;

#[derive(Debug, Default)]
pub(crate) struct Cursors {
    logs: BTreeMap<LogId, BTreeMap<String, CursorHistory>>,
    /// The logs with those that they continue.
    continued: BTreeSet<(LogId, LogId)>,
}

#[derive(Debug, Default)]
struct CursorHistory {
    /// The last confirmed position.
    last: CursorPosition,
    /// Positions of requests without a response.
    open: Vec<CursorPosition>,
    /// All requested positions.
    ever: BTreeSet<CursorPosition>,
    /// The cursor may be at the first offset of the log, because an earlier generation may have had
    /// it.
    inherited: bool,
    /// Whether a request was confirmed. The inherited position is then no longer possible.
    is_confirmed: bool,
}

impl Cursors {
    /// Records a request to set or delete a cursor, before the client sends it.
    pub(crate) fn tried(&mut self, log: LogId, name: &str, place: CursorPosition) {
        let known = self.logs.entry(log).or_default().entry(name.to_owned()).or_default();
        known.open.push(place);
        known.ever.insert(place);
    }

    /// Records that `log` may inherit the cursors of `before`, the same partition of an earlier
    /// generation.
    pub(crate) fn continues(&mut self, log: LogId, before: LogId) {
        if !self.continued.insert((log, before)) {
            return;
        }

        let names: Vec<String> =
            self.logs.get(&before).into_iter().flatten().map(|(name, _)| name.clone()).collect();
        for name in names {
            let known = self.logs.entry(log).or_default().entry(name).or_default();
            known.inherited = true;
            // The first offset is never above the log start. So a cursor there is shown at the log
            // start, like one at offset 0.
            known.ever.insert(Some(Offset(0)));
        }
    }

    /// Records that a client received the confirmation of its request.
    pub(crate) fn confirmed(&mut self, log: LogId, name: &str, place: CursorPosition) {
        let known = self.logs.entry(log).or_default().entry(name.to_owned()).or_default();
        known.last = place;
        known.is_confirmed = true;
        if let Some(at) = known.open.iter().position(|open| *open == place) {
            known.open.remove(at);
        }
    }

    /// Checks the cursors of `log` on `node`. `start` is the log start there: no cursor is shown
    /// below it. `all` means that the replica has applied all requests. Otherwise it may lag.
    ///
    /// # Errors
    /// A cursor was never set in this generation, or is not where it was set.
    pub(crate) fn found(
        &self,
        node: NodeId,
        log: LogId,
        start: Offset,
        found: &BTreeMap<String, Offset>,
        all: bool,
    ) -> Result<()> {
        let broken = |seen: String| Err(Violation::of(PROPERTY, format!("log {log} on node {node}: {seen}")));
        let nothing = BTreeMap::new();
        let known = self.logs.get(&log).unwrap_or(&nothing);
        if let Some((name, at)) = found.iter().find(|(name, _)| !known.contains_key(*name)) {
            return broken(format!("cursor {name} is at {at}, but was never set in this generation"));
        }

        for (name, known) in known {
            let shown = |place: &CursorPosition| place.map(|offset| offset.max(start));
            let here = found.get(name).copied();
            let possible = match all {
                true => {
                    let inherited = known.inherited && !known.is_confirmed && here == Some(start);
                    shown(&known.last) == here
                        || inherited
                        || known.open.iter().any(|open| shown(open) == here)
                }
                false => here.is_none() || known.ever.iter().any(|ever| shown(ever) == here),
            };

            if !possible {
                return broken(format!(
                    "cursor {name} is at {here:?}, log start {start}, expected {known:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn at(name: &str, offset: u64) -> BTreeMap<String, Offset> {
        BTreeMap::from([(name.to_owned(), Offset(offset))])
    }

    #[test]
    fn a_cursor_that_is_not_where_it_was_set_is_a_violation() {
        let mut checker = Cursors::default();
        checker.tried(LOG, "a", Some(Offset(3)));
        checker.confirmed(LOG, "a", Some(Offset(3)));
        checker.tried(LOG, "a", Some(Offset(5)));
        checker.confirmed(LOG, "a", Some(Offset(5)));

        let found = |start, found: &BTreeMap<String, Offset>, all| {
            checker.found(NodeId(0), LOG, Offset(start), found, all)
        };
        assert_eq!(found(0, &at("a", 5), true), Ok(()));
        assert_eq!(found(7, &at("a", 7), true), Ok(()), "the log start is above the position");
        assert!(found(0, &at("a", 3), true).is_err(), "an older position");
        assert_eq!(found(0, &at("a", 3), false), Ok(()), "a lagging replica");
        assert!(found(0, &at("a", 4), false).is_err(), "a position that no client requested");
        assert!(found(0, &BTreeMap::new(), true).is_err(), "the cursor is missing");
        assert!(found(0, &at("b", 0), false).is_err(), "a cursor that was never set in this generation");
    }

    #[test]
    fn an_inherited_cursor_is_at_the_first_offset_until_it_is_moved() {
        let next = LogId { generation: Generation(2), ..LOG };
        let mut checker = Cursors::default();
        checker.tried(LOG, "a", Some(Offset(3)));
        checker.continues(next, LOG);

        let found =
            |checker: &Cursors, offset| checker.found(NodeId(0), next, Offset(5), &at("a", offset), true);
        assert_eq!(found(&checker, 5), Ok(()));
        assert!(found(&checker, 6).is_err());
        checker.tried(next, "a", Some(Offset(6)));
        checker.confirmed(next, "a", Some(Offset(6)));
        assert_eq!(found(&checker, 6), Ok(()));
        assert!(found(&checker, 5).is_err());

        let oldest = LogId { generation: Generation(0), ..LOG };
        checker.tried(oldest, "a", Some(Offset(1)));
        checker.continues(next, oldest);
        assert!(found(&checker, 5).is_err(), "a generation that the checker sees late excuses nothing");
    }

    #[test]
    fn a_request_without_a_response_may_have_taken_effect() {
        let mut checker = Cursors::default();
        checker.tried(LOG, "a", Some(Offset(3)));
        checker.tried(LOG, "a", None);
        checker.confirmed(LOG, "a", None);
        for found in [BTreeMap::new(), at("a", 3)] {
            assert_eq!(checker.found(NodeId(0), LOG, Offset(0), &found, true), Ok(()));
        }
    }
}
