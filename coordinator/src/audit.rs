//! The audit log: one JSON line for each change to the cluster (a decision of the leader) that an API caller caused.
//! The author is stored in the same replicated log
//! entry as the decision, so no decision can lack one.
//!
//! Each line contains the hash of the previous line, and the replicated state contains the hash of the last line, so an
//! altered, removed or inserted line is detected. Lines are derived only from the replicated log, so lines lost since
//! the last snapshot are written again. A coordinator that starts from another one's snapshot fetches the earlier lines
//! from its peers.

use ef_proto::error::{Error, ErrorCode};
use ef_tls::fingerprint;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The audit log's name in the data directory.
#[cfg(feature = "cluster")]
pub const FILE: &str = "audit.jsonl";

/// Upper bound on a line's length, far above a line with the longest names.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// If no peer has filled a gap when this many later lines are waiting, they are written, and the gap stays visible.
const LATER_MAX: usize = 10_000;

/// The API caller that caused a change, as recorded in the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditAuthor {
    pub name: String,
    /// The request id, which also appears in the coordinator's log output.
    pub call: String,
    pub at_ms: u64,
}

/// The end of the audit log's hash chain, in which each line contains the hash of the previous line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditChainHead {
    /// The index of the replicated log entry that the last audit line was derived from.
    pub index: u64,
    pub hash: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Line {
    index: u64,
    at_ms: u64,
    who: String,
    call: String,
    /// The kind of change that the audit line records, such as `cancel`.
    what: String,
    /// The job, worker, token or savepoint that the audited change concerns.
    on: String,
    before: String,
}

impl AuditChainHead {
    /// Builds the next audit log line and advances the log's hash chain. The line records only the command's kind and
    /// what it acts on, never its SQL.
    pub fn extend(&mut self, index: u64, author: &AuditAuthor, command: &impl Serialize) -> String {
        let command = serde_json::to_value(command).expect("plain data always serializes");
        let (what, on) = summary(&command);
        let AuditAuthor { name: who, call, at_ms } = author.clone();
        let line = Line { index, at_ms, who, call, what, on, before: std::mem::take(&mut self.hash) };
        let text = serde_json::to_string(&line).expect("plain data always serializes");
        (self.index, self.hash) = (index, fingerprint(text.as_bytes()).to_string());
        text
    }
}

/// Parses an audit log line and returns the kind of change and what it acts on, such as `cancel` and a job name.
pub fn parse_action_and_target(line: &str) -> (String, String) {
    serde_json::from_str(line).map(|line: Line| (line.what, line.on)).unwrap_or_default()
}

/// Extracts a command's kind and target for the audit log: `{"cancel": {"job": "hot-1", …}}` gives `cancel` and
/// `hot-1`. For a command about access or coordinators, the kind is that of the nested change.
fn summary(command: &serde_json::Value) -> (String, String) {
    let Some((kind, inner)) = command.as_object().and_then(|command| command.iter().next()) else {
        return (command.as_str().unwrap_or_default().into(), String::new());
    };
    if matches!(kind.as_str(), "access" | "group" | "fleet") {
        return summary(inner);
    }
    let on = ["job", "worker", "id", "name", "release"].iter().find_map(|key| inner.get(key)?.as_str());
    (kind.clone(), on.unwrap_or_default().into())
}

/// The audit log file of one coordinator.
#[derive(Debug)]
pub struct AuditLog {
    path: PathBuf,
    file: File,
    /// The index of the replicated log entry from which the most recent audit line was derived.
    index: u64,
    bytes: u64,
    /// Lines that could not be written yet, for example because the disk is full.
    waiting: String,
    gap: Option<Gap>,
}

/// The file lacks lines up to the log index `through`.
#[derive(Debug)]
struct Gap {
    through: u64,
    /// The later lines with their indexes, which are written once the gap is filled.
    later: Vec<(u64, String)>,
}

/// An audit log that the leader's loop writes and the link to the other coordinators completes.
pub type SharedAuditLog = std::sync::Arc<std::sync::Mutex<AuditLog>>;

impl AuditLog {
    pub fn open(path: &Path) -> Result<AuditLog, Error> {
        let failed = |e| Error::new(ErrorCode::Unavailable, format!("cannot write {}: {e}", path.display()));
        let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path).map_err(failed)?;
        let length = file.metadata().map_err(failed)?.len();
        let from = length.saturating_sub(LINE_BYTES_MAX);
        let mut end = Vec::new();
        file.seek(SeekFrom::Start(from)).and_then(|_| file.read_to_end(&mut end)).map_err(failed)?;

