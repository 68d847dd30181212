//! Exports the traces of checkpoints and job changes to an OpenTelemetry collector, as OTLP over HTTP with JSON. The
//! standard OpenTelemetry environment variables configure the endpoint.

use super::now_ms;
use crate::leader::LeaderHandle;
use ef_proto::error::{Error, causes};
use ef_proto::wire::generated::control::{Span, Trace};
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

const EVERY: Duration = Duration::from_secs(2);

/// Delay before a trace is exported: tasks report their checkpoint timings with the next heartbeat, and sinks commit
/// after the checkpoint completes.
const SETTLED_MS: u64 = 2_500;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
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
        let own = "OTEL_EXPORTER_OTLP_TRACES_HEADERS";
        let source = if variable(own).is_some() { own } else { "OTEL_EXPORTER_OTLP_HEADERS" };
        for pair in variable(source).iter().flat_map(|pairs| pairs.split(',')) {
            match header(pair) {
                Some((name, value)) => drop(headers.insert(name, value)),
                None => {
                    tracing::warn!("an entry of {source} is ignored: it is not a valid header of the form NAME=VALUE")
                }
            }
        }

        ef_store::tls::install_crypto_provider();
        let roots =
            ef_store::tls::load_system_roots().into_iter().flat_map(|root| reqwest::Certificate::from_der(&root));
        let client =
            reqwest::Client::builder().default_headers(headers).timeout(EXPORT_TIMEOUT).tls_certs_only(roots).build();
        let client = client
            .map_err(|error| Error::invalid(format!("cannot create the HTTP client for traces: {}", causes(&error))))?;
        Ok(Some(OtlpExporter {
            client,
            url,
            service: variable("OTEL_SERVICE_NAME").unwrap_or_else(|| "edgeflow".into()),
        }))
    }

    /// Exports traces periodically. While a request is retried, newer traces wait in the leader, which keeps only the latest.
    pub async fn export(self, handle: LeaderHandle) {
        let mut from_ms = 1;
        let mut last_problem = None;
        loop {
            tokio::time::sleep(EVERY).await;
            let to_ms = now_ms().saturating_sub(SETTLED_MS);
            let Ok(ended) = handle.list_ended_traces(from_ms..to_ms).await else {
                continue;
            };
            for traces in ended.traces.chunks(TRACES_IN_A_REQUEST) {
                self.deliver(self.body(traces), &mut last_problem).await;
            }
            from_ms = to_ms;
        }
    }

    fn body(&self, traces: &[Trace]) -> String {
        let scope = json!({ "name": "edgeflow", "version": env!("CARGO_PKG_VERSION") });
        let body = json!({ "resourceSpans": [{
            "resource": { "attributes": [text("service.name", &self.service)] },
            "scopeSpans": [{ "scope": scope, "spans": traces.iter().flat_map(spans).collect::<Vec<_>>() }],
        }]});
        body.to_string()
    }

    /// Sends one request until the collector accepts or rejects it. A problem is logged unless it equals `last_problem`.
    async fn deliver(&self, body: String, last_problem: &mut Option<String>) {
        for attempt in 0_u32.. {
            let (problem, delay) = match self.client.post(self.url.clone()).body(body.clone()).send().await {
                Ok(response) if response.status().is_success() => {
                    *last_problem = None;
                    return;
                }
                Ok(response) => {
                    let delay = retry_delay(response.status(), response.headers(), attempt, now_ms());
                    (response.status().to_string(), delay)
                }
                Err(error) => (causes(&error.without_url()), Some(backoff(attempt))),
            };

            if last_problem.as_ref() != Some(&problem) {
                let dropped = if delay.is_some() { "older ones" } else { "they" };
                tracing::warn!(
                    "the OpenTelemetry collector does not accept traces, so {dropped} are dropped: {problem}"
                );
                *last_problem = Some(problem);
            }

            let Some(delay) = delay else { return };
            tokio::time::sleep(delay).await;
        }
    }
}

fn backoff(attempt: u32) -> Duration {
    EVERY.saturating_mul(2_u32.saturating_pow(attempt)).min(BACKOFF_MAX)
}

/// The delay before a failed request is retried. None if OTLP forbids a retry after this status.
fn retry_delay(status: StatusCode, headers: &HeaderMap, attempt: u32, now_ms: u64) -> Option<Duration> {
    if !matches!(status.as_u16(), 429 | 502 | 503 | 504) {
        return None;
    }
    let requested = headers.get(RETRY_AFTER).and_then(|value| {
        let value = value.to_str().ok()?.trim();
        let now = UNIX_EPOCH + Duration::from_millis(now_ms);
        let until_date = || httpdate::parse_http_date(value).ok()?.duration_since(now).ok();
        value.parse().ok().map(Duration::from_secs).or_else(until_date)
    });
    Some(requested.map_or_else(|| backoff(attempt), |delay| delay.clamp(EVERY, RETRY_AFTER_MAX)))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn delay_s(status: u16, retry_after: Option<&'static str>, attempt: u32) -> Option<u64> {
        let headers = retry_after.map(|value| (RETRY_AFTER, HeaderValue::from_static(value))).into_iter().collect();
        let status = StatusCode::from_u16(status).expect("a status");
        retry_delay(status, &headers, attempt, 10_000).map(|delay| delay.as_secs())
    }

    #[test]
    fn only_the_four_transient_statuses_are_retried() {
        let retried: Vec<u16> = (300..600).filter(|status| delay_s(*status, Some("1"), 0).is_some()).collect();
        assert_eq!(retried, [429, 502, 503, 504]);
    }

    #[test]
    fn retry_after_overrides_the_backoff() {
        assert_eq!([0, 1, 99].map(|attempt| delay_s(503, None, attempt)), [Some(2), Some(4), Some(60)]);
        let requested = ["90", "Thu, 01 Jan 1970 00:01:00 GMT", "0", "99999999999", "soon"];
        assert_eq!(requested.map(|value| delay_s(429, Some(value), 1)), [90, 50, 2, 3_600, 4].map(Some));
    }
}
