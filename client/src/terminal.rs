//! Terminal size and hidden input.

use crate::output;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{IsTerminal, Write, stderr, stdin, stdout};

/// Columns and rows of the terminal; None if stdout is not a terminal.
pub fn size() -> Option<(usize, usize)> {
    let size = tcgetwinsize(stdout()).ok()?;
    (size.ws_col > 0 && size.ws_row > 0).then(|| (size.ws_col.into(), size.ws_row.into()))
}

/// Guard that turns off terminal echo until it is dropped.
pub struct Hidden(Termios);

impl Hidden {
    /// Turns off echo and prompts on stderr. Returns None if standard input is not a terminal.
    pub fn start(prompt: &str) -> Option<Hidden> {
        if !stdin().is_terminal() {
            return None;
        }

        let before = tcgetattr(stdin()).ok()?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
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

fn set(settings: &Termios) {
    let _ = tcsetattr(stdin(), OptionalActions::Flush, settings);
}
