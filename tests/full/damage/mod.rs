//! Every kind of stored file is damaged at random places. No row is ever wrong or repeated, every loss is counted, and
//! intact records arrive. What cannot be repaired or skipped is refused by name.
//!
//! Each check takes its number of rounds, so that the long tier can run more.

pub mod bridge_logs;
pub mod checkpoints;
pub mod coordinator_log;
pub mod ingest_logs;
pub mod parquet_files;
pub mod registry;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::path::{Path, PathBuf};

/// A change of one file.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    FlipBit { at: usize, bit: u8 },
    Zero { at: usize, bytes: usize },
    Truncate { at: usize },
}

impl Damage {
    pub fn choose(path: &Path, random: &mut SmallRng) -> Damage {
        let at = random.random_range(0..path.metadata().expect("it exists").len() as usize);
        match random.random_range(0..4) {
            0 => Damage::Truncate { at },
            1 => Damage::Zero { at, bytes: random.random_range(1..=512) },
            _ => Damage::FlipBit { at, bit: random.random_range(0..8) },
        }
    }

    /// Changes the file in place, so that all its hard links are damaged.
    pub fn apply(self, path: &Path) {
        println!("{self:?} in {}", path.display());
        let mut content = std::fs::read(path).expect("it exists");
        match self {
            Damage::FlipBit { at, bit } => content[at] ^= 1 << bit,
            Damage::Zero { at, bytes } => content.iter_mut().skip(at).take(bytes).for_each(|byte| *byte = 0),
            Damage::Truncate { at } => content.truncate(at),
        }
        std::fs::write(path, content).expect("it is writable");
    }
}

fn create_random() -> SmallRng {
    SmallRng::seed_from_u64(ef_tests::seed::seed())
}

/// The files below a directory that have any bytes, sorted.
pub fn list_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("it exists") {
        let path = entry.expect("it is readable").path();
        if path.is_dir() {
            files.extend(list_files(&path));
        } else if path.is_file() && path.metadata().expect("it exists").len() > 0 {
            files.push(path);
        }
    }
    files.sort();
    files
}

pub fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

/// Damages one of the files. Every second time it is one with this extension, if there is any.
fn damage_random_file(files: &[PathBuf], favoured_extension: &str, random: &mut SmallRng) -> PathBuf {
    let favoured: Vec<&PathBuf> = files.iter().filter(|path| has_extension(path, favoured_extension)).collect();
    let favoured = favoured.choose(random).copied().filter(|_| random.random());
    let path = favoured.or_else(|| files.choose(random)).expect("a file");

    Damage::choose(path, random).apply(path);
    path.clone()
}

/// A copy of a directory, from which each round starts.
struct DiskImage {
    original: PathBuf,
    copy: tempfile::TempDir,
}

impl DiskImage {
    fn take(directory: &Path) -> DiskImage {
        let copy = tempfile::tempdir().expect("a temporary directory");
        ef_tests::fleet::station::copy_directory(directory, &copy.path().join("image"));
        DiskImage { original: directory.into(), copy }
    }

    fn restore(&self) {
        std::fs::remove_dir_all(&self.original).expect("it is the test's own");
        ef_tests::fleet::station::copy_directory(&self.copy.path().join("image"), &self.original);
    }
}

/// Gives a monitored directory a file with these lines.
fn publish_lines(directory: &Path, name: &str, lines: impl Iterator<Item = String>) {
    std::fs::create_dir_all(directory).expect("it is writable");
    let hidden = directory.join(".next");
    std::fs::write(&hidden, lines.map(|line| line + "\n").collect::<String>()).expect("it is writable");
    std::fs::rename(hidden, directory.join(name)).expect("it is writable");
}

/// The values of the column `n` in the complete lines of JSON.
fn parse_numbers(text: &str) -> Vec<u64> {
    let lines = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
    ef_tests::table::objects(lines).iter().map(|row| row["n"].as_u64().expect("a number")).collect()
}
