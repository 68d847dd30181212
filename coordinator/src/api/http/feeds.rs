//! Caches the latest response of each topic (an API route that web UI tabs subscribe to). All viewers with the same
//! permissions share the response, so the leader's load does not grow with the number of viewers.

use super::patch::patch;
use crate::access::ApiCaller;
use crate::api::lock;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, StatusCode};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tower::ServiceExt;

/// The fraction of a CPU core that may be spent on refreshing one cached API response for the web UI. A response is
/// refreshed every second, or less often to stay within this budget, but at least every `PAUSE_MAX`.
const SHARE: f64 = 0.008;
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The tolerance within which all of the web UI's server-sent event streams wake up at the same point in each second.
const JITTER: Duration = Duration::from_millis(400);

const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The key of a cached API response: the route, the viewers' role, and the name patterns of the jobs that they may see.
type Key = (String, Option<&'static str>, Vec<String>);

/// The cached responses of the API routes that web UI tabs subscribe to, by route and viewer permissions.
#[derive(Default)]
pub struct TopicFeeds(Mutex<HashMap<Key, Weak<tokio::sync::Mutex<TopicFeed>>>>);

impl TopicFeeds {
    pub fn of(&self, topic: &str, caller: &ApiCaller) -> Arc<tokio::sync::Mutex<TopicFeed>> {
        let mut feeds = lock(&self.0);
        feeds.retain(|_, feed| feed.strong_count() > 0);
        let known = feeds.entry((topic.into(), caller.role(), caller.jobs.clone())).or_default();
        known.upgrade().unwrap_or_else(|| {
            let feed = Arc::default();
            *known = Arc::downgrade(&feed);
            feed
        })
    }
}

/// The cached latest response of one API route that web UI tabs subscribe to.
#[derive(Default)]
pub struct TopicFeed {
    /// The version of the cached API response, incremented whenever it changes. 0 means that nothing is cached yet.
    version: u64,
    /// The route's response body, which may be an error.
    body: Bytes,
    /// The cached response body, parsed as JSON. None if the response is an error.
    value: Option<Value>,
    /// The JSON patch from the previously cached API response to the current one. None if it is not shorter than the full body.
    patch: Option<String>,
    cost: Duration,
    due: Option<Instant>,
}

/// The error that a web UI viewer's access token is no longer valid.
pub struct TokenExpired;

impl TopicFeed {
    /// Fetches the response of the subscribed API route again if a refresh is due.
    pub async fn refresh(
        &mut self,
        routes: &Router,
        request: impl FnOnce() -> Request<Body>,
    ) -> Result<(), TokenExpired> {
        let start = Instant::now();
        if self.due.is_some_and(|due| start + JITTER < due) {
            return Ok(());
        }

        let Ok(answer) = routes.clone().oneshot(request()).await;
        let status = answer.status();
        if status == StatusCode::UNAUTHORIZED {
            return Err(TokenExpired);
        }

        let body = to_bytes(answer.into_body(), ANSWER_BYTES_MAX).await.unwrap_or_default();
        if body != self.body || self.version == 0 {
            self.take(status, body);
        }

        // Let the estimated cost of refreshing this cached response at most double each time. Costly responses are
        // refreshed less often, and one slow response on a busy machine should not cause that.
        self.cost = start.elapsed().min(self.cost * 2 + Duration::from_millis(4));
        self.due = Some(start + self.cost.div_f64(SHARE).clamp(Duration::from_secs(1), PAUSE_MAX));
        Ok(())
    }

    fn take(&mut self, status: StatusCode, body: Bytes) {
        let parsed = serde_json::from_slice::<Value>(&body).ok();
        self.body = match parsed {
            Some(_) => body,
            None => {
                serde_json::json!({ "code": "invalid", "message": String::from_utf8_lossy(&body) }).to_string().into()
            }
        };
        let value = parsed.filter(|_| status.is_success());
        let changes = self.value.as_ref().zip(value.as_ref()).and_then(|(old, new)| patch(old, new));
        self.patch = changes.map(|changes| changes.to_string()).filter(|changes| changes.len() < self.body.len());
        (self.version, self.value) = (self.version + 1, value);
    }

    /// Returns the update for a viewer that has version `known` of the response: the server-sent event's field name and
    /// its JSON. None if the viewer is up to date.
    pub fn news(&self, known: &mut u64) -> Option<(&'static str, &[u8])> {
        match (self.version - std::mem::replace(known, self.version), &self.patch) {
            (0, _) => None,
            (1, Some(patch)) => Some(("patch", patch.as_bytes())),
            _ => Some((if self.value.is_some() { "value" } else { "error" }, &self.body)),
        }
    }
}
