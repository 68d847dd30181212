//! The simulated lookup tables. They answer late, and in any order.

use crate::inputs::{Inputs, list_file_rows};
use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use ef_proto::plan;
use ef_worker::connector::sync::lock;
use ef_worker::error::Result;
use ef_worker::lookup::{LookupResponse, LookupTable};
use rand::RngExt;
use rand::rngs::SmallRng;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub struct SimulatedLookup {
    pub plan: plan::LookupJoin,
    pub inputs: Arc<Mutex<Inputs>>,
    /// What a lookup finds for a key that the file lacks. The join's condition rejects it.
    pub rejected_value: Option<i64>,
    pub random: SmallRng,
    pub responses: Vec<LookupResponse>,
}

impl SimulatedLookup {
    fn find_values(&self, key: Option<i64>) -> Vec<i64> {
        if self.plan.table == "versions" {
            let version = i64::from(lock(&self.inputs).read_rollout(usize::MAX).champion);
            return Vec::from_iter(key.filter(|key| *key != version).map(|_| version));
        }
        if self.plan.table == "numbers" {
            return (0..key.unwrap_or(0) % 4).collect();
        }
        Vec::from_iter(list_file_rows(0).iter().find(|row| row.k == key).map_or(self.rejected_value, |row| row.v))
    }
}

impl LookupTable for SimulatedLookup {
    fn request(&mut self, id: u64, keys: RecordBatch) -> Result<()> {
        let keys = keys.column(0).as_primitive::<Int32Type>();
        let found: Vec<Vec<i64>> = keys.iter().map(|key| self.find_values(key.map(i64::from))).collect();
        let counts = found.iter().map(|values| values.len() as u32).collect();

        let values: ArrayRef = Arc::new(Int64Array::from(found.concat()));
        let rows =
            RecordBatch::try_from_iter([("v", values)]).and_then(|rows| rows.project(&[0][..self.plan.values().len()]));
        let position = self.random.random_range(0..=self.responses.len());
        self.responses.insert(position, LookupResponse { id, rows: rows.expect("one column"), counts });
        Ok(())
    }

    fn poll(&mut self, _wait: Duration) -> Result<Option<LookupResponse>> {
        Ok(self.responses.pop_if(|_| self.random.random()))
    }
}
