//! Test helpers for keyed operators: a store backed by a `BTreeMap`, a collecting sink, random rows and naive reference
//! aggregates.

use super::{OperatorContext, OutputCollector, StreamOperator};
use crate::error::Result;
use crate::expr::functions::bitmaps;
use crate::state::{KeyedStateStore, StagedSnapshot, StateStoreKind, StoreVisitor};
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::*;
use ef_proto::plan::{AggregateCall, AggregateFunction as F, EdgeOutput};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A state store for tests, backed by a map. When it simulates the memory backend, it is emptied at every snapshot.
pub struct MapStore {
    pub kind: StateStoreKind,
    pub map: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The number of scans and of range deletions so far.
    pub scans: usize,
    pub range_deletes: usize,
    pub looked_up_keys: usize,
    /// The bytes of the values that were put or looked up.
    pub transferred_bytes: usize,
    /// Whether writes to new scratch files fail.
    pub is_disk_full: bool,
}

impl MapStore {
    pub fn new(kind: StateStoreKind) -> MapStore {
        MapStore {
            kind,
            map: BTreeMap::new(),
            scans: 0,
            range_deletes: 0,
            looked_up_keys: 0,
            transferred_bytes: 0,
            is_disk_full: false,
        }
    }
}

impl KeyedStateStore for MapStore {
    fn kind(&self) -> StateStoreKind {
        self.kind
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.transferred_bytes += value.len();
        self.map.insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.map.remove(key);
        Ok(())
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        self.range_deletes += 1;
        self.map.retain(|key, _| !(from <= key.as_slice() && key.as_slice() < to));
        Ok(())
    }

    fn get_many(&mut self, keys: &[&[u8]], each: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        self.looked_up_keys += keys.len();
        self.transferred_bytes += keys.iter().filter_map(|key| self.map.get(*key)).map(Vec::len).sum::<usize>();
        keys.iter().enumerate().try_for_each(|(i, key)| each(i, self.map.get(*key).map(Vec::as_slice)))
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        self.scans += 1;
        for (key, value) in self.map.range(from.to_vec()..to.to_vec()) {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }

    fn create_scratch_file(&mut self) -> std::io::Result<Box<dyn crate::state::ScratchFile>> {
        use std::io::Cursor;
        Ok(if self.is_disk_full { Box::new(Cursor::new([0; 100])) } else { Box::new(Cursor::new(Vec::new())) })
    }

    fn forget_restored(&mut self) {
        if self.kind == StateStoreKind::Memory {
            self.map.clear();
        }
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        unreachable!("operators do not stage")
    }

    fn confirm_snapshot(&mut self, _sequence: u64) {}
}

/// Collects the rows that an operator emits.
#[derive(Default)]
pub struct CollectedOutput {
    pub main: Vec<RecordBatch>,
    pub late: Vec<RecordBatch>,
}

impl OutputCollector for CollectedOutput {
    fn emit_to(&mut self, output: EdgeOutput, batch: RecordBatch) -> Result<()> {
        match output {
            EdgeOutput::Late => self.late.push(batch),
            _ => self.main.push(batch),
        }
        Ok(())
    }
}

/// An operator's test environment: its outputs, store and clock.
pub struct OperatorTestEnv {
    pub sink: CollectedOutput,
    pub store: MapStore,
    pub now_ms: i64,
}

impl OperatorTestEnv {
    pub fn new(kind: StateStoreKind) -> OperatorTestEnv {
        OperatorTestEnv { sink: CollectedOutput::default(), store: MapStore::new(kind), now_ms: 0 }
    }

    pub fn scope(&mut self) -> OperatorContext<'_> {
        OperatorContext { out: &mut self.sink, store: &mut self.store, now_ms: self.now_ms }
    }

    pub fn at(&mut self, now_ms: i64) -> OperatorContext<'_> {
        self.now_ms = now_ms;
        self.scope()
    }
}

/// Takes a checkpoint of the operator and restores it into `fresh`, as a crash right after it would.
pub fn restart(old: &mut dyn StreamOperator, fresh: &mut dyn StreamOperator, world: &mut OperatorTestEnv) {
    let blob = old.snapshot(&mut world.store).unwrap();
    fresh.restore(&mut world.store, &[blob]).unwrap();
}

/// A single SQL value, as the tests' reference implementations use it.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub enum TestValue {
    Null,
    Int(i64),
    Float(f64),
    Text(String),
}

