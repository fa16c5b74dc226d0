//! Requests for the verdict, events, sizes, rates and lags.
//!
//! A request whose name begins with `node_` returns only the part of the node that answers.

use tidelog_wire::ids::{Generation, LogId, NodeId, QueueId, TimestampMs};

use super::TypedRequest;
use crate::protocol::{
    Answer, ChangePreview, ChannelReaders, ChannelUsage, ConnectionFilter, ConnectionList, CoordinatedGroups,
    EventPage, EventsRequest, GroupLagDetail, GroupLags, Health, HealthRequest, LogStarts, Losses,
    NodeReaders, NodeReport, ProposedChange, QueueTotals, QueueUsage, ReadPosition, ReplicaSize, Request,
    Sample, Traffic, UnreadRecords, UsageAnswer, UsageRequest,
};

/// The verdict for the cluster.
pub fn health() -> TypedRequest<Health> {
    TypedRequest::new(Request::Health(HealthRequest::Verdict), content!(Answer::Health(health) => *health))
}

/// The report of the answering node.
pub fn node_report() -> TypedRequest<NodeReport> {
    TypedRequest::new(Request::Health(HealthRequest::Report), content!(Answer::Report(report) => *report))
}

/// The report of `node`, which the answering node fetches.
pub fn report_of(node: NodeId) -> TypedRequest<NodeReport> {
    let request = Request::Health(HealthRequest::ReportOf { node });
    TypedRequest::new(request, content!(Answer::Report(report) => *report))
}

/// A page of events.
pub fn events(wanted: EventsRequest) -> TypedRequest<EventPage> {
    TypedRequest::new(Request::Events(wanted), content!(Answer::Events(page) => page))
}

/// Size and rates of all channels.
pub fn channel_usage() -> TypedRequest<Vec<ChannelUsage>> {
    let request = Request::Usage(UsageRequest::Channels);
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Channels(all)) => all))
}

/// The sizes of a node's replicas, and its rates for each channel.
pub type SizesAndRates = (Vec<ReplicaSize>, Vec<(Generation, Traffic)>);

/// The node's part of [`channel_usage`].
pub fn node_channels() -> TypedRequest<SizesAndRates> {
    let request = Request::Usage(UsageRequest::NodeChannels);
    TypedRequest::new(
        request,
        content!(Answer::Usage(UsageAnswer::NodeChannels { sizes, rates }) => (sizes, rates)),
    )
}

/// The lag of all consumer groups.
pub fn group_lags() -> TypedRequest<GroupLags> {
    let request = Request::Usage(UsageRequest::Groups);
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Groups(lags)) => lags))
}

/// The lag of one consumer group, if it exists.
pub fn group_lag(name: &str) -> TypedRequest<Option<GroupLagDetail>> {
    let request = Request::Usage(UsageRequest::Group { name: name.to_owned() });
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Group(lag)) => lag.map(|lag| *lag)))
}

/// A page of the consumer groups that the node coordinates, from the name `from` on, or `only` that one.
pub fn node_groups(from: String, only: bool) -> TypedRequest<CoordinatedGroups> {
    let request = Request::Usage(UsageRequest::NodeGroups { from, only });
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::NodeGroups(page)) => page))
}

/// What is unread behind each of these positions.
pub fn node_unread(positions: Vec<ReadPosition>) -> TypedRequest<Vec<Option<UnreadRecords>>> {
    let request = Request::Usage(UsageRequest::NodeUnread(positions));
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::NodeUnread(unread)) => unread))
}

/// Rates and latencies of the last hour.
pub fn history() -> TypedRequest<Vec<Sample>> {
    let request = Request::Usage(UsageRequest::History);
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::History(samples)) => samples))
}

/// The node's samples, and the time of its clock.
pub fn node_history() -> TypedRequest<(Vec<Sample>, TimestampMs)> {
    let request = Request::Usage(UsageRequest::NodeHistory);
    TypedRequest::new(
        request,
        content!(Answer::Usage(UsageAnswer::NodeHistory { samples, now }) => (samples, now)),
    )
}

/// The subscriptions of share groups, with the sums of their queues.
pub fn queue_usage() -> TypedRequest<QueueUsage> {
    let request = Request::Usage(UsageRequest::Queues);
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Queues(usage)) => usage))
}

/// The sums of the queues that the node leads.
pub fn node_queues(with_ages: bool) -> TypedRequest<Vec<(QueueId, QueueTotals)>> {
    let request = Request::Usage(UsageRequest::NodeQueues { with_ages });
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::NodeQueues(parts)) => parts))
}

/// Where the logs of a channel start, and what holds their records.
pub fn log_starts(channel: &str) -> TypedRequest<Vec<LogStarts>> {
    let request = Request::Usage(UsageRequest::Starts { channel: channel.to_owned() });
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Starts(starts)) => starts))
}

/// As [`log_starts`], for the logs that the node leads.
pub fn node_starts(generation: Generation) -> TypedRequest<Vec<LogStarts>> {
    let request = Request::Usage(UsageRequest::NodeStarts(generation));
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Starts(starts)) => starts))
}

/// What a change of channels would destroy.
pub fn preview(change: ProposedChange) -> TypedRequest<ChangePreview> {
    let request = Request::Usage(UsageRequest::Preview(Box::new(change)));
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Preview(preview)) => preview))
}

/// The node's part of [`preview`].
pub fn node_preview(change: ProposedChange) -> TypedRequest<Vec<(LogId, Losses)>> {
    let request = Request::Usage(UsageRequest::NodePreview(Box::new(change)));
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::NodePreview(logs)) => logs))
}

/// The readers of a channel.
pub fn readers(channel: &str) -> TypedRequest<ChannelReaders> {
    let request = Request::Usage(UsageRequest::Readers { channel: channel.to_owned() });
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Readers(readers)) => *readers))
}

/// The readers of a channel that the node knows.
pub fn node_readers(generation: Generation) -> TypedRequest<NodeReaders> {
    let request = Request::Usage(UsageRequest::NodeReaders(generation));
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::NodeReaders(readers)) => *readers))
}

/// The connections of clients.
pub fn connections(filter: ConnectionFilter) -> TypedRequest<ConnectionList> {
    let request = Request::Usage(UsageRequest::Connections(filter));
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Connections(list)) => list))
}

/// The connections of clients to the node.
pub fn node_connections(filter: ConnectionFilter) -> TypedRequest<ConnectionList> {
    let request = Request::Usage(UsageRequest::NodeConnections(filter));
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Connections(list)) => list))
}

/// The channels that take no records of clients, each with its mirror if it has one.
pub fn unwritable_channels() -> TypedRequest<Vec<(String, Option<String>)>> {
    let request = Request::Usage(UsageRequest::Unwritable);
    TypedRequest::new(request, content!(Answer::Usage(UsageAnswer::Unwritable(all)) => all))
}
