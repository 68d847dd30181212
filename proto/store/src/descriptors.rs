//! The process's limit on open file descriptors.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;

/// Raises the limit on open file descriptors to the maximum that the system allows, and returns it. systemd and most
/// shells default to 1024, but a cloud installation needs one or two descriptors per connected site, and one per state
/// file.
pub fn raise_descriptors() -> io::Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    }
    Ok(limit.maximum.unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_raised_to_the_highest() {
        let highest = raise_descriptors().expect("allowed");
        // A limit that is lower by one disturbs no other test.
        setrlimit(Resource::Nofile, Rlimit { current: Some(highest - 1), maximum: Some(highest) }).expect("allowed");
        assert_eq!(raise_descriptors().expect("allowed"), highest);
    }
}
