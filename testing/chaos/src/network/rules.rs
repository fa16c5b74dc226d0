//! Decides about the datagrams between two nodes. Has one rule for each direction of each pair.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

/// State of the network from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rule {
    /// Drop all datagrams.
    pub(crate) cut: bool,
    /// Percentage of datagrams to drop.
    pub(crate) loss_percent: u64,
    /// Delay of all other datagrams.
    pub(crate) delay: Duration,
}

/// Decision about a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Lost,
    /// It is forwarded after this delay.
    SentOn(Duration),
}

/// Rules for all pairs of nodes. Without a rule the network works normally.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    /// Rules by sender and receiver.
    rows: BTreeMap<(u64, u64), Rule>,
}

impl Rules {
    /// Decides about the next datagram.
    pub(crate) fn fate(&self, from: u64, to: u64, rng: &mut Rng) -> Fate {
        let Some(rule) = self.rows.get(&(from, to)) else { return Fate::SentOn(Duration::ZERO) };
        if rule.cut || rng.u64(..100) < rule.loss_percent {
            return Fate::Lost;
        }
        Fate::SentOn(rule.delay)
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

    const CUT: Rule = Rule { cut: true, loss_percent: 0, delay: Duration::ZERO };

    #[test]
    fn a_cut_in_one_direction_leaves_the_other() {
        let (mut rules, mut rng) = (Rules::default(), Rng::with_seed(1));
        rules.set(0, 1, CUT);
        assert_eq!(rules.fate(0, 1, &mut rng), Fate::Lost);
        assert_eq!(rules.fate(1, 0, &mut rng), Fate::SentOn(Duration::ZERO));
    }

    #[test]
    fn a_cut_lasts_until_the_network_is_healed() {
        let (mut rules, mut rng) = (Rules::default(), Rng::with_seed(1));
        rules.set(1, 0, CUT);
        assert!((0..100).all(|_| rules.fate(1, 0, &mut rng) == Fate::Lost));
        rules.heal();
        assert_eq!(rules.fate(1, 0, &mut rng), Fate::SentOn(Duration::ZERO));
    }

    #[test]
    fn a_rule_drops_its_percentage_and_delays_the_rest() {
        let (mut rules, mut rng) = (Rules::default(), Rng::with_seed(1));
        let delay = Duration::from_millis(30);
        rules.set(0, 1, Rule { cut: false, loss_percent: 20, delay });
        let fates: Vec<Fate> = (0..1000).map(|_| rules.fate(0, 1, &mut rng)).collect();
        let lost = fates.iter().filter(|fate| **fate == Fate::Lost).count();
        assert!((150..250).contains(&lost), "{lost} of 1000");
        assert!(fates.iter().all(|fate| *fate == Fate::Lost || *fate == Fate::SentOn(delay)));
    }
}
