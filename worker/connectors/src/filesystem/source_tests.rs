//! Tests the source on files in a temporary directory, with a clock that the test controls.

use super::FilesystemSource;
use crate::error::Result;
use crate::format::decode::{LINE_BYTES, RAW_BYTES};
use crate::{PollResult, Source, SubtaskContext};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use ef_proto::connector::{self, FileCompression, JsonOptions, OnError, SourceConnector, TableFormat};
use ef_proto::plan;
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use tempfile::TempDir;

/// The path and options from which a test creates file source subtasks.
#[derive(Clone)]
pub(super) struct FileSourceFixture {
    pub path: String,
    pub split_bytes: u64,
    pub keep_truncated: Option<bool>,
    pub monitor: Option<u64>,
    pub on_error: OnError,
    pub format: Option<TableFormat>,
    pub fields: Vec<Field>,
    pub metadata: Vec<(usize, String)>,
    pub clock: Arc<AtomicI64>,
}

pub(super) fn setup(path: &Path) -> FileSourceFixture {
    FileSourceFixture {
        path: path.to_str().unwrap().to_string(),
        split_bytes: 16 << 20,
        keep_truncated: None,
        monitor: None,
        on_error: OnError::Fail,
        format: None,
        fields: vec![Field::new("n", DataType::Int64, true)],
        metadata: vec![],
        clock: Arc::default(),
    }
}

impl FileSourceFixture {
    pub fn open(&self, index: u32, parallelism: u32, restored: &[Vec<u8>]) -> Result<FilesystemSource> {
        let options = connector::FilesystemSourceOptions {
            path: self.path.clone(),
            monitor_interval_ms: self.monitor,
            compression: FileCompression::Auto,
            split_bytes: self.split_bytes,
            keep_truncated: self.keep_truncated,
        };
        let json = TableFormat::Json(JsonOptions { on_error: self.on_error, ..JsonOptions::default() });
        let source = plan::Source {
            table: "t".into(),
            connector: SourceConnector::Filesystem(options.clone()),
            format: Some(self.format.clone().unwrap_or(json)),
            physical: Schema::new(self.fields.clone()),
            metadata: self.metadata.clone(),
            project: vec![],
            watermark: None,
        };
        let place = SubtaskContext {
            index,
            parallelism,
            operator: ef_proto::ids::OperatorId(0),
            incarnation: 0,
            ..SubtaskContext::for_table("j", "t")
        };
        let clock = self.clock.clone();
        FilesystemSource::new(&source, &options, &place, restored, Box::new(move || clock.load(Ordering::Relaxed)))
    }

    pub fn error(&self) -> String {
        match self.open(0, 1, &[]) {
            Err(error) => error.message,
            Ok(mut source) => run(&mut source, usize::MAX).1.unwrap_err().message,
        }
    }
}

/// Reads up to `batches` batches. Returns the first column's values with their partition, and the outcome (`Ok(true)`
/// if the source has ended). A partition's watermark is the largest value that it has delivered.
pub(super) fn run(source: &mut FilesystemSource, batches: usize) -> (Vec<(usize, i64)>, Result<bool>) {
    let (mut rows, mut watermarks, mut count) = (Vec::new(), Vec::new(), 0);
    while count < batches {
        match source.poll(&watermarks) {
            Err(error) => return (rows, Err(error)),
            Ok(PollResult::End) => return (rows, Ok(true)),
            Ok(PollResult::Idle | PollResult::Apart | PollResult::Watermark(..) | PollResult::Quiet(_)) => {
                panic!("files are not waited for")
            }
            Ok(PollResult::Wait(_)) => return (rows, Ok(false)),
            Ok(PollResult::Opened(partition)) => {
                watermarks.resize(watermarks.len().max(partition + 1), i64::MIN);
                watermarks[partition] = i64::MIN;
            }
            Ok(PollResult::Closed(partition)) => {
                watermarks.resize(watermarks.len().max(partition + 1), i64::MIN);
                watermarks[partition] = i64::MAX;
            }
            Ok(PollResult::Batch(batch)) => {
                count += 1;
                watermarks.resize(watermarks.len().max(batch.lane + 1), i64::MIN);
                for n in batch.batch.column(0).as_primitive::<Int64Type>().values() {
                    watermarks[batch.lane] = watermarks[batch.lane].max(*n);
                    rows.push((batch.lane, *n));
                }
            }
        }
    }
    (rows, Ok(false))
}

