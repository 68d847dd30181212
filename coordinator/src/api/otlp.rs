//! Exports the traces of checkpoints and job changes to an OpenTelemetry collector, as OTLP over HTTP with JSON. The
//! standard OpenTelemetry environment variables configure the endpoint.

use super::insight::look;
use super::now_ms;
use crate::leader::{InsightQuery, InsightResponse, LeaderHandle};
use ef_proto::error::{Error, causes};
use ef_proto::wire::generated::control::{Span, Trace};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value, json};
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(2);

/// Delay before a trace is exported: tasks report their checkpoint timings with the next heartbeat, and sinks commit
/// after the checkpoint completes.
const SETTLED_MS: u64 = 2_500;

const PATIENCE: Duration = Duration::from_secs(10);
const TRACES_IN_A_REQUEST: usize = 200;

/// Sends the traces of checkpoints and job changes to an OpenTelemetry collector.
pub struct OtlpExporter {
    client: reqwest::Client,
    url: reqwest::Url,
    service: String,
}

impl OtlpExporter {
    /// Returns None if no collector is configured.
    pub fn from_environment() -> Result<Option<OtlpExporter>, Error> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let below = |base: String| format!("{}/v1/traces", base.trim_end_matches('/'));
        let url = variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or(variable("OTEL_EXPORTER_OTLP_ENDPOINT").map(below));
        let Some(url) = url.filter(|_| variable("OTEL_TRACES_EXPORTER").as_deref() != Some("none")) else {
            return Ok(None);
        };
        // Only warn: these variables are often set machine-wide, in a form meant for other processes.
        let Some(url) = reqwest::Url::parse(&url).ok().filter(|url| matches!(url.scheme(), "http" | "https")) else {
            tracing::warn!(
                "no traces are exported: OTEL_EXPORTER_OTLP_ENDPOINT must be a URL such as http://collector:4318"
            );
            return Ok(None);
        };
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        for pair in variable("OTEL_EXPORTER_OTLP_HEADERS").iter().flat_map(|pairs| pairs.split(',')) {
            match header(pair) {
                Some((name, value)) => drop(headers.insert(name, value)),
                None => tracing::warn!("a part of OTEL_EXPORTER_OTLP_HEADERS is ignored: NAME=VALUE is accepted"),
            }
        }
        let client = reqwest::Client::builder().default_headers(headers).timeout(PATIENCE).build();
        let client = client
            .map_err(|error| Error::invalid(format!("cannot create the HTTP client for traces: {}", causes(&error))))?;
        Ok(Some(OtlpExporter {
            client,
            url,
            service: variable("OTEL_SERVICE_NAME").unwrap_or_else(|| "edgeflow".into()),
        }))
    }

    /// Exports traces periodically. Traces that the collector does not accept are retried as long as the leader retains them.
    pub async fn export(self, handle: LeaderHandle) {
        let (mut from_ms, mut has_failed) = (1, false);
        loop {
            tokio::time::sleep(EVERY).await;
            let to_ms = now_ms().saturating_sub(SETTLED_MS);
            let Ok(ended) = look!(handle, InsightQuery::EndedTraces(from_ms..to_ms), InsightResponse::Traces) else {
                continue;
            };
            match self.send(&ended.traces).await {
                Ok(()) => (from_ms, has_failed) = (to_ms, has_failed && ended.traces.is_empty()),
                Err(error) if !std::mem::replace(&mut has_failed, true) => {
                    tracing::warn!(
                        "the OpenTelemetry collector does not accept traces, so older ones are dropped: {}",
                        causes(&error.without_url())
                    );
                }
                Err(_) => {}
            }
        }
    }

    async fn send(&self, traces: &[Trace]) -> reqwest::Result<()> {
        for traces in traces.chunks(TRACES_IN_A_REQUEST) {
            let scope = json!({ "name": "edgeflow", "version": env!("CARGO_PKG_VERSION") });
            let body = json!({ "resourceSpans": [{
                "resource": { "attributes": [text("service.name", &self.service)] },
                "scopeSpans": [{ "scope": scope, "spans": traces.iter().flat_map(spans).collect::<Vec<_>>() }],
            }]});
            self.client.post(self.url.clone()).body(body.to_string()).send().await?.error_for_status()?;
        }
        Ok(())
    }
}

/// Parses a `NAME=VALUE` header with a URL-encoded value.
fn header(pair: &str) -> Option<(HeaderName, HeaderValue)> {
    let query =
        reqwest::Url::parse(&format!("x:?{}", pair.trim().replace('+', "%2B").replace('&', "%26").replace('#', "%23")))
            .ok()?;
    let (name, value) = query.query_pairs().next().filter(|_| pair.contains('='))?;
    Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

fn number(key: &str, value: u64) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}

/// Converts a trace to OTLP spans: a root span, and a child span for each step.
fn spans(trace: &Trace) -> Vec<Value> {
    let id = |index: usize| format!("{}{:04x}", &trace.id[..12], index + 1);
    let span = |index: usize, name: &str, (start_ms, end_ms): (u64, u64), attributes: Vec<Value>| {
        json!({
            "traceId": trace.id, "spanId": id(index), "parentSpanId": if index > 0 { id(0) } else { String::new() },
            "name": name, "kind": 1, "attributes": attributes,
            "startTimeUnixNano": format!("{start_ms}000000"), "endTimeUnixNano": format!("{end_ms}000000"),
        })
    };
    let mut about = vec![text("edgeflow.job.id", &trace.job), text("edgeflow.job.name", &trace.job_name)];
    about.extend((trace.epoch > 0).then(|| number("edgeflow.epoch", trace.epoch)));
    about.extend((!trace.request.is_empty()).then(|| text("edgeflow.request", &trace.request)));
    let end_ms = trace.spans.iter().map(|span| span.end_ms).fold(trace.end_ms, u64::max);
    let mut root = span(0, &trace.kind, (trace.start_ms, end_ms), about);
    if !trace.error.is_empty() {
        root["status"] = json!({ "code": 2, "message": trace.error });
    }
    let step = |(index, step): (usize, &Span)| {
        let task = [text("edgeflow.operator", &step.operator_name), number("edgeflow.subtask", step.subtask.into())];
        let attributes = if step.operator.is_empty() { Vec::new() } else { task.into() };
        span(index + 1, &step.name, (step.start_ms, step.end_ms), attributes)
    };
    std::iter::once(root).chain(trace.spans.iter().enumerate().map(step)).collect()
}
