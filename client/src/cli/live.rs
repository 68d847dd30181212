//! The live status line on a terminal: rows per second in and out, watermark delay, last checkpoint, memory.

use crate::embedded::View;
use crate::summary::{bytes, count};
use std::io::{IsTerminal, Write};

/// Runs a job, showing the status line if `wanted` is true and standard error is a terminal.
pub fn shown<T>(wanted: bool, run: impl FnOnce(&mut dyn FnMut(&View)) -> T) -> T {
    if !wanted || !std::io::stderr().is_terminal() {
        return run(&mut |_| {});
    }
    let ended = run(&mut show);
    let _ = write!(std::io::stderr(), "\r\x1b[K");
    ended
}

fn show(view: &View) {
    let delay = match view.watermark_delay_ms {
        Some(ms) => format!("{:.1} s", ms as f64 / 1e3),
        None => "-".into(),
    };
    let checkpoint = match view.last_checkpoint {
        Some((epoch, age_ms)) => format!("{epoch} ({:.0} s ago)", age_ms as f64 / 1e3),
        None => "-".into(),
    };

    // The status line erases the line that it is written to, which must not hold half of a result row.
    let _rows = std::io::stdout().is_terminal().then(|| std::io::stdout().lock());

    // Ignore write errors: a closed terminal must not stop the job.
    let _ = write!(
        std::io::stderr(),
        "\r\x1b[Kin {}/s  out {}/s  watermark {delay} behind  checkpoint {checkpoint}  memory {}",
        count(view.rows_in_per_second),
        count(view.rows_out_per_second),
        bytes(view.resident_bytes)
    );
}
