//! A principal's share of the open transactions.
//!
//! Transactional ids have no owner. So a transaction counts for each principal that may `write` its id. A client at its share
//! is told to retry, as at the limits themselves. It can still commit or abort.
//!
//! The node that gets the request counts in its own replicas. Without a replica of the home, only the participants count.

use std::sync::Arc;

use tidelog_consensus::apply::catalogue::home_name;
use tidelog_consensus::apply::{HOME_BYTES_MAX, Home, PARTS_MAX, TransactionState};
use tidelog_consensus::entry::Joined;
use tidelog_consensus::outcome::TransactionRefusal;
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::ids::ProducerId;
use tidelog_wire::lengths::wide;

use super::coordinator::TransactionCoordinator;
use crate::health::Monitor;
use crate::shares::{Budget, Share};
use crate::{Broker, BrokerError};

#[derive(Debug)]
pub(crate) struct TransactionShares {
    home_bytes: Arc<Budget>,
    parts: Arc<Budget>,
}

impl TransactionShares {
    pub(crate) fn new(health: &Monitor) -> Self {
        let task = "Find the producers of this principal that leave transactions open, and abort those: see \
                    `tidelog transaction list`.";
        let budget = |what, total| health.budget(what, wide(total), task);
        Self {
            home_bytes: budget("bytes of open transactions in one home", HOME_BYTES_MAX),
            parts: budget("open transactions in one raft group", PARTS_MAX),
        }
    }
}

type Admitted = Result<Option<Share>, TransactionRefusal>;

/// Keep each result until its change is applied.
impl Broker {
    /// Checks that `wanted` may join the transaction of `id`.
    pub(crate) fn admit_join(
        &self,
        coordinator: &TransactionCoordinator,
        id: &str,
        wanted: &Joined,
    ) -> Admitted {
        let Some(_) = self.limited_client() else { return Ok(None) };
        let home = coordinator.node.catalogue().claim(&home_name(id)).map(|claim| claim.group);
        let admit = |home: &Home| {
            let more = home.get(id).map_or(0, |known| known.growth(id, wanted));
            let sizes = home.busy().filter_map(|known| {
                let id = known.phase.transaction()?.0.id.as_str();
                Some((id, known.bytes(id)))
            });
            self.admit_open(&self.shared.transaction_shares.home_bytes, more, home.busy_bytes(), sizes)
        };
        home.and_then(|home| coordinator.read(home, |state| admit(&state.home))).unwrap_or(Ok(None))
    }

    /// Checks that `producer` may write records or offsets to `wanted`, whose raft groups this node leads. With the new
    /// protocol, that also joins them.
    pub(crate) fn admit_write(
        &self,
        coordinator: &TransactionCoordinator,
        (id, producer): (&str, ProducerId),
        wanted: &Joined,
    ) -> Result<Vec<Share>, BrokerError> {
        let Some(_) = self.limited_client() else { return Ok(Vec::new()) };
        let admit = |state: &TransactionState| {
            let parts = state.participant.parts();
            let sizes = parts.values().map(|part| (part.transaction.id.as_str(), 1));
            let more = usize::from(!parts.contains_key(&producer));
            self.admit_open(&self.shared.transaction_shares.parts, more, parts.len(), sizes)
        };
        let parts = wanted.participants().into_iter().filter_map(|group| coordinator.read(group, admit));
        let all = parts.chain([self.admit_join(coordinator, id, wanted)]);
        Ok(all.filter_map(Result::transpose).collect::<Result<_, _>>()?)
    }

    /// `sizes` has what each transactional id uses of the budget, and `all` is their sum.
    fn admit_open<'a>(
        &self,
        budget: &Arc<Budget>,
        more: usize,
        all: usize,
        sizes: impl Iterator<Item = (&'a str, usize)>,
    ) -> Admitted {
        let (owning, sizes) =
            ((Operation::Write, ResourceKind::Transaction), sizes.map(|(id, size)| (id, wide(size))));
        self.admit_stored((budget, owning), wide(more), wide(all), sizes)
            .map_err(|_| TransactionRefusal::Full)
    }
}
