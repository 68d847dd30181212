//! The log lines that a coordinator has received from sites. The newest are kept in memory and in two files on its disk.

use ef_proto::placement::fits;
use ef_proto::wire::generated::control::{SiteLogLine, SiteLogLines, SiteLogsRequest};
use std::collections::VecDeque;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const LINES_MAX: usize = 20_000;
/// The size at which the file replaces the previous one.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// A line that equals one of this many latest ones is a repetition after a lost response.
const REPEATS_WITHIN: usize = 2_000;
/// Maximum number of characters of a message.
const MESSAGE_CHARS_MAX: usize = 500;
/// Maximum number of lines in one response, which keeps it under the size limit of gRPC.
const RESPONSE_LINES_MAX: usize = 5_000;

/// Shortens a message, and replaces the characters with which it could forge other lines or control a terminal.
pub fn printable(message: &str) -> String {
    let mut chars = message.chars().map(|c| if c.is_control() { ' ' } else { c });
    let kept: String = chars.by_ref().take(MESSAGE_CHARS_MAX).collect();
    if chars.next().is_some() { kept + "…" } else { kept }
}

pub struct SiteLog {
    path: PathBuf,
    lines: VecDeque<SiteLogLine>,
    /// The sequence number of the last line.
    sequence: u64,
}

impl SiteLog {
    /// Opens the log, and skips lines that a crash has left incomplete.
    pub fn open(data_dir: &Path) -> SiteLog {
        let mut log = SiteLog { path: data_dir.join("site-logs.jsonl"), lines: VecDeque::new(), sequence: 0 };
        for path in [log.previous(), log.path.clone()] {
            let text = fs::read(path).unwrap_or_default();
            text.split(|byte| *byte == b'\n')
                .filter_map(|line| serde_json::from_slice(line).ok())
                .for_each(|line| log.push(line));
        }
        log
    }

    fn previous(&self) -> PathBuf {
        self.path.with_extension("previous.jsonl")
    }

    fn push(&mut self, line: SiteLogLine) {
        self.lines.drain(..self.lines.len().saturating_sub(LINES_MAX - 1));
        self.lines.push_back(line);
        self.sequence += 1;
    }

    /// Stores the lines that are new, and returns them.
    pub fn append(&mut self, mut lines: Vec<SiteLogLine>) -> io::Result<Vec<SiteLogLine>> {
        lines.retain(|line| !self.lines.iter().rev().take(REPEATS_WITHIN).any(|known| known == line));
        if lines.is_empty() {
            return Ok(lines);
        }
        if fs::metadata(&self.path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
            fs::rename(&self.path, self.previous())?;
        }
        let text: String = lines.iter().map(|line| serde_json::to_string(line).expect("plain data") + "\n").collect();
        ef_store::write_privately().create(true).append(true).open(&self.path)?.write_all(text.as_bytes())?;
        lines.iter().for_each(|line| self.push(line.clone()));
        Ok(lines)
    }

    pub fn query(&self, request: &SiteLogsRequest) -> SiteLogLines {
        // A sequence number from before a restart, or from another leader, may be ahead.
        let newer = self.sequence.saturating_sub(request.after) as usize;
        let of_site = self
            .lines
            .iter()
            .rev()
            .take(newer)
            .filter(|line| request.site.is_empty() || fits(&request.site, &line.site));
        let most = if request.tail == 0 { RESPONSE_LINES_MAX } else { RESPONSE_LINES_MAX.min(request.tail as usize) };
        let mut lines: Vec<SiteLogLine> = of_site.take(most).cloned().collect();
        lines.reverse();
        SiteLogLines { lines, upto: self.sequence }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_survive_a_restart_and_a_repeated_report_adds_none() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let line =
            |site: &str| SiteLogLine { site: site.into(), message: printable("a\nb\u{1b}[2J"), ..Default::default() };
        SiteLog::open(directory.path()).append(vec![line("a/1"), line("b")]).expect("written");
        let mut log = SiteLog::open(directory.path());
        assert_eq!(log.append(vec![line("b"), line("a/2")]).expect("written"), [line("a/2")]);
        let query = |after| log.query(&SiteLogsRequest { site: "a/*".into(), after, tail: 0 }).lines;
        assert_eq!((query(0), query(1), query(9)), (vec![line("a/1"), line("a/2")], vec![line("a/2")], vec![]));
        assert_eq!(line("b").message, "a b [2J");
    }
}
