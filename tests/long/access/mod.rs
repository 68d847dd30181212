//! TLS, logins and untrusted requests.

mod oversized_sql;
