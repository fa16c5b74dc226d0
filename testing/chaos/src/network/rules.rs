//! Decides about the datagrams between two nodes. Has one rule for each direction of each pair.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

/// State of the network from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rule {
    /// Percentage of datagrams to drop.
    pub(crate) loss_percent: u64,
    /// Delay of all other datagrams.
    pub(crate) delay: Duration,
}

impl Rule {
    /// Drops all datagrams.
    pub(crate) const CUT: Self = Self { loss_percent: 100, delay: Duration::ZERO };
}

/// Rules for all pairs of nodes. Without a rule the network works normally.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    /// Rules by sender and receiver.
    rows: BTreeMap<(u64, u64), Rule>,
}

impl Rules {
    /// Returns the delay of the next datagram, or `None` if it is lost.
    pub(crate) fn delay(&self, from: u64, to: u64, rng: &mut Rng) -> Option<Duration> {
        let rule = self.rows.get(&(from, to)).copied().unwrap_or_default();
        (rng.u64(..100) >= rule.loss_percent).then_some(rule.delay)
    }

    /// Sets the rule for one direction of a pair.
    pub(crate) fn set(&mut self, from: u64, to: u64, rule: Rule) {
        self.rows.insert((from, to), rule);
    }

    pub(crate) fn heal(&mut self) {
        self.rows.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_in_one_direction_leaves_the_other() {
        let mut rules = Rules::default();
        let mut rng = Rng::with_seed(1);
        rules.set(0, 1, Rule::CUT);
        assert_eq!(rules.delay(0, 1, &mut rng), None);
        assert_eq!(rules.delay(1, 0, &mut rng), Some(Duration::ZERO));
    }

    #[test]
    fn a_cut_lasts_until_the_network_is_healed() {
        let mut rules = Rules::default();
        let mut rng = Rng::with_seed(1);
        rules.set(1, 0, Rule::CUT);
        assert!((0..100).all(|_| rules.delay(1, 0, &mut rng).is_none()));
        rules.heal();
        assert_eq!(rules.delay(1, 0, &mut rng), Some(Duration::ZERO));
    }

    #[test]
    fn a_rule_drops_its_percentage_and_delays_the_rest() {
        let mut rules = Rules::default();
        let mut rng = Rng::with_seed(1);
        let delay = Duration::from_millis(30);
        rules.set(0, 1, Rule { loss_percent: 20, delay });
        let fates: Vec<_> = (0..1000).map(|_| rules.delay(0, 1, &mut rng)).collect();
        let lost = fates.iter().filter(|fate| fate.is_none()).count();
        assert!((150..250).contains(&lost), "{lost} of 1000");
        assert!(fates.iter().all(|fate| fate.is_none() || *fate == Some(delay)));
    }
}
