//! The position of a search as text, which needs no quotes in a URL or a shell.
//!
//! A token is a list of numbers. Each has five bits per character, the low ones first, and a sixth bit says that more follow.
//!
//! | numbers | meaning |
//! |---|---|
//! | 5 | version, generation, examined offsets, unread offsets, whether a leader was missing |
//! | 2 to 5 for each run of equal partitions | its length; its kind; the start; backward, the number of offsets; the time |
//! | 1 | a hash of these numbers, the origin of the cluster, the filter, the partition and the direction |
//!
//! Starts and times are differences to those of the run before. A forward token has no ends, so it also finds later records.
//! The hash catches mistakes only. A forged token is harmless, because each step checks the permission and the offsets.

use bytes::BytesMut;
use tidelog_wire::ids::{Generation, Incarnation, Offset, TimestampMs};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::murmur2::murmur2;

use super::{NextTime, Remainder, Search, SearchPosition};
use crate::protocol::codec::put;

const VERSION: u64 = 1;
const DIGITS: &[u8; 64] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_";
/// No channel has more.
const PARTITIONS_MAX: usize = 1 << 16;

/// The text is no token of this search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the token is incomplete, or belongs to another cluster or to a search with other conditions: repeat those of the first request"
)]
pub struct SearchTokenError;

impl Search {
    /// A position of this search as text, for the cluster with this `origin`. Other clusters have the same generations.
    #[must_use]
    pub fn token(&self, origin: Option<Incarnation>, position: &SearchPosition) -> String {
        let SearchPosition { partitions, examined, unread, lacks_leader } = position;
        let mut numbers = vec![VERSION, self.generation.get(), *examined, *unread, (*lacks_leader).into()];
        let mut start = 0;
        let mut time = 0;
        let kept = |rest: &Option<Remainder>| {
            rest.map(|rest| Remainder { end: rest.end.filter(|_| self.backward), ..rest })
        };

        for run in partitions.chunk_by(|one, other| kept(one) == kept(other)) {
            numbers.push(wide(run.len()));
            let Some(Some(rest)) = run.first() else {
                numbers.push(0);
                continue;
            };
            let (kind, near) = match rest.next {
                NextTime::Unknown => (1, None),
                NextTime::Failed => (2, None),
                NextTime::Near(near) => (3, Some(difference(&mut time, near.get().cast_unsigned()))),
            };

            numbers.extend([kind, difference(&mut start, rest.start.get())]);
            numbers
                .extend(self.backward.then(|| rest.end.map_or(u64::MAX, Offset::get).saturating_sub(start)));
            numbers.extend(near);
        }

        numbers.push(self.hash(origin, &numbers));
        let mut text = String::new();
        for number in numbers {
            for rest in std::iter::successors(Some(number), |rest| (*rest >= 32).then_some(rest >> 5)) {
                let digit = (rest & 31) | if rest >= 32 { 32 } else { 0 };
                text.extend(DIGITS.get(narrow(digit)).copied().map(char::from));
            }
        }
        text
    }

    /// Takes the position and the generation of a token. The caller must check that the channel still has this generation.
    ///
    /// # Errors
    /// [`SearchTokenError`]. The search is unchanged.
    pub fn resume(&mut self, origin: Option<Incarnation>, token: &str) -> Result<(), SearchTokenError> {
        let (generation, position) = self.parse(origin, token).ok_or(SearchTokenError)?;
        self.generation = generation;
        self.position = Some(position);
        Ok(())
    }

    fn parse(&self, origin: Option<Incarnation>, token: &str) -> Option<(Generation, SearchPosition)> {
        let mut numbers = Vec::new();
        let mut number = 0;
        let mut shift = 0;
        for letter in token.bytes() {
            let digit = wide(DIGITS.iter().position(|digit| *digit == letter)?);
            number |= (digit & 31).checked_shl(shift)?;
            shift += 5;
            if digit < 32 {
                numbers.push(number);
                number = 0;
                shift = 0;
            }
        }

        numbers.pop().filter(|hash| shift == 0 && *hash == self.hash(origin, &numbers))?;
        let (&[VERSION, generation, examined, unread, lacks_leader], runs) =
            numbers.split_first_chunk::<5>()?
        else {
            return None;
        };
        let mut runs = runs.iter().copied();
        let mut partitions = Vec::new();
        let mut start = 0;
        let mut time = 0;

        while let Some(length) = runs.next() {
            let total =
                narrow(length).checked_add(partitions.len()).filter(|total| *total <= PARTITIONS_MAX)?;
            let kind = runs.next()?;
            if kind == 0 {
                partitions.resize(total, None);
                continue;
            }

            let start = sum(&mut start, runs.next()?);
            let end = if self.backward { Some(Offset(start.checked_add(runs.next()?)?)) } else { None };
            let next = match kind {
                1 => NextTime::Unknown,
                2 => NextTime::Failed,
                3 => NextTime::Near(TimestampMs(sum(&mut time, runs.next()?).cast_signed())),
                _ => return None,
            };
            partitions.resize(total, Some(Remainder { start: Offset(start), end, next }));
        }

        Some((
            Generation(generation),
            SearchPosition { partitions, examined, unread, lacks_leader: lacks_leader > 0 },
        ))
    }

    fn hash(&self, origin: Option<Incarnation>, numbers: &[u64]) -> u64 {
        let mut bytes = BytesMut::new();
        let written =
            put("a token", None, &(numbers, origin, &self.filter, self.partition, self.backward), &mut bytes);
        written.map_or(0, |()| murmur2(&bytes).into())
    }
}

/// Sets `last` to `value`, and returns the change in zigzag form.
const fn difference(last: &mut u64, value: u64) -> u64 {
    let change = value.wrapping_sub(std::mem::replace(last, value)).cast_signed();
    ((change << 1) ^ (change >> 63)).cast_unsigned()
}

/// The inverse of [`difference`].
const fn sum(last: &mut u64, change: u64) -> u64 {
    *last = last.wrapping_add((change >> 1) ^ (change & 1).wrapping_neg());
    *last
}
