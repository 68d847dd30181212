//! Decides which file is which in a monitored path, from one scan to the next and from a checkpoint to a restart. This
//! is a pure function: `follow` gathers its input and applies its decisions.
//!
//! A file is identified by its content, not by its name or inode. A known file, from which rows were read, continues
//!
//! 1. at its path, if the file there begins with all that was read: it grew, or was replaced by a longer copy of itself
//!    (rsync, an editor, a file system whose inode numbers change)
//! 2. else under the current name of its inode: it was renamed
//! 3. else in a copy that is named after it: rotation copied and truncated it, or compressed it
//!
//! Otherwise it is gone, and its unread rows are lost. A file at its path is then a new file, which is read from its start.
//!
//! Every other file is new, unless it is a copy of a known file that still exists, whose rows are not read again. A
//! copy that is longer than its original, or continues differently, is a new file.
//!
//! While the job was stopped, a file may have been rotated several times. If the known file is found beside the
//! monitored path, files that are named after it and were written later are also new.
//!
//! Two cases are ambiguous. A file that was truncated to a part of what had been read, or changed within that part, is
//! refused if at least its first kilobyte is the same. With less in common it is treated as a new file, with a warning.

use super::listing::{FileCodec, InodeId, ListedFile};
use super::names;
use ef_proto::compact::CompactSort;
use std::collections::{HashMap, HashSet};

/// Two different files are assumed never to begin with this many equal bytes by coincidence.
pub(super) const DISTINCTIVE_BYTES: u64 = 64;

/// A file that the file source is already tracking, to be matched with the files that a new directory scan finds.
#[derive(Clone, Debug)]
pub(super) struct KnownFile<'a> {
    pub path: &'a str,
    pub id: InodeId,
    /// Checksum of the file's first row; None if restored from a checkpoint of an older EdgeFlow version.
    pub row: Option<u32>,
    /// Number of bytes of the file's content that were read.
    pub read: u64,
    /// Whether the file still has a name in some directory (is not deleted), according to its open handle.
    pub has_name: bool,
    /// The file's last known size and modification time, set once several directory scans have not found it.
    pub left: Option<(u64, i64)>,
    /// Whether the file's position comes from a restored checkpoint, and this is the first directory scan since the restore.
    pub resumed: bool,
}

/// A file that the file source found in a periodic scan of its monitored path.
#[derive(Clone, Debug)]
pub(super) struct ScannedFile {
    pub file: ListedFile,
    /// Whether the file is inside the monitored path. A file outside can only continue a file that is already tracked.
    pub followed: bool,
    /// Checksum of the file's first row; None while the row is incomplete.
    pub row: Option<u32>,
    /// Whether the file is unchanged since the previous directory scan.
    pub paused: bool,
    /// Whether the file has been unchanged for so long that it counts as complete.
    pub settled: bool,
}

impl ScannedFile {
    /// The length of the file's content in bytes; None if finding it would require decompression.
    fn length(&self) -> Option<u64> {
        (self.file.codec == FileCodec::Plain).then_some(self.file.size)
    }
}

/// How the content of a newly scanned file compares with the bytes that the file source has already read from a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ContentMatch {
    /// The scanned file begins with all the bytes that the source has already read.
    Continues,
    /// The scanned file is a prefix of the bytes that the source has already read. `much`: at least the first kilobyte
    /// is the same.
    Shorter { much: bool },
    /// The scanned file has the same first row as the file that was read, but differs later. `much`: at least the first
    /// kilobyte is the same.
    Changed { much: bool },
    /// The scanned file's first row is missing, or differs from that of the file that was read.
    Other,
}

/// The file source's decision, after a directory scan, on where a file that it has been reading continues, if anywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KnownFileOutcome {
    /// Reading continues in the scanned file with this index: the tracked file grew, or was renamed or copied.
    ContinuesIn(usize),
    /// Wait: the file now at the tracked path is shorter than what was read and is still being written, so a new copy
    /// may be in progress.
    Waits,
    /// An error: the tracked file's path now has the scanned file with this index, which was truncated or changed
    /// within the part already read.
    Refused(usize),
    /// The tracked file is gone. The scanned file with this index has its path and begins the same way, but counts as new.
    Replaced(usize),
    Gone,
}

/// How a file that a directory scan has found relates to the files that the source already tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScannedFileKind {
    /// The scanned file continues a file that the source is already tracking.
    Known,
    New,
    /// A copy of the tracked file with this index, which still exists. Its rows are not read again.
    Copy(usize),
    /// A file system link to a file that the directory scan has already found.
    Link,
    /// The file is left for a later directory scan: it has no row yet, or may turn out to be a copy.
    Later,
}

/// The result of matching a directory scan against the files that the source tracks: what happened to each tracked
/// file, and what each scanned file is.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScanDecisions {
    pub fates: Vec<KnownFileOutcome>,
    pub kinds: Vec<ScannedFileKind>,
}

