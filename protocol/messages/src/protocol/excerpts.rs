//! Records for people. A large key, value or header comes as an excerpt, so that a page stays small.

use bincode::{Decode, Encode};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::lengths::wide;

/// A record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BrowsedRecord {
    /// Its offset.
    pub offset: Offset,
    /// Its timestamp.
    pub time: TimestampMs,
    /// Its key.
    pub key: Option<Excerpt>,
    /// Its value; `None` for a tombstone.
    pub value: Option<Excerpt>,
    /// Its first headers: name and value.
    pub headers: Vec<(Excerpt, Option<Excerpt>)>,
    /// Number of all its headers.
    pub header_count: u64,
}

impl BrowsedRecord {
    /// The bytes of its key, its value and its headers that it has.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.excerpts().map(|excerpt| excerpt.bytes.len()).sum()
    }

    /// Whether it has all of them.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        wide(self.headers.len()) == self.header_count
            && self.excerpts().all(|excerpt| wide(excerpt.bytes.len()) == excerpt.length)
    }

    fn excerpts(&self) -> impl Iterator<Item = &Excerpt> {
        let headers = self.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        self.key.iter().chain(&self.value).chain(headers)
    }
}

/// The first bytes of a key, a value or a header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Excerpt {
    /// The first bytes, or all.
    pub bytes: Vec<u8>,
    /// Number of all bytes.
    pub length: u64,
}
