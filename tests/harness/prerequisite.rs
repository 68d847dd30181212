//! Prerequisites of tests. A test that lacks one fails, with the command that provides it: it never passes without running.

/// The result of a search for a prerequisite. The error names what is missing, and how to get it.
pub trait Prerequisite<T> {
    /// Returns the prerequisite, or fails the test.
    fn required(self) -> T;
}

impl<T, E: AsRef<str>> Prerequisite<T> for Result<T, E> {
    #[track_caller]
    fn required(self) -> T {
        match self {
            Ok(found) => found,
            Err(reason) => fail_as_missing(reason.as_ref()),
        }
    }
}

#[track_caller]
pub fn fail_as_missing(reason: &str) -> ! {
    panic!("a prerequisite is missing: {reason}")
}

/// Whether the tests run as root, which mounting disks and creating network namespaces require.
pub fn is_root() -> bool {
    // SAFETY: `geteuid` has no arguments and cannot fail.
    unsafe { libc::geteuid() == 0 }
}

/// Fails the test unless it runs as root.
#[track_caller]
pub fn require_root() {
    if !is_root() {
        fail_as_missing("namespaces need root: run this tier as root, or in a privileged container");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "sh deploy/setup.sh")]
    fn missing_executable_fails_with_the_command_that_installs_it() {
        crate::servers::executables::find("no-such-server", "some-package").required();
    }
}
