//! Connections to one server, and calls on them. Everything runs on the caller's thread, and no call waits longer than
//! the table's timeouts.

use super::refusal::PostgresServerError;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::net::guard::AddressGuard;
use crate::net::mask::SecretMasks;
use crate::net::retry::AttemptError;
use crate::postgres::options::PostgresServerOptions;
use crate::secrets::SecretResolver;
use bytes::Bytes;
use ef_proto::secret::{SecretString, SecretTemplate};
use futures::SinkExt;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Config, NoTls, Row, Statement};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};

/// Session settings: values have the same text form on every server, and a transaction whose client has vanished ends soon.
const BEGIN: &str = "SET datestyle = 'ISO'; SET timezone = 'UTC'; SET extra_float_digits = 1; SET intervalstyle = 'postgres'; \
                     SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3; \
                     SET idle_in_transaction_session_timeout = '60s'";

/// Bytes that COPY sends at a time.
const PIECE_BYTES: usize = 256 << 10;

/// Opens connections to a PostgreSQL server. Secrets are resolved for each connection, so that it uses rotated ones.
pub struct PostgresDialler {
    server: PostgresServerOptions,
    /// The `application_name` that the server's administrators see.
    application: String,
    secrets: SecretResolver,
    guard: AddressGuard,
    /// Masks the secrets of the current connection.
    masks: SecretMasks,
    runtime: Runtime,
}

/// A connection to PostgreSQL, with a timeout for each call.
pub struct PostgresSession {
    client: Client,
    silence: Duration,
}

/// Why a call to PostgreSQL has failed.
pub enum PostgresCallError {
    Postgres(tokio_postgres::Error),
    Silent(Duration),
    Io(String),
    Guarded(String),
    Invalid(Error),
}

impl From<tokio_postgres::Error> for PostgresCallError {
    fn from(error: tokio_postgres::Error) -> PostgresCallError {
        PostgresCallError::Postgres(error)
    }
}

impl From<io::Error> for PostgresCallError {
    fn from(error: io::Error) -> PostgresCallError {
        PostgresCallError::Io(error.to_string())
    }
}

impl From<Error> for PostgresCallError {
    fn from(error: Error) -> PostgresCallError {
        PostgresCallError::Invalid(error)
    }
}

/// The result of a call to a PostgreSQL server.
type CallResult<T> = std::result::Result<T, PostgresCallError>;

