//! Classic consumers put two things into their group requests as opaque bytes: the topics that a member
//! wants, and the partitions that the leading member gives to a member. The coordinator passes both on
//! unchanged, but sometimes it must understand them.
//!
//! It reads them to learn whether a restarted static member (one with a `group.instance.id`) wants other
//! topics, whether the consumer group still reads a topic whose offsets are to be deleted, and which member
//! reads which partition. It writes them to describe consumer protocol groups to tools that know only classic
//! groups.
//!
//! | field     | size | meaning                                                                        |
//! |-----------|-----:|--------------------------------------------------------------------------------|
//! | `version` |    2 | big-endian, like all numbers                                                   |
//! | `topics`  | list | count (4), then each: length (2), name; in an assignment also count (4), partitions (4 each) |
//! | others    |      | depend on the version                                                          |

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use tidelog_wire::ids::Partition;

/// Stands for "no data of the application" at the end of subscriptions and assignments.
const NO_DATA: i32 = -1;

/// The topics of a subscription. `None` if it is not one of a consumer.
pub(super) fn topics(subscription: &[u8]) -> Option<BTreeSet<&str>> {
    let (_version, rest) = subscription.split_first_chunk::<2>()?;
    let (count, mut rest) = number(rest)?;
    let mut topics = BTreeSet::new();
    // Each name takes bytes, so a large count ends at the end of the bytes.
    for _ in 0..count {
        let (topic, after) = name(rest)?;
        topics.insert(topic);
        rest = after;
    }
    Some(topics)
}

/// The partitions of an assignment, with their topics. `None` if it is not one for a consumer.
pub(super) fn partitions(assignment: &[u8]) -> Option<Vec<(&str, u32)>> {
    let (_version, rest) = assignment.split_first_chunk::<2>()?;
    let (topics, mut rest) = number(rest)?;
    let mut partitions = Vec::new();
    for _ in 0..topics {
        let (topic, after) = name(rest)?;
        let (count, mut after) = number(after)?;
        for _ in 0..count {
            let (partition, next) = number(after)?;
            partitions.push((topic, partition));
            after = next;
        }
        rest = after;
    }
    Some(partitions)
}

/// A subscription of version 0.
pub(super) fn subscription(topics: &BTreeSet<String>) -> Bytes {
    let mut to = BytesMut::new();
    to.put_u16(0);
    put_count(&mut to, topics.len());
    topics.iter().for_each(|topic| put_name(&mut to, topic));
    to.put_i32(NO_DATA);
    to.freeze()
}

/// An assignment of version 0.
pub(super) fn assignment<'a>(partitions: impl Iterator<Item = (&'a str, Partition)>) -> Bytes {
    let mut topics: BTreeMap<&str, Vec<Partition>> = BTreeMap::new();
    partitions.for_each(|(topic, partition)| topics.entry(topic).or_default().push(partition));
    let mut to = BytesMut::new();
    to.put_u16(0);
    put_count(&mut to, topics.len());

    for (topic, partitions) in topics {
        put_name(&mut to, topic);
        put_count(&mut to, partitions.len());
        partitions.iter().for_each(|partition| to.put_u32(partition.get()));
    }
    to.put_i32(NO_DATA);
    to.freeze()
}

fn put_count(to: &mut BytesMut, count: usize) {
    to.put_u32(u32::try_from(count).unwrap_or(u32::MAX));
}

/// Names have at most 32,767 bytes, because they came in a request.
fn put_name(to: &mut BytesMut, name: &str) {
    to.put_u16(u16::try_from(name.len()).unwrap_or(u16::MAX));
    to.put_slice(name.as_bytes());
}

fn number(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u32::from_be_bytes(*number), rest))
}

fn name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    Some((std::str::from_utf8(name).ok()?, rest))
}

/// Whether both subscriptions are for the same topics.
pub(super) fn is_same(one: &[u8], other: &[u8]) -> bool {
    one == other || topics(one).is_some_and(|known| topics(other) == Some(known))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: &[u8] = b"\0\x01\0\0\0\x02\0\x06orders\0\x05bills\xff\xff\xff\xff\0\0\0\0";

    #[test]
    fn the_topics_of_a_subscription_are_read_with_bounds() {
        assert_eq!(topics(ORDERS), Some(["bills", "orders"].into()));
        for length in 0..21 {
            assert_eq!(topics(&ORDERS[..length]), None, "{length} bytes");
        }
        assert_eq!(topics(b"\0\0\xff\xff\xff\xff"), None);
        assert!(is_same(ORDERS, &ORDERS[..21]), "the partitions that the member owned do not matter");
        assert!(!is_same(ORDERS, b"\0\x01\0\0\0\0") && is_same(b"?", b"?") && !is_same(b"?", b"!"));
    }

    #[test]
    fn the_partitions_of_an_assignment_are_read_with_bounds() {
        let assigned = b"\0\x01\0\0\0\x01\0\x01a\0\0\0\x02\0\0\0\x03\0\0\0\x05\xff\xff\xff\xff";
        assert_eq!(partitions(assigned), Some(vec![("a", 3), ("a", 5)]));
        for length in 0..21 {
            assert_eq!(partitions(&assigned[..length]), None, "{length} bytes");
        }
        assert_eq!(partitions(b"\0\0\0\0\0\x01\0\0\xff\xff\xff\xff"), None);
    }

    #[test]
    fn what_tools_see_of_a_balanced_group_reads_back() {
        let written = subscription(&["orders", "bills"].map(str::to_owned).into());
        assert_eq!(topics(&written), Some(["bills", "orders"].into()));
        let places = [("a", Partition(3)), ("b", Partition(0)), ("a", Partition(5))];
        let written = assignment(places.into_iter());
        assert_eq!(partitions(&written), Some(vec![("a", 3), ("a", 5), ("b", 0)]));
    }
}
