//! Recognizes copies of files by their names. Rotation, compression and backups name the copy of a file after it: `x.log` becomes
//! `x.log.1`, `x.log.2.gz`, `x.log-20261220`, `x-2026-12-20.log.gz`, `x.log.bak` or `x.log~`.
//!
//! A name alone proves nothing: `identity` also requires the same content.

use std::path::Path;

const PACKED: [&str; 4] = [".gz", ".gzip", ".zst", ".zstd"];
const BACKUP: [&str; 6] = ["bak", "backup", "copy", "old", "orig", "save"];
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// Whether a file named `copy` may be a copy of the file `original` in the same directory.
pub(super) fn is_copy(copy: &str, original: &str) -> bool {
    let Some((copy, original)) = names(copy, original) else { return false };
    let (copy, copy_packed) = unpacked(copy);
    let (original, original_packed) = unpacked(original);
    if copy == original { copy_packed != original_packed } else { added(copy, original).is_some_and(is_mark) }
}

/// The files that a file may be a backup of, judging by its name. Parsed once, as it is compared with every tracked file.
pub(super) struct BackupName<'a> {
    path: &'a str,
    /// Each possible name of the original, and whether the mark is that of a backup, such as `.bak`.
    originals: Vec<(String, bool)>,
}

impl<'a> BackupName<'a> {
    pub(super) fn parse(path: &'a str) -> BackupName<'a> {
        let (name, _) = unpacked(Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or_default());
        let marks = split_off_marks(name).filter(|(_, mark)| !is_rotation_number(mark));

        BackupName { path, originals: marks.map(|(original, mark)| (original, is_backup_mark(mark))).collect() }
    }

    /// Whether the backup may have been copied from a file before that was rotated: `x.log.bak` and `x.log.1`.
    ///
    /// Names that differ only in a number or a date, such as `event-1.json` and `event-2.json`, are separate files even
    /// if their content is equal. So the backup must be named as one, unless the rotated file has logrotate's number.
    pub(super) fn predates_rotation_to(&self, rotated: &str) -> bool {
        if self.originals.is_empty() || self.path == rotated {
            return false;
        }

        let in_subdirectory = || names(rotated, self.path).map(|(rotated, _)| rotated);
        let rotated = names(self.path, rotated).map(|(_, rotated)| rotated).or_else(in_subdirectory);
        let Some((rotated, _)) = rotated.map(unpacked) else { return false };

        self.originals.iter().any(|(original, is_named_backup)| {
            (*is_named_backup && is_copy(rotated, original))
                || rotated.strip_prefix(original).is_some_and(is_rotation_number)
        })
    }
}

/// Each way to read a file name as the name of an original and a mark, at its end or before its extension.
fn split_off_marks(name: &str) -> impl Iterator<Item = (String, &str)> {
    let extension_start = name.rfind('.').unwrap_or(name.len());

    name.match_indices(is_separator)
        .flat_map(move |(start, _)| [start..name.len(), start..extension_start])
        .filter(|mark| mark.start > 0 && !mark.is_empty() && is_mark(&name[mark.clone()]))
        .map(|mark| (format!("{}{}", &name[..mark.start], &name[mark.end..]), &name[mark]))
}

fn is_backup_mark(mark: &str) -> bool {
    mark.ends_with('~') || mark.split(is_separator).any(|part| BACKUP.contains(&part.to_ascii_lowercase().as_str()))
}

fn is_rotation_number(mark: &str) -> bool {
    mark.strip_prefix('.').is_some_and(|number| number.parse::<u16>().is_ok())
}

fn is_separator(character: char) -> bool {
    ".-_:+~".contains(character)
}

/// Whether the file `later` may have the former content of the file `earlier`: it is a copy, has the same name in a
/// subdirectory, or is the next in a chain of rotated files (`x.log.1`, `x.log.2.gz`).
pub(super) fn is_successor(later: &str, earlier: &str) -> bool {
    let Some((late, early)) = names(later, earlier) else { return false };
    late == early || is_copy(later, earlier) || is_next(late, early)
}

/// The file names of two paths, without their directories. None unless the first file is in the second file's directory
/// or below it.
fn names<'a>(first: &'a str, second: &'a str) -> Option<(&'a str, &'a str)> {
    let parts = |path: &'a str| Some((Path::new(path).parent()?, Path::new(path).file_name()?.to_str()?));
    let (first_directory, first) = parts(first)?;
    let (directory, second) = parts(second)?;
    first_directory.starts_with(directory).then_some((first, second))
}

fn unpacked(name: &str) -> (&str, bool) {
    let packed = PACKED.iter().find_map(|ending| name.strip_suffix(ending));
    (packed.unwrap_or(name), packed.is_some())
}

/// The part of the name `copy` that `original` does not have, at its end or before its extension.
fn added<'a>(copy: &'a str, original: &str) -> Option<&'a str> {
    if let Some(added) = copy.strip_prefix(original) {
        return Some(added);
    }
    let (stem, extension) = original.split_at(original.rfind('.')?);
    copy.strip_suffix(extension)?.strip_prefix(stem)
}

/// Whether the string is a file name suffix that marks a rotated file or backup: a separator, then a number, date, time
/// or word such as `bak`.
fn is_mark(text: &str) -> bool {
    let is_part = |part: &str| {
        let lower = part.to_ascii_lowercase();
        let numbers = MONTHS.iter().fold(lower.clone(), |text, month| text.replacen(month, "", 1));
        BACKUP.contains(&lower.as_str()) || numbers.chars().all(|c| c.is_ascii_digit() || c == 't' || c == 'z')
    };
    text.starts_with(is_separator) && text.split(is_separator).all(is_part)
}

