//! Counters of the front-ends, and the text format of Prometheus.
//!
//! [`Page`] writes the text format: each family once, with its help text and type, then its
//! samples.
//!
//! Not here: the types of counters and histograms, and the metrics of consensus and engine
//! (`tidelog_consensus::metrics`). [`crate::admin`] builds the page.

use std::fmt::Write as _;

use tidelog_consensus::metrics::{Counter, Distribution, Histogram};

/// Generates [`FrontEndCounts`] and its list of counters. The comment of a counter is its help text.
macro_rules! front_end_counts {
    ($( $(#[doc = $help:literal])+ $field:ident $name:literal )+) => {
        /// Counters of the front-ends.
        #[derive(Debug, Default)]
        pub(crate) struct FrontEndCounts {
            $( $(#[doc = $help])+ pub(crate) $field: Counter, )+
            /// Time from the arrival of a batch to its acknowledgement.
            pub(crate) append_latency: Histogram,
        }

        impl FrontEndCounts {
            /// Returns name, help text and value of each counter.
            pub(crate) fn counters(&self) -> Vec<(&'static str, &'static str, u64)> {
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

/// The type of a family of samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    /// Never falls.
    Counter,
    /// May fall.
    Gauge,
}

/// A page in the text format 0.0.4 of Prometheus.
#[derive(Debug, Default)]
pub(crate) struct Page {
    text: String,
}

impl Page {
    /// Begins a family. [`Page::sample`] adds its samples.
    pub(crate) fn family(&mut self, name: &str, kind: Family, help: &str) -> &mut Self {
        let kind = match kind {
            Family::Counter => "counter",
            Family::Gauge => "gauge",
        };
        self.line(&format!("# HELP {name} {help}"));
        self.line(&format!("# TYPE {name} {kind}"));
        self
    }

    /// Adds a sample to the last family.
    pub(crate) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: u64) -> &mut Self {
        let line = format!("{name}{} {value}", label_text(labels));
        self.line(&line);
        self
    }

    /// Adds a family with one sample.
    pub(crate) fn single(&mut self, name: &str, kind: Family, help: &str, value: u64) {
        self.family(name, kind, help).sample(name, &[], value);
    }

    /// Adds a histogram, in seconds.
    pub(crate) fn histogram(&mut self, name: &str, help: &str, read: &Distribution) {
        self.line(&format!("# HELP {name} {help}"));
        self.line(&format!("# TYPE {name} histogram"));
        for (bound, count) in &read.cumulative {
            let bound = seconds(*bound);
            self.line(&format!("{name}_bucket{{le=\"{bound}\"}} {count}"));
        }
        self.line(&format!("{name}_bucket{{le=\"+Inf\"}} {}", read.count));
        self.line(&format!("{name}_sum {}", seconds(read.sum_us)));
        self.line(&format!("{name}_count {}", read.count));
    }

    pub(crate) fn finish(self) -> String {
        self.text
    }

    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }
}

/// Converts microseconds to seconds as an exact decimal number.
fn seconds(us: u64) -> String {
    let text = format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn label_text(labels: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (name, value) in labels {
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let comma = if text.is_empty() { "{" } else { "," };
        // Writing to a String cannot fail.
        write!(text, "{comma}{name}=\"{escaped}\"").unwrap_or_default();
    }
    if !text.is_empty() {
        text.push('}');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_names_each_family_before_its_samples_and_escapes_labels() {
        let mut page = Page::default();
        page.family("a_total", Family::Counter, "Things.").sample(
            "a_total",
            &[("name", "x\"\\\n"), ("b", "1")],
            3,
        );
        page.histogram("h_seconds", "Times.", &Histogram::default().read());
        let text = page.finish();
        assert!(text.starts_with(
            "# HELP a_total Things.\n# TYPE a_total counter\na_total{name=\"x\\\"\\\\\\n\",b=\"1\"} 3\n"
        ));
        assert!(text.contains("h_seconds_bucket{le=\"0.00005\"} 0\n"), "{text}");
        assert!(text.contains("h_seconds_bucket{le=\"5\"} 0\n"), "{text}");
        assert!(text.ends_with("h_seconds_sum 0\nh_seconds_count 0\n"), "{text}");
    }
}
