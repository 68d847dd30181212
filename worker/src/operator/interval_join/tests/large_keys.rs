//! Rows in segments give the same results as rows in memory, for a bounded number of store bytes per row.

use super::*;
use crate::operator::time_segments::testing::{SpillingRun, count_seeds};

#[test]
fn segments_do_not_change_which_rows_are_emitted_or_when() {
    for seed in 0..count_seeds() {
        let mut rng = SmallRng::seed_from_u64(seed as u64);
        let least_ms = rng.random_range(-40..20);
        let plan = plan(KINDS[seed % 6], least_ms, least_ms + rng.random_range(0..30), rng.random_bool(0.5));
        let plan = awaiting_horizon(plan, seed / 6 % 2 == 1);
        let create_join = || make(&plan);
        let mut runs =
            [[0, 16 << 10, 64 << 10][seed / 12 % 3], usize::MAX].map(|share| SpillingRun::new(&create_join, share));

        let mut watermark = 0;
        for step in 0..=30 {
            let input = rng.random_range(0..2);
            // Some rows are late.
            let rows: Vec<Row> = (0..rng.random_range(1..16))
                .map(|_| Row {
                    key: rng.random_bool(0.95).then_some(rng.random_range(0..2)),
                    time: Some(watermark + rng.random_range(-10..60)),
                    value: rng.random_range(0..99),
                })
                .collect();
            watermark = if step == 30 { i64::MAX } else { watermark + rng.random_range(0..10) };

            let [found, expected] = runs.each_mut().map(|run| {
                run.send_batch(input, batch(&rows));
                run.send_watermark(watermark);
                sorted(rows_of(&std::mem::take(&mut run.output.main)))
            });
            assert_eq!(found, expected, "seed {seed}, step {step}, {plan:?}");
            runs[0].spill_or_restart_at_random(&mut rng);
        }

        runs[0].restart(StateStoreKind::Disk);
        assert!(runs[0].store.entries.map.is_empty(), "seed {seed}: segments are left behind");
        assert_eq!(runs[1].restart(StateStoreKind::Disk), 1, "state without segments keeps its version");
    }
}

#[test]
fn large_keys_cost_bounded_store_bytes_per_row() {
    const SHARE: usize = 128 << 10;
    const ROWS: i64 = 20_000;
    const ROW_BYTES: usize = 43;

    for (kind, key_count, awaits_horizon) in
        [(JoinKind::Inner, 1, false), (JoinKind::Left, 1, true), (JoinKind::Left, 10, true)]
    {
        let plan = awaiting_horizon(plan(kind, -15_000, 0, false), awaits_horizon);
        let create_join = || make(&plan);
        let mut run = SpillingRun::new(&create_join, SHARE);
        for start in (0..ROWS).step_by(200) {
            let rows = (start..start + 200).map(|time| Row { key: Some(time % key_count), time: Some(time), value: 0 });
            run.send_batch(LEFT, batch(&rows.collect::<Vec<_>>()));
            run.send_watermark(start);
        }

        let all_bytes = ROWS as usize * ROW_BYTES;
        assert!(run.store.written_bytes < all_bytes * 3 / 2, "{kind:?}: wrote {}", run.store.written_bytes);
        let read_bytes_max = if kind == JoinKind::Inner { all_bytes / 10 } else { all_bytes };
        assert!(run.store.read_bytes < read_bytes_max, "{kind:?}: read {}", run.store.read_bytes);
        assert_eq!(run.restart(StateStoreKind::Disk), 2);

        run.send_batch(RIGHT, batch(&[Row { key: Some(0), time: Some(ROWS), value: 0 }]));
        run.send_watermark(i64::MAX);
        assert!(run.store.read_bytes < 6 * all_bytes, "{kind:?}: read {}", run.store.read_bytes);
        assert!(run.peak_bytes < 3 * SHARE, "{kind:?}: {} bytes in memory", run.peak_bytes);
        assert_eq!(run.count_output_rows() as i64, if kind == JoinKind::Inner { 15_000 } else { ROWS });
        assert!(run.output.main.iter().all(|batch| batch.num_rows() * ROW_BYTES < SHARE));
        assert!(rows_of(&run.output.main).is_sorted_by(|row, next| row[1] <= next[1]));
    }
}
