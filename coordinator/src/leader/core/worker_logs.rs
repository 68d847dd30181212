//! The recent log lines of all workers, which `efctl logs` reads.

use ef_proto::ids::WorkerId;
use ef_proto::rpc::LogLine;
use std::collections::VecDeque;

/// Number of log lines retained, across all workers.
const LOG_LINES_MAX: usize = 20_000;

/// A ring buffer of log lines, numbered in the order of their arrival.
#[derive(Default)]
pub struct WorkerLogs {
    entries: VecDeque<WorkerLogEntry>,
    last_sequence: u64,
}

/// A log line with the worker that sent it.
pub struct WorkerLogEntry {
    pub sequence: u64,
    pub worker: WorkerId,
    pub line: LogLine,
}

impl WorkerLogs {
    /// Appends a worker's lines, and a warning if it has `lost` others.
    pub fn append_lines(&mut self, worker: &WorkerId, mut lines: Vec<LogLine>, lost: u64) {
        if lost > 0 {
            lines.push(LogLine {
                at_ms: lines.last().map_or(0, |line| line.at_ms),
                level: "WARN".into(),
                job: None,
                message: format!("{lost} log lines were dropped because they did not fit into the worker's buffer"),
            });
        }

        for line in lines {
            self.last_sequence += 1;
            if self.entries.len() == LOG_LINES_MAX {
                self.entries.pop_front();
            }
            self.entries.push_back(WorkerLogEntry { sequence: self.last_sequence, worker: worker.clone(), line });
        }
    }

    pub fn iter_newest_first(&self) -> impl Iterator<Item = &WorkerLogEntry> {
        self.entries.iter().rev()
    }

    pub fn last_sequence(&self) -> u64 {
        self.last_sequence
    }
}
