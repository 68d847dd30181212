//! Buffers this process's recent log lines for the coordinator: all warnings and errors, and info lines that belong to
//! a job. A tracing layer adds them and the heartbeat drains them.
//!
//! The buffer is bounded in lines and bytes: on overflow the oldest lines are dropped and counted. Lines contain no secrets.
//! They also quote no rows that must stay in a lower tier than the coordinator's.

use crate::clock::ForwardOnlyClock;
use crate::connector::sync::lock;
use ef_proto::features::CLUSTER;
use ef_proto::redaction::redact_log_line;
use ef_proto::rpc::LogLine;
use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::sync::{Arc, Mutex};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// The maximum number of buffered log lines: enough for a few minutes of a failing worker, and far below the message
/// size limit.
const LINES_MAX: usize = 1_000;
const BYTES_MAX: usize = 256 << 10;
/// The size limit of one buffered log message; longer ones are truncated.
const LINE_BYTES_MAX: usize = 4 << 10;

/// The modules whose lines quote no rows: they log only what the coordinator learns anyway.
const TARGETS_WITHOUT_ROWS: [&str; 3] = ["ef_worker::agent::host", "ef_worker::agent::session", "ef_tls"];

#[derive(Default)]
struct Buffer {
    lines: VecDeque<LogLine>,
    bytes: usize,
    lost: u64,
}

impl Buffer {
    fn push(&mut self, line: LogLine) {
        self.bytes += line_size_bytes(&line);
        self.lines.push_back(line);
        while self.lines.len() > LINES_MAX || self.bytes > BYTES_MAX {
            let Some(oldest) = self.lines.pop_front() else { break };
            self.bytes -= line_size_bytes(&oldest);
            self.lost += 1;
        }
    }
}

fn line_size_bytes(line: &LogLine) -> usize {
    line.message.len() + line.job.as_ref().map_or(0, String::len) + line.level.len() + size_of::<LogLine>()
}

/// A tracing layer that buffers log lines for the coordinator. Clones share the buffer.
#[derive(Clone)]
pub struct LogBufferLayer {
    clock: Arc<ForwardOnlyClock>,
    buffer: Arc<Mutex<Buffer>>,
    /// The ids of the jobs whose rows must not reach the coordinator.
    restricted_jobs: Arc<Mutex<Vec<String>>>,
}

impl LogBufferLayer {
    pub fn new(clock: Arc<ForwardOnlyClock>) -> LogBufferLayer {
        LogBufferLayer { clock, buffer: Arc::default(), restricted_jobs: Arc::default() }
    }

    /// From now on, withholds the lines that could quote a row of this job. That includes those without a job.
    pub(super) fn withhold_lines_of_job(&self, job: &str) {
        let mut restricted_jobs = lock(&self.restricted_jobs);
        if !restricted_jobs.iter().any(|known| known == job) {
            restricted_jobs.push(job.into());
        }
    }

    fn must_withhold_line(&self, target: &str, job: Option<&str>) -> bool {
        CLUSTER
            && lock(&self.restricted_jobs).iter().any(|restricted| job.is_none_or(|job| job == restricted))
            && !TARGETS_WITHOUT_ROWS.iter().any(|harmless| target.starts_with(harmless))
    }

    /// Returns the lines logged since the last call and the number of lines dropped. None if there are neither.
    pub fn take(&self) -> Option<(Vec<LogLine>, u64)> {
        let mut buffer = lock(&self.buffer);
        let Buffer { lines, lost, .. } = std::mem::take(&mut *buffer);
        if lost == 0 && lines.is_empty() { None } else { Some((lines.into(), lost)) }
    }
}

/// The id of the job that a tracing span belongs to.
struct SpanJobId(String);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for LogBufferLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut visitor = LogLineVisitor::default();
        attributes.record(&mut visitor);
        if let (Some(job), Some(span)) = (visitor.job, context.span(id)) {
            span.extensions_mut().insert(SpanJobId(job));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let level = *event.metadata().level();
        // In `tracing`, a greater level is more verbose.
        if level > Level::INFO {
            return;
        }

        let mut visitor = LogLineVisitor::default();
        event.record(&mut visitor);
        let job = visitor.job.take().or_else(|| {
            let mut spans = context.event_scope(event)?;
            spans.find_map(|span| span.extensions().get::<SpanJobId>().map(|SpanJobId(job)| job.clone()))
        });
        if level > Level::WARN && job.is_none() {
            return;
        }

        let target = event.metadata().target();
        let message = if self.must_withhold_line(target, job.as_deref()) {
            format!("a message of `{target}` is withheld, because a job has images or 'residency.columns'")
        } else {
            visitor.into_truncated_message()
        };

        let line = LogLine { at_ms: self.clock.wall_ms(), level: level.to_string(), job, message };
        lock(&self.buffer).push(line);
    }
}