impl TestValue {
    /// Whether two values are equal, ignoring the last digits of a double.
    pub fn near(&self, other: &TestValue) -> bool {
        match (self, other) {
            (TestValue::Float(a), TestValue::Float(b)) => {
                a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() <= 1e-9 * a.abs().max(b.abs()).max(1.0)
            }
            _ => self == other,
        }
    }
}

pub fn value(column: &ArrayRef, row: usize) -> TestValue {
    use arrow_schema::DataType as A;
    if column.is_null(row) {
        return TestValue::Null;
    }
    match column.data_type() {
        A::Int64 => TestValue::Int(column.as_primitive::<Int64Type>().value(row)),
        A::Int8 => TestValue::Int(i64::from(column.as_primitive::<Int8Type>().value(row))),
        A::Int16 => TestValue::Int(i64::from(column.as_primitive::<Int16Type>().value(row))),
        A::Int32 => TestValue::Int(i64::from(column.as_primitive::<Int32Type>().value(row))),
        A::Float32 => TestValue::Float(f64::from(column.as_primitive::<Float32Type>().value(row))),
        A::Timestamp(..) => TestValue::Int(column.as_primitive::<TimestampMillisecondType>().value(row)),
        A::Float64 => TestValue::Float(column.as_primitive::<Float64Type>().value(row)),
        A::Boolean => TestValue::Int(i64::from(column.as_boolean().value(row))),
        A::Decimal128(..) => TestValue::Float(column.as_primitive::<Decimal128Type>().value(row) as f64 / 100.0),
        A::Utf8 => TestValue::Text(column.as_string::<i32>().value(row).to_string()),
        A::Binary => {
            let bitmap = bitmaps::read(column.as_binary::<i32>().value(row)).unwrap();
            numbers(&bitmap.iter().collect())
        }
        other => panic!("{other}"),
    }
}

/// Converts a bitmap to a comparable value.
fn numbers(numbers: &BTreeSet<u32>) -> TestValue {
    TestValue::Text(format!("{numbers:?}"))
}

pub fn rows_of(batches: &[RecordBatch]) -> Vec<Vec<TestValue>> {
    batches
        .iter()
        .flat_map(|batch| (0..batch.num_rows()).map(|row| batch.columns().iter().map(|c| value(c, row)).collect()))
        .collect()
}

pub fn same_rows(a: &[Vec<TestValue>], b: &[Vec<TestValue>]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.near(b)))
}

pub fn sorted(mut rows: Vec<Vec<TestValue>>) -> Vec<Vec<TestValue>> {
    rows.sort_by(|a, b| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal));
    rows
}

pub const TIME: usize = 2;

/// The test input schema: k BIGINT, name STRING, t TIMESTAMP(3), v DOUBLE, i BIGINT, f BOOLEAN, s STRING, d DECIMAL(10,
/// 2). All columns except t are nullable.
pub fn input() -> Schema {
    Schema::new(vec![
        Field::new("k", DataType::Int64, true),
        Field::new("name", DataType::String, true),
        Field::new("t", DataType::Timestamp(TimestampUnit::Milli), true),
        Field::new("v", DataType::Float64, true),
        Field::new("i", DataType::Int64, true),
        Field::new("f", DataType::Boolean, true),
        Field::new("s", DataType::String, true),
        Field::new("d", DataType::Decimal { precision: 10, scale: 2 }, true),
    ])
}

pub fn random_row(rng: &mut SmallRng, time: i64) -> Vec<TestValue> {
    let some = |rng: &mut SmallRng, v: TestValue| if rng.random_bool(0.1) { TestValue::Null } else { v };
    let k = TestValue::Int(rng.random_range(0..4));
    let name = TestValue::Text(format!("dev-{}", rng.random_range(0..3)));
    let v = TestValue::Float(f64::from(rng.random_range(-1000..1000)) / 8.0);
    let i = TestValue::Int(rng.random_range(-5..5));
    let f = TestValue::Int(rng.random_range(0..2));
    let s = TestValue::Text(["", "a", "bb", "zebra"][rng.random_range(0..4)].into());
    let d = TestValue::Float(f64::from(rng.random_range(-1000..1000)) / 100.0);
    vec![
        some(rng, k),
        some(rng, name),
        TestValue::Int(time),
        some(rng, v),
        some(rng, i),
        some(rng, f),
        some(rng, s),
        some(rng, d),
    ]
}

