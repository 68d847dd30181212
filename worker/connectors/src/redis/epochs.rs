//! Batches that are written only when their checkpoint has completed, which is the default for strings and hashes.
//! Until then they are part of the checkpoint.
//!
//! A job that resumes from a checkpoint need not produce the same intermediate results again: rows arrive in different
//! batches, and of several updates of a key in one batch only the last is emitted. A key that was written before the
//! crash, and that the second run never produces, would remain. Writing only completed checkpoints avoids such keys,
//! and writing a batch twice has the same effect as writing it once.

use super::pending::RedisCommandBatch;
use crate::delivery::held_rows::EARLY_CHECKPOINT_BYTES;
use crate::error::{Error, ErrorContext, Result};
use ef_proto::ids::Epoch;
use std::io::{BufRead, BufReader, Cursor, Read};

/// Up to this size, the compressed batches are stored in the checkpoint's manifest; above it, in a separate file.
const INLINE_BYTES_MAX: usize = 3 << 20;

/// The first byte of the checkpointed state. The compressed batches follow it, or the name of the file that has them.
const INLINE: u8 = 1;
const IN_FILE: u8 = 2;

/// The compressed command batches of an exactly-once Redis sink that wait for their checkpoint to complete.
#[derive(Default)]
pub struct UncommittedRedisBatches {
    /// The batches since the last barrier. Each is a zstd frame with its commands after three numbers.
    open: Vec<u8>,
    sealed: Vec<(Epoch, Vec<u8>)>,
    /// An early checkpoint was already requested.
    has_asked: bool,
}

