//! Converts errors to and from gRPC statuses. Our code is sent in the metadata, because two of our codes map to the
//! same gRPC code. A status created by a library or proxy has only the gRPC code.

use super::enumeration::WireEnum;
use crate::error::{Error, ErrorCode, ErrorKind};
use std::error::Error as _;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// The gRPC metadata key that carries EdgeFlow's error code.
pub const CODE_KEY: &str = "ef-code";

/// The gRPC metadata key for the kinds of error that a caller acts on, and their names.
const KIND_KEY: &str = "ef-kind";
const KINDS: [(ErrorKind, &str); 2] =
    [(ErrorKind::OutcomeUnknown, "outcome-unknown"), (ErrorKind::Expelled, "expelled")];

/// Maximum length of an error message in a gRPC status. The status is sent in a header, percent-encoded with up to
/// three bytes per byte, and clients accept 16 KiB of headers.
const MESSAGE_BYTES_MAX: usize = 4096;

/// Maps an EdgeFlow error code to its name in the gRPC metadata, and to the gRPC status code for generic clients.
fn forms(code: ErrorCode) -> (&'static str, tonic::Code) {
    match code {
        ErrorCode::Invalid => ("invalid", tonic::Code::InvalidArgument),
        ErrorCode::NotFound => ("not-found", tonic::Code::NotFound),
        ErrorCode::Conflict => ("conflict", tonic::Code::FailedPrecondition),
        ErrorCode::NotLeader => ("not-leader", tonic::Code::Unavailable),
        ErrorCode::Denied => ("denied", tonic::Code::PermissionDenied),
        ErrorCode::Unavailable => ("unavailable", tonic::Code::Unavailable),
        ErrorCode::Corrupt => ("corrupt", tonic::Code::DataLoss),
        ErrorCode::Internal => ("internal", tonic::Code::Internal),
    }
}

/// The error code's stable name in gRPC metadata and in JSON.
pub fn code_name(code: ErrorCode) -> &'static str {
    forms(code).0
}

impl From<&Error> for Status {
    fn from(error: &Error) -> Status {
        let (name, code) = forms(error.code);
        let mut status = Status::new(code, shortened(&error.message));
        status.metadata_mut().insert(CODE_KEY, MetadataValue::from_static(name));
        if let Some((_, name)) = KINDS.iter().find(|(kind, _)| error.kind == Some(*kind)) {
            status.metadata_mut().insert(KIND_KEY, MetadataValue::from_static(name));
        }
        status
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        Status::from(&error)
    }
}

impl Error {
    /// Converts the status of a failed call, whether it came from the server or from the transport.
    pub fn from_status(status: &Status) -> Error {
        let named = status.metadata().get(CODE_KEY).and_then(|name| name.to_str().ok());
        let named = named.and_then(|name| ErrorCode::ALL.iter().find(|code| code_name(**code) == name));
        // This error means that a plain HTTP server answered: gRPC reads the first byte of its response body as a
        // compression flag.
        if named.is_none() && status.message().contains("invalid compression flag") {
            return Error::invalid(
                "an HTTP server answers at this port, not a coordinator; use the port of the coordinator's \
                 --listen",
            );
        }

        let code = named.copied().unwrap_or_else(|| foreign(status));
        let mut message = status.message().to_string();
        // The innermost cause explains a broken connection, and the outer errors do not always include it.
        let mut source = status.source();
        while let Some(cause) = source {
            let cause_message = cause.to_string();
            if !message.contains(&cause_message) {
                message = format!("{message}: {cause_message}");
            }
            source = cause.source();
        }

        let kind = KINDS.iter().find(|(_, name)| status.metadata().get(KIND_KEY).is_some_and(|found| found == name));
        Error { kind: kind.map(|(kind, _)| *kind), ..Error::new(code, message) }
    }
}

/// The error code for a gRPC status that EdgeFlow did not create.
fn foreign(status: &Status) -> ErrorCode {
    use tonic::Code as Grpc;
    match status.code() {
        // OutOfRange means that a message exceeds the size limit; Unimplemented means a version mismatch.
        Grpc::InvalidArgument | Grpc::OutOfRange | Grpc::Unimplemented => ErrorCode::Invalid,
        Grpc::PermissionDenied | Grpc::Unauthenticated => ErrorCode::Denied,
        Grpc::NotFound => ErrorCode::NotFound,
        Grpc::FailedPrecondition | Grpc::AlreadyExists | Grpc::Aborted => ErrorCode::Conflict,
        Grpc::Unavailable | Grpc::DeadlineExceeded | Grpc::ResourceExhausted | Grpc::Cancelled => {
            ErrorCode::Unavailable
        }
        Grpc::DataLoss => ErrorCode::Corrupt,
        // A gRPC status with an underlying error was created by the client library and not by the server, so the
        // connection broke.
        Grpc::Unknown | Grpc::Internal if status.source().is_some() => ErrorCode::Unavailable,
        Grpc::Unknown | Grpc::Internal | Grpc::Ok => ErrorCode::Internal,
    }
}

fn shortened(message: &str) -> String {
    const CUT: &str = " … (cut)";
    if message.len() <= MESSAGE_BYTES_MAX {
        return message.to_string();
    }
    let end = message.floor_char_boundary(MESSAGE_BYTES_MAX - CUT.len());
    format!("{}{CUT}", &message[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_and_any_message_survive_the_way_through_a_status() {
        for code in ErrorCode::ALL {
            let error = Error::new(*code, "line 1\n`job` → was änderte sich?");
            let status = Status::from(&error);
            assert_eq!(Error::from_status(&status), error);
            // Encode the gRPC status into HTTP headers and decode it again, as a real call does.
            let mut headers = tonic::codegen::http::HeaderMap::new();
            status.add_header(&mut headers).expect("fits into a header");
            let arrived = Status::from_header_map(&headers).expect("a status");
            assert_eq!(Error::from_status(&arrived), error);
        }
    }

    #[test]
    fn unknown_outcome_is_recognizable_by_the_caller() {
        assert_eq!(Error::from_status(&Error::outcome_unknown().into()), Error::outcome_unknown());
    }

    #[test]
    fn code_of_a_newer_version_or_of_a_library_is_guessed_from_grpc_s() {
        let mut status = Status::data_loss("x");
        status.metadata_mut().insert(CODE_KEY, MetadataValue::from_static("quantum"));
        assert_eq!(Error::from_status(&status).code, ErrorCode::Corrupt);
        assert_eq!(Error::from_status(&Status::cancelled("timed out")).code, ErrorCode::Unavailable);
        assert_eq!(Error::from_status(&Status::out_of_range("too large")).code, ErrorCode::Invalid);
        assert_eq!(Error::from_status(&Status::unknown("?")).code, ErrorCode::Internal);
    }

    #[test]
    fn broken_connection_is_unavailable_with_its_cause() {
        let refused = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "nobody listens");
        let error = Error::from_status(&Status::from_error(Box::new(refused)));
        assert_eq!(error.code, ErrorCode::Unavailable);
        assert!(error.message.contains("nobody listens"), "{error}");
    }

    #[test]
    fn message_too_long_for_a_header_is_truncated_and_marked() {
        let error = Error::invalid("ä".repeat(MESSAGE_BYTES_MAX));
        let status = Status::from(&error);
        assert!(status.message().len() <= MESSAGE_BYTES_MAX && status.message().ends_with("(cut)"));
        let whole = Error::invalid("a".repeat(MESSAGE_BYTES_MAX));
        assert_eq!(Error::from_status(&Status::from(&whole)), whole);
    }
}
