//! Exports spans by OTLP over HTTP. The SDK reads the `OTEL_*` variables, and sends batches on its
//! own thread.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use bts_core::codec;
use bts_core::ids::{ClientId, RequestId};
use opentelemetry::trace::{Link, SpanContext, SpanKind, Status, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue, SpanId, TraceFlags, TraceId};
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{
    BatchSpanProcessor, Config, SamplingDecision, SpanData, SpanEvents, SpanLinks, SpanProcessor,
};

use super::{Exporter, Side, Span};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// An exporter that uses the SDK's span processor directly, because the SDK's tracer does not let a
/// caller choose ids.
#[derive(Debug)]
pub(super) struct Otlp {
    processor: BatchSpanProcessor,
    config: Config,
    scope: InstrumentationScope,
}

impl Otlp {
    pub(super) fn from_env(side: Side, instance: &str) -> Option<Arc<dyn Exporter>> {
        variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
            .or(variable("OTEL_EXPORTER_OTLP_ENDPOINT"))?;
        let is =
            |name, value| variable(name).is_some_and(|setting| setting.eq_ignore_ascii_case(value));
        if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
            return None;
        }
        let exporter = SpanExporter::builder().with_http().build();
        let warn = |error: &_| tracing::warn!("no traces: {error}. Check the OTEL_* variables");
        let mut processor = BatchSpanProcessor::builder(exporter.inspect_err(warn).ok()?).build();
        processor.set_resource(&resource(side, instance));
        let scope = InstrumentationScope::builder("bts").with_version(env!("CARGO_PKG_VERSION"));
        Some(Arc::new(Self {
            processor,
            config: Config::default(),
            scope: scope.build(),
        }))
    }
}

impl Exporter for Otlp {
    fn record(&self, span: Span) {
        let of_client = client_context(span.client, span.request);
        let trace = of_client.trace_id();
        let (kind, id, parent) = match span.side {
            Side::Client => (SpanKind::Client, of_client.span_id(), SpanId::INVALID),
            Side::Replica => (
                SpanKind::Server,
                self.config.id_generator.new_span_id(),
                of_client.span_id(),
            ),
        };
        // The sampler sees only the trace id, so all processes with the same sampler choose the
        // same traces.
        let sampled = self
            .config
            .sampler
            .should_sample(None, trace, span.name, &kind, &[], &[]);
        if sampled.decision != SamplingDecision::RecordAndSample {
            return;
        }
        let link = |request: &RequestId| Link::with_context(client_context(span.client, *request));
        let mut links = SpanLinks::default();
        links.links = span.links.iter().map(link).collect();
        let (Ok(result) | Err(result)) = span.result;
        self.processor.on_end(SpanData {
            span_context: context(trace, id),
            parent_span_id: parent,
            parent_span_is_remote: span.side == Side::Replica,
            span_kind: kind,
            name: span.name.into(),
            start_time: span.began,
            end_time: SystemTime::now(),
            attributes: vec![
                KeyValue::new("bts.client", span.client.key.to_string()),
                KeyValue::new("bts.session", span.client.session.to_string()),
                KeyValue::new("bts.result", result),
            ],
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links,
            status: span.result.map_or_else(Status::error, |_| Status::Unset),
            instrumentation_scope: self.scope.clone(),
        });
    }

    fn close(&self) {
        if let Err(error) = self.processor.shutdown_with_timeout(CLOSE_TIMEOUT) {
            tracing::warn!("cannot export the last spans: {error}");
        }
    }
}

/// Returns the ids of the client's span for a request. Processes of different versions must compute
/// the same ids.
fn client_context(client: ClientId, request: RequestId) -> SpanContext {
    let input = codec::encode(&("bts trace", client.key, client.session, request));
    let hash = digest(&SHA256, &input);
    let trace = hash.as_ref().first_chunk().expect("a hash has 32 bytes");
    let span = hash.as_ref().last_chunk().expect("a hash has 32 bytes");
    context(TraceId::from_bytes(*trace), SpanId::from_bytes(*span))
}

fn context(trace: TraceId, span: SpanId) -> SpanContext {
    SpanContext::new(trace, span, TraceFlags::SAMPLED, false, TraceState::NONE)
}

/// Describes this process. The variables override the defaults.
fn resource(side: Side, instance: &str) -> Resource {
    let service = match side {
        Side::Client => "bts-client",
        Side::Replica => "bts-replica",
    };
    let named = variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    Resource::builder()
        .with_service_name(service)
        .with_attribute(KeyValue::new("service.instance.id", instance.to_owned()))
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(named)
        .build()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
