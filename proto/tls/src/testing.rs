//! Test support for this and other crates: an authority, certificates that are valid for a day, and a mock coordinator
//! that only enrols members, over real connections.

use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::access_server::{Access, AccessServer};
use ef_proto::wire::generated::access::*;
use ef_tls::{
    AccessToken, AlpnProtocol, MemberIdentity, MemberKeyPair, MemberRole, PeerInfo, PeerTransport,
    ReloadableCredentials, TlsCredentials, TokenSecret, accept,
};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio_stream::Empty;
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Request, Response, Status};

/// The result of a gRPC method of the mock coordinator.
type Answer<T> = Result<Response<T>, Status>;

#[expect(clippy::disallowed_methods, reason = "certificates are checked against the real clock")]
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

/// A certificate authority whose root was created before any certificate that tests need.
pub fn authority() -> ef_tls::CertificateAuthority {
    const MONTH_MS: u64 = 30 * 86_400_000;
    ef_tls::CertificateAuthority::new("c1".into(), now_ms() - MONTH_MS).expect("made")
}

/// Credentials of a member of the authority's cluster, valid for a day.
pub fn credentials(authority: &ef_tls::CertificateAuthority, role: MemberRole, name: &str) -> TlsCredentials {
    let (key, issued_at_ms) = (MemberKeyPair::new().expect("a key"), now_ms());
    let identity = MemberIdentity { cluster: authority.cluster.clone(), role, name: name.into() };
    let day = Duration::from_secs(24 * 3600);
    let issued = authority.issue(&identity, &key.public(), &[], issued_at_ms, day).expect("issued");
    TlsCredentials {
        certificate: issued.certificate,
        key: key.pem(),
        roots: authority.trusted(),
        issued_at_ms,
        expires_at_ms: issued.expires_at_ms,
        by_host: false,
    }
}

/// A mock coordinator for tests, which only issues certificates to machines that join or renew.
#[derive(Clone)]
pub struct MockEnrolmentServer {
    pub url: String,
    pub token: AccessToken,
    server: ReloadableCredentials,
    /// The enrolment requests so far, each with whether its connection had a client certificate for the requested name.
    pub asked: Arc<watch::Sender<Vec<(EnrolRequest, bool)>>>,
    state: Arc<Mutex<MockEnrolmentState>>,
}

/// The settings and certificate authority of the mock coordinator that issues certificates in tests.
pub struct MockEnrolmentState {
    pub authority: ef_tls::CertificateAuthority,
    /// The tier and site that the server's tokens are restricted to.
    pub tier: String,
    pub site: String,
    /// Certificates are backdated by this much.
    pub late: Duration,
    pub revoked: bool,
    keys: HashMap<String, Vec<u8>>,
}

const LIFE: Duration = Duration::from_secs(7 * 24 * 3600);

impl MockEnrolmentServer {
    /// Starts the mock server on the current Tokio runtime.
    pub fn start() -> MockEnrolmentServer {
        let authority = authority();
        let server = ReloadableCredentials::new(credentials(&authority, MemberRole::Coordinator, "1")).expect("usable");
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let url = format!("https://{}", incoming.local_addr().expect("bound"));
        let root = Some(authority.root().expect("readable"));
        let token = AccessToken { root, id: "t1".into(), secret: TokenSecret::new().expect("random") };
        let (tier, site, late) = (String::new(), String::new(), Duration::ZERO);
        let state = MockEnrolmentState { authority, tier, site, late, revoked: false, keys: HashMap::new() };
        let gatekeeper = MockEnrolmentServer {
            url,
            token,
            server: server.clone(),
            asked: Arc::default(),
            state: Arc::new(Mutex::new(state)),
        };
        let serving = Server::builder().add_service(AccessServer::new(gatekeeper.clone()));
        tokio::spawn(serving.serve_with_incoming(accept(incoming, Some((server, AlpnProtocol::Grpc)))));
        gatekeeper
    }

    pub fn state(&self) -> MutexGuard<'_, MockEnrolmentState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the root certificate with a new one, and returns the new root's fingerprint.
    pub fn replace_root(&self) -> String {
        let authority = &mut self.state().authority;
        authority.begin_replacement(now_ms()).expect("the first");
        self.server.replace(credentials(authority, MemberRole::Coordinator, "1")).expect("usable");
        authority.root().expect("readable").to_string()
    }
}

#[tonic::async_trait]
impl Access for MockEnrolmentServer {
    type AuditStream = Empty<Result<AuditLine, Status>>;

    async fn enrol(&self, request: Request<EnrolRequest>) -> Answer<Enrolled> {
        let peer = request.extensions().get::<PeerInfo>().expect("accepted by ef-tls").how.clone();
        let request = request.into_inner();
        let mut state = self.state();
        let role = MemberRole::parse(&request.role).expect("a role");
        let member = MemberIdentity { cluster: "c1".into(), role, name: request.name.clone() };
        let proven = peer == PeerTransport::Tls(Some(member.clone()));
        self.asked.send_modify(|asked| asked.push((request.clone(), proven)));
        let known = state.keys.get(&request.name) == Some(&request.public_key);
        let allowed = match request.token.as_str() {
            "" => proven || known,
            token => AccessToken::parse(token).is_ok_and(|token| token.secret == self.token.secret),
        };
        if !allowed || state.revoked {
            return Err(Error::new(ErrorCode::Denied, "this member may not come in").into());
        }
        let issued_at_ms = now_ms() - state.late.as_millis() as u64;
        let issued = state.authority.issue(&member, &request.public_key, &[], issued_at_ms, LIFE)?;
        state.keys.insert(request.name, request.public_key);
        Ok(Response::new(Enrolled {
            certificate: issued.certificate,
            roots: state.authority.trusted(),
            issued_at_ms,
            expires_at_ms: issued.expires_at_ms,
            tier: state.tier.clone(),
            site: state.site.clone(),
            labels: Default::default(),
        }))
    }

    async fn who_am_i(&self, _: Request<WhoAmIRequest>) -> Answer<Caller> {
        Err(Status::unimplemented(""))
    }

    async fn create_token(&self, _: Request<CreateTokenRequest>) -> Answer<CreateTokenResponse> {
        Err(Status::unimplemented(""))
    }

    async fn list_tokens(&self, _: Request<ListTokensRequest>) -> Answer<ListTokensResponse> {
        Err(Status::unimplemented(""))
    }

    async fn confirm_credentials(&self, _: Request<ConfirmCredentialsRequest>) -> Answer<ConfirmCredentialsResponse> {
        Err(Status::unimplemented(""))
    }

    async fn revoke_token(&self, _: Request<RevokeTokenRequest>) -> Answer<ef_proto::wire::generated::access::Token> {
        Err(Status::unimplemented(""))
    }

    async fn list_members(&self, _: Request<ListMembersRequest>) -> Answer<ListMembersResponse> {
        Err(Status::unimplemented(""))
    }

    async fn revoke_member(&self, _: Request<RevokeMemberRequest>) -> Answer<Member> {
        Err(Status::unimplemented(""))
    }

    async fn describe_authority(&self, _: Request<DescribeAuthorityRequest>) -> Answer<Authority> {
        Err(Status::unimplemented(""))
    }

    async fn replace_root(&self, _: Request<ReplaceRootRequest>) -> Answer<Authority> {
        Err(Status::unimplemented(""))
    }

    async fn audit(&self, _: Request<AuditRequest>) -> Answer<Self::AuditStream> {
        Err(Status::unimplemented(""))
    }
}
