//! Classifies a failed call: an error from the coordinator, a connection that was never established, or one that broke
//! during the call. No I/O.

use ef_proto::error::{Error, ErrorCode, ErrorKind, ErrorSubject};
use tonic::{ConnectError, Status};

/// How a call to a coordinator failed, which decides whether it may be retried.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CallFailure {
    /// The coordinator rejected the call; any other coordinator would too.
    Answer(Error),
    NotLeader(String),
    /// No coordinator received the call.
    Unreached(String),
    /// The call did not reach a coordinator, and retrying is useless because the URL or the login token is wrong.
    Misdirected(String),
    /// The call was sent, but its outcome is unknown.
    Lost(String),
    /// The leader changed during the call, so its outcome is unknown.
    Deposed,
}

impl CallFailure {
    /// Whether the cluster is about to have a new leader.
    pub(super) fn is_election(&self) -> bool {
        matches!(self, CallFailure::NotLeader(_) | CallFailure::Deposed)
    }
}

pub(super) fn fault(status: &Status) -> CallFailure {
    // A gRPC status with a source error was created on the client side (a transport failure), not sent by the coordinator.
    if let Some(source) = std::error::Error::source(status) {
        let mut chain = vec![];
        let mut unreached = false;
        let mut next = Some(source);
        while let Some(error) = next {
            unreached |= error.is::<ConnectError>();
            let text = error.to_string();
            // Skip redundant entries of the error chain: most errors already repeat the message of their source.
            if text != "transport error" && !chain.iter().any(|outer: &String| outer.contains(&text)) {
                chain.push(text);
            }
            next = error.source();
        }

        let reason = chain.join(": ");
        return if unreached { CallFailure::Unreached(reason) } else { CallFailure::Lost(reason) };
    }

    let error = error_of(status);
    match error.code {
        ErrorCode::NotLeader => CallFailure::NotLeader(error.message),
        _ if error.kind == Some(ErrorKind::OutcomeUnknown) => CallFailure::Deposed,
        _ => CallFailure::Answer(error),
    }
}

/// Converts a coordinator's gRPC status into an error.
pub fn error_of(status: &Status) -> Error {
    if status.code() == tonic::Code::Unimplemented {
        let message = "the coordinator does not support this request: it runs another version of EdgeFlow, or the \
             server is not a coordinator";
        return Error::invalid(message);
    }
    let mut error = Error::from_status(status);
    if error.message.is_empty() {
        error.message = format!("the coordinator gave no reason ({})", error.code);
    }
    error
}

/// The error for a change that was sent to `url`, and whose outcome is unknown.
pub(super) fn interrupted(url: &str, fault: &CallFailure) -> Error {
    let CallFailure::Lost(reason) = fault else { return Error::outcome_unknown() };
    let then = "the request may or may not have been carried out";
    Error::new(ErrorCode::Unavailable, format!("the connection to the coordinator at {url} broke: {reason}; {then}"))
}

/// The error for a call that no coordinator answered as leader.
pub(super) fn all_failed(faults: &[(&str, CallFailure)]) -> Error {
    let each = |(url, fault): &(&str, CallFailure)| match fault {
        CallFailure::Answer(error) => format!("{url}: {error}"),
        CallFailure::Deposed => format!("{url}: the leader has changed"),
        CallFailure::NotLeader(reason)
        | CallFailure::Unreached(reason)
        | CallFailure::Misdirected(reason)
        | CallFailure::Lost(reason) => {
            format!("{url}: {reason}")
        }
    };

    let text = faults.iter().map(each).collect::<Vec<_>>().join("; ");
    if faults.iter().any(|(_, fault)| fault.is_election()) {
        return Error::new(ErrorCode::NotLeader, format!("no coordinator is the leader: {text}"));
    }

    let misdirected = faults.iter().all(|(_, fault)| matches!(fault, CallFailure::Misdirected(_)));
    let code = if misdirected { ErrorCode::Invalid } else { ErrorCode::Unavailable };
    let urls = faults.iter().map(|(url, _)| url.to_string()).collect();
    let error = Error::new(code, format!("cannot reach the coordinator at {text}"));
    error.or_kind(ErrorKind::CoordinatorUnreachable).about(ErrorSubject::Coordinators(urls))
}

/// Whether no coordinator answered at all, as opposed to one that returned an "unavailable" error.
pub fn is_unreachable(error: &Error) -> bool {
    error.code == ErrorCode::Unavailable && error.kind == Some(ErrorKind::CoordinatorUnreachable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code as Grpc;

    #[test]
    fn answers_become_the_errors_they_were_made_of() {
        let cases = [
            (Grpc::InvalidArgument, ErrorCode::Invalid),
            (Grpc::NotFound, ErrorCode::NotFound),
            (Grpc::FailedPrecondition, ErrorCode::Conflict),
            (Grpc::Unavailable, ErrorCode::Unavailable),
            (Grpc::DataLoss, ErrorCode::Corrupt),
            (Grpc::Internal, ErrorCode::Internal),
            (Grpc::Unknown, ErrorCode::Internal),
            (Grpc::DeadlineExceeded, ErrorCode::Unavailable),
            (Grpc::PermissionDenied, ErrorCode::Denied),
        ];
        for (grpc, code) in cases {
            let found = fault(&Status::new(grpc, "job `a` is busy"));
            assert_eq!(found, CallFailure::Answer(Error::new(code, "job `a` is busy")), "{grpc:?}");
        }
        let mut status = Status::unavailable("the leader is c2");
        status.metadata_mut().insert("ef-code", "not-leader".parse().expect("ASCII"));
        assert_eq!(fault(&status), CallFailure::NotLeader("the leader is c2".into()));
        assert!(error_of(&Status::new(Grpc::Unimplemented, "")).message.contains("another version"));
        assert!(error_of(&Status::new(Grpc::Internal, "")).message.contains("no reason"));
    }

    #[test]
    fn only_what_was_never_sent_counts_as_unreached() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let status = Status::from_error(Box::new(ConnectError(Box::new(refused))));
        let CallFailure::Unreached(reason) = fault(&status) else { panic!("{status:?}") };
        assert!(reason.contains("refused"), "{reason}");
        let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        let status = Status::from_error(Box::new(reset));
        assert!(matches!(fault(&status), CallFailure::Lost(reason) if reason.contains("reset")), "{status:?}");
    }

    #[test]
    fn unreachable_cluster_is_distinguished_from_busy_coordinator() {
        let error = all_failed(&[
            ("http://a:1", CallFailure::Unreached("refused".into())),
            ("http://b:1", CallFailure::Lost("cut".into())),
        ]);
        assert_eq!(error.message, "cannot reach the coordinator at http://a:1: refused; http://b:1: cut");
        assert!(is_unreachable(&error));
        assert!(!is_unreachable(&Error::new(ErrorCode::Unavailable, "no slots")));
        let error = all_failed(&[
            ("a", CallFailure::NotLeader("b leads".into())),
            ("b", CallFailure::Unreached("refused".into())),
        ]);
        assert_eq!(error.code, ErrorCode::NotLeader);
    }
}