/// Matches the files that a scan found to the files that the source already knows. `content(k, f)` compares known file
/// `k` with found file `f`; it is only called for pairs that may belong together.
pub(super) fn decide(
    known: &[KnownFile],
    found: &[ScannedFile],
    content: &mut dyn FnMut(usize, usize) -> ContentMatch,
) -> ScanDecisions {
    let by_path: HashMap<&str, usize> = found.iter().enumerate().map(|(f, it)| (it.file.path.as_str(), f)).collect();
    let mut by_id: HashMap<InodeId, Vec<usize>> = HashMap::new();
    let mut by_row: HashMap<Option<u32>, Vec<usize>> = HashMap::new();
    for (f, it) in found.iter().enumerate() {
        by_id.entry(it.file.id).or_default().push(f);
        by_row.entry(it.row).or_default().push(f);
    }

    let mut places: Vec<Option<usize>> = vec![None; known.len()];
    let mut taken: HashSet<usize> = HashSet::new();
    let mut place = |rule: &mut dyn FnMut(usize, &KnownFile, &HashSet<usize>) -> Option<usize>| {
        for (k, it) in known.iter().enumerate() {
            if places[k].is_none() {
                places[k] = rule(k, it, &taken);
                taken.extend(places[k]);
            }
        }
    };

    let at_home = |it: &KnownFile| {
        let home = *by_path.get(it.path)?;
        let file = &found[home].file;
        // A missing file that reappears with the same size but another modification time was created again, and so is a new file.
        let again = it.left.is_some_and(|(size, time)| time != 0 && size == file.size && time != file.modified_ms);
        (!again).then_some(home)
    };

    let replaced = replacements(known, found, content);
    place(&mut |k, _, taken| replaced.get(&k).copied().filter(|f| !taken.contains(f)));
    place(&mut |k, it, taken| {
        let home = at_home(it).filter(|f| !taken.contains(f))?;
        let likely = found[home].file.id == it.id || it.read >= DISTINCTIVE_BYTES;
        (likely && content(k, home) == ContentMatch::Continues).then_some(home)
    });

    // A matching inode is weak evidence if the file was missing for a while and little of it was read: the inode may
    // have been reused.
    let is_weak = |it: &KnownFile| it.left.is_some() && it.read < DISTINCTIVE_BYTES;
    place(&mut |k, it, taken| {
        if is_weak(it) {
            return None;
        }
        let names = by_id.get(&it.id)?.iter().copied();
        let mut others = names.filter(|f| !taken.contains(f) && found[*f].file.path != it.path);
        others.find(|f| content(k, *f) == ContentMatch::Continues)
    });

    place(&mut |k, it, taken| {
        let home = at_home(it).filter(|f| !taken.contains(f) && !it.has_name)?;
        (content(k, home) == ContentMatch::Continues).then_some(home)
    });

    place(&mut |k, it, taken| {
        let emptied = by_id.contains_key(&it.id);
        if it.read == 0 || (it.has_name && !emptied) || is_weak(it) {
            return None;
        }

        let alike = match it.row {
            Some(_) => by_row.get(&it.row).cloned().unwrap_or_default(),
            // Checkpoints of older versions have no checksum of a file's first row, so every scanned file is a candidate.
            None => (0..found.len()).collect(),
        };
        let others = alike.into_iter().filter(|f| !taken.contains(f) && found[*f].file.path != it.path);
        let copies = others.filter(|f| names::is_successor(&found[*f].file.path, it.path));

        // Prefer an uncompressed copy, in which reading can resume immediately.
        copies.filter(|f| content(k, *f) == ContentMatch::Continues).min_by_key(|f| (found[*f].length().is_none(), *f))
    });

    let fate = |(k, it): (usize, &KnownFile)| {
        if let Some(f) = places[k] {
            return KnownFileOutcome::ContinuesIn(f);
        }

        let Some(home) = by_path.get(it.path).copied().filter(|f| !taken.contains(f)) else {
            return KnownFileOutcome::Gone;
        };

        match content(k, home) {
            ContentMatch::Shorter { .. } if !found[home].settled => KnownFileOutcome::Waits,
            _ if it.left.is_some() || it.read == 0 => KnownFileOutcome::Gone,
            ContentMatch::Shorter { much: true } | ContentMatch::Changed { much: true } => {
                KnownFileOutcome::Refused(home)
            }
            ContentMatch::Shorter { .. } | ContentMatch::Changed { .. } => KnownFileOutcome::Replaced(home),
            ContentMatch::Continues | ContentMatch::Other => KnownFileOutcome::Gone,
        }
    };

    let fates: Vec<KnownFileOutcome> = known.iter().enumerate().map(fate).collect();
    ScanDecisions { kinds: kinds(known, found, &fates, content), fates }
}

