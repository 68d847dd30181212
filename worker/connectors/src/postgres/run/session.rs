//! Transactions on a connection to PostgreSQL. No call waits longer than `'command.timeout'`.
//!
//! A pooler such as PgBouncer may give each transaction another server connection, which it shares with other clients.
//! So every statement runs in a transaction that sets its own settings, and no prepared statement outlives one.

use crate::error::Error;
use crate::postgres::name::literal;
use crate::postgres::options::PostgresServerOptions;
use bytes::Bytes;
use futures::SinkExt;
use futures::future::join3;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio_postgres::error::DbError;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

/// Gives values the same text form on every server.
const NOTATION: &str = "SET LOCAL datestyle = 'ISO'; SET LOCAL timezone = 'UTC'; SET LOCAL extra_float_digits = 1; \
                        SET LOCAL intervalstyle = 'postgres'; SET LOCAL bytea_output = 'hex'";

/// Lets the server end a transaction whose client has vanished.
const KEEPALIVE: &str = "SET LOCAL tcp_keepalives_idle = 10; SET LOCAL tcp_keepalives_interval = 5; \
                         SET LOCAL tcp_keepalives_count = 3";

/// Makes a commit wait for the server's disk.
const DURABLE: &str =
    "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

/// Bytes that COPY sends at a time.
const PIECE_BYTES: usize = 256 << 10;

/// A connection to PostgreSQL, with a timeout for each call.
pub struct PostgresSession {
    client: Client,
    silence: Duration,
    /// The statements that begin a transaction of each kind.
    begin_read: String,
    begin_write: String,
}

/// Why a call to PostgreSQL has failed.
pub enum PostgresCallError {
    Postgres(tokio_postgres::Error),
    Silent(Duration),
    Io(String),
    /// The server does not satisfy the TLS options.
    Tls(String),
    Guarded(String),
    Invalid(Error),
}

impl PostgresCallError {
    /// The error that the server has returned, if it has.
    pub fn server_error(&self) -> Option<&DbError> {
        match self {
            PostgresCallError::Postgres(error) => error.as_db_error(),
            _ => None,
        }
    }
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
pub type CallResult<T> = Result<T, PostgresCallError>;

/// A parameter of a PostgreSQL statement, with its type.
pub type SqlParameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// Awaits a call for at most `limit`.
pub async fn within<T, E: Into<PostgresCallError>>(
    limit: Duration,
    call: impl Future<Output = Result<T, E>>,
) -> CallResult<T> {
    tokio::time::timeout(limit, call).await.map_err(|_| PostgresCallError::Silent(limit))?.map_err(Into::into)
}

impl PostgresSession {
    pub fn new(client: Client, server: &PostgresServerOptions) -> PostgresSession {
        let mut begin = format!("BEGIN; {NOTATION}; SET LOCAL idle_in_transaction_session_timeout = '60s'");
        if let Some(path) = &server.search_path {
            begin += &format!("; SELECT set_config('search_path', {}, true)", literal(path));
        }

        // The server does not notice that a client has stopped waiting, so it must end the statement by itself. A COPY
        // over a slow link may take longer than the timeout, so only a writer's wait for a lock is limited.
        let timeout_ms = server.command_timeout_ms.min(i32::MAX as u64);
        PostgresSession {
            client,
            silence: Duration::from_millis(server.command_timeout_ms),
            begin_read: format!("{begin}; SET LOCAL statement_timeout = {timeout_ms}"),
            begin_write: format!("{begin}; SET LOCAL lock_timeout = {timeout_ms}; {KEEPALIVE}; {DURABLE}"),
        }
    }

    /// Runs a query with string parameters in a transaction of its own.
    pub async fn read(&self, sql: &str, values: &[impl AsRef<str>]) -> CallResult<Vec<Row>> {
        let values: Vec<&str> = values.iter().map(AsRef::as_ref).collect();
        let typed: Vec<SqlParameter<'_>> = values.iter().map(|value| (value as _, Type::TEXT)).collect();
        self.read_typed(sql, &typed).await
    }

    /// Runs a query in a transaction of its own, in one round trip. The connection stays usable if the server refuses it.
    pub async fn read_typed(&self, sql: &str, values: &[SqlParameter<'_>]) -> CallResult<Vec<Row>> {
        let (begun, rows, ended) =
            join3(self.execute(&self.begin_read), self.query(sql, values), self.execute("COMMIT")).await;
        begun?;
        let rows = rows?;
        ended.map(|()| rows)
    }

    /// Begins a transaction that writes.
    pub async fn begin_write(&self) -> CallResult<()> {
        self.execute(&self.begin_write).await
    }

    /// Begins a transaction that holds a cursor. It may stay idle for as long as the job is backpressured.
    pub async fn begin_cursor(&self) -> CallResult<()> {
        self.execute(&format!("{}; SET LOCAL idle_in_transaction_session_timeout = 0; {KEEPALIVE}", self.begin_read))
            .await
    }

    /// Executes statements without parameters in the open transaction.
    pub async fn execute(&self, sql: &str) -> CallResult<()> {
        within(self.silence, self.client.batch_execute(sql)).await
    }

    /// Runs a query in the open transaction.
    pub async fn query(&self, sql: &str, values: &[SqlParameter<'_>]) -> CallResult<Vec<Row>> {
        within(self.silence, self.client.query_typed(sql, values)).await
    }

    /// Runs `COPY … FROM STDIN` with this data in the open transaction.
    pub async fn copy(&self, sql: &str, mut text: Bytes) -> CallResult<()> {
        let mut sink = pin!(within(self.silence, self.client.copy_in::<_, Bytes>(sql)).await?);
        while !text.is_empty() {
            let piece = text.split_to(text.len().min(PIECE_BYTES));
            within(self.silence, sink.send(piece)).await?;
        }
        within(self.silence, sink.finish()).await.map(drop)
    }
}
