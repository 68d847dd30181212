//! Handles missing prerequisites of a test. In CI the test fails; on a user's machine it prints what it skipped and how
//! to install the prerequisite, and passes.

use crate::shared::say;

/// Reports that the test `what` could not run because of the missing prerequisite `lack`.
#[track_caller]
pub fn missing(what: &str, lack: &str) {
    assert!(std::env::var_os("CI").is_none(), "{what} did not run: {lack}");
    say(&format!("{what}: did not run: {lack}"));
}

/// Whether the tests run as root, which mounting disks and creating network namespaces require.
pub fn is_root() -> bool {
    // SAFETY: `geteuid` has no arguments and cannot fail.
    unsafe { libc::geteuid() == 0 }
}
