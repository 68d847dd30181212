//! Drives an operator as a task with little memory does, and counts the bytes that it moves to and from its store.

use crate::error::Result;
use crate::operator::testing::{CollectedOutput, MapStore};
use crate::operator::{OperatorContext, RestoredTime, StreamOperator};
use crate::state::{KeyedStateStore, StagedSnapshot, StateStoreKind, StoreVisitor};
use arrow_array::RecordBatch;
use rand::RngExt;
use rand::rngs::SmallRng;

/// A store that counts the bytes of the values that are looked up and written.
pub struct CountingStore {
    pub entries: MapStore,
    pub read_bytes: usize,
    pub written_bytes: usize,
}

impl CountingStore {
    pub fn new(kind: StateStoreKind) -> CountingStore {
        CountingStore { entries: MapStore::new(kind), read_bytes: 0, written_bytes: 0 }
    }
}

impl KeyedStateStore for CountingStore {
    fn kind(&self) -> StateStoreKind {
        self.entries.kind
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.written_bytes += value.len();
        self.entries.put(key, value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.entries.delete(key)
    }

    fn delete_range(&mut self, _from: &[u8], _to: &[u8]) -> Result<()> {
        unreachable!("segments are deleted one by one")
    }

    fn get_many(&mut self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        self.entries.get_many(keys, &mut |index, value| {
            self.read_bytes += value.map_or(0, <[u8]>::len);
            visit(index, value)
        })
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        self.entries.scan(from, to, visit)
    }

    fn forget_restored(&mut self) {
        self.entries.forget_restored();
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        self.entries.snapshot()
    }

    fn confirm_snapshot(&mut self, _sequence: u64) {}
}

/// An operator with its store and output.
pub struct SpillingRun<'a, O> {
    pub operator: O,
    pub store: CountingStore,
    pub output: CollectedOutput,
    pub now_ms: i64,
    /// The most memory that the operator had after any call.
    pub peak_bytes: usize,
    memory_share: usize,
    create_operator: &'a dyn Fn() -> O,
}

impl<'a, O: StreamOperator> SpillingRun<'a, O> {
    pub fn new(create_operator: &'a dyn Fn() -> O, memory_share: usize) -> Self {
        let mut operator = create_operator();
        let mut store = CountingStore::new(StateStoreKind::Disk);
        operator.restore(&mut store, &[]).unwrap();
        operator.set_memory_share(memory_share);

        let output = CollectedOutput::default();
        SpillingRun { operator, store, output, now_ms: 1, peak_bytes: 0, memory_share, create_operator }
    }

    pub fn call_operator(&mut self, call: impl FnOnce(&mut O, &mut OperatorContext<'_>) -> Result<()>) {
        let mut context = OperatorContext { out: &mut self.output, store: &mut self.store, now_ms: self.now_ms };
        call(&mut self.operator, &mut context).unwrap();
        self.peak_bytes = self.peak_bytes.max(self.operator.memory_bytes());
    }

    pub fn send_batch(&mut self, input: usize, batch: RecordBatch) {
        self.call_operator(|operator, context| operator.on_batch(input, batch, context));
        if self.operator.memory_bytes() > self.memory_share {
            self.spill();
        }
    }

    pub fn send_watermark(&mut self, watermark: i64) {
        self.call_operator(|operator, context| operator.on_watermark(watermark, context));
    }

    pub fn spill(&mut self) {
        if self.store.kind().is_disk() {
            self.operator.spill(&mut self.store).unwrap();
        }
    }

    /// Takes a checkpoint and restores it with this kind of store. Returns the checkpoint's format version.
    pub fn restart(&mut self, kind: StateStoreKind) -> u8 {
        let blob = self.operator.snapshot(&mut self.store).unwrap();
        let old = std::mem::replace(&mut self.operator, (self.create_operator)());

        self.store.entries.kind = kind;
        self.operator.restore(&mut self.store, std::slice::from_ref(&blob)).unwrap();
        self.operator.restore_time(RestoredTime { watermark: old.time_status().watermark_to_store, clock_ms: None });
        self.operator.set_memory_share(self.memory_share);
        blob[0]
    }

    /// Sometimes spills, or restarts with either kind of store.
    pub fn spill_or_restart_at_random(&mut self, rng: &mut SmallRng) {
        match rng.random_range(0..24) {
            0 => _ = self.restart(StateStoreKind::Memory),
            1..5 => _ = self.restart(StateStoreKind::Disk),
            5..12 => self.spill(),
            _ => {}
        }
    }

    pub fn count_output_rows(&self) -> usize {
        self.output.main.iter().map(RecordBatch::num_rows).sum()
    }
}

/// The number of seeds to test. `EDGEFLOW_SIM_SEEDS` sets it, as for the simulators.
pub fn count_seeds() -> usize {
    std::env::var("EDGEFLOW_SIM_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(36)
}
