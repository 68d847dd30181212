//! Three-valued logic: NOT, the IS tests, AND and OR of two columns, and IN. `node` decides which rows AND, OR and CASE evaluate.

use super::compare;
use super::value::{CellReader, ColumnOrConstant, I64Reader, Kernel, longs};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, StringArray};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use ef_proto::expr::{BinaryOp, UnaryOp};
use ef_proto::schema::DataType;
use hashbrown::HashSet;
use std::sync::Arc;

pub(crate) fn unary(op: UnaryOp, input: &DataType) -> Option<Kernel> {
    let boolean = *input == DataType::Boolean;
    match op {
        UnaryOp::IsNull => Some(Box::new(|args, rows| Ok(bools(!&validity(&args[0], rows))))),
        UnaryOp::IsNotNull => Some(Box::new(|args, rows| Ok(bools(validity(&args[0], rows))))),
        UnaryOp::Not if boolean => Some(Box::new(|args, _| {
            let input = args[0].array().as_boolean();
            Ok(Arc::new(BooleanArray::new(!input.values(), input.nulls().cloned())))
        })),
        UnaryOp::IsTrue if boolean => Some(Box::new(|args, _| Ok(bools(is(&args[0], true))))),
        UnaryOp::IsNotTrue if boolean => Some(Box::new(|args, _| Ok(bools(!&is(&args[0], true))))),
        UnaryOp::IsFalse if boolean => Some(Box::new(|args, _| Ok(bools(is(&args[0], false))))),
        UnaryOp::IsNotFalse if boolean => Some(Box::new(|args, _| Ok(bools(!&is(&args[0], false))))),
        UnaryOp::Negate => super::arithmetic::negate(input),
        _ => None,
    }
}

fn bools(bits: BooleanBuffer) -> ArrayRef {
    Arc::new(BooleanArray::new(bits, None))
}

fn validity(value: &ColumnOrConstant, rows: usize) -> BooleanBuffer {
    match value.array().logical_nulls() {
        None => BooleanBuffer::new_set(rows),
        Some(nulls) => nulls.into_inner(),
    }
}

fn is(value: &ColumnOrConstant, wanted: bool) -> BooleanBuffer {
    known_as(value.array().as_boolean(), wanted)
}

/// Returns a bitmap of the rows whose value equals `wanted`. NULL equals neither TRUE nor FALSE.
pub fn known_as(input: &BooleanArray, wanted: bool) -> BooleanBuffer {
    let bits = if wanted { input.values().clone() } else { !input.values() };
    match input.nulls() {
        None => bits,
        Some(nulls) => &bits & nulls.inner(),
    }
}

/// AND or OR of two columns of equal length.
pub(crate) fn combine(and: bool, left: &BooleanArray, right: &BooleanArray) -> BooleanArray {
    if left.nulls().is_none() && right.nulls().is_none() {
        let l = left.values();
        let r = right.values();
        return BooleanArray::new(if and { l & r } else { l | r }, None);
    }
    // FALSE in AND, or TRUE in OR, determines the result even if the other operand is NULL. Otherwise both must be non-NULL.
    let decides = &known_as(left, !and) | &known_as(right, !and);
    let agrees = &known_as(left, and) & &known_as(right, and);
    let values = if and { agrees.clone() } else { decides.clone() };
    BooleanArray::new(values, Some(NullBuffer::new(&decides | &agrees)))
}

/// The literal items of a SQL IN list, stored for fast membership tests.
enum Set {
    Few(Vec<i64>),
    Longs(HashSet<i64, foldhash::fast::RandomState>),
    Texts(HashSet<Box<str>, foldhash::fast::RandomState>),
}

/// Builds the vectorized function for `input [NOT] IN (list…)`, whose arguments are the input and then the list's
/// items. If all items are literals, `constants` holds them, and they are stored as a set.
pub(crate) fn in_list(
    ty: &DataType,
    constants: Option<&[ColumnOrConstant]>,
    items: usize,
    negated: bool,
) -> Result<Kernel, String> {
    if let Some(constants) = constants
        && let Some((set, has_null)) = set_of(ty, constants)
    {
        let ty = ty.clone();
        return Ok(Box::new(move |args, rows| {
            let answer = |found: bool| (found || !has_null).then_some(found != negated);
            let array: BooleanArray = match &set {
                Set::Few(list) => {
                    let input = longs(&args[0], &ty)?;
                    (0..rows).map(|row| input.get(row).and_then(|v| answer(list.contains(&v)))).collect()
                }
                Set::Longs(set) => {
                    let input = longs(&args[0], &ty)?;
                    (0..rows).map(|row| input.get(row).and_then(|v| answer(set.contains(&v)))).collect()
                }
                Set::Texts(set) => {
                    let input: CellReader<&StringArray> = args[0].texts();
                    (0..rows).map(|row| input.get(row).and_then(|v| answer(set.contains(v)))).collect()
                }
            };
            Ok(Arc::new(array))
        }));
    }

    let equal =
        compare::binary(BinaryOp::Eq, ty, ty).ok_or_else(|| format!("values of type {ty} cannot be compared"))?;
    Ok(Box::new(move |args, rows| {
        let mut found = BooleanArray::new(BooleanBuffer::new_unset(rows), None);
        for item in 1..=items {
            let same = if args[0].is_constant() && args[item].is_constant() {
                let one = equal(&[args[0].clone(), args[item].clone()], 1)?;
                ColumnOrConstant::Constant(one).to_array(rows)
            } else {
                equal(&[args[0].clone(), args[item].clone()], rows)?
            };
            found = combine(false, &found, same.as_boolean());
        }

        if negated {
            found = BooleanArray::new(!found.values(), found.nulls().cloned());
        }
        Ok(Arc::new(found))
    }))
}

/// The non-NULL items as a set, and whether there was a NULL. `None` for types that have no set representation.
fn set_of(ty: &DataType, all: &[ColumnOrConstant]) -> Option<(Set, bool)> {
    let has_null = all.iter().any(ColumnOrConstant::is_null_constant);
    let items = all.iter().filter(|item| !item.is_null_constant());
    if *ty == DataType::String {
        return Some((Set::Texts(items.filter_map(|v| v.texts().get(0).map(Box::from)).collect()), has_null));
    }
    I64Reader::of(all.first()?, ty)?;
    let values: Vec<i64> = items.map(|v| I64Reader::of(v, ty)?.get(0)).collect::<Option<_>>()?;
    let set = if values.len() <= 8 { Set::Few(values) } else { Set::Longs(values.into_iter().collect()) };
    Some((set, has_null))
}
