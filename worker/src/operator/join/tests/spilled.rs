//! Tests of joins whose state exceeds memory: the same changes as in memory, and bounded work and memory.

use super::*;
use crate::operator::row_migration::RowMigration;
use ef_proto::plan::OperatorKind;
use ef_proto::state_transfer::RowProjection;
use std::ops::Range;

/// A join that is spilled as its task would.
struct LimitedJoin {
    plan: plan::Join,
    join: RegularJoinOperator,
    env: OperatorTestEnv,
    peak_bytes: usize,
}

impl LimitedJoin {
    fn new(plan: &plan::Join, memory_share: usize) -> LimitedJoin {
        let mut join = make(plan);
        let mut env = OperatorTestEnv::new(StateStoreKind::Disk);
        join.set_memory_share(memory_share);
        join.restore(&mut env.store, &[]).unwrap();
        LimitedJoin { plan: plan.clone(), join, env, peak_bytes: 0 }
    }

    /// Returns the output's changes, sorted.
    fn send(&mut self, input: usize, rows: &[(Pair, bool)]) -> Vec<Vec<TestValue>> {
        let rows = batch(rows, self.join.is_changelog_input[input]);
        self.join.on_batch(input, rows, &mut self.env.scope()).unwrap();
        self.peak_bytes = self.peak_bytes.max(self.join.memory_bytes());
        if self.env.store.kind.is_disk() && self.join.memory_bytes() > self.join.memory_share {
            self.join.spill(&mut self.env.store).unwrap();
        }
        sorted(rows_of(&std::mem::take(&mut self.env.sink.main)))
    }

    /// Spreads the values over `key_count` keys, and returns the number of output changes.
    fn send_values(&mut self, input: usize, values: Range<i64>, key_count: i64, is_retraction: bool) -> usize {
        let rows: Vec<_> = values.map(|value| ((Some(value % key_count), value), is_retraction)).collect();
        rows.chunks(50).map(|rows| self.send(input, rows).len()).sum()
    }

    fn snapshot(&mut self) -> Vec<u8> {
        self.join.snapshot(&mut self.env.store).unwrap()
    }

    fn restart_with(&mut self, kind: StateStoreKind) {
        let blob = self.snapshot();
        let old = std::mem::replace(&mut self.join, make(&self.plan));
        self.env.store.kind = kind;
        self.join.unmatched_retractions = old.unmatched_retractions;
        self.join.set_memory_share(old.memory_share);
        self.join.restore(&mut self.env.store, &[blob]).unwrap();
    }
}

#[test]
fn changes_equal_those_in_memory_under_any_memory_share() {
    for seed in 0..crate::testing::count_seeds(96) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let retracting = [rng.random_bool(0.7), rng.random_bool(0.7)];
        let plan = plan(KINDS[seed as usize % KINDS.len()], retracting, rng.random_bool(0.5), rng.random_bool(0.2));
        let mut limited = LimitedJoin::new(&plan, 0);
        let mut unlimited = LimitedJoin::new(&plan, usize::MAX);
        let mut tables: [Vec<Pair>; 2] = Default::default();
        let dense_input = rng.random_range(0..2);
        let key_count = rng.random_range(2..6);

        for step in 0..40 {
            let input = if rng.random_bool(0.7) { dense_input } else { 1 - dense_input };
            let table = &mut tables[input];
            let mut rows = Vec::new();
            for _ in 0..rng.random_range(1..if input == dense_input { 70 } else { 5 }) {
                if retracting[input] && !table.is_empty() && rng.random_bool(if step < 25 { 0.2 } else { 0.7 }) {
                    rows.push((table.swap_remove(rng.random_range(0..table.len())), true));
                } else {
                    let row = (Some(rng.random_range(0..key_count)).filter(|key| *key > 0), rng.random_range(0..60));
                    table.push(row);
                    rows.push((row, false));
                }
            }
            assert_eq!(limited.send(input, &rows), unlimited.send(input, &rows), "seed {seed}, step {step}");

            match rng.random_range(0..20) {
                _ if !limited.env.store.kind.is_disk() => limited.restart_with(StateStoreKind::Disk),
                0 => limited.restart_with(StateStoreKind::Memory),
                1 => limited.restart_with(StateStoreKind::Disk),
                2..4 => drop(limited.snapshot()),
                4..7 => limited.join.spill(&mut limited.env.store).unwrap(),
                7..12 => limited.join.set_memory_share([0, 4_000, 16_000, 64_000][rng.random_range(0..4)]),
                _ => {}
            }
        }

        if retracting == [true, true] {
            for input in [dense_input, 1 - dense_input] {
                let rows: Vec<_> = tables[input].iter().map(|row| (*row, true)).collect();
                assert_eq!(limited.send(input, &rows), unlimited.send(input, &rows), "seed {seed}");
            }
            limited.snapshot();
            assert!(limited.env.store.map.is_empty(), "seed {seed}");
        }
        assert_eq!(limited.join.unmatched_retractions, 0, "seed {seed}");
    }
}

