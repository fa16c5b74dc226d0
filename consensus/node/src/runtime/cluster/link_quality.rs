//! Measures the links to the other nodes, and finds the replicas that should not lead because of bad links.
//!
//! A link that loses a tenth of its packets stays connected, but carries almost nothing. A leader behind such
//! a link delays all appends of its raft groups, although the other voters could work without it.
//!
//! 1. About once a second, a node samples the counters of each connection. It keeps the last [`SAMPLES_MAX`]
//!    samples.
//! 2. The **loss** of a link leaves out the worst quarter of the samples, and its **round trip** is their
//!    minimum. So a burst or a pause of a process makes no link bad.
//! 3. Each link gets a [`Grade`]. Nodes tell each other their grades (`super::peer_views`).
//! 4. A voter has the grade of the worst link that it needs for a majority. A bad leader transfers its
//!    leadership to a good voter. A leader does not hand over to the preferred leader if that voter has a
//!    worse grade. The grade between good and bad keeps the leadership from going back and forth.
//! 5. The load of a leader can make its own links bad, and that load disappears with the leadership. So a bad
//!    link can count as good again only after [`PROBATION_ROUNDS`] more samples.
//!
//! Grades are hints for the choice of a leader. No decision about data uses them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tidelog_consensus::transport::LinkCounts;
use tidelog_messages::protocol::LinkReport;
use tidelog_wire::encode_enum;
use tidelog_wire::ids::NodeId;
use tidelog_wire::lengths::wide;

/// The samples that a link keeps.
const SAMPLES_MAX: usize = 20;
/// With fewer samples, a link has no report.
const SAMPLES_MIN: usize = 12;
/// A bad link often breaks for a moment. It keeps its samples for so many rounds without a connection.
const MISSED_ROUNDS_MAX: usize = 5;
/// The rounds for which a link that was bad is at best fair: about five minutes.
const PROBATION_ROUNDS: u32 = 300;
/// A good link has at most this part of the loss and of the round trip that make a link bad.
const GOOD_DIVISOR: u64 = 4;

encode_enum! {
    /// The quality of a link, from the best to the worst.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub(super) enum Grade {
        /// Also a link about which nothing is known.
        0 = Good,
        /// Neither good nor bad.
        1 = Fair,
        /// It is lossy or far.
        2 = Bad,
    }
}

impl Grade {
    fn of(link: &LinkReport) -> Self {
        let is_good = link.loss_ppm <= LinkReport::LOSSY_PPM / GOOD_DIVISOR
            && link.round_trip_us <= LinkReport::FAR_US / GOOD_DIVISOR;
        if link.is_lossy() || link.is_far() {
            Self::Bad
        } else if is_good {
            Self::Good
        } else {
            Self::Fair
        }
    }

    /// The grade of the voter on `node`, from that of its `link` to each other one of the `voters`.
    pub(super) fn of_voter(node: NodeId, voters: &[NodeId], link: impl Fn(NodeId) -> Self) -> Self {
        let mut links: Vec<Self> = voters.iter().copied().filter(|other| *other != node).map(link).collect();
        links.sort_unstable();
        links.truncate(voters.len() / 2);
        links.pop().unwrap_or(Self::Good)
    }
}

/// The recent samples of the link to each member.
#[derive(Debug, Default)]
pub(super) struct LinkMeter(BTreeMap<NodeId, Link>);

#[derive(Debug, Default)]
struct Link {
    last: Option<LinkCounts>,
    samples: VecDeque<Sample>,
    missed_rounds: usize,
    probation_rounds: u32,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    round_trip: Duration,
    loss_ppm: u64,
}

impl LinkMeter {
    /// Adds the counters of the members that are connected now.
    pub(super) fn add_round(&mut self, links: &[LinkCounts]) {
        for link in self.0.values_mut() {
            link.missed_rounds += 1;
        }
        for counts in links {
            self.0.entry(counts.node).or_default().add(*counts);
        }
        self.0.retain(|_, link| link.missed_rounds <= MISSED_ROUNDS_MAX);
    }

