//! The choices of the simulated disk, such as which writes survive a power cut.
//!
//! A failing run must be repeatable, so the choices come from a seed. They can also come from a list, so that
//! a test can enumerate all possible outcomes of a crash.

/// Source of choices.
#[derive(Clone, Debug)]
pub(super) enum Chance {
    /// A pseudo-random generator (SplitMix64).
    Seeded { state: u64 },
    /// A list of choices. After its end, the first alternative is taken.
    Told { path: Vec<u32>, taken: Vec<Decision> },
}

/// One choice made during a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The alternative, counted from 0.
    pub chosen: u32,
    /// Number of alternatives.
    pub of: u32,
}

impl Chance {
    pub(super) const fn new(seed: u64) -> Self {
        Self::Seeded { state: seed }
    }

    pub(super) fn told(path: &[u32]) -> Self {
        Self::Told { path: path.to_vec(), taken: Vec::new() }
    }

    /// The choices made, if they came from a list.
    pub(super) fn taken(self) -> Vec<Decision> {
        match self {
            Self::Seeded { .. } => Vec::new(),
            Self::Told { taken, .. } => taken,
        }
    }

    /// A number in `0..=last`.
    pub(super) fn up_to(&mut self, last: u64) -> u64 {
        match self {
            Self::Seeded { state } => {
                let drawn = draw(state);
                match last.checked_add(1) {
                    Some(count) => drawn.wrapping_rem(count),
                    None => drawn,
                }
            }
            Self::Told { path, taken } => {
                let last = u32::try_from(last).unwrap_or(u32::MAX.saturating_sub(1));
                let chosen = path.get(taken.len()).copied().unwrap_or(0).min(last);
                taken.push(Decision { chosen, of: last.saturating_add(1) });
                chosen.into()
            }
        }
    }

    /// True with a probability of 1 in `count`.
    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.up_to(count.saturating_sub(1)) == 0
    }
}

const fn draw(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
