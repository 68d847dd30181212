//! The HTTP listener: the web UI, `/api/v1`, Prometheus metrics, Flink's routes and health checks. Each route has a
//! guard that checks the permission it requires.

mod control;
mod feeds;
mod insight_routes;
mod leader_routes;
mod metrics_route;
mod patch;
mod routes;
mod stream;
mod web_ui;

pub use stream::ApiShutdownSignal;

use super::calls::ID_HEADER;
use super::forward::ForwardedRequest;
use super::guard::{AuthGuard, with_idempotency_key};
use super::http_listener::HttpPeer;
use super::http_route::{ApiError, ApiResult, CallerHandle, HttpRoute, VIEWER, with_timeout};
use super::insight::ApiContext;
use super::{ApiConfig, browser, flink};
use crate::access::{CallerRole, RequiredPermission};
use crate::group_summary::GroupSummary;
use crate::leader::LeaderHandle;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response as Page};
use axum::routing::get;
use axum::{Extension, Json, Router};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{ClusterRequest, ClusterResponse, ListCoordinatorsResponse};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout of health checks: a healthy leader responds immediately.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the middleware that checks a caller's permission for one HTTP route.
#[derive(Clone)]
struct Guard {
    gate: AuthGuard,
    hosts: Option<Arc<[String]>>,
    group: watch::Receiver<GroupSummary>,
    needs: RequiredPermission,
}

async fn authorize_request(
    State(guard): State<Guard>,
    mut request: axum::extract::Request,
    next: Next,
) -> Result<Page, ApiError> {
    let headers = request.headers();
    let is_forwarded = request.extensions().get::<ForwardedRequest>().is_some();
    let hosts = match guard.hosts.as_deref() {
        Some(own_hosts) if !is_forwarded => Some([own_hosts, &guard.group.borrow().hosts].concat()),
        _ => None,
    };
    browser::check(request.method(), request.uri(), headers, hosts.as_deref())?;

    let peer = request.extensions().get::<ConnectInfo<HttpPeer>>().map(|from| &from.0.0);
    let caller = match guard.gate.admit(peer, headers, guard.needs).await {
        Ok(caller) => Arc::new(with_idempotency_key(caller, request.uri().path(), headers)),
        Err(refused) if refused.is_stranger => {
            return Ok(unauthorized_response(refused.error, headers.contains_key(header::AUTHORIZATION)));
        }
        Err(refused) => return Err(refused.error.into()),
    };

    let changed_path = (request.method() != Method::GET).then(|| request.uri().path().to_string());
    request.extensions_mut().insert(caller.clone());
    let mut response = next.run(request).await;
    if let Some(path) = changed_path
        && response.status().is_server_error()
    {
        tracing::warn!(
            request = caller.call,
            who = caller.name,
            path,
            status = response.status().as_u16(),
            "an HTTP request has failed"
        );
    }

    if let Ok(id) = HeaderValue::from_str(&caller.call) {
        response.headers_mut().insert(ID_HEADER, id);
    }

    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}

/// A 401 response that asks the client to log in with a bearer token. `has_token` means that it sent a token that is not valid.
fn unauthorized_response(error: Error, has_token: bool) -> Page {
    let challenge =
        if has_token { "Bearer realm=\"EdgeFlow\", error=\"invalid_token\"" } else { "Bearer realm=\"EdgeFlow\"" };
    let mut response = ApiError(error).into_response();
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    response
}

pub fn router(gate: AuthGuard, api_config: &ApiConfig) -> Router {
    let hosts = api_config.hosts.as_ref().map(|hosts| hosts.clone().into());
    let context = ApiContext::new(&gate, api_config);
    let guarded = |routes: Vec<HttpRoute>| -> Router {
        let router = routes.into_iter().fold(Router::new(), |router, (path, needs, method)| {
            let guard = Guard { gate: gate.clone(), hosts: Option::clone(&hosts), group: api_config.group(), needs };
            router.route(path, method.route_layer(from_fn_with_state(guard, authorize_request)))
        });
        router.layer(Extension(context.clone())).with_state(gate.handle.clone())
    };

    let missing = || async { ApiError(Error::new(ErrorCode::NotFound, "there is no such page")) };
    let streams = Arc::new(stream::EventStreams::new(gate.clone(), guarded(routes::shared()).fallback(missing)));
    let api = guarded(routes::all()).layer(Extension(streams));
    let flink = guarded(flink::routes()).layer(from_fn(flink::adapt)).layer(Extension(flink::FlinkTriggers::default()));
    let own = vec![
        ("/health", RequiredPermission::Nothing, get(health)),
        ("/ready", RequiredPermission::Nothing, get(ready)),
        ("/leader", RequiredPermission::Nothing, get(leader)),
        ("/metrics", VIEWER, get(metrics_route::page)),
    ];

    let router = guarded(own).merge(guarded(web_ui::routes())).nest("/api/v1", api);
    router.nest("/v1", flink.clone().fallback(flink::unsupported)).merge(flink).fallback(missing)
}

async fn cluster(handle: &LeaderHandle) -> Result<ClusterResponse, Error> {
    with_timeout(HEALTH_TIMEOUT, handle.cluster(ClusterRequest {})).await
}

/// Liveness check. A coordinator counts as healthy if it responds, even if it is not the leader.
async fn health(CallerHandle(handle): CallerHandle) -> ApiResult<serde_json::Value> {
    match cluster(&handle).await {
        Err(error) if error.code != ErrorCode::NotLeader => Err(ApiError(error)),
        _ => Ok(Json(json!({ "status": "ok" }))),
    }
}

/// Readiness check: whether requests should be routed to this coordinator, as the leader or as a follower.
async fn ready(handle: CallerHandle, Extension(context): Extension<Arc<ApiContext>>) -> ApiResult<ClusterResponse> {
    let is_follower = context.api_config.group().borrow().is_ready_follower();
    if is_follower { Ok(Json(ClusterResponse::default())) } else { leader(handle).await }
}

async fn coordinators(Extension(context): Extension<Arc<ApiContext>>) -> Json<ListCoordinatorsResponse> {
    Json(context.api_config.group().borrow().listing.clone())
}

/// Succeeds only on the leader.
async fn leader(CallerHandle(handle): CallerHandle) -> ApiResult<ClusterResponse> {
    let cluster = cluster(&handle).await?;
    // Load balancers do not log in and only need the status code, so hide the details from anonymous callers.
    let is_logged_in = handle.caller().right != CallerRole::Nobody;
    Ok(Json(if is_logged_in { cluster } else { ClusterResponse::default() }))
}

#[cfg(test)]
mod tests;
