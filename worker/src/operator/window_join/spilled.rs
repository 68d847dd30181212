//! Joins one key group of a spilled window in bounded memory.
//!
//! Each side is read in blocks, and every left block is joined with every right block. That is linear if one side is a
//! single block. Otherwise both are first split by the hash of their keys into scratch files, as in a Grace hash join.
//! Only rows with the same key cannot be split.

use super::pairs::WindowHashJoin;
use super::partitions::{PARTITION_COUNT, PartitionFile};
use super::side::{WindowId, WindowJoinCodec, parse_store_key};
use super::{LEFT, RIGHT};
use crate::error::{ErrorContext, Result};
use crate::operator::OperatorContext;
use crate::state::{CONTINUE_SCAN, HAS_DISK_STORES, KeyedStateStore};
use arrow_array::RecordBatch;
use arrow_buffer::BooleanBuffer;
use arrow_select::concat::concat_batches;

/// How often rows may be split. It bounds the open files.
const DEPTH_MAX: u64 = 6;

/// The stored rows of one window and key group.
pub struct SpilledKeyGroup<'a> {
    pub codecs: &'a [WindowJoinCodec; 2],
    pub window: WindowId,
    pub key_group: u16,
    /// A block ends with the chunk that exceeds this stored size.
    pub block_bytes: usize,
}

/// The rows of both sides that are joined with each other.
enum Partition<'a> {
    WholeKeyGroup,
    /// A partition of the left and the right file, after `depth` splits.
    Split {
        files: &'a mut [PartitionFile; 2],
        index: usize,
        depth: u64,
    },
}

impl SpilledKeyGroup<'_> {
    pub fn join_and_emit(&self, join: &mut WindowHashJoin, context: &mut OperatorContext<'_>) -> Result<()> {
        self.join_partition(&mut Partition::WholeKeyGroup, join, context)
    }

    fn join_partition(
        &self,
        partition: &mut Partition<'_>,
        join: &mut WindowHashJoin,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let may_split = match partition {
            Partition::WholeKeyGroup => HAS_DISK_STORES && !join.key_columns[LEFT].is_empty(),
            Partition::Split { files: [left, right], index, depth } => {
                *depth < DEPTH_MAX && !left.has_same_sole_hash(right, *index)
            }
        };

        // For each right block, the rows that have matched an earlier left block.
        let mut right_matches: Vec<BooleanBuffer> = Vec::new();
        let mut next_left = Some(0);
        while let Some(left) = self.read_rows(partition, LEFT, &mut next_left, context.store)? {
            let mut has_matched = [vec![false; left.num_rows()], Vec::new()];
            let mut earlier_matches = std::mem::take(&mut right_matches).into_iter();

            let mut next_right = Some(0);
            while let Some(right) = self.read_rows(partition, RIGHT, &mut next_right, context.store)? {
                // This can only hold for the first pair of blocks, before anything is emitted.
                if may_split && next_left.is_some() && next_right.is_some() {
                    drop((left, right));
                    return self.split_and_join(partition, join, context);
                }

                has_matched[RIGHT] =
                    earlier_matches.next().map_or_else(|| vec![false; right.num_rows()], |bits| bits.iter().collect());
                join.emit_pairs(&left, &right, &mut has_matched, context.now_ms, context.out)?;

                if next_right.is_none() {
                    join.emit_unpaired_rows(LEFT, &left, &has_matched[LEFT], context.out)?;
                }
                if next_left.is_none() {
                    join.emit_unpaired_rows(RIGHT, &right, &has_matched[RIGHT], context.out)?;
                } else {
                    right_matches.push(has_matched[RIGHT].as_slice().into());
                }
            }
        }
        Ok(())
    }

    fn split_and_join(
        &self,
        partition: &mut Partition<'_>,
        join: &mut WindowHashJoin,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let depth = match partition {
            Partition::WholeKeyGroup => 1,
            Partition::Split { depth, .. } => *depth + 1,
        };

        let mut files = [PartitionFile::create(context.store)?, PartitionFile::create(context.store)?];
        for (side, file) in files.iter_mut().enumerate() {
            let mut next_chunk = Some(0);
            while let Some(block) = self.read_block(partition, side, &mut next_chunk, context.store)? {
                file.append_rows(&block, &self.codecs[side].hash_chunks(&block)?, depth)?;
            }
        }

        for index in 0..PARTITION_COUNT {
            if files.iter().any(|file| file.has_rows(index)) {
                self.join_partition(&mut Partition::Split { files: &mut files, index, depth }, join, context)?;
            }
        }
        Ok(())
    }

    fn read_rows(
        &self,
        partition: &mut Partition<'_>,
        side: usize,
        next_chunk: &mut Option<u64>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Option<RecordBatch>> {
        let Some(block) = self.read_block(partition, side, next_chunk, store)? else { return Ok(None) };
        let codec = &self.codecs[side];
        concat_batches(&codec.schema, &codec.decode_chunks(&block)?)
            .map(Some)
            .internal(|| "cannot combine the rows that a window join has stored for a key group".into())
    }

    /// Reads the block that starts at `next_chunk`, and advances that; to None after the last block. A side without rows
    /// has one empty block.
    fn read_block(
        &self,
        partition: &mut Partition<'_>,
        side: usize,
        next_chunk: &mut Option<u64>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Option<Vec<u8>>> {
        let Some(first_chunk) = next_chunk.take() else { return Ok(None) };
        let mut block = Vec::new();
        if let Partition::Split { files, index, .. } = partition {
            *next_chunk = files[side].read_block(*index, first_chunk, self.block_bytes, &mut block)?;
            return Ok(Some(block));
        }

        let from = self.codecs[side].encode_store_key(self.key_group, self.window, first_chunk);
        let to = self.codecs[side].encode_store_key(self.key_group, self.window, u64::MAX);
        store.scan(&from, &to, &mut |key, value| {
            if block.len() > self.block_bytes {
                *next_chunk = Some(parse_store_key(key)?.sequence);
                return Ok(!CONTINUE_SCAN);
            }
            block.extend_from_slice(value);
            Ok(CONTINUE_SCAN)
        })?;
        Ok(Some(block))
    }
}
