//! Console output. A closed terminal or pipe causes neither an error nor a panic.

use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal, Write, stderr, stdout};

/// Writes a line to stderr, ignoring errors.
pub fn tell(line: impl Display) {
    let _ = writeln!(stderr(), "{line}");
}

/// Clears the live status line of a running job, then writes a line to stderr.
pub fn tell_meanwhile(line: impl Display) {
    let clear = if stderr().is_terminal() { "\r\x1b[K" } else { "" };
    tell(format_args!("{clear}{line}"));
}

/// Writes to stdout. A closed pipe (`| head`) is not an error; any other failure is.
pub fn print(text: &str) -> Result<(), String> {
    write(&mut stdout(), text).map(|_| ())
}

/// Writes to `out`, which stands in for stdout. Returns false if the reader has closed the pipe, so that endless output can stop.
pub fn write(out: &mut dyn Write, text: &str) -> Result<bool, String> {
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(format!("cannot write to stdout: {error}")),
    }
}
