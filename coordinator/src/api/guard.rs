//! Authentication and authorization middleware: identifies the caller and refuses calls that the permission table does
//! not allow. Every request that passes carries its [`ApiCaller`].

use super::calls::{CallTracker, ID_HEADER};
use super::local_login::{LocalLogin, check_not_old_link, read_bearer_token};
use crate::access::{ApiCaller, CallerRole, RequiredPermission, needs};
use crate::leader::LeaderHandle;
use crate::meta::access::member_id;
use crate::restore_hold::{HOLD_REASON, RestoreHold};
use crate::security::CoordinatorCertificates;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::IDEMPOTENCY_KEY;
use ef_tls::{AccessToken, Fingerprint, MemberIdentity, MemberRole, PeerInfo, PeerTransport, fingerprint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use tonic::Status;
use tonic::codegen::http::{self, HeaderMap, header};
use tower::{Layer, Service};

/// The refusal of a local account without a token. `efctl` replaces `URL` with the address.
const OTHER_ACCOUNT: &str = "permission denied: only the coordinator's own account and root need no login; get a token \
    from `efctl token create`, and log in with `efctl login URL`; run workers and sites under the coordinator's account";

/// Authenticates and authorizes the API calls that arrive on one listening socket.
#[derive(Clone)]
pub struct AuthGuard {
    pub handle: LeaderHandle,
    /// The certificates used to authenticate callers. None if no listener uses TLS.
    security: Option<Arc<CoordinatorCertificates>>,
    /// Who needs no login. None if the listener uses TLS.
    pub local_login: Option<LocalLogin>,
    hold: Arc<RestoreHold>,
    /// The time, in seconds, at which a refused API call was last logged. Used to log at most one refusal per second.
    last_logged_second: Arc<AtomicU64>,
    pub calls: Arc<CallTracker>,
}

/// The reason why a call failed authentication or authorization.
#[derive(Debug)]
pub struct AuthRejection {
    pub error: Error,
    /// The caller's credentials are missing or unknown, so it may log in and try again.
    pub is_stranger: bool,
}

impl From<AuthRejection> for Status {
    fn from(refused: AuthRejection) -> Status {
        refused.error.into()
    }
}

impl AuthGuard {
    pub fn new(
        handle: LeaderHandle,
        security: Option<Arc<CoordinatorCertificates>>,
        calls: Arc<CallTracker>,
    ) -> AuthGuard {
        let local_login = security.is_none().then(LocalLogin::default);
        AuthGuard { handle, local_login, hold: Arc::default(), security, last_logged_second: Arc::default(), calls }
    }

    pub fn with_local_login(self, local_login: Option<LocalLogin>) -> AuthGuard {
        AuthGuard { local_login, ..self }
    }

    pub fn with_hold(self, hold: Arc<RestoreHold>) -> AuthGuard {
        AuthGuard { hold, ..self }
    }

    /// Refuses a token or certificate that is suspended. Machines get the code `Unavailable`, so that they keep trying.
    fn check_hold(&self, peer: Option<&PeerInfo>, code: ErrorCode) -> Result<(), Error> {
        if !self.hold.is_active() {
            return Ok(());
        }
        // `admit` records the other refusals.
        if code != ErrorCode::Denied {
            self.calls.refuse(peer, HOLD_REASON);
        }
        Err(Error::new(code, HOLD_REASON))
    }

    /// Identifies the caller and returns it if it has the required permission.
    pub async fn admit(
        &self,
        peer: Option<&PeerInfo>,
        headers: &HeaderMap,
        needs: RequiredPermission,
    ) -> Result<ApiCaller, AuthRejection> {
        let admitted = match self.identify(peer, headers, needs).await {
            Ok(caller) => match caller.may(needs) {
                Ok(()) => Ok(caller),
                Err(_) if caller.right == CallerRole::Nobody && self.local_login.is_some() => {
                    Err(AuthRejection { error: Error::new(ErrorCode::Denied, OTHER_ACCOUNT), is_stranger: true })
                }
                Err(error) => Err(AuthRejection { error, is_stranger: caller.right == CallerRole::Nobody }),
            },
            Err(error) => {
                let is_stranger = matches!(error.code, ErrorCode::Denied | ErrorCode::Invalid);
                if is_stranger {
                    self.calls.refuse(peer, &error.message);
                }
                Err(AuthRejection { error, is_stranger })
            }
        };

        match admitted {
            Ok(caller) => Ok(ApiCaller { call: self.calls.next_id(), ..caller }),
            Err(refused) => {
                let error = &refused.error;
                let second = super::now_ms() / 1000;
                if error.code == ErrorCode::Denied && self.last_logged_second.swap(second, Ordering::Relaxed) != second
                {
                    let from = peer.and_then(|peer| peer.address).map(|address| address.ip().to_string());
                    tracing::warn!(from, %error, "a call was refused: API authentication or authorization failed");
                }
                Err(refused)
            }
        }
    }

    async fn identify(
        &self,
        peer: Option<&PeerInfo>,
        headers: &HeaderMap,
        needs: RequiredPermission,
    ) -> Result<ApiCaller, Error> {
        // A request without a connection comes from this process.
        let is_trusted = |login: &LocalLogin| peer.is_none_or(|peer| login.trusts_request(peer, headers));
        match peer.map(|peer| &peer.how) {
            Some(PeerTransport::Socket) => return Ok(ApiCaller::local("the owner of the data directory")),
            _ if self.local_login.as_ref().is_some_and(is_trusted) => return Ok(ApiCaller::local("a local user")),
            Some(PeerTransport::ForwardedPlain) => return Ok(ApiCaller::local("a local user")),
            _ => {}
        }

        if let Some(token) = read_bearer_token(headers)? {
            check_not_old_link(&token)?;
            self.check_hold(peer, ErrorCode::Denied)?;
            let AccessToken { id, secret, .. } = token;
            let at_ms = self.security.as_ref().map_or_else(super::now_ms, |security| security.now_ms());
            return self.handle.authenticate_token(id, secret.hash().to_string(), at_ms).await;
        }

        let address = peer.and_then(|peer| peer.address).map(|address| address.ip().to_string());
        let unknown =
            ApiCaller { name: address.unwrap_or_default(), right: CallerRole::Nobody, ..ApiCaller::local("") };
        let Some(PeerInfo { how: PeerTransport::Tls(Some(member)), key, .. }) = peer else { return Ok(unknown) };

        if member.role != MemberRole::Coordinator {
            self.check_hold(peer, ErrorCode::Unavailable)?;
        }

        match self.recognise(member, *key).await {
            Ok(proof) => {
                Ok(ApiCaller { right: CallerRole::Member(member.role), proof, ..ApiCaller::local(&member.name) })
            }
            // An invalid certificate must not prevent a machine from joining with a token.
            Err(_) if needs == RequiredPermission::Nothing => Ok(unknown),
            Err(error) => Err(error),
        }
    }

    /// Asks the leader whether the certificate, which TLS has already verified, is still valid for this worker or site.
    async fn recognise(&self, member: &MemberIdentity, key: Option<Fingerprint>) -> Result<String, Error> {
        let proof = key.map(|key| key.to_string()).unwrap_or_default();
        let Some(security) = &self.security else { return Ok(proof) };
        let own = security.current.get().identity.as_ref().map(|own| own.cluster.clone());
        if own.is_some_and(|own| own != member.cluster) {
            let message = format!("`{}` is a member of another cluster, `{}`", member.name, member.cluster);
            return Err(Error::new(ErrorCode::Denied, message));
        }

        // Elections must not wait for a leader. The receiver checks each call between coordinators against its own members.
        if member.role == MemberRole::Coordinator {
            return Ok(proof);
        }

        let key = security.root().is_some().then(|| proof.clone());
        self.handle.check_member_certificate(member_id(member.role, &member.name), key).await?;
        Ok(proof)
    }
}

impl<S> Layer<S> for AuthGuard {
    type Service = GuardedService<S>;

    fn layer(&self, inner: S) -> GuardedService<S> {
        GuardedService { gate: self.clone(), inner }
    }
}

/// A gRPC service whose calls are authenticated and authorized first.
#[derive(Clone)]
pub struct GuardedService<S> {
    gate: AuthGuard,
    inner: S,
}

impl<S, B, R> Service<http::Request<B>> for GuardedService<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    B: Send + 'static,
    R: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        // Call the service instance that `poll_ready` was called on, and store a fresh clone in its place, because a
        // clone may not be ready.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        let gate = self.gate.clone();

        Box::pin(async move {
            let (mut parts, body) = request.into_parts();
            let admitted = async {
                let path = parts.uri.path();
                // Only browsers send an Origin header, and web pages may not call gRPC methods.
                if parts.headers.contains_key(header::ORIGIN) {
                    return Err(
                        Error::new(ErrorCode::Denied, "a browser may not call gRPC methods; use the HTTP API").into()
                    );
                }
                // Refuse unknown methods as `Unimplemented`, so that newer clients can detect that this version lacks the method.
                let needs = needs(path).ok_or_else(|| Status::unimplemented(format!("there is no method `{path}`")))?;
                // These calls carry their credentials in the body.
                if path.ends_with("/Enrol") || path.ends_with("/Join") {
                    gate.check_hold(parts.extensions.get(), ErrorCode::Unavailable)?;
                }
                gate.admit(parts.extensions.get::<PeerInfo>(), &parts.headers, needs).await.map_err(Status::from)
            };

            match admitted.await {
                Ok(caller) => {
                    if let Some(peer) =
                        parts.extensions.get::<PeerInfo>().filter(|_| caller.right != CallerRole::Nobody)
                    {
                        peer.connection.keep();
                    }

                    let id = http::HeaderValue::from_str(&caller.call);
                    // A joining machine sends its token in the request body, not in a header, so this middleware can
                    // only detect a refusal from the response.
                    let joins =
                        parts.extensions.get::<PeerInfo>().filter(|_| parts.uri.path().ends_with("/Enrol")).cloned();
                    parts.extensions.insert(Arc::new(with_idempotency_key(caller, parts.uri.path(), &parts.headers)));

                    let mut answer = inner.call(http::Request::from_parts(parts, body)).await?;
                    let status = joins.as_ref().and_then(|_| Status::from_header_map(answer.headers()));
                    if let Some(status) = status.filter(|status| status.code() == tonic::Code::PermissionDenied) {
                        gate.calls.refuse(joins.as_ref(), status.message());
                    }

                    answer.headers_mut().extend(id.map(|id| (http::HeaderName::from_static(ID_HEADER), id)));
                    Ok(answer)
                }
                Err(status) => Ok(Status::into_http(status)),
            }
        })
    }
}

/// Adds the request's idempotency key to its caller. A key counts only for one caller and path.
pub(super) fn with_idempotency_key(caller: ApiCaller, path: &str, headers: &HeaderMap) -> ApiCaller {
    let Some(key) = headers.get(IDEMPOTENCY_KEY) else { return caller };
    let scoped = [caller.proof.as_bytes(), path.as_bytes(), key.as_bytes()].join(&b'\n');
    ApiCaller { idempotency_key: fingerprint(&scoped).to_string(), ..caller }
}

/// Returns a handle that calls the leader with the permissions of the request's caller. If the request has not passed
/// through authentication, as in tests, the caller is this process.
pub(super) fn by(handle: &LeaderHandle, extensions: &http::Extensions) -> LeaderHandle {
    extensions.get::<Arc<ApiCaller>>().map_or_else(|| handle.clone(), |caller| handle.by(caller.clone()))
}

/// Splits a gRPC request into a handle that calls the leader with the requester's permissions, and its message.
pub(super) fn split_request<T>(handle: &LeaderHandle, request: tonic::Request<T>) -> (LeaderHandle, T) {
    (by(handle, request.extensions()), request.into_inner())
}

#[cfg(test)]
mod tests;