        // A crash may have left a partial last line in the audit log. Truncate it; replaying the replicated log writes it again.
        let whole = end.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let last = end[..whole].split(|byte| *byte == b'\n').rev().find(|line| !line.is_empty());
        let index = last.and_then(|line| serde_json::from_slice::<Line>(line).ok()).map_or(0, |line| line.index);
        let bytes = from + whole as u64;
        file.set_len(bytes).map_err(failed)?;
        Ok(AuditLog { path: path.into(), file, index, bytes, waiting: String::new(), gap: None })
    }

    /// Notes that the replicated state was replaced by a snapshot whose audit log ends at `head`.
    pub fn expect_lines(&mut self, head: &AuditChainHead) {
        self.gap = (head.index > self.index).then(|| Gap { through: head.index, later: Vec::new() });
    }

    /// If lines are missing: the log index of the file's last line.
    pub fn missing_after(&self) -> Option<u64> {
        self.gap.as_ref().map(|_| self.index)
    }

    /// The log index up to which the file is complete.
    pub fn through(&self) -> u64 {
        self.index
    }

    /// Appends the lines that a peer has returned from [`lines_after`], which are all its lines up to the index `through`.
    pub fn fill(&mut self, lines: &str, through: u64) -> Result<(), Error> {
        let Some(gap) = self.gap.take() else { return Ok(()) };
        // A line that cannot be parsed is not copied, and the chain shows that it is missing.
        let fetched = lines.lines().filter_map(|line| Some((index_of(line)?, line)));
        fetched.filter(|(index, _)| *index <= gap.through).for_each(|(index, line)| self.queue(index, line));
        if through >= gap.through {
            gap.later.iter().for_each(|(index, line)| self.queue(*index, line))
        } else {
            self.gap = Some(gap)
        }
        self.sync()
    }

    /// Appends a line. After an error the line stays buffered, and is written with the next one or by [`AuditLog::sync`].
    pub fn append_audit_line(&mut self, index: u64, line: &str) -> Result<(), Error> {
        match &mut self.gap {
            Some(gap) if gap.later.len() < LATER_MAX => gap.later.push((index, line.into())),
            _ => {
                let later = self.gap.take().map(|gap| gap.later).unwrap_or_default();
                later.iter().for_each(|(index, line)| self.queue(*index, line));
                self.queue(index, line);
            }
        }
        self.flush().map_err(|e| self.failed(&e))
    }

    fn queue(&mut self, index: u64, line: &str) {
        // A line with a lower index is already in the file, and is being replayed at startup.
        if index > self.index {
            self.index = index;
            self.waiting.extend([line, "\n"]);
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        if let Err(error) = self.file.write_all(self.waiting.as_bytes()) {
            // After the failed write, remove any partly written lines from the file.
            self.file.set_len(self.bytes)?;
            return Err(error);
        }
        self.bytes += self.waiting.len() as u64;
        self.waiting.clear();
        Ok(())
    }

    /// Flushes and fsyncs the audit log. Must succeed before the replicated log is compacted, because lost audit lines
    /// are regenerated from its entries.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.flush().and_then(|()| self.file.sync_all()).map_err(|e| self.failed(&e))
    }

    fn failed(&self, error: &std::io::Error) -> Error {
        Error::new(ErrorCode::Unavailable, format!("cannot write {}: {error}", self.path.display()))
    }
}

/// The index of the replicated log entry that an audit log line was derived from.
pub fn index_of(line: &str) -> Option<u64> {
    serde_json::from_str(line).ok().map(|line: Line| line.index)
}

/// Reads the lines after the log index `after`, until they exceed `bytes_max`. If more follow, also returns the index of
/// the last line that was read.
#[cfg(any(test, feature = "cluster"))]
pub fn lines_after(path: &Path, after: u64, bytes_max: usize) -> std::io::Result<(String, Option<u64>)> {
    let mut text = String::new();
    for line in BufReader::new(File::open(path)?).split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        let Some(index) = index_of(&line).filter(|index| *index > after) else { continue };
        text.extend([&*line, "\n"]);
        if text.len() > bytes_max {
            return Ok((text, Some(index)));
        }
    }
    Ok((text, None))
}