pub fn batch_of(rows: &[Vec<TestValue>]) -> RecordBatch {
    let int = |at: usize| rows.iter().map(move |r| if let TestValue::Int(v) = r[at] { Some(v) } else { None });
    let text =
        |at: usize| rows.iter().map(move |r| if let TestValue::Text(v) = &r[at] { Some(v.clone()) } else { None });
    let float = |at: usize| rows.iter().map(move |r| if let TestValue::Float(v) = r[at] { Some(v) } else { None });
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(int(0).collect::<Int64Array>()),
        Arc::new(text(1).collect::<StringArray>()),
        Arc::new(int(2).collect::<TimestampMillisecondArray>()),
        Arc::new(float(3).collect::<Float64Array>()),
        Arc::new(int(4).collect::<Int64Array>()),
        Arc::new(int(5).map(|v| v.map(|v| v != 0)).collect::<BooleanArray>()),
        Arc::new(text(6).collect::<StringArray>()),
        Arc::new(
            float(7)
                .map(|v| v.map(|v| (v * 100.0).round() as i128))
                .collect::<Decimal128Array>()
                .with_precision_and_scale(10, 2)
                .unwrap(),
        ),
    ];
    let mut schema = input();
    if rows.first().is_some_and(|row| row.len() == 9) {
        columns.push(Arc::new(int(8).map(|v| v.map(|v| v as i8)).collect::<Int8Array>()));
        schema = schema.with_op();
    }
    RecordBatch::try_new(schema.to_arrow(), columns).unwrap()
}

/// Returns every aggregate function, over most types.
pub fn aggregates(mergeable: bool) -> Vec<AggregateCall> {
    let schema = input();
    let call = |function, arg: Option<usize>, filter, distinct| {
        let arg_ty = arg.map_or(DataType::Null, |arg| schema.fields[arg].ty.clone());
        let ty = match (function, &arg_ty) {
            (F::Count, _) => DataType::Int64,
            (F::Avg | F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp, DataType::Decimal { .. }) => {
                DataType::Float64
            }
            (F::Avg | F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp, _) => DataType::Float64,
            (F::Sum, DataType::Decimal { .. }) => DataType::Decimal { precision: 38, scale: 2 },
            (_, ty) => ty.clone(),
        };
        AggregateCall { function, own: None, arg, arg_ty, filter, distinct, ty }
    };
    // AVG has its argument's type, so the average of integers is truncated.
    let as_ty = |function, arg: usize, ty| AggregateCall { ty, ..call(function, Some(arg), None, false) };
    let mut list = vec![
        call(F::Count, None, None, false),
        call(F::Count, None, Some(5), false),
        call(F::Count, Some(3), None, false),
        call(F::Sum, Some(4), None, false),
        call(F::Sum, Some(3), Some(5), false),
        call(F::Sum, Some(7), None, false),
        call(F::Avg, Some(3), None, false),
        call(F::Avg, Some(4), None, false),
        call(F::Avg, Some(7), None, false),
        as_ty(F::Avg, 4, DataType::Int64),
        as_ty(F::Avg, 4, DataType::Int32),
        as_ty(F::Avg, 4, DataType::Int16),
        as_ty(F::Avg, 4, DataType::Int8),
        as_ty(F::Avg, 3, DataType::Float32),
        as_ty(F::BitmapBuild, 4, DataType::Bytes),
        call(F::Min, Some(3), None, false),
        call(F::Max, Some(4), Some(5), false),
        call(F::Min, Some(6), None, false),
        call(F::Max, Some(6), None, false),
        call(F::Max, Some(7), None, false),
        call(F::Max, Some(5), None, false),
        call(F::StddevPop, Some(3), None, false),
        call(F::StddevSamp, Some(3), None, false),
        call(F::VarPop, Some(4), None, false),
        call(F::VarSamp, Some(3), None, false),
    ];
    if !mergeable {
        list.extend([
            call(F::Count, Some(4), None, true),
            call(F::Count, Some(6), Some(5), true),
            call(F::Sum, Some(4), None, true),
            call(F::Avg, Some(3), None, true),
            call(F::FirstValue, Some(3), None, false),
            call(F::LastValue, Some(6), None, false),
            call(F::LastValue, Some(4), Some(5), false),
        ]);
    }
    list
}

