//! Checks random sequences of writes, barriers, completions, crashes and restores against a model: the visible rows are
//! those of the completed epochs, each once. The same check must fail for a sink that publishes at the barrier.

use super::*;
use arrow_array::Int64Array;
use ef_proto::connector::JsonOptions;
use ef_proto::ids::OperatorId;
use ef_proto::schema::{DataType, Field};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::io::Read;
use std::sync::Arc;

fn schema() -> Schema {
    Schema::new(vec![Field::new("id", DataType::Int64, true)])
}

fn batch(ids: std::ops::Range<i64>) -> RecordBatch {
    let ids: Int64Array = ids.collect::<Vec<_>>().into();
    RecordBatch::try_new(schema().to_arrow(), vec![Arc::new(ids)]).expect("one column")
}

fn place(index: u32, parallelism: u32, incarnation: u64) -> SubtaskContext {
    SubtaskContext {
        index,
        parallelism,
        operator: OperatorId(7),
        incarnation,
        ..SubtaskContext::for_table("job", "out")
    }
}

fn options(directory: &Path, compression: FileCompression) -> FilesystemSinkOptions {
    let path = directory.to_str().expect("a test path is text").to_owned();
    FilesystemSinkOptions { path, rolling_bytes: 64, rolling_interval_ms: 1_000, compression, allows_rewind: false }
}

fn format() -> TableFormat {
    TableFormat::Json(JsonOptions::default())
}

/// The rows of all visible files, sorted.
fn visible(directory: &Path) -> Vec<i64> {
    let mut ids = rows_of(directory);
    ids.sort_unstable();
    ids
}

fn rows_of(directory: &Path) -> Vec<i64> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(directory).expect("the directory is there") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().and_then(|name| name.to_str()).expect("a name").to_owned();
        if name.starts_with('.') {
            continue;
        }
        let bytes = fs::read(&path).expect("a visible file reads");
        let mut text = String::new();
        match name.rsplit('.').next() {
            Some("gz") => flate2::read::GzDecoder::new(&bytes[..]).read_to_string(&mut text),
            Some("zst") => zstd::stream::read::Decoder::new(&bytes[..]).expect("zstd").read_to_string(&mut text),
            _ => (&bytes[..]).read_to_string(&mut text),
        }
        .expect("whole files only");
        assert!(!text.is_empty(), "no empty files");
        for line in text.lines() {
            let row: serde_json::Value = serde_json::from_str(line).expect("whole lines only");
            ids.push(row["id"].as_i64().expect("an id"));
        }
    }
    ids
}

/// Removes every visible file as a consumer would, and returns their rows.
fn take_visible(directory: &Path) -> Vec<i64> {
    let ids = rows_of(directory);
    for entry in fs::read_dir(directory).expect("lists").flatten() {
        if !entry.file_name().to_string_lossy().starts_with('.') {
            fs::remove_file(entry.path()).expect("deletes");
        }
    }
    ids
}

struct Run {
    directory: tempfile::TempDir,
    compression: FileCompression,
    commit_early: bool,
    sinks: Vec<FileSink>,
    incarnation: u64,
    /// The last recorded checkpoint and what the source had written by then.
    recorded: Option<(u64, Vec<Vec<u8>>, i64)>,
    epoch: u64,
    next: i64,
    /// Rows of the files that a consumer has removed.
    taken: Vec<i64>,
}

impl Run {
    fn start(&mut self, parallelism: u32) {
        self.sinks.clear();
        self.incarnation += 1;
        let (blobs, permit) = match &self.recorded {
            Some((epoch, blobs, next)) => {
                self.next = *next;
                (blobs.clone(), Some(CommitPermit::for_recorded(Epoch(*epoch))))
            }
            None => {
                self.next = 0;
                (Vec::new(), None)
            }
        };
        for index in 0..parallelism {
            let sink = FileSink::open(
                &options(self.directory.path(), self.compression),
                &format(),
                &schema(),
                false,
                &place(index, parallelism, self.incarnation),
                &blobs,
                permit.as_ref(),
                self.commit_early,
            );
            self.sinks.push(sink.expect("opens"));
        }
    }