pub(super) fn numbers(rows: Vec<(usize, i64)>) -> Vec<i64> {
    rows.into_iter().map(|(_, n)| n).collect()
}

fn line(n: i64, rng: &mut SmallRng) -> String {
    let padding = rng.random_range(0..40);
    let end = ["\n", "\n", "\r\n", "\n\n"][rng.random_range(0..4)];
    format!("{{\"n\":{n},\"x\":\"{}\"}}{end}", "y".repeat(padding))
}

/// Writes plain and compressed files with consecutive numbers from 0, and returns the number of rows.
fn write_files(dir: &Path, rng: &mut SmallRng, most: i64) -> i64 {
    let mut next = 0;
    for file in 0..rng.random_range(1..5) {
        let mut text = if rng.random_bool(0.2) { "\u{feff}".to_string() } else { String::new() };
        for _ in 0..rng.random_range(0..most) {
            text += &line(next, rng);
            next += 1;
        }
        if rng.random_bool(0.5) {
            text.truncate(text.trim_end().len());
        }
        match rng.random_range(0..4) {
            0 => std::fs::write(dir.join(format!("f{file}.gz")), gzip(text.as_bytes(), rng)).unwrap(),
            1 => {
                std::fs::write(dir.join(format!("f{file}.zst")), zstd::encode_all(text.as_bytes(), 1).unwrap()).unwrap()
            }
            _ => std::fs::write(dir.join(format!("f{file}.ndjson")), text).unwrap(),
        }
    }
    // The source must ignore these two files.
    std::fs::write(dir.join(".hidden"), "{").unwrap();
    std::fs::write(dir.join("_SUCCESS"), "").unwrap();
    next
}

/// Compresses `text` as two gzip members, split at a random position.
fn gzip(text: &[u8], rng: &mut SmallRng) -> Vec<u8> {
    let cut = rng.random_range(0..=text.len());
    let mut packed = Vec::new();
    for part in [&text[..cut], &text[cut..]] {
        let mut encoder = flate2::write::GzEncoder::new(&mut packed, flate2::Compression::fast());
        encoder.write_all(part).unwrap();
        encoder.finish().unwrap();
    }
    packed
}

#[test]
fn every_line_is_read_exactly_once_for_any_split_and_parallelism() {
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = TempDir::new().unwrap();
        let count = write_files(dir.path(), &mut rng, 80);
        let mut setup = setup(dir.path());
        setup.split_bytes = rng.random_range(1..600);
        for parallelism in 1..=8 {
            let mut rows = Vec::new();
            for index in 0..parallelism {
                let (part, end) = run(&mut setup.open(index, parallelism, &[]).unwrap(), usize::MAX);
                assert!(end.unwrap());
                rows.extend(numbers(part));
            }
            rows.sort_unstable();
            assert_eq!(rows, (0..count).collect::<Vec<_>>(), "seed {seed} parallelism {parallelism}");
        }
    }
}

#[test]
fn the_line_behind_a_byte_order_mark_has_an_owner_however_small_the_chunks() {
    let dir = TempDir::new().unwrap();
    std::fs::write(dir.path().join("a"), "\u{feff}{\"n\":1}\n{\"n\":2}\n").unwrap();
    for split_bytes in 1..6 {
        let setup = FileSourceFixture { split_bytes, ..setup(dir.path()) };
        let mut rows: Vec<_> =
            (0..2).flat_map(|i| numbers(run(&mut setup.open(i, 2, &[]).unwrap(), usize::MAX).0)).collect();
        rows.sort_unstable();
        assert_eq!(rows, [1, 2], "{split_bytes}");
    }
}

