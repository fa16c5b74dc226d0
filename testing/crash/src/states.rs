//! The states that a crash may leave at one point. Each has a name that rebuilds it.

use std::fmt;
use std::str::FromStr;

use tidelog_engine::storage::sim_disk::{Crash, SimDisk, next_path};

/// One possible crash.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Choice {
    /// Lose all unsynced data.
    Lose,
    /// Explicit choices for the simulated disk, one per unsynced change.
    Explicit(Vec<u32>),
    /// Choices from a seeded random generator.
    Seed(u64),
    /// Only the process dies. The page cache remains, and no further data becomes durable.
    Process,
    /// The same after a failed sync of each file: later syncs do not write what the page cache has now.
    FailedSyncs,
}

impl Choice {
    /// Returns `disk` after this crash. `disk` itself is unchanged.
    pub(crate) fn crash(&self, disk: &SimDisk) -> SimDisk {
        let crashed = disk.fork();
        match self {
            Self::Lose => crashed.crash(Crash::LoseUnsynced),
            Self::Explicit(path) => drop(crashed.crash_choosing(path)),
            Self::Seed(seed) => crashed.crash(Crash::PowerCut { seed: *seed }),
            Self::Process => crashed.crash(Crash::ProcessOnly),
            Self::FailedSyncs => crashed.crash(Crash::FailedSyncs),
        }
        crashed
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lose => out.write_str("lose"),
            Self::Seed(seed) => write!(out, "seed={seed}"),
            Self::Process => out.write_str("process"),
            Self::FailedSyncs => out.write_str("failed-syncs"),
            Self::Explicit(path) => {
                let path: Vec<String> = path.iter().map(u32::to_string).collect();
                write!(out, "choices={}", path.join("."))
            }
        }
    }
}

impl FromStr for Choice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "`{text}` is not a crash: expected lose, process, failed-syncs, seed=NUMBER or choices=0.1.0"
            )
        };
        match text.split_once('=') {
            None if text == "lose" => Ok(Self::Lose),
            None if text == "process" => Ok(Self::Process),
            None if text == "failed-syncs" => Ok(Self::FailedSyncs),
            Some(("seed", seed)) => seed.parse().map(Self::Seed).map_err(|_| wrong()),
            Some(("choices", "")) => Ok(Self::Explicit(Vec::new())),
            Some(("choices", path)) => {
                let path: Result<_, _> = path.split('.').map(str::parse).collect();
                path.map(Self::Explicit).map_err(|_| wrong())
            }
            None | Some(_) => Err(wrong()),
        }
    }
}

/// How many states to build at a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Effort {
    /// Build all states if there are at most this many.
    pub(crate) exhaustive: u64,
    /// Otherwise build at most this many systematic states, in which one change is lost or only one
    /// is kept.
    pub(crate) systematic: usize,
    /// Also build this many seeded states.
    pub(crate) seeds: u64,
}

impl Effort {
    /// Multiplies all limits by `times`.
    pub(crate) fn times(self, times: u32) -> Self {
        Self {
            exhaustive: self.exhaustive.saturating_mul(times.into()),
            systematic: self.systematic.saturating_mul(usize::try_from(times).unwrap_or(usize::MAX)),
            seeds: self.seeds.saturating_mul(times.into()),
        }
    }
}

/// The crashes to try at a point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choices {
    pub(crate) all: Vec<Choice>,
    /// Whether they include every possible state.
    pub(crate) exhaustive: bool,
}

/// Returns the power failures to try on `disk`. `seed` makes the sample differ between points.
pub(crate) fn choices(disk: &SimDisk, effort: Effort, seed: u64) -> Choices {
    let first = disk.fork().crash_choosing(&[]);
    let ways = first.iter().fold(1_u64, |ways, decision| ways.saturating_mul(decision.of.into()));
    if ways <= effort.exhaustive
        && let Some(all) = every_path(disk, effort.exhaustive.saturating_mul(4))
    {
        return Choices { all, exhaustive: true };
    }

    let mut all = vec![Choice::Lose, Choice::Explicit(Vec::new())];
    // If there are too many changes, choose evenly spread ones.
    let step = first.len().saturating_mul(2).div_ceil(effort.systematic.max(1)).max(1);
    for at in (0..first.len()).step_by(step) {
        let lost = |other: usize, of: u32| if other == at { of.saturating_sub(1) } else { 0 };
        let kept = |other: usize, of: u32| if other == at { 0 } else { of.saturating_sub(1) };
        let path = |choose: &dyn Fn(usize, u32) -> u32| {
            first.iter().enumerate().map(|(other, decision)| choose(other, decision.of)).collect()
        };
        all.push(Choice::Explicit(path(&lost)));
        all.push(Choice::Explicit(path(&kept)));
    }

    all.extend((0..effort.seeds).map(|number| Choice::Seed(seed.wrapping_add(number))));
    Choices { all, exhaustive: false }
}

/// Returns all possible choices, or `None` if there are more than `limit`.
fn every_path(disk: &SimDisk, limit: u64) -> Option<Vec<Choice>> {
    let mut all = Vec::new();
    let mut path = Vec::new();
    for _ in 0..limit {
        let taken = disk.fork().crash_choosing(&path);
        all.push(Choice::Explicit(path));
        path = match next_path(&taken) {
            Some(next) => next,
            None => return Some(all),
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_choice_is_parsed_again() {
        for choice in [
            Choice::Lose,
            Choice::Process,
            Choice::FailedSyncs,
            Choice::Seed(7),
            Choice::Explicit(vec![]),
            Choice::Explicit(vec![0, 3, 1]),
        ] {
            assert_eq!(choice.to_string().parse(), Ok(choice));
        }
        assert!("choices=0.x".parse::<Choice>().is_err());
        assert!("gone".parse::<Choice>().is_err());
    }
}
