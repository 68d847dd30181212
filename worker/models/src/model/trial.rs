//! Test-loads a registry model in a child process before the worker loads it. A graph can allocate terabytes, overflow
//! the stack or compute for hours, and no handler in the same process survives that.
//!
//! The child is the same binary with `VARIABLE` set. It reads the declared columns and the file from standard input,
//! and writes its result to standard output. A binary that never calls [`main`] starts no child and only catches
//! panics.

use super::runner::{ModelRunner, signature};
use super::steps::{check_outline, move_to_cpu};
use crate::error::{Error, ErrorContext, Result};
use ef_proto::plan::ModelSpec;
use rustix::process::{Resource, Rlimit, setrlimit};
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const VARIABLE: &str = "EDGEFLOW_MODEL_TRIAL";

/// The memory limit of the child process that test-loads a model is this much plus `MEMORY_FILES` times the file size.
const MEMORY_BYTES: u64 = 512 << 20;
const MEMORY_FILES: u64 = 10;

/// Replaces `MEMORY_BYTES` for a test of a single row, such as that of `efctl`.
const ROW_MEMORY_BYTES: u64 = 384 << 20;

/// The CPU time limit of the child process that test-loads a model. Wall time is not limited, because the machine may be busy.
const SECONDS: u64 = 60;

/// The interval at which the memory use of the test-loading child process is checked.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The length limit for the output of the test-loading child process. It must fit into a pipe buffer, because it is
/// read only after the child exits.
const ANSWER_CHARS_MAX: usize = 900;

/// The exit code of a test-loading child process that rejects the model file; its output is the error message.
const REFUSED: u8 = 3;

static HAS_MAIN: AtomicBool = AtomicBool::new(false);

/// Must be called first in a binary's `main`. Returns an exit code if this process was started only to test-load a
/// model and should exit.
pub fn main() -> Option<ExitCode> {
    HAS_MAIN.store(true, Ordering::Relaxed);
    #[cfg(feature = "vision")]
    super::runtime::onnxruntime::disable_telemetry();
    std::env::var_os(VARIABLE)?;
    for (resource, most) in [(Resource::Core, 0), (Resource::Cpu, SECONDS)] {
        let _ = setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) });
    }

    // If the machine runs out of memory first, the kernel should kill this process rather than the worker.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let mut input = Vec::new();
    let answer = std::io::stdin().read_to_end(&mut input).unavailable(|| "standard input".into()).and_then(|_| {
        let cut = || Error::invalid("the child process that test-loads the model received incomplete input");
        let (length, rest) = input.split_first_chunk().ok_or_else(cut)?;
        let (model, file) = rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(cut)?;
        run((!model.is_empty()).then(|| ModelSpec::decode(model)).transpose()?.as_ref(), file)
    });

    let (text, code) = answer.map_or_else(|error| (error.message, REFUSED), |text| (text, 0));
    let text: String = text.chars().take(ANSWER_CHARS_MAX).collect();
    // Write errors are ignored: the parent has already exited.
    let _ = std::io::stdout().write_all(text.as_bytes()).and_then(|()| std::io::stdout().flush());
    Some(ExitCode::from(code))
}

fn run(model: Option<&ModelSpec>, file: &[u8]) -> Result<String> {
    match model {
        Some(model) => ModelRunner::from_registry_version(model, file).map(|_| String::new()),
        None => signature(file),
    }
}

/// Loads the file for the declared columns and runs a batch. Without columns, returns a description of the graph's
/// inputs and outputs.
pub fn check(model: Option<&ModelSpec>, file: &[u8]) -> Result<String> {
    // A device's libraries alone exceed the child's memory limit.
    let model = model.map(|model| move_to_cpu(model, file));
    let model = model.as_ref();
    if !HAS_MAIN.load(Ordering::Relaxed) {
        return run(model, file);
    }

    // The child holds a second copy of the file.
    check_outline(model, file).map_err(|what| Error::invalid(format!("the file {what}")))?;
    let base_bytes = if model.is_some_and(|model| model.batch_rows > 1) { MEMORY_BYTES } else { ROW_MEMORY_BYTES };
    let failed = || "cannot test-load the model in a child process".to_string();
    let mut command = Command::new(if cfg!(target_os = "linux") {
        "/proc/self/exe".into()
    } else {
        std::env::current_exe().unavailable(failed)?
    });
    command.env(VARIABLE, "1").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());

    let mut child = command.spawn().unavailable(failed)?;
    let model = model.map(ModelSpec::encode).unwrap_or_default();
    if let Some(mut input) = child.stdin.take() {
        // Write errors are ignored: a child that exited early shows that in its status.
        let _ =
            [&(model.len() as u32).to_le_bytes()[..], &model, file].iter().try_for_each(|part| input.write_all(part));
    }

    let most_bytes = base_bytes + MEMORY_FILES * file.len() as u64;
    let Some(status) = wait(&mut child, most_bytes).unavailable(failed)? else {
        return Err(Error::invalid(format!("the model takes more than {} MB of memory", most_bytes >> 20)));
    };

    let mut answer = String::new();
    child.stdout.take().map(|mut output| output.read_to_string(&mut answer)).transpose().unavailable(failed)?;
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(answer),
        (Some(code), _) if code == i32::from(REFUSED) => Err(Error::invalid(answer)),
        // Ctrl-C or a service shutdown: the model file is not the cause.
        (_, Some(libc::SIGINT | libc::SIGTERM | libc::SIGHUP)) => Err(status).unavailable(failed),
        _ => Err(Error::invalid(format!(
            "the process that test-loaded the model died ({status}): the model needs more memory than is \
             available, or more than {SECONDS} s for a batch, or its graph is damaged"
        ))),
    }
}

/// Waits for the child to exit. None if it exceeded the memory limit and was killed.
fn wait(child: &mut Child, most_bytes: u64) -> std::io::Result<Option<ExitStatus>> {
    let page_bytes = rustix::param::page_size() as u64;
    let statm = format!("/proc/{}/statm", child.id());
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        let pages = std::fs::read_to_string(&statm).ok().and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok());
        if pages.is_some_and(|pages| pages * page_bytes > most_bytes) {
            child.kill()?;
            return child.wait().map(|_| None);
        }
        std::thread::sleep(MEMORY_CHECK_INTERVAL);
    }
}
