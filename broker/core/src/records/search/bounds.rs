//! A search must know where each log of a channel begins and ends, and which node serves the log. This module
//! asks the nodes.
//!
//! Each node answers for all logs that it leads, with one quorum round for each raft group. So the cost
//! hardly depends on the number of partitions, and a search includes everything that was acknowledged before
//! it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tidelog_messages::protocol::{LogBounds, Search, SearchPosition, typed};
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Partition};
use tidelog_wire::lengths::narrow;

use crate::error::BrokerError;
use crate::place;
use crate::records::Records;

/// Longest wait for one raft group, and for one node.
const GROUP_WAIT_MAX: Duration = Duration::from_secs(2);
const NODE_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a step repeats its question while a leader is missing, and the pause before each repetition.
const ELECTION_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

impl Records<'_> {
    /// The leader and the bounds of each partition. `None` if no leader has answered, or the search leaves it out.
    pub(super) async fn find_bounds(
        self,
        search: &Search,
        partitions: usize,
    ) -> Vec<Option<(NodeId, LogBounds)>> {
        let effects = self.context.effects();
        let &Search { generation, partition, .. } = search;
        // A deposed leader would report old log ends, so a quorum confirms them. Only the probe for a schema
        // registry (`registries`) does not use the ends.
        let is_probe = |position: &SearchPosition| position.lacks_leader && position.partitions.is_empty();
        let confirms = search.count > 0 || !search.position.as_ref().is_some_and(is_probe);
        let request = &typed::log_bounds(generation, partition, confirms);
        let has_waited = search.position.as_ref().is_some_and(|position| position.lacks_leader);
        let mut found = vec![None; partitions];
        let mut missing = partition.map_or(partitions, |_| 1);
        let deadline = effects.after(ELECTION_MAX);

        loop {
            let ask = |node| async move { (node, self.forwarder().ask_node(node, request.clone()).await) };
            let mut answers: FuturesUnordered<_> = self.context.connected().into_iter().map(ask).collect();
            let until = effects.after(NODE_WAIT_MAX);
            while let Some(Some((node, answer))) = effects.by(until, answers.next()).await {
                let Ok(led) = answer else { continue };
                for bounds in led {
                    if let Some(slot @ None) = found.get_mut(narrow(bounds.partition.get().into())) {
                        *slot = Some((node, bounds));
                        missing = missing.saturating_sub(1);
                    }
                }
                if missing == 0 {
                    return found;
                }
            }

            if has_waited || effects.has_passed(deadline) || self.context.is_stopping() {
                return found;
            }
            effects.sleep(PAUSE).await;
        }
    }

    /// The bounds of the logs that this node can serve now. A request for `only` one log fails unless this node leads
    /// it, so that it can be routed.
    pub(super) async fn led_bounds(
        self,
        generation: Generation,
        only: Option<Partition>,
        confirms: bool,
    ) -> Result<Vec<LogBounds>, BrokerError> {
        let first = only.unwrap_or_default();
        let count = self.readable_partitions(LogId { generation, partition: first })?;
        let handle = self.context.open()?;
        let catalogue = handle.catalogue();
        let mut groups = BTreeMap::<GroupId, Vec<LogId>>::new();
        for partition in (first.get()..).take(only.map_or(count, |_| 1)).map(Partition) {
            let log = LogId { generation, partition };
            groups.entry(place::current_group(handle, &catalogue, log)?).or_default().push(log);
        }

        if only.is_some() {
            groups.keys().try_for_each(|group| self.context.check_leads(handle, *group))?;
        }

        groups.retain(|group, _| self.context.check_leads(handle, *group).is_ok());
        // A reader that waits at the end of the logs scans nothing, but uses the channel.
        handle.note_use(generation);

        let deadline = self.context.effects().after(GROUP_WAIT_MAX);
        let of_group = |(group, logs): (GroupId, Vec<LogId>)| {
            self.context.effects().by(deadline, async move {
                if confirms {
                    place::read_barrier(handle, group, GROUP_WAIT_MAX).await.ok()?;
                }

                let mut found = Vec::new();
                for log in logs {
                    let (reader, _) = self.context.reader(log, false).await.ok()?;
                    place::check_stays(handle, group, log).ok()?;
                    let start = self.start_of(&reader).ok()?;
                    let stable = reader.stable_end();
                    found.push(LogBounds { partition: log.partition, start, stable, end: reader.end() });
                }
                Some(found)
            })
        };

        Ok(join_all(groups.into_iter().map(of_group))
            .await
            .into_iter()
            .flatten()
            .flatten()
            .flatten()
            .collect())
    }
}
