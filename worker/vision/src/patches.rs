//! A memory of what good parts look like, after PatchCore (Roth et al., 2022).
//!
//! A network describes each patch of an image by a vector. A bounded sample of the vectors of good images is reduced to a
//! small memory that covers them evenly. A defect is a patch that is far from every vector of the memory.

use ef_proto::keys::hash_u64;

/// A uniform sample of all vectors that were added (reservoir sampling). It depends only on the vectors and their order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PatchSample {
    /// The sampled vectors, one after the other.
    pub values: Vec<f32>,
    pub seen: u64,
}

impl PatchSample {
    /// Adds vectors of `length` values, and keeps at most `capacity` of them.
    pub fn add(&mut self, vectors: &[f32], length: usize, capacity: usize) {
        self.values.truncate(capacity * length);
        for vector in vectors.chunks_exact(length) {
            self.seen += 1;
            if self.values.len() < capacity * length {
                self.values.extend_from_slice(vector);
            } else if let Some(at) = Some(hash_u64(self.seen) % self.seen).filter(|at| *at < capacity as u64) {
                self.values[at as usize * length..][..length].copy_from_slice(vector);
            }
        }
    }

    /// Chooses at most `count` vectors: the first, and then always the one that is farthest from those before.
    pub fn memory(&self, length: usize, count: usize) -> Vec<f32> {
        if self.values.len() <= count * length {
            return self.values.clone();
        }

        let mut memory = Vec::with_capacity(count * length);
        let mut next = 0;
        let mut nearest = vec![f32::INFINITY; self.values.len() / length];
        while memory.len() < count * length {
            let chosen = &self.values[next * length..][..length];
            memory.extend_from_slice(chosen);
            let mut farthest = 0.0;
            for (at, (nearest, vector)) in nearest.iter_mut().zip(self.values.chunks_exact(length)).enumerate() {
                *nearest = nearest.min(squared_distance(vector, chosen));
                if *nearest > farthest {
                    (farthest, next) = (*nearest, at);
                }
            }
            if farthest == 0.0 {
                break;
            }
        }
        memory
    }
}

/// The patch whose nearest vector in `memory` is farthest, and that Euclidean distance.
pub fn farthest_patch(patches: &[f32], memory: &[f32], length: usize) -> (usize, f32) {
    let mut farthest = (0, 0.0);
    for (at, patch) in patches.chunks_exact(length).enumerate() {
        let mut nearest = f32::INFINITY;
        for vector in memory.chunks_exact(length) {
            nearest = nearest.min(squared_distance(patch, vector));
            if nearest <= farthest.1 {
                break;
            }
        }
        if nearest > farthest.1 {
            farthest = (at, nearest);
        }
    }
    (farthest.0, farthest.1.sqrt())
}

/// Sums in 16 independent parts, which the compiler vectorizes.
fn squared_distance(a: &[f32], b: &[f32]) -> f32 {
    let (a_blocks, a_rest) = a.as_chunks::<16>();
    let (b_blocks, b_rest) = b.as_chunks::<16>();
    let mut sums = [0f32; 16];
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        (0..16).for_each(|at| sums[at] += (a[at] - b[at]) * (a[at] - b[at]));
    }
    sums.iter().sum::<f32>() + a_rest.iter().zip(b_rest).map(|(a, b)| (a - b) * (a - b)).sum::<f32>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_bounded_and_covers_old_and_new_vectors() {
        let mut sample = PatchSample::default();
        (0..100_000).for_each(|at| sample.add(&[at as f32], 1, 1_000));
        let old = sample.values.iter().filter(|value| **value < 50_000.0).count();
        assert!(sample.values.len() == 1_000 && (430..570).contains(&old), "{old}");
    }

    #[test]
    fn memory_keeps_rare_vectors_and_finds_the_unknown_patch() {
        let sample =
            PatchSample { values: [[0.0, 0.0].repeat(50), vec![0.1, 0.0, 9.0, 9.0, 0.0, 4.0]].concat(), seen: 53 };
        let memory = sample.memory(2, 3);
        assert_eq!(memory, [0.0, 0.0, 9.0, 9.0, 0.0, 4.0]);
        assert_eq!(sample.memory(2, 20).len(), 8, "duplicates are left out");
        assert_eq!(farthest_patch(&[9.0, 8.0, -3.0, -4.0, 0.0, 4.0], &memory, 2), (1, 5.0));
    }
}
