//! The management of sites from their parent: releases, settings and logs.
//!
//! A parent keeps a [`FleetHub`], from which its gRPC services read `directives` and release files (`cache`), and to which
//! they add statuses and log lines (`site_log`). A site runs the `agent`, which follows its parent's directives, sends
//! its log (`spool`), and runs the `installer`. A region does both, and so relays for its descendants.
//! [`crate::launcher_state`] has the files through which the installer hands a release (`package`) to the launcher process.

mod agent;
mod cache;
mod directives;
mod hub;
mod installer;
pub mod package;
mod site_log;
mod spool;

pub use agent::{SiteProcess, run as run_agent};
pub use hub::FleetHub;
pub use installer::LaunchedProcess;

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
