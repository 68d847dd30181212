//! `'connector' = 'blackhole'`: discards every row. Used to benchmark the upstream operators.

use super::Sink;
use crate::error::Result;
use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;

/// A sink that discards every row.
pub struct BlackholeSink;

impl Sink for BlackholeSink {
    fn write(&mut self, _batch: &RecordBatch) -> Result<()> {
        Ok(())
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }
}
