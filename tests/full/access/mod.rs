//! TLS, logins, file modes, slow clients and untrusted requests.

pub mod file_modes;
pub mod fuzz_api;
pub mod local_accounts;
pub mod marked_values;
pub mod revocations;
pub mod secured_fleet;
pub mod security;
mod server;
pub mod shared_secrets;
mod site_calls;
pub mod site_identity;
pub mod slow_clients;
