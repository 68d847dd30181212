//! Connects to one Redis server, with the address guard, authentication and timeouts, and classifies its errors as
//! temporary or permanent.

mod connection;

pub use connection::RedisConnection;

use super::guard::AddressGuard;
use super::mask::SecretMasks;
use super::retry::AttemptError;
use super::trust::{self, ServerCheck};
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, Result};
use crate::secrets::SecretResolver;
use ef_proto::connector::RedisServerOptions;
use ef_proto::secret::{SecretString, SecretTemplate};
use redis::{ErrorKind, RedisError, ServerError};
use rustls::ClientConfig;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

/// Opens connections to a Redis server. Secrets are resolved for each connection, so that it uses rotated ones.
pub struct RedisDialler {
    server: RedisServerOptions,
    secrets: SecretResolver,
    guard: AddressGuard,
    /// Masks the secrets of the current connection.
    masks: SecretMasks,
}

impl RedisDialler {
    /// Creates the dialler without connecting. Fails if a secret is missing, or `'tls.ca.pem'` has no certificate.
    pub fn new(server: &RedisServerOptions, place: &SubtaskContext) -> Result<RedisDialler> {
        let dialler = RedisDialler {
            server: server.clone(),
            secrets: place.secrets.clone(),
            guard: AddressGuard::of_process(),
            masks: SecretMasks::default(),
        };
        dialler.identity()?;
        dialler.configure_tls()?;
        Ok(dialler)
    }

    fn identity(&self) -> Result<(Option<SecretString>, Option<SecretString>)> {
        let reveal = |template: &Option<SecretTemplate>| template.as_ref().map(|t| self.secrets.reveal(t)).transpose();
        Ok((reveal(&self.server.username)?, reveal(&self.server.password)?))
    }

    /// None: the server has no TLS.
    fn configure_tls(&self) -> Result<Option<Arc<ClientConfig>>> {
        if !self.server.tls {
            return Ok(None);
        }

        let ca = self.server.ca.as_ref().map(|ca| self.secrets.reveal(ca)).transpose()?;
        let config = trust::build_client_config(ca.as_ref().map(SecretString::expose), ServerCheck::ListedNames)?;
        Ok(Some(Arc::new(config)))
    }

    /// Prefixes a message with the server, and masks its secrets.
    pub fn with_server(&self, what: impl std::fmt::Display) -> String {
        format!("redis '{}': {}", self.server.describe(), self.masks.hide(&what.to_string()))
    }

    pub fn later(&self, what: impl std::fmt::Display) -> AttemptError {
        AttemptError::Later(self.with_server(what))
    }

    pub fn never(&self, code: ErrorCode, what: impl std::fmt::Display) -> AttemptError {
        AttemptError::Never(Error::new(code, self.with_server(what)))
    }

    pub fn connect(&mut self) -> std::result::Result<RedisConnection, AttemptError> {
        // A secret that is being rotated may be missing for a moment.
        let (username, password) = self.identity().map_err(|error| self.later(error))?;
        self.masks = SecretMasks::new(password.iter().map(|password| password.expose().to_owned()));
        let tls = self.configure_tls().map_err(|error| self.later(error))?;

        let RedisServerOptions { host, port, database, .. } = &self.server;
        let found = (host.as_str(), *port).to_socket_addrs().map_err(|error| self.later(error))?;
        let found: Vec<SocketAddr> = found.collect();
        for address in &found {
            self.guard.admit(host, address.ip()).map_err(|why| self.never(ErrorCode::Invalid, why))?;
        }

        let mut last = self.later("the host name has no address");
        for address in found {
            let mut connection = match RedisConnection::open(&self.server, address, tls.clone()) {
                Ok(connection) => connection,
                Err(error) => {
                    last = self.later(trust::describe_refusal(&error).unwrap_or_else(|| error.to_string()));
                    continue;
                }
            };

            match connection.log_in(username.as_ref(), password.as_ref(), *database) {
                Ok(()) => return Ok(connection),
                Err(error) => last = self.sort(&error),
            }
            if matches!(last, AttemptError::Never(_)) {
                break;
            }
        }
        Err(last)
    }

