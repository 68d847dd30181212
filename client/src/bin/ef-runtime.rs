//! `ef-runtime`: a small executable that runs an already planned job. It contains a worker and the coordinator's
//! leader, but no SQL planner. `efctl build` appends a job to a copy of it.

use ef_client::cli::exit::Exit;
use ef_client::program;
use std::process::ExitCode;

/// The allocator retains freed memory up to this size. A batch is a few large buffers that live for a millisecond, and
/// glibc would return each to the kernel and request it again. mimalloc, which `efctl` uses instead, needs megabytes
/// per thread.
#[cfg(target_env = "gnu")]
const KEPT_BYTES: libc::c_int = 4 << 20;

fn main() -> ExitCode {
    // Use one malloc arena for all threads: each additional arena would retain its own peak memory.
    #[cfg(target_env = "gnu")]
    for (setting, value) in
        [(libc::M_MMAP_THRESHOLD, KEPT_BYTES), (libc::M_TRIM_THRESHOLD, KEPT_BYTES), (libc::M_ARENA_MAX, 1)]
    {
        // SAFETY: no other thread runs yet.
        unsafe { libc::mallopt(setting, value) };
    }

    program::main().unwrap_or_else(|| {
        let message = "this executable contains an EdgeFlow runtime but no job: `efctl build job.sql` builds a \
         binary with a job. A standalone binary loses its job when it is stripped or only partly copied";
        Exit::Usage(message.into()).report()
    })
}
