//! Requests a URL, once or at an interval, follows its pages, and appends each changed response to the log.

use super::options::{HttpPollOptions, PAGES_MAX};
use super::poll_state::{PollState, PolledPage, find_next_link};
use super::record::append_message;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::intake::IntakeLog;
use crate::metrics::StallReporter;
use crate::net::guard::AddressGuard;
use crate::net::http::{self, ResponseBodyKind};
use crate::net::request::{add_headers, retry_after_ms};
use crate::net::retry::{RetryAttempts, RetryPolicy, jitter};
use crate::secrets::SecretResolver;
use ef_proto::keys::hash_bytes;
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::secret::SecretString;
use rand::RngExt;
use rand::rngs::SmallRng;
use reqwest::header::{HeaderMap, IF_MODIFIED_SINCE, IF_NONE_MATCH};
use reqwest::{Client, StatusCode, Url};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// How often a request is repeated if no later poll would make up for it.
const RETRIES_MAX: u32 = 6;
/// The longest `Retry-After` that delays the next poll.
const PAUSE_MS_MAX: u64 = 86_400_000;

/// The parts of a request that depend on secrets.
struct PollEndpoint {
    client: Client,
    url: Url,
    headers: HeaderMap,
    ca: Option<SecretString>,
}

impl PollEndpoint {
    /// Reads the secrets. The connection of `previous` is kept if the trusted certificates are the same.
    fn resolve(
        options: &HttpPollOptions,
        secrets: &SecretResolver,
        table: &str,
        previous: Option<&PollEndpoint>,
    ) -> Result<PollEndpoint> {
        let guard = AddressGuard::of_process();
        let mut headers = HeaderMap::new();
        let url = http::address(secrets.reveal(&options.url)?.expose(), guard)
            .map_err(|what| Error::invalid(format!("option 'url': {what}")))?;
        add_headers(&mut headers, &options.headers, secrets, |what| Error::invalid(what))?;

        let ca = options.ca.as_ref().map(|ca| secrets.reveal(ca)).transpose()?;
        let [connect, request] = [options.connect_timeout_ms, options.request_timeout_ms].map(Duration::from_millis);
        let client = match previous.filter(|previous| previous.ca == ca) {
            Some(previous) => previous.client.clone(),
            None => http::client(guard, 1, connect, request, ca.as_ref().map(|ca| ca.expose()), table)?,
        };
        Ok(PollEndpoint { client, url, headers, ca })
    }
}

/// The client of a polled URL.
pub struct UrlPoller {
    endpoint: PollEndpoint,
    options: HttpPollOptions,
    secrets: SecretResolver,
    table: String,
    interval: Option<Duration>,
    message_bytes: usize,
    log: Arc<IntakeLog>,
    stalls: StallReporter,
    state: PollState,
    jitter: SmallRng,
    /// The pause that the last response has requested.
    retry_after_ms: Option<u64>,
}

impl UrlPoller {
    pub fn new(
        options: &HttpPollOptions,
        message_bytes: usize,
        place: &SubtaskContext,
        log: Arc<IntakeLog>,
        state: PollState,
    ) -> Result<UrlPoller> {
        let endpoint = PollEndpoint::resolve(options, &place.secrets, &place.table, None)?;
        let interval = options.interval_ms.map(Duration::from_millis);
        let stalls = place.stall_reasons.reporter();

        Ok(UrlPoller {
            endpoint,
            options: options.clone(),
            secrets: place.secrets.clone(),
            table: place.table.clone(),
            interval,
            message_bytes,
            log,
            stalls,
            state,
            jitter: jitter(place),
            retry_after_ms: None,
        })
    }

