//! Joins one key group of a spilled window in bounded memory.
//!
//! A key group can exceed memory if keys are skewed, and holds the whole window if the join has no keys. So each side
//! is read in blocks, and every left block is joined with every right block. Usually each side is one block.

use super::pairs::WindowHashJoin;
use super::side::{WindowId, WindowJoinCodec, parse_store_key};
use super::{LEFT, RIGHT};
use crate::error::{ErrorContext, Result};
use crate::operator::OperatorContext;
use crate::state::{CONTINUE_SCAN, KeyedStateStore};
use arrow_array::RecordBatch;
use arrow_buffer::BooleanBuffer;
use arrow_select::concat::concat_batches;

/// The stored rows of one window and key group.
pub struct SpilledKeyGroup<'a> {
    pub codecs: &'a [WindowJoinCodec; 2],
    pub window: WindowId,
    pub key_group: u16,
    /// A block ends with the chunk that exceeds this stored size.
    pub block_bytes: usize,
}

impl SpilledKeyGroup<'_> {
    pub fn join_and_emit(&self, join: &mut WindowHashJoin, context: &mut OperatorContext<'_>) -> Result<()> {
        // For each right block, the rows that have matched an earlier left block.
        let mut right_matches: Vec<BooleanBuffer> = Vec::new();
        let mut next_left = Some(0);
        while let Some(left) = self.read_block(LEFT, &mut next_left, context.store)? {
            let mut has_matched = [vec![false; left.num_rows()], Vec::new()];
            let mut earlier_matches = std::mem::take(&mut right_matches).into_iter();

            let mut next_right = Some(0);
            while let Some(right) = self.read_block(RIGHT, &mut next_right, context.store)? {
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

    /// Reads the block that starts at chunk `next_sequence`, and advances that; to None after the last block. A side
    /// without rows has one empty block.
    fn read_block(
        &self,
        side: usize,
        next_sequence: &mut Option<u64>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Option<RecordBatch>> {
        let Some(first_sequence) = next_sequence.take() else { return Ok(None) };
        let codec = &self.codecs[side];
        let from = codec.encode_store_key(self.key_group, self.window, first_sequence);
        let to = codec.encode_store_key(self.key_group, self.window, u64::MAX);

        let mut chunks = Vec::new();
        store.scan(&from, &to, &mut |key, value| {
            if chunks.len() > self.block_bytes {
                *next_sequence = Some(parse_store_key(key)?.sequence);
                return Ok(!CONTINUE_SCAN);
            }
            chunks.extend_from_slice(value);
            Ok(CONTINUE_SCAN)
        })?;

        concat_batches(&codec.schema, &codec.decode_chunks(&chunks)?)
            .map(Some)
            .internal(|| "cannot combine the rows that a window join has stored for a key group".into())
    }
}
