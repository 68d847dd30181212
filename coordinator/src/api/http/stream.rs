//! `/api/v1/stream`: sends the responses of several routes as server-sent events, first in full and then as patches,
//! one event per second.
//!
//! A browser opens at most six HTTP/1.1 connections per host, so only three streams per browser stay open. Any further
//! stream ends after its first event, and its tab polls instead.

use super::feeds::{TokenExpired, TopicFeed, TopicFeeds};
use crate::access::ApiCaller;
use crate::api::guard::AuthGuard;
use crate::api::http_listener::HttpPeer;
use crate::api::http_route::{ApiError, VIEWER};
use crate::api::{lock, now_ms};
use crate::leader::limits;
use crate::workers::closed;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Query};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request, Uri, header};
use axum::response::{IntoResponse, Response as Page};
use axum::{Extension, Router};
use ef_proto::error::Error;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

const TOPICS_MAX: usize = 16;
const STREAMS_OF_A_BROWSER: usize = 3;
/// Maximum number of open server-sent event streams. Further web UI tabs fall back to polling.
const STREAMS_MAX: usize = 500;

/// A viewer that does not read an event within this time is disconnected.
const SLOW: Duration = Duration::from_secs(30);

/// How long the cached responses of an ended event stream are retained, since its web UI tab soon reconnects and may
/// subscribe to the same routes.
const LINGER: Duration = Duration::from_secs(5);

/// A watch channel that becomes true when the coordinator shuts down.
#[derive(Clone)]
pub struct ApiShutdownSignal(pub watch::Receiver<bool>);

/// The shared state of the web UI's server-sent event streams.
pub struct EventStreams {
    gate: AuthGuard,
    /// The routes that an event stream can subscribe to, each with its access check.
    routes: Router,
    feeds: TopicFeeds,
    /// For each open server-sent event stream, the id of the browser that opened it.
    open: Mutex<Vec<String>>,
}

impl EventStreams {
    pub fn new(gate: AuthGuard, routes: Router) -> EventStreams {
        EventStreams { gate, routes, feeds: TopicFeeds::default(), open: Mutex::default() }
    }
}

/// A permit to keep a server-sent event stream open. Released on drop.
struct StreamPermit(Arc<EventStreams>, String);

impl StreamPermit {
    fn take(streams: &Arc<EventStreams>, browser: &str) -> Option<StreamPermit> {
        let mut open = lock(&streams.open);
        let own = open.iter().filter(|other| !browser.is_empty() && *other == browser).count();
        (own < STREAMS_OF_A_BROWSER && open.len() < STREAMS_MAX).then(|| {
            open.push(browser.into());
            StreamPermit(streams.clone(), browser.into())
        })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut open = lock(&self.0.open);
        let at = open.iter().position(|browser| *browser == self.1);
        at.into_iter().for_each(|at| drop(open.swap_remove(at)));
    }
}

struct Topic {
    name: String,
    uri: Uri,
    feed: Arc<tokio::sync::Mutex<TopicFeed>>,
    version: u64,
}

struct Viewer {
    streams: Arc<EventStreams>,
    topics: Vec<Topic>,
    /// The headers that authenticate the caller.
    headers: HeaderMap,
    origin: Option<ConnectInfo<HttpPeer>>,
}

pub async fn open(
    Extension(streams): Extension<Arc<EventStreams>>,
    Extension(caller): Extension<Arc<ApiCaller>>,
    Query(query): Query<Vec<(String, String)>>,
    parts: Parts,
) -> Result<Page, ApiError> {
    let given = |name: &'static str| query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value);
    if !(1..=TOPICS_MAX).contains(&given("topic").count()) {
        return Err(Error::invalid(format!(
            "wrong number of `topic` parameters: a stream has 1 to {TOPICS_MAX} topics, as in \
             `?topic=overview&topic=workers`"
        ))
        .into());
    }

    let topic = |name: &String| {
        limits::check_path("topic", name)?;
        let uri = format!("/{name}").parse().map_err(|_| {
            Error::invalid(format!("cannot subscribe: the topic {name:?} is not the path of a route of the HTTP API"))
        })?;
        Ok(Topic {
            name: serde_json::Value::from(&**name).to_string(),
            uri,
            feed: streams.feeds.of(name, &caller),
            version: 0,
        })
    };

    let topics = given("topic").map(topic).collect::<Result<_, Error>>()?;
    let browser = given("browser").next().map_or("", String::as_str);
    limits::check_name("browser's id", browser)?;
    let seat = StreamPermit::take(&streams, browser);
    let headers = parts.headers.get(header::AUTHORIZATION).map(|token| (header::AUTHORIZATION, token.clone()));
    let mut viewer =
        Viewer { streams, topics, headers: headers.into_iter().collect(), origin: parts.extensions.get().cloned() };
    let closing = parts.extensions.get::<ApiShutdownSignal>().cloned();
    let (out, events) = mpsc::channel(1);

    tokio::spawn(async move {
        tokio::select! {
            () = viewer.follow(&out, seat) => {}
            () = out.closed() => {}
            () = closes(closing) => {}
        }
        drop(out);
        sleep(LINGER).await;
    });

    // The `x-accel-buffering` header stops nginx from buffering the events.
    let headers = [("content-type", "text/event-stream"), ("cache-control", "no-store"), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(ReceiverStream::new(events))).into_response())
}

async fn closes(closing: Option<ApiShutdownSignal>) {
    match closing {
        Some(ApiShutdownSignal(closing)) => closed(closing).await,
        None => std::future::pending().await,
    }
}

impl Viewer {
    async fn follow(&mut self, out: &mpsc::Sender<Result<Bytes, Infallible>>, seat: Option<StreamPermit>) {
        while let Ok(event) = self.event().await {
            if !matches!(timeout(SLOW, out.send(Ok(event))).await, Ok(Ok(()))) || seat.is_none() {
                return;
            }

            sleep(Duration::from_millis(1000 - now_ms() % 1000)).await;
            // Check this viewer's token again. The cached responses may be refreshed with other viewers' tokens, so a
            // revocation would otherwise go unnoticed.
            if self
                .streams
                .gate
                .admit(self.origin.as_ref().map(|origin| &origin.0.0), &self.headers, VIEWER)
                .await
                .is_err()
            {
                return;
            }
        }
    }

    async fn event(&mut self) -> Result<Bytes, TokenExpired> {
        let mut topics = Vec::new();
        for Topic { name, uri, feed, version } in &mut self.topics {
            let request = || {
                let mut request = Request::new(Body::empty());
                (*request.uri_mut(), *request.headers_mut()) = (uri.clone(), self.headers.clone());
                self.origin.iter().for_each(|origin| drop(request.extensions_mut().insert(origin.clone())));
                request
            };
            let mut feed = feed.lock().await;
            feed.refresh(&self.streams.routes, request).await?;
            if let Some((field, json)) = feed.news(version) {
                topics.push([format!("{name}:{{\"{field}\":").as_bytes(), json, b"}"].concat());
            }
        }

        let head = format!("data: {{\"now_ms\":{},\"topics\":{{", now_ms());
        Ok([head.as_bytes(), &topics.join(&b','), b"}}\n\n"].concat().into())
    }
}
