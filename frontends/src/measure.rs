//! The text format of Prometheus.
//!
//! [`Page`] writes the text format: each family once, with its help text and type, then its
//! samples.
//!
//! Not here: the types of counters and histograms, and the metrics of consensus and engine
//! (`tidelog_consensus::metrics`). [`crate::admin`] builds the page.

use std::fmt::Write as _;

use tidelog_consensus::metrics::Distribution;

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
    use tidelog_consensus::metrics::Histogram;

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