#[test]
fn restore_resumes_with_exactly_the_remaining_rows() {
    for seed in 0..8 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = TempDir::new().unwrap();
        let count = write_files(dir.path(), &mut rng, 40_000);
        let mut setup = setup(dir.path());
        setup.split_bytes = rng.random_range(1_000..400_000);
        let mut rows = Vec::new();
        let mut positions: Vec<Vec<u8>> = Vec::new();
        for round in 0.. {
            let parallelism = rng.random_range(1..6);
            let last = round == 4;
            let (mut next, mut ended) = (Vec::new(), true);
            for index in 0..parallelism {
                let mut source = setup.open(index, parallelism, &positions).unwrap();
                let batches = if last { usize::MAX } else { rng.random_range(0..4) };
                let (part, end) = run(&mut source, batches);
                ended &= end.unwrap();
                rows.extend(numbers(part));
                next.push(source.position().unwrap());
            }
            positions = next;
            if last {
                assert!(ended);
                break;
            }
        }
        rows.sort_unstable();
        assert_eq!(rows, (0..count).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn files_of_one_time_range_are_read_side_by_side() {
    let dir = TempDir::new().unwrap();
    for part in 0..3 {
        let lines: String = (0..40_000).map(|n| format!("{{\"n\":{}}}\n", n * 3 + part)).collect();
        std::fs::write(dir.path().join(format!("part-{part}")), lines).unwrap();
    }
    let (rows, end) = run(&mut setup(dir.path()).open(0, 1, &[]).unwrap(), usize::MAX);
    assert!(end.unwrap());
    assert_eq!(rows.len(), 120_000);
    let mut reached = [0i64; 3];
    for (partition, n) in rows {
        reached[partition] = n;
        let behind = reached.iter().min().unwrap();
        assert!(
            n - behind <= 2 * 3 * crate::frame::BATCH_ROWS as i64,
            "partition {partition} at {n} is ahead of {behind}"
        );
    }
}

#[test]
fn more_files_than_may_be_open_are_read_side_by_side() {
    let dir = TempDir::new().unwrap();
    for part in 0..300 {
        let lines: String = (0..100).map(|n| format!("{{\"n\":{}}}\n", n * 300 + part)).collect();
        std::fs::write(dir.path().join(format!("{part:03}")), lines).unwrap();
    }
    let (rows, end) = run(&mut setup(dir.path()).open(0, 1, &[]).unwrap(), usize::MAX);
    assert!(end.unwrap());
    let mut rows = numbers(rows);
    rows.sort_unstable();
    assert_eq!(rows, (0..30_000).collect::<Vec<_>>());
}

#[test]
fn packed_data_that_is_cut_off_fails_after_its_whole_rows() {
    let mut rng = SmallRng::seed_from_u64(1);
    let dir = TempDir::new().unwrap();
    let text: String = (0..5000).map(|n| line(n, &mut rng)).collect();
    let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gz.write_all(text.as_bytes()).unwrap();
    for (name, packed) in [("a.gz", gz.finish().unwrap()), ("b.zst", zstd::encode_all(text.as_bytes(), 1).unwrap())] {
        let file = dir.path().join(name);
        std::fs::write(&file, &packed[..packed.len() / 2]).unwrap();
        let (rows, end) = run(&mut setup(&file).open(0, 1, &[]).unwrap(), usize::MAX);
        let message = end.unwrap_err().message;
        assert!(message.contains(name) && message.contains("is cut off after"), "{message}");
        let rows = numbers(rows);
        assert_eq!(rows, (0..rows.len() as i64).collect::<Vec<_>>());
        assert!(name != "a.gz" || !rows.is_empty());
    }
}

#[test]
fn whole_rows_before_a_cut_are_kept_if_asked() {
    let dir = TempDir::new().unwrap();
    let text: String = (0..50_000).map(|n| format!("{{\"n\":{n}}}\n")).collect();
    let packed = gzip(text.as_bytes(), &mut SmallRng::seed_from_u64(1));
    std::fs::write(dir.path().join("a.gz"), &packed[..packed.len() / 3 * 2]).unwrap();
    std::fs::write(dir.path().join("b"), "{\"n\":-1}\n").unwrap();
    let mut setup = setup(dir.path());
    assert!(setup.error().contains("'source.on-truncated-archive' = 'keep-rows'"), "{}", setup.error());
    setup.keep_truncated = Some(true);
    let (rows, end) = run(&mut setup.open(0, 1, &[]).unwrap(), usize::MAX);
    assert_eq!(end, Ok(true));
    let mut rows = numbers(rows);
    rows.sort_unstable();
    assert!(rows.len() > 20_000);
    assert_eq!(rows, (-1..rows.len() as i64 - 1).collect::<Vec<_>>());
}

#[test]
fn a_large_window_of_zstd_is_read_within_the_memory() {
    let dir = TempDir::new().unwrap();
    let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap();
    encoder.long_distance_matching(true).unwrap();
    encoder.window_log(28).unwrap();
    encoder.write_all(b"{\"n\":1}\n").unwrap();
    std::fs::write(dir.path().join("a.zst"), encoder.finish().unwrap()).unwrap();
    let setup = setup(dir.path());
    if crate::resources::machine_memory_bytes() >= 1 << 30 {
        assert_eq!(run(&mut setup.open(0, 1, &[]).unwrap(), 9).0, [(0, 1)]);
    } else {
        assert!(setup.error().contains("was made by zstd --long"), "{}", setup.error());
    }
}

#[test]
fn a_bad_row_fails_with_file_and_line_also_in_a_split_file() {
    let mut rng = SmallRng::seed_from_u64(2);
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("events.ndjson");
    let mut text = String::new();
    let bad = 700;
    for n in 0..1000 {
        text += &if n == bad { "{\"n\":true}\n".to_string() } else { line(n, &mut rng) };
    }
    std::fs::write(&file, &text).unwrap();
    let at = text[..text.find("true").unwrap()].matches('\n').count() + 1;
    for split_bytes in [100, 5000, 1 << 20] {
        for parallelism in [1, 3] {
            let setup = FileSourceFixture { split_bytes, ..setup(&file) };
            let ends = (0..parallelism).map(|i| run(&mut setup.open(i, parallelism, &[]).unwrap(), usize::MAX).1);
            let messages: Vec<_> = ends.filter_map(Result::err).map(|error| error.message).collect();
            let expected = "column \"n\": expected an integer of at most 64 bits, found true";
            assert_eq!(messages, [format!("{} line {at}: {expected}", setup.path)]);
        }
    }
    let setup = FileSourceFixture { on_error: OnError::Skip, ..setup(&file) };
    let mut source = setup.open(0, 1, &[]).unwrap();
    let errors = std::iter::from_fn(|| match source.poll(&[]).unwrap() {
        PollResult::End => None,
        PollResult::Batch(batch) => Some(batch.errors),
        _ => Some(None),
    });
    let errors: Vec<_> = errors.flatten().collect();
    assert_eq!(errors.len(), 1);
    assert_eq!(errors[0].column(2).as_primitive::<Int64Type>().value(0), at as i64);
    assert_eq!(errors[0].column(3).as_string::<i32>().value(0), "{\"n\":true}");
}

#[test]
fn position_never_passes_an_unreported_bad_row() {
    let dir = TempDir::new().unwrap();
    std::fs::write(dir.path().join("a"), "{\"n\":1}\n{\"n\":true}\n{\"n\":3}\n").unwrap();
    let mut source = setup(dir.path()).open(0, 1, &[]).unwrap();
    let (rows, end) = run(&mut source, 1);
    assert_eq!((numbers(rows), end), (vec![1], Ok(false)));
    assert!(source.position().unwrap_err().message.contains("line 2"));
    assert!(source.poll(&[]).unwrap_err().message.contains("line 2"));
}

#[test]
fn a_file_that_is_cut_at_a_line_end_while_it_is_read_is_an_error() {
    for split_bytes in [100_000, 16 << 20] {
        let dir = TempDir::new().unwrap();
        let file = dir.path().join("a");
        let text: String = (0..200_000).map(|n| format!("{{\"n\":{n}}}\n")).collect();
        std::fs::write(&file, &text).unwrap();
        let mut source = FileSourceFixture { split_bytes, ..setup(&file) }.open(0, 1, &[]).unwrap();
        run(&mut source, 1).1.unwrap();
        let cut = text[..text.len() - 50_000].rfind('\n').unwrap() + 1;
        std::fs::OpenOptions::new().write(true).open(&file).unwrap().set_len(cut as u64).unwrap();
        let message = run(&mut source, usize::MAX).1.unwrap_err().message;
        assert!(message.contains(&format!("shrank from {} to {cut} bytes", text.len())), "{message}");
    }
}

/// Reads all input. Returns the errors of the skipped rows, each with its line number, raw length and reason, and the good rows.
pub(super) fn skipped(setup: &FileSourceFixture) -> (Vec<(i64, usize, String)>, Vec<i64>) {
    let mut source = FileSourceFixture { on_error: OnError::Skip, ..setup.clone() }.open(0, 1, &[]).unwrap();
    let (mut errors, mut rows) = (Vec::new(), Vec::new());
    loop {
        match source.poll(&[]).unwrap() {
            PollResult::End => return (errors, rows),
            PollResult::Batch(batch) => {
                rows.extend(batch.batch.column(0).as_primitive::<Int64Type>().values());
                let Some(bad) = batch.errors else { continue };
                for row in 0..bad.num_rows() {
                    errors.push((
                        bad.column(2).as_primitive::<Int64Type>().value(row),
                        bad.column(3).as_string::<i32>().value(row).len(),
                        bad.column(4).as_string::<i32>().value(row).to_string(),
                    ));
                }
            }
            _ => {}
        }
    }
}

#[test]
fn a_row_over_the_limit_is_one_bad_row_and_one_at_the_limit_is_none() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("a");
    let long = |n: i64, bytes: usize| {
        let row = format!("{{\"n\":{n},\"x\":\"\"}}");
        row.replace("\"\"", &format!("\"{}\"", "y".repeat(bytes - row.len())))
    };
    for (over, split_bytes) in [(0, 64 << 20), (1, 64 << 20), (1, 1 << 20), (20 << 20, 64 << 20)] {
        let text = format!("{{\"n\":1}}\n{}\n{{\"n\":3}}\n", long(2, LINE_BYTES + over));
        std::fs::write(&file, text).unwrap();
        let setup = FileSourceFixture { split_bytes, ..setup(&file) };
        let (errors, rows) = skipped(&setup);
        if over == 0 {
            assert_eq!((errors, rows), (vec![], vec![1, 2, 3]));
            continue;
        }
        assert_eq!(errors, [(2, RAW_BYTES, "the row is longer than 16 MiB".to_string())], "{over} {split_bytes}");
        assert_eq!(rows, [1, 3]);
        let message = run(&mut setup.open(0, 1, &[]).unwrap(), usize::MAX).1.unwrap_err().message;
        assert!(message.ends_with("line 2: the row is longer than 16 MiB"), "{message}");
    }
}

#[test]
fn empty_pipe_does_not_block_the_task() {
    let dir = TempDir::new().unwrap();
    let pipe = dir.path().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, 0o600.into()).expect("a named pipe");
    let mut source = setup(&pipe).open(0, 1, &[]).unwrap();
    assert_eq!(run(&mut source, 9), (vec![], Ok(false)), "the pipe has no writer yet");
    let mut writer = std::fs::OpenOptions::new().write(true).open(&pipe).unwrap();
    writer.write_all(b"{\"n\":1}\n{\"n\"").unwrap();
    assert_eq!(run(&mut source, 9), (vec![(0, 1)], Ok(false)));
    assert_eq!(run(&mut source, 9), (vec![], Ok(false)), "half a row");
    writer.write_all(b":2}\n").unwrap();
    drop(writer);
    assert_eq!(run(&mut source, 9), (vec![(0, 2)], Ok(true)));
}

