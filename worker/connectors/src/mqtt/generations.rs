//! Detects a position that belongs to another history of a shared log, as Kafka's leader epochs do. No I/O.
//!
//! A log that is restored from a backup uses its record numbers again, and can grow past a stopped job's checkpoint.
//! So each opening of the log begins a generation, and a position names the generation of the last record that was read.

use serde::{Deserialize, Serialize};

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
}
