//! All routes of the API. The router and the OpenAPI document are made from this table.

use std::sync::Arc;

use axum::response::Response;
use tidelog_broker::{Broker, Later};

use super::schema::Schema::{self, Integer, Text, Unspecified, Word};
use super::schema::{Field, field, optional};
use super::shapes::{self, TIME, U32, U64};
use super::{Call, handlers, health_shapes, queue_shapes};
use crate::admin::problem::Problem;

pub(crate) const JSON: &str = "application/json";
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
    pub(crate) needs: Needs,
    /// Those of the path and those of the query.
    pub(crate) parameters: &'static [Field],
    pub(crate) body: Option<Schema>,
    /// The responses that are not errors: status, and the schema of the body. A text is for Prometheus.
    pub(crate) answers: &'static [(u16, Option<Schema>)],
    pub(super) serve: Serve,
}

/// What a visitor must be able to do. The broker then checks the permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    Viewing,
    Acting,
}

/// A handler.
#[derive(Clone, Copy)]
pub(super) enum Serve {
    /// It reports the state of this node, and ignores parameters.
    Probe(fn(Arc<Broker>) -> Later<Response>),
    Call(fn(Call) -> Later<Result<Response, Problem>>),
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
            needs: Needs::$needs,
            serve: Serve::$kind(|input| Box::pin(handlers::$handler(input))),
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
    needs: Needs::Acting,
    parameters: &[],
    body: None,
    answers: &[(204, None)],
    serve: Serve::Probe(|broker| Box::pin(handlers::alive(broker))),
};

const CHANNEL: Field = field("channel", Text, "Name of the channel.");
const PARTITION: Field = field("partition", U32, "Number of the partition, from 0.");
const GROUP: Field = field("group", Text, "Name of the consumer group.");
const SHARE_GROUP: Field = field("group", Text, "Name of the share group.");
const USER: Field = field("user", Text, "Name of the user.");

const EVENTS_QUERY: &[Field] = &[
    optional("after", U64, "The oldest events with a higher number. Default: the newest events."),
    optional("count", Integer(1, 1000), "Default: 100."),
    optional("wait_ms", Integer(0, 30_000), "How long the node waits if there is no event. Default: 0."),
];

const REPLICAS_QUERY: &[Field] = &[
    CHANNEL,
    optional("first", U32, "The first partition. Default: 0."),
    optional("count", Integer(1, 100), "Number of partitions. Default: 100."),
];

const RECORDS_QUERY: &[Field] = &[
    CHANNEL,
    PARTITION,
    optional(
        "generation",
        U64,
        "That of the page before. The request fails if the channel was created again.",
    ),
    optional("offset", U64, "The first offset. Without it and without time: the newest records."),
    optional(
        "time",
        TIME,
        "Begins at the first record with this timestamp or a later one, in ms since 1970.",
    ),
    optional("count", Integer(1, 500), "Default: 50. The values of a page share 1 MiB equally."),
    optional("search", Text, "Only records whose key or value contains this text of at most 1024 bytes."),
    optional(
        "isolation",
        Word(&["uncommitted", "committed"]),
        "With committed: no open or aborted transactions, and high_watermark is the last stable offset. Default: committed.",
    ),
];

const RESET_QUERY: &[Field] = &[
    GROUP,
    field("to", Word(&["earliest", "latest", "time", "offset"]), "Where the group continues."),
    optional("at", Integer(0, i64::MAX.unsigned_abs()), "The time in ms since 1970, or the offset."),
    optional("channel", Text, "Default: all partitions that the group has read."),
    optional("partition", U32, "Only this partition of the channel."),
];

const DEAD_LETTERS_QUERY: &[Field] = &[
    SHARE_GROUP,
    optional("channel", Text, "The page begins in this channel. Default: in the first one."),
    optional("partition", U32, "It begins in this partition of that channel. Default: 0."),
    optional("offset", U64, "It begins at this offset of that partition. Default: 0."),
    optional("count", Integer(1, 500), "Default: 50."),
];

const QUOTA_QUERY: &[Field] = &[
    optional("user", Text, "The user of the quota, if it has one."),
    optional("client_id", Text, "The client id of the quota, if it has one."),
];