    /// With an interval, a failed poll is reported, and the next one starts on schedule.
    pub async fn run(mut self) -> Result<()> {
        let Some(interval) = self.interval else { return self.fetch_pages(self.state.count_stored_pages()).await };

        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;

            // An unreadable secret matters only once its previous value has stopped working.
            let refreshed = self.refresh_secrets();
            match self.fetch_pages(0).await {
                Ok(()) => self.log.status.set_connected(true),
                Err(error) => self.report_failure(refreshed.err().unwrap_or(error)),
            }
            if let Some(pause_ms) = self.retry_after_ms.take() {
                tokio::time::sleep(Duration::from_millis(pause_ms.min(PAUSE_MS_MAX))).await;
            }
        }
    }

    fn refresh_secrets(&mut self) -> Result<()> {
        self.endpoint = PollEndpoint::resolve(&self.options, &self.secrets, &self.table, Some(&self.endpoint))?;
        Ok(())
    }

    fn report_failure(&self, error: Error) {
        self.log.status.count_error();
        if !self.stalls.is_met() {
            tracing::warn!("{error}; the request is repeated");
        }
        self.stalls.report_stall(SubtaskStallKind::Server, error.message);
    }

    /// Stores the pages after the first `stored_pages`. Links may contain secrets, so they are not stored but followed again.
    async fn fetch_pages(&mut self, stored_pages: usize) -> Result<()> {
        let url_hash = hash_bytes(self.endpoint.url.as_str().as_bytes());
        let mut visited = HashSet::new();
        let mut next = Some(self.endpoint.url.clone());

        while let Some(url) = next.take() {
            let number = visited.len();
            if url.origin() != self.endpoint.url.origin() {
                return Err(self.refuse_link("leads to another server"));
            }
            if number == PAGES_MAX || !visited.insert(hash_bytes(url.as_str().as_bytes())) {
                return Err(self.refuse_link(&format!("has not led to an end after {number} pages")));
            }

            let Some((headers, body)) = self.fetch_with_retries(&url, number).await? else { break };
            if self.options.max_pages != Some(number + 1)
                && let Some(link) = find_next_link(&headers)
            {
                next = Some(url.join(link).map_err(|_| self.refuse_link("is not a URL"))?);
            }

            let mut page = PolledPage { url: url_hash, number, has_next: next.is_some(), ..PolledPage::default() };
            page.set_validators(&headers, &body);
            if number >= stored_pages && !self.state.is_unchanged(&page) {
                let description = serde_json::to_string(&page).internal(|| "cannot describe a response".into())?;
                append_message(&self.log, &format!("?{description}"), &body)
                    .unavailable(|| format!("a response of {} was not stored", self.host()))?;
            }
            self.state.record_page(page);
        }

        self.stalls.clear();
        Ok(())
    }

    fn host(&self) -> &str {
        self.endpoint.url.host_str().unwrap_or_default()
    }

    fn refuse_link(&self, what: &str) -> Error {
        Error::invalid(format!(
            "GET from {}: the link to the next page {what}; 'scan.max-pages' = '1' ignores it",
            self.host()
        ))
    }

    async fn fetch_with_retries(&mut self, url: &Url, page: usize) -> Result<Option<(HeaderMap, Vec<u8>)>> {
        let retries = if self.interval.is_some() && page == 0 { 0 } else { RETRIES_MAX };
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: Some(retries) });

        loop {
            let error = match self.fetch(url).await {
                Ok(response) => return Ok(response),
                Err(error) => error.with_message(format!("GET from {}: {}", self.host(), error.message)),
            };
            match attempts.failed(self.retry_after_ms, self.jitter.random()) {
                Some(wait_ms) if error.code == ErrorCode::Unavailable => {
                    self.report_failure(error);
                    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                }
                _ => return Err(error),
            }
        }
    }

    /// None: the response is empty, or not modified.
    async fn fetch(&mut self, url: &Url) -> Result<Option<(HeaderMap, Vec<u8>)>> {
        let mut request = self.endpoint.client.get(url.clone()).headers(self.endpoint.headers.clone());
        // An unchanged first page does not show that the others are unchanged.
        let last = &self.state.last;
        if last.number == 0 && !last.has_next && last.url == hash_bytes(url.as_str().as_bytes()) {
            if let Some(etag) = &last.etag {
                request = request.header(IF_NONE_MATCH, etag);
            } else if let Some(modified) = &last.modified {
                request = request.header(IF_MODIFIED_SINCE, modified);
            }
        }

        self.retry_after_ms = None;
        let response = request.send().await.map_err(http::failed)?;
        let status = response.status();
        match http::body_of(status) {
            ResponseBodyKind::Whole => {}
            ResponseBodyKind::Empty => return Ok(None),
            _ if status == StatusCode::NOT_MODIFIED => return Ok(None),
            _ => {
                self.retry_after_ms = retry_after_ms(response.headers());
                let code = if http::passes(status) { ErrorCode::Unavailable } else { ErrorCode::Invalid };
                return Err(Error::new(code, format!("the status is {status}, expected 200")));
            }
        }

        let headers = response.headers().clone();
        match http::body(response, self.message_bytes).await? {
            Some(body) => Ok(Some((headers, body))),
            None => Err(Error::invalid(format!(
                "the response has more than {} bytes ('message.max-size')",
                self.message_bytes
            ))),
        }
    }
}
