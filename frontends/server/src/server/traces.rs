//! Exports a span for each sampled append, by OTLP over HTTP. Only with the feature `otlp`.
//!
//! 1. The broker samples the appends. When a sampled one ends, its span is put into a bounded queue.
//! 2. A thread of the library sends the queue to the receiver.
//!
//! No append waits for the receiver: if the queue is full, the span is dropped. A span has no keys, values or
//! headers of records.

use std::io;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::{Span as _, SpanKind, Status, Tracer as _, TracerProvider as _};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};
use tidelog_broker::{AppendTrace, Broker};

use super::error::ServerError;
use crate::config::Settings;

/// Longest time for which a stop waits for the receiver.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// The running export. It sends the last spans when it is dropped.
pub(super) struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts the export, if `otlp.endpoint` is set. The receiver need not run.
    pub(super) fn start(broker: &Broker, settings: &Settings) -> Result<Option<Self>, ServerError> {
        let Some(endpoint) = &settings.otlp_endpoint else { return Ok(None) };
        tidelog_tls::install_provider();

        let exporter =
            SpanExporter::builder().with_http().with_endpoint(endpoint).build().map_err(|error| {
                ServerError::System { action: "start the export of traces", source: io::Error::other(error) }
            })?;
        let cluster =
            broker.identity().map(|identity| KeyValue::new("tidelog.cluster", identity.cluster.to_string()));
        let resource = Resource::builder()
            .with_service_name("tidelog")
            .with_attribute(KeyValue::new("service.instance.id", broker.node().to_string()))
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attributes(cluster);
        let provider =
            SdkTracerProvider::builder().with_resource(resource.build()).with_sampler(Sampler::AlwaysOn);
        let provider = provider.with_batch_exporter(exporter).build();
        let tracer = provider.tracer("tidelog");

        broker
            .records()
            .trace_appends(settings.otlp_sample_per_million, move |append| export(&tracer, append));
        Ok(Some(Self(provider)))
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_MAX) {
            tracing::warn!(%error, "the last traces were not exported");
        }
    }
}

/// Attributes have the names of OpenTelemetry's conventions for messaging, where there is one.
fn export(tracer: &SdkTracer, append: &AppendTrace<'_>) {
    let number = |key: &'static str, value: u64| KeyValue::new(key, i64::try_from(value).unwrap_or(i64::MAX));
    let mut attributes = vec![
        KeyValue::new("messaging.system", "tidelog"),
        KeyValue::new("messaging.operation.name", "append"),
        KeyValue::new("messaging.destination.partition.id", append.log.partition.to_string()),
        number("messaging.batch.message_count", append.records),
        number("tidelog.batch.bytes", append.bytes),
        number("tidelog.generation", append.log.generation.get()),
    ];

    attributes
        .extend(append.channel.map(|name| KeyValue::new("messaging.destination.name", name.to_owned())));
    attributes.extend(append.group.map(|group| number("tidelog.group", group.get())));
    attributes.extend(append.client.map(|client| KeyValue::new("tidelog.principal", client.to_string())));
    if let Ok(acknowledged) = append.result {
        attributes.push(number("tidelog.base_offset", acknowledged.base_offset.get()));
        attributes.push(KeyValue::new("tidelog.duplicate", acknowledged.duplicate));
    }

    #[expect(clippy::disallowed_methods, reason = "only a real server exports traces")]
    let ended = std::time::SystemTime::now();
    let span = tracer.span_builder("append").with_kind(SpanKind::Server).with_attributes(attributes);
    let mut span = span.with_start_time(ended.checked_sub(append.took).unwrap_or(ended)).start(tracer);
    if let Err(error) = append.result {
        span.set_status(Status::error(error.to_string()));
    }
    span.end_with_timestamp(ended);
}
