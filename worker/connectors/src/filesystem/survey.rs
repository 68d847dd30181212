//! Caches information about the files of a monitored path between scans. A file is opened to read its first row only
//! when it is new or has changed.

use super::content::{self, FilePreamble};
use super::identity::ScannedFile;
use super::listing::{FileCodec, InodeId, ListedFile};
use super::names;
use ef_proto::connector::FileCompression;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::path::Path;

/// A file that has not changed for this long counts as complete.
const SETTLED_MS: i64 = 10_000;

/// Caches each monitored file's first-row checksum between scans, so that unchanged files are not opened again.
pub(super) struct FileScanCache {
    compression: FileCompression,
    top: FilePreamble,
    looks: HashMap<String, CachedFileInfo>,
    scans: u64,
}

/// The results of earlier directory scans for one monitored file, such as the checksum of its first row.
struct CachedFileInfo {
    state: (InodeId, u64, i64),
    codec: FileCodec,
    row: Option<u32>,
    since: i64,
    scan: u64,
    reported: bool,
}

impl FileScanCache {
    pub fn new(compression: FileCompression, top: FilePreamble) -> FileScanCache {
        FileScanCache { compression, top, looks: HashMap::new(), scans: 0 }
    }

    /// Starts a directory scan, and forgets files that the previous scan did not find.
    pub fn begin(&mut self) {
        let scan = self.scans;
        self.looks.retain(|_, look| look.scan == scan);
        self.scans += 1;
    }

    pub fn look(&mut self, mut file: ListedFile, followed: bool, now: i64) -> ScannedFile {
        let state = (file.id, file.size, file.modified_ms);
        let scan = self.scans;
        let known = self.looks.get_mut(&file.path).filter(|look| look.state == state);
        let paused = known.as_ref().is_some_and(|look| look.scan < scan);

        let look = match known {
            Some(look) => {
                look.scan = scan;
                look
            }
            None => {
                if self.compression == FileCompression::Auto && file.codec == FileCodec::Plain && file.regular {
                    file.codec = content::packing(&file);
                }
                // Checksum the first row only for regular files: a pipe cannot be read twice.
                let row = if file.regular { content::first_row(&file, &self.top) } else { Some(of_inode(file.id.1)) };
                let look = CachedFileInfo { state, codec: file.codec, row, since: now, scan, reported: false };
                self.looks.entry(file.path.clone()).insert_entry(look).into_mut()
            }
        };

        let settled = now - look.since >= SETTLED_MS;
        ScannedFile { file: ListedFile { codec: look.codec, ..file }, followed, row: look.row, paused, settled }
    }

    /// Finds files that may be renamed or copied versions of the `missing` files: those in the same directory with the
    /// same inode or a derived name. `paths` are the files that are already known.
    pub fn beside(&mut self, missing: &[&ListedFile], paths: &mut HashSet<String>, now: i64) -> Vec<ScannedFile> {
        let mut directories: BTreeMap<&Path, Vec<&ListedFile>> = BTreeMap::new();
        for file in missing {
            directories.entry(Path::new(&file.path).parent().unwrap_or(Path::new(""))).or_default().push(file);
        }

        let mut found = Vec::new();
        for (directory, missing) in directories {
            let here = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
            for entry in fs::read_dir(here).into_iter().flatten().flatten() {
                let path = directory.join(entry.file_name());
                let Some(path) = path.to_str().filter(|path| !paths.contains(*path)) else { continue };
                let Ok(file) = ListedFile::look(path, self.compression) else { continue };
                let may_be = |lost: &&ListedFile| lost.id.1 == file.id.1 || names::is_successor(path, &lost.path);
                if file.regular && missing.iter().any(may_be) {
                    paths.insert(path.to_string());
                    found.push(self.look(file, false, now));
                }
            }
        }
        found
    }

    /// For how long a file has not changed.
    pub fn unchanged_ms(&self, path: &str, now: i64) -> i64 {
        self.looks.get(path).map_or(0, |look| now - look.since)
    }

    /// Whether to log a message about this file. Returns true only once until the file changes.
    pub fn report_once(&mut self, path: &str) -> bool {
        self.looks.get_mut(path).is_some_and(|look| !std::mem::replace(&mut look.reported, true))
    }
}

/// Derives a file's identifying checksum from its inode, when that of its first row is unavailable: for a pipe, or in
/// an old checkpoint.
pub(super) fn of_inode(inode: u64) -> u32 {
    crc32fast::hash(&inode.to_le_bytes())
}