#[test]
fn appends_and_retractions_of_long_lists_cost_constant_store_work() {
    const ROW_BYTES: usize = 30;

    let mut limited = LimitedJoin::new(&plan(JoinKind::Inner, [true, false], false, false), 64_000);
    limited.send_values(RIGHT, 0..20, 20, false);
    assert_eq!(limited.send_values(LEFT, 0..10_000, 20, false), 10_000);
    assert!(limited.env.store.transferred_bytes < 2 * ROW_BYTES * 10_000);
    limited.join.spill(&mut limited.env.store).unwrap();
    assert_eq!(limited.join.sides[RIGHT].row_count(), 20, "the probed input stays in memory");

    limited.send_values(LEFT, 0..10_000, 20, true);
    assert_eq!(limited.snapshot(), [VERSION_WITH_LOGS]);
    assert!(limited.env.store.transferred_bytes < 10 * ROW_BYTES * 20_000);
    assert_eq!(limited.env.store.map.len(), 20);
}

#[test]
fn one_write_of_many_loaded_and_pending_lists_loses_no_row() {
    let plan = plan(JoinKind::Full, [false; 2], false, false);
    let mut limited = LimitedJoin::new(&plan, usize::MAX);
    let mut unlimited = LimitedJoin::new(&plan, usize::MAX);
    let mut rng = SmallRng::seed_from_u64(1);

    for memory_share in [0, 0, 20_000, usize::MAX, 0] {
        limited.join.set_memory_share(usize::MAX);
        for input in [LEFT, RIGHT] {
            let rows: Vec<_> = (0..600).map(|value| ((Some(rng.random_range(0..1_500)), value), false)).collect();
            assert_eq!(limited.send(input, &rows), unlimited.send(input, &rows));
        }
        limited.join.set_memory_share(memory_share);
        limited.join.spill(&mut limited.env.store).unwrap();
    }
}

#[test]
fn new_keys_are_rarely_looked_up() {
    let mut limited = LimitedJoin::new(&plan(JoinKind::Inner, [false; 2], false, false), 32_000);
    limited.send_values(LEFT, 0..3_000, 3_000, false);
    assert!(limited.env.store.looked_up_keys < 300);
    assert_eq!(limited.send_values(RIGHT, 0..3_000, 3_000, false), 3_000);
    assert!(limited.env.store.looked_up_keys < 4_000);
}

#[test]
fn probing_more_rows_than_fit_takes_bounded_memory() {
    for key_count in [1, 40] {
        let mut limited = LimitedJoin::new(&plan(JoinKind::Left, [false; 2], false, false), 16_000);
        limited.send_values(LEFT, 0..3_000, key_count, false);
        // Only the first match retracts the null-padded rows.
        assert_eq!(limited.send_values(RIGHT, 0..key_count, key_count, false), 6_000);
        assert_eq!(limited.send_values(RIGHT, 0..key_count, key_count, false), 3_000);
        assert!(limited.peak_bytes < 24_000, "{} bytes", limited.peak_bytes);
    }
}

#[test]
fn long_lists_expire_in_the_store() {
    let plan = plan::Join { ttl_ms: Some(4_000), ..plan(JoinKind::Inner, [false; 2], false, false) };
    for memory_share in [2_000, 40_000] {
        let mut limited = LimitedJoin::new(&plan, memory_share);
        for second in 0..30 {
            limited.join.on_clock(&mut limited.env.at(second * 1000)).unwrap();
            if second < 20 {
                limited.send_values(LEFT, 0..150, 2, false);
            }
            if [9, 15].contains(&second) {
                assert_eq!(limited.send_values(RIGHT, 0..1, 1, false), 5 * 75);
            }
            assert!(limited.env.store.map.values().map(Vec::len).sum::<usize>() < 50_000);
        }
        limited.snapshot();
        assert!(limited.env.store.map.is_empty() && limited.join.keys.len() == 0);
    }
}

#[test]
fn retraction_without_insertion_spares_a_later_row() {
    let mut limited = LimitedJoin::new(&plan(JoinKind::Inner, [true, false], false, false), 0);
    limited.send_values(LEFT, 0..100, 1, false);
    limited.send_values(LEFT, 100..103, 1, true);
    limited.send_values(LEFT, 100..103, 1, false);
    assert_eq!(limited.send_values(RIGHT, 0..1, 1, false), 103);
    assert_eq!(limited.join.unmatched_retractions, 3);
}

#[test]
fn restored_state_that_fits_in_memory_keeps_version_1() {
    let mut limited = LimitedJoin::new(&plan(JoinKind::Inner, [true, false], false, false), 1 << 20);
    limited.send_values(LEFT, 0..300, 2, false);
    limited.restart_with(StateStoreKind::Disk);
    limited.send_values(LEFT, 0..10, 2, true);
    assert_eq!(limited.snapshot(), [VERSION]);
}

#[test]
fn retractions_in_a_log_survive_a_change_of_columns() {
    let mut limited = LimitedJoin::new(&plan(JoinKind::Inner, [true, false], false, false), 0);
    limited.send_values(LEFT, 0..100, 1, false);
    limited.send_values(LEFT, 0..2, 1, true);
    limited.restart_with(StateStoreKind::Disk);

    let swap = [LEFT, RIGHT].map(|_| RowProjection { written: vec![DataType::Int64; 2], kept: vec![1, 0] });
    let migration = RowMigration::new(&OperatorKind::Join(limited.plan.clone()), &swap).unwrap();
    for (key, value) in &mut limited.env.store.map {
        migration.migrate_value(key, &std::mem::take(value), value).unwrap();
    }

    let expected: Vec<_> = (2..100).map(|value| [value, 0, 0, 7, RowKind::Insert as i64].map(TestValue::Int)).collect();
    assert_eq!(limited.send(RIGHT, &[((Some(0), 7), false)]), expected);
}
