//! Keeps the messages that cannot be decoded, if the table has no error table: they are acknowledged, so nothing else has them.
//!
//! Each is a line of JSON with its whole payload. A full file replaces the previous one, so the newest messages stay. The file is
//! synced before a checkpoint lets the ingest log delete them. A message that is read again after a crash gets a second line.

use super::log::record::IngestRecord;
use crate::disk_budget::DiskBudget;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The files get the size of one file of a log with this limit: 4 MiB, and less on a small disk.
const EQUIVALENT_LOG_BYTES: u64 = 256 << 20;

/// The bounded store of one subtask's undecodable messages.
pub struct BadMessageFile {
    pub path: PathBuf,
    bytes_max: u64,
    /// Open while it has lines that are not synced.
    file: Option<File>,
}

impl BadMessageFile {
    /// Creates nothing yet.
    pub fn new(directory: &Path, subtask: u32, budget: &DiskBudget) -> BadMessageFile {
        let path = directory.join(format!("bad-messages-{subtask}.jsonl"));
        BadMessageFile { path, bytes_max: budget.file_bytes(EQUIVALENT_LOG_BYTES), file: None }
    }

    pub fn append(&mut self, record: &IngestRecord, error: &str) -> io::Result<()> {
        let mut file = match self.file.take() {
            Some(file) => file,
            None => {
                ef_store::create_directory(self.directory())?;
                File::options().append(true).create(true).mode(0o600).open(&self.path)?
            }
        };

        let length = file.metadata()?.len();
        if length >= self.bytes_max {
            file.sync_data()?;
            std::fs::rename(&self.path, self.path.with_extension("old.jsonl"))?;
            return self.append(record, error);
        }

        // A part of a line would spoil the next one too.
        let written = file.write_all(format_line(record, error).as_bytes()).inspect_err(|_| _ = file.set_len(length));
        self.file = Some(file);
        written
    }

    pub fn sync(&mut self) -> io::Result<()> {
        let Some(file) = self.file.take() else { return Ok(()) };
        file.sync_data()?;
        ef_store::sync_directory(self.directory())
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }
}

fn format_line(record: &IngestRecord, error: &str) -> String {
    let quote = |text: &str| serde_json::Value::from(text);
    let topic = quote(&String::from_utf8_lossy(record.topic));
    let mut line = format!("{{\"received_ms\":{},\"topic\":{topic},\"error\":{},", record.received_ms, quote(error));

    if let Ok(text) = std::str::from_utf8(record.payload) {
        _ = write!(line, "\"payload\":{}", quote(text));
    } else {
        line.push_str("\"payload_hex\":\"");
        record.payload.iter().for_each(|byte| _ = write!(line, "{byte:02x}"));
        line.push('"');
    }
    line + "}\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mqtt::log::record::IngestRecordKind;

    fn message(payload: &[u8]) -> IngestRecord<'_> {
        IngestRecord { topic: b"a/\"b", payload, ..IngestRecord::change(IngestRecordKind::Message, 0, 5) }
    }

    #[test]
    fn any_payload_is_kept_whole() {
        assert_eq!(
            format_line(&message(b"x\n\"y"), "no"),
            "{\"received_ms\":5,\"topic\":\"a/\\\"b\",\"error\":\"no\",\"payload\":\"x\\n\\\"y\"}\n"
        );
        assert!(format_line(&message(b"\xff\x00"), "no").ends_with(",\"payload_hex\":\"ff00\"}\n"));
    }

    #[test]
    fn flood_keeps_the_newest_messages_within_two_files() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = BadMessageFile::new(directory.path(), 0, &DiskBudget::default());
        store.bytes_max = 1_000;
        (0..200).for_each(|id| store.append(&message(format!("#{id}#").as_bytes()), "no").unwrap());
        store.sync().unwrap();

        let files = std::fs::read_dir(directory.path()).unwrap();
        let kept: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        assert!(kept.len() < 2_200 && (185..200).all(|id| kept.contains(&format!("#{id}#"))), "{kept}");
    }
}
