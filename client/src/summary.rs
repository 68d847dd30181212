//! The summary of a run, for `--summary-json` and the table printed at its end.

use crate::show::counters::{amount, shown};
use ef_proto::counters::{Counter, CounterKind, CounterValues};
use serde::{Serialize, Serializer};
use std::fmt;

/// The outcome and metrics of one run of a job, as written by `--summary-json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Summary {
    pub job: String,
    /// `finished`, `stopped` or `failed`.
    pub status: String,
    pub error: Option<String>,
    /// The checkpoint that the run started from.
    pub restored_epoch: Option<u64>,
    pub sources: Vec<Table>,
    pub sinks: Vec<Table>,
    /// Rows that came too late for every window, per operator that saw any.
    pub late: Vec<Late>,
    /// All user-facing counters and the tasks' time counters, by name.
    #[serde(flatten)]
    pub counts: Figures,
    /// The first input field that could not be decoded.
    pub failed_field: Option<String>,
    /// The first timestamp that was too far ahead to advance event time (`'watermark.max-ahead'`).
    pub ahead_time: Option<String>,
    pub elapsed_seconds: f64,
    pub cpu_seconds: f64,
    pub peak_rss_bytes: u64,
    pub checkpoints: Checkpoints,
    /// This field and the following ones duplicate single values of `counts`, for applications that read them by name.
    #[serde(skip)]
    pub late_rows: u64,
    #[serde(skip)]
    pub null_time_rows: u64,
    #[serde(skip)]
    pub dropped_rows: u64,
    #[serde(skip)]
    pub failed_rows: u64,
    #[serde(skip)]
    pub failed_fields: u64,
    #[serde(skip)]
    pub ahead_rows: u64,
    #[serde(skip)]
    pub tombstones: u64,
    #[serde(skip)]
    pub connection_errors: u64,
    #[serde(skip)]
    pub commit_failures: u64,
    #[serde(skip)]
    pub duplicates: u64,
    #[serde(skip)]
    pub lost_messages: u64,
    #[serde(skip)]
    pub lost_bytes: u64,
}

impl Summary {
    /// Sets `counts` and the fields that duplicate its values.
    pub(crate) fn count(&mut self, counts: CounterValues) {
        self.late_rows = counts[Counter::LateRows];
        self.null_time_rows = counts[Counter::NullTimeRows];
        self.dropped_rows = counts[Counter::DroppedRows];
        self.failed_rows = counts[Counter::BadRows];
        self.failed_fields = counts[Counter::FailedFields];
        self.ahead_rows = counts[Counter::AheadRows];
        self.tombstones = counts[Counter::Tombstones];
        self.connection_errors = counts[Counter::ConnectionErrors];
        self.commit_failures = counts[Counter::CommitFailures];
        self.duplicates = counts[Counter::Duplicates];
        self.lost_messages = counts[Counter::LostRows];
        self.lost_bytes = counts[Counter::LostBytes];
        self.counts = Figures(counts);
    }
}

/// A job's counter values in the JSON summary, serialized with one field per counter, including those that are 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures(pub CounterValues);

/// Older field names of counters, which are still written for compatibility.
const OLD_NAMES: [(Counter, &str); 2] = [(Counter::BadRows, "failed_rows"), (Counter::LostRows, "lost_messages")];

impl Serialize for Figures {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let named = Counter::ALL.into_iter().filter(|counter| counter.is_told() || counter.kind() == CounterKind::Time);
        let all = named.map(|counter| (counter, counter.name())).chain(OLD_NAMES);
        serializer.collect_map(all.map(|(counter, name)| (name, self.0[counter])))
    }
}

/// The rows and bytes that a run has read from or written to one SQL table.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Table {
    pub table: String,
    pub rows: u64,
    pub bytes: u64,
}

/// The number of late rows at one operator.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Late {
    pub operator: String,
    pub rows: u64,
}

/// The checkpoint statistics of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Checkpoints {
    pub completed: u64,
    pub failed: u64,
    pub last_epoch: Option<u64>,
    pub last_duration_ms: u64,
    pub last_bytes: u64,
}

/// Formats a count, such as `12.3 M`, `4.5 k` or `17`.
pub fn count(n: u64) -> String {
    match n {
        0..10_000 => n.to_string(),
        10_000..10_000_000 => format!("{:.1} k", n as f64 / 1e3),
        _ => format!("{:.1} M", n as f64 / 1e6),
    }
}

/// Formats a size, such as `12.3 MB`.
pub fn bytes(n: u64) -> String {
    match n {
        0..10_000 => format!("{n} B"),
        10_000..10_000_000 => format!("{:.1} kB", n as f64 / 1e3),
        10_000_000..10_000_000_000 => format!("{:.1} MB", n as f64 / 1e6),
        _ => format!("{:.1} GB", n as f64 / 1e9),
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.sources.iter().chain(&self.sinks).map(|t| t.table.len()).max().unwrap_or(0).max(8);
        writeln!(f, "{} {} in {:.2} s", self.job, self.status, self.elapsed_seconds)?;
        writeln!(f, "  {:<6} {:<width$} {:>12} {:>10}", "", "table", "rows", "bytes")?;
        for (kind, tables) in [("source", &self.sources), ("sink", &self.sinks)] {
            for table in tables {
                writeln!(f, "  {kind:<6} {:<width$} {:>12} {:>10}", table.table, table.rows, bytes(table.bytes))?;
            }
        }

        let late = self.late.iter().map(|late| format!("{} in {}", late.rows, late.operator)).collect::<Vec<_>>();
        for (counter, value) in self.counts.0.iter().filter(|(counter, _)| counter.is_told()) {
            let more = match counter {
                Counter::LateRows => Some(late.join(", ")),
                Counter::FailedFields => self.failed_field.as_ref().map(|first| format!("the first: {first}")),
                Counter::AheadRows => {
                    self.ahead_time.as_ref().map(|first| format!("the first such row has the timestamp {first}"))
                }
                _ => None,
            };
            let more = more.map_or_else(String::new, |more| format!(" ({more})"));
            writeln!(f, "  {counter}: {}{more}. {}", amount(counter, value), counter.help())?;
        }

        let time = shown(&self.counts.0, |counter| !counter.is_told());
        if !time.is_empty() {
            writeln!(f, "  tasks: {time}")?;
        }
        if let Some(epoch) = self.restored_epoch {
            writeln!(f, "  resumed from checkpoint {epoch}")?;
        }

        let c = &self.checkpoints;
        write!(f, "  checkpoints: {} completed, {} failed", c.completed, c.failed)?;
        if let Some(epoch) = c.last_epoch {
            write!(f, "; last {epoch}, {} ms, {}", c.last_duration_ms, bytes(c.last_bytes))?;
        }

        writeln!(f)?;
        write!(f, "  cpu {:.2} s, peak memory {}", self.cpu_seconds, bytes(self.peak_rss_bytes))
    }
}
