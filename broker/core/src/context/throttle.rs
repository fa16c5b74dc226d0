//! A client may repeat a request thousands of times a second, and a report of each repetition would flood the
//! log.
//!
//! So a [`Throttle`] admits each *subject*, such as the text of a refusal, once in 10 s for each client. In
//! that time it admits at most 5 subjects of one client, and at most 20 clients. The next report says how many
//! reports were left out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::access::Principal;

const PERIOD: Duration = Duration::from_secs(10);
/// Most subjects of one client in a period.
const SUBJECTS_MAX: usize = 5;
/// Most clients in a period.
const CLIENTS_MAX: usize = 20;

/// Remembers the reports of the current period.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    end: Duration,
    admitted: BTreeMap<Option<Principal>, BTreeSet<String>>,
    left_out: u64,
}

impl Throttle {
    /// `Some` if `subject` may be reported `now`, with the number of those that were left out before.
    pub(crate) fn admit(&self, now: Duration, client: &Option<Principal>, subject: &str) -> Option<u64> {
        let mut period = self.0.lock();
        if now >= period.end {
            period.end = now.saturating_add(PERIOD);
            period.admitted.clear();
        }

        let is_new = match period.admitted.get(client) {
            Some(subjects) => subjects.len() < SUBJECTS_MAX && !subjects.contains(subject),
            None => period.admitted.len() < CLIENTS_MAX,
        };
        if !is_new {
            period.left_out = period.left_out.saturating_add(1);
            return None;
        }

        period.admitted.entry(client.clone()).or_default().insert(subject.to_owned());
        Some(std::mem::take(&mut period.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noisy_client_neither_floods_the_log_nor_hides_another_one() {
        let throttle = Throttle::default();
        let at = Duration::from_secs;
        let [eve, bob] = ["eve", "bob"].map(|name| Some(Principal::User(name.to_owned())));
        assert_eq!(throttle.admit(at(1), &eve, "orders"), Some(0));
        assert_eq!(throttle.admit(at(2), &eve, "orders"), None);
        let admitted = (0..1000).filter_map(|number| throttle.admit(at(3), &eve, &number.to_string()));
        assert_eq!(admitted.collect::<Vec<_>>(), [1, 0, 0, 0]);
        assert_eq!(throttle.admit(at(4), &bob, "orders"), Some(996));
        assert_eq!(throttle.admit(at(11), &eve, "orders"), Some(0));
    }
}
