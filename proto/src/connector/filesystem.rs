//! The options of `filesystem` sources and sinks, as a plan stores them.

use serde::{Deserialize, Serialize};

/// Options of the `filesystem` source, which reads rows from files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FilesystemSourceOptions {
    /// One file, a directory (all files below it whose names start with neither `.` nor `_`), or a glob. Relative to
    /// the working directory of the process that reads.
    pub path: String,
    /// How often to look for new files and new lines. `None`: the source is bounded.
    pub monitor_interval_ms: Option<u64>,
    pub compression: FileCompression,
    /// Uncompressed files larger than this are split for parallel reading. `'source.split-size'`, default 16 MiB.
    pub split_bytes: u64,
    /// `'source.on-truncated-archive'`: whether a truncated compressed file yields the rows before the cut, or fails
    /// the job. `None`: a bounded source fails; an unbounded source emits the rows and a warning, because the file may
    /// still be being written.
    #[serde(default)]
    pub keep_truncated: Option<bool>,
}

/// The compression of a table's files (the option `'compression'`). Unless it is set, it is detected from the file
/// extension (`.gz`, `.zst`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileCompression {
    Auto,
    None,
    Gzip,
    Zstd,
}

/// Options of the `filesystem` sink, which writes `<path>/part-<job>-<incarnation>-<subtask>-<counter>.<ext>`. A file
/// is renamed from its hidden in-progress name only when the checkpoint that closed it has completed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FilesystemSinkOptions {
    pub path: String,
    /// `'sink.rolling-policy.file-size'`, default 128 MiB.
    pub rolling_bytes: u64,
    /// `'sink.rolling-policy.rollover-interval'`, default 30 min.
    pub rolling_interval_ms: u64,
    pub compression: FileCompression,
    /// `'sink.allow-output-rewind'`.
    #[serde(default)]
    pub allows_rewind: bool,
}
