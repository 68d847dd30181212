//! Forwards the slog output of raft-rs to `tracing`, one level lower, because our own driver logs what matters to users
//! (who leads, what failed).

use slog::{Drain, Key, Level, Logger, OwnedKVList, Record, Serializer};
use std::convert::Infallible;
use std::fmt::{self, Write};
use std::panic::RefUnwindSafe;

pub fn to_tracing() -> Logger {
    Logger::root(TracingDrain(emit), slog::o!())
}

fn emit(level: Level, line: &str) {
    match level {
        Level::Critical | Level::Error => tracing::error!(target: "raft", "{line}"),
        Level::Warning => tracing::warn!(target: "raft", "{line}"),
        Level::Info => tracing::debug!(target: "raft", "{line}"),
        Level::Debug | Level::Trace => tracing::trace!(target: "raft", "{line}"),
    }
}

struct TracingDrain<F>(F);

impl<F: Fn(Level, &str) + Send + Sync + RefUnwindSafe> Drain for TracingDrain<F> {
    type Ok = ();
    type Err = Infallible;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Infallible> {
        use slog::KV;
        let mut line = Line(record.msg().to_string());
        // Writing to a string cannot fail, and a value that cannot be formatted should not lose the whole line.
        let _ = record.kv().serialize(record, &mut line);
        let _ = values.serialize(record, &mut line);
        (self.0)(record.level(), &line.0);
        Ok(())
    }
}

/// A log line: the message, followed by ` key=value` for each field.
struct Line(String);

impl Serializer for Line {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, " {key}={value}").map_err(slog::Error::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    #[test]
    fn message_and_fields_come_through_with_their_level() {
        let lines: Arc<Mutex<Vec<(Level, String)>>> = Arc::default();
        let seen = lines.clone();
        let keep = move |level, line: &str| seen.lock().expect("not poisoned").push((level, line.to_string()));
        let logger = Logger::root(TracingDrain(keep), slog::o!("raft_id" => 1));
        slog::warn!(logger, "became {}", "leader"; "term" => 7);
        assert_eq!(
            *lines.lock().expect("not poisoned"),
            [(Level::Warning, "became leader term=7 raft_id=1".to_string())]
        );
    }
}
