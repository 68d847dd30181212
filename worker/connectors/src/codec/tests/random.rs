//! Random batches with columns of every type of SQL.

use arrow_array::types::{
    IntervalMonthDayNano, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
};
use arrow_array::*;
use arrow_buffer::{NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::{DataType, TimeUnit};
use ef_proto::schema::{self, Field, TimestampUnit};
use rand::RngExt;
use rand::rngs::SmallRng;
use std::sync::Arc;

const KINDS: u32 = 19;

/// The SQL type with index `kind`, in the order of `ef_proto::schema::DataType`. Nested types get random child types.
fn sql_type(kind: u32, depth: u32, rng: &mut SmallRng) -> schema::DataType {
    use schema::DataType as T;
    let below = |rng: &mut SmallRng| {
        let kinds = if depth == 0 { KINDS - 3 } else { KINDS };
        sql_type(rng.random_range(0..kinds), depth.saturating_sub(1), rng)
    };
    match kind {
        0 => T::Null,
        1 => T::Boolean,
        2 => T::Int8,
        3 => T::Int16,
        4 => T::Int32,
        5 => T::Int64,
        6 => T::Float32,
        7 => T::Float64,
        8 => T::Decimal { precision: 38, scale: 4 },
        9 => T::String,
        10 => T::Bytes,
        11 => T::Date,
        12 => T::Time,
        13 => T::Timestamp([TimestampUnit::Milli, TimestampUnit::Micro, TimestampUnit::Nano][rng.random_range(0..3)]),
        14 => {
            T::TimestampLtz([TimestampUnit::Milli, TimestampUnit::Micro, TimestampUnit::Nano][rng.random_range(0..3)])
        }
        15 => T::Interval,
        16 => {
            let fields = (0..rng.random_range(0..3)).map(|i| Field::new(format!("f{i}"), below(rng), rng.random()));
            T::Row(fields.collect())
        }
        17 => T::Array(Box::new(below(rng))),
        18 => T::Map(Box::new(below(rng)), Box::new(below(rng))),
        other => panic!("no type {other}"),
    }
}

fn nulls(rows: usize, nullable: bool, rng: &mut SmallRng) -> Option<NullBuffer> {
    let some = nullable && rng.random_bool(0.7);
    some.then(|| (0..rows).map(|_| rng.random_bool(0.8)).collect())
}

fn text(rng: &mut SmallRng) -> String {
    let length = if rng.random_bool(0.3) { 0 } else { rng.random_range(0..20) };
    (0..length).map(|_| ['a', 'ß', '水', '🦀', '\0'][rng.random_range(0..5)]).collect()
}

macro_rules! numbers {
    ($array:ty, $rows:expr, $nulls:expr, $rng:expr) => {
        <$array>::new((0..$rows).map(|_| $rng.random()).collect::<Vec<_>>().into(), $nulls)
    };
}

fn timestamps(
    unit: &TimeUnit,
    zone: &Option<Arc<str>>,
    rows: usize,
    nulls: Option<NullBuffer>,
    rng: &mut SmallRng,
) -> ArrayRef {
    let values: ScalarBuffer<i64> = (0..rows).map(|_| rng.random()).collect::<Vec<_>>().into();
    let zone = zone.clone();
    match unit {
        TimeUnit::Millisecond => {
            Arc::new(PrimitiveArray::<TimestampMillisecondType>::new(values, nulls).with_timezone_opt(zone))
        }
        TimeUnit::Microsecond => {
            Arc::new(PrimitiveArray::<TimestampMicrosecondType>::new(values, nulls).with_timezone_opt(zone))
        }
        TimeUnit::Nanosecond => {
            Arc::new(PrimitiveArray::<TimestampNanosecondType>::new(values, nulls).with_timezone_opt(zone))
        }
        TimeUnit::Second => panic!("no SQL type"),
    }
}

fn array(ty: &DataType, rows: usize, nullable: bool, rng: &mut SmallRng) -> ArrayRef {
    let valid = nulls(rows, nullable, rng);
    match ty {
        DataType::Null => Arc::new(NullArray::new(rows)),
        DataType::Boolean => {
            Arc::new(BooleanArray::new((0..rows).map(|_| rng.random_bool(0.5)).collect::<Vec<_>>().into(), valid))
        }
        DataType::Int8 => Arc::new(numbers!(Int8Array, rows, valid, rng)),
        DataType::Int16 => Arc::new(numbers!(Int16Array, rows, valid, rng)),
        DataType::Int32 => Arc::new(numbers!(Int32Array, rows, valid, rng)),
        DataType::Int64 => Arc::new(numbers!(Int64Array, rows, valid, rng)),
        DataType::Float32 => Arc::new(numbers!(Float32Array, rows, valid, rng)),
        DataType::Float64 => Arc::new(numbers!(Float64Array, rows, valid, rng)),
        DataType::Date32 => Arc::new(numbers!(Date32Array, rows, valid, rng)),
        DataType::Time32(_) => Arc::new(numbers!(Time32MillisecondArray, rows, valid, rng)),
        DataType::Decimal128(precision, scale) => {
            let values: Vec<i128> = (0..rows).map(|_| i128::from(rng.random::<i64>())).collect();
            let array = Decimal128Array::new(values.into(), valid);
            Arc::new(array.with_precision_and_scale(*precision, *scale).expect("38 digits"))
        }
        DataType::Timestamp(unit, zone) => timestamps(unit, zone, rows, valid, rng),
        DataType::Interval(_) => {
            let interval = |_| IntervalMonthDayNano::new(rng.random(), rng.random(), rng.random());
            Arc::new(IntervalMonthDayNanoArray::new((0..rows).map(interval).collect::<Vec<_>>().into(), valid))
        }
        DataType::Utf8 => {
            let texts: Vec<String> = (0..rows).map(|_| text(rng)).collect();
            let (offsets, values, _) = StringArray::from_iter_values(texts).into_parts();
            Arc::new(StringArray::new(offsets, values, valid))
        }
        DataType::Binary => {
            let texts: Vec<String> = (0..rows).map(|_| text(rng)).collect();
            let (offsets, values, _) = BinaryArray::from_iter_values(texts).into_parts();
            Arc::new(BinaryArray::new(offsets, values, valid))
        }
        DataType::Struct(fields) if fields.is_empty() => Arc::new(StructArray::new_empty_fields(rows, valid)),
        DataType::Struct(fields) => {
            let columns = fields.iter().map(|field| array(field.data_type(), rows, field.is_nullable(), rng)).collect();
            Arc::new(StructArray::new(fields.clone(), columns, valid))
        }
        DataType::List(item) => {
            let offsets = OffsetBuffer::from_lengths((0..rows).map(|_| rng.random_range(0..4)));
            let items = array(item.data_type(), offsets[rows] as usize, true, rng);
            Arc::new(ListArray::new(item.clone(), offsets, items, valid))
        }
        DataType::Map(entries, _) => {
            let DataType::Struct(fields) = entries.data_type() else { panic!("entries are pairs") };
            let offsets = OffsetBuffer::from_lengths((0..rows).map(|_| rng.random_range(0..4)));
            let pairs = offsets[rows] as usize;
            let columns =
                fields.iter().map(|field| array(field.data_type(), pairs, field.is_nullable(), rng)).collect();
            let pairs = StructArray::new(fields.clone(), columns, None);
            Arc::new(MapArray::new(entries.clone(), offsets, pairs, valid, false))
        }
        other => panic!("no SQL type has {other}"),
    }
}

/// Whether to declare a field nullable. A NULL type must be, since it has no other values.
fn nullable(ty: &schema::DataType, wanted: bool) -> bool {
    use schema::DataType as T;
    match ty {
        T::Null => true,
        _ => wanted,
    }
}

fn has_null_type(ty: &DataType) -> bool {
    match ty {
        DataType::Null => true,
        DataType::Struct(fields) => fields.iter().any(|field| has_null_type(field.data_type())),
        DataType::List(item) | DataType::Map(item, _) => has_null_type(item.data_type()),
        _ => false,
    }
}

/// A random batch with a column of every type and some nested ones. It is sometimes a slice.
pub fn random_batch(rows: usize, rng: &mut SmallRng) -> RecordBatch {
    let mut fields = Vec::new();
    for kind in 0..KINDS {
        let ty = sql_type(kind, 2, rng);
        // Skip nested types that contain the NULL type: their NOT NULL children could have no value.
        if kind >= KINDS - 3 && has_null_type(&ty.to_arrow()) {
            continue;
        }
        let nullable = nullable(&ty, rng.random());
        fields.push(Field::new(format!("c{kind}"), ty, nullable));
    }
    let schema = schema::Schema::new(fields).to_arrow();
    let (before, after) = (rng.random_range(0..20), rng.random_range(0..20));
    let columns = schema.fields().iter().map(|field| {
        let whole = array(field.data_type(), before + rows + after, field.is_nullable(), rng);
        if rng.random() { whole.slice(before, rows) } else { array(field.data_type(), rows, field.is_nullable(), rng) }
    });
    let columns = columns.collect();
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).expect("columns of the schema")
}
