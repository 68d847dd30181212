//! TLS, logins, file modes, slow clients and untrusted requests.

pub mod file_modes;
pub mod fuzz_api;
pub mod local_accounts;
pub mod revocations;
pub mod marked_values;
mod secured_fleet;
pub mod security;
mod server;
pub mod shared_secrets;
pub mod slow_clients;
pub mod site_identity;
