//! Compares the interpreter with the vectorized evaluator, on random conditions over extreme values.

use super::*;
use crate::operator::pattern::bounds_tree::Coordinate;
use arrow_array::cast::AsArray;
use arrow_array::*;
use ef_proto::plan::NavigationColumn;
use ef_proto::schema::TimestampUnit;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

const ROWS: usize = 60;
const TYPES: [DataType; 9] = [
    DataType::String,
    DataType::Boolean,
    DataType::Decimal { precision: 20, scale: 2 },
    DataType::Float32,
    DataType::Timestamp(TimestampUnit::Micro),
    DataType::Int64,
    DataType::Float64,
    DataType::Int32,
    DataType::Int8,
];

fn column(ty: &DataType, rng: &mut SmallRng) -> ArrayRef {
    let integers =
        [0, 1, -1, 2, 127, -128, 86_400_000_000, i64::from(i32::MIN), i64::from(i32::MAX), i64::MIN, i64::MAX];
    let floats = [0.0, -0.0, 1.0, -1.5, 2.0, 0.1, -1e30, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 127.0];
    let picks: Vec<Option<usize>> = (0..ROWS).map(|_| rng.random_bool(0.85).then(|| rng.random_range(0..11))).collect();
    let (ints, floats) =
        (picks.iter().map(|at| at.map(|at| integers[at])), picks.iter().map(|at| at.map(|at| floats[at])));
    let string = |at: usize| "ä".repeat([0, 1, 4, 5, 12, 13, 16, 17, 32, 33, 50][at]);
    match ty {
        DataType::String => Arc::new(picks.iter().map(|at| at.map(string)).collect::<StringArray>()),
        DataType::Boolean => Arc::new(ints.map(|n| n.map(|n| n > 0)).collect::<BooleanArray>()),
        DataType::Float32 => Arc::new(floats.map(|n| n.map(|n| n as f32)).collect::<Float32Array>()),
        DataType::Float64 => Arc::new(floats.collect::<Float64Array>()),
        DataType::Int8 => Arc::new(ints.map(|n| n.map(|n| n as i8)).collect::<Int8Array>()),
        DataType::Int32 => Arc::new(ints.map(|n| n.map(|n| n as i32)).collect::<Int32Array>()),
        DataType::Int64 => Arc::new(ints.collect::<Int64Array>()),
        DataType::Timestamp(_) => {
            Arc::new(ints.map(|n| n.map(|n| n % (1 << 50))).collect::<TimestampMicrosecondArray>())
        }
        _ => Arc::new(ints.map(|n| n.map(i128::from)).collect::<Decimal128Array>().with_data_type(ty.to_arrow())),
    }
}

fn random(ty: &DataType, depth: u32, rng: &mut SmallRng) -> Expr {
    use BinaryOp::*;
    let of = |kind| Expr { kind, ty: ty.clone() };
    let unary = |op, input| of(ExprKind::Unary { op, input: Box::new(input) });
    let inner = |ty: &DataType, rng: &mut SmallRng| random(ty, depth - 1, rng);
    let binary = |ops: &[BinaryOp], operands: &DataType, rng: &mut SmallRng| {
        Expr::binary(*ops.choose(rng).unwrap(), inner(operands, rng), inner(operands, rng), ty.clone())
    };
    let is_number = *ty == DataType::Float64 || integer_bits(ty).is_some();
    match (ty, if depth == 0 { 9 } else { rng.random_range(0..6) }) {
        (DataType::Boolean, 0) => binary(&[And, Or], ty, rng),
        (DataType::Boolean, 1) => {
            let ops = [UnaryOp::Not, UnaryOp::IsTrue, UnaryOp::IsNotTrue, UnaryOp::IsFalse, UnaryOp::IsNotFalse];
            unary(*ops.choose(rng).unwrap(), inner(ty, rng))
        }
        (DataType::Boolean, 2) => {
            unary(*[UnaryOp::IsNull, UnaryOp::IsNotNull].choose(rng).unwrap(), inner(TYPES.choose(rng).unwrap(), rng))
        }
        (DataType::Boolean, 3..6) => binary(&[Eq, NotEq, Lt, LtEq, Gt, GtEq], TYPES.choose(rng).unwrap(), rng),
        (DataType::Timestamp(_), 0..3) => {
            let day = Expr::literal(
                LiteralValue::Interval { months: 0, days: 2, nanos: -86_400_000_000_000 },
                DataType::Interval,
            );
            Expr::binary(*[Add, Sub].choose(rng).unwrap(), inner(ty, rng), day, ty.clone())
        }
        (DataType::String, 0) => Expr::literal(LiteralValue::String("ääää".into()), ty.clone()),
        (DataType::Float64, 0) => binary(&[Add, Sub, Mul, Div], ty, rng),
        (DataType::Float64, 1) => Expr::literal(LiteralValue::Float(-1.5), ty.clone()),
        (DataType::Float64 | DataType::Int64, 2) => inner(&DataType::Int32, rng).cast(ty.clone()),
        (_, 0) if is_number => binary(&[Add, Sub, Mul], ty, rng),
        (_, 1) if is_number => Expr::literal(LiteralValue::Int(-1), ty.clone()),
        (_, 3) if is_number => unary(UnaryOp::Negate, inner(ty, rng)),
        (_, 4) if is_number => of(ExprKind::Call { function: Builtin::Abs.name().into(), args: vec![inner(ty, rng)] }),
        _ => Expr::column(
            TYPES.iter().position(|of| of == ty).unwrap() + TYPES.len() * rng.random_range(0..2),
            ty.clone(),
        ),
    }
}

