//! Detects a position that belongs to another history of an ingest log, as Kafka's leader epochs do.
//!
//! A log that is restored from a backup uses its record numbers again, and can grow past a stopped job's checkpoint.
//! So each opening of the log begins a generation, and a position names the generation of the last record that was read.
//!
//! The file `generations` beside the log has them as JSON, `[[first record, id], …]`, and is written before the records of a
//! new one.

use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;

pub const FILE: &str = "generations";

/// The first record and the random id of each generation, in order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogGenerations(Vec<(u64, u64)>);

impl LogGenerations {
    pub fn begin_generation(&mut self, first: u64, id: u64) {
        self.0.retain(|(other_first, _)| *other_first < first);
        self.0.push((first, id));
    }

    /// Keeps the generations of the positions from `oldest` on.
    pub fn forget_before(&mut self, oldest: u64) {
        let earlier_count = self.0.iter().filter(|(first, _)| *first < oldest).count();
        self.0.drain(..earlier_count.saturating_sub(1));
    }

    /// The generation of the record before `position`.
    pub fn find_generation(&self, position: u64) -> Option<u64> {
        self.0.iter().rfind(|(first, _)| *first < position).map(|(_, id)| *id)
    }

    /// The first record that a job with this position may not have read. None: the position belongs to this log.
    pub fn find_divergence(&self, position: u64, generation: u64) -> Option<u64> {
        if self.find_generation(position)? == generation {
            return None;
        }

        let successor = self.0.iter().skip_while(|(_, id)| *id != generation).nth(1);
        Some(successor.map_or(0, |(first, _)| *first))
    }
}

/// Reads the generations of a locked log. Without a readable file, no position counts as diverged.
pub fn read(directory: &Path) -> LogGenerations {
    let path = directory.join(FILE);
    let stored = std::fs::read(&path).and_then(|bytes| {
        Ok(serde_json::from_slice(ef_store::verify_checksum(&bytes).ok_or(ErrorKind::InvalidData)?)?)
    });

    stored.unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!("cannot read `{}`: {error}; a restore from a backup may go unnoticed", path.display());
        }
        LogGenerations::default()
    })
}

/// Begins and stores a generation after the log's `records`. A full disk must not keep the job from starting, so if the file
/// cannot be written, the result is empty, and positions name no generation until the next start.
pub fn begin(directory: &Path, mut generations: LogGenerations, records: Range<u64>) -> LogGenerations {
    generations.forget_before(records.start);
    generations.begin_generation(records.end, RandomState::new().hash_one(records.end));

    let path = directory.join(FILE);
    let bytes = ef_store::append_checksum(serde_json::to_vec(&generations).expect("plain numbers"));
    match ef_store::replace_file(&path, &path.with_extension("new"), &bytes) {
        Ok(()) => generations,
        Err(error) => {
            tracing::warn!("cannot write `{}`: {error}; a restore from a backup may go unnoticed", path.display());
            LogGenerations::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_positions_of_another_history_diverge() {
        let mut generations = LogGenerations::default();
        for (first, id) in [(0, 1), (10, 2), (20, 3), (20, 4)] {
            generations.begin_generation(first, id);
        }
        generations.forget_before(20);
        assert_eq!(generations.0, [(10, 2), (20, 4)]);

        let found = [(20, 2), (21, 4), (21, 2), (21, 3)].map(|(next, id)| generations.find_divergence(next, id));
        assert_eq!(found, [None, None, Some(20), Some(0)]);
    }

    #[test]
    fn damaged_file_is_replaced_and_unwritable_file_names_no_generation() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let directory = directory.path();
        std::fs::write(directory.join(FILE), "[[0,").expect("a damaged file");
        assert_eq!(read(directory).find_divergence(5, 1), None);

        let generation = begin(directory, read(directory), 0..0).find_generation(5);
        assert!(generation.is_some());
        assert_eq!(read(directory).find_generation(5), generation);

        std::fs::create_dir(directory.join(FILE).with_extension("new")).expect("an obstacle");
        assert_eq!(begin(directory, read(directory), 0..5).find_generation(9), None);
        assert_eq!(read(directory).find_generation(5), generation);
    }
}
