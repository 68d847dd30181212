//! Tests window aggregation split between an edge site and the cloud: when the site emits the partial results of its
//! window slices, and how the cloud merges them.

use super::*;
use crate::keys::hash_rows;
use arrow_select::take::take_record_batch;
use ef_proto::keys::key_group;

const HOP: WindowKind = WindowKind::Hop { size_ms: 20, slide_ms: 10, offset_ms: 0 };

/// Creates an operator that counts and sums by key, for one phase of a two-phase aggregation: the one at an edge site
/// (`AggregationPhase::Slices`), or the global one over these key groups.
fn made(window: &WindowKind, phase: AggregationPhase, key_groups: Range<u16>) -> WindowAggregateOperator {
    let calls = [aggregates(true)[0].clone(), aggregates(true)[3].clone()];
    let (input, output) = match phase {
        AggregationPhase::Slices => (input(), partial(&[0], &calls)),
        _ => (partial(&[0], &calls), output(&[0], &calls, &BOUNDS)),
    };
    WindowAggregateOperator::new(&plan(window, &[0], phase, &calls), &input, &output, 16, key_groups).unwrap()
}

/// Rows of a key, each with the value 1.
fn rows(key: i64, times: &[i64]) -> RecordBatch {
    let row = |time: &i64| {
        let mut row = vec![TestValue::Null; 8];
        (row[0], row[TIME], row[4]) = (TestValue::Int(key), TestValue::Int(*time), TestValue::Int(1));
        row
    };
    batch_of(&times.iter().map(row).collect::<Vec<_>>())
}

/// Returns (key, slice end, row count) of the output since the last call.
fn left(world: &mut OperatorTestEnv) -> Vec<(i64, i64, i64)> {
    let int = |value: &TestValue| if let TestValue::Int(value) = value { *value } else { panic!("{value:?}") };
    let rows = rows_of(&std::mem::take(&mut world.sink.main));
    rows.iter().map(|row| (int(&row[0]), int(&row[3]), int(&row[4]))).collect()
}

#[test]
fn slice_is_emitted_once_at_its_end_and_never_at_a_barrier() {
    for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut below, mut out) = (made(&HOP, AggregationPhase::Slices, 0..16), OperatorTestEnv::new(kind));
        below.restore(&mut out.store, &[]).unwrap();
        below.on_batch(0, rows(1, &[1, 2, 11]), &mut out.scope()).unwrap();
        below.on_watermark(8, &mut out.scope()).unwrap();
        for _ in 0..3 {
            below.before_barrier(&mut out.scope()).unwrap();
            let mut fresh = made(&HOP, AggregationPhase::Slices, 0..16);
            restart(&mut below, &mut fresh, &mut out);
            below = fresh;
        }
        assert_eq!(left(&mut out), []);
        below.on_batch(0, rows(1, &[3]), &mut out.scope()).unwrap();
        below.on_watermark(9, &mut out.scope()).unwrap();
        assert_eq!(left(&mut out), [(1, 10, 3)]);
        below.on_watermark(10, &mut out.scope()).unwrap();
        assert_eq!(left(&mut out), []);
        // After a restart, a row whose window slice was already emitted must still count for the open window [0, 20).
        let mut fresh = made(&HOP, AggregationPhase::Slices, 0..16);
        restart(&mut below, &mut fresh, &mut out);
        fresh.on_batch(0, rows(1, &[4, -1]), &mut out.scope()).unwrap();
        assert_eq!((left(&mut out), fresh.time_status().untimely.late_rows), (vec![], 1));
        fresh.on_watermark(12, &mut out.scope()).unwrap();
        assert_eq!(left(&mut out), [(1, 10, 1)]);
        fresh.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
        assert_eq!(left(&mut out), [(1, 20, 1)]);
        assert!(fresh.slices.is_empty() && (kind == StateStoreKind::Memory || out.store.map.is_empty()));
    }
}

