//! Round trips of the column-wise encoding, damaged input, and the size of the result.

use super::*;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{Date32Array, Float64Array, Int8Array, Int64Array, ListArray, NullArray, StringArray};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A batch with every type, and with NULLs in half of the columns.
fn batch(rng: &mut SmallRng, rows: usize) -> RecordBatch {
    let mut columns: Vec<(String, ArrayRef)> = Vec::new();
    for nulls in [0.0, 0.3] {
        let mut add = |name: &str, column: ArrayRef| columns.push((format!("{name} {nulls}"), column));
        let mut there = |_: usize| !rng.random_bool(nulls);
        let present: Vec<bool> = (0..rows).map(&mut there).collect();
        let of = |at: usize| present[at].then_some(at);
        let each = |f: &dyn Fn(usize) -> f64| (0..rows).map(of).map(|at| at.map(f)).collect::<Float64Array>();
        let odd = [f64::NAN, -0.0, f64::INFINITY, f64::MIN_POSITIVE, 1e300];
        add("measured", Arc::new(each(&|at| (at * 37 % 1000) as f64 / 100.0)));
        add("odd", Arc::new(each(&|at| odd[at % odd.len()])));
        add("byte", Arc::new((0..rows).map(of).map(|at| at.map(|at| at as i8)).collect::<Int8Array>()));
        add("day", Arc::new((0..rows).map(of).map(|at| at.map(|at| at as i32 - 9)).collect::<Date32Array>()));
        let wide = |at: usize| if at.is_multiple_of(2) { i64::MIN } else { i64::MAX - at as i64 };
        add("wide", Arc::new((0..rows).map(of).map(|at| at.map(wide)).collect::<Int64Array>()));
        let time = (0..rows).map(of).map(|at| at.map(|at| 1_773_468_000_000 + 5 * at as i64));
        let time: PrimitiveArray<TimestampMillisecondType> = time.collect();
        add("time", Arc::new(time.with_timezone("UTC")));
        let few = (0..rows).map(of).map(|at| at.map(|at| format!("pump-{}", at % 7)));
        add("few", Arc::new(few.collect::<StringArray>()));
        let many = (0..rows).map(of).map(|at| at.map(|at| format!("é{at}")));
        add("many", Arc::new(many.collect::<StringArray>()));
        let bytes = (0..rows).map(of).map(|at| at.map(|at| vec![at as u8; at % 3]));
        add("bytes", Arc::new(bytes.collect::<BinaryArray>()));
        add("flag", Arc::new((0..rows).map(of).map(|at| at.map(|at| at % 3 == 0)).collect::<BooleanArray>()));
        for factor in [1, i128::from(i64::MAX)] {
            let value = |at: usize| at as i128 * factor;
            let decimal: Decimal128Array = (0..rows).map(of).map(|at| at.map(value)).collect();
            let decimal = decimal.with_precision_and_scale(38, 2).expect("it fits");
            add(&format!("decimal {factor}"), Arc::new(decimal));
        }
        let list = |at: usize| (0..at % 4).map(|item| Some(item as i64)).collect::<Vec<_>>();
        let list = (0..rows).map(of).map(|at| at.map(list));
        add("list", Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(list)));
        add("nothing", Arc::new(NullArray::new(rows)));
    }
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true)))
        .expect("columns of one length")
}

fn written(batch: &RecordBatch) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_batch(batch, &mut bytes).expect("written");
    bytes
}

#[test]
fn every_type_reads_back() {
    let mut rng = SmallRng::seed_from_u64(1);
    for rows in [0, 1, 2, 7, 64, 1000] {
        let whole = batch(&mut rng, rows + 5);
        for batch in [whole.slice(0, rows), whole.slice(5, rows)] {
            let bytes = written(&batch);
            let read = decode_batch(&batch.schema(), &bytes).expect("it reads back");
            // Compare the debug output, because NaN is not equal to itself.
            assert_eq!(format!("{read:?}"), format!("{batch:?}"), "{rows} rows");
        }
    }
}

#[test]
fn rows_without_columns_are_counted() {
    let options = RecordBatchOptions::new().with_row_count(Some(12));
    let schema = Arc::new(Schema::empty());
    let batch = RecordBatch::try_new_with_options(schema.clone(), vec![], &options).expect("rows");
    assert_eq!(decode_batch(&schema, &written(&batch)).map(|read| read.num_rows()), Ok(12));
}

#[test]
fn damaged_bytes_are_an_error_and_no_panic() {
    let mut rng = SmallRng::seed_from_u64(2);
    let batch = batch(&mut rng, 40);
    let (schema, whole) = (batch.schema(), written(&batch));
    for end in 0..whole.len() {
        assert!(decode_batch(&schema, &whole[..end]).is_err(), "cut at {end}");
    }
    for _ in 0..crate::testing::count_seeds(20_000) {
        let mut bytes = whole.clone();
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..bytes.len());
            bytes[at] = rng.random();
        }
        // Damaged input may give wrong values or an error.
        if let Ok(read) = decode_batch(&schema, &bytes) {
            assert!(read.num_rows() <= ROWS_MAX);
        }
    }
}

/// Sensor readings with three decimal places take a fourteenth of their size as JSON.
#[test]
fn measured_values_take_few_bytes() {
    let mut rng = SmallRng::seed_from_u64(3);
    let mut values = |middle: f64, range: f64| -> ArrayRef {
        let value = |_| ((middle + rng.random_range(-range..range)) * 1000.0).round() / 1000.0;
        Arc::new((0..1000).map(value).collect::<Float64Array>())
    };
    let batch = RecordBatch::try_from_iter([
        ("vibration", values(2.0, 0.4)),
        ("temperature", values(60.0, 1.5)),
        ("pressure", values(5.0, 0.3)),
        ("flow", values(120.0, 4.0)),
    ]);
    let bytes = written(&batch.expect("columns")).len();
    assert!(bytes < 8 * 1000, "{bytes}");
}
