//! Compares a GROUP BY that splits its sets with one that keeps them whole, bit by bit, and counts its store accesses.

use super::*;
use crate::operator::state::children::is_child_key;
use crate::operator::state_migration::StateMigration;
use crate::state::{StagedSnapshot, StoreVisitor};
use ef_proto::plan::{AggregateCall, AggregateFunction as F, OperatorKind, StateInheritance};
use ef_proto::schema::DataType;
use ef_proto::state_transfer::StateOrigin;

const DOUBLE: usize = 3;
const INTEGER: usize = 4;
const BOOLEAN: usize = 5;
const STRING: usize = 6;
const DECIMAL: usize = 7;

fn distinct_call(function: F, arg: usize) -> AggregateCall {
    let arg_ty = input().fields[arg].ty.clone();
    let ty = if function == F::Count { DataType::Int64 } else { arg_ty.clone() };
    AggregateCall { function, own: None, arg: Some(arg), arg_ty, filter: None, distinct: true, ty }
}

fn create_plan(keys: &[usize], calls: &[(F, usize)], retracting: bool) -> plan::GroupAggregate {
    let aggregates = calls.iter().map(|(function, arg)| distinct_call(*function, *arg)).collect();
    plan::GroupAggregate { keys: keys.to_vec(), aggregates, retracting, ttl_ms: None }
}

fn create_row(key: i64, value: i64, kind: RowKind) -> Vec<TestValue> {
    let mut row = row_of(key);
    row[DOUBLE] = TestValue::Float(value as f64 / 7.0);
    row[INTEGER] = TestValue::Int(value);
    row[BOOLEAN] = TestValue::Int(value & 1);
    row[STRING] = TestValue::Text(format!("id-{value}"));
    row[DECIMAL] = if value % 9 == 0 { TestValue::Null } else { TestValue::Float(value as f64 / 100.0) };
    row.push(TestValue::Int(kind as i64));
    row
}

fn create_rows(values: impl Iterator<Item = i64>, kind: RowKind) -> Vec<Vec<TestValue>> {
    values.map(|value| create_row(0, value, kind)).collect()
}

/// Counts the entries and bytes that are read or written.
struct CountingStore {
    inner: MapStore,
    entries: usize,
    bytes: usize,
}

impl KeyedStateStore for CountingStore {
    fn kind(&self) -> StateStoreKind {
        self.inner.kind
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.entries += 1;
        self.bytes += key.len() + value.len();
        self.inner.put(key, value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.entries += 1;
        self.inner.delete(key)
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        self.inner.delete_range(from, to)
    }

    fn get_many(&mut self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        assert!(keys.is_sorted());
        self.entries += keys.len();
        self.inner.get_many(keys, visit)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        self.inner.scan(from, to, &mut |key, value| {
            self.entries += 1;
            visit(key, value)
        })
    }

    fn forget_restored(&mut self) {
        self.inner.forget_restored();
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        self.inner.snapshot()
    }

    fn confirm_snapshot(&mut self, _sequence: u64) {}
}

struct Subtask {
    operator: GroupAggregateOperator,
    store: CountingStore,
    now_ms: i64,
}

impl Subtask {
    fn start(plan: &plan::GroupAggregate, kind: StateStoreKind, memory_share: usize) -> Subtask {
        let mut operator = create_operator(plan, memory_share);
        let mut store = CountingStore { inner: MapStore::new(kind), entries: 0, bytes: 0 };
        operator.restore(&mut store, &[]).unwrap();
        Subtask { operator, store, now_ms: 1 }
    }

    fn process(&mut self, rows: &[Vec<TestValue>]) -> Vec<Vec<TestValue>> {
        let mut out = CollectedOutput::default();
        let mut context = OperatorContext { out: &mut out, store: &mut self.store, now_ms: self.now_ms };
        self.operator.on_batch(0, batch_of(rows), &mut context).unwrap();
        rows_of(&out.main)
    }

    fn spill(&mut self) {
        self.operator.spill(&mut self.store).unwrap();
    }

    fn checkpoint(&mut self) -> Vec<u8> {
        self.operator.snapshot(&mut self.store).unwrap()
    }

    fn restore(&mut self, plan: &plan::GroupAggregate, blob: Vec<u8>, kind: StateStoreKind) {
        self.store.inner.kind = kind;
        self.operator = create_operator(plan, self.operator.memory_share);
        self.operator.restore(&mut self.store, &[blob]).unwrap();
    }

