//! The worker's error: a code that indicates who has to act, and a human-readable message. Context is added once, where
//! the affected object's name is known. Tasks do not log errors, but propagate them.

pub use ef_proto::error::{Code, Error, causes};

pub type Result<T> = std::result::Result<T, Error>;

/// Prefixes an error's message with the operation that failed, and sets its code.
pub trait Context<T> {
    /// The input is invalid (a file, a row, an option): [`Code::Invalid`].
    fn invalid(self, what: impl FnOnce() -> String) -> Result<T>;
    /// Stored data cannot be read back: [`Code::Corrupt`].
    fn corrupt(self, what: impl FnOnce() -> String) -> Result<T>;
    /// A dependency failed and may work again later: [`Code::Unavailable`].
    fn unavailable(self, what: impl FnOnce() -> String) -> Result<T>;
    /// A bug in EdgeFlow: [`Code::Internal`].
    fn internal(self, what: impl FnOnce() -> String) -> Result<T>;
}

impl<T, E: std::fmt::Display> Context<T> for std::result::Result<T, E> {
    fn invalid(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| Error::new(Code::Invalid, format!("{}: {e}", what())))
    }

    fn corrupt(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| Error::new(Code::Corrupt, format!("{}: {e}", what())))
    }

    fn unavailable(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| Error::new(Code::Unavailable, format!("{}: {e}", what())))
    }

    fn internal(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| Error::new(Code::Internal, format!("{}: {e}", what())))
    }
}
