//! A join that emits nothing when rows expire deletes its spilled keys without looking them up.

use super::*;
use crate::operator::time_segments::testing::{SpillingRun, count_seeds};

fn create_unique_keys(times: std::ops::Range<i64>) -> RecordBatch {
    batch(&times.map(|time| Row { key: Some(time), time: Some(time), value: 0 }).collect::<Vec<_>>())
}

#[test]
fn expired_rows_in_the_store_match_no_late_row() {
    for seed in 0..count_seeds() {
        let mut rng = SmallRng::seed_from_u64(seed as u64);
        let plan = plan([JoinKind::Inner, JoinKind::Semi][seed % 2], -30, rng.random_range(-5..30), false);
        let create_join = || make(&plan);
        let mut runs =
            [[16 << 10, 1 << 20][seed / 2 % 2], usize::MAX].map(|share| SpillingRun::new(&create_join, share));

        for watermark in (0..200).step_by(8) {
            let input = rng.random_range(0..2);
            let rows: Vec<Row> = (0..16)
                .map(|value| Row {
                    key: Some(rng.random_range(-10..20).max(0)),
                    time: Some(watermark + rng.random_range(-50..30)),
                    value,
                })
                .collect();

            let [found, expected] = runs.each_mut().map(|run| {
                run.send_batch(input, batch(&rows));
                run.send_watermark(watermark);
                sorted(rows_of(&std::mem::take(&mut run.output.main)))
            });
            assert_eq!(found, expected, "seed {seed}, watermark {watermark}");
            runs[0].spill_or_restart_at_random(&mut rng);
        }

        runs[0].send_watermark(1000);
        runs[0].restart(StateStoreKind::Disk);
        assert!(runs[0].store.entries.map.is_empty(), "seed {seed}: rows are left behind");
    }
}

#[test]
fn spilled_keys_expire_without_lookups_and_the_store_stays_bounded() {
    const LIVE_KEYS: i64 = 5000;

    let mut join = make(&plan(JoinKind::Inner, -LIVE_KEYS, 0, false));
    let mut world = OperatorTestEnv::new(StateStoreKind::Disk);
    join.restore(&mut world.store, &[]).unwrap();
    for start in (0..3 * LIVE_KEYS).step_by(250) {
        join.on_batch(LEFT, create_unique_keys(start..start + 250), &mut world.scope()).unwrap();
        join.spill(&mut world.store).unwrap();

        world.store.looked_up_keys = 0;
        join.on_watermark(start, &mut world.scope()).unwrap();
        assert_eq!(world.store.looked_up_keys, 0);
        assert!((start.min(LIVE_KEYS)..LIVE_KEYS * 3 / 2).contains(&(world.store.map.len() as i64)));
    }

    world.store.scans = 0;
    join.on_watermark(i64::MAX, &mut world.scope()).unwrap();
    assert_eq!((world.store.looked_up_keys, world.store.scans, world.store.map.len()), (0, 0, 0));
}

#[test]
fn held_matches_of_an_earlier_run_are_not_discarded() {
    let [mut old, mut join] =
        [true, false].map(|holds| make(&awaiting_horizon(plan(JoinKind::Inner, -500, 0, false), holds)));
    let mut world = OperatorTestEnv::new(StateStoreKind::Disk);
    old.restore(&mut world.store, &[]).unwrap();
    for side in [LEFT, RIGHT] {
        old.on_batch(side, create_unique_keys(0..20), &mut world.scope()).unwrap();
    }

    restart(&mut old, &mut join, &mut world);
    join.on_watermark(100, &mut world.scope()).unwrap();
    join.spill(&mut world.store).unwrap();
    join.on_watermark(509, &mut world.scope()).unwrap();
    assert_eq!(rows_of(&world.sink.main).len(), 10);
}
