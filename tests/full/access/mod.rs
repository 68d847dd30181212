//! TLS, logins and untrusted requests.

pub mod fuzz_api;
pub mod security;
pub mod shared_secrets;
