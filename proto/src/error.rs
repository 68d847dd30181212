//! Error codes that cross process boundaries. A code indicates what the caller should do, not where the error occurred.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The category of an error. The names are stable; `efctl` maps them to exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Code {
    /// The request is wrong; sending it again will not help.
    Invalid,
    NotFound,
    /// The resource is in use, or already exists.
    Conflict,
    NotLeader,
    /// The caller is not authenticated, or not authorized.
    Denied,
    /// Try again later.
    Unavailable,
    /// Stored data cannot be read back.
    Corrupt,
    /// A bug in EdgeFlow.
    Internal,
}

/// An error that can cross process boundaries: a code and a human-readable message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    pub message: String,
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Error {
        Error { code, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Error {
        Error::new(Code::Invalid, message)
    }

    /// The error for a feature `what` that this binary was compiled without.
    pub fn not_built(what: &str) -> Error {
        if cfg!(feature = "lean") {
            return Error::invalid(format!(
                "{what} is not in this binary's runtime; `efctl build --runtime full` has it"
            ));
        }
        Error::invalid(format!("{what} is not in this small build of EdgeFlow; `make build` makes the full one"))
    }

    pub fn corrupt(message: impl Into<String>) -> Error {
        Error::new(Code::Corrupt, message)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Code::Invalid => "invalid",
            Code::NotFound => "not found",
            Code::Conflict => "conflict",
            Code::NotLeader => "not leader",
            Code::Denied => "denied",
            Code::Unavailable => "unavailable",
            Code::Corrupt => "corrupt",
            Code::Internal => "internal",
        })
    }
}

/// Formats an error with its chain of causes. The outermost tonic error alone is only "transport error".
pub fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let more = cause.to_string();
        if !text.ends_with(&more) {
            text = format!("{text}: {more}");
        }
        source = cause.source();
    }
    text
}