/// Formats a log event: the message, then the other fields as `key=value`.
#[derive(Default)]
struct LogLineVisitor {
    job: Option<String>,
    message: String,
    fields: String,
}

impl LogLineVisitor {
    fn into_truncated_message(self) -> String {
        let mut text = self.message + &self.fields;
        if CLUSTER {
            redact_log_line(&mut text);
        }
        if text.len() > LINE_BYTES_MAX {
            text.truncate(text.floor_char_boundary(LINE_BYTES_MAX));
            text.push('…');
        }
        text
    }
}

impl Visit for LogLineVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "job" => self.job = Some(value.to_string()),
            _ => self.record_debug(field, &format_args!("{value}")),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "job" => {
                self.job = Some(format!("{value:?}"));
                Ok(())
            }
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::prelude::*;

    fn logged(log_lines: impl FnOnce()) -> (Vec<LogLine>, u64) {
        let logs = LogBufferLayer::new(Arc::new(ForwardOnlyClock::new()));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(logs.clone()), log_lines);
        let taken = logs.take().unwrap_or_default();
        assert_eq!(logs.take(), None, "taken once");
        taken
    }

    #[test]
    fn job_lines_carry_the_job_name_and_other_lines_are_kept_from_warn_level() {
        let (lines, lost) = logged(|| {
            tracing::info!("of nobody");
            tracing::warn!(code = 7, "of the worker");
            tracing::debug!(job = "a", "too fine");
            tracing::info!(job = "a", "said");
            let span = tracing::info_span!("deployment", job = %"b");
            span.in_scope(|| tracing::info_span!("below").in_scope(|| tracing::error!(why = "text", "in the span")));
        });
        let lines: Vec<_> =
            lines.iter().map(|line| (line.level.as_str(), line.job.as_deref(), line.message.as_str())).collect();
        let expected = [
            ("WARN", None, "of the worker code=7"),
            ("INFO", Some("a"), "said"),
            ("ERROR", Some("b"), "in the span why=text"),
        ];
        assert_eq!((lines, lost), (expected.to_vec(), 0));
    }

    #[test]
    fn lines_that_could_quote_a_restricted_row_are_withheld() {
        let logs = LogBufferLayer::new(Arc::new(ForwardOnlyClock::new()));
        logs.withhold_lines_of_job("cars");
        tracing::subscriber::with_default(tracing_subscriber::registry().with(logs.clone()), || {
            tracing::warn!(job = "cars", "B-XY 12");
            tracing::warn!("B-XY 12");
            tracing::warn!(job = "pumps", "pump 7");
            tracing::info!(target: "ef_worker::agent::host", job = "cars", "starts");
        });

        let (lines, _) = logs.take().expect("four lines");
        assert!(lines[..2].iter().all(|line| line.message.contains("is withheld") && !line.message.contains("B-XY")));
        assert_eq!([&lines[2].message, &lines[3].message], ["pump 7", "starts"]);
    }

    #[test]
    fn oldest_lines_are_dropped_and_counted() {
        let (lines, lost) = logged(|| (0..LINES_MAX + 5).for_each(|n| tracing::warn!("{n}")));
        assert_eq!((lines.len(), lost), (LINES_MAX, 5));
        assert_eq!(lines[0].message, "5");
        let long = "é".repeat(LINE_BYTES_MAX);
        let (lines, lost) = logged(|| (0..LINES_MAX).for_each(|_| tracing::warn!("{long}")));
        assert!(lines.iter().map(line_size_bytes).sum::<usize>() <= BYTES_MAX);
        assert_eq!(lines.len() as u64 + lost, LINES_MAX as u64);
        assert!(lines.iter().all(|line| line.message.len() <= LINE_BYTES_MAX + '…'.len_utf8()));
    }
}
