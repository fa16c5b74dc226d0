//! Measures how long acknowledgements stopped after the leader was killed.
//!
//! An answer that the leader sent before it died may still arrive after the kill. So the failover
//! time is not taken from the first acknowledgement after the kill. It is the longest pause that
//! ends after the kill, which can never be too short.

use std::time::Duration;

/// The pause in the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failover {
    /// From the last acknowledgement before the pause to the first one after it.
    pub(crate) pause: Duration,
    /// From the kill to the first acknowledgement after the pause.
    pub(crate) since_kill: Duration,
}

impl Failover {
    /// The longest pause between the `times` of acknowledgements that ends after the kill; `None` without an
    /// acknowledgement before and after it.
    pub(crate) fn find(times: &[Duration], killed: Duration) -> Option<Self> {
        let pairs = times.windows(2).filter_map(|pair| match pair {
            [before, after] if *after > killed => Some((*before, *after)),
            _ => None,
        });
        let (before, after) = pairs.max_by_key(|(before, after)| after.saturating_sub(*before))?;
        Some(Self { pause: after.saturating_sub(before), since_kill: after.saturating_sub(killed) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(times_ms: &[u64], killed: Duration) -> Option<Failover> {
        Failover::find(&Vec::from_iter(times_ms.iter().copied().map(Duration::from_millis)), killed)
    }

    #[test]
    fn the_pause_around_the_kill_is_found() {
        let failover = find(&[10, 20, 30, 430, 440], Duration::from_millis(35)).unwrap();
        assert_eq!(failover.pause, Duration::from_millis(400));
        assert_eq!(failover.since_kill, Duration::from_millis(395));
    }

    /// The answer at 36 ms was sent before the leader died, so it does not end the pause.
    #[test]
    fn an_answer_sent_before_the_kill_does_not_shorten_the_failover() {
        let failover = find(&[10, 20, 30, 36, 430, 440], Duration::from_millis(35)).unwrap();
        assert_eq!(failover.since_kill, Duration::from_millis(395));
    }

    #[test]
    fn without_acknowledgements_on_both_sides_there_is_no_failover() {
        assert_eq!(find(&[10, 20], Duration::from_millis(35)), None);
        assert_eq!(find(&[], Duration::ZERO), None);
    }
}
