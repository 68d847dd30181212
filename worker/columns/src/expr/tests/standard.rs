//! Compares the kernels that have DataFusion's names with DataFusion's library, on seeded edge-case values, as columns
//! and as constants.

use super::*;
use crate::expr::feature_of;
use crate::expr::functions::standard;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use std::collections::BTreeSet;

fn named(name: &str, args: Vec<Expr>, ty: &DataType) -> Expr {
    Expr::call(name, args, ty.clone())
}

#[test]
fn calls_name_the_feature_that_they_need() {
    for (name, _) in standard::FUNCTIONS {
        assert_eq!(feature_of(name), None, "{name}");
    }
    assert_eq!(feature_of(Builtin::Split.name()), None);
    assert_eq!(feature_of(Builtin::Concat.name()), None);
    assert_eq!(feature_of(Builtin::Regexp.name()), Some("regex"));
    assert_eq!(feature_of(Builtin::StrToMap.name()), Some("regex"));
    assert_eq!(feature_of("lpad"), Some("functions"));
    assert_eq!(feature_of(&ef_proto::function::module::reference("upper", "0123")), Some("wasm"));
}

#[test]
fn plain_separators_need_no_regular_expressions() {
    check(call(Builtin::Split, vec![text("a.b"), text(".")]), "[a, b]");
    check(call(Builtin::StrToMap, vec![text("a=1,b,a=2=3,,")]), "{a=2=3, b=NULL}");
    check(call(Builtin::StrToMap, vec![text("a: 1; b: 2"), text("; "), text(": ")]), "{a=1, b=2}");
    let by_pattern = call(Builtin::StrToMap, vec![text("a=1;b=2"), text("[;,]"), text("=")]);
    match cfg!(feature = "regex") {
        true => check(by_pattern, "{a=1, b=2}"),
        false => check_fails(by_pattern, "cargo feature `regex`"),
    }
}

#[test]
fn random_values_differ_by_row_batch_and_compiled_expression() {
    let (schema, rows) = batch(vec![(&DataType::Int64, column(&DataType::Int64, &vec![LiteralValue::Null; 1000]))]);
    let mut seen = BTreeSet::new();
    for _ in 0..2 {
        let mut program = CompiledExpr::compile(&named("uuid", vec![], &DataType::String), &schema).unwrap();
        for _ in 0..2 {
            seen.extend(shown(&program.evaluate(&rows, &NOW).unwrap(), &DataType::String));
        }
    }
    assert_eq!(seen.len(), 4000);
    let form = regex::Regex::new("^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$").unwrap();
    assert!(seen.iter().all(|uuid| form.is_match(uuid)));
    let numbers = evaluate(&named("random", vec![], &DataType::Float64), &schema, &rows).unwrap();
    let tenths: BTreeSet<_> =
        numbers.as_primitive::<Float64Type>().values().iter().map(|number| (number * 10.0).floor() as i64).collect();
    assert_eq!(tenths, (0..10).collect());
}

#[test]
fn a_map_refuses_null_and_repeated_keys() {
    let ty = DataType::Map(Box::new(DataType::String), Box::new(DataType::Int64));
    let map =
        |keys| named("map", vec![call(Builtin::MakeArray, keys), call(Builtin::MakeArray, vec![int(1), int(2)])], &ty);
    check(map(vec![text("b"), text("a")]), "{b=1, a=2}");
    check_fails(map(vec![text("a"), text("a")]), "duplicate key found: a");
    check_fails(map(vec![text("a"), null(DataType::String)]), "map key cannot be null");
}

#[cfg(feature = "functions")]
mod against_the_library {
    use super::*;
    use crate::expr::node::ExprNode;
    use DataType as T;
    use arrow_cast::display::{ArrayFormatter, FormatOptions};
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    const ASCII: &[&str] =
        &["a", "a", "b", "A", "Z", " ", " ", "\t", "\n", "1", "_", "%", "\\", "\0", "abababababababababab"];
    const OTHERS: &[&str] = &["ß", "Σ", "ς", "İ", "ı", "ǅ", "ﬁ", "é", "e\u{301}", "\u{a0}", "😀", "中", "٣"];
    const FLOATS: &[f64] =
        &[0.0, -0.0, 1.0, -1.0, 0.5, 1000.0, 1e-310, 1e300, f64::NAN, f64::INFINITY, f64::NEG_INFINITY];

