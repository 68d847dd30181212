//! Access control tests: every kind of caller calls every gRPC method over real TLS connections, against a fake leader
//! that knows three tokens.

use super::super::{ApiConfig, ApiListeners, bind, serve};
use super::*;
use crate::access::UserRole;
use crate::leader::{LeaderMessage, LeaderRequest, LeaderResponse};
use crate::security::{CertificateLifetimes, CoordinatorCertificates};
use ef_proto::wire::METHODS;
use ef_tls::{
    CertificateAuthority, ClientTransport, MemberIdentity, MemberKeyPair, MemberRole, PinnedTransport,
    ReloadableCredentials, TlsCredentials, TokenSecret,
};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
const WEEK_MS: u64 = WEEK.as_millis() as u64;

#[expect(clippy::disallowed_methods, reason = "certificates are checked against the real clock")]
fn now_ms() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

/// A fake leader that authenticates tokens by id. It fails all other requests with an error other than a permission error.
fn leader(tokens: Vec<(String, TokenSecret, UserRole)>) -> LeaderHandle {
    let (sender, mut mailbox) = mpsc::channel(16);
    tokio::spawn(async move {
        while let Some(message) = mailbox.recv().await {
            let LeaderMessage::Request { request, reply, .. } = message else { continue };
            let answer = match request {
                LeaderRequest::Authenticate { token, hash, .. } => {
                    let known = tokens.iter().find(|(id, secret, _)| *id == token && secret.hash().to_string() == hash);
                    let caller = known.map(|(id, _, level)| ApiCaller {
                        name: id.clone(),
                        right: CallerRole::Person(*level),
                        proof: id.clone(),
                        ..ApiCaller::local("")
                    });
                    caller.map(LeaderResponse::Caller).ok_or_else(crate::meta::access::unknown_token_error)
                }
                LeaderRequest::Recognise { .. } => Ok(LeaderResponse::Done),
                _ => Err(Error::invalid("let through")),
            };
            // The caller may have disconnected.
            let _ = reply.send(answer);
        }
    });
    LeaderHandle::new(sender)
}

fn certificate(authority: &CertificateAuthority, role: MemberRole, from_ms: u64) -> TlsCredentials {
    let key = MemberKeyPair::new().expect("a key");
    let identity = MemberIdentity { cluster: authority.cluster.clone(), role, name: "m1".into() };
    let issued = authority.issue(&identity, &key.public(), &[], from_ms, WEEK).expect("issued");
    let (certificate, expires_at_ms) = (issued.certificate, issued.expires_at_ms);
    let roots = authority.trusted();
    TlsCredentials { certificate, key: key.pem(), roots, issued_at_ms: from_ms, expires_at_ms, by_host: false }
}

