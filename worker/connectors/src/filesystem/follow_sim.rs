//! A simulation of log files over the real source: files grow, are rotated, copied, truncated, compressed, pulled by rsync
//! and saved by editors, with scans, checkpoints, crashes and restarts in between, all from one seed. The model is naive:
//! every line that was ever written must be read exactly once.

use super::FilesystemSource;
use super::source_tests::{FileSourceFixture, numbers, run, setup};
use crate::Source;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

const INTERVAL: i64 = 1000;

/// The naming scheme of rotated log files.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rotation {
    /// Rotated files are numbered: `x.log.1`, `x.log.2` …
    Numbers,
    /// Rotated files have a date suffix: `x.log-20261201` …
    Dates,
}

/// One simulation run: a directory of changing log files, and the source subtasks that read them.
struct World {
    rng: SmallRng,
    directory: TempDir,
    setup: FileSourceFixture,
    sources: Vec<FilesystemSource>,
    /// All rows read, including those after the last checkpoint.
    rows: Vec<i64>,
    /// The last checkpoint: the source positions, and the number of rows read by then.
    checkpoint: (Vec<Vec<u8>>, usize),
    next: i64,
    /// Logical clock for modification times, so that a changed file is newer however fast the simulation runs.
    ticks: u64,
    day: u32,
    story: Vec<String>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = SmallRng::seed_from_u64(seed);
        let directory = TempDir::new().unwrap();
        let setup = FileSourceFixture { monitor: Some(INTERVAL as u64), ..setup(directory.path()) };
        let parallelism = rng.random_range(1..4);
        let sources = (0..parallelism).map(|index| setup.open(index, parallelism, &[]).unwrap()).collect();
        let checkpoint = (vec![], 0);
        World { rng, directory, setup, sources, rows: vec![], checkpoint, next: 0, ticks: 0, day: 1, story: vec![] }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn log_step(&mut self, what: impl Into<String>) {
        self.story.push(what.into());
    }