    fn scalar(ty: &DataType, is_ascii: bool, rng: &mut SmallRng) -> LiteralValue {
        match ty {
            _ if rng.random_ratio(1, 10) => LiteralValue::Null,
            T::String => {
                let length = *[0, 1, 1, 2, 3, 12].choose(rng).unwrap();
                let piece = |_| *if is_ascii || rng.random() { ASCII } else { OTHERS }.choose(rng).unwrap();
                LiteralValue::String((0..length).map(piece).collect())
            }
            T::Bytes => LiteralValue::Bytes((0..rng.random_range(0..200)).map(|_| rng.random()).collect()),
            T::Float32 | T::Float64 if rng.random() => LiteralValue::Float(*FLOATS.choose(rng).unwrap()),
            T::Float32 | T::Float64 => LiteralValue::Float(rng.random_range(-4.0..4.0)),
            T::Int8 => LiteralValue::Int(rng.random::<i8>().into()),
            T::Int64 => LiteralValue::Int(rng.random::<i64>() >> rng.random_range(0..64)),
            T::Decimal { .. } => LiteralValue::Decimal(rng.random_range(-99_999..99_999)),
            T::Array(item) => {
                LiteralValue::List((0..rng.random_range(0..3)).map(|_| scalar(item, is_ascii, rng)).collect())
            }
            T::Row(fields) => LiteralValue::List(fields.iter().map(|field| scalar(&field.ty, is_ascii, rng)).collect()),
            _ => LiteralValue::Null,
        }
    }

    /// Rewrites a function call so that DataFusion's library evaluates it, by upper-casing its name: EdgeFlow's own
    /// implementations match only lower case.
    fn of_library(expr: &Expr) -> Expr {
        let mut expr = expr.clone();
        if let ExprKind::Call { function, args } = &mut expr.kind
            && Builtin::by_name(function).is_none()
        {
            *function = function.to_uppercase();
            *args = args.iter().map(of_library).collect();
        }
        expr
    }

    /// Formats each row with Arrow's formatter, which prints floats and byte strings in full.
    fn printed(array: &ArrayRef) -> Vec<String> {
        let formatter = ArrayFormatter::try_new(array, &FormatOptions::new().with_null("NULL")).unwrap();
        (0..array.len()).map(|row| formatter.value(row).to_string()).collect()
    }

