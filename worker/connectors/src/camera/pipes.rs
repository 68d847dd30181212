//! A child process with two output pipes and standard error, which are read with a deadline. The child is killed when this
//! value is dropped, and on Linux also when the thread that started it ends, however that happens.

use crate::metrics::steady_ms;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

/// The descriptor of the child's second output.
pub const SECOND_OUTPUT: libc::c_int = 3;

/// Only the beginning of standard error is kept: it has the cause.
const ERROR_BYTES_MAX: usize = 4096;

/// How often a waiting read checks whether it is cancelled.
const CANCEL_CHECK_MS: libc::c_int = 200;

/// A running child process and its pipes.
pub struct PipedChild {
    child: Child,
    /// Standard output and the second output.
    outputs: [PipeReader; 2],
    /// None after its end.
    stderr: Option<PipeReader>,
    pub errors: Vec<u8>,
}

/// When a read from a child process fails instead of waiting longer.
#[derive(Clone, Copy)]
pub struct ReadLimit<'a> {
    /// By [`steady_ms`].
    pub deadline_ms: i64,
    pub is_cancelled: &'a AtomicBool,
}

impl PipedChild {
    /// Starts the command, and writes `input`, which must fit into a pipe, to its standard input.
    pub fn spawn(mut command: Command, input: &str) -> io::Result<PipedChild> {
        let [(first, first_end), (second, second_end), (stderr, stderr_end)] = [io::pipe()?, io::pipe()?, io::pipe()?];
        let second_descriptor = second_end.as_raw_fd();
        let parent = std::process::id();
        let prepare = move || {
            // SAFETY: these calls are async-signal-safe, and change only the child.
            let is_ready = unsafe {
                #[cfg(target_os = "linux")]
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                libc::getppid() as u32 == parent
                    && libc::dup2(second_descriptor, SECOND_OUTPUT) >= 0
                    && libc::fcntl(SECOND_OUTPUT, libc::F_SETFD, 0) >= 0
            };
            if is_ready { Ok(()) } else { Err(io::Error::last_os_error()) }
        };

        // In its own process group, the child does not get the terminal's Ctrl-C, which would look like a broken video.
        command.stdin(Stdio::piped()).stdout(first_end).stderr(stderr_end).process_group(0);
        // SAFETY: `prepare` allocates nothing and takes no lock.
        let child = unsafe { command.pre_exec(prepare) }.spawn()?;

        // A larger pipe saves context switches. A failure only costs those.
        #[cfg(target_os = "linux")]
        let _ = rustix::pipe::fcntl_setpipe_size(&first, 256 << 10);

        let mut piped = PipedChild { child, outputs: [first, second], stderr: Some(stderr), errors: Vec::new() };
        // A child that has ended early reports why on standard error.
        let _ = piped.child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        Ok(piped)
    }

    /// Reads from output 0 or 1. Returns 0 at its end. Meanwhile standard error is drained, so that the child never blocks on it.
    pub fn read(&mut self, output: usize, buffer: &mut [u8], limit: ReadLimit<'_>) -> io::Result<usize> {
        loop {
            let descriptors = [self.outputs[output].as_raw_fd(), self.stderr.as_ref().map_or(-1, AsRawFd::as_raw_fd)];
            let mut polled = descriptors.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
            // SAFETY: the array has two entries. An interrupted call reports no event, and is repeated.
            unsafe { libc::poll(polled.as_mut_ptr(), 2, CANCEL_CHECK_MS) };
            if polled[1].revents != 0 {
                self.read_errors();
            }
            if limit.is_cancelled.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            if polled[0].revents != 0 {
                return self.outputs[output].read(buffer);
            }
            if steady_ms() >= limit.deadline_ms {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    fn read_errors(&mut self) {
        let mut buffer = [0; ERROR_BYTES_MAX];
        match self.stderr.as_mut().and_then(|stderr| stderr.read(&mut buffer).ok()) {
            Some(length @ 1..) => {
                self.errors.extend_from_slice(&buffer[..length.min(ERROR_BYTES_MAX - self.errors.len())])
            }
            _ => self.stderr = None,
        }
    }

    /// Waits for a child whose output has ended. None if it has not exited within the limit.
    pub fn status(&mut self, limit: ReadLimit<'_>) -> Option<ExitStatus> {
        while steady_ms() < limit.deadline_ms && !limit.is_cancelled.load(Ordering::Relaxed) {
            if let Some(status) = self.child.try_wait().ok()? {
                while self.stderr.is_some() {
                    self.read_errors();
                }
                return Some(status);
            }
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        None
    }
}

impl Drop for PipedChild {
    fn drop(&mut self) {
        // Both fail only for a child that has been reaped already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
