//! Guarantees for a monitored path while its files grow, or are renamed, replaced and deleted.

use super::FilesystemSource;
use super::source_tests::{FileSourceFixture, numbers, run, setup};
use crate::error::Result;
use crate::source_trait::counted;
use crate::{PollResult, Source};
use ef_proto::connector::{CsvOptions, CsvReadOptions, OnError, TableFormat, TimeParseOptions};
use ef_proto::counters::Counter;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use tempfile::TempDir;

const INTERVAL: i64 = 1000;
const NONE: [i64; 0] = [];

struct Followed {
    directory: TempDir,
    setup: FileSourceFixture,
    source: FilesystemSource,
}

fn follow(pattern: &str) -> Followed {
    let directory = TempDir::new().unwrap();
    let setup = FileSourceFixture { monitor: Some(INTERVAL as u64), ..setup(&directory.path().join(pattern)) };
    let source = setup.open(0, 1, &[]).unwrap();
    Followed { directory, setup, source }
}

fn rows(numbers: impl IntoIterator<Item = i64>) -> String {
    numbers.into_iter().map(|n| format!("{{\"n\":{n}}}\n")).collect()
}

fn pack(name: &str, text: &str) -> Vec<u8> {
    if name.ends_with("zst") {
        return zstd::encode_all(text.as_bytes(), 1).unwrap();
    }
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

impl Followed {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn append(&self, name: &str, bytes: impl AsRef<[u8]>) {
        append(&self.path(name), bytes.as_ref());
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    /// Runs the file source's next directory scan and returns the rows read, sorted.
    fn try_scan(&mut self) -> Result<Vec<i64>> {
        self.setup.clock.fetch_add(INTERVAL, Ordering::Relaxed);
        let (rows, end) = run(&mut self.source, usize::MAX);
        let mut rows = numbers(rows);
        rows.sort_unstable();
        end.map(|_| rows)
    }

    fn scan(&mut self) -> Vec<i64> {
        self.try_scan().unwrap()
    }

    fn problem(&mut self) -> String {
        self.try_scan().unwrap_err().message
    }

    /// Restores all subtasks from `position` at this parallelism, and returns the rows that they read first, sorted.
    fn restart(&self, parallelism: u32, position: &[u8]) -> Result<Vec<i64>> {
        let mut all = Vec::new();
        for index in 0..parallelism {
            let mut source = self.setup.open(index, parallelism, &[position.to_vec()])?;
            let (rows, end) = run(&mut source, usize::MAX);
            all.extend(numbers(rows));
            end?;
        }
        all.sort_unstable();
        Ok(all)
    }
}

fn append(path: &Path, bytes: &[u8]) {
    let file = fs::OpenOptions::new().create(true).append(true).open(path);
    file.unwrap().write_all(bytes).unwrap();
}

#[test]
fn a_file_moved_over_another_of_the_same_size_is_read_from_its_start() {
    for closed in [false, true] {
        let mut followed = follow("");
        followed.append("a", rows(10..22));
        assert_eq!(followed.scan(), (10..22).collect::<Vec<_>>());
        if closed {
            (0..3).for_each(|_| assert_eq!(followed.scan(), NONE));
        }
        followed.append(".new", rows(30..42));
        followed.rename(".new", "a");
        assert_eq!(followed.scan(), (30..42).collect::<Vec<_>>(), "partition closed: {closed}");
        assert_eq!(followed.scan(), NONE);
        let position = followed.source.position().unwrap();
        assert_eq!(followed.restart(3, &position).unwrap(), NONE);
    }
}

#[test]
fn a_rotation_within_one_interval_loses_no_row() {
    for pattern in ["*.log", "", "a.log"] {
        for quiet_scans in [0, 3] {
            let mut followed = follow(pattern.trim_start_matches("a.log"));
            followed.append("a.log", rows([1]));
            if pattern == "a.log" {
                followed.setup.path = followed.path("a.log").to_str().unwrap().into();
                followed.source = followed.setup.open(0, 1, &[]).unwrap();
            }
            assert_eq!(followed.scan(), [1]);
            (0..quiet_scans).for_each(|_| assert_eq!(followed.scan(), NONE));
            followed.append("a.log", rows([2]));
            followed.rename("a.log", "a.log.1");
            followed.append("a.log", rows([3]));
            assert_eq!(followed.scan(), [2, 3], "{pattern} after {quiet_scans} quiet scans");
            // The writer has not noticed the rotation yet, and appends to the renamed file.
            followed.append("a.log.1", rows([4]));
            followed.append("a.log", rows([5]));
            assert_eq!(followed.scan(), [4, 5], "{pattern}");
            let position = followed.source.position().unwrap();
            followed.append("a.log", rows([6]));
            assert_eq!(followed.restart(2, &position).unwrap(), [6], "{pattern}");
            (0..5).for_each(|_| drop(followed.scan()));
            followed.append("a.log", rows([7]));
            assert_eq!(followed.scan(), [7]);
        }
    }
}

#[test]
fn single_followed_file_may_be_missing_briefly() {
    let mut followed = follow("");
    followed.append("a", rows([1]));
    followed.setup.path = followed.path("a").to_str().unwrap().into();
    followed.source = followed.setup.open(0, 1, &[]).unwrap();
    assert_eq!(followed.scan(), [1]);
    followed.rename("a", "old");
    (0..4).for_each(|_| assert_eq!(followed.scan(), NONE));
    followed.append("a", rows([2]));
    assert_eq!(followed.scan(), [2]);
}

#[test]
fn a_renamed_file_is_read_on_where_it_was() {
    for closed in [false, true] {
        let mut followed = follow("");
        followed.append("a", rows([1, 2]));
        assert_eq!(followed.scan(), [1, 2]);
        if closed {
            (0..3).for_each(|_| assert_eq!(followed.scan(), NONE));
        }
        let before = followed.source.position().unwrap();
        followed.rename("a", "b");
        followed.append("b", rows([3]));
        assert_eq!(followed.scan(), [3]);
        followed.append("a", rows([4]));
        assert_eq!(followed.scan(), [4]);
        let after = followed.source.position().unwrap();
        assert_eq!(followed.restart(3, &before).unwrap(), [3, 4]);
        assert_eq!(followed.restart(3, &after).unwrap(), NONE);
    }
}

#[test]
fn a_rotation_while_the_job_is_stopped_loses_and_repeats_no_row() {
    for pattern in ["*.log", ""] {
        let mut followed = follow(pattern);
        followed.append("a.log", rows([1]));
        assert_eq!(followed.scan(), [1]);
        let position = followed.source.position().unwrap();
        followed.append("a.log", rows([2]));
        followed.rename("a.log", "a.log.1");
        followed.append("a.log", rows([3]));
        for parallelism in 1..4 {
            assert_eq!(followed.restart(parallelism, &position).unwrap(), [2, 3], "{pattern} at {parallelism}");
        }
    }
}

#[test]
fn a_single_file_that_is_rotated_twice_while_the_job_is_stopped_loses_no_row() {
    let mut followed = follow("");
    followed.append("a.log.1", rows([0]));
    followed.append("a.log", rows([1]));
    followed.setup.path = followed.path("a.log").to_str().unwrap().into();
    followed.source = followed.setup.open(0, 1, &[]).unwrap();
    assert_eq!(followed.scan(), [1]);
    let position = followed.source.position().unwrap();
    let date = |name: &str, seconds: u64| {
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        fs::File::options().write(true).open(followed.path(name)).unwrap().set_modified(time).unwrap();
    };
    followed.append("a.log", rows([2]));
    followed.rename("a.log.1", "a.log.3");
    followed.rename("a.log", "a.log.2");
    followed.append("a.log.1", rows([3]));
    followed.append("a.log", rows([4]));
    [("a.log.3", 7), ("a.log.2", 8), ("a.log.1", 9)].iter().for_each(|(name, seconds)| date(name, *seconds));
    for parallelism in 1..4 {
        assert_eq!(followed.restart(parallelism, &position).unwrap(), [2, 3, 4], "at {parallelism}");
    }
}

#[test]
fn a_copy_in_the_place_of_a_file_is_read_on_and_positions_of_older_builds_too() {
    let mut followed = follow("");
    followed.append("a", rows([1]));
    assert_eq!(followed.scan(), [1]);
    let position = followed.source.position().unwrap();
    followed.append("a", rows([2]));
    let mut old: serde_json::Value = serde_json::from_slice(&position).unwrap();
    old["files"][0].as_object_mut().unwrap().remove("inode").unwrap();
    assert_eq!(followed.restart(2, &serde_json::to_vec(&old).unwrap()).unwrap(), [2]);
    let bytes = fs::read(followed.path("a")).unwrap();
    followed.append(".copy", bytes);
    followed.rename(".copy", "a");
    assert_eq!(followed.restart(2, &position).unwrap(), [2]);
}

#[test]
fn positions_of_older_builds_are_restored() {
    let mut followed = follow("");
    followed.append("a.log", rows([1, 2]));
    followed.append("b.log", rows([3]));
    assert_eq!(followed.scan(), [1, 2, 3]);
    let mut old: serde_json::Value = serde_json::from_slice(&followed.source.position().unwrap()).unwrap();
    for file in old["files"].as_array_mut().unwrap() {
        let file = file.as_object_mut().unwrap();
        file.retain(|key, _| ["path", "size", "head", "inode", "chunks"].contains(&key.as_str()));
        assert_eq!(file.len(), 5);
    }
    followed.append("a.log", rows([4]));
    followed.rename("a.log", "a.log.1");
    followed.append("a.log", rows([5]));
    followed.append("b.log", rows([6]));
    fs::copy(followed.path("b.log"), followed.path("b.log.1")).unwrap();
    fs::write(followed.path("b.log"), rows([7])).unwrap();
    for parallelism in 1..4 {
        assert_eq!(followed.restart(parallelism, &serde_json::to_vec(&old).unwrap()).unwrap(), [4, 5, 6, 7]);
    }
}

#[test]
fn a_file_that_is_copied_and_emptied_is_read_on_in_the_copy_and_from_its_start() {
    for pattern in ["", "*.log", "a.log"] {
        let mut followed = follow(pattern.trim_start_matches("a.log"));
        followed.append("a.log", rows(0..100));
        if pattern == "a.log" {
            followed.setup.path = followed.path("a.log").to_str().unwrap().into();
            followed.source = followed.setup.open(0, 1, &[]).unwrap();
        }
        assert_eq!(followed.scan(), (0..100).collect::<Vec<_>>());
        let position = followed.source.position().unwrap();
        followed.append("a.log", rows([100]));
        fs::copy(followed.path("a.log"), followed.path("a.log.1")).unwrap();
        fs::File::create(followed.path("a.log")).unwrap();
        assert_eq!(followed.scan(), [100], "{pattern}");
        followed.append("a.log", rows(101..400));
        assert_eq!(followed.scan(), (101..400).collect::<Vec<_>>(), "{pattern}");
        assert_eq!(followed.scan(), NONE);
        for parallelism in 1..4 {
            let again = followed.restart(parallelism, &position).unwrap();
            assert_eq!(again, (100..400).collect::<Vec<_>>(), "{pattern} at {parallelism}");
        }
        let position = followed.source.position().unwrap();
        assert_eq!(followed.restart(2, &position).unwrap(), NONE);
    }
}

#[test]
fn a_header_comes_again_with_each_new_content() {
    for find_header in [false, true] {
        let mut followed = follow("");
        let csv = CsvOptions {
            on_error: OnError::Fail,
            delimiter: b',',
            quote: Some(b'"'),
            escape: None,
            null_literal: None,
            comments: false,
            header: !find_header,
            reading: CsvReadOptions { find_header, ..CsvReadOptions::default() },
            spelling: TimeParseOptions::default(),
            items: None,
            escapes_formulas: false,
        };
        followed.setup.format = Some(TableFormat::Csv(csv));
        followed.source = followed.setup.open(0, 1, &[]).unwrap();
        followed.append("a.csv", "n\n1\n2\n");
        assert_eq!(followed.scan(), [1, 2]);
        let position = followed.source.position().unwrap();
        for (last, first) in [(3, 40), (5, 600)] {
            followed.append("a.csv", format!("{last}\n"));
            fs::copy(followed.path("a.csv"), followed.path(&format!("a.csv.{last}"))).unwrap();
            fs::write(followed.path("a.csv"), format!("n\n{first}\n")).unwrap();
            assert_eq!(followed.scan(), [last, first]);
        }
        assert_eq!(followed.restart(2, &position).unwrap(), [3, 5, 40, 600]);
    }
}

#[test]
fn rows_that_are_gone_before_they_were_read_are_counted() {
    let mut followed = follow("");
    followed.append("a", rows([1]));
    assert_eq!(followed.scan(), [1]);
    followed.append("a", rows([2, 3]));
    followed.setup.clock.fetch_add(INTERVAL, Ordering::Relaxed);
    followed.source.scan().unwrap();
    // Truncate the file after the source's directory scan has seen its new rows, but before they are read.
    fs::File::create(followed.path("a")).unwrap();
    (0..4).for_each(|_| assert_eq!(followed.scan(), NONE));
    assert_eq!(counted(&followed.source)[Counter::LostBytes], 16);
    followed.append("a", rows([4]));
    assert_eq!(followed.scan(), [4]);
}

#[test]
fn a_rotated_file_that_is_compressed_is_not_read_again() {
    for ending in ["gz", "zst"] {
        let mut followed = follow("");
        followed.append("a.log", rows(0..500));
        assert_eq!(followed.scan().len(), 500);
        let position = followed.source.position().unwrap();
        followed.append("a.log", rows([500]));
        followed.rename("a.log", "a.log.1");
        followed.append("a.log", rows([501]));
        if ending == "gz" {
            assert_eq!(followed.scan(), [500, 501]);
        }
        let packed = pack(ending, &rows(0..501));
        followed.append(&format!("a.log.1.{ending}"), &packed[..packed.len() / 2]);
        if ending == "gz" {
            assert_eq!(followed.scan(), NONE);
        }
        followed.append(&format!("a.log.1.{ending}"), &packed[packed.len() / 2..]);
        fs::remove_file(followed.path("a.log.1")).unwrap();
        assert_eq!(followed.scan(), if ending == "gz" { vec![] } else { vec![500, 501] });
        followed.rename(&format!("a.log.1.{ending}"), &format!("a.log.2.{ending}"));
        followed.rename("a.log", "a.log.1");
        assert_eq!(followed.scan(), NONE);
        for parallelism in 1..4 {
            assert_eq!(followed.restart(parallelism, &position).unwrap(), [500, 501], "{ending} at {parallelism}");
        }
    }
}

#[test]
fn a_file_that_is_replaced_by_a_longer_copy_of_itself_is_read_on() {
    for first in [1, 100] {
        let mut followed = follow("");
        followed.append("a", rows(0..first));
        assert_eq!(followed.scan().len() as i64, first);
        for more in first..first + 3 {
            followed.append(".new", rows(0..more + 1));
            followed.rename(".new", "a");
            assert_eq!(followed.scan(), [more]);
        }
    }
}

#[test]
fn the_second_name_of_a_file_brings_no_rows() {
    let mut followed = follow("");
    followed.append("a.log", rows([1]));
    std::os::unix::fs::symlink(followed.path("a.log"), followed.path("current")).unwrap();
    assert_eq!(followed.scan(), [1]);
    followed.append("b.log", rows([2]));
    fs::remove_file(followed.path("current")).unwrap();
    std::os::unix::fs::symlink(followed.path("b.log"), followed.path("current")).unwrap();
    assert_eq!(followed.scan(), [2]);
    followed.append("b.log", rows([3]));
    assert_eq!(followed.scan(), [3]);
}

#[test]
fn backup_is_not_read_after_its_original_is_rotated() {
    for backup in ["x.log.bak", "x.bak.log", "x.log.20261220", "x-2026-12-20.log"] {
        let mut followed = follow("");
        followed.append("x.log", rows([1]));
        assert_eq!(followed.scan(), [1]);

        fs::copy(followed.path("x.log"), followed.path(backup)).unwrap();
        followed.append("x.log", rows([2]));
        assert_eq!(followed.scan(), [2]);

        fs::rename(followed.path("x.log"), followed.path("x.log.1")).unwrap();
        followed.append("x.log", rows([3]));
        let later_rows: Vec<_> = (0..4).flat_map(|_| followed.scan()).collect();
        assert_eq!(later_rows, [3], "{backup}");
    }
}

#[test]
fn equal_files_that_are_no_copies_by_name_are_all_read() {
    let mut followed = follow("");
    followed.append("event-1.json", rows([1]));
    followed.append("event-2.json", rows([1]));
    assert_eq!(followed.scan(), [1, 1]);
    followed.append("event-3.json", rows([1]));
    assert_eq!(followed.scan(), [1]);
    fs::remove_file(followed.path("event-3.json")).unwrap();
    (0..3).for_each(|_| assert_eq!(followed.scan(), NONE));
    followed.append("event-4.json", rows([1]));
    assert_eq!(followed.scan(), [1]);
}

#[test]
fn a_file_that_was_changed_within_what_was_read_is_refused() {
    let mut followed = follow("");
    followed.append("a", rows(0..1000));
    assert_eq!(followed.scan().len(), 1000);
    let position = followed.source.position().unwrap();
    fs::write(followed.path("a"), rows((0..998).chain([5555]).chain(999..1010))).unwrap();
    let message = followed.problem();
    assert!(message.contains("was changed within the"), "{message}");
    let message = followed.restart(1, &position).unwrap_err().message;
    assert!(message.contains("was changed within the"), "{message}");
    // A truncated file gets a grace period, because it may be in the middle of being copied again.
    fs::write(followed.path("a"), rows(0..900)).unwrap();
    (0..9).for_each(|_| assert_eq!(followed.scan(), NONE));
    fs::write(followed.path("a"), rows(0..1001)).unwrap();
    assert_eq!(followed.scan(), [1000]);
    fs::write(followed.path("a"), rows(0..900)).unwrap();
    (0..10).for_each(|_| assert_eq!(followed.scan(), NONE));
    let message = followed.problem();
    assert!(message.contains("was truncated to"), "{message}");
}

#[test]
fn an_archive_that_stays_cut_off_fails_a_following_job_only_if_asked() {
    for (keep, early) in [(None, false), (Some(false), false), (Some(false), true)] {
        let mut followed = follow("");
        followed.setup.keep_truncated = keep;
        followed.source = followed.setup.open(0, 1, &[]).unwrap();
        let packed = pack("gz", &rows(0..5000));
        let cut = if early { 12 } else { packed.len() / 2 };
        followed.append("a.gz", &packed[..cut]);
        let rows = followed.scan();
        assert_eq!(rows.is_empty(), early, "{keep:?}");
        (0..29).for_each(|_| assert_eq!(followed.scan(), NONE));
        match followed.try_scan() {
            Ok(rows) => assert!(rows.is_empty() && keep.is_none()),
            Err(error) => {
                assert!(
                    keep == Some(false) && error.message.contains("a.gz\"") && error.message.contains("is cut off")
                );
                continue;
            }
        }
        followed.append("a.gz", &packed[cut..]);
        assert_eq!(followed.scan().last(), Some(&4999));
    }
}

#[test]
fn a_file_that_was_empty_when_it_was_found_is_recognised_by_what_was_read_since() {
    let mut followed = follow("");
    followed.append("a", "");
    assert_eq!(followed.scan(), NONE);
    followed.append("a", rows([1, 2]));
    assert_eq!(followed.scan(), [1, 2]);
    let position = followed.source.position().unwrap();
    assert_eq!(followed.restart(1, &position).unwrap(), NONE);
    fs::write(followed.path("a"), rows([3, 4, 5])).unwrap();
    assert_eq!(followed.restart(1, &position).unwrap(), [3, 4, 5]);
}

#[test]
fn files_that_vanish_in_a_followed_directory_are_skipped() {
    let mut followed = follow("");
    std::os::unix::fs::symlink(followed.path("nowhere"), followed.path("link")).unwrap();
    followed.append("a", rows([1]));
    followed.append("b", rows([2]));
    followed.setup.clock.fetch_add(INTERVAL, Ordering::Relaxed);
    // The directory scan has found two files; one is then deleted before the source opens it.
    assert!(matches!(followed.source.poll(&[]).unwrap(), PollResult::Opened(0)));
    fs::remove_file(followed.path("a")).unwrap();
    let (read, end) = run(&mut followed.source, usize::MAX);
    assert_eq!((numbers(read), end), (vec![2], Ok(false)));
    (0..4).for_each(|_| assert_eq!(followed.scan(), NONE));
    let bounded = setup(followed.directory.path());
    assert!(bounded.open(0, 1, &[]).err().unwrap().message.contains("link"), "a bounded read must find all");
}

#[test]
fn what_is_appended_to_a_packed_file_is_read() {
    for name in ["a.gz", "a.zst"] {
        let mut followed = follow("");
        followed.append(name, pack(name, &rows([1, 2])));
        assert_eq!(followed.scan(), [1, 2]);
        followed.append(name, pack(name, &rows([3])));
        assert_eq!(followed.scan(), [3], "{name}");
        (0..3).for_each(|_| assert_eq!(followed.scan(), NONE));
        let position = followed.source.position().unwrap();
        assert_eq!(followed.restart(2, &position).unwrap(), NONE);
        followed.append(name, pack(name, &rows([4])));
        assert_eq!(followed.restart(2, &position).unwrap(), [4]);
        assert_eq!(followed.scan(), [4]);
        followed.append(name, "no packed data, and long enough to be no beginning of any");
        assert!(followed.problem().contains("is damaged"), "{name}");
    }
}

#[test]
fn a_packed_file_that_is_still_being_written_is_read_on_when_it_grows() {
    for name in ["a.gz", "a.zst"] {
        let mut followed = follow("");
        let packed = pack(name, &rows(0..50_000));
        let mut read = Vec::new();
        for part in packed.chunks(packed.len() / 3 + 1) {
            followed.append(name, part);
            read.extend(followed.scan());
            let position = followed.source.position().unwrap();
            assert_eq!(followed.restart(1, &position).unwrap(), NONE, "{name}");
            (0..3).for_each(|_| assert_eq!(followed.scan(), NONE));
        }
        assert_eq!(read, (0..50_000).collect::<Vec<_>>(), "{name}");
    }
}

#[test]
fn partition_numbers_are_reused() {
    let mut followed = follow("");
    for round in 0..20 {
        followed.append(&format!("f{round}"), rows([round]));
        followed.setup.clock.fetch_add(INTERVAL, Ordering::Relaxed);
        let (read, end) = run(&mut followed.source, usize::MAX);
        end.unwrap();
        assert_eq!(read, [(0, round)]);
        (0..2).for_each(|_| assert_eq!(followed.scan(), NONE));
    }
}

#[test]
fn a_byte_order_mark_may_come_in_two_pieces() {
    let mut followed = follow("");
    followed.append("a", b"\xef\xbb");
    assert_eq!(followed.scan(), NONE);
    followed.append("a", b"\xbf{\"n\":1}\n");
    assert_eq!(followed.scan(), [1]);
}

#[test]
fn files_are_read_by_the_scan_that_found_them_and_then_by_number() {
    let mut followed = follow("*");
    let mut read_in_order = |change: &dyn Fn(&Followed)| {
        change(&followed);
        followed.setup.clock.fetch_add(INTERVAL, Ordering::Relaxed);
        numbers(run(&mut followed.source, usize::MAX).0)
    };

    let write = |it: &Followed| [9, 10, 11].into_iter().for_each(|n| it.append(&format!("x-{n}.log"), rows([n])));
    assert_eq!(read_in_order(&write), [9, 10, 11]);

    let rotate = |it: &Followed| {
        it.append("x-11.log", rows([12]));
        it.rename("x-11.log", "x-11.log.1");
        it.append("x-11.log", rows([13]));
    };
    assert_eq!(read_in_order(&rotate), [12, 13]);
}
