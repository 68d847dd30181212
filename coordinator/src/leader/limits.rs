//! Cheap validation of requests: size limits and required names. The leader decides whether a name refers to anything.

use ef_proto::error::Error;
use ef_proto::wire::generated::control::SubmitRequest;

/// Maximum size of a decoded request, which includes the SQL and the description of each model file.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the SQL. Planning time and memory grow with it.
pub const SQL_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a job or worker name, the same as for a host name.
pub const NAME_CHARS_MAX: usize = 253;
/// Maximum length of a savepoint path, the same as for a file path.
pub const PATH_BYTES_MAX: usize = 4096;

type Result = std::result::Result<(), Error>;

pub fn check_submission(request: &SubmitRequest) -> Result {
    check_sql(&request.sql)?;
    check_name("job name", &request.name)?;
    check_name("job", &request.replace)?;
    check_name("job", &request.resume)?;
    check_path("savepoint", &request.from_savepoint)
}

/// Validates a required job or worker id or name.
pub fn check_required_name(subject: &str, value: &str) -> Result {
    if value.is_empty() {
        return Err(Error::invalid(format!("no {subject} is given; its id or its name is expected")));
    }
    check_name(subject, value)
}

/// Validates a required savepoint id or path.
pub fn check_savepoint(value: &str) -> Result {
    if value.is_empty() {
        return Err(Error::invalid("no savepoint is given; its id or its path is expected"));
    }
    check_path("savepoint", value)
}

pub fn check_savepoint_directory(directory: Option<&str>) -> Result {
    check_path("savepoint's directory", directory.unwrap_or_default())
}

pub fn check_path(subject: &str, value: &str) -> Result {
    check_size(subject, value.len(), "bytes", PATH_BYTES_MAX)
}

/// Checks the length of an optional name in an API request. `subject` describes the name in the error message.
pub fn check_name(subject: &str, value: &str) -> Result {
    check_size(subject, value.chars().count(), "characters", NAME_CHARS_MAX)
}

pub fn check_sql(value: &str) -> Result {
    check_size("SQL", value.len(), "bytes", SQL_BYTES_MAX)
}

pub(super) fn check_size(subject: &str, size: usize, unit: &str, limit: usize) -> Result {
    if size <= limit {
        Ok(())
    } else {
        Err(Error::invalid(format!("the {subject} has {size} {unit}; at most {limit} are accepted")))
    }
}
