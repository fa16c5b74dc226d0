//! The broker and the front-ends count what they do, for the page of metrics. This module declares their
//! counters.
//!
//! Not here: the metrics of consensus and engine (`tidelog_consensus::metrics`).

use std::time::Duration;

use tidelog_consensus::metrics::{Counter, Gauge, Histogram, Histograms};
use tidelog_messages::quotas::Direction;

tidelog_consensus::metrics! {
    /// Counters of the front-ends.
    pub struct FrontEndCounts {
        /// Time from receiving a batch to its acknowledgement.
        append_latency: Histogram = "tidelog_append_seconds",
        /// Time from receiving a request to its answer, by `protocol` and `api`. It includes the wait of a fetch.
        request_latency: Histograms = "tidelog_request_seconds",
        /// Acknowledged batches, without duplicates.
        appends: Counter = "tidelog_appends_total",
        /// Records in acknowledged batches.
        append_records: Counter = "tidelog_append_records_total",
        /// Bytes of acknowledged batches.
        append_bytes: Counter = "tidelog_append_bytes_total",
        /// Retried batches that were in the log already.
        append_duplicates: Counter = "tidelog_append_duplicates_total",
        /// Completed fetches.
        fetches: Counter = "tidelog_fetches_total",
        /// Records in fetch responses.
        fetch_records: Counter = "tidelog_fetch_records_total",
        /// Bytes of batches in fetch responses.
        fetch_bytes: Counter = "tidelog_fetch_bytes_total",
        /// Records that work queues have given up, with or without a dead letter.
        queue_given_up: Counter = "tidelog_queue_given_up_records_total",
        /// Records that retention, a trim or compaction removed before a work queue had finished them.
        queue_removed: Counter = "tidelog_queue_removed_records_total",
        /// Accepted native connections.
        connections_opened: Counter = "tidelog_native_connections_opened_total",
        /// Closed native connections.
        connections_closed: Counter = "tidelog_native_connections_closed_total",
        /// Rejected native connections: too many, or without a valid certificate.
        connections_refused: Counter = "tidelog_native_connections_refused_total",
        /// Native connections closed because the client violated the protocol, or stalled within a request.
        connections_broken: Counter = "tidelog_native_connections_broken_total",
        /// Received native requests.
        requests: Counter = "tidelog_native_requests_total",
        /// Native requests that failed.
        request_errors: Counter = "tidelog_native_request_errors_total",
        /// Refusals because a client has no permission.
        denied: Counter = "tidelog_denied_requests_total",
        /// Pauses because of a quota, by `direction` and `kind`: `enforced` by the node before a request, or `announced` to a Kafka client in an answer.
        throttle_time: Histograms = "tidelog_throttle_seconds",
        /// Requests to admin HTTP.
        admin_requests: Counter = "tidelog_admin_requests_total",
        /// New certificates that the running node has loaded.
        certificate_renewals: Counter = "tidelog_certificate_renewals_total",
        /// New certificate files that the node cannot use; it keeps the old certificate.
        certificate_refusals: Counter = "tidelog_certificate_refusals_total",
        /// Failed attempts to load the master keys again; the node keeps the old ones.
        master_key_refusals: Counter = "tidelog_master_key_refusals_total",
        /// Accepted connections of Kafka clients.
        kafka_connections_opened: Counter = "tidelog_kafka_connections_opened_total",
        /// Closed connections of Kafka clients.
        kafka_connections_closed: Counter = "tidelog_kafka_connections_closed_total",
        /// Rejected connections of Kafka clients: too many, or the node is cut off.
        kafka_connections_refused: Counter = "tidelog_kafka_connections_refused_total",
        /// Connections of Kafka clients closed because of invalid requests or slow reading.
        kafka_connections_broken: Counter = "tidelog_kafka_connections_broken_total",
        /// Kafka clients with a wrong password, token or certificate.
        kafka_logins_failed: Counter = "tidelog_kafka_logins_failed_total",
        /// Connections of Kafka clients closed because they sent a request after the session of their token.
        kafka_sessions_expired: Counter = "tidelog_kafka_sessions_expired_total",
        /// Received Kafka requests.
        kafka_requests: Counter = "tidelog_kafka_requests_total",
        /// Tokens of the OIDC provider that gave a login. Each HTTP request counts.
        tokens_accepted: Counter = "tidelog_tokens_accepted_total",
        /// Refused tokens.
        tokens_refused: Counter = "tidelog_tokens_refused_total",
        /// Logins with a token that the node could not judge, usually because it lacked a key of the provider.
        tokens_undecided: Counter = "tidelog_tokens_undecided_total",
        /// Attempts to fetch the keys of the OIDC provider.
        oidc_refreshes: Counter = "tidelog_oidc_refreshes_total",
        /// Failed attempts to fetch the keys of the OIDC provider.
        oidc_refresh_failures: Counter = "tidelog_oidc_refresh_failures_total",
        /// Resident memory that the node plans with: `limits.memory`, or its default.
        memory_limit: Gauge = "tidelog_memory_limit_bytes",
        /// Limit of the bytes of all large requests.
        request_memory_limit: Gauge = "tidelog_request_memory_limit_bytes",
        /// Limit of the bytes of all responses of one protocol.
        response_memory_limit: Gauge = "tidelog_response_memory_limit_bytes",
        /// Limit of native connections.
        connections_limit: Gauge = "tidelog_native_connections_limit",
        /// Limit of connections of Kafka clients. 0 if the node does not serve them.
        kafka_connections_limit: Gauge = "tidelog_kafka_connections_limit",
    }
}

impl FrontEndCounts {
    /// Counts an answered request. The names of protocol and API are constants, which bounds the number of series.
    pub fn observe_request(&self, protocol: &'static str, api: &'static str, took: Duration) {
        self.request_latency.get_or_create(&[("protocol", protocol), ("api", api)]).observe(took);
    }

    /// Counts a pause because of a quota.
    pub(crate) fn observe_throttle(&self, direction: Direction, kind: &'static str, time: Duration) {
        let direction = match direction {
            Direction::Produce => "produce",
            Direction::Consume => "consume",
        };
        self.throttle_time.get_or_create(&[("direction", direction), ("kind", kind)]).observe(time);
    }
}