/// Whether two rotated files' names differ only in a number that is larger in `late`. The number must follow the last
/// dot, unless the file is compressed.
fn is_next(late: &str, early: &str) -> bool {
    let (late, late_packed) = unpacked(late);
    let (early, early_packed) = unpacked(early);
    let same: usize = late.chars().zip(early.chars()).take_while(|(a, b)| a == b).map(|(c, _)| c.len_utf8()).sum();
    let is_digit = |c: char| c.is_ascii_digit();
    let before = late[..same].trim_end_matches(is_digit);
    let number = |name: &str| {
        let rest = name[before.len()..].trim_start_matches(is_digit);
        Some((name[before.len()..name.len() - rest.len()].parse::<u64>().ok()?, rest.to_owned()))
    };
    let (Some((later, rest)), Some((earlier, same_rest))) = (number(late), number(early)) else { return false };
    let at_end = rest.is_empty() && before.ends_with('.');
    later > earlier && rest == same_rest && (at_end || (late_packed && !early_packed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_named_after_their_original() {
        for (copy, original) in [
            ("/d/x.log.1", "/d/x.log"),
            ("/d/x.log.1.gz", "/d/x.log"),
            ("/d/x.log.1.gz", "/d/x.log.1"),
            ("/d/x.log.1", "/d/x.log.1.gz"),
            ("/d/x.log-20261220", "/d/x.log"),
            ("/d/x.log-20261220-1766217600.zst", "/d/x.log"),
            ("/d/x-20261220.log", "/d/x.log"),
            ("/d/old/x-12-20-2026-1.log.gz", "/d/x.log"),
            ("/d/x.2026-12-20T10.0.log", "/d/x.log"),
            ("/d/x-20Dec2026.log", "/d/x.log"),
            ("/d/x.log.bak", "/d/x.log"),
            ("/d/x.log~", "/d/x.log"),
            ("x.csv.old", "x.csv"),
        ] {
            assert!(is_copy(copy, original), "{copy} of {original}");
            assert!(is_successor(copy, original), "{copy} after {original}");
        }
        for (copy, original) in [
            ("/d/x.log", "/d/x.log"),
            ("/d/x.log", "/d/x.log.1"),
            ("/d/x.log.2", "/d/x.log.1"),
            ("/d/event-2.json", "/d/event-1.json"),
            ("/d/event-12.json", "/d/event-1.json"),
            ("/d/x-a.log", "/d/x.log"),
            ("/d/two/status.json.1", "/d/one/status.json"),
            ("/d/xy.log", "/d/x.log"),
        ] {
            assert!(!is_copy(copy, original), "{copy} of {original}");
        }
    }

    #[test]
    fn backup_belongs_to_the_rotated_files_of_its_original() {
        for (backup, rotated) in [
            ("/d/x.log.bak", "/d/x.log.1"),
            ("/d/x.log~", "/d/x-20261220.log.gz"),
            ("/d/x.bak.log", "/d/x.log.1"),
            ("/d/x.log.bak.gz", "/d/x.log.2.gz"),
            ("/d/x.log.old-20261220", "/d/x.log-20261221"),
            ("/d/x.log.20261220", "/d/x.log.1"),
            ("/d/x-2026-12-20.log", "/d/x.log.1.gz"),
            ("/d/saved/x.log.bak", "/d/x.log.1"),
            ("/d/x.log.bak", "/d/rotated/x.log.1"),
        ] {
            assert!(BackupName::parse(backup).predates_rotation_to(rotated), "{backup} before {rotated}");
        }
        for (backup, rotated) in [
            ("/d/x.log.2", "/d/x.log.1"),
            ("/d/x.log.bak", "/d/x.log.bak"),
            ("/d/y.log.bak", "/d/x.log.1"),
            ("/d/one/x.log.bak", "/d/two/x.log.1"),
            ("/d/event-2.json", "/d/event-1.json"),
            ("/d/x-20261221.csv", "/d/x-20261220.csv"),
            ("/d/x.log.20261221", "/d/x.log.20261220"),
            ("/d/ü.log.bak", "/d/é.log.1"),
        ] {
            assert!(!BackupName::parse(backup).predates_rotation_to(rotated), "{backup} before {rotated}");
        }
    }

    #[test]
    fn a_rotated_file_moves_up_in_its_chain() {
        for (later, earlier) in [
            ("/d/x.log.2", "/d/x.log.1"),
            ("/d/x.log.10.gz", "/d/x.log.9"),
            ("/d/x2.log.3.gz", "/d/x2.log.1.gz"),
            ("/d/x-2.log.gz", "/d/x-1.log"),
            ("/d/done/x.csv", "/d/x.csv"),
        ] {
            assert!(is_successor(later, earlier), "{later} after {earlier}");
        }
        for (later, earlier) in [
            ("/d/x.log.1", "/d/x.log.2"),
            ("/d/event-2.json", "/d/event-1.json"),
            ("/d/x2.log.1", "/d/x1.log.1"),
            ("/d/two/status.json", "/d/one/status.json"),
            ("/d/x.log", "/d/x.log.1"),
            ("/d/b", "/d/a"),
        ] {
            assert!(!is_successor(later, earlier), "{later} after {earlier}");
        }
    }
}