/// Naively computes the aggregate over rows given in arrival order.
pub fn naive(of: &AggregateCall, rows: &[&Vec<TestValue>]) -> TestValue {
    let mut values: Vec<&TestValue> = rows
        .iter()
        .filter(|row| of.filter.is_none_or(|f| row[f] == TestValue::Int(1)))
        .map(|row| of.arg.map_or(&TestValue::Int(1), |arg| &row[arg]))
        .filter(|v| **v != TestValue::Null)
        .collect();
    if of.distinct {
        values.sort_by(|a, b| a.partial_cmp(b).unwrap());
        values.dedup();
    }
    let number = |v: &TestValue| match v {
        TestValue::Int(v) => *v as f64,
        TestValue::Float(v) => *v,
        _ => panic!("no number"),
    };
    let n = values.len() as f64;
    if of.function == F::Count {
        return TestValue::Int(values.len() as i64);
    }
    if values.is_empty() {
        return TestValue::Null;
    }
    let sum = |values: &[&TestValue]| values.iter().map(|v| number(v)).sum::<f64>();
    match of.function {
        F::Sum if of.arg_ty == DataType::Int64 => TestValue::Int(sum(&values) as i64),
        F::Sum => TestValue::Float(sum(&values)),
        F::Avg if of.ty == DataType::Float32 => TestValue::Float(f64::from((sum(&values) / n) as f32)),
        F::Avg if of.ty.is_numeric() && of.ty != DataType::Float64 => TestValue::Int((sum(&values) / n) as i64),
        F::Avg => TestValue::Float(sum(&values) / n),
        F::Min => values.iter().min_by(|a, b| a.partial_cmp(b).unwrap()).map(|v| (*v).clone()).unwrap(),
        F::Max => values.iter().max_by(|a, b| a.partial_cmp(b).unwrap()).map(|v| (*v).clone()).unwrap(),
        F::FirstValue => values[0].clone(),
        F::LastValue => values[values.len() - 1].clone(),
        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp => {
            let mean = sum(&values) / n;
            let m2: f64 = values.iter().map(|v| (number(v) - mean).powi(2)).sum();
            let sample = matches!(of.function, F::StddevSamp | F::VarSamp);
            if sample && values.len() == 1 {
                return TestValue::Null;
            }
            let variance = m2 / if sample { n - 1.0 } else { n };
            TestValue::Float(if matches!(of.function, F::StddevPop | F::StddevSamp) {
                variance.sqrt()
            } else {
                variance
            })
        }
        F::BitmapBuild => numbers(&values.iter().map(|v| number(v) as i64 as u32).collect()),
        F::Count
        | F::ArrayAgg
        | F::Collect
        | F::Own
        | F::MlCounts
        | F::MaxBy
        | F::MinBy
        | F::Corr
        | F::RegrSlope
        | F::BitmapOr
        | F::BitmapAnd
        | F::BitmapXor => {
            unreachable!("made above, or tested by itself")
        }
    }
}

/// A naive GROUP BY: one row per distinct key, with the key columns followed by the aggregates.
pub fn naive_groups(keys: &[usize], aggregates: &[AggregateCall], rows: &[&Vec<TestValue>]) -> Vec<Vec<TestValue>> {
    let names: BTreeSet<String> = rows.iter().map(|row| key_name(keys, row)).collect();
    names
        .into_iter()
        .map(|name| {
            let mine: Vec<&Vec<TestValue>> = rows.iter().copied().filter(|row| key_name(keys, row) == name).collect();
            let mut out: Vec<TestValue> = keys.iter().map(|key| mine[0][*key].clone()).collect();
            out.extend(aggregates.iter().map(|of| naive(of, &mine)));
            out
        })
        .collect()
}

pub fn key_name(keys: &[usize], row: &[TestValue]) -> String {
    keys.iter().map(|key| format!("{:?};", row[*key])).collect()
}

/// The output schema: keys, aggregate results and the columns in `more`.
pub fn output(keys: &[usize], aggregates: &[AggregateCall], more: &[(&str, DataType)]) -> Schema {
    let mut fields: Vec<Field> = keys.iter().map(|key| input().fields[*key].clone()).collect();
    fields.extend(aggregates.iter().enumerate().map(|(i, of)| Field::new(format!("a{i}"), of.ty.clone(), true)));
    fields.extend(more.iter().map(|(name, ty)| Field::new(*name, ty.clone(), true)));
    Schema::new(fields)
}