#[expect(clippy::needless_update, reason = "one route sets every field")]
pub(crate) const ROUTES: &[Route] = routes! {
    /// Whether the process runs.
    GET "/healthz", Nothing => Probe(alive) { answers: &[(200, Some(shapes::ALIVE))] }
    /// Whether all replicas of the node count, so that another node may be stopped.
    GET "/readyz", Viewing => Probe(readiness) {
        answers: &[(200, Some(shapes::READINESS)), (503, Some(shapes::READINESS))],
    }
    /// All metrics, for Prometheus.
    GET "/metrics", Viewing => Call(metrics) { answers: &[(200, Some(Text))] }
    /// The description of this API.
    GET "/openapi.json", Viewing => Call(openapi) { answers: &[(200, Some(Unspecified))] }

    /// Who is logged in.
    GET "/v1/session", Viewing => Call(describe_session) { answers: &[(200, Some(shapes::SESSION))] }
    /// Logs in, and sets the cookie of a session.
    POST "/v1/session", Nothing => Call(log_in) { body: Some(shapes::LOGIN) }
    /// Logs out.
    DELETE "/v1/session", Viewing => Call(log_out) {}

    /// Nodes, channels, and the groups and logs of this node, as this node knows them.
    GET "/v1/cluster", Viewing => Call(cluster) { answers: &[(200, Some(shapes::CLUSTER))] }
    /// The health verdict. The status is 200 at every level.
    GET "/v1/health", Viewing => Call(health) { answers: &[(200, Some(health_shapes::HEALTH))] }
    /// Acknowledges a loss, so that the verdict no longer shows it.
    PUT "/v1/losses/{loss}/acknowledgement", Acting => Call(acknowledge_loss) {
        parameters: &[field("loss", U64, "Its number in the verdict.")],
    }
    /// Events. It can wait for the next one.
    GET "/v1/events", Viewing => Call(list_events) {
        parameters: EVENTS_QUERY,
        answers: &[(200, Some(health_shapes::EVENTS))],
    }
    /// Rates and latencies of the last hour.
    GET "/v1/history", Viewing => Call(history) { answers: &[(200, Some(health_shapes::HISTORY))] }
    /// The backups in the store.
    GET "/v1/backups", Viewing => Call(list_backups) { answers: &[(200, Some(shapes::BACKUPS))] }

    /// All channels, with size and rates.
    GET "/v1/channels", Viewing => Call(list_channels) { answers: &[(200, Some(shapes::CHANNELS))] }
    /// Creates a channel.
    POST "/v1/channels", Acting => Call(create_channel) {
        body: Some(shapes::NEW_CHANNEL),
        answers: &[(201, Some(shapes::CREATED))],
    }
    /// A channel with its partitions and settings.
    GET "/v1/channels/{channel}", Viewing => Call(describe_channel) {
        parameters: &[CHANNEL],
        answers: &[(200, Some(shapes::CHANNEL))],
    }
    /// Changes settings, and then adds partitions.
    PATCH "/v1/channels/{channel}", Acting => Call(configure_channel) {
        parameters: &[CHANNEL],
        body: Some(shapes::CHANNEL_CHANGE),
    }
    /// Deletes a channel with all its records.
    DELETE "/v1/channels/{channel}", Acting => Call(delete_channel) { parameters: &[CHANNEL, shapes::GENERATION] }
    /// Compares the chains of the replicas of each partition.
    GET "/v1/channels/{channel}/replicas", Viewing => Call(compare_replicas) {
        parameters: REPLICAS_QUERY,
        answers: &[(200, Some(shapes::COMPARISON))],
    }
    /// Appends one record.
    POST "/v1/channels/{channel}/records", Acting => Call(produce) {
        parameters: &[CHANNEL],
        body: Some(shapes::NEW_RECORD),
        answers: &[(201, Some(shapes::APPENDED))],
    }
    /// A page of records, by offset or time, with an optional search.
    GET "/v1/channels/{channel}/partitions/{partition}/records", Acting => Call(browse) {
        parameters: RECORDS_QUERY,
        answers: &[(200, Some(shapes::RECORDS))],
    }
    /// Deletes the records before an offset.
    POST "/v1/channels/{channel}/partitions/{partition}/trim", Acting => Call(trim) {
        parameters: &[CHANNEL, PARTITION],
        body: Some(shapes::TRIM),
        answers: &[(200, Some(shapes::TRIMMED))],
    }

    /// All consumer groups, with their lag.
    GET "/v1/groups", Viewing => Call(list_groups) { answers: &[(200, Some(shapes::GROUPS))] }
    /// A consumer group with its members, offsets and lag.
    GET "/v1/groups/{group}", Viewing => Call(describe_group) {
        parameters: &[GROUP],
        answers: &[(200, Some(shapes::GROUP))],
    }
    /// Deletes a consumer group that has no members.
    DELETE "/v1/groups/{group}", Acting => Call(delete_group) { parameters: &[GROUP] }
    /// Previews a reset, and changes nothing.
    GET "/v1/groups/{group}/reset", Viewing => Call(preview_reset) {
        parameters: RESET_QUERY,
        answers: &[(200, Some(shapes::RESET))],
    }
    /// Sets the offsets of a preview, which is the body. The group must have no members.
    POST "/v1/groups/{group}/reset", Acting => Call(apply_reset) { parameters: &[GROUP], body: Some(shapes::RESET) }

    /// The subscriptions of all share groups, with the sums of their work queues and the stuck ones.
    GET "/v1/share-groups", Viewing => Call(list_share_groups) { answers: &[(200, Some(queue_shapes::SHARE_GROUPS))] }
    /// A share group with its work queues, members and settings.
    GET "/v1/share-groups/{group}", Viewing => Call(describe_share_group) {
        parameters: &[SHARE_GROUP],
        answers: &[(200, Some(queue_shapes::SHARE_GROUP))],
    }
    /// A page of the dead letters of a share group, with their reasons, exit codes and error output.
    GET "/v1/share-groups/{group}/dead-letters", Acting => Call(list_dead_letters) {
        parameters: DEAD_LETTERS_QUERY,
        answers: &[(200, Some(queue_shapes::DEAD_LETTER_PAGE))],
    }
    /// Puts the record of one dead letter, or those of all, back into their queues.
    POST "/v1/share-groups/{group}/dead-letters/retry", Acting => Call(retry_dead_letters) {
        parameters: &[SHARE_GROUP],
        body: Some(queue_shapes::SELECTION),
        answers: &[(200, Some(queue_shapes::SETTLED))],
    }
    /// Lets the queues forget one dead letter, or all. Nobody can retry them afterwards.
    POST "/v1/share-groups/{group}/dead-letters/discard", Acting => Call(discard_dead_letters) {
        parameters: &[SHARE_GROUP],
        body: Some(queue_shapes::SELECTION),
        answers: &[(200, Some(queue_shapes::SETTLED))],
    }

    /// The names of all users.
    GET "/v1/users", Acting => Call(list_users) { answers: &[(200, Some(shapes::USERS))] }
    /// Adds a user, or changes the password.
    PUT "/v1/users/{user}", Acting => Call(set_user) { parameters: &[USER], body: Some(shapes::PASSWORD) }
    /// Removes a user and the permissions of this user.
    DELETE "/v1/users/{user}", Acting => Call(remove_user) { parameters: &[USER] }
    /// All permissions.
    GET "/v1/permissions", Acting => Call(list_permissions) { answers: &[(200, Some(shapes::RULES))] }
    /// Allows a principal further operations on a resource.
    POST "/v1/permissions/allow", Acting => Call(allow) { body: Some(shapes::RULE) }
    /// Takes operations away from a principal.
    POST "/v1/permissions/withdraw", Acting => Call(withdraw) { body: Some(shapes::RULE) }
    /// All quotas.
    GET "/v1/quotas", Acting => Call(list_quotas) { answers: &[(200, Some(shapes::QUOTAS))] }
    /// Sets the quota of a user, a client id or both. A rate that is missing is removed.
    PUT "/v1/quotas", Acting => Call(set_quota) { body: Some(shapes::QUOTA) }
    /// Removes a quota.
    DELETE "/v1/quotas", Acting => Call(remove_quota) { parameters: QUOTA_QUERY }
};
