//! Batches that are written only when their checkpoint has completed (`'sink.delivery-guarantee' = 'exactly-once'`).
//! Until then they are part of the checkpoint.
//!
//! A job that resumes from a checkpoint need not produce the same intermediate results again: rows arrive in different
//! batches, and of several updates of a key in one batch only the last is emitted. A key that was written before the
//! crash, and that the second run never produces, would remain. Writing only completed checkpoints avoids such keys,
//! and writing a batch twice has the same effect as writing it once.

use super::pending::RedisCommandBatch;
use crate::error::{Error, ErrorContext, Result};
use bytes::Buf;
use ef_proto::connector::RedisSinkOptions;
use ef_proto::ids::Epoch;
use std::io::Read;

/// Maximum bytes of commands that one subtask holds in memory between two checkpoints.
pub const HELD_BYTES_MAX: usize = 64 << 20;

/// Maximum compressed size of the commands in a checkpoint, because they are sent in one message.
const BLOB_BYTES_MAX: usize = 3 << 20;

const VERSION: u8 = 1;

/// The command batches of an exactly-once Redis sink that wait for their checkpoint to complete.
#[derive(Default)]
pub struct UncommittedRedisBatches {
    held: Vec<(u64, RedisCommandBatch)>,
}

impl UncommittedRedisBatches {
    pub fn hold(&mut self, epoch: Epoch, batch: RedisCommandBatch) {
        if batch.count > 0 {
            self.held.push((epoch.0, batch));
        }
    }

    pub fn bytes(&self) -> usize {
        self.held.iter().map(|(_, batch)| batch.commands.len()).sum()
    }

    /// Takes the batches that may be written now that `epoch` has completed, in order.
    pub fn due(&mut self, epoch: Epoch) -> Vec<RedisCommandBatch> {
        let (due, held) = std::mem::take(&mut self.held).into_iter().partition(|(of, _)| *of <= epoch.0);
        self.held = held;
        due.into_iter().map(|(_, batch): (u64, RedisCommandBatch)| batch).collect()
    }

    /// Encodes the held batches for the checkpoint; empty if there are none.
    pub fn encode(&self, table: &str) -> Result<Vec<u8>> {
        if self.held.is_empty() {
            return Ok(Vec::new());
        }

        let mut plain = Vec::with_capacity(self.bytes() + 64);
        for (_, batch) in &self.held {
            for number in [batch.count as u64, batch.rows, batch.commands.len() as u64] {
                plain.extend_from_slice(&number.to_le_bytes());
            }
            plain.extend_from_slice(&batch.commands);
        }

        let packed =
            zstd::stream::encode_all(&plain[..], 1).internal(|| "a checkpoint's rows cannot be compressed".into())?;
        if packed.len() > BLOB_BYTES_MAX {
            return Err(too_much(table, packed.len(), BLOB_BYTES_MAX));
        }
        Ok([&[VERSION][..], &packed].concat())
    }

    /// Decodes the batches of one subtask's checkpointed state, in order.
    pub fn decode(blob: &[u8]) -> Result<Vec<RedisCommandBatch>> {
        let damaged = || Error::corrupt("the checkpoint's rows for Redis cannot be decoded".to_owned());
        let Some((version, packed)) = blob.split_first() else { return Ok(Vec::new()) };
        if *version != VERSION {
            return Err(damaged());
        }

        let mut plain = Vec::new();
        let unpacked = zstd::stream::read::Decoder::new(packed).map_err(|_| damaged())?;
        // Several epochs may be held, each of at most `HELD_BYTES_MAX`.
        let limit = 4 * HELD_BYTES_MAX as u64;
        let read = unpacked.take(limit + 1).read_to_end(&mut plain).map_err(|_| damaged())?;
        if read as u64 > limit {
            return Err(damaged());
        }

        let mut rest = &plain[..];
        let mut batches = Vec::new();
        while !rest.is_empty() {
            let mut number = || rest.try_get_u64_le().ok().and_then(|number| usize::try_from(number).ok());
            let count = number();
            let rows = number();
            let length = number();
            let (Some(count), Some(rows), Some(length)) = (count, rows, length) else { return Err(damaged()) };
            let commands = rest.split_off(..length).ok_or_else(damaged)?.to_vec();
            batches.push(RedisCommandBatch { commands, count, rows: rows as u64 });
        }
        Ok(batches)
    }
}

pub fn too_much(table: &str, bytes: usize, limit: usize) -> Error {
    Error::invalid(format!(
        "table `{table}`: {} MiB of changed rows between two checkpoints, at most {} MiB can be held for \
         'sink.delivery-guarantee' = 'exactly-once'; expected a shorter 'execution.checkpointing.interval', or \
         'at-least-once'",
        bytes.div_ceil(1 << 20),
        limit >> 20
    ))
}

/// Whether rows are written only after their checkpoint has completed.
pub fn waits(options: &RedisSinkOptions) -> bool {
    options.exactly_once && options.mode.upserts()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(text: &str) -> RedisCommandBatch {
        RedisCommandBatch { commands: text.as_bytes().to_vec(), count: text.len(), rows: 7 }
    }

    #[test]
    fn batches_are_due_when_their_epoch_or_a_later_one_is_recorded() {
        let mut epochs = UncommittedRedisBatches::default();
        epochs.hold(Epoch(1), batch("a"));
        epochs.hold(Epoch(2), batch(""));
        epochs.hold(Epoch(3), batch("bc"));
        epochs.hold(Epoch(4), batch("d"));
        assert_eq!(epochs.bytes(), 4);
        assert_eq!(epochs.due(Epoch(3)), [batch("a"), batch("bc")]);
        assert_eq!(epochs.due(Epoch(3)), []);
        assert_eq!(epochs.due(Epoch(9)), [batch("d")]);
    }

    #[test]
    fn what_is_held_reads_back_and_damage_is_seen() {
        let mut epochs = UncommittedRedisBatches::default();
        assert_eq!(epochs.encode("t").expect("nothing"), Vec::<u8>::new());
        assert_eq!(UncommittedRedisBatches::decode(&[]).expect("nothing"), []);
        epochs.hold(Epoch(1), batch("a"));
        epochs.hold(Epoch(2), batch("bc"));
        let blob = epochs.encode("t").expect("little");
        assert_eq!(UncommittedRedisBatches::decode(&blob).expect("as written"), [batch("a"), batch("bc")]);
        assert!(UncommittedRedisBatches::decode(&blob[..blob.len() - 3]).is_err());
        assert!(UncommittedRedisBatches::decode(&[9, 9, 9]).is_err());
    }

    #[test]
    fn oversized_checkpoint_is_an_error_with_a_remedy() {
        let mut bits = 1u64;
        let noise = std::iter::repeat_with(|| {
            bits ^= bits << 13;
            bits ^= bits >> 7;
            bits ^= bits << 17;
            bits as u8
        });
        let mut epochs = UncommittedRedisBatches::default();
        epochs.hold(
            Epoch(1),
            RedisCommandBatch { commands: noise.take(BLOB_BYTES_MAX + 100).collect(), count: 1, rows: 1 },
        );
        let error = epochs.encode("t").expect_err("too much");
        assert!(error.message.contains("4 MiB of changed rows between two checkpoints, at most 3 MiB"), "{error}");
    }
}