async fn within<T, E: Into<PostgresCallError>>(
    limit: Duration,
    call: impl Future<Output = std::result::Result<T, E>>,
) -> CallResult<T> {
    tokio::time::timeout(limit, call).await.map_err(|_| PostgresCallError::Silent(limit))?.map_err(Into::into)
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
            runtime: runtime.unavailable(|| "cannot prepare connections to PostgreSQL".into())?,
        };
        dialler.reveal(&server.username)?;
        dialler.reveal(&server.password)?;
        dialler.roots()?;
        Ok(dialler)
    }

    fn reveal(&self, template: &Option<SecretTemplate>) -> Result<Option<SecretString>> {
        template.as_ref().map(|template| self.secrets.reveal(template)).transpose()
    }

    /// Prefixes a message with the server, and masks its secrets.
    pub fn with_server(&self, what: impl std::fmt::Display) -> String {
        format!("{}: {}", self.server.describe(), self.masks.hide(&what.to_string()))
    }

    pub fn later(&self, what: impl std::fmt::Display) -> AttemptError {
        AttemptError::Later(self.with_server(what))
    }

    pub fn never(&self, code: ErrorCode, what: impl std::fmt::Display) -> AttemptError {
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
            PostgresCallError::Guarded(why) => self.never(ErrorCode::Invalid, why),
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
        let revealed = (self.reveal(&self.server.username), self.reveal(&self.server.password), self.roots());
        let (username, password, roots) = match revealed {
            (Ok(username), Ok(password), Ok(roots)) => (username, password, roots),
            (Err(error), ..) | (_, Err(error), _) | (.., Err(error)) => return Err(self.later(error)),
        };
        self.masks = SecretMasks::new(password.iter().map(|password| password.expose().to_owned()));
        let mut config = Config::new();
        config.dbname(&self.server.database).application_name(&self.application);
        config.ssl_mode(if roots.is_some() { SslMode::Require } else { SslMode::Disable });
        if let Some(username) = &username {
            config.user(username.expose());
        }
        if let Some(password) = &password {
            config.password(password.expose());
        }
        let limit = Duration::from_millis(self.server.connect_timeout_ms);
        self.run(within(limit, self.dial(&config, roots)))
    }

    async fn dial(&self, config: &Config, tls: Option<Arc<ClientConfig>>) -> CallResult<PostgresSession> {
        let PostgresServerOptions { host, port, .. } = &self.server;
        let found: Vec<_> = tokio::net::lookup_host((host.as_str(), *port)).await?.collect();
        for address in &found {
            self.guard.admit(host, address.ip()).map_err(PostgresCallError::Guarded)?;
        }
        let socket = TcpStream::connect(&found[..]).await?;
        socket.set_nodelay(true)?;
        let client = match tls {
            None => {
                let (client, connection) = config.connect_raw(socket, NoTls).await?;
                tokio::spawn(connection);
                client
            }
            Some(tls) => {
                let name = ServerName::try_from(host.clone());
                let name = name.map_err(|_| Error::invalid(format!("`{host}` is not a name that TLS can check")))?;
                let (client, connection) = config.connect_raw(socket, Tls { config: tls, name }).await?;
                tokio::spawn(connection);
                client
            }
        };
        client.batch_execute(BEGIN).await?;
        Ok(PostgresSession { client, silence: Duration::from_millis(self.server.command_timeout_ms) })
    }

    /// The TLS configuration. None: the connection is not encrypted.
    fn roots(&self) -> Result<Option<Arc<ClientConfig>>> {
        if !self.server.tls {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        match &self.server.ca {
            Some(template) => {
                let pem = |what: String| Error::invalid(format!("option 'tls.ca.pem': {what}, expected PEM text"));
                let text = self.secrets.reveal(template)?;
                for certificate in CertificateDer::pem_slice_iter(text.expose().as_bytes()) {
                    let certificate = certificate.map_err(|error| pem(error.to_string()))?;
                    roots.add(certificate).map_err(|error| pem(error.to_string()))?;
                }
            }
            None => {
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            }
        }
        if roots.is_empty() {
            let what = "there are no root certificates; name the server's in 'tls.ca.pem'";
            return Err(Error::new(ErrorCode::NotFound, what));
        }
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().internal(|| "TLS".into())?;
        Ok(Some(Arc::new(config.with_root_certificates(roots).with_no_client_auth())))
    }
}

impl PostgresSession {
    /// Executes statements without parameters.
    pub async fn execute(&self, sql: &str) -> CallResult<()> {
        within(self.silence, self.client.batch_execute(sql)).await
    }

    pub async fn query(&self, sql: &str, values: &[&(dyn ToSql + Sync)]) -> CallResult<Vec<Row>> {
        within(self.silence, self.client.query(sql, values)).await
    }

    pub async fn prepare(&self, sql: &str) -> CallResult<Statement> {
        within(self.silence, self.client.prepare(sql)).await
    }

    pub async fn ask(&self, statement: &Statement, values: &[&(dyn ToSql + Sync)]) -> CallResult<Vec<Row>> {
        within(self.silence, self.client.query(statement, values)).await
    }

    /// Runs `COPY … FROM STDIN` with this data.
    pub async fn copy(&self, statement: &Statement, mut text: Bytes) -> CallResult<()> {
        let mut sink = pin!(within(self.silence, self.client.copy_in::<_, Bytes>(statement)).await?);
        while !text.is_empty() {
            let piece = text.split_to(text.len().min(PIECE_BYTES));
            within(self.silence, sink.send(piece)).await?;
        }
        within(self.silence, sink.finish()).await.map(drop)
    }
}

/// Adapts rustls to the TLS interface of the client library.
struct Tls {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

/// A TLS connection to a PostgreSQL server.
struct Encrypted(tokio_rustls::client::TlsStream<TcpStream>);

impl TlsConnect<TcpStream> for Tls {
    type Stream = Encrypted;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Encrypted>> + Send>>;

    fn connect(self, socket: TcpStream) -> Self::Future {
        let connector = tokio_rustls::TlsConnector::from(self.config);
        Box::pin(async move { connector.connect(self.name, socket).await.map(Encrypted) })
    }
}

impl TlsStream for Encrypted {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