    fn restart(&mut self, kind: StateStoreKind) {
        let blob = self.checkpoint();
        self.restore(&self.operator.plan.clone(), blob, kind);
    }

    fn count_children(&self) -> usize {
        self.store.inner.map.keys().filter(|key| is_child_key(key)).count()
    }
}

fn create_operator(plan: &plan::GroupAggregate, memory_share: usize) -> GroupAggregateOperator {
    let output = output(&plan.keys, &plan.aggregates, &[]).with_op();
    let mut operator = GroupAggregateOperator::new(plan, &input().with_op(), &output, 16).unwrap();
    operator.set_memory_share(memory_share);
    operator
}

/// Returns rows whose values drift upwards. With retractions, the sets grow and shrink in turns.
fn generate_batch(
    rng: &mut SmallRng,
    step: i64,
    present: &mut Vec<(i64, i64)>,
    retracting: bool,
) -> Vec<Vec<TestValue>> {
    let mut rows = Vec::new();
    for _ in 0..rng.random_range(1..30) {
        let key = rng.random_range(0..5) / 2;
        let lag_max = if rng.random_bool(0.1) { 300 } else { 15 };
        let value = step * 10 - rng.random_range(0..lag_max);
        if retracting && rng.random_bool(0.02) {
            rows.push(create_row(key, value, RowKind::Delete));
        } else if retracting && !present.is_empty() && rng.random_bool(if step % 25 < 15 { 0.2 } else { 0.95 }) {
            let (key, value) = present.swap_remove(rng.random_range(0..present.len()));
            rows.push(create_row(key, value, RowKind::Delete));
        } else {
            present.push((key, value));
            rows.push(create_row(key, value, RowKind::Insert));
        }
    }
    rows
}

#[test]
fn split_sets_emit_the_changelog_of_whole_sets() {
    let sums = [(F::Count, INTEGER), (F::Count, STRING), (F::Sum, INTEGER), (F::Avg, DECIMAL)];
    let extremes = [(F::Min, STRING), (F::Max, STRING), (F::Max, DOUBLE), (F::Min, DECIMAL)];
    for seed in 0..16 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut plan = create_plan(if seed % 3 == 0 { &[] } else { &[0] }, &[sums, extremes].concat(), seed % 2 == 0);
        plan.aggregates[0].filter = Some(BOOLEAN);
        let mut whole = Subtask::start(&plan, StateStoreKind::Memory, usize::MAX);
        let mut split = Subtask::start(&plan, StateStoreKind::Disk, rng.random_range(0..50_000));

        let mut present = Vec::new();
        let mut had_children = false;
        for step in 0..50 {
            let rows = generate_batch(&mut rng, step, &mut present, plan.retracting);
            assert_eq!(split.process(&rows), whole.process(&rows), "seed {seed}, step {step}");

            match rng.random_range(0..20) {
                _ if split.store.kind() == StateStoreKind::Memory => split.restart(StateStoreKind::Disk),
                0 => split.restart(StateStoreKind::Memory),
                1..3 => split.restart(StateStoreKind::Disk),
                3..7 => split.spill(),
                7..13 => drop(split.checkpoint()),
                _ => {}
            }
            had_children |= split.count_children() > 0;
        }
        assert!(had_children, "seed {seed}");
    }
}

#[test]
fn floating_point_sets_become_whole_when_their_result_needs_all_values() {
    let plan = create_plan(&[], &[(F::Sum, DOUBLE), (F::VarPop, DOUBLE)], true);
    let mut whole = Subtask::start(&plan, StateStoreKind::Memory, usize::MAX);
    let mut split = Subtask::start(&plan, StateStoreKind::Disk, usize::MAX);
    let create_outlier = |kind| {
        let mut row = create_row(0, 0, kind);
        row[DOUBLE] = TestValue::Float(1e200);
        vec![row]
    };

    for (rows, child_count) in [
        (create_rows(0..256, RowKind::Insert), 0),
        (create_rows(250..300, RowKind::Insert), 600),
        (create_rows(290..310, RowKind::Insert), 620),
        (create_outlier(RowKind::Insert), 311),
        (create_outlier(RowKind::Delete), 620),
        (create_rows(0..54, RowKind::Delete), 0),
        (create_rows(0..1, RowKind::Insert), 514),
    ] {
        assert_eq!(split.process(&rows), whole.process(&rows));
        split.spill();
        assert_eq!(split.count_children(), child_count);
    }
}