/// Finds the tracked files that an editor replaced while keeping a backup: it renamed `x.log` to `x.log~` and wrote a
/// new `x.log`.
fn replacements(
    known: &[KnownFile],
    found: &[ScannedFile],
    content: &mut dyn FnMut(usize, usize) -> ContentMatch,
) -> HashMap<usize, usize> {
    let present = || known.iter().filter(|it| it.left.is_none());
    let known_files: HashSet<InodeId> = present().map(|it| it.id).collect();
    let known_paths: HashSet<&str> = present().map(|it| it.path).collect();
    let is_known = |file: &ListedFile| known_files.contains(&file.id) || known_paths.contains(file.path.as_str());
    let mut replaced = HashMap::new();

    for (f, it) in found.iter().enumerate().filter(|(_, it)| it.followed && !is_known(&it.file)) {
        let is_original = |k: &usize| {
            let backup = &known[*k];
            let is_backup = backup.row == it.row && backup.read >= DISTINCTIVE_BYTES && backup.left.is_none();
            is_backup && it.length().is_some() && names::is_copy(backup.path, &it.file.path)
        };
        let mut backups = (0..known.len()).filter(is_original);
        if let Some(k) = backups.find(|k| content(*k, f) == ContentMatch::Continues) {
            replaced.insert(k, f);
        }
    }
    replaced
}

fn kinds(
    known: &[KnownFile],
    found: &[ScannedFile],
    fates: &[KnownFileOutcome],
    content: &mut dyn FnMut(usize, usize) -> ContentMatch,
) -> Vec<ScannedFileKind> {
    let mut kinds = vec![ScannedFileKind::Later; found.len()];
    let mut ids = HashSet::new();
    let mut waiting = HashSet::new();
    let mut by_row: HashMap<Option<u32>, Vec<usize>> = HashMap::new();

    for (k, fate) in fates.iter().enumerate() {
        by_row.entry(known[k].row).or_default().push(k);
        match fate {
            KnownFileOutcome::ContinuesIn(f) => {
                kinds[*f] = ScannedFileKind::Known;
                ids.insert(found[*f].file.id);
            }
            KnownFileOutcome::Waits => drop(waiting.insert(known[k].path)),
            KnownFileOutcome::Refused(_) | KnownFileOutcome::Replaced(_) | KnownFileOutcome::Gone => {}
        }
    }

    let is_open = |f: &usize| {
        let it = &found[*f];
        kinds[*f] != ScannedFileKind::Known
            && it.followed
            && it.row.is_some()
            && !waiting.contains(it.file.path.as_str())
    };

    let mut open: Vec<usize> = (0..found.len()).filter(is_open).collect();
    // Sort originals before their copies.
    open.compact_sort_by_key(|f| (found[*f].length().is_none(), found[*f].file.path.len()));
    let mut new_by_row: HashMap<Option<u32>, Vec<usize>> = HashMap::new();

    for f in open {
        let it = &found[f];
        let path = it.file.path.as_str();
        if ids.contains(&it.file.id) {
            kinds[f] = ScannedFileKind::Link;
            continue;
        }

        let backup_name = names::BackupName::parse(path);
        let mut copy = None;
        for k in [it.row, None].iter().filter_map(|row| by_row.get(row)).flatten().copied() {
            let original = match fates[k] {
                KnownFileOutcome::ContinuesIn(g) => Some(&found[g]),
                _ => None,
            };
            let is_named = names::is_copy(path, known[k].path)
                || backup_name.predates_rotation_to(known[k].path)
                || original.is_some_and(|original| names::is_copy(path, &original.file.path));
            if !is_named {
                continue;
            }

            let more =
                original.and_then(ScannedFile::length).zip(it.length()).is_some_and(|(original, copy)| copy > original);
            copy = match content(k, f) {
                // A scanned file that is longer than its supposed original is no copy if it has stopped changing.
                // Otherwise the original may have grown since it was listed, so the next scan compares them again.
                ContentMatch::Continues if more && it.paused => None,
                ContentMatch::Continues if more || known[k].read == 0 => Some(ScannedFileKind::Later),
                ContentMatch::Continues | ContentMatch::Shorter { .. } => Some(ScannedFileKind::Copy(k)),
                ContentMatch::Changed { .. } | ContentMatch::Other => None,
            };

            if copy.is_some() {
                break;
            }
        }

        let new = new_by_row.entry(it.row).or_default();
        let may_be_copy = || new.iter().any(|other| names::is_copy(path, &found[*other].file.path));
        kinds[f] = match copy {
            Some(kind) => kind,
            None if may_be_copy() => ScannedFileKind::Later,
            None => {
                new.push(f);
                ids.insert(it.file.id);
                ScannedFileKind::New
            }
        };
    }

    for (it, fate) in known.iter().zip(fates).filter(|(it, _)| it.resumed) {
        let KnownFileOutcome::ContinuesIn(g) = *fate else { continue };
        if found[g].followed || found[g].file.path == it.path {
            continue;
        }

        for (f, kind) in kinds.iter_mut().enumerate() {
            let later = &found[f];
            let is_unread = *kind == ScannedFileKind::Later && !later.followed && later.row.is_some();
            if is_unread
                && later.file.modified_ms > found[g].file.modified_ms
                && names::is_copy(&later.file.path, it.path)
                && ids.insert(later.file.id)
            {
                *kind = ScannedFileKind::New;
            }
        }
    }
    kinds
}
