//! The connection to one coordinator: transport, certificate verification, login, and diagnosis of connection failures.

use super::address::CoordinatorAddress;
use super::fault::{CallFailure, fault};
use super::{CONNECT_TIMEOUT, KEEP_ALIVE};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::IDEMPOTENCY_KEY;
use ef_tls::{AccessToken, ClientTransport, Fingerprint, OTHER_ROOT, PinnedTransport, RootPin, speaks_tls};
use std::path::Path;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The Unix socket in a coordinator's data directory, which authenticates the directory's owner.
pub const SOCKET: &str = "admin.sock";

/// The login hint in a coordinator's errors. The client fills in the URL, which the coordinator does not know.
const LOGIN: &str = "efctl login URL";

/// How the client verifies the coordinators and authenticates to them.
#[derive(Clone, Default)]
pub struct Options {
    /// Connect to other machines without encryption.
    pub insecure: bool,
    /// The login token. Without encryption, it is sent only to this machine, and only if it names no root certificate.
    pub token: Option<AccessToken>,
    /// Root certificates as PEM. If set, the coordinator is verified by host name against these, not by the root that
    /// the token names.
    pub roots: Option<String>,
}

/// A gRPC channel to a coordinator that adds the login token to each call.
pub type Connection = InterceptedService<Channel, Login>;

/// A gRPC interceptor that adds the login token to each call, and the idempotency key to a change.
#[derive(Clone)]
pub struct Login {
    token: Option<MetadataValue<Ascii>>,
    idempotency_key: Option<MetadataValue<Ascii>>,
}

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in [("authorization", &self.token), (IDEMPOTENCY_KEY, &self.idempotency_key)] {
            if let Some(value) = value {
                request.metadata_mut().insert(name, value.clone());
            }
        }
        Ok(request)
    }
}

/// The client's connection to one of the cluster's coordinators.
pub(super) struct CoordinatorPeer {
    pub url: String,
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
    pub address: CoordinatorAddress,
    known: ServerVerification,
}

/// How the server certificate of an encrypted connection is verified.
#[derive(Clone)]
pub(super) enum ServerVerification {
    /// The server certificate must chain to the root certificate whose fingerprint is in the login token.
    Root(RootPin),
    /// The server certificate is verified by host name. `token` is whether the client has a login token.
    Host { token: bool },
}

impl ServerVerification {
    /// The cluster's new root certificate, if it has replaced the one that the login token pins.
    pub(super) fn newer_root(&self) -> Option<Fingerprint> {
        match self {
            ServerVerification::Root(pin) => Some(pin.newest()).filter(|newest| *newest != pin.root),
            ServerVerification::Host { .. } => None,
        }
    }
}

pub(super) fn peers(urls: &str, options: Options) -> Result<(Vec<CoordinatorPeer>, ServerVerification), Error> {
    let Options { insecure, token, roots } = options;
    let addresses = CoordinatorAddress::parse_all(urls, insecure, &Path::exists)?;
    let proven = token.as_ref().filter(|token| token.is_shared() && roots.is_none()).map(AccessToken::transport);
    let (way, known) = match token.as_ref().and_then(|token| token.root) {
        _ if let Some(way) = proven.transpose()?.flatten() => (way, ServerVerification::Host { token: true }),
        Some(root) if roots.is_none() => {
            let PinnedTransport { way, pin } = PinnedTransport::new(root)?;
            (way, ServerVerification::Root(pin))
        }
        _ if addresses.iter().any(CoordinatorAddress::is_encrypted) => {
            (ClientTransport::by_host(roots.as_deref())?, ServerVerification::Host { token: token.is_some() })
        }
        _ => (ClientTransport::Plain, ServerVerification::Host { token: false }),
    };

    // Any local account can listen on a loopback port, and must not learn the token of a cluster elsewhere.
    let is_local_token =
        token.as_ref().is_some_and(|token| token.root.is_none() && !token.is_shared() && roots.is_none());
    let bearer = match token {
        Some(token) => {
            let text = format!("Bearer {}", token.reveal());
            let mut value =
                MetadataValue::try_from(text).map_err(|_| Error::invalid("the login token's id is not plain text"))?;
            value.set_sensitive(true);
            Some(value)
        }
        None => None,
    };

    let peer = |address: CoordinatorAddress| -> Result<CoordinatorPeer, Error> {
        let url = address.to_string();
        // The URL given to the gRPC channel always has the scheme `http`, because our own connection code adds TLS. For
        // a Unix socket the URL is ignored.
        let (way, dialled) = match &address {
            CoordinatorAddress::Network { tls: true, .. } => (way.clone(), address.with_tls(false)),
            CoordinatorAddress::Network { tls: false, .. } => (ClientTransport::Plain, address.with_tls(false)),
            CoordinatorAddress::Path(path) => (ClientTransport::Socket(socket(path).into()), "http://localhost".into()),
        };
        let endpoint = ef_tls::create_endpoint(&dialled, CONNECT_TIMEOUT)
            .map_err(|e| Error::invalid(format!("`{url}` is not a coordinator URL: {e}")))?
            .tcp_keepalive(Some(KEEP_ALIVE))
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);

        let token = bearer.clone().filter(|_| address.is_encrypted() || (is_local_token && address.is_loopback()));
        Ok(CoordinatorPeer { url, channel: way.connect_lazy(&endpoint), token, address, known: known.clone() })
    };
    Ok((addresses.into_iter().map(peer).collect::<Result<_, _>>()?, known))
}

