//! Cheap validation of requests: size limits and required names. The leader decides whether a name refers to anything.

use ef_proto::error::Error;
use ef_proto::wire::generated::control::{ExplainRequest, SubmitRequest};

/// Maximum size of a decoded request, which includes the SQL and the description of each model file.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the SQL. Planning time and memory grow with it.
pub const SQL_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a job or worker name, the same as for a host name.
pub const NAME_CHARS_MAX: usize = 253;
/// Maximum length of a savepoint path, the same as for a file path.
pub const PATH_BYTES_MAX: usize = 4096;

type Result = std::result::Result<(), Error>;

pub fn submit(request: &SubmitRequest) -> Result {
    sql(&request.sql)?;
    name("job name", &request.name)?;
    name("job", &request.replace)?;
    name("job", &request.resume)?;
    path("savepoint", &request.from_savepoint)
}

pub fn explain(request: &ExplainRequest) -> Result {
    sql(&request.sql)?;
    name("job name", &request.name)
}

/// Validates a required job or worker id or name.
pub fn named(what: &str, given: &str) -> Result {
    if given.is_empty() {
        return Err(Error::invalid(format!("no {what} is given; its id or its name is expected")));
    }
    name(what, given)
}

/// Validates a required savepoint id or path.
pub fn savepoint(given: &str) -> Result {
    if given.is_empty() {
        return Err(Error::invalid("no savepoint is given; its id or its path is expected"));
    }
    path("savepoint", given)
}

pub fn path(what: &str, given: &str) -> Result {
    at_most(what, given.len(), "bytes", PATH_BYTES_MAX)
}

/// Checks the length of an optional name in an API request. `what` describes the name in the error message.
pub fn name(what: &str, given: &str) -> Result {
    at_most(what, given.chars().count(), "characters", NAME_CHARS_MAX)
}

pub fn sql(given: &str) -> Result {
    at_most("SQL", given.len(), "bytes", SQL_BYTES_MAX)
}

fn at_most(what: &str, size: usize, unit: &str, most: usize) -> Result {
    if size <= most {
        Ok(())
    } else {
        Err(Error::invalid(format!("the {what} has {size} {unit}; at most {most} are accepted")))
    }
}
