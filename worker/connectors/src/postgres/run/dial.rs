//! Opens connections to one server, and runs the calls on them. Everything runs on the caller's thread.

use super::refusal::PostgresServerError;
use super::session::{CallResult, PostgresCallError, PostgresSession, within};
use super::tls::{PostgresTlsConnector, certificate_refusal, client_config};
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::net::guard::AddressGuard;
use crate::net::mask::SecretMasks;
use crate::net::retry::AttemptError;
use crate::postgres::options::PostgresServerOptions;
use crate::postgres::url::PostgresSslMode;
use crate::secrets::SecretResolver;
use ef_proto::secret::{SecretString, SecretTemplate};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_postgres::config::{ChannelBinding, SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// The protocol's SSLRequest message: its length, and the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Opens connections to a PostgreSQL server. Secrets are resolved for each connection, so that it uses rotated ones.
pub struct PostgresDialler {
    server: PostgresServerOptions,
    /// The `application_name` that the server's administrators see.
    application: String,
    secrets: SecretResolver,
    guard: AddressGuard,
    /// Masks the secrets of the current connection.
    masks: SecretMasks,
    /// A connection has succeeded, so the TLS options are right, and a refused certificate may be in the middle of a rotation.
    has_connected: bool,
    runtime: Runtime,
}

impl PostgresDialler {
    /// Creates the dialler without connecting. Fails if a secret is missing.
    pub fn new(server: &PostgresServerOptions, application: String, place: &SubtaskContext) -> Result<PostgresDialler> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let dialler = PostgresDialler {
            server: server.clone(),
            application,
            secrets: place.secrets.clone(),
            guard: AddressGuard::of_process(),
            masks: SecretMasks::default(),
            has_connected: false,
            runtime: runtime.unavailable(|| "cannot prepare connections to PostgreSQL".into())?,
        };

        dialler.reveal(&server.username)?;
        dialler.reveal(&server.password)?;
        dialler.tls()?;
        Ok(dialler)
    }

    fn reveal(&self, template: &Option<SecretTemplate>) -> Result<Option<SecretString>> {
        template.as_ref().map(|template| self.secrets.reveal(template)).transpose()
    }

    fn tls(&self) -> Result<Option<Arc<ClientConfig>>> {
        let ca = self.reveal(&self.server.ca)?;
        client_config(self.server.ssl_mode, ca.as_ref().map(SecretString::expose))
    }

    /// Prefixes a message with the server, and masks its secrets.
    pub fn with_server(&self, what: impl std::fmt::Display) -> String {
        format!("{}: {}", self.server.describe(), self.masks.hide(&what.to_string()))
    }

    fn later(&self, what: impl std::fmt::Display) -> AttemptError {
        AttemptError::Later(self.with_server(what))
    }

    fn never(&self, code: ErrorCode, what: impl std::fmt::Display) -> AttemptError {
        AttemptError::Never(Error::new(code, self.with_server(what)))
    }

    /// Runs calls to completion. After an error their connection must not be reused.
    pub fn run<T>(&self, calls: impl Future<Output = CallResult<T>>) -> std::result::Result<T, AttemptError> {
        self.runtime.block_on(calls).map_err(|failure| self.sort(failure))
    }

    fn sort(&self, failure: PostgresCallError) -> AttemptError {
        match failure {
            PostgresCallError::Silent(limit) => self.later(format!("no answer in {} ms", limit.as_millis())),
            PostgresCallError::Io(what) => self.later(what),
            PostgresCallError::Tls(why) if self.has_connected => self.later(why),
            PostgresCallError::Tls(why) | PostgresCallError::Guarded(why) => self.never(ErrorCode::Invalid, why),
            PostgresCallError::Invalid(error) => self.never(error.code, error.message),
            PostgresCallError::Postgres(error) => match error.as_db_error().map(PostgresServerError::of) {
                Some(refusal) if refusal.passes => self.later(refusal.text),
                Some(refusal) => self.never(ErrorCode::Invalid, refusal.text),
                None => {
                    let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
                    let what = format!("{error}{}", cause.unwrap_or_default());
                    // These errors are permanent, for example a password that is required but not given.
                    let lasts = what.starts_with("invalid configuration") || what.starts_with("authentication error");
                    if lasts { self.never(ErrorCode::Invalid, what) } else { self.later(what) }
                }
            },
        }
    }

    pub fn connect(&mut self) -> std::result::Result<PostgresSession, AttemptError> {
        // A secret that is being rotated may be missing for a moment.
        let revealed = (self.reveal(&self.server.username), self.reveal(&self.server.password), self.tls());
        let (username, password, tls) = match revealed {
            (Ok(username), Ok(password), Ok(tls)) => (username, password, tls),
            (Err(error), ..) | (_, Err(error), _) | (.., Err(error)) => return Err(self.later(error)),
        };
        self.masks = SecretMasks::new(password.iter().map(|password| password.expose().to_owned()));

        let mut config = Config::new();
        config.dbname(&self.server.database).application_name(&self.application).ssl_mode(SslMode::Disable);
        // A proxy that terminates TLS breaks channel binding, so it is used only on request.
        let binds = self.server.requires_channel_binding;
        config.channel_binding(if binds { ChannelBinding::Require } else { ChannelBinding::Disable });
        if let Some(username) = &username {
            config.user(username.expose());
        }
        if let Some(password) = &password {
            config.password(password.expose());
        }

        let limit = Duration::from_millis(self.server.connect_timeout_ms);
        let client = self.run(within(limit, self.dial(&config, tls)))?;
        self.has_connected = true;
        Ok(PostgresSession::new(client, &self.server))
    }

    async fn dial(&self, config: &Config, tls: Option<Arc<ClientConfig>>) -> CallResult<Client> {
        let mut socket = self.socket().await?;
        let Some(tls) = tls else { return plain(config, socket).await };
        let is_optional = self.server.ssl_mode == PostgresSslMode::Prefer;
        socket.write_all(&SSL_REQUEST).await?;

        match socket.read_u8().await? {
            b'S' => {}
            b'N' if is_optional => return plain(config, socket).await,
            b'N' => {
                let what = "the server does not support TLS; enable it there, or add `?sslmode=disable` to the 'url' to send \
                            the password and the rows unprotected";
                return Err(PostgresCallError::Tls(what.into()));
            }
            _ => return Err(PostgresCallError::Io("the server has refused the connection".into())),
        }

        let failure = match self.encrypted(config, socket, tls).await {
            Err(failure) if is_optional && failure.server_error().is_none_or(|error| is_unlisted(error.code())) => {
                failure
            }
            done => return done,
        };

        // As libpq does, try again without TLS: the handshake has failed, or pg_hba.conf has `hostnossl`.
        match plain(config, self.socket().await?).await {
            Err(second) if second.server_error().is_some_and(|error| is_unlisted(error.code())) => Err(failure),
            done => done,
        }
    }

    async fn socket(&self) -> CallResult<TcpStream> {
        let PostgresServerOptions { host, port, .. } = &self.server;
        let found: Vec<_> = tokio::net::lookup_host((host.as_str(), *port)).await?.collect();
        for address in &found {
            self.guard.admit(host, address.ip()).map_err(PostgresCallError::Guarded)?;
        }
        let socket = TcpStream::connect(&found[..]).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    /// Logs in over TLS, on a socket whose server has agreed to it.
    async fn encrypted(&self, config: &Config, socket: TcpStream, tls: Arc<ClientConfig>) -> CallResult<Client> {
        let host = &self.server.host;
        let name = ServerName::try_from(host.clone());
        let name = name.map_err(|_| {
            Error::invalid(format!("`{host}` is not a valid host name for TLS certificate verification"))
        })?;
        let mut config = config.clone();
        config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
        let connected = config.connect_raw(socket, PostgresTlsConnector { config: tls, name }).await;
        let (client, connection) = connected
            .map_err(|error| certificate_refusal(&error).map_or_else(|| error.into(), PostgresCallError::Tls))?;
        tokio::spawn(connection);
        Ok(client)
    }
}

async fn plain(config: &Config, socket: TcpStream) -> CallResult<Client> {
    let (client, connection) = config.connect_raw(socket, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Whether this is the error of a server whose pg_hba.conf has no entry for the connection.
fn is_unlisted(code: &SqlState) -> bool {
    *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION
}