    fn write(&mut self, rng: &mut SmallRng) {
        let rows = rng.random_range(0..6);
        let sink = rng.random_range(0..self.sinks.len());
        self.sinks[sink].write(&batch(self.next..self.next + rows)).expect("writes");
        self.next += rows;
    }
}

/// Runs one random sequence of steps. Returns whether, after every step, the visible rows were exactly those of the
/// completed epochs whose commit was due.
fn sweep(seed: u64, commit_early: bool, consumed: bool) -> bool {
    let mut rng = SmallRng::seed_from_u64(seed);
    let compression = [FileCompression::None, FileCompression::Gzip, FileCompression::Zstd][rng.random_range(0..3)];
    let directory = tempfile::tempdir().expect("a directory");
    let mut run = Run {
        directory,
        compression,
        commit_early,
        sinks: vec![],
        incarnation: 0,
        recorded: None,
        epoch: 0,
        next: 0,
        taken: vec![],
    };
    run.start(rng.random_range(1..4));
    for _ in 0..40 {
        match rng.random_range(0..10) {
            0..5 => run.write(&mut rng),
            5 => {
                let now = rng.random_range(0..5_000);
                run.sinks.iter_mut().for_each(|sink| sink.on_clock(now).expect("rolls"));
            }
            6..9 => {
                run.epoch += 1;
                let epoch = Epoch(run.epoch);
                let prepared =
                    if rng.random_bool(0.2) { rng.random_range(0..run.sinks.len()) } else { run.sinks.len() };
                let blobs: Vec<_> =
                    run.sinks[..prepared].iter_mut().map(|s| s.prepare(epoch).expect("prepares")).collect();
                if prepared < run.sinks.len() {
                    // A crash in the middle of the barrier: not all subtasks have prepared.
                    run.start(rng.random_range(1..4));
                } else if rng.random_bool(0.7) {
                    run.recorded = Some((run.epoch, blobs, run.next));
                    // Simulate a crash after only some subtasks have committed.
                    let reached =
                        if rng.random_bool(0.3) { rng.random_range(0..=run.sinks.len()) } else { run.sinks.len() };
                    for sink in &mut run.sinks[..reached] {
                        sink.commit(&CommitPermit::for_recorded(epoch)).expect("commits");
                        sink.commit(&CommitPermit::for_recorded(epoch)).expect("again changes nothing");
                    }
                    if reached < run.sinks.len() {
                        run.start(rng.random_range(1..4));
                    }
                }
                // If the checkpoint was not recorded, it has failed, and its files are published with the next one.
            }
            _ => run.start(rng.random_range(1..4)),
        }
        let expected: Vec<i64> = (0..run.recorded.as_ref().map_or(0, |(_, _, next)| *next)).collect();
        let mut seen = visible(run.directory.path());
        seen.extend(&run.taken);
        seen.sort_unstable();
        if seen != expected {
            return false;
        }
        if consumed && rng.random_bool(0.4) {
            run.taken.extend(take_visible(run.directory.path()));
        }
    }
    // A last restore leaves no hidden file behind.
    run.start(2);
    let hidden = fs::read_dir(run.directory.path()).expect("lists").flatten();
    let hidden = hidden.filter(|entry| entry.file_name().to_string_lossy().starts_with(".part-")).count();
    hidden == 0
}

#[test]
fn rows_of_completed_epochs_are_visible_exactly_once_through_crashes_and_rescaling() {
    for seed in 0..60 {
        assert!(sweep(seed, false, false), "seed {seed}");
    }
}

#[test]
fn a_consumer_may_take_published_files_at_any_time() {
    for seed in 0..60 {
        assert!(sweep(seed, false, true), "seed {seed}");
    }
}

#[test]
fn a_sink_that_commits_before_completion_fails_the_same_sweep() {
    let failed = (0..20).filter(|seed| !sweep(*seed, true, false)).count();
    assert!(failed >= 15, "the checker found only {failed} of 20");
}

