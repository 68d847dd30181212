//! The address and login of a Redis server, as a plan stores them.

use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

/// Address, credentials and timeouts of a Redis server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisServerOptions {
    pub host: String,
    pub port: u16,
    pub database: u32,
    pub tls: bool,
    /// `'tls.ca.pem'`. `None`: the system's root certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<SecretTemplate>,
    pub username: Option<SecretTemplate>,
    pub password: Option<SecretTemplate>,
    pub connect_timeout_ms: u64,
    /// Maximum time without any data while responses are pending.
    pub command_timeout_ms: u64,
}

impl RedisServerOptions {
    /// The server's URL for display, without the user.
    pub fn describe(&self) -> String {
        let scheme = if self.tls { "rediss" } else { "redis" };
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        format!("{scheme}://{host}:{}/{}", self.port, self.database)
    }
}