/// Decompresses batches one at a time.
pub struct RedisBatchReader(BufReader<zstd::Decoder<'static, Cursor<Vec<u8>>>>);

impl UncommittedRedisBatches {
    pub fn add(&mut self, batch: RedisCommandBatch) -> Result<()> {
        if batch.count == 0 {
            return Ok(());
        }

        let numbers = [batch.count as u64, batch.rows, batch.commands.len() as u64].map(u64::to_le_bytes);
        let plain = numbers.as_flattened().chain(&batch.commands[..]);
        zstd::stream::copy_encode(plain, &mut self.open, 1)
            .internal(|| "a checkpoint's rows cannot be compressed".into())
    }

    pub fn seal(&mut self, epoch: Epoch) {
        self.has_asked = false;
        if !self.open.is_empty() {
            self.sealed.push((epoch, std::mem::take(&mut self.open)));
        }
    }

    pub fn bytes(&self) -> usize {
        self.open.len() + self.sealed.iter().map(|(_, packed)| packed.len()).sum::<usize>()
    }

    /// Whether to request an early checkpoint; true at most once per checkpoint.
    pub fn wants_checkpoint(&mut self) -> bool {
        self.open.len() > EARLY_CHECKPOINT_BYTES && !std::mem::replace(&mut self.has_asked, true)
    }

    /// Takes the batches that may be written now that `epoch` has completed, in order.
    pub fn take_due(&mut self, epoch: Epoch) -> Result<Vec<RedisBatchReader>> {
        self.sealed.extract_if(.., |(of, _)| *of <= epoch).map(|(_, packed)| RedisBatchReader::new(packed)).collect()
    }

    /// Encodes the sealed batches as the checkpointed state, and the content of the file `name` if they need one.
    pub fn encode(&self, name: &str) -> (Vec<u8>, Option<Vec<u8>>) {
        let packed = self.sealed.iter().map(|(_, packed)| &packed[..]).collect::<Vec<_>>().concat();
        match packed.len() {
            0 => (Vec::new(), None),
            1..=INLINE_BYTES_MAX => ([&[INLINE], &packed[..]].concat(), None),
            _ => ([&[IN_FILE], name.as_bytes()].concat(), Some(packed)),
        }
    }
}

impl RedisBatchReader {
    fn new(packed: Vec<u8>) -> Result<RedisBatchReader> {
        let decoder = zstd::Decoder::with_buffer(Cursor::new(packed)).map_err(|_| damaged())?;
        Ok(RedisBatchReader(BufReader::new(decoder)))
    }

    /// Opens one subtask's checkpointed state. None: it has no batches.
    pub fn restore(blob: &[u8], read_file: impl FnOnce(&str) -> Result<Vec<u8>>) -> Result<Option<RedisBatchReader>> {
        let packed = match blob {
            [] => return Ok(None),
            [INLINE, packed @ ..] => packed.to_vec(),
            [IN_FILE, name @ ..] => read_file(&String::from_utf8_lossy(name))?,
            _ => return Err(damaged()),
        };
        RedisBatchReader::new(packed).map(Some)
    }

    pub fn read_batch(&mut self) -> Result<Option<RedisCommandBatch>> {
        if self.0.fill_buf().map_err(|_| damaged())?.is_empty() {
            return Ok(None);
        }

        let mut numbers = [[0; 8]; 3];
        self.0.read_exact(numbers.as_flattened_mut()).map_err(|_| damaged())?;
        let [count, rows, length] = numbers.map(u64::from_le_bytes);

        let mut commands = Vec::new();
        match self.0.by_ref().take(length).read_to_end(&mut commands) {
            Ok(read) if read as u64 == length => Ok(Some(RedisCommandBatch { commands, count: count as usize, rows })),
            _ => Err(damaged()),
        }
    }
}

fn damaged() -> Error {
    Error::corrupt("the checkpoint's rows for Redis cannot be decoded".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(commands: &[u8]) -> RedisCommandBatch {
        RedisCommandBatch { commands: commands.to_vec(), count: commands.len(), rows: 7 }
    }

    /// Each list of batches is one epoch, from 1 on.
    fn hold(epochs: &[&[&[u8]]]) -> UncommittedRedisBatches {
        let mut held = UncommittedRedisBatches::default();
        for (epoch, batches) in (1..).zip(epochs) {
            batches.iter().for_each(|commands| held.add(batch(commands)).expect("it compresses"));
            held.seal(Epoch(epoch));
        }
        held
    }

    fn read_all(readers: impl IntoIterator<Item = RedisBatchReader>) -> Result<Vec<RedisCommandBatch>> {
        readers.into_iter().flat_map(|mut reader| std::iter::from_fn(move || reader.read_batch().transpose())).collect()
    }

    #[test]
    fn batches_are_due_when_their_epoch_or_a_later_one_is_recorded() {
        let mut held = hold(&[&[b"a"], &[b""], &[b"bc", b"d"], &[b"e"]]);
        let mut due = |epoch| held.take_due(Epoch(epoch)).and_then(read_all).expect("as written");
        assert_eq!(due(3), [batch(b"a"), batch(b"bc"), batch(b"d")]);
        assert_eq!(due(3), []);
        assert_eq!(due(9), [batch(b"e")]);
        assert_eq!((held.bytes(), held.encode("rows")), (0, (Vec::new(), None)));
    }

    #[test]
    fn what_is_held_reads_back_and_damage_is_seen() {
        let (blob, file) = hold(&[&[b"a"], &[b"bc"]]).encode("rows");
        let decode = |blob: &[u8]| RedisBatchReader::restore(blob, |_| Err(damaged())).and_then(read_all);
        assert_eq!((decode(&blob).expect("as written"), file), (vec![batch(b"a"), batch(b"bc")], None));
        assert_eq!(decode(&[]).expect("nothing"), []);
        assert!(decode(&blob[..blob.len() - 3]).is_err());
        assert!(decode(&[9, 9, 9]).is_err());
    }

    #[test]
    fn several_batches_in_one_frame_are_read_as_earlier_releases_wrote_them() {
        let entry = |commands: &[u8]| [[1, 7, 1].map(u64::to_le_bytes).as_flattened(), commands].concat();
        let frame = zstd::encode_all(&[entry(b"a"), entry(b"b")].concat()[..], 1).expect("it compresses");
        let restored = RedisBatchReader::restore(&[&[1], &frame[..]].concat(), |_| Err(damaged()));
        assert_eq!(restored.and_then(read_all).expect("whole"), [batch(b"a"), batch(b"b")]);
    }

    #[test]
    fn many_rows_go_into_a_file() {
        let mut bits = 1u64;
        let noise = std::iter::repeat_with(|| {
            bits ^= bits << 13;
            bits ^= bits >> 7;
            bits ^= bits << 17;
            bits as u8
        });
        let noise: Vec<u8> = noise.take(INLINE_BYTES_MAX + 100).collect();

        let (blob, file) = hold(&[&[&noise]]).encode("rows");
        let restored = RedisBatchReader::restore(&blob, |name| file.filter(|_| name == "rows").ok_or_else(damaged));
        assert!(blob.len() < 10 && restored.and_then(read_all).expect("as written") == [batch(&noise)]);
    }
}
