//! Each change stays in the audit log for months, so a *tenant*, a client that may not alter the cluster, must
//! not flood the audit log with changes such as creating or trimming channels.
//!
//! A tenant has a token bucket on each node. It may make [`BURST`] changes at once, and then one change in
//! each [`INTERVAL`]. A further change waits for its turn, or is refused if the wait would be too long. A
//! cluster without an audit log paces nobody.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_messages::access::Principal;

const BURST: u32 = 1_000;
const INTERVAL: Duration = Duration::from_millis(100);

/// When the bucket of each tenant is full again.
#[derive(Debug, Default)]
pub(super) struct Pace(BTreeMap<Principal, Duration>);

impl Pace {
    /// How long the next change of `tenant` must wait.
    pub(super) fn delay(&self, tenant: &Principal, now: Duration) -> Duration {
        self.0
            .get(tenant)
            .map_or(Duration::ZERO, |full| full.saturating_sub(now).saturating_sub(INTERVAL * BURST))
    }

    pub(super) fn count(&mut self, tenant: &Principal, changes: u32, now: Duration) {
        self.0.retain(|_, full| *full > now);
        let full = self.0.entry(tenant.clone()).or_insert(now);
        *full = full.saturating_add(INTERVAL.saturating_mul(changes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tenant_with_a_flood_waits_and_only_until_it_pauses() {
        let [shop, ann] = ["shop", "ann"].map(|name| Principal::User(name.to_owned()));
        let mut pace = Pace::default();
        pace.count(&shop, BURST, Duration::ZERO);
        assert_eq!(pace.delay(&shop, Duration::ZERO), Duration::ZERO);
        pace.count(&shop, 10, Duration::ZERO);
        assert_eq!(pace.delay(&shop, Duration::ZERO), 10 * INTERVAL);
        assert_eq!(pace.delay(&ann, Duration::ZERO), Duration::ZERO);
        assert_eq!(pace.delay(&shop, 10 * INTERVAL), Duration::ZERO);
    }
}
