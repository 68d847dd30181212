//! A file from the registry is loaded in a child process before the worker loads it. A graph can ask for terabytes, recurse
//! until the stack ends, or compute for hours; no handler in the same process survives that.
//!
//! The child is this program with [`VARIABLE`] set. It reads the declared columns and the file from standard input, and writes
//! its answer to standard output. A program that never calls [`main`] has no children, and catches panics only.

use super::runner::{Runner, signature};
use crate::error::{Context, Error, Result};
use ef_proto::plan::Model;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const VARIABLE: &str = "EDGEFLOW_MODEL_TRIAL";

/// The child may take this much memory, and a multiple of the file.
const MEMORY_BYTES: u64 = 512 << 20;
const MEMORY_FILES: u64 = 10;

/// Processor time of the child. The machine may be busy, so the clock does not count.
const SECONDS: u64 = 60;

/// Between two looks at the child's memory.
const LOOK: Duration = Duration::from_millis(2);

/// An answer fits into a pipe, so the child ends before it is read.
const ANSWER_CHARS_MAX: usize = 900;

/// The exit code of a child whose answer says what is wrong with the file.
const REFUSED: u8 = 3;

static HAS_MAIN: AtomicBool = AtomicBool::new(false);

/// To be called first in a program's `main`. Some: this process was the child, and is to exit.
pub fn main() -> Option<ExitCode> {
    HAS_MAIN.store(true, Ordering::Relaxed);
    std::env::var_os(VARIABLE)?;
    for (resource, most) in [(libc::RLIMIT_CORE, 0), (libc::RLIMIT_CPU, SECONDS as libc::rlim_t)] {
        // SAFETY: the pointer is to a live value.
        unsafe { libc::setrlimit(resource, &libc::rlimit { rlim_cur: most, rlim_max: most }) };
    }
    // When the machine runs out of memory first, the kernel is to end this process and not the worker.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let mut input = Vec::new();
    let answer = std::io::stdin().read_to_end(&mut input).unavailable(|| "standard input".into()).and_then(|_| {
        let cut = || Error::invalid("the input is cut short");
        let (length, rest) = input.split_first_chunk().ok_or_else(cut)?;
        let (model, file) = rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(cut)?;
        run((!model.is_empty()).then(|| Model::decode(model)).transpose()?.as_ref(), file)
    });
    let (text, code) = answer.map_or_else(|error| (error.message, REFUSED), |text| (text, 0));
    let text: String = text.chars().take(ANSWER_CHARS_MAX).collect();
    // A parent that has ended needs no answer.
    let _ = std::io::stdout().write_all(text.as_bytes()).and_then(|()| std::io::stdout().flush());
    Some(ExitCode::from(code))
}

fn run(model: Option<&Model>, file: &[u8]) -> Result<String> {
    match model {
        Some(model) => Runner::of_version(model, file)?.run_full_batch().map(|()| String::new()),
        None => signature(file),
    }
}

/// Loads the file for the declared columns, and runs a batch. Without columns the answer is the graph's inputs and outputs.
pub fn check(model: Option<&Model>, file: &[u8]) -> Result<String> {
    if !HAS_MAIN.load(Ordering::Relaxed) {
        return run(model, file);
    }
    let failed = || "cannot try the model in a process of its own".to_string();
    let mut command = Command::new(if cfg!(target_os = "linux") {
        "/proc/self/exe".into()
    } else {
        std::env::current_exe().unavailable(failed)?
    });
    command.env(VARIABLE, "1").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().unavailable(failed)?;
    let model = model.map(Model::encode).unwrap_or_default();
    if let Some(mut input) = child.stdin.take() {
        // A child that has ended early shows that in its status.
        let _ =
            [&(model.len() as u32).to_le_bytes()[..], &model, file].iter().try_for_each(|part| input.write_all(part));
    }
    let most_bytes = MEMORY_BYTES + MEMORY_FILES * file.len() as u64;
    let Some(status) = wait(&mut child, most_bytes).unavailable(failed)? else {
        return Err(Error::invalid(format!("the model takes more than {} MB of memory", most_bytes >> 20)));
    };
    let mut answer = String::new();
    child.stdout.take().map(|mut output| output.read_to_string(&mut answer)).transpose().unavailable(failed)?;
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(answer),
        (Some(code), _) if code == i32::from(REFUSED) => Err(Error::invalid(answer)),
        // Ctrl-C, or the end of the service: the file is not to blame.
        (_, Some(libc::SIGINT | libc::SIGTERM | libc::SIGHUP)) => Err(status).unavailable(failed),
        _ => Err(Error::invalid(format!(
            "the model has ended the process that tried it ({status}): it needs more memory than there is, or more than {SECONDS} s \
             for a batch, or its graph is damaged"
        ))),
    }
}

/// None: the child has taken too much memory, and was killed.
fn wait(child: &mut Child, most_bytes: u64) -> std::io::Result<Option<ExitStatus>> {
    // SAFETY: sysconf reads a constant of the system.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as u64;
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
        std::thread::sleep(LOOK);
    }
}
