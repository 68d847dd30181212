//! Decides from samples of a store's values whether its new files are compressed.
//!
//! Keys and counters compress poorly, and each lookup would have to decompress a block. But the many rows of one key in
//! a large value often repeat whole columns. Then compressing costs less than writing, merging and uploading them.

/// The sampled bytes for each decision, which stand for about 250 MB of writes.
const DECISION_BYTES: usize = 512 << 10;
/// A smaller value counts as incompressible.
const VALUE_BYTES_MIN: usize = 1 << 10;
const SAMPLE_BYTES_MAX: usize = 32 << 10;
/// At a negative level, zstd compresses about as much as the LZ4 of the files.
const SAMPLE_LEVEL: i32 = -1;
/// Up to this compressed size, compression saves CPU time.
const COMPRESSED_PERCENT_MAX: usize = 25;
/// Up to this, it costs about as much as it saves, which is worth the disk space of a large store.
const LARGE_STORE_COMPRESSED_PERCENT_MAX: usize = 42;
const LARGE_STORE_BYTES: u64 = 1 << 30;

#[derive(Default)]
pub(super) struct CompressionSampler {
    sampled_bytes: usize,
    compressed_bytes: usize,
    pub(super) should_compress: bool,
}

impl CompressionSampler {
    /// Returns whether the decision has changed.
    pub(super) fn record_sample(&mut self, value: &[u8], stored_bytes: u64) -> bool {
        let sample = &value[..value.len().min(SAMPLE_BYTES_MAX)];
        self.sampled_bytes += sample.len();
        self.compressed_bytes += match sample.len() {
            0..VALUE_BYTES_MIN => sample.len(),
            _ => zstd::bulk::compress(sample, SAMPLE_LEVEL).map_or(sample.len(), |compressed| compressed.len()),
        };
        if self.sampled_bytes < DECISION_BYTES {
            return false;
        }

        // A store that compression has shrunk keeps the higher limit.
        let is_large = stored_bytes >= LARGE_STORE_BYTES || self.should_compress;
        let percent_max = if is_large { LARGE_STORE_COMPRESSED_PERCENT_MAX } else { COMPRESSED_PERCENT_MAX };
        let should_compress = self.compressed_bytes * 100 <= self.sampled_bytes * percent_max;
        let has_changed = should_compress != self.should_compress;
        *self = CompressionSampler { should_compress, ..CompressionSampler::default() };
        has_changed
    }
}
