//! People want to find records in a whole channel, without downloading all partitions. A search does that in
//! *steps*. Each step is one request to any node, and returns one page:
//!
//! 1. The node brings its catalogue (the replicated list of channels) up to date, so that it misses no new
//!    partition. It asks all nodes for the first and last offsets of the logs that they lead (`bounds`).
//! 2. The leaders scan the logs that have the next records in time, several at a time (`scan`, `matcher`).
//! 3. The node merges their results by time (`merge`). It repeats from 2 until the page is full or the time
//!    is over.
//!
//! The *position* of the search has the remaining offsets of each partition. It passes an offset only if the
//! record does not match, is in the page, or is in a *gap* that the page reports: offsets that were removed,
//! are damaged, or could not be decoded. So each record comes once, and the client knows what was not read.
//! The client keeps the position, so an abandoned search leaves nothing behind on a node.
//!
//! Not here: waiting for new records, and quotas (`crate::access`).

mod bounds;
mod error;
mod matcher;
mod merge;
mod registries;
pub(super) mod scan;

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    FOUND_RECORDS_MAX, Scan, ScanResult, Search, SearchAnswer, SearchPage, SearchRequest, Traffic,
    UnavailablePartitions, typed,
};
use tidelog_wire::ids::{LogId, NodeId};
use tidelog_wire::lengths::{narrow, wide};

use super::Records;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::forwarding::is_worth_repeating;
use crate::place;
use merge::Merge;
use tidelog_wire::codes::ErrorText;

/// A step begins no scan after this time.
const STEP_MAX: Duration = Duration::from_millis(500);
/// Longest wait for one scan, which may ask the archive or the schema registry.
const SCAN_WAIT_MAX: Duration = Duration::from_secs(10);

impl Records<'_> {
    /// Answers a request of a search.
    pub async fn answer_search(self, request: SearchRequest) -> Result<SearchAnswer, BrokerError> {
        Ok(match request {
            SearchRequest::Step(search) => {
                SearchAnswer::Page(Box::new(Box::pin(self.search_step(&search)).await?))
            }
            SearchRequest::Bounds { generation, partition, confirms } => {
                SearchAnswer::Bounds(self.led_bounds(generation, partition, confirms).await?)
            }
            SearchRequest::Scan(scan) => SearchAnswer::Scanned(Box::pin(self.scan(*scan)).await?),
        })
    }

    async fn search_step(self, search: &Search) -> Result<SearchPage, BrokerError> {
        let log = LogId { generation: search.generation, partition: search.partition.unwrap_or_default() };
        let named = search.position.as_ref().map(|position| position.partitions.len());
        let knows_partitions = Box::pin(self.confirm_partitions(search, log)).await;
        let partitions = match self.readable_partitions(log) {
            Err(BrokerError::UnknownLog { .. }) if !knows_partitions => {
                return Err(not_ready!("the meta group"));
            }
            known => known?.max(named.unwrap_or(0)),
        };

        self.context.note_fetch(search.generation);
        matcher::check(&search.filter)?;
        if search.count > FOUND_RECORDS_MAX
            || partitions > narrow(tidelog_state::channels::PARTITIONS_MAX.into())
        {
            return Err(invalid_request!(
                "a page has at most {FOUND_RECORDS_MAX} records, and needs a valid position"
            ));
        }

        let mut merge = Merge::new(search, &self.find_bounds(search, partitions).await);
        let mut scans = merge.next_scans();
        if !scans.is_empty() {
            let turn = self.context.turn(&self.shared.search_steps, self.context.deadline()).await;
            let _turn = turn.ok_or_else(|| not_ready!("memory for a search"))?;
            let raw_nodes = Box::pin(self.raw_nodes(search)).await;
            let deadline = self.context.effects().after(STEP_MAX);
            while !scans.is_empty() {
                for (node, scan) in &mut scans {
                    scan.filter.raw |= raw_nodes.contains(node);
                }

                let asked = scans
                    .into_iter()
                    .map(|(node, scan)| async move { (scan.log.partition, self.scan_on(node, scan).await) });
                merge.add(join_all(asked).await);
                scans =
                    if self.context.effects().has_passed(deadline) { Vec::new() } else { merge.next_scans() };
            }
        }

        // The channel may have been deleted meanwhile, or the permission withdrawn.
        self.readable_partitions(log)?;
        let mut page = SearchPage { has_schemas: self.shared.schemas.lock().is_some(), ..merge.finish() };
        if !knows_partitions {
            page.position.lacks_leader = true;
            page.unavailable.get_or_insert_with(|| UnavailablePartitions {
                partitions: Vec::new(),
                reason: ErrorText::of(&not_ready!("the meta group, which knows all partitions,")),
            });
        }

        // These errors reach the client inside of a page, where no front-end looks for them.
        let of_partitions = page.unavailable.as_mut().map(|unavailable| &mut unavailable.reason.message);
        for reason in page.gaps.iter_mut().map(|gap| &mut gap.reason).chain(of_partitions) {
            *reason = self.context.with_channel_names(reason);
        }

        let records_out = wide(page.records.len());
        let bytes_out = wide(page.records.iter().map(|found| found.record.bytes()).sum());
        self.shared.traffic.count(log.generation, Traffic { records_out, bytes_out, ..Traffic::default() });
        Ok(page)
    }

    /// Whether this node is proven to know all partitions that the search must read. Another node may have added some.
    async fn confirm_partitions(self, search: &Search, log: LogId) -> bool {
        if search.partition.is_some() && self.readable_partitions(log).is_ok() {
            return true;
        }
        if self.context.catch_up_catalogue().await {
            return true;
        }
        // A node that was paused needs longer.
        let has_waited = search.position.as_ref().is_some_and(|position| position.lacks_leader);
        !has_waited && self.context.catch_up_catalogue().await
    }

    /// The number of partitions of the channel of `log`. Fails unless that exists, and the client may read it.
    fn readable_partitions(self, log: LogId) -> Result<usize, BrokerError> {
        self.context.check_log(Operation::Read, log)?;
        let catalogue = self.context.open()?.catalogue();
        place::group_of(&catalogue, log)?;
        Ok(catalogue.channel_of(log.generation).map_or(0, |channel| channel.groups.len()))
    }

    /// Lets `node` scan, or its successor as the leader. Fails with a message.
    async fn scan_on(self, node: NodeId, scan: Scan) -> Result<ScanResult, ErrorText> {
        let log = scan.log;
        let request = typed::scan(scan);
        let asked = Box::pin(async {
            // The turns of the steps limit these requests. So long scans take no turns from forwarded appends.
            match self.forwarder().ask_at_once(node, request.clone()).await {
                Err(error) if is_worth_repeating(&error) => self.forwarder().ask(request).await,
                answered => answered,
            }
        });

        match self.context.effects().timeout(SCAN_WAIT_MAX, asked).await {
            Ok(answer) => answer.map_err(|error| ErrorText::of(&error)),
            Err(_) => Err(ErrorText::of(&not_ready!("{log:#} on node {node}, or its archive,"))),
        }
    }
}