/// Reads the lines after line number `after` and verifies each against the hash chain; the last one must match `head`.
/// Stops when `take` returns false.
pub fn read(
    path: &Path,
    after: u64,
    head: &AuditChainHead,
    mut take: impl FnMut(String, String) -> bool,
) -> Result<(), Error> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound && head.index == 0 => return Ok(()),
        Err(e) => return Err(Error::corrupt(format!("cannot read {}: {e}", path.display()))),
    };
    let mut before = String::new();
    let mut number = 0;
    let mut last = 0;

    for text in BufReader::new(file).lines() {
        let text = text.map_err(|e| Error::corrupt(format!("cannot read {}: {e}", path.display())))?;
        let line = serde_json::from_str::<Line>(&text);
        // Stop at an audit line that was appended after the caller's snapshot of the log's end (`head`).
        if line.as_ref().is_ok_and(|line| line.index > head.index) {
            break;
        }

        (number, last) = (number + 1, line.as_ref().map_or(last, |line| line.index));
        let fault = match line {
            Err(_) => "this line was altered after it was written to the audit log".into(),
            Ok(line) if line.before != before => {
                "a line before this one was altered, removed or added in the audit log".into()
            }
            Ok(line) if line.index == head.index && fingerprint(text.as_bytes()).to_string() != head.hash => {
                "this line was altered: the replicated log records a different last line".into()
            }
            Ok(_) => String::new(),
        };

        before = fingerprint(text.as_bytes()).to_string();
        if number > after && !take(text, fault) {
            return Ok(());
        }
    }

    if last != head.index {
        take(String::new(), "lines are missing at the end of the audit log".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn write(path: &Path, lines: u64) -> AuditChainHead {
        let (mut head, mut audit) = (AuditChainHead::default(), AuditLog::open(path).expect("writable"));
        for index in 1..=lines {
            let author = AuditAuthor { name: format!("anna{index}"), call: "c".into(), at_ms: index };
            let line = head.extend(index, &author, &json!({ "cancel": { "job": "hot", "sql": "secret" } }));
            assert!(!line.contains("secret"), "{line}");
            audit.append_audit_line(index, &line).expect("writable");
        }
        head
    }

    fn faults(path: &Path, head: &AuditChainHead) -> Vec<usize> {
        let mut faults = Vec::new();
        let mut number = 0;
        read(path, 0, head, |_, fault| {
            number += 1;
            if !fault.is_empty() {
                faults.push(number);
            }
            true
        })
        .expect("readable");
        faults
    }

    #[test]
    fn altered_added_or_removed_line_is_detected() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("audit.jsonl");
        let head = write(&path, 5);
        let text = std::fs::read_to_string(&path).expect("readable");
        assert_eq!(faults(&path, &head), [0usize; 0]);
        let lines: Vec<&str> = text.lines().collect();
        let altered = |change: &dyn Fn(&mut Vec<String>)| {
            let mut lines: Vec<String> = lines.iter().map(|line| line.to_string()).collect();
            change(&mut lines);
            std::fs::write(&path, lines.iter().map(|line| format!("{line}\n")).collect::<String>()).expect("writable");
            faults(&path, &head)
        };
        assert_eq!(altered(&|lines| lines[1] = lines[1].replace("anna2", "bert")), [3]);
        assert_eq!(altered(&|lines| lines[4] = lines[4].replace("anna5", "bert")), [5]);
        assert_eq!(altered(&|lines| drop(lines.remove(2))), [3]);
        assert_eq!(altered(&|lines| drop(lines.pop())), [5]);
        assert_eq!(altered(&|lines| lines.insert(1, lines[1].clone())), [3]);
        assert_eq!(altered(&|lines| lines[0] = "x".into()), [1, 2]);
    }

    #[test]
    fn lines_before_a_snapshot_are_fetched_in_parts_and_later_ones_wait() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let [peer, own] = ["peer", "own"].map(|name| directory.path().join(name));
        let snapshot = write(&peer, 7);
        let head = write(&peer, 9);
        write(&own, 2);
        let mut audit = AuditLog::open(&own).expect("writable");
        audit.expect_lines(&snapshot);
        let whole = std::fs::read_to_string(&peer).expect("readable");
        (8..)
            .zip(whole.lines().skip(7))
            .for_each(|(index, line)| audit.append_audit_line(index, line).expect("writable"));
        while let Some(after) = audit.missing_after() {
            let (lines, cut_at) = lines_after(&peer, after, 200).expect("readable");
            audit.fill(&lines, cut_at.unwrap_or(head.index)).expect("writable");
        }
        assert_eq!(std::fs::read_to_string(&own).expect("readable"), whole);
    }

    #[test]
    fn replay_writes_each_line_once_and_repairs_a_partial_line() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("audit.jsonl");
        let head = write(&path, 4);
        let whole = std::fs::read(&path).expect("readable");
        std::fs::write(&path, &whole[..whole.len() - 7]).expect("writable");
        assert_eq!(write(&path, 4), head);
        assert_eq!(std::fs::read(&path).expect("readable"), whole);
    }
}
