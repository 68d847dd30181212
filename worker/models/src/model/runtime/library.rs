//! Finds the shared library of a runtime. Only the worker's environment names it, never a job.

use std::path::PathBuf;

/// The directory into which `deploy/setup.sh vision` installs the libraries.
const INSTALLED: &str = "/usr/local/lib/edgeflow";

/// The path in the environment variable, else the installed file, else the bare name for the system's loader.
pub fn path(variable: &str, file: &str) -> PathBuf {
    let installed = || Some(PathBuf::from(INSTALLED).join(file)).filter(|path| path.exists());
    let given = std::env::var_os(variable).and_then(|path| std::path::absolute(path).ok());
    given.or_else(installed).unwrap_or_else(|| file.into())
}

/// The error for a library that cannot be loaded.
pub fn missing(name: &str, variable: &str, cause: impl std::fmt::Display) -> String {
    format!(
        "needs {name}, which cannot be loaded ({cause}); install it with `sh deploy/setup.sh vision`, or set {variable}"
    )
}
