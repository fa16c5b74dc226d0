//! Random values of all field types. The macro `messages!` implements [`Sample`] for structs.

use bytes::Bytes;
use tidelog_wire::ids::ChannelUuid;

use crate::kafka::{Batches, ErrorCode, FloatBits, Secret};

/// A generator of random numbers (SplitMix64). Its seed names a test case.
pub(in crate::kafka) struct Random(pub(in crate::kafka) u64);

impl Random {
    pub(in crate::kafka) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(in crate::kafka) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % u64::try_from(end).unwrap()).unwrap()
    }

    /// Lower-case letters, seldom so many that their length needs two bytes.
    fn text(&mut self) -> String {
        let length = if self.below(16) == 0 { 200 } else { self.below(9) };
        (0..length).map(|_| char::from(b"abcdefghijklmnopqrstuvwxyz"[self.below(26)])).collect()
    }
}

/// A type with random values.
pub(in crate::kafka) trait Sample: Sized {
    /// A value that `version` can encode.
    fn sample(random: &mut Random, version: i16) -> Self;
}

macro_rules! integers {
    ($($type:ty)+) => {$(
        impl Sample for $type {
            fn sample(random: &mut Random, _: i16) -> Self {
                Self::from_le_bytes(*random.next().to_le_bytes().first_chunk().unwrap())
            }
        }
    )+};
}

integers!(i8 i16 i32 i64 u16);

impl Sample for FloatBits {
    fn sample(random: &mut Random, version: i16) -> Self {
        Self((f64::from(i32::sample(random, version)) / 8.0).to_bits())
    }
}

impl Sample for bool {
    fn sample(random: &mut Random, _: i16) -> Self {
        random.below(2) == 0
    }
}

impl Sample for ErrorCode {
    fn sample(random: &mut Random, version: i16) -> Self {
        Self(i16::sample(random, version))
    }
}

impl Sample for ChannelUuid {
    fn sample(random: &mut Random, _: i16) -> Self {
        Self(u128::from(random.next()) << 64 | u128::from(random.next()))
    }
}

impl Sample for String {
    fn sample(random: &mut Random, _: i16) -> Self {
        random.text()
    }
}

impl Sample for Bytes {
    fn sample(random: &mut Random, _: i16) -> Self {
        random.text().into()
    }
}

impl Sample for Batches {
    fn sample(random: &mut Random, version: i16) -> Self {
        let all = Bytes::sample(random, version);
        Self(if all.is_empty() { Vec::new() } else { vec![all] })
    }
}

impl Sample for Secret {
    fn sample(random: &mut Random, version: i16) -> Self {
        Self(Bytes::sample(random, version))
    }
}

impl<T: Sample> Sample for Option<T> {
    fn sample(random: &mut Random, version: i16) -> Self {
        (random.below(4) > 0).then(|| T::sample(random, version))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(random: &mut Random, version: i16) -> Self {
        (0..random.below(4)).map(|_| T::sample(random, version)).collect()
    }
}