fn open(directory: &Path, blobs: &[Vec<u8>], incarnation: u64) -> Result<FileSink> {
    let permit = CommitPermit::for_recorded(Epoch(1));
    let options = options(directory, FileCompression::None);
    FileSink::open(&options, &format(), &schema(), false, &place(0, 1, incarnation), blobs, Some(&permit), false)
}

/// Returns the state of a sink that has crashed with one pending file, and that file.
fn crash_with_pending_file(directory: &Path) -> (Vec<u8>, PendingFile) {
    let mut sink = open(directory, &[], 1).expect("opens");
    sink.write(&batch(0..3)).expect("writes");
    let blob = sink.prepare(Epoch(1)).expect("prepares");
    let file = FileSinkState::decode(&blob).expect("decodes").pending.remove(0);
    (blob, file)
}

#[test]
fn a_lost_pending_file_stops_the_restore() {
    let directory = tempfile::tempdir().expect("a directory");
    let (blob, file) = crash_with_pending_file(directory.path());
    fs::remove_file(directory.path().join(file.hidden)).expect("deletes");

    let error = open(directory.path(), &[blob], 2).err().expect("does not open");
    assert_eq!(error.code, crate::error::ErrorCode::Corrupt, "{error}");
    assert!(error.message.contains("lost pending file"), "{error}");
}

#[test]
fn a_damaged_pending_file_is_counted_and_kept_aside() {
    let directory = tempfile::tempdir().expect("a directory");
    let (blob, file) = crash_with_pending_file(directory.path());
    fs::write(directory.path().join(&file.hidden), b"{}\n").expect("writes");

    // The job may crash again before its next checkpoint.
    for incarnation in [2, 3] {
        let metrics = OperatorMetrics::new();
        open(directory.path(), std::slice::from_ref(&blob), incarnation).expect("opens").update_metrics(&metrics);
        assert_eq!(metrics.get(Counter::LostBytes), file.bytes);
        assert!(!directory.path().join(&file.name).exists());
        assert_eq!(fs::read(directory.path().join(format!(".damaged-{}", file.name))).expect("it is kept"), b"{}\n");
    }
}

#[test]
fn marker_of_older_run_does_not_cover_files_lost_since() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |epoch| CommitPermit::for_recorded(Epoch(epoch));
    let mut sink = open(directory.path(), &[], 1).expect("opens");
    for epoch in 2..9 {
        sink.write(&batch(0..3)).expect("writes");
        sink.prepare(Epoch(epoch)).expect("prepares");
        sink.commit(&at(epoch)).expect("commits");
    }
    // The job is rewound to epoch 1; the file that it prepares for epoch 2 is lost before it is published.
    let mut sink = open(directory.path(), &[], 2).expect("opens");
    sink.write(&batch(0..3)).expect("writes");
    let blob = sink.prepare(Epoch(2)).expect("prepares");
    drop(sink);
    let lost = FileSinkState::decode(&blob).expect("decodes").pending.remove(0);
    fs::remove_file(directory.path().join(&lost.hidden)).expect("deletes");
    let options = options(directory.path(), FileCompression::None);
    let opened = FileSink::open(&options, &format(), &schema(), false, &place(0, 1, 3), &[blob], Some(&at(2)), false);
    let message = opened.err().expect("does not open").message;
    assert!(message.contains("removed before they were published"), "{message}");
}

#[test]
fn older_checkpoint_is_refused_in_any_later_job_unless_rewinding_is_allowed() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |epoch| CommitPermit::for_recorded(Epoch(epoch));
    let start = |job: &str, blob: &[u8], epoch, allows_rewind| {
        let options = FilesystemSinkOptions { allows_rewind, ..options(directory.path(), FileCompression::None) };
        let place = SubtaskContext { job: job.into(), ..place(0, 1, 1) };
        FileSink::open(&options, &format(), &schema(), false, &place, &[blob.to_vec()], Some(&at(epoch)), false)
    };
    let publish = |sink: &mut FileSink, ids, epoch| {
        sink.write(&batch(ids)).expect("writes");
        let blob = sink.prepare(Epoch(epoch)).expect("prepares");
        sink.commit(&at(epoch)).expect("commits");
        blob
    };

    let mut first = open(directory.path(), &[], 1).expect("opens");
    let savepoint = publish(&mut first, 0..3, 2);
    publish(&mut first, 0..0, 3);

    // A checkpoint without rows is no reason to refuse.
    let mut second = start("second", &savepoint, 2, false).expect("nothing was published since");
    let newest = publish(&mut second, 3..6, 3);

    let error = start("third", &savepoint, 2, false).err().expect("rows would be repeated");
    assert!(error.message.contains("'sink.allow-output-rewind'"), "{error}");
    assert_eq!(visible(directory.path()).len(), 6);

    // The job that branches off does not disturb the restarts of the other.
    let mut third = start("third", &savepoint, 2, true).expect("it is allowed");
    publish(&mut third, 3..6, 9);
    start("second", &newest, 3, false).expect("it is the job's newest checkpoint");
}