#[test]
fn zeros_behind_gzip_data_are_padding() {
    let mut rng = SmallRng::seed_from_u64(5);
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("a.gz");
    let packed = [gzip(b"{\"n\":1}\n", &mut rng), vec![0; 70_000], gzip(b"{\"n\":2}\n", &mut rng), vec![0; 3]].concat();
    std::fs::write(&file, packed).unwrap();
    assert_eq!(run(&mut setup(&file).open(0, 1, &[]).unwrap(), 9), (vec![(0, 1), (0, 2)], Ok(true)));
}

#[test]
fn paths_without_files_are_reported_at_start() {
    let dir = TempDir::new().unwrap();
    assert!(setup(&dir.path().join("none")).error().starts_with("table \"t\": path \""));
    assert!(setup(dir.path()).error().ends_with("the directory holds no files"));
    assert!(setup(&dir.path().join("*.x")).error().ends_with("no file matches"));
    std::fs::write(dir.path().join("a.json"), "{\"n\":1}\n{\"n\":2}").unwrap();
    assert_eq!(numbers(run(&mut setup(&dir.path().join("*.json")).open(0, 1, &[]).unwrap(), 9).0), [1, 2]);
}

#[test]
fn final_double_star_matches_the_files_at_every_depth_once() {
    let dir = TempDir::new().unwrap();
    let write = |name: &str, n: u32| {
        let file = dir.path().join(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, format!("{{\"n\":{n}}}\n")).unwrap();
    };
    let read = |pattern: &str| {
        let mut found = numbers(run(&mut setup(&dir.path().join(pattern)).open(0, 1, &[]).unwrap(), 9).0);
        found.sort();
        found
    };

    write("top.json", 1);
    assert_eq!(read("**"), [1]);

    write("a/middle.json", 2);
    write("a/b/bottom.json", 3);
    for hidden in ["_SUCCESS", ".unfinished", "a/_SUCCESS", "a/.unfinished"] {
        write(hidden, 9);
    }
    assert_eq!(read("**"), [1, 2, 3]);
    assert_eq!(read("a/**"), [2, 3]);
}

