//! One direction of a link with a limited bandwidth.
//!
//! Messages wait behind the earlier ones of their stream. The streams are those of the real transport, and have its
//! priorities: the control lane goes first, and all others that have data share the rest equally.

use std::collections::BTreeMap;

use tidelog_consensus::transport::LaneStream;
use tidelog_wire::lengths::wide;

use crate::schedule::Micros;

/// The queue of a lane takes no message that would wait longer.
const WAIT_MICROS_MAX: u64 = 2_000_000;

/// What carries a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stream {
    Lane(LaneStream),
    /// The RPC or transfer with this number.
    Call(u64),
}

impl Stream {
    const fn goes_first(self) -> bool {
        matches!(self, Self::Lane(stream) if stream.goes_first())
    }
}

/// The time at which each stream with data has sent it all.
#[derive(Debug, Default)]
pub(super) struct Wire(BTreeMap<Stream, u64>);

impl Wire {
    /// Queues a message, and returns the microseconds until its last byte is sent. `None` if the queue is full.
    pub(super) fn send(
        &mut self,
        stream: Stream,
        bytes: usize,
        bytes_per_second: u64,
        now: Micros,
    ) -> Option<u64> {
        self.0.retain(|_, end| *end > now.0);
        let alone = wide(bytes) * 1_000_000 / bytes_per_second;
        let ahead = self.0.iter().filter(|(other, _)| **other == stream || other.goes_first());
        let start = ahead.map(|(_, end)| *end).max().unwrap_or(now.0);
        if matches!(stream, Stream::Lane(_)) && start - now.0 > WAIT_MICROS_MAX {
            return None;
        }

        let was_idle = !self.0.contains_key(&stream);
        let mut sharing = 1;
        for (_, end) in self.0.iter_mut().filter(|(other, _)| **other != stream && !other.goes_first()) {
            sharing += 1;
            // The end of a stream already allows for those that were busy when it got its messages.
            if was_idle || stream.goes_first() {
                *end += alone;
            }
        }

        let end = start + if stream.goes_first() { alone } else { alone * sharing };
        self.0.insert(stream, end);
        Some(end - now.0)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::core::Lane;
    use tidelog_wire::ids::GroupId;

    use super::*;

    /// `transport::tests::full_links` shows the same for the real transport.
    #[test]
    fn only_its_own_group_waits_for_a_backlog() {
        let mut wire = Wire::default();
        let mut send = |stream, bytes| wire.send(stream, bytes, 1_000_000, Micros(0));
        let lane = |lane, group| Stream::Lane(LaneStream::of(lane, GroupId(group)));

        assert_eq!(send(lane(Lane::Append, 1), 1_000_000), Some(1_000_000));
        assert_eq!(send(lane(Lane::Append, 2), 100), Some(200));
        assert_eq!(send(Stream::Call(0), 100), Some(300));
        assert_eq!(send(lane(Lane::Control, 1), 100), Some(100));
        assert_eq!(send(lane(Lane::Append, 1), 400_000), Some(2_200_300));
        assert_eq!(send(lane(Lane::Append, 1), 100), None);
    }
}
