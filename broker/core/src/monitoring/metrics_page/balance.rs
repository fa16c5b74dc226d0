//! Operators want to watch how evenly the load is spread. This module exports the balance as metrics. Only
//! the leader of the meta group knows the loads, so only that node exports the load of each node. Every node
//! exports whether balancing is paused, and how many raft groups are splitting or moving.

use tidelog_consensus::metrics::{Registry, register};
use tidelog_messages::protocol::NodeLoad;
use tidelog_node::placement::is_settled;
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::ids::GroupId;
use tidelog_wire::lengths::wide;

use super::samples::{Samples, label};
use crate::cluster::balance::node_loads;

pub(super) fn publish(page: &mut Registry, handle: &NodeHandle) {
    let catalogue = handle.catalogue();
    let help = "1 while an operator has paused balancing.";
    register(page, "tidelog_balance_paused", help, Samples::gauge(Some(catalogue.balance().paused.into())));

    let changing = catalogue.groups().filter(|(group, known)| {
        (!is_settled(known) || catalogue.is_splitting(*group)) && !catalogue.is_group_lost(*group)
    });
    let help = "Raft groups that split, or whose replicas move.";
    register(page, "tidelog_balance_changing_groups", help, Samples::gauge(Some(wide(changing.count()))));

    let leads = handle.leader(GroupId::META) == Some(handle.identity().node);
    let loads = if leads { node_loads(handle) } else { Vec::new() };
    let each = |value: fn(&NodeLoad) -> Option<u64>| {
        Samples::gauges(
            loads.iter().filter_map(|load| Some((vec![label("node", load.node.get())], value(load)?))),
        )
    };
    let help = "Partitions that each `node` leads.";

    register(page, "tidelog_load_led_partitions", help, each(|load| Some(load.partitions_led.into())));
    let help = "Partitions of which each `node` has a replica.";
    register(page, "tidelog_load_stored_partitions", help, each(|load| Some(load.partitions_stored.into())));

    let help = "Rate of the partitions that each `node` leads.";
    register(page, "tidelog_load_led_bytes_per_second", help, each(|load| load.led_bytes_per_second));
    let help = "Rate at which the replicas of each `node` write.";
    register(page, "tidelog_load_written_bytes_per_second", help, each(|load| load.written_bytes_per_second));
    let help = "Size of the replicas of each `node`.";
    register(page, "tidelog_load_stored_bytes", help, each(|load| load.stored_bytes));
}
