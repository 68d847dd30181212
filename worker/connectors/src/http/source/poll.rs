//! Requests a URL, once or at an interval, and appends each response to the log.

use super::log::MessageLog;
use super::options::HttpPollOptions;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::metrics::StallReporter;
use crate::net::guard::AddressGuard;
use crate::net::http::{self, ResponseBodyKind};
use crate::net::request::add_headers;
use ef_proto::rpc::SubtaskStallKind;
use reqwest::header::{ETAG, HeaderMap, IF_NONE_MATCH};
use reqwest::{Client, StatusCode, Url};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The client of a polled URL.
pub struct UrlPoller {
    client: Client,
    url: Url,
    /// The table's headers, and `If-None-Match` after a response with an ETag.
    headers: HeaderMap,
    interval: Option<Duration>,
    message_bytes: usize,
    log: Arc<MessageLog>,
    failures: Arc<AtomicU64>,
    stalls: StallReporter,
}

impl UrlPoller {
    pub fn new(
        options: &HttpPollOptions,
        message_bytes: usize,
        place: &SubtaskContext,
        log: Arc<MessageLog>,
        failures: Arc<AtomicU64>,
    ) -> Result<UrlPoller> {
        let (guard, secrets, mut headers) = (AddressGuard::of_process(), &place.secrets, HeaderMap::new());
        let url = http::address(secrets.reveal(&options.url)?.expose(), guard)
            .map_err(|what| Error::invalid(format!("option 'url': {what}")))?;
        add_headers(&mut headers, &options.headers, secrets, |what| Error::invalid(what))?;
        let ca = options.ca.as_ref().map(|ca| secrets.reveal(ca)).transpose()?;
        let [connect, request] = [options.connect_timeout_ms, options.request_timeout_ms].map(Duration::from_millis);
        let client = http::client(guard, 1, connect, request, ca.as_ref().map(|ca| ca.expose()), &place.table)?;
        let (interval, stalls) = (options.interval_ms.map(Duration::from_millis), place.stall_reasons.reporter());
        Ok(UrlPoller { client, url, headers, interval, message_bytes, log, failures, stalls })
    }

    /// With an interval, a failed request is reported, and the next one is sent on schedule.
    pub async fn run(mut self) -> Result<()> {
        let Some(interval) = self.interval else { return self.fetch().await };
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            match self.fetch().await {
                Ok(()) => self.stalls.clear(),
                Err(error) => {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    if !self.stalls.is_met() {
                        tracing::warn!("{error}; the request is repeated at every 'scan.interval'");
                    }
                    self.stalls.meets(SubtaskStallKind::Server, error.message);
                }
            }
        }
    }

    async fn fetch(&mut self) -> Result<()> {
        let host = self.url.host_str().unwrap_or_default().to_owned();
        let failed = |error: Error| error.with_message(format!("GET from {host}: {}", error.message));
        let response = self
            .client
            .get(self.url.clone())
            .headers(self.headers.clone())
            .send()
            .await
            .map_err(http::failed)
            .map_err(failed)?;
        let (status, tag) = (response.status(), response.headers().get(ETAG).cloned());
        match http::body_of(status) {
            ResponseBodyKind::Whole => {}
            ResponseBodyKind::Empty => return Ok(()),
            _ if status == StatusCode::NOT_MODIFIED => return Ok(()),
            _ => {
                let code = if http::passes(status) { ErrorCode::Unavailable } else { ErrorCode::Invalid };
                return Err(failed(Error::new(code, format!("the status is {status}, expected 200"))));
            }
        }
        let too_large =
            || Error::invalid(format!("the response has more than {} bytes ('message.max-size')", self.message_bytes));
        let body = http::body(response, self.message_bytes)
            .await
            .and_then(|body| body.ok_or_else(too_large))
            .map_err(failed)?;
        // The path is not logged, because it may contain a secret.
        self.log.append("", &body).unavailable(|| format!("a response of {host} was not stored"))?;
        self.headers.remove(IF_NONE_MATCH);
        self.headers.extend(tag.map(|tag| (IF_NONE_MATCH, tag)));
        Ok(())
    }
}
