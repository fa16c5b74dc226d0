//! All routes of the API. The router and the OpenAPI document are made from this table.

use std::sync::Arc;

use axum::response::Response;
use schemars::JsonSchema;
use serde_json::{Map, Value};
use tidelog_broker::{BoxedFuture, Broker, ClusterView};
use tidelog_messages::protocol::{
    BalancePlan, ChannelReaders, ConnectionList, EventPage, GroupLags, Health, MirrorStatus, QueueUsage,
    ReplicaProgress,
};

use super::schema::{SchemaFn, of};
use super::{Call, answers, appends, events, handlers, jobs, offsets, requests};
use crate::operations;
use crate::problem::Problem;

pub(crate) const JSON: &str = "application/json";
pub(crate) const EVENTS: &str = "text/event-stream";
pub(crate) const BYTES: &str = "application/octet-stream";
/// Content type of Prometheus's text format.
pub(crate) const PROMETHEUS: &str = "text/plain; version=0.0.4";

/// One method of one path.
pub(crate) struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    /// The operation id in the OpenAPI document.
    pub(crate) operation: &'static str,
    /// A description for the OpenAPI document and `docs/reference/admin.md`.
    pub(crate) summary: &'static str,
    pub(crate) needs: RequiredAccess,
    /// Those of the path and those of the query.
    pub(crate) parameters: SchemaFn,
    pub(crate) body: Option<SchemaFn>,
    pub(crate) parsing: Parsing,
    /// The optional headers that the handler reads: name and description.
    pub(crate) headers: &'static [(&'static str, &'static str)],
    /// The responses that are not errors: status and body.
    pub(crate) answers: &'static [(u16, Content)],
    pub(super) serve: RouteHandler,
}

/// How the body of a request reaches its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parsing {
    /// As JSON that agrees with the schema of the route.
    BySchema,
    /// As the bytes of JSON. The handler parses them without a tree of values, which would be many times as large.
    ByHandler,
    /// As bytes of any type.
    Never,
}

/// The body of an answer.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    Empty,
    /// Prometheus's text format.
    Metrics,
    Json(SchemaFn),
    /// Server-sent events. The data of an event `record` is JSON of this type.
    Events(SchemaFn),
}

const fn json<T: JsonSchema>() -> Content {
    Content::Json(of::<T>())
}

/// What a caller must be able to do. The broker then checks the permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequiredAccess {
    Nothing,
    Viewing,
    Acting,
}

/// A handler.
#[derive(Clone, Copy)]
pub(super) enum RouteHandler {
    /// It reports the state of this node, and ignores parameters.
    Probe(fn(Arc<Broker>) -> BoxedFuture<Response>),
    Call(fn(Call) -> BoxedFuture<Result<Response, Problem>>),
}

/// Declares routes. Those of the fields that are left out are empty.
macro_rules! routes {
    ($(
        #[doc = $summary:literal]
        $method:ident $path:literal, $needs:ident => $kind:ident($handler:ident) { $($name:ident: $value:expr),* $(,)? }
    )+) => {
        &[$( Route {
            method: stringify!($method),
            path: $path,
            operation: stringify!($handler),
            summary: $summary.trim_ascii(),
            needs: RequiredAccess::$needs,
            serve: RouteHandler::$kind(|input| Box::pin(handlers::$handler(input))),
            $( $name: $value, )*
            ..EMPTY
        } ),+]
    };
}

const EMPTY: Route = Route {
    method: "",
    path: "",
    operation: "",
    summary: "",
    needs: RequiredAccess::Acting,
    parameters: of::<requests::NoParameters>(),
    body: None,
    parsing: Parsing::BySchema,
    headers: &[],
    answers: &[(204, Content::Empty)],
    serve: RouteHandler::Probe(|broker| Box::pin(handlers::alive(broker))),
};

