//! All random choices of a run, derived from its seed.
//!
//! The generator is SplitMix64: small, fast, and good enough to choose faults. Each part of the
//! simulation has its own stream. So a change in one part does not change the random choices of the
//! others.

use std::ops::RangeInclusive;

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Chance {
    state: u64,
}

impl Chance {
    /// The stream of a seed.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { state: seed.wrapping_mul(0x2545_f491_4f6c_dd1d).wrapping_add(0x9e37_79b9_7f4a_7c15) }
    }

    /// Creates another stream from the next number of this one and `label`.
    pub const fn fork(&mut self, label: u64) -> Self {
        Self::new(self.draw() ^ label.wrapping_mul(0xd6e8_feb8_6659_fd93))
    }

    /// A random number.
    pub const fn draw(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number in `0..count`. 0 if `count` is 0.
    pub fn below(&mut self, count: u64) -> u64 {
        self.draw().checked_rem(count).unwrap_or(0)
    }

    /// A random number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        let span = high.saturating_sub(low).saturating_add(1);
        low.saturating_add(self.below(span))
    }

    /// True with a probability of `times` in 1000.
    pub fn permille(&mut self, times: u64) -> bool {
        self.below(1000) < times
    }

    /// True with a probability of 1 in `count`.
    pub fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// A random number in `range`, with a probability of 1 in `count`.
    pub fn sometimes(&mut self, count: u64, range: RangeInclusive<u64>) -> Option<u64> {
        self.one_in(count).then(|| self.between(*range.start(), *range.end()))
    }

    /// A random element of `choices`. `None` if there are none.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        let count = u64::try_from(choices.len()).unwrap_or(0);
        choices.get(usize::try_from(self.below(count)).ok()?).copied()
    }

    /// A random duration near `usual`. It is ten times longer in 4 % of the cases, and a hundred
    /// times longer in 1 %.
    pub fn duration(&mut self, usual: u64) -> u64 {
        let length = match self.below(100) {
            0 => usual.saturating_mul(100),
            1..=4 => usual.saturating_mul(10),
            _ => usual,
        };
        self.between(length / 2, length.saturating_mul(3) / 2)
    }
}