#[test]
fn removed_and_expired_groups_lose_their_entries() {
    let plan = plan::GroupAggregate { ttl_ms: Some(1000), ..create_plan(&[0], &[(F::Count, INTEGER)], true) };
    let mut subtask = Subtask::start(&plan, StateStoreKind::Disk, 0);
    for ending in ["retraction", "lookup", "sweep", "expiry in memory"] {
        let inserted = subtask.process(&create_rows(0..50, RowKind::Insert));
        assert_eq!(inserted, [[0, 50, 0].map(TestValue::Int)], "{ending}");
        subtask.restart(StateStoreKind::Disk);
        assert_eq!(subtask.count_children(), 50);

        match ending {
            "retraction" => drop(subtask.process(&create_rows(0..50, RowKind::Delete))),
            "expiry in memory" => drop(subtask.process(&create_rows(0..60, RowKind::Insert))),
            _ => {}
        }
        subtask.now_ms += 5000;
        if ending == "lookup" {
            subtask.process(&create_rows(0..1, RowKind::Delete));
        } else {
            subtask.operator.state.on_clock(subtask.now_ms, &mut subtask.store).unwrap();
        }

        subtask.checkpoint();
        assert!(subtask.store.inner.map.is_empty(), "{ending}");
    }
}

#[test]
fn one_huge_group_takes_bounded_memory_and_constant_work_per_row() {
    const ROWS: i64 = 5000;
    // The stride 1 yields ascending values, and the other one scatters them.
    for (function, stride, entries_per_row) in [(F::Count, 1, 0.05), (F::Count, 1237, 2.2), (F::Min, 1, 4.3)] {
        let plan = create_plan(&[], &[(function, INTEGER)], function == F::Min);
        let mut subtask = Subtask::start(&plan, StateStoreKind::Disk, usize::MAX);
        let mut rows = create_rows((0..ROWS).map(|row| row * stride % ROWS), RowKind::Insert);
        if plan.retracting {
            rows.extend(create_rows(0..ROWS - 1, RowKind::Delete));
        }

        for batch in rows.chunks(200) {
            subtask.process(batch);
            assert!(subtask.operator.memory_bytes() < 16_000);
            subtask.spill();
        }

        let CountingStore { entries, bytes, .. } = subtask.store;
        assert!(entries as f64 <= entries_per_row * ROWS as f64, "{function:?}, stride {stride}: {entries} entries");
        assert!(bytes < 20 * ROWS as usize, "{function:?}, stride {stride}: {bytes} bytes");
    }
}

#[test]
fn checkpoints_write_only_the_changes_of_stable_sets_unless_the_state_is_small() {
    for (memory_share, version) in [(100_000, VERSION_SPLIT_SETS), (usize::MAX, VERSION)] {
        let plan = create_plan(&[0], &[(F::Count, INTEGER)], false);
        let mut subtask = Subtask::start(&plan, StateStoreKind::Disk, memory_share);
        for values in [0..2000, 2000..2004, 1900..2008] {
            subtask.store.bytes = 0;
            subtask.process(&values.map(|value| create_row(value % 4, value, RowKind::Insert)).collect::<Vec<_>>());
            subtask.checkpoint();
        }

        assert_eq!(subtask.store.bytes < 500, version == VERSION_SPLIT_SETS);
        assert_eq!(subtask.checkpoint()[0], version);
    }
}

