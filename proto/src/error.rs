//! Error codes that cross process boundaries. A code indicates what the caller should do, not where the error occurred.

use serde::{Deserialize, Serialize};
use std::{fmt, io};

/// The category of an error. The names are stable; `efctl` maps them to exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ErrorCode {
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

/// The cause of an error, such as a full disk, for code that must react to specific causes. In contrast, [`ErrorCode`]
/// indicates what the caller should do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    DiskFull,
    /// A source cannot read its input.
    Input,
    /// The state store rejects a request, or lacks a file.
    StateStore,
    StateStoreUnreachable,
    /// Tasks are too busy to complete a checkpoint.
    Backpressure,
    WorkerLost,
    /// A data channel between two workers broke. No operator caused that.
    BrokenChannel,
    /// A request would destroy state or rows, or repeat output, and the user has not consented to that.
    StateLoss,
    CoordinatorUnreachable,
    /// The leader changed during a request, which may or may not have been carried out.
    OutcomeUnknown,
    /// The coordinator's data directory no longer belongs to the cluster.
    Expelled,
    /// Event time waits for a site that is offline, or cannot send its rows.
    SiteOffline,
    /// Event time waits for a site that sends rows with old times.
    SiteBehind,
    /// Any other cause, including kinds of error that a newer release has added.
    #[serde(other)]
    Other,
}

impl ErrorKind {
    /// Derives the error kind from the Rust type of `error` or of one of its sources.
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Option<ErrorKind> {
        std::iter::successors(Some(error), |error| error.source()).find_map(|error| {
            match error.downcast_ref::<io::Error>() {
                Some(error) => matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
                    .then_some(ErrorKind::DiskFull),
                None => error.downcast_ref::<Error>()?.kind,
            }
        })
    }
}

/// The thing that an error is about, such as a model version or a position in SQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorSubject {
    /// A version of a model in the registry.
    Model { name: String, version: u32 },
    /// A position in SQL, counted from 1, and the number of characters to underline.
    Sql { line: u64, column: u64, width: usize },
    /// The URLs at which a client looked for a coordinator.
    Coordinators(Vec<String>),
}

/// An error that can be sent to another process. The message is for users; code branches on the other fields.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Error {
    pub code: ErrorCode,
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<ErrorKind>,
    /// The thing that the error is about, such as a model version. Boxed to keep every `Result` small, since few errors
    /// have a subject.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Box<ErrorSubject>>,
}

impl Error {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Error {
        Error { code, message: message.into(), kind: None, subject: None }
    }

    /// The same error with another message, usually one that adds context.
    pub fn with_message(&self, message: impl Into<String>) -> Error {
        Error { code: self.code, message: message.into(), kind: self.kind, subject: self.subject.clone() }
    }

    /// Sets the error's kind unless it already has one, because a kind set closer to the cause is more accurate.
    pub fn or_kind(self, kind: ErrorKind) -> Error {
        Error { kind: self.kind.or(Some(kind)), ..self }
    }

    pub fn about(self, subject: ErrorSubject) -> Error {
        Error { subject: Some(Box::new(subject)), ..self }
    }

    pub fn invalid(message: impl Into<String>) -> Error {
        Error::new(ErrorCode::Invalid, message)
    }

    /// The error for a feature `what` that this binary was compiled without.
    pub fn not_built(what: &str) -> Error {
        if cfg!(feature = "lean") {
            return Error::invalid(format!(
                "{what} is not in this binary's runtime; `efctl build --runtime full` includes it"
            ));
        }
        Error::invalid(format!("{what} is not in this small build of EdgeFlow; `make build` creates the full build"))
    }

    /// The error for a request that a change of leader has interrupted.
    pub fn outcome_unknown() -> Error {
        let message = "the leader has changed; the request may or may not have been carried out";
        Error::new(ErrorCode::Unavailable, message).or_kind(ErrorKind::OutcomeUnknown)
    }

    pub fn corrupt(message: impl Into<String>) -> Error {
        Error::new(ErrorCode::Corrupt, message)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ErrorCode::Invalid => "invalid",
            ErrorCode::NotFound => "not found",
            ErrorCode::Conflict => "conflict",
            ErrorCode::NotLeader => "not leader",
            ErrorCode::Denied => "denied",
            ErrorCode::Unavailable => "unavailable",
            ErrorCode::Corrupt => "corrupt",
            ErrorCode::Internal => "internal",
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