#[test]
fn idle_input_flushes_its_slices_before_downstream_advances() {
    let (mut below, mut out) =
        (made(&HOP, AggregationPhase::Slices, 0..16), OperatorTestEnv::new(StateStoreKind::Memory));
    below.on_batch(0, rows(1, &[1, 11]), &mut out.scope()).unwrap();
    below.on_input_idle(Some(0));
    assert!(!below.time_status().needs_clock_ticks);
    below.before_barrier(&mut out.scope()).unwrap();
    assert_eq!(left(&mut out), [(1, 10, 1), (1, 20, 1)]);
    below.on_batch(0, rows(1, &[11]), &mut out.scope()).unwrap();
    assert_eq!(left(&mut out), [(1, 20, 1)], "no watermark follows a row that is released in a pause");
    below.on_watermark(5, &mut out.scope()).unwrap();
    below.on_batch(0, rows(1, &[12]), &mut out.scope()).unwrap();
    below.before_barrier(&mut out.scope()).unwrap();
    assert_eq!(left(&mut out), [], "it is idle no longer");
    below.on_watermark(19, &mut out.scope()).unwrap();
    assert_eq!(left(&mut out), [(1, 20, 1)]);
}

#[test]
fn slices_of_two_sites_give_complete_windows_for_any_cloud_rescale() {
    let (slices, keys) = (1_440, 5);
    let expected: Vec<Vec<TestValue>> = (0..=slices)
        .flat_map(|end| (0..keys).map(move |key| (end * 10, key)))
        .map(|(end, key)| {
            // The expected row count: each of the two edge sites adds one row per window slice. A window has two
            // slices, but the first and the last have only one.
            let n = if end == 0 || end == slices * 10 { 2 } else { 4 };
            [key, n, n, end - 10, end + 10, end + 9].map(TestValue::Int).to_vec()
        })
        .collect();
    for (before, after) in [(1u16, 4u16), (4, 1)] {
        let groups = |index: u16, of: u16| index * 16 / of..(index + 1) * 16 / of;
        let start = |index, of, store: &BTreeMap<Vec<u8>, Vec<u8>>, blobs: &[Vec<u8>]| {
            let (groups, mut out) = (groups(index, of), OperatorTestEnv::new(StateStoreKind::Memory));
            let mine = |key: &[u8]| groups.contains(&u16::from_be_bytes([key[0], key[1]]));
            out.store.map = store.iter().filter(|(key, _)| mine(key)).map(|(k, v)| (k.clone(), v.clone())).collect();
            let mut above = made(&HOP, AggregationPhase::Global, groups.clone());
            above.restore(&mut out.store, blobs).unwrap();
            (above, out, groups)
        };
        let mut cloud: Vec<_> = (0..before).map(|index| start(index, before, &BTreeMap::new(), &[])).collect();
        let mut sites =
            [(); 2].map(|()| (made(&HOP, AggregationPhase::Slices, 0..16), OperatorTestEnv::new(StateStoreKind::Disk)));
        let mut found = Vec::new();
        for slice in 0..=slices {
            if slice == slices / 2 {
                let (mut store, mut blobs) = (BTreeMap::new(), Vec::new());
                for (mut above, mut out, _) in cloud {
                    blobs.push(above.snapshot(&mut out.store).unwrap());
                    store.extend(out.store.map);
                    found.extend(rows_of(&out.sink.main));
                }
                cloud = (0..after).map(|index| start(index, after, &store, &blobs)).collect();
            }
            let watermark = if slice == slices { END_OF_TIME } else { slice * 10 + 3 };
            for (below, out) in &mut sites {
                for key in (0..keys).filter(|_| slice < slices) {
                    below.on_batch(0, rows(key, &[slice * 10 + 5]), &mut out.scope()).unwrap();
                }
                below.on_watermark(watermark, &mut out.scope()).unwrap();
                for batch in std::mem::take(&mut out.sink.main) {
                    let mut hashes = Vec::new();
                    hash_rows(&batch.columns()[..1], &mut hashes).unwrap();
                    for (above, out, groups) in &mut cloud {
                        let mine = (0..).zip(&hashes).filter(|(_, hash)| groups.contains(&key_group(**hash, 16)));
                        let mine = UInt32Array::from_iter_values(mine.map(|(row, _)| row));
                        above.on_batch(0, take_record_batch(&batch, &mine).unwrap(), &mut out.scope()).unwrap();
                    }
                }
            }
            cloud.iter_mut().for_each(|(above, out, _)| above.on_watermark(watermark, &mut out.scope()).unwrap());
        }
        for (above, out, _) in &cloud {
            assert_eq!(above.time_status().untimely.late_rows, 0);
            found.extend(rows_of(&out.sink.main));
        }
        assert!(same_rows(&sorted(found), &sorted(expected.clone())), "{before} to {after} subtasks");
    }
}