#[expect(clippy::needless_update, reason = "one route sets every field")]
pub(crate) const ROUTES: &[Route] = routes! {
    /// Whether the process runs.
    GET "/healthz", Nothing => Probe(alive) { answers: &[(200, json::<answers::NodeLiveness>())] }
    /// Whether all replicas of the node count, so that another node may be stopped.
    GET "/readyz", Viewing => Probe(readiness) {
        answers: &[(200, json::<answers::NodeReadiness>()), (503, json::<answers::NodeReadiness>())],
    }
    /// All metrics, for Prometheus.
    GET "/metrics", Viewing => Call(metrics) { answers: &[(200, Content::Metrics)] }
    /// The description of this API.
    GET "/openapi.json", Viewing => Call(openapi) { answers: &[(200, json::<Map<String, Value>>())] }

    /// Who is logged in.
    GET "/v1/session", Viewing => Call(describe_session) { answers: &[(200, json::<answers::Session>())] }
    /// Logs in, and sets the cookie of a session.
    POST "/v1/session", Nothing => Call(log_in) { body: Some(of::<requests::Login>()) }
    /// Logs out.
    DELETE "/v1/session", Viewing => Call(log_out) {}

    /// Nodes, channels, and the groups and logs of this node, as this node knows them.
    GET "/v1/cluster", Viewing => Call(cluster) { answers: &[(200, json::<ClusterView>())] }
    /// The name of the cluster.
    GET "/v1/cluster/name", Viewing => Call(cluster_name) { answers: &[(200, json::<answers::ClusterName>())] }
    /// Changes that name.
    PUT "/v1/cluster/name", Acting => Call(rename_cluster) { body: Some(of::<requests::NewName>()) }
    /// The open connections of clients to all nodes.
    GET "/v1/connections", Acting => Call(list_connections) {
        parameters: of::<requests::ConnectionsQuery>(),
        answers: &[(200, json::<ConnectionList>())],
    }
    /// The health verdict. The status is 200 at every level.
    GET "/v1/health", Viewing => Call(health) { answers: &[(200, json::<Health>())] }
    /// Acknowledges a loss, so that the verdict no longer shows it.
    PUT "/v1/losses/{loss}/acknowledgement", Acting => Call(acknowledge_loss) {
        parameters: of::<requests::LossPath>(),
    }
    /// Events. It can wait for the next one.
    GET "/v1/events", Viewing => Call(list_events) {
        parameters: of::<requests::EventsQuery>(),
        answers: &[(200, json::<EventPage>())],
    }
    /// Rates and latencies of the last hour.
    GET "/v1/history", Viewing => Call(history) { answers: &[(200, json::<answers::History>())] }
    /// The backups in the store.
    GET "/v1/backups", Viewing => Call(list_backups) { answers: &[(200, json::<operations::Backups>())] }

    /// Whether the cluster is balanced, the load of each node, and the coming moves with their progress.
    GET "/v1/balance", Viewing => Call(describe_balance) { answers: &[(200, json::<BalancePlan>())] }
    /// Pauses balancing. Repairs, removals and moves that have begun go on.
    PUT "/v1/balance/pause", Acting => Call(pause_balancing) {}
    /// Resumes balancing.
    DELETE "/v1/balance/pause", Acting => Call(resume_balancing) {}
    /// Limits what each node sends for copies of replicas, also for running ones.
    PUT "/v1/balance/bandwidth", Acting => Call(limit_copies) { body: Some(of::<requests::Bandwidth>()) }
    /// Sets how long a node is down before the others rebuild its replicas.
    PUT "/v1/balance/rebuild", Acting => Call(set_rebuild) { body: Some(of::<requests::Rebuild>()) }
    /// Keeps leaders off a node. It keeps its replicas. The verdict shows the groups that it still leads.
    PUT "/v1/nodes/{node}/drain", Acting => Call(drain_node) { parameters: of::<requests::NodePath>() }
    /// Lets a drained node lead again.
    DELETE "/v1/nodes/{node}/drain", Acting => Call(undo_drain) { parameters: of::<requests::NodePath>() }
    /// The number of replicas of a channel, and how many partitions have it.
    GET "/v1/channels/{channel}/replication", Viewing => Call(describe_replication) {
        parameters: of::<requests::ChannelPath>(),
        answers: &[(200, json::<ReplicaProgress>())],
    }
    /// Changes that number. The cluster copies or removes replicas in the background.
    PUT "/v1/channels/{channel}/replication", Acting => Call(set_replication) {
        parameters: of::<requests::ChannelPath>(),
        body: Some(of::<requests::Replication>()),
    }

    /// All mirrors, with the lag of each channel and their problems.
    GET "/v1/mirrors", Viewing => Call(list_mirrors) { answers: &[(200, json::<answers::Mirrors>())] }
    /// A mirror with all its partitions.
    GET "/v1/mirrors/{mirror}", Viewing => Call(describe_mirror) {
        parameters: of::<requests::MirrorPath>(),
        answers: &[(200, json::<MirrorStatus>())],
    }
    /// Pauses a mirror.
    PUT "/v1/mirrors/{mirror}/pause", Acting => Call(pause_mirror) { parameters: of::<requests::MirrorPath>() }
    /// Resumes a mirror.
    DELETE "/v1/mirrors/{mirror}/pause", Acting => Call(resume_mirror) { parameters: of::<requests::MirrorPath>() }

    /// All channels, with size and rates.
    GET "/v1/channels", Viewing => Call(list_channels) { answers: &[(200, json::<answers::Channels>())] }
    /// Creates a channel.
    POST "/v1/channels", Acting => Call(create_channel) {
        body: Some(of::<operations::ChannelDraft>()),
        answers: &[(201, json::<answers::CreatedChannel>())],
    }
    /// A channel with its partitions and settings.
    GET "/v1/channels/{channel}", Viewing => Call(describe_channel) {
        parameters: of::<requests::ChannelPath>(),
        answers: &[(200, json::<operations::ChannelDetail>())],
    }
    /// Adds partitions, and then changes settings.
    PATCH "/v1/channels/{channel}", Acting => Call(configure_channel) {
        parameters: of::<requests::ChannelPath>(),
        body: Some(of::<operations::ChannelChange>()),
    }
    /// Deletes a channel with all its records.
    DELETE "/v1/channels/{channel}", Acting => Call(delete_channel) { parameters: of::<requests::DeletionQuery>() }
    /// The groups, cursors and connections that read a channel.
    GET "/v1/channels/{channel}/readers", Viewing => Call(list_readers) {
        parameters: of::<requests::ChannelPath>(),
        answers: &[(200, json::<ChannelReaders>())],
    }
    /// Compares the chains of the replicas of each partition.
    GET "/v1/channels/{channel}/replicas", Viewing => Call(compare_replicas) {
        parameters: of::<requests::ReplicasQuery>(),
        answers: &[(200, json::<answers::Comparison>())],
    }
    /// Appends one record.
    POST "/v1/channels/{channel}/records", Acting => Call(produce) {
        parameters: of::<requests::ChannelPath>(),
        body: Some(of::<requests::RecordBody>()),
        headers: appends::HEADERS,
        answers: &[(201, json::<appends::AppendedRecord>())],
    }
    /// Appends the body as the value of one record.
    POST "/v1/channels/{channel}/raw", Acting => Call(append_raw) {
        parameters: of::<appends::RawQuery>(),
        parsing: Parsing::Never,
        headers: appends::HEADERS,
        answers: &[(201, json::<appends::AppendedRecord>())],
    }
    /// Appends several records.
    POST "/v1/channels/{channel}/batch", Acting => Call(append_batch) {
        parameters: of::<appends::BatchQuery>(),
        body: Some(of::<appends::BatchBody<'_>>()),
        parsing: Parsing::ByHandler,
        headers: appends::HEADERS,
        answers: &[(201, json::<appends::AppendedBatch>())],
    }
    /// Reads or searches all partitions: the last records, or by time, key, header or text.
    GET "/v1/channels/{channel}/records", Acting => Call(search_records) {
        parameters: of::<super::search::PageQuery>(),
        answers: &[(200, json::<super::search::FoundRecords>())],
    }
    /// A page of records, by offset or time, with an optional search.
    GET "/v1/channels/{channel}/partitions/{partition}/records", Acting => Call(browse) {
        parameters: of::<requests::RecordsQuery>(),
        answers: &[(200, json::<answers::Records>())],
    }
    /// Follows a channel as server-sent events: `record`, `position`, `gap`, `unavailable` and `failure`.
    GET "/v1/channels/{channel}/events", Acting => Call(follow_records) {
        parameters: of::<super::search::SearchQuery>(),
        headers: &[events::LAST_EVENT_ID],
        answers: &[(200, Content::Events(of::<super::search::ChannelRecord>()))],
    }
    /// Deletes the records before an offset.
    POST "/v1/channels/{channel}/partitions/{partition}/trim", Acting => Call(trim) {
        parameters: of::<requests::PartitionPath>(),
        body: Some(of::<requests::Trim>()),
        answers: &[(200, json::<answers::TrimResult>())],
    }

    /// All consumer groups, with their lag.
    GET "/v1/groups", Viewing => Call(list_groups) { answers: &[(200, json::<GroupLags>())] }
    /// A consumer group with its members, offsets and lag.
    GET "/v1/groups/{group}", Viewing => Call(describe_group) {
        parameters: of::<requests::GroupPath>(),
        answers: &[(200, json::<answers::Group>())],
    }
    /// Deletes a consumer group that has no members.
    DELETE "/v1/groups/{group}", Acting => Call(delete_group) { parameters: of::<requests::GroupPath>() }
    /// The committed offsets of a consumer group in one channel.
    GET "/v1/groups/{group}/offsets/{channel}", Acting => Call(fetch_offsets) {
        parameters: of::<offsets::OffsetsPath>(),
        answers: &[(200, json::<offsets::CommittedOffsets>())],
    }
    /// Commits offsets. The group must have no members.
    PUT "/v1/groups/{group}/offsets/{channel}", Acting => Call(commit_offsets) {
        parameters: of::<offsets::OffsetsPath>(),
        body: Some(of::<offsets::Commit>()),
    }
    /// Previews a reset, and changes nothing.
    GET "/v1/groups/{group}/reset", Viewing => Call(preview_reset) {
        parameters: of::<requests::ResetQuery>(),
        answers: &[(200, json::<operations::ResetPreview>())],
    }
    /// Sets the offsets of a preview, which is the body. The group must have no members.
    POST "/v1/groups/{group}/reset", Acting => Call(apply_reset) {
        parameters: of::<requests::GroupPath>(),
        body: Some(of::<operations::ResetPreview>()),
    }

    /// The subscriptions of all share groups, with the sums of their work queues and the stuck ones.
    GET "/v1/share-groups", Viewing => Call(list_share_groups) { answers: &[(200, json::<QueueUsage>())] }
    /// A share group with its work queues, members and settings.
    GET "/v1/share-groups/{group}", Viewing => Call(describe_share_group) {
        parameters: of::<requests::ShareGroupPath>(),
        answers: &[(200, json::<answers::ShareGroup>())],
    }
    /// Subscribes a share group to a channel, unless it has subscribed before.
    PUT "/v1/share-groups/{group}/channels/{channel}", Acting => Call(subscribe) { parameters: of::<jobs::QueuePath>() }
    /// Locks jobs, and returns them with their receipts. It can wait for one.
    POST "/v1/share-groups/{group}/channels/{channel}/take", Acting => Call(take_jobs) {
        parameters: of::<jobs::TakeQuery>(),
        answers: &[(200, json::<jobs::Jobs>())],
    }
    /// Accepts, releases or rejects jobs, or extends their locks.
    POST "/v1/share-groups/{group}/channels/{channel}/acknowledge", Acting => Call(acknowledge_jobs) {
        parameters: of::<jobs::QueuePath>(),
        body: Some(of::<jobs::Receipts>()),
    }
    /// A page of the dead letters of a share group, with their reasons, exit codes and error output.
    GET "/v1/share-groups/{group}/dead-letters", Acting => Call(list_dead_letters) {
        parameters: of::<requests::DeadLettersQuery>(),
        answers: &[(200, json::<answers::DeadLetters>())],
    }
    /// Puts the record of one dead letter, or those of all, back into their queues.
    POST "/v1/share-groups/{group}/dead-letters/retry", Acting => Call(retry_dead_letters) {
        parameters: of::<requests::ShareGroupPath>(),
        body: Some(of::<requests::Selection>()),
        answers: &[(200, json::<operations::SettledLetters>())],
    }
    /// Lets the queues forget one dead letter, or all. Nobody can retry them afterwards.
    POST "/v1/share-groups/{group}/dead-letters/discard", Acting => Call(discard_dead_letters) {
        parameters: of::<requests::ShareGroupPath>(),
        body: Some(of::<requests::Selection>()),
        answers: &[(200, json::<operations::SettledLetters>())],
    }

    /// The names of all users.
    GET "/v1/users", Acting => Call(list_users) { answers: &[(200, json::<answers::Users>())] }
    /// Adds a user, or changes the password.
    PUT "/v1/users/{user}", Acting => Call(set_user) {
        parameters: of::<requests::UserPath>(),
        body: Some(of::<requests::Password>()),
    }
    /// Removes a user and the permissions of this user.
    DELETE "/v1/users/{user}", Acting => Call(remove_user) { parameters: of::<requests::UserPath>() }
    /// All permissions.
    GET "/v1/permissions", Acting => Call(list_permissions) { answers: &[(200, json::<answers::Permissions>())] }
    /// Allows a principal further operations on a resource.
    POST "/v1/permissions/allow", Acting => Call(allow) { body: Some(of::<requests::Permission>()) }
    /// Takes operations away from a principal.
    POST "/v1/permissions/withdraw", Acting => Call(withdraw) { body: Some(of::<requests::Permission>()) }
    /// Denies a principal operations on a resource, whatever other rules allow.
    POST "/v1/permissions/deny", Acting => Call(deny) { body: Some(of::<requests::Permission>()) }
    /// Takes operations out of a denial.
    POST "/v1/permissions/lift", Acting => Call(lift_denial) { body: Some(of::<requests::Permission>()) }
    /// All quotas.
    GET "/v1/quotas", Acting => Call(list_quotas) { answers: &[(200, json::<answers::Quotas>())] }
    /// Sets the quota of a user, a client id or both. A rate that is missing is removed.
    PUT "/v1/quotas", Acting => Call(set_quota) { body: Some(of::<requests::Quota>()) }
    /// Removes a quota.
    DELETE "/v1/quotas", Acting => Call(remove_quota) { parameters: of::<requests::QuotaQuery>() }
};