#[test]
fn conditions_equal_those_of_the_vectorized_evaluator() {
    let schema = Schema::new([TYPES, TYPES].concat().into_iter().map(|ty| Field::new("c", ty, true)).collect());
    let item =
        |column| PatternItem { variable: None, kind: PatternItemKind::Last(NavigationColumn { column, offset: 0 }) };
    let items: Vec<PatternItem> = (0..schema.len()).map(item).collect();
    for seed in 0..1500 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let columns: Vec<ArrayRef> = schema.fields.iter().map(|field| column(&field.ty, rng)).collect();
        let rows = RowFormat::of(&schema.fields).unwrap().encode(&columns, "").unwrap();
        let expr = random(&DataType::Boolean, 3, rng);
        let scalar = ScalarExpr::compile(&expr, &items, &schema).expect("all of it is implemented");
        let found = rows.iter().map(|row| match scalar.evaluate(&|_| Some(row.data())) {
            Int(truth) => Some(truth == 1),
            _ => None,
        });
        let mut vectorized = CompiledExpr::compile(&expr, &schema).unwrap();
        let expected = vectorized.evaluate_columns(&columns, ROWS, &EvalContext::default()).unwrap();
        assert_eq!(&found.collect::<BooleanArray>(), expected.as_boolean(), "seed {seed}: {expr}");
    }
}

#[test]
fn result_for_bounds_holds_for_each_row_within_them() {
    let schema = Schema::new([TYPES, TYPES].concat().into_iter().map(|ty| Field::new("c", ty, true)).collect());
    let items: Vec<PatternItem> = (0..schema.len())
        .map(|column| PatternItem {
            variable: None,
            kind: PatternItemKind::Last(NavigationColumn { column, offset: 0 }),
        })
        .collect();
    let rng = &mut SmallRng::seed_from_u64(0);
    let columns: Vec<ArrayRef> = schema.fields.iter().map(|field| column(&field.ty, rng)).collect();
    let rows = RowFormat::of(&schema.fields).unwrap().encode(&columns, "").unwrap();
    let readers: Vec<_> = items.iter().map(|item| ScalarExpr::compile_item(item, &schema).unwrap()).collect();
    let values: Vec<Vec<Coordinate>> = readers
        .iter()
        .map(|reader| rows.iter().map(|row| Coordinate::new(reader.evaluate(&|_| Some(row.data())))).collect())
        .collect();

    let mut decided_count = 0;
    for _ in 0..3_000 {
        let expr = random(&DataType::Boolean, rng.random_range(2..4), rng);
        let scalar = ScalarExpr::compile(&expr, &items, &schema).unwrap();
        for size in [1, 2, 2, 2, 3].repeat(6) {
            let picked: Vec<usize> = (0..size).map(|_| rng.random_range(0..ROWS)).collect();
            let result = scalar.is_satisfied_within(&|column| {
                let values = picked.iter().map(|row| &values[column][*row]);
                values.clone().min().unwrap().bounds_up_to(values.max().unwrap())
            });
            assert!(size > 1 || result.is_some(), "{expr}");

            let Some(result) = result else { continue };
            decided_count += usize::from(size > 1);
            for row in picked {
                assert_eq!(matches!(scalar.evaluate(&|_| Some(rows.row(row).data())), Int(TRUE)), result, "{expr}");
            }
        }
    }
    assert!(decided_count > 10_000, "{decided_count}");
}
