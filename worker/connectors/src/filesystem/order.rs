//! The order in which files were written, as far as their names show it: `x-2.json` comes before `x-10.json`.
//!
//! It decides only which file a subtask reads next. Listings stay sorted as text, because all subtasks must divide them alike.

use super::listing::ListedFile;
use ef_proto::compact::CompactSort;

/// The file sink's names begin with `part-`, a digest of the job with this many digits, and `-`.
const JOB_DIGITS: usize = 12;

/// A key by which names sort with their numbers compared by value.
pub(crate) fn pad_numbers(path: &str) -> Vec<u8> {
    const DIGITS: usize = 20;

    let mut key = Vec::new();
    for part in path.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if part[0].is_ascii_digit() {
            key.resize(key.len() + DIGITS.saturating_sub(part.len()), b'0');
        }
        key.extend_from_slice(part);
    }
    key
}

/// Sorts files, each with a number of the caller's. The names do not show which of two jobs has written to a directory first,
/// so their times decide that.
pub(super) fn sort_files(files: &mut [(usize, &ListedFile)]) {
    let mut named: Vec<_> = files.iter().map(|file| (pad_numbers(&file.1.path), 0, *file)).collect();
    named.compact_sort_by(|a, b| a.0.cmp(&b.0));

    let are_siblings = |a: &ListedFile, b: &ListedFile| {
        split_job(&a.path).zip(split_job(&b.path)).is_some_and(|((first, _), (second, _))| first == second)
    };
    for parts in named.chunk_by_mut(|(.., (_, a)), (.., (_, b))| are_siblings(a, b)).filter(|parts| parts.len() > 1) {
        for of_job in parts.chunk_by_mut(|(.., (_, a)), (.., (_, b))| split_job(&a.path) == split_job(&b.path)) {
            let (.., (_, first)) = of_job[0];
            of_job.iter_mut().for_each(|(_, began_ms, _)| *began_ms = first.modified_ms);
        }
        parts.compact_sort_by(|a, b| a.1.cmp(&b.1));
    }

    files.iter_mut().zip(named).for_each(|(place, (.., file))| *place = file);
}

/// The directory and the job's digest of a file that the file sink has written.
fn split_job(path: &str) -> Option<(&str, &str)> {
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    let (job, _) = name.strip_prefix("part-")?.split_once('-')?;
    (job.len() == JOB_DIGITS && job.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some((directory, job))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filesystem::listing::FileCodec;

    #[test]
    fn numbers_count_by_value_and_jobs_by_time() {
        let expected = [
            ("a/2/x", 9),
            ("a/10/x", 8),
            ("a/log-9.json", 7),
            ("a/log-010.json", 6),
            ("a/log-11.json", 5),
            ("b/part-f00000000001-1-0-2.json", 3),
            ("b/part-f00000000001-1-0-10.json", 1),
            ("b/part-f00000000001-9-0-0.json", 9),
            ("b/part-f00000000001-10-0-0.json", 9),
            ("b/part-0a0000000002-1-0-0.json", 4),
            ("c/part-0a0000000002-1-0-0.json", 0),
        ];
        let listed = expected.map(|(path, modified_ms)| ListedFile {
            path: path.into(),
            size: 1,
            modified_ms,
            id: (0, 0),
            regular: true,
            codec: FileCodec::Plain,
        });

        let mut files: Vec<_> = listed.iter().enumerate().rev().collect();
        sort_files(&mut files);
        assert_eq!(files, listed.iter().enumerate().collect::<Vec<_>>());
    }
}