#[test]
fn files_that_wait_when_the_path_changes_become_visible_in_the_old_directory() {
    let (old, new) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let mut sink = open(old.path(), &[], 1).expect("opens");
    sink.write(&batch(0..3)).expect("writes");
    let blob = sink.prepare(Epoch(1)).expect("prepares");
    drop(sink);
    let mut sink = open(new.path(), std::slice::from_ref(&blob), 2).expect("opens");
    sink.write(&batch(3..5)).expect("writes");
    sink.prepare(Epoch(2)).expect("prepares");
    sink.commit(&CommitPermit::for_recorded(Epoch(2))).expect("commits");
    assert_eq!((visible(old.path()), visible(new.path())), (vec![0, 1, 2], vec![3, 4]));
    // Start again from the same checkpoint, after a consumer has removed the files.
    let taken = fs::read_dir(old.path()).expect("lists").map(|entry| entry.expect("an entry").path());
    let taken = taken.filter(|path| path.extension().is_some_and(|ending| ending == "json"));
    taken.for_each(|path| fs::remove_file(path).expect("deletes"));
    let rewinding = FilesystemSinkOptions { allows_rewind: true, ..options(new.path(), FileCompression::None) };
    let (blobs, permit) = (std::slice::from_ref(&blob), CommitPermit::for_recorded(Epoch(1)));
    FileSink::open(&rewinding, &format(), &schema(), false, &place(0, 1, 3), blobs, Some(&permit), false)
        .expect("they were published");
    let gone = old.path().display().to_string();
    drop(old);
    let other = tempfile::tempdir().expect("a directory");
    let message = open(other.path(), &[blob], 4).err().expect("does not open").message;
    assert!(message.starts_with(&format!("the sink's path changed from `{gone}`")), "{message}");
}

#[test]
fn a_new_directory_is_made_durable_in_every_parent_that_was_new() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path();
    assert_eq!(to_grow(&root.join("a/b/c")), [root.join("a/b"), root.join("a"), root.to_path_buf()]);
    assert!(to_grow(root).is_empty());
    assert_eq!(to_grow(Path::new("no such directory")), [Path::new(".")]);
}

#[test]
fn a_path_that_is_a_file_is_refused_and_a_directory_is_made() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("taken");
    fs::write(&file, b"").expect("writes");
    let error = open(&file, &[], 1).err().expect("does not open");
    assert!(error.message.contains("is a file, expected a directory"), "{error}");
    open(&directory.path().join("a/b"), &[], 1).expect("makes the directory");
    assert!(directory.path().join("a/b").is_dir());
}

#[test]
fn two_operators_writing_into_one_directory_share_no_name() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = options(directory.path(), FileCompression::None);
    let permit = CommitPermit::for_recorded(Epoch(9));
    for operator in [1, 2] {
        let place = SubtaskContext { operator: OperatorId(operator), ..place(0, 1, 1) };
        let mut sink = FileSink::open(&options, &format(), &schema(), false, &place, &[], None, false).expect("opens");
        let first = operator as i64 * 10;
        sink.write(&batch(first..first + 2)).expect("writes");
        sink.prepare(Epoch(1)).expect("prepares");
        sink.commit(&permit).expect("commits");
    }
    assert_eq!(visible(directory.path()), [10, 11, 20, 21]);
}
