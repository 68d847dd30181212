//! Status codes of the HTTP API: 401 for a caller without a valid token, 403 for a role that may not do it.

use super::*;
use crate::access::{ApiCaller, UserRole};
use crate::api::tests::{echo, last, leader};
use crate::leader::{LeaderRequest, LeaderResponse};
use crate::security::CoordinatorCertificates;
use axum::body::Body;
use ef_tls::{AccessToken, TokenSecret};
use tower::ServiceExt;

/// Builds the authentication middleware for a listener that requires a login.
fn guarded(handle: LeaderHandle) -> AuthGuard {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let security =
        CoordinatorCertificates::own(directory.path(), Vec::new(), Default::default(), Arc::new(|| 1_800_000_000_000));
    AuthGuard::new(handle, Some(Arc::new(security.expect("made"))), Arc::default())
}

#[tokio::test]
async fn token_scheme_is_case_insensitive() {
    let token = AccessToken { root: None, id: "t-1".into(), secret: TokenSecret::new().expect("chance") }.reveal();
    for (header, taken) in [("Bearer", true), ("bearer", true), ("BEARER ", true), ("Basic", false), ("", false)] {
        let (handle, asked) = leader(|_| Err(Error::new(ErrorCode::Denied, "revoked")));
        let request = axum::http::Request::get("/api/v1/jobs").header("authorization", format!("{header} {token}"));
        let request = request.body(Body::empty()).expect("a request");
        let response = router(guarded(handle), &ApiConfig::default()).oneshot(request).await;
        assert_eq!(response.expect("infallible").status(), StatusCode::UNAUTHORIZED);
        let asked = last(&asked);
        assert_eq!(
            matches!(&asked, Some(LeaderRequest::Authenticate { token, .. }) if token == "t-1"),
            taken,
            "{header}"
        );
    }
}

#[tokio::test]
async fn unauthenticated_gets_401_and_unauthorized_gets_403() {
    let viewer = ApiCaller { right: CallerRole::Person(UserRole::Viewer), ..ApiCaller::local("anna") };
    let token = AccessToken { root: None, id: "t-1".into(), secret: TokenSecret::new().expect("chance") }.reveal();
    for (method, path, shown, code, expected, asks) in [
        ("GET", "/api/v1/jobs", None, None, 401, Some("Bearer realm=\"EdgeFlow\"")),
        (
            "GET",
            "/metrics",
            Some("ef1.nonsense"),
            None,
            401,
            Some("Bearer realm=\"EdgeFlow\", error=\"invalid_token\""),
        ),
        (
            "GET",
            "/metrics",
            Some(&*token),
            Some(ErrorCode::Denied),
            401,
            Some("Bearer realm=\"EdgeFlow\", error=\"invalid_token\""),
        ),
        ("POST", "/api/v1/jobs/j/cancel", Some(&*token), None, 403, None),
        ("GET", "/api/v1/jobs", Some(&*token), Some(ErrorCode::Unavailable), 503, None),
        ("GET", "/health", None, None, 200, None),
    ] {
        let viewer = viewer.clone();
        let (handle, _) = leader(move |request| match (request, code) {
            (_, Some(code)) => Err(Error::new(code, "because")),
            (LeaderRequest::Authenticate { .. }, None) => Ok(LeaderResponse::Caller(viewer.clone())),
            (request, None) => echo(request),
        });
        let mut request = axum::http::Request::builder().method(method).uri(path).header("x-edgeflow", "1");
        if let Some(token) = shown {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let request = request.body(Body::empty()).expect("a request");
        let response = router(guarded(handle), &ApiConfig::default()).oneshot(request).await.expect("infallible");
        let found = response.headers().get("www-authenticate").map(|how| how.to_str().expect("text").to_string());
        assert_eq!((response.status().as_u16(), found.as_deref()), (expected, asks), "{path} with {shown:?}");
    }
}

#[tokio::test]
async fn openapi_file_has_each_route_with_its_role() {
    let file: serde_json::Value = serde_json::from_str(include_str!("../../../ui/dist/openapi.json")).expect("JSON");
    let paths = file["paths"].as_object().expect("paths");
    let operations =
        paths.iter().flat_map(|(path, item)| item.as_object().expect("methods").values().map(move |it| (path, it)));
    let mut described: Vec<(&str, &str)> =
        operations.map(|(path, it)| (path.as_str(), it["x-role"].as_str().expect("a role"))).collect();
    let role = |needs| match needs {
        RequiredPermission::Level(level) => UserRole::name(level),
        RequiredPermission::EveryJob => "operator for all jobs",
        _ => "none",
    };
    let mut served: Vec<(&str, &str)> = routes::all().into_iter().map(|(path, needs, _)| (path, role(needs))).collect();
    described.sort_unstable();
    served.sort_unstable();
    assert_eq!(served, described, "routes.rs and ui/tools/routes.ts differ");
}