#[test]
fn split_sets_follow_reordered_keys_and_aggregates() {
    let old = create_plan(&[0, 1], &[(F::Count, DOUBLE), (F::Count, STRING), (F::Sum, INTEGER)], false);
    let new = create_plan(&[1, 0], &[(F::Sum, INTEGER), (F::Count, INTEGER), (F::Count, STRING)], false);
    let inheritance = StateInheritance { written: old.aggregates.clone(), from: vec![3, 0, 2], ..Default::default() };
    let origin = StateOrigin { inheritance, projections: Vec::new(), key_order: vec![1, 0] };
    let operator = plan::PlanOperator {
        id: ef_proto::ids::OperatorId(1),
        name: String::new(),
        kind: OperatorKind::GroupAggregate(new.clone()),
        parallelism: 1,
        schema: output(&new.keys, &new.aggregates, &[]),
        constraint: ef_proto::placement::PlacementConstraint::default(),
    };

    for kind in [StateStoreKind::Disk, StateStoreKind::Memory] {
        let mut subtask = Subtask::start(&old, StateStoreKind::Disk, 0);
        for values in [10..40, 0..20] {
            subtask.process(&create_rows(values, RowKind::Insert));
            subtask.spill();
        }

        let blob = subtask.checkpoint();
        let mut migration = StateMigration::new(&operator, &origin, 16).unwrap().unwrap();
        for (key, value) in std::mem::take(&mut subtask.store.inner.map) {
            let mut new_key = Vec::new();
            let mut new_value = Vec::new();
            migration.migrate_entry(&key, &value, &mut new_key, &mut new_value).unwrap();
            if !new_key.is_empty() {
                subtask.store.inner.map.insert(new_key, new_value);
            }
        }

        subtask.restore(&new, blob, kind);
        let changelog = subtask.process(&create_rows(5..50, RowKind::Insert));
        assert_eq!(changelog[1][2..5], [1225, 45, 50].map(TestValue::Int), "{kind:?}");
    }
}

#[test]
fn interleaved_sequences_yield_the_results_of_whole_sets() {
    let plan = create_plan(&[0], &[(F::Count, INTEGER), (F::Count, STRING), (F::Sum, DECIMAL)], false);
    for seed in 0..24 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut whole = Subtask::start(&plan, StateStoreKind::Memory, usize::MAX);
        let mut split = Subtask::start(&plan, StateStoreKind::Disk, rng.random_range(0..70_000));

        // The sequences run into each other, and the last one descends.
        let mut positions = [0, 300, 900, 1900];
        let mut all_rows = Vec::new();
        let mut had_gaps = false;
        for step in 0..40 {
            let start = all_rows.len();
            for _ in 0..rng.random_range(1..40) {
                let sequence = rng.random_range(0..4);
                positions[sequence] += if sequence == 3 { -3 } else { 3 };
                let lag_max = if rng.random_bool(0.02) { 300 } else { 12 };
                all_rows.push(create_row(0, positions[sequence] - rng.random_range(0..lag_max), RowKind::Insert));
            }
            assert_eq!(
                split.process(&all_rows[start..]),
                whole.process(&all_rows[start..]),
                "seed {seed}, step {step}"
            );

            match rng.random_range(0..40) {
                _ if split.store.kind() == StateStoreKind::Memory => split.restart(StateStoreKind::Disk),
                0 => split.restart(StateStoreKind::Memory),
                1..6 => split.restart(StateStoreKind::Disk),
                6..24 => split.spill(),
                24..34 => had_gaps |= split.checkpoint()[0] == VERSION_SET_GAPS,
                _ => {}
            }
        }

        split.restart(StateStoreKind::Disk);
        assert!(had_gaps, "seed {seed}");
        assert!(all_rows.rchunks(100).all(|rows| split.process(rows).is_empty()), "seed {seed}: a value is lost");
    }
}

#[test]
fn interleaved_sequences_are_written_in_pages_and_rarely_looked_up() {
    const ROWS: usize = 12_000;

    for (column, rows_in_turns) in [(STRING, ROWS as i64), (INTEGER, 160)] {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut subtask =
            Subtask::start(&create_plan(&[], &[(F::Count, column)], false), StateStoreKind::Disk, usize::MAX);
        // A source with watermarks reads the start of each file, and then one file after the other.
        let values = (0..ROWS as i64).map(|row| {
            let (file, line) = if row < rows_in_turns { (row % 20, row / 20) } else { (row / 600, 8 + row % 600) };
            (file + 20) * 777_777 + line * 1000 + rng.random_range(0..2500)
        });
        for batch in create_rows(values, RowKind::Insert).chunks(500) {
            subtask.process(batch);
            subtask.spill();
        }

        assert!(subtask.store.entries < ROWS / 10, "{} entries", subtask.store.entries);
        subtask.restart(StateStoreKind::Disk);
        assert_eq!(subtask.checkpoint()[0], VERSION_SET_GAPS);
        subtask.restart(StateStoreKind::Memory);
        assert_eq!(subtask.checkpoint()[0], VERSION);
    }
}
