//! The worker's error: a code that indicates who has to act, and a human-readable message. Context is added once, where
//! the affected object's name is known. Tasks do not log errors, but propagate them.

pub use ef_proto::error::{Error, ErrorCode, ErrorKind, ErrorSubject, causes};
use std::any::Any;
use std::fmt::Display;

/// A result whose error is EdgeFlow's [`Error`], which has a code and a message for users.
pub type Result<T> = std::result::Result<T, Error>;

/// An extension trait for results, which prefixes an error's message with the operation that failed, and sets its error code.
pub trait ErrorContext<T> {
    /// The input is invalid (a file, a row, an option): [`ErrorCode::Invalid`].
    fn invalid(self, what: impl FnOnce() -> String) -> Result<T>;
    /// Stored data cannot be read back: [`ErrorCode::Corrupt`].
    fn corrupt(self, what: impl FnOnce() -> String) -> Result<T>;
    /// A dependency failed and may work again later: [`ErrorCode::Unavailable`].
    fn unavailable(self, what: impl FnOnce() -> String) -> Result<T>;
    /// A bug in EdgeFlow: [`ErrorCode::Internal`].
    fn internal(self, what: impl FnOnce() -> String) -> Result<T>;
}

/// Wraps `cause` in an error with this code and context, keeping the `ErrorKind` that its type implies, such as a full disk.
fn wrap<E: Display + 'static>(code: ErrorCode, what: String, cause: E) -> Error {
    let any: &dyn Any = &cause;
    let cause = cause.to_string();
    let kind = match (any.downcast_ref::<std::io::Error>(), any.downcast_ref::<Error>()) {
        (Some(error), _) => ErrorKind::of(error),
        (_, Some(error)) => error.kind,
        // Check the message for a full disk, because RocksDB and Arrow pass on the operating system's error only as a string.
        _ => {
            (code == ErrorCode::Unavailable && cause.contains("No space left on device")).then_some(ErrorKind::DiskFull)
        }
    };
    Error { kind, ..Error::new(code, format!("{what}: {cause}")) }
}

impl<T, E: Display + 'static> ErrorContext<T> for std::result::Result<T, E> {
    fn invalid(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| wrap(ErrorCode::Invalid, what(), e))
    }

    fn corrupt(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| wrap(ErrorCode::Corrupt, what(), e))
    }

    fn unavailable(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| wrap(ErrorCode::Unavailable, what(), e))
    }

    fn internal(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| wrap(ErrorCode::Internal, what(), e))
    }
}