    /// Gives a changed file a new, unique modification time.
    fn touch(&mut self, path: &Path) {
        self.ticks += 1;
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000 + self.ticks);
        fs::File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
    }

    fn lines(&mut self) -> String {
        let count = self.rng.random_range(1..12);
        self.next += count;
        (self.next - count..self.next).map(|n| format!("{{\"n\":{n}}}\n")).collect()
    }

    fn append(&mut self, name: &str) {
        let path = self.path(name);
        let lines = self.lines();
        self.log_step(format!("append to {name} up to {}", self.next));
        let mut file = fs::OpenOptions::new().create(true).append(true).open(&path).unwrap();
        let half = self.rng.random_range(0..lines.len());
        file.write_all(&lines.as_bytes()[..half]).unwrap();
        self.touch(&path);
        self.pause();
        file.write_all(&lines.as_bytes()[half..]).unwrap();
        self.touch(&path);
    }

    /// With some probability, lets the file source scan its directory in the middle of a simulated file operation.
    fn pause(&mut self) {
        if self.rng.random_bool(0.25) {
            self.scan();
        }
    }

    fn scan(&mut self) {
        self.log_step("scan");
        self.setup.clock.fetch_add(INTERVAL, Ordering::Relaxed);
        for source in &mut self.sources {
            let (rows, end) = run(source, usize::MAX);
            let rows = numbers(rows);
            if !rows.is_empty() {
                self.story.push(format!("  rows {rows:?}"));
            }
            self.rows.extend(rows);
            if let Err(error) = end {
                panic!("{}\n{}", error.message, self.story.join("\n"));
            }
        }
    }

    fn take_checkpoint(&mut self) {
        self.log_step("checkpoint");
        let positions = self.sources.iter().map(|source| source.position().unwrap()).collect();
        self.checkpoint = (positions, self.rows.len());
    }

    /// Simulates a crash and restart: rows read since the last checkpoint are read again.
    fn crash(&mut self) {
        self.rows.truncate(self.checkpoint.1);
        let parallelism = self.rng.random_range(1..4);
        self.log_step(format!("restart with {} rows at parallelism {parallelism}", self.rows.len()));
        let open = |index| self.setup.open(index, parallelism, &self.checkpoint.0);
        self.sources = (0..parallelism).map(|index| open(index).unwrap()).collect();
    }

    /// Reads and checkpoints everything written so far, so that files may be deleted.
    fn settle(&mut self) {
        (0..3).for_each(|_| self.scan());
        self.take_checkpoint();
    }

    fn exists(&self, name: &str) -> bool {
        self.path(name).exists()
    }

    fn rename(&mut self, from: &str, to: &str) {
        self.log_step(format!("{from} -> {to}"));
        fs::rename(self.path(from), self.path(to)).unwrap();
        self.pause();
    }

    fn pack(&mut self, name: &str) {
        let text = fs::read(self.path(name)).unwrap();
        let (ending, packed) = if self.rng.random_bool(0.5) {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&text).unwrap();
            ("gz", encoder.finish().unwrap())
        } else {
            ("zst", zstd::encode_all(&*text, 1).unwrap())
        };

        let to = format!("{name}.{ending}");
        self.log_step(format!("{name} => {to}"));
        let path = self.path(&to);
        let half = self.rng.random_range(0..packed.len());
        fs::write(&path, &packed[..half]).unwrap();
        self.touch(&path);
        self.pause();
        fs::write(&path, &packed).unwrap();
        self.touch(&path);
        self.pause();
        fs::remove_file(self.path(name)).unwrap();
    }

    /// Frees the name for a log's newest rotated file by renumbering the older ones, and returns it.
    fn free_rotated_name(&mut self, log: &str, rotation: Rotation) -> String {
        if rotation == Rotation::Dates {
            self.day += 1;
            return format!("{log}-202612{:02}", self.day);
        }

        for number in (1..5).rev() {
            for ending in ["", ".gz", ".zst"] {
                let from = format!("{log}.{number}{ending}");
                if !self.exists(&from) {
                    continue;
                }
                if number == 4 {
                    self.settle();
                    self.log_step(format!("delete {from}"));
                    fs::remove_file(self.path(&from)).unwrap();
                } else {
                    self.rename(&from, &format!("{log}.{}{ending}", number + 1));
                }
            }
        }
        format!("{log}.1")
    }

    fn rotate(&mut self, log: &str, rotation: Rotation) {
        let to = self.free_rotated_name(log, rotation);
        if self.rng.random_bool(0.5) {
            self.log_step(format!("copy {log} to {to} and truncate it"));
            fs::copy(self.path(log), self.path(&to)).unwrap();
            let copy = self.path(&to);
            self.touch(&copy);
            self.pause();
            fs::File::create(self.path(log)).unwrap();
            let path = self.path(log);
            self.touch(&path);
        } else {
            self.rename(log, &to);
        }

        self.pause();
        if self.rng.random_bool(0.4) {
            self.pack(&to);
        }
    }

    /// Replaces a file by a copy that has more rows, as rsync and editors do.
    fn replace(&mut self, log: &str) {
        let in_place = self.rng.random_bool(0.3);
        self.log_step(format!("replace {log} by a longer copy, in place: {in_place}"));
        let text = fs::read(self.path(log)).unwrap();
        let more = self.lines();
        let text = [&text, more.as_bytes()].concat();
        let path = self.path(log);

        if in_place {
            let half = self.rng.random_range(0..text.len());
            fs::write(&path, &text[..half]).unwrap();
            self.touch(&path);
            self.pause();
            fs::write(&path, &text).unwrap();
            self.touch(&path);
        } else {
            let hidden = self.path(".new");
            fs::write(&hidden, &text).unwrap();
            self.touch(&hidden);

            // Let the source read the file before it is copied: it recognises a copy only by enough equal bytes.
            self.scan();
            if text.len() > 200 && self.rng.random_bool(0.5) {
                self.rename(log, &format!("{log}~"));
                fs::rename(&hidden, &path).unwrap();
                self.pause();
                fs::remove_file(self.path(&format!("{log}~"))).unwrap();
            } else {
                fs::rename(&hidden, &path).unwrap();
            }
        }
    }

    fn step(&mut self) {
        let (log, rotation) = [("a.log", Rotation::Numbers), ("b.log", Rotation::Dates)][self.rng.random_range(0..2)];
        let exists = self.exists(log) && fs::metadata(self.path(log)).unwrap().len() > 0;
        match self.rng.random_range(0..16) {
            0..6 => self.append(log),
            6 | 7 if exists => self.rotate(log, rotation),
            8 if exists => self.replace(log),
            9 if exists => {
                self.settle();
                self.log_step(format!("delete {log}"));
                fs::remove_file(self.path(log)).unwrap();
            }
            10 => self.take_checkpoint(),
            11 => self.crash(),
            12 if self.exists("a.log.2") => self.pack("a.log.2"),
            _ => self.scan(),
        }
    }

    fn finish(mut self, seed: u64) {
        (0..20).for_each(|_| self.scan());
        let mut rows = std::mem::take(&mut self.rows);
        rows.sort_unstable();
        let missing: Vec<i64> = (0..self.next).filter(|n| rows.binary_search(n).is_err()).collect();
        let double: Vec<i64> = rows.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        assert!(
            missing.is_empty() && double.is_empty(),
            "seed {seed}: missing rows {missing:?}, duplicate rows {double:?}\n{}",
            self.story.join("\n")
        );
    }
}

#[test]
fn every_line_comes_once_whatever_happens_to_its_file() {
    let seeds = match std::env::var("EF_FOLLOW_SEED") {
        Ok(seed) => seed.parse().map(|seed| seed..seed + 1).unwrap(),
        Err(_) => 0..crate::testing::count_seeds(150),
    };
    for seed in seeds {
        let mut world = World::new(seed);
        (0..60).for_each(|_| world.step());
        world.finish(seed);
    }
}