    /// Checks that EdgeFlow and DataFusion agree on the call that `make` builds. `make` gets one argument of each of
    /// `types`, as a constant or a column.
    fn compare(types: &[DataType], make: &dyn Fn(Vec<Expr>) -> Expr) {
        let mut succeeded = 0;
        for seed in 0..60 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let (is_ascii, rows) = (rng.random(), *[1, 2, 30].choose(rng).unwrap());
            let (mut columns, mut args) = (Vec::new(), Vec::new());
            for (place, ty) in types.iter().enumerate() {
                let values: Vec<LiteralValue> = (0..rows + 2).map(|_| scalar(ty, is_ascii, rng)).collect();
                columns.push((ty, column(ty, &values).slice(1, rows)));
                args.push(match rng.random_ratio(1, 3) {
                    true => Expr::literal(values[0].clone(), ty.clone()),
                    false => Expr::column(place, ty.clone()),
                });
            }
            let ((schema, batch), expr) = (batch(columns), make(args));
            let ExprKind::Call { function, args } = &expr.kind else { panic!("{expr} is no call") };
            let own = standard::compile(function, args, &expr.ty, &mut |_| Ok(ExprNode::Now)).unwrap();
            assert!(own.is_some(), "{expr} has no kernel for {types:?}");
            let result = |expr: &Expr| evaluate(expr, &schema, &batch).map(|array| printed(&array));
            match (result(&expr), result(&of_library(&expr))) {
                (Ok(ours), Ok(theirs)) => {
                    assert_eq!(ours, theirs, "seed {seed}: {expr} of {batch:?}");
                    succeeded += 1;
                }
                (Err(_), Err(_)) => {}
                (ours, theirs) => panic!("seed {seed}: {expr} of {batch:?} is {ours:?}, expected {theirs:?}"),
            }
        }
        assert!(succeeded > 0, "no call with {types:?} has a result");
    }

    fn simple(name: &str, types: &[DataType], ty: DataType) {
        compare(types, &|args| named(name, args, &ty));
    }

    #[test]
    fn strings_agree() {
        let of_texts = |names: &[&str], count: usize, ty: DataType| {
            for name in names {
                let mut types = vec![T::String; count];
                simple(name, &types, ty.clone());
                types[count - 1] = T::Null;
                simple(name, &types, ty.clone());
            }
        };
        of_texts(&["upper", "lower", "btrim", "ltrim", "rtrim", "initcap", "reverse"], 1, T::String);
        of_texts(&["btrim", "ltrim", "rtrim"], 2, T::String);
        of_texts(&["replace", "translate"], 3, T::String);
        of_texts(&["ascii"], 1, T::Int32);
        of_texts(&["strpos"], 2, T::Int32);
        of_texts(&["starts_with", "ends_with"], 2, T::Boolean);
    }

    #[test]
    fn digests_agree() {
        for from in [[T::String], [T::Bytes], [T::Null]] {
            simple("md5", &from, T::String);
            for name in ["sha224", "sha256", "sha384", "sha512"] {
                simple(name, &from, T::Bytes);
                compare(&from, &|args| named("encode", vec![named(name, args, &T::Bytes), text("hex")], &T::String));
            }
        }
    }

    #[test]
    fn numbers_agree() {
        for from in [T::Float64, T::Float32, T::Int8, T::Int64, T::Decimal { precision: 9, scale: 3 }, T::Null] {
            let ty = if from == T::Float32 { T::Float32 } else { T::Float64 };
            for (name, function) in standard::FUNCTIONS {
                if matches!(function, standard::StandardFunction::Float(..)) {
                    simple(name, std::slice::from_ref(&from), ty.clone());
                }
            }
            simple("atan2", &[from.clone(), from.clone()], ty);
            simple("atan2", &[T::Float64, from], T::Float64);
        }
        simple("pi", &[], T::Float64);
    }

    #[test]
    fn maps_agree() {
        let array = |item: &DataType| T::Array(Box::new(item.clone()));
        let row = T::Row(vec![Field::new("a", T::Int8, true), Field::new("b", T::String, true)]);
        for (key, value) in [
            (T::String, T::Int64),
            (T::Int8, T::Null),
            (T::Float64, array(&T::String)),
            (array(&T::Int8), row.clone()),
            (row, T::String),
        ] {
            let types = [key.clone(), key.clone(), value.clone(), value.clone()];
            let ty = T::Map(Box::new(key.clone()), Box::new(value.clone()));
            let map = |args: Vec<Expr>| {
                let list = |items: &[Expr]| named(Builtin::MakeArray.name(), items.to_vec(), &array(&items[0].ty));
                named("map", args.chunks(2).map(list).collect(), &ty)
            };
            compare(&types, &map);
            let entry = T::Row(vec![Field::new("key", key.clone(), true), Field::new("value", value.clone(), true)]);
            for (name, item) in [("map_keys", &key), ("map_values", &value), ("map_entries", &entry)] {
                compare(&types, &|args| named(name, vec![map(args)], &array(item)));
                compare(&[], &|_| named(name, vec![null(ty.clone())], &array(item)));
            }
        }
    }

    #[test]
    fn maps_as_keys_agree() {
        let inner = T::Map(Box::new(T::Int8), Box::new(T::Int8));
        let ty = T::Map(Box::new(inner.clone()), Box::new(T::Int8));
        compare(&[T::Int8, T::Int8], &|args| {
            let list = |items: Vec<Expr>| call(Builtin::MakeArray, items);
            let key = |arg: &Expr| named("map", vec![list(vec![arg.clone()]); 2], &inner);
            named("map", vec![list(args.iter().map(key).collect()), list(args)], &ty)
        });
    }
}
