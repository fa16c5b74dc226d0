//! Many values are not counted all the time, but read when Prometheus asks. This module is a metric family
//! for such values, which lives for one page.
//!
//! Unlike the families of the metrics library, it keeps the order of its samples. The page has the help text of
//! the family even if the family has no samples. The library escapes the values of labels.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// The name and the value of a label.
pub(super) type Label = (&'static str, String);

/// Labels and a value.
pub(super) type Sample = (Vec<Label>, u64);

pub(super) fn label(name: &'static str, value: impl fmt::Display) -> Label {
    (name, value.to_string())
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Counter,
    Gauge,
    Millionths,
}

#[derive(Debug)]
pub(super) struct Samples {
    kind: Kind,
    values: Vec<Sample>,
}

impl Samples {
    pub(super) fn gauges(values: impl IntoIterator<Item = Sample>) -> Self {
        Self { kind: Kind::Gauge, values: values.into_iter().collect() }
    }

    pub(super) fn counters(values: impl IntoIterator<Item = Sample>) -> Self {
        Self { kind: Kind::Counter, values: values.into_iter().collect() }
    }

    /// Gauges that show a millionth of each value, such as seconds for microseconds.
    pub(super) fn millionths(values: impl IntoIterator<Item = Sample>) -> Self {
        Self { kind: Kind::Millionths, values: values.into_iter().collect() }
    }

    /// A gauge without labels, which has no sample while it is unknown.
    pub(super) fn gauge(value: Option<u64>) -> Self {
        Self::gauges(value.map(|value| (Vec::new(), value)))
    }
}

impl EncodeMetric for Samples {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.values.iter().try_for_each(|(labels, value)| {
            let mut sample = encoder.encode_family(labels)?;
            match self.kind {
                Kind::Counter => sample.encode_counter::<NoLabelSet, _, u64>(value, None),
                Kind::Gauge => sample.encode_gauge(value),
                Kind::Millionths => sample.encode_gauge(&Duration::from_micros(*value).as_secs_f64()),
            }
        })
    }

    fn metric_type(&self) -> MetricType {
        match self.kind {
            Kind::Counter => MetricType::Counter,
            Kind::Gauge | Kind::Millionths => MetricType::Gauge,
        }
    }
}
