//! TLS, logins and untrusted requests.

mod idle_connections;
mod oversized_sql;