/// Calls a method. Returns `x` if allowed, `.` if denied and `-` if the connection failed.
async fn attempt(at: SocketAddr, way: &ClientTransport, token: Option<&str>, method: &'static str) -> char {
    let endpoint = Endpoint::from_shared(format!("http://{at}")).expect("a URL");
    let Ok(channel) = way.connect(&endpoint).await else { return '-' };
    let mut grpc = tonic::client::Grpc::new(channel);
    if grpc.ready().await.is_err() {
        return '-';
    }
    let mut request = tonic::Request::new(());
    if let Some(token) = token {
        let value = format!("Bearer {token}").parse().expect("a header");
        request.metadata_mut().insert("authorization", value);
    }
    let codec = ProstCodec::<(), ()>::default();
    let called = grpc.unary(request, PathAndQuery::from_static(method), codec);
    match tokio::time::timeout(Duration::from_secs(10), called).await {
        Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => '.',
        // With TLS 1.3 a rejected certificate is only noticed when the connection is first used.
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => '-',
        _ => 'x',
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_caller_reaches_only_the_methods_of_its_role() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // Backdate the certificate authority, so that it is older than the expired certificate.
    let earlier = Arc::new(|| now_ms() - 4 * WEEK_MS);
    drop(
        CoordinatorCertificates::own(directory.path(), Vec::new(), CertificateLifetimes::default(), earlier)
            .expect("made"),
    );
    let security =
        CoordinatorCertificates::own(directory.path(), Vec::new(), CertificateLifetimes::default(), Arc::new(now_ms))
            .expect("made");
    let stored = std::fs::read_to_string(directory.path().join("authority.json")).expect("written");
    let own: CertificateAuthority = serde_json::from_str(&stored).expect("as it was written");
    let foreign = CertificateAuthority::new("another".into(), now_ms()).expect("made");
    let levels = [("v", UserRole::Viewer), ("o", UserRole::Operator), ("a", UserRole::Admin)];
    let tokens = levels.map(|(id, level)| (id.to_string(), TokenSecret::new().expect("random"), level));
    let root = security.root();
    let text = |number: usize| {
        let (id, secret, _) = &tokens[number];
        AccessToken { root, id: id.clone(), secret: secret.clone() }.reveal()
    };
    let (viewer, operator, admin) = (text(0), text(1), text(2));
    let wrong = AccessToken { root, id: "a".into(), secret: TokenSecret::new().expect("random") }.reveal();
    let any = "127.0.0.1:0".parse().expect("an address");
    let listeners: ApiListeners = bind(any, Some(any)).await.expect("free ports");
    let at = listeners.grpc.local_addr().expect("bound");
    let api_config = ApiConfig { security: Some(Arc::new(security)), always: true, ..ApiConfig::default() };
    tokio::spawn(serve(listeners, api_config, leader(tokens.to_vec()), std::future::pending()));

    let known = PinnedTransport::new(root.expect("it has an authority")).expect("made").way;
    let member = |credentials| ReloadableCredentials::new(credentials).expect("usable").way(MemberRole::Coordinator);
    let callers = [
        ("nobody", known.clone(), None),
        ("viewer", known.clone(), Some(&viewer)),
        ("operator", known.clone(), Some(&operator)),
        ("admin", known.clone(), Some(&admin)),
        ("wrong secret", known, Some(&wrong)),
        ("worker", member(certificate(&own, MemberRole::Worker, now_ms())), None),
        ("site", member(certificate(&own, MemberRole::Site, now_ms())), None),
        ("expired", member(certificate(&own, MemberRole::Worker, now_ms() - 2 * WEEK_MS)), None),
        ("other cluster", member(certificate(&foreign, MemberRole::Worker, now_ms())), None),
        ("plain", ClientTransport::Plain, None),
    ];
    for method in METHODS {
        let name = method.rsplit('/').next().expect("a name");
        // The expected outcome for each kind of caller, one character each: `x` allowed, `.` denied, `-` connection failed.
        let expected = match name {
            "Enrol" | "Join" | "FetchAuthority" => "xxxx.xx---",
            "WhoAmI" => ".xxx.xx---",
            "Session" => ".....x.---",
            "Follow" | "Fetch" | "FetchRelease" | "Report" => "......x---",
            "CordonWorker" | "DrainWorker" | "Register" | "ChangeModel" | "Pull" | "Apply" => "..xx...---",
            "Explain" | "Submit" | "StopJob" | "CancelJob" | "RescaleJob" | "TriggerCheckpoint" | "CreateSavepoint"
            | "DisposeSavepoint" | "GetResults" => "..xx...---",
            "CreateToken" | "ListTokens" | "RevokeToken" | "ListMembers" | "RevokeMember" | "ReplaceRoot" | "Audit"
            | "DeleteSite" | "DeleteWorker" | "DeleteCoordinator" | "ConfirmCredentials" => "...x...---",
            "AddRelease" | "DeleteRelease" | "UpgradeSites" | "CancelUpgrade" | "ConfigureSite" => "...x...---",
            "Deliver" | "Greet" | "FetchAudit" | "FetchObservations" => ".......---",
            "Link" | "Plan" if method.contains("Sites") => "......x---",
            "Link" => ".....xx---",
            // The coordinator does not implement the exchange's methods, so every caller that can connect gets that
            // answer rather than a denial.
            "Channels" => "xxxxxxx---",
            _ => ".xxx...---",
        };
        let mut found = String::new();
        for (_, way, token) in &callers {
            found.push(attempt(at, way, token.map(String::as_str), method).await);
        }
        let names: Vec<&str> = callers.iter().map(|(name, ..)| *name).collect();
        assert_eq!(found, expected, "{method}, called by {}", names.join(", "));
    }
}
