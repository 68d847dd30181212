//! Terminal size and hidden input.

use crate::output;
use std::io::{IsTerminal, Write, stderr, stdin};

/// Columns and rows of the terminal; None if stdout is not a terminal.
pub fn size() -> Option<(usize, usize)> {
    // SAFETY: the call fills the struct it is given, for which all-zero is a valid value.
    let (result, size) = unsafe {
        let mut size: libc::winsize = std::mem::zeroed();
        (libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &mut size), size)
    };
    (result == 0 && size.ws_col > 0 && size.ws_row > 0).then(|| (size.ws_col.into(), size.ws_row.into()))
}

/// Guard that turns off terminal echo until it is dropped.
pub struct Hidden(libc::termios);

impl Hidden {
    /// Turns off echo and prompts on stderr. Returns None if standard input is not a terminal.
    pub fn start(prompt: &str) -> Option<Hidden> {
        if !stdin().is_terminal() {
            return None;
        }

        // SAFETY: the call fills the struct it is given, for which all-zero is valid. It fails only if stdin is not a terminal.
        let (result, before) = unsafe {
            let mut before: libc::termios = std::mem::zeroed();
            (libc::tcgetattr(libc::STDIN_FILENO, &mut before), before)
        };
        if result != 0 {
            return None;
        }

        let mut silent = before;
        silent.c_lflag &= !libc::ECHO;
        set(&silent);
        let _ = write!(stderr(), "{prompt}");
        Some(Hidden(before))
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        set(&self.0);
        // Echo was off, so the terminal did not show the user's Enter key. Print a newline instead.
        output::tell("");
    }
}

fn set(settings: &libc::termios) {
    // SAFETY: the settings were read from the terminal, and only one bit was changed.
    unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSAFLUSH, settings) };
}