    pub(super) fn reports(&self) -> Vec<LinkReport> {
        self.0.iter().filter_map(|(node, link)| link.report(*node)).collect()
    }

    /// The links that are not good.
    pub(super) fn poor_links(&self) -> BTreeMap<NodeId, Grade> {
        let grades = self.0.iter().map(|(node, link)| (*node, link.grade(*node)));
        grades.filter(|(_, grade)| *grade != Grade::Good).collect()
    }
}

impl Link {
    fn add(&mut self, now: LinkCounts) {
        self.missed_rounds = 0;
        let before = self.last.replace(now).filter(|before| before.connection == now.connection);
        let sent = now.sent_packets.saturating_sub(before.map_or(0, |before| before.sent_packets));
        let lost = now.lost_packets.saturating_sub(before.map_or(0, |before| before.lost_packets));
        let Some(loss_ppm) = lost.min(sent).saturating_mul(1_000_000).checked_div(sent) else { return };
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }

        self.samples.push_back(Sample { round_trip: now.round_trip, loss_ppm });
        let is_bad = self.grade(now.node) == Grade::Bad;
        self.probation_rounds =
            if is_bad { PROBATION_ROUNDS } else { self.probation_rounds.saturating_sub(1) };
    }

    fn grade(&self, node: NodeId) -> Grade {
        let best = if self.probation_rounds > 0 { Grade::Fair } else { Grade::Good };
        self.report(node).map_or(best, |report| Grade::of(&report).max(best))
    }

    fn report(&self, node: NodeId) -> Option<LinkReport> {
        if self.samples.len() < SAMPLES_MIN {
            return None;
        }

        let round_trip = self.samples.iter().map(|sample| sample.round_trip).min()?;
        let mut losses: Vec<u64> = self.samples.iter().map(|sample| sample.loss_ppm).collect();
        losses.sort_unstable();
        losses.truncate(losses.len() - losses.len() / 4);
        Some(LinkReport {
            node,
            round_trip_us: u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX),
            loss_ppm: losses.iter().sum::<u64>() / wide(losses.len()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(1);

    /// A meter whose peer has lost so many of 100 packets in each round. Each round has a new connection.
    fn meter_after(losses: impl IntoIterator<Item = u64>) -> LinkMeter {
        let mut meter = LinkMeter::default();
        for (connection, lost_packets) in (0..).zip(losses) {
            let round_trip = Duration::from_millis(1 + 10 * lost_packets);
            meter.add_round(&[LinkCounts {
                node: PEER,
                connection,
                round_trip,
                sent_packets: 100,
                lost_packets,
            }]);
        }
        meter
    }

    #[test]
    fn a_burst_of_losses_makes_no_link_bad_but_a_steady_loss_does() {
        let burst = meter_after([0; 15].into_iter().chain([100; 5]));
        assert_eq!(burst.reports(), [LinkReport { node: PEER, round_trip_us: 1_000, loss_ppm: 0 }]);
        assert_eq!(meter_after([1; 20]).poor_links(), [(PEER, Grade::Fair)].into());
        assert_eq!(meter_after([3; 20]).poor_links(), [(PEER, Grade::Bad)].into());
    }

    #[test]
    fn a_bad_link_is_good_again_only_after_minutes() {
        let repaired_for =
            |rounds| meter_after([3; 20].into_iter().chain(std::iter::repeat_n(0, rounds))).poor_links();
        assert_eq!(repaired_for(60), [(PEER, Grade::Fair)].into());
        assert_eq!(repaired_for(320), [].into());
    }

    #[test]
    fn a_new_link_and_a_lost_one_have_no_report() {
        assert_eq!(meter_after([50; SAMPLES_MIN - 1]).reports(), []);

        let mut meter = meter_after([50; SAMPLES_MIN]);
        for _ in 0..MISSED_ROUNDS_MAX {
            meter.add_round(&[]);
        }
        assert_eq!(meter.reports().len(), 1);
        meter.add_round(&[]);
        assert_eq!(meter.reports(), []);
    }
}
