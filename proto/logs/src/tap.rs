//! A copy of this process's log lines, for a site that sends them to its parent.

use ef_proto::redaction::redact_log_line;
use std::fmt::{Debug, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// Maximum number of lines between two calls of [`take_tapped_lines`]. Further ones are only counted.
const LINES_MAX: usize = 1000;

/// A line of this process's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TappedLine {
    pub level: Level,
    /// The module that has written the line.
    pub target: &'static str,
    pub message: String,
}

struct Tap {
    level: Option<Level>,
    lines: Vec<TappedLine>,
    dropped: u64,
}

static TAP: Mutex<Tap> = Mutex::new(Tap { level: None, lines: Vec::new(), dropped: 0 });

fn lock() -> MutexGuard<'static, Tap> {
    TAP.lock().unwrap_or_else(PoisonError::into_inner)
}

/// From now on, keeps a copy of the lines that have at least this severity.
pub fn tap(level: Level) {
    lock().level = Some(level);
}

/// Returns the lines since the last call, and the number of those that did not fit.
pub fn take_tapped_lines() -> (Vec<TappedLine>, u64) {
    let mut tap = lock();
    (std::mem::take(&mut tap.lines), std::mem::take(&mut tap.dropped))
}

pub(crate) struct TapLayer;

impl<S: Subscriber> Layer<S> for TapLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        let target = event.metadata().target();
        if lock().level.is_none_or(|tapped| level > tapped) {
            return;
        }

        let mut fields = Fields::default();
        event.record(&mut fields);
        let mut message = fields.message + &fields.others;
        redact_log_line(&mut message);

        let mut tap = lock();
        if tap.lines.len() < LINES_MAX {
            tap.lines.push(TappedLine { level, target, message })
        } else {
            tap.dropped += 1
        }
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    others: String,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.others, " {name}={value:?}"),
        };
    }
}