fn socket(path: &Path) -> std::path::PathBuf {
    if path.is_dir() { path.join(SOCKET) } else { path.into() }
}

impl CoordinatorPeer {
    pub(super) fn connection(&self, idempotency_key: Option<&str>) -> Connection {
        let idempotency_key = idempotency_key.and_then(|key| key.parse().ok());
        InterceptedService::new(self.channel.clone(), Login { token: self.token.clone(), idempotency_key })
    }

    /// Classifies a failed call and adds advice to its message.
    pub(super) async fn fault(&self, status: &Status) -> CallFailure {
        let stranger = self.address.is_encrypted() && matches!(self.known, ServerVerification::Host { token: false });
        match fault(status) {
            CallFailure::Answer(Error { code: ErrorCode::Denied, message, .. }) => {
                let command = format!("efctl login {}", self.url);
                let message = match message.contains(LOGIN) {
                    true => message.replace(LOGIN, &command),
                    false if stranger || status.code() == tonic::Code::Unauthenticated => {
                        format!("{message}; log in with {command}")
                    }
                    false => message,
                };
                CallFailure::Answer(Error::new(ErrorCode::Denied, message))
            }
            // `UnknownIssuer` is rustls's name for a certificate that does not chain to a trusted root.
            CallFailure::Unreached(reason) if reason.contains("UnknownIssuer") || reason.contains(OTHER_ROOT) => {
                CallFailure::Misdirected(match self.known {
                    ServerVerification::Root(_) => {
                        let either = "the coordinator does not belong to the cluster that issued the token, or the \
                         cluster's root certificate has been replaced since";
                        format!("{either}; log in with efctl login {} and a new token", self.url)
                    }
                    ServerVerification::Host { token: true } => {
                        "the coordinator's certificate is not signed by a trusted root; pass the root \
                         certificate with --ca FILE"
                            .into()
                    }
                    ServerVerification::Host { token: false } => {
                        format!(
                            "the coordinator's certificate is not signed by a trusted root; log in with efctl \
                         login {}",
                            self.url
                        )
                    }
                })
            }
            CallFailure::Unreached(reason) => {
                self.misdirected().await.map_or(CallFailure::Unreached(reason), CallFailure::Misdirected)
            }
            CallFailure::Lost(reason) => {
                self.misdirected().await.map_or(CallFailure::Lost(reason), CallFailure::Misdirected)
            }
            fault => fault,
        }
    }

    /// Returns advice if the port uses TLS although the URL has http, or the reverse.
    async fn misdirected(&self) -> Option<String> {
        let CoordinatorAddress::Network { tls, host, port } = &self.address else { return None };
        let spoken = speaks_tls(host, *port).await?;
        let other = self.address.with_tls(spoken);
        match spoken {
            _ if spoken == *tls => None,
            true => Some(format!("connections to this port are encrypted; log in with efctl login {other}")),
            false => Some(format!("connections to this port are not encrypted; the coordinator's URL is {other}")),
        }
    }
}
