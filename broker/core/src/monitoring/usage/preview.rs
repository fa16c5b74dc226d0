//! Before an operator makes the retention of channels stricter, the operator wants to know how much that would
//! destroy. Only the leader of a log knows the log's records and queues, so this module asks all nodes.
//!
//! 1. The node that a client asks checks the change as if it made the change, and sends it to all nodes.
//! 2. For each log that it leads, a node finds the first offset that the new limits keep, and counts the
//!    records below that offset. It also counts the *jobs* among them: records that a work queue has not
//!    finished.
//! 3. The node of step 1 adds up the logs of each channel. If no node has answered for a log, the result lists
//!    the channel with an unknown partition, so that the change does not look harmless.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{ChangePreview, ChannelPreview, Losses, ProposedChange, typed};
use tidelog_node::StricterLimits;
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::ids::{GroupId, LogId};
use tidelog_wire::lengths::wide;

use crate::channels::preview::{AffectedChannel, affected};
use crate::error::{BrokerError, not_ready};
use crate::monitoring::Monitoring;
use crate::queues::LogCut;

/// Longest wait for the part of a node.
const PART_WITHIN: Duration = Duration::from_secs(3);
/// A node reads no delivery time and no manifest later than this after the request, so that its part is in time.
const READ_WITHIN: Duration = Duration::from_secs(2);
/// Logs that a node examines at the same time.
const LOGS_AT_ONCE: usize = 8;
/// Most channels in an answer.
const LISTED_MAX: usize = 1_000;

impl Monitoring<'_> {
    /// Collects the losses from all nodes. Only counts the channels that the client may not see.
    pub(super) async fn preview(self, change: ProposedChange) -> Result<ChangePreview, BrokerError> {
        self.channels().check_change(&change).await?;
        // An old catalogue may lack a channel, or have its earlier limits.
        if !self.context.catch_up_catalogue().await {
            return Err(not_ready!("the catalogue of this node"));
        }

        let catalogue = self.context.open()?.catalogue();
        let all = affected(&catalogue, &change)?;
        if all.is_empty() {
            return Ok(ChangePreview::default());
        }

        let parts = self.shared.own().forwarder().ask_all(typed::node_preview(change), PART_WITHIN).await;
        let mut logs = BTreeMap::new();
        for (log, losses) in parts.into_iter().flat_map(|(_, part)| part) {
            // A deposed leader may answer, too.
            let known: &mut Losses = logs.entry(log).or_insert(losses);
            *known = std::cmp::max_by_key(*known, losses, severity);
        }

        let mut channels: Vec<_> = all.into_iter().map(|one| summed(one, &logs)).collect();
        channels.retain(ChannelPreview::is_at_risk);
        let at_risk = channels.len();
        let unknown_partitions = channels.iter().map(|one| u64::from(one.unknown_partitions)).sum();
        channels.retain(|one| self.context.may(Operation::Describe, ResourceKind::Channel, &one.name));
        channels.sort_by_key(|one| Reverse(severity(&one.losses)));
        channels.truncate(LISTED_MAX);
        Ok(ChangePreview { unlisted: wide(at_risk - channels.len()), channels, unknown_partitions })
    }

    /// The losses of the logs that this node leads.
    pub(super) async fn losses_here(
        self,
        handle: &NodeHandle,
        change: &ProposedChange,
    ) -> Result<Vec<(LogId, Losses)>, BrokerError> {
        let effects = self.context.effects();
        let deadline = effects.after(READ_WITHIN);
        self.context.catch_up_catalogue().await;

        let catalogue = handle.catalogue();
        let led = self.served_groups(handle);
        let mut logs = Vec::new();
        for AffectedChannel { channel, limits, .. } in affected(&catalogue, change)? {
            let here = channel.logs().filter(|(_, group)| led.contains(group));
            logs.extend(here.map(|(log, group)| (log, group, limits)));
        }

        let busy = || not_ready!("the losses of a change");
        let turn = self.context.turn(self.records().time_lookups(), deadline).await.ok_or_else(busy)?;
        let node = handle.clone();
        let cutting = effects.blocking(async move {
            let cuts = logs.into_iter().filter_map(|(log, group, limits)| cut(&node, log, group, limits));
            let cuts: Vec<_> = cuts.collect();
            drop(turn);
            cuts
        });

        // A slow archive must not use up the time of the logs that do not need it.
        let cuts = cutting.await.map_err(|_| busy())?;
        let (local, archived): (Vec<_>, Vec<_>) =
            cuts.into_iter().partition(|cut| cut.start >= cut.local_start);
        let mut waiting = local.into_iter().chain(archived).peekable();
        let mut all = Vec::new();

        while waiting.peek().is_some() {
            let mut some = Vec::new();
            for cut in waiting.by_ref().take(LOGS_AT_ONCE) {
                some.push(Box::pin(self.queues().losses(handle, &catalogue, cut, deadline)));
            }
            all.extend(join_all(some).await.into_iter().flatten());
        }
        Ok(all)
    }
}

/// `None` if the log is not open, or cannot be read. May block on files.
fn cut(node: &NodeHandle, log: LogId, group: GroupId, limits: StricterLimits) -> Option<LogCut> {
    let reader = node.reader(log)?;
    let start = node.log_start(log)?;
    let (first_kept, in_archive) = limits.first_kept(node, &reader).ok()?;
    let first_kept = first_kept.max(start);
    let local_start = reader.start();
    let end = reader.end();
    let in_archive = in_archive.filter(|_| first_kept < local_start);
    Some(LogCut { log, group, reader, limits, in_archive, start, first_kept, local_start, end })
}

fn summed(
    AffectedChannel { channel, mut preview, .. }: AffectedChannel<'_>,
    logs: &BTreeMap<LogId, Losses>,
) -> ChannelPreview {
    for (log, _) in channel.logs() {
        match logs.get(&log) {
            Some(losses) => preview.losses = preview.losses.plus(*losses),
            None => preview.unknown_partitions += 1,
        }
    }
    preview
}

/// Lost work is worse than lost records that may have been read.
const fn severity(losses: &Losses) -> (u64, u64) {
    (losses.jobs.saturating_add(losses.delayed), losses.records)
}