#[test]
fn a_file_that_changed_since_the_checkpoint_is_refused() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("a.json");
    let text: String = (0..20_000).map(|n| format!("{{\"n\":{n}}}\n")).collect();
    std::fs::write(&file, &text).unwrap();
    let setup = setup(&file);
    let mut source = setup.open(0, 1, &[]).unwrap();
    run(&mut source, 1).1.unwrap();
    let position = [source.position().unwrap()];
    for (content, problem) in [(&text[1..], "it had"), (&text.replace(":1}", ":7}"), "begins differently")] {
        std::fs::write(&file, content).unwrap();
        let message = setup.open(0, 1, &position).err().unwrap().message;
        assert!(message.contains(problem), "{message}");
    }
    std::fs::remove_file(&file).unwrap();
    assert!(setup.open(0, 1, &position).err().unwrap().message.contains("is gone"));
}

#[test]
fn monitoring_reads_new_files_and_lines_and_closes_idle_partitions() {
    let dir = TempDir::new().unwrap();
    let setup = FileSourceFixture { monitor: Some(1000), ..setup(dir.path()) };
    let mut source = setup.open(0, 1, &[]).unwrap();
    let append = |name: &str, text: &str| {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(dir.path().join(name));
        file.unwrap().write_all(text.as_bytes()).unwrap();
    };
    // Polls until the source waits, and returns the rows and the partitions that were opened and closed.
    let step = |source: &mut FilesystemSource, elapsed: i64| {
        setup.clock.fetch_add(elapsed, Ordering::Relaxed);
        let (mut rows, mut opened, mut closed) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            match source.poll(&[]).unwrap() {
                PollResult::Wait(_) => return (rows, opened, closed),
                PollResult::Opened(partition) => opened.push(partition),
                PollResult::Closed(partition) => closed.push(partition),
                PollResult::Batch(b) => rows.extend(b.batch.column(0).as_primitive::<Int64Type>().values()),
                other => panic!("a monitoring source never ends: {other:?}"),
            }
        }
    };
    assert!(!source.is_bounded());
    assert_eq!(step(&mut source, 0), (vec![], vec![], vec![]));
    append("a", "{\"n\":1}\n{\"n\"");
    assert_eq!(step(&mut source, 10), (vec![], vec![], vec![]));
    assert_eq!(step(&mut source, 1000), (vec![1], vec![0], vec![]));
    append("a", ":2}\n");
    append("b", "{\"n\":10}\n");
    assert_eq!(step(&mut source, 1000), (vec![2, 10], vec![1], vec![]));
    assert_eq!(step(&mut source, 1000), (vec![], vec![], vec![0, 1]));
    append("a", "{\"n\":3}\n{\"n\"");
    assert_eq!(step(&mut source, 1000), (vec![3], vec![0], vec![]));
    assert_eq!(step(&mut source, 1000), (vec![], vec![], vec![0]));
    assert_eq!(step(&mut source, 1000), (vec![], vec![], vec![]), "half a line opens no partition");
    let position = source.position().unwrap();
    append("a", ":4}\n");
    let mut rows = Vec::new();
    for index in 0..3 {
        rows.extend(step(&mut setup.open(index, 3, std::slice::from_ref(&position)).unwrap(), 0).0);
    }
    assert_eq!(rows, [4]);
    std::fs::write(dir.path().join("a"), "").unwrap();
    assert_eq!(step(&mut source, 1000), (vec![], vec![], vec![]));
    append("a", "{\"n\":5}\n");
    assert_eq!(step(&mut source, 1000), (vec![5], vec![0], vec![]));
}

#[test]
fn metadata_columns_tell_the_file() {
    let dir = TempDir::new().unwrap();
    std::fs::write(dir.path().join("a.json"), "{\"n\":1}\n{\"n\":2}\n").unwrap();
    let mut setup = setup(dir.path());
    setup.fields.extend([
        Field::new("path", DataType::String, false),
        Field::new("name", DataType::String, false),
        Field::new("size", DataType::Int64, false),
        Field::new("at", DataType::TimestampLtz(TimestampUnit::Milli), false),
    ]);
    let keys = ["file.path", "file.name", "file.size", "file.modification-time"];
    setup.metadata = keys.iter().enumerate().map(|(at, key)| (at + 1, key.to_string())).collect();
    let mut source = setup.open(0, 1, &[]).unwrap();
    assert!(matches!(source.poll(&[]).unwrap(), PollResult::Opened(0)));
    let PollResult::Batch(batch) = source.poll(&[]).unwrap() else { panic!("a batch") };
    assert_eq!(batch.bytes, 16);
    assert_eq!(batch.batch.num_rows(), 2);
    assert_eq!(batch.batch.column(2).as_string::<i32>().value(1), "a.json");
    assert_eq!(batch.batch.column(3).as_primitive::<Int64Type>().value(1), 16);
}
