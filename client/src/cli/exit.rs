//! Outcomes of a command and their exit codes: 0 done, 1 failed, 2 usage or SQL error, 3 not found, 4 still in progress
//! after the time limit, 130 interrupted by Ctrl-C.

use crate::remote::{SOCKET, URL_DEFAULT};
use crate::{output, remote};
use ef_proto::error::{Error, ErrorCode, ErrorSubject};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The data directories of the packaged services, and of the manual's coordinator.
const DATA_DIRS: [&str; 3] = ["/var/lib/edgeflow/coordinator", "/var/lib/edgeflow-coordinator", "/var/lib/edgeflow"];

/// The outcome of a command, which determines its exit code and error message.
#[derive(Debug, PartialEq, Eq)]
pub enum Exit {
    Done,
    Failed(String),
    /// Invalid arguments or invalid SQL. Holds the complete error message.
    Usage(String),
    NotFound(String),
    /// The time limit of `--wait` was reached, and the operation is still in progress.
    GoesOn(String),
    Interrupted,
}

pub fn print(text: &str) -> Result<(), Exit> {
    output::print(text).map_err(Exit::Failed)
}

impl Exit {
    pub fn code(&self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed(_) => 1,
            Exit::Usage(_) => 2,
            Exit::NotFound(_) => 3,
            Exit::GoesOn(_) => 4,
            Exit::Interrupted => 130,
        }
    }

    pub fn message(&self) -> Option<&str> {
        match self {
            Exit::Failed(message) | Exit::Usage(message) | Exit::NotFound(message) | Exit::GoesOn(message) => {
                Some(message)
            }
            Exit::Done | Exit::Interrupted => None,
        }
    }

    pub fn report(&self) -> ExitCode {
        if let Some(message) = self.message() {
            output::tell(format_args!("error: {message}"));
        }
        ExitCode::from(self.code())
    }
}

/// After a failed request to the default address, returns the Unix socket of a coordinator on this machine, if the user
/// may open it. The error message suggests it.
fn local_socket(error: &Error, data_dir: &Path) -> Option<PathBuf> {
    let nothing_there = matches!(error.subject.as_deref(), Some(ErrorSubject::Coordinators(urls)) if urls.iter().any(|url| url == URL_DEFAULT));
    Some(data_dir.join(SOCKET)).filter(|path| nothing_there && UnixStream::connect(path).is_ok())
}

impl From<Error> for Exit {
    fn from(error: Error) -> Exit {
        let mut error = error;
        if let Some(socket) = DATA_DIRS.iter().find_map(|directory| local_socket(&error, Path::new(directory))) {
            let socket = socket.display();
            error.message.push_str(&format!(
                "; a coordinator on this machine has a socket that you can use: `efctl login {socket}`"
            ));
        } else if remote::is_unreachable(&error) {
            error.message.push_str(
                "; start a coordinator with `efctl cluster start`, or give its URL with --coordinator or \
                 EFCTL_COORDINATOR",
            );
        }

        match error.code {
            ErrorCode::Invalid => Exit::Usage(error.message),
            ErrorCode::NotFound => Exit::NotFound(error.message),
            ErrorCode::Conflict
            | ErrorCode::NotLeader
            | ErrorCode::Denied
            | ErrorCode::Unavailable
            | ErrorCode::Corrupt
            | ErrorCode::Internal => Exit::Failed(error.message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinator_of_this_machine_is_named_if_its_socket_may_be_opened() {
        let data = tempfile::tempdir().expect("a temporary directory");
        let at = |url: &str| {
            Error::new(ErrorCode::Unavailable, "refused").about(ErrorSubject::Coordinators(vec![url.into()]))
        };
        let error = &at("http://127.0.0.1:7070");
        assert_eq!(local_socket(error, data.path()), None);
        let path = data.path().join(SOCKET);
        let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
        assert_eq!(local_socket(error, data.path()), Some(path));
        assert_eq!(local_socket(&at("http://10.0.0.1:7070"), data.path()), None);
        drop(listener);
        assert_eq!(local_socket(error, data.path()), None, "its coordinator has ended");
    }
}
