//! Counters of the broker and of the front-ends.
//!
//! Not here: the metrics of consensus and engine (`tidelog_consensus::metrics`).

use tidelog_consensus::metrics::{Counter, Histogram};

/// Generates [`FrontEndCounts`] and its list of counters. The comment of a counter is its help text.
macro_rules! front_end_counts {
    ($( $(#[doc = $help:literal])+ $field:ident $name:literal )+) => {
        /// Counters of the front-ends.
        #[derive(Debug, Default)]
        pub struct FrontEndCounts {
            $( $(#[doc = $help])+ pub $field: Counter, )+
            /// Time from the arrival of a batch to its acknowledgement.
            pub append_latency: Histogram,
        }

        impl FrontEndCounts {
            /// Returns name, help text and value of each counter.
            pub fn counters(&self) -> Vec<(&'static str, &'static str, u64)> {
                vec![ $( ($name, concat!($($help),+).trim_start(), self.$field.value()), )+ ]
            }
        }
    };
}

front_end_counts! {
    /// Acknowledged batches, without duplicates.
    appends "tidelog_appends_total"
    /// Records in acknowledged batches.
    append_records "tidelog_append_records_total"
    /// Bytes of acknowledged batches.
    append_bytes "tidelog_append_bytes_total"
    /// Retried batches that were in the log already.
    append_duplicates "tidelog_append_duplicates_total"
    /// Completed fetches.
    fetches "tidelog_fetches_total"
    /// Bytes of batches in fetch responses.
    fetch_bytes "tidelog_fetch_bytes_total"
    /// Accepted native connections.
    connections_opened "tidelog_native_connections_opened_total"
    /// Closed native connections.
    connections_closed "tidelog_native_connections_closed_total"
    /// Rejected native connections: too many, or without a valid certificate.
    connections_refused "tidelog_native_connections_refused_total"
    /// Native connections closed because the client violated the protocol, or stalled within a request.
    connections_broken "tidelog_native_connections_broken_total"
    /// Received native requests.
    requests "tidelog_native_requests_total"
    /// Native requests that failed.
    request_errors "tidelog_native_request_errors_total"
    /// Refusals because a client has no permission.
    denied "tidelog_denied_requests_total"
    /// Requests to admin HTTP.
    admin_requests "tidelog_admin_requests_total"
    /// New certificates that the running node has loaded.
    certificate_renewals "tidelog_certificate_renewals_total"
    /// New certificate files that the node cannot use; it keeps the old certificate.
    certificate_refusals "tidelog_certificate_refusals_total"
    /// Accepted connections of Kafka clients.
    kafka_connections_opened "tidelog_kafka_connections_opened_total"
    /// Closed connections of Kafka clients.
    kafka_connections_closed "tidelog_kafka_connections_closed_total"
    /// Rejected connections of Kafka clients: too many, or the node is cut off.
    kafka_connections_refused "tidelog_kafka_connections_refused_total"
    /// Connections of Kafka clients closed because of invalid requests or slow reading.
    kafka_connections_broken "tidelog_kafka_connections_broken_total"
    /// Kafka clients with a wrong password or certificate.
    kafka_logins_failed "tidelog_kafka_logins_failed_total"
    /// Received Kafka requests.
    kafka_requests "tidelog_kafka_requests_total"
}
