//! The process's limit on open file descriptors.

use std::io;

/// Raises the limit on open file descriptors to the maximum that the system allows, and returns it. systemd and most
/// shells default to 1024, but a cloud installation needs one or two descriptors per connected site, and one per state
/// file.
#[allow(clippy::unnecessary_cast, reason = "the limit has 32 bits on some systems")]
pub fn raise_descriptors() -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `getrlimit` and `setrlimit` access only `limit`, which lives until they return.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }

    if limit.rlim_cur < limit.rlim_max {
        limit.rlim_cur = limit.rlim_max;
        // SAFETY: `setrlimit` only reads `limit`, which lives until it returns.
        if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(limit.rlim_cur as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_raised_to_the_highest() {
        let highest = raise_descriptors().expect("allowed");
        let lower = libc::rlimit { rlim_cur: highest as libc::rlim_t - 1, rlim_max: highest as libc::rlim_t };
        // SAFETY: `setrlimit` only reads `lower`. A limit that is lower by one disturbs no other test.
        assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &lower) }, 0);
        assert_eq!(raise_descriptors().expect("allowed"), highest);
    }
}
