//! `ef-worker` as a file of its own. In the packages it is a name of `efctl`.

/// A batch is a few large buffers that live for a millisecond: glibc's allocator gives them back to the kernel and takes
/// them again, at a third of the CPU time of a job.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    ef_worker::program::main()
}
