//! `ef-runtime`: the worker and the leader without the planner. `efctl build` appends a job to a copy of this file.

use ef_client::cli::exit::Exit;
use ef_client::program;
use std::process::ExitCode;

/// Freed memory stays with the process up to this size. A batch is a few large buffers that live for a millisecond, and glibc
/// would give each back to the kernel and take it again. mimalloc, which `efctl` has for that, needs megabytes for each thread.
#[cfg(target_env = "gnu")]
const KEPT_BYTES: libc::c_int = 4 << 20;

fn main() -> ExitCode {
    // All threads share one heap: each further one would keep its own peak.
    #[cfg(target_env = "gnu")]
    for (setting, value) in
        [(libc::M_MMAP_THRESHOLD, KEPT_BYTES), (libc::M_TRIM_THRESHOLD, KEPT_BYTES), (libc::M_ARENA_MAX, 1)]
    {
        // SAFETY: no other thread runs yet.
        unsafe { libc::mallopt(setting, value) };
    }
    program::main().unwrap_or_else(|| {
        let message = "this file has a runtime and no job: `efctl build job.sql -o PROGRAM` adds one. A program loses its job when \
                       it is stripped, or copied in part";
        Exit::Usage(message.into()).report()
    })
}
