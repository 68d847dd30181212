//! What a request may carry before it costs anything: sizes, and that what must be named is named. Whether a name means
//! something is for the leader to say.

use ef_proto::error::Error;
use ef_proto::wire::generated::control::{ExplainRequest, SubmitRequest};

/// Of one request as it is decoded: SQL, and what is said of each model file.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
/// The planner's time and memory grow with it.
pub const SQL_BYTES_MAX: usize = 1 << 20;
/// Of a job's or a worker's name, as of a host's.
pub const NAME_CHARS_MAX: usize = 253;
/// Of a savepoint's path, as of a file's.
pub const PATH_BYTES_MAX: usize = 4096;

type Result = std::result::Result<(), Error>;

pub fn submit(request: &SubmitRequest) -> Result {
    sql(&request.sql)?;
    name("job name", &request.name)?;
    name("job", &request.replace)?;
    path("savepoint", &request.from_savepoint)
}

pub fn explain(request: &ExplainRequest) -> Result {
    sql(&request.sql)?;
    name("job name", &request.name)
}

/// A job or a worker that is asked for, by id or name.
pub fn named(what: &str, given: &str) -> Result {
    if given.is_empty() {
        return Err(Error::invalid(format!("no {what} is given; its id or its name is expected")));
    }
    name(what, given)
}

/// A savepoint that is asked for, by id or path.
pub fn savepoint(given: &str) -> Result {
    if given.is_empty() {
        return Err(Error::invalid("no savepoint is given; its id or its path is expected"));
    }
    path("savepoint", given)
}

pub fn path(what: &str, given: &str) -> Result {
    at_most(what, given.len(), "bytes", PATH_BYTES_MAX)
}

/// One that may be left out.
pub fn name(what: &str, given: &str) -> Result {
    at_most(what, given.chars().count(), "characters", NAME_CHARS_MAX)
}

pub fn sql(given: &str) -> Result {
    at_most("SQL", given.len(), "bytes", SQL_BYTES_MAX)
}

fn at_most(what: &str, size: usize, unit: &str, most: usize) -> Result {
    match size <= most {
        true => Ok(()),
        false => Err(Error::invalid(format!("the {what} has {size} {unit}; at most {most} are accepted"))),
    }
}
