//! Operators want to see how many transactions are open, and how many have committed, aborted or timed out.
//! Each node exports the open transactions and the transactional ids of the raft groups that it leads, and
//! counts the transactions that it has decided.

use tidelog_consensus::metrics::{Registry, register};
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::lengths::wide;

use super::samples::{Samples, label};
use crate::monitoring::Monitoring;

pub(super) fn publish(page: &mut Registry, own: Monitoring<'_>, handle: &NodeHandle) {
    let held = own.transactions().held().ok();
    let now = own.context.time();
    let oldest = held.as_ref().map(|held| held.first().map_or(0, |oldest| oldest.age_ms(now) / 1000));
    let help = "Age of the oldest open transaction in the partitions that this node leads; 0 without one.";
    register(page, "tidelog_transaction_oldest_open_seconds", help, Samples::gauge(oldest));

    let help = "Partitions that this node leads, and that have an open transaction.";
    let partitions = held.map(|held| wide(held.len()));
    register(page, "tidelog_transaction_held_partitions", help, Samples::gauge(partitions));

    let statuses = handle.group_status();
    let coordinators = statuses.iter().filter(|status| status.serves).filter_map(|status| {
        let state = handle.readers().transactions(status.group)?;
        let (ids, bytes) = state.read(|state| (state.coordinator.ids().len(), state.coordinator.bytes()));
        (ids > 0).then(|| (vec![label("group", status.group.get())], wide(ids), wide(bytes)))
    });
    let coordinators: Vec<_> = coordinators.collect();
    let help = "Transactional ids in each home that this node leads, by `group`.";
    let ids = coordinators.iter().map(|(labels, ids, _)| (labels.clone(), *ids));

    register(page, "tidelog_transaction_home_ids", help, Samples::gauges(ids));
    let help = "Their size, by `group`. A principal at its share of 16 MiB evicts idle ids.";
    let bytes = coordinators.into_iter().map(|(labels, _, bytes)| (labels, bytes));
    register(page, "tidelog_transaction_home_bytes", help, Samples::gauges(bytes));

    let ends = own.transactions().coordinator().into_iter().flat_map(|coordinator| coordinator.ends.counts());
    let help = "Transactions that this node has decided, by `cause`: `commit`, `abort`, `timeout`, `fenced`, `operator` or `lost`.";
    let ends = ends.map(|(cause, count)| (vec![label("cause", cause)], count));
    register(page, "tidelog_transactions_ended_total", help, Samples::counters(ends));
}
