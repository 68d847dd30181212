//! Rows in segments give the same results as rows in memory, for a bounded number of store bytes per row.

use super::*;
use crate::operator::testing::{self, TIME};
use crate::operator::time_segments::testing::{SpillingRun, count_seeds};

/// A plan over [`testing::input`] with aggregates of any kind, and its output schema.
fn create_random_plan(rng: &mut SmallRng) -> (plan::Over, Schema) {
    let aggregates = testing::aggregates(false);
    let mut output = testing::input();
    let mut calls = Vec::new();
    for _ in 0..rng.random_range(0..4) {
        if rng.random_bool(0.25) {
            calls.push(OverCall::Lag(LagCall { column: 4, offset: rng.random_range(0..30), default: Some(0) }));
            output.fields.push(Field::new("lag", DataType::Int64, true));
            continue;
        }

        let unit = if rng.random_bool(0.4) { FrameUnit::Rows } else { FrameUnit::Range };
        let frame = OverFrame { unit, preceding: rng.random_bool(0.9).then_some(rng.random_range(0..50)) };
        for _ in 0..3 {
            let aggregate = aggregates[rng.random_range(0..aggregates.len())].clone();
            output.fields.push(Field::new("call", aggregate.ty.clone(), true));
            calls.push(OverCall::Framed(FramedAggregate { aggregate, frame }));
        }
    }

    let time = if rng.random_bool(0.15) { TimeDomain::Processing } else { TimeDomain::Event { column: TIME } };
    let keys = if rng.random_bool(0.4) { vec![] } else { vec![5] };
    (plan::Over { keys, ..framed_by(time, calls) }, output)
}

#[test]
fn segments_do_not_change_results_or_the_order_of_a_keys_rows() {
    for seed in 0..count_seeds() {
        let mut rng = SmallRng::seed_from_u64(seed as u64);
        let (plan, output) = create_random_plan(&mut rng);
        let create_over = || OverWindowOperator::new(&plan, &testing::input(), &output, 128).unwrap();
        let mut runs =
            [[0, 32 << 10, 96 << 10][seed % 3], usize::MAX].map(|share| SpillingRun::new(&create_over, share));

        let mut watermark = 0;
        for step in 0..=20 {
            // Some rows are late, and time sometimes jumps.
            let times: Vec<i64> = (0..rng.random_range(1..20)).map(|_| watermark + rng.random_range(-3..20)).collect();
            let rows: Vec<_> = times.into_iter().map(|time| testing::random_row(&mut rng, time)).collect();
            let elapsed_ms = if rng.random_bool(0.1) { 45 } else { rng.random_range(0..6) };
            watermark = if step == 20 { END_OF_TIME } else { watermark + elapsed_ms };

            let [found, expected] = runs.each_mut().map(|run| {
                run.now_ms += elapsed_ms;
                run.send_batch(0, testing::batch_of(&rows));
                run.send_watermark(watermark);
                if step % 7 == 1 {
                    run.call_operator(|over, context| over.on_input_caught_up(watermark + 2, context));
                }

                let mut emitted = rows_of(&std::mem::take(&mut run.output.main));
                emitted.sort_by_cached_key(|row| testing::key_name(&plan.keys, row));
                emitted
            });
            assert_eq!(found, expected, "seed {seed}, step {step}, {plan:?}");
            runs[0].spill_or_restart_at_random(&mut rng);
        }
        assert_eq!(runs[1].restart(StateStoreKind::Disk), 1, "state without segments keeps its version");
    }
}

#[test]
fn large_keys_cost_bounded_store_bytes_per_row() {
    const SHARE: usize = 256 << 10;
    const ROWS: i64 = 16_000;
    const ROW_BYTES: usize = 39;

    let min = framed(AggregateFunction::Min, DataType::Int64, FrameUnit::Range, 12_000);
    let sum = framed(AggregateFunction::Sum, DataType::Int64, FrameUnit::Rows, 1_200);
    let lag = OverCall::Lag(LagCall { column: 2, offset: 12_000, default: None });
    // Without watermarks, all rows wait.
    for (calls, key_count, has_watermarks) in
        [(vec![min], 10, true), (vec![sum], 10, false), (vec![lag], 1, true), (vec![], 1, false), (vec![], ROWS, false)]
    {
        let plan = framed_by(TimeDomain::Event { column: 1 }, calls);
        let create_over = || make(&plan);
        let mut run = SpillingRun::new(&create_over, SHARE);
        for start in (0..ROWS).step_by(200) {
            let rows: Vec<Row> =
                (start..start + 200).map(|time| Row::new(time % key_count, time, Some(time))).collect();
            run.send_batch(0, batch(&rows));
            if has_watermarks {
                run.send_watermark(start + 199);
            }
        }
        assert_eq!(run.restart(StateStoreKind::Disk), if key_count == ROWS { 1 } else { 2 });
        run.send_watermark(END_OF_TIME);

        let store_bytes = run.store.read_bytes + run.store.written_bytes;
        assert_eq!(run.count_output_rows(), ROWS as usize);
        assert!(store_bytes < 5 * ROWS as usize * ROW_BYTES, "{store_bytes} bytes: {plan:?}");
        assert!(run.peak_bytes < 2 * SHARE, "{} bytes in memory: {plan:?}", run.peak_bytes);
        assert!(run.output.main.iter().all(|batch| batch.num_rows() * ROW_BYTES < SHARE));
    }
}

#[test]
fn segments_are_deleted_with_their_expired_key() {
    for (unit, is_spilled) in
        [FrameUnit::Range, FrameUnit::Rows].into_iter().flat_map(|unit| [(unit, false), (unit, true)])
    {
        let calls = vec![framed(AggregateFunction::Sum, DataType::Int64, unit, 100)];
        let ttl_ms = (unit == FrameUnit::Rows).then_some(1_000);
        let plan = plan::Over { ttl_ms, ..framed_by(TimeDomain::Event { column: 1 }, calls) };
        let create_over = || make(&plan);
        let mut run = SpillingRun::new(&create_over, 64 << 10);

        run.send_batch(0, batch(&(0..100).map(|time| Row::new(1, time, Some(1))).collect::<Vec<_>>()));
        run.send_watermark(100);
        run.spill();
        if is_spilled {
            run.restart(StateStoreKind::Disk);
        }
        assert!(run.store.entries.map.len() > 1);

        run.now_ms += 600_000;
        run.send_watermark(1_000);
        run.call_operator(OverWindowOperator::on_clock);
        run.restart(StateStoreKind::Disk);
        assert!(run.store.entries.map.is_empty(), "{unit:?}, {is_spilled}");
    }
}
