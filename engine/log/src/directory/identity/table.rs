//! The decision table for the two copies of the identity of a data directory. The identity says to which
//! cluster and node the directory belongs.
//!
//! Each copy may be valid, missing, damaged, unreadable or from a newer release, and a start needs a defined
//! action for each pair. The action depends on the state of each copy, and on whether both copies name the
//! same owner: the same cluster, node and incarnation (the random id of one formatting). The order of the
//! copies does not matter.
//!
//! Every pair of observations matches exactly one row, and every row has its own scenario in
//! `tests/scenarios/recovery_rows`. `docs/design/recovery.md` shows the same rows.

/// State of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyObservation {
    /// The copy is valid.
    Valid,
    /// Both copies are valid, but this one names another owner.
    OtherOwner,
    /// The file does not exist.
    Missing,
    /// The copy does not verify.
    Bad,
    /// The copy cannot be read because of a disk error.
    Unreadable,
    /// The copy was written by a newer release.
    NewerFormat,
}

impl CopyObservation {
    /// All states of a copy.
    pub const ALL: [Self; 6] =
        [Self::Valid, Self::OtherOwner, Self::Missing, Self::Bad, Self::Unreadable, Self::NewerFormat];
}

/// The action that follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IdentityAction {
    /// Take the copy with the higher boot epoch, increment it and write both.
    Use,
    /// Take the valid copy and write both. First move the damaged file to quarantine.
    Heal,
    /// Refuse to open the directory: it was never formatted.
    NotFormatted,
    /// Refuse to open the directory, report both copies and change nothing.
    Refuse,
}

/// One row. It matches if one copy has a state from `one` and the other copy has a state from
/// `other`.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its name in the scenario test and in the documentation.
    pub name: &'static str,
    /// States of one copy.
    pub one: &'static [CopyObservation],
    /// States of the other copy.
    pub other: &'static [CopyObservation],
    /// The resulting action.
    pub verdict: IdentityAction,
}

/// The decision table.
pub const TABLE: &[Row] = &[
    Row {
        name: "identity_whole",
        one: &[CopyObservation::Valid],
        other: &[CopyObservation::Valid],
        verdict: IdentityAction::Use,
    },
    Row {
        name: "identity_one_bad",
        one: &[CopyObservation::Valid, CopyObservation::OtherOwner],
        other: &[CopyObservation::Missing, CopyObservation::Bad, CopyObservation::Unreadable],
        verdict: IdentityAction::Heal,
    },
    Row {
        name: "identity_owners_differ",
        one: &[CopyObservation::OtherOwner],
        other: &[CopyObservation::Valid, CopyObservation::OtherOwner],
        verdict: IdentityAction::Refuse,
    },
    Row {
        name: "identity_absent",
        one: &[CopyObservation::Missing],
        other: &[CopyObservation::Missing],
        verdict: IdentityAction::NotFormatted,
    },
    Row {
        name: "identity_both_bad",
        one: &[CopyObservation::Bad, CopyObservation::Unreadable],
        other: &[CopyObservation::Missing, CopyObservation::Bad, CopyObservation::Unreadable],
        verdict: IdentityAction::Refuse,
    },
    Row {
        name: "identity_newer",
        one: &[CopyObservation::NewerFormat],
        other: &CopyObservation::ALL,
        verdict: IdentityAction::Refuse,
    },
];

impl Row {
    fn holds(&self, a: CopyObservation, b: CopyObservation) -> bool {
        (self.one.contains(&a) && self.other.contains(&b))
            || (self.one.contains(&b) && self.other.contains(&a))
    }
}

/// Returns the row for two copies.
///
/// # Panics
/// If the table has no matching row. A test rules that out.
#[must_use]
pub fn decide(a: CopyObservation, b: CopyObservation) -> &'static Row {
    let found = TABLE.iter().find(|row| row.holds(a, b));
    assert!(found.is_some(), "no row for {a:?}, {b:?}");
    found.unwrap_or(&HOLE)
}

/// Stands in for a missing row.
const HOLE: Row = Row { name: "none", one: &[], other: &[], verdict: IdentityAction::Refuse };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pair_of_copies_meets_exactly_one_row() {
        for a in CopyObservation::ALL {
            for b in CopyObservation::ALL {
                assert_eq!(TABLE.iter().filter(|row| row.holds(a, b)).count(), 1, "{a:?}, {b:?}");
            }
        }
    }
}