    /// Classifies the error of a connection or a command. The connection must not be reused: it may hold half a
    /// response, and a new one may reach a server that is not busy.
    pub fn sort(&self, error: &RedisError) -> AttemptError {
        match error.kind() {
            ErrorKind::AuthenticationFailed => {
                let reason =
                    format!("authentication failed ({error}); expected the server's 'username' and 'password'");
                self.never(ErrorCode::Invalid, reason)
            }
            ErrorKind::Server(_) | ErrorKind::Extension => {
                let refusal = RedisServerError::from(error);
                if refusal.passes() { self.later(refusal) } else { self.never(refusal.code(), refusal) }
            }
            _ => self.later(error),
        }
    }
}

/// An error reply of a Redis server, like `WRONGTYPE Operation against …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisServerError {
    code: String,
    text: String,
}

impl From<&ServerError> for RedisServerError {
    fn from(error: &ServerError) -> RedisServerError {
        RedisServerError { code: error.code().to_owned(), text: error.details().unwrap_or_default().to_owned() }
    }
}

impl From<&RedisError> for RedisServerError {
    /// Extracts the server's error reply. For a pipeline, that of the first command that was refused.
    fn from(error: &RedisError) -> RedisServerError {
        match error.clone().into_server_errors().as_deref() {
            Some([(_, first), ..]) => RedisServerError::from(first),
            _ => RedisServerError {
                code: error.code().unwrap_or("ERR").to_owned(),
                text: error.detail().unwrap_or_default().to_owned(),
            },
        }
    }
}

impl RedisServerError {
    /// Whether the error is temporary: it ends when the server has loaded its data, found its primary or saved its snapshot.
    pub fn passes(&self) -> bool {
        matches!(
            self.code.as_str(),
            "LOADING" | "BUSY" | "MASTERDOWN" | "TRYAGAIN" | "CLUSTERDOWN" | "READONLY" | "MISCONF" | "NOREPLICAS"
        )
    }

    /// Whether the error concerns only the command's key, which holds a value of another type.
    pub fn is_wrong_type(&self) -> bool {
        self.code == "WRONGTYPE"
    }

    /// The error code. Out of memory is the server's problem, possibly caused by another client; all other errors are
    /// the statement's fault.
    pub fn code(&self) -> ErrorCode {
        if self.code == "OOM" { ErrorCode::Unavailable } else { ErrorCode::Invalid }
    }
}

impl std::fmt::Display for RedisServerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.code, self.text)?;
        match self.code.as_str() {
            "MOVED" | "ASK" | "CROSSSLOT" => {
                f.write_str("; a Redis Cluster is not supported, expected a single server")
            }
            "NOAUTH" | "NOPERM" | "WRONGPASS" => {
                f.write_str("; expected a 'username' and 'password' with permission for this command")
            }
            "WRONGTYPE" => f.write_str("; expected a 'key.prefix' under which no other client writes"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redis::make_extension_error;

    #[test]
    fn server_errors_are_reported_verbatim() {
        let of = |code: &str, text: &str| RedisServerError::from(&make_extension_error(code.into(), Some(text.into())));
        let busy = of("BUSY", "Redis is busy running a script");
        assert!(busy.passes());
        assert_eq!(busy.to_string(), "BUSY Redis is busy running a script");
        let wrong = of("WRONGTYPE", "Operation against a key");
        assert!(!wrong.passes() && wrong.code() == ErrorCode::Invalid);
        assert!(wrong.to_string().starts_with("WRONGTYPE Operation against a key; expected a 'key.prefix'"), "{wrong}");
        assert_eq!(of("OOM", "").code(), ErrorCode::Unavailable);
    }
}
