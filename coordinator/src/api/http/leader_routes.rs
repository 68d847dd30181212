//! Builds the handler of an HTTP route from one typed call to the leader. Bodies are the gRPC messages as JSON, and
//! fields omitted from a request get their defaults.

use crate::api::http_route::{ApiResult, CallerHandle, JsonBody, respond_with_json, with_timeout};
use crate::leader::{LeaderHandle, PendingResponse};
use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::{MethodRouter, get, post};
use ef_proto::error::Error;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

type Handler = MethodRouter<LeaderHandle>;

/// A GET route without parameters.
pub fn get_all<T: Serialize + 'static>(call: fn(&LeaderHandle) -> PendingResponse<T>) -> Handler {
    get(move |CallerHandle(handle): CallerHandle| respond_with_json(call(&handle)))
}

/// A GET route that passes the parameters of its path to `call`.
pub fn get_by_path<P: DeserializeOwned + Send + 'static, T: Serialize + 'static>(
    call: fn(&LeaderHandle, P) -> PendingResponse<T>,
) -> Handler {
    get(move |CallerHandle(handle): CallerHandle, Path(parameters): Path<P>| {
        respond_with_json(call(&handle, parameters))
    })
}

/// A POST route that passes the name in its path to `call`, and ignores the body.
pub fn post_by_path<T: Serialize + 'static>(call: fn(&LeaderHandle, String) -> PendingResponse<T>) -> Handler {
    post(move |CallerHandle(handle): CallerHandle, Path(name): Path<String>| respond_with_json(call(&handle, name)))
}

/// A POST route that passes its JSON body to `call`.
pub fn post_json<B: DeserializeOwned + Send + 'static, T: Serialize + 'static>(
    timeout: Duration,
    call: fn(&LeaderHandle, B) -> PendingResponse<T>,
) -> Handler {
    post(move |CallerHandle(handle): CallerHandle, JsonBody(body): JsonBody<B>| {
        respond_within(timeout, call(&handle, body))
    })
}

/// A POST route that passes the name in its path and its JSON body to `call`.
pub fn post_json_by_path<B: DeserializeOwned + Send + 'static, T: Serialize + 'static>(
    timeout: Duration,
    call: fn(&LeaderHandle, String, B) -> PendingResponse<T>,
) -> Handler {
    post(move |CallerHandle(handle): CallerHandle, Path(name): Path<String>, JsonBody(body): JsonBody<B>| {
        respond_within(timeout, call(&handle, name, body))
    })
}

/// A POST route that passes the name in its path and its JSON body to `call`. The body may be empty.
pub fn post_optional_json_by_path<B: DeserializeOwned + Default + 'static, T: Serialize + Send + 'static>(
    call: fn(&LeaderHandle, String, B) -> PendingResponse<T>,
) -> Handler {
    post(move |CallerHandle(handle): CallerHandle, Path(name): Path<String>, body: Bytes| {
        let body = if body.is_empty() { Ok(B::default()) } else { serde_json::from_slice(&body) };
        let response = body
            .map(|body| call(&handle, name, body))
            .map_err(|error| Error::invalid(format!("the request's body cannot be parsed: {error}")));
        async move { respond_with_json(response?).await }
    })
}

async fn respond_within<T>(timeout: Duration, response: PendingResponse<T>) -> ApiResult<T> {
    Ok(Json(with_timeout(timeout, response).await?))
}
