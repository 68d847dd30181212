//! Functions that take any type: GREATEST, LEAST and TYPEOF, and the constructors and accessors of ARRAY, MAP and ROW.

use crate::expr::compare;
use crate::expr::value::{ColumnOrConstant, I64Reader, Kernel, build, row_of};
use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{Array, ArrayRef, BooleanArray, ListArray, StringArray, UInt32Array};
use arrow_buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};
use ef_proto::expr::BinaryOp;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use std::sync::Arc;

pub(super) fn kernel(function: Builtin, types: &[DataType], ty: &DataType) -> Result<Kernel, String> {
    let ty = ty.clone();
    Ok(match function {
        Builtin::Greatest => extreme(ty, BinaryOp::Gt)?,
        Builtin::Least => extreme(ty, BinaryOp::Lt)?,
        Builtin::BetweenSymmetric => between(&types[0])?,
        Builtin::MakeArray => {
            let arrow_schema::DataType::List(field) = ty.to_arrow() else {
                return Err("the result type of an array constructor is not an ARRAY".into());
            };

            Box::new(move |args, rows| {
                let parts: Vec<ArrayRef> = args.iter().map(|v| v.to_array(rows)).collect();
                let parts: Vec<&dyn Array> = parts.iter().map(|p| p.as_ref()).collect();
                let places: Vec<(usize, usize)> =
                    (0..rows).flat_map(|row| (0..parts.len()).map(move |part| (part, row))).collect();
                let values = if rows == 0 {
                    arrow_array::new_empty_array(field.data_type())
                } else {
                    crate::select::interleave(&parts, &places).map_err(|e| e.to_string())?
                };
                let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(parts.len(), rows));
                let list = ListArray::try_new(field.clone(), offsets, values, None);
                list.map(|a| Arc::new(a) as ArrayRef).map_err(|e| e.to_string())
            })
        }
        Builtin::MakeRow => {
            Box::new(move |args, rows| row_of(&ty, args.iter().map(|v| v.to_array(rows)).collect(), None, rows))
        }
        Builtin::Cardinality => {
            let list = matches!(types[0], DataType::Array(_));
            Box::new(move |args, rows| {
                let array = args[0].array();
                let offsets = if list { array.as_list::<i32>().offsets() } else { array.as_map().offsets() };
                build::<Int32Type>(rows, &DataType::Int32, |row| {
                    Ok(array.is_valid(row).then(|| offsets[row + 1] - offsets[row]))
                })
            })
        }
        Builtin::ArrayContains => {
            let DataType::Array(item) = &types[0] else { return Err(format!("{} is not an array", types[0])) };
            let same = compare::binary(BinaryOp::IsNotDistinctFrom, item, item)
                .ok_or_else(|| format!("values of type {item} cannot be compared"))?;
            Box::new(move |args, rows| {
                let array = args[0].to_array(rows);
                let list = array.as_list::<i32>();
                let offsets = list.value_offsets();
                let first = offsets[0] as usize;
                let last = offsets[rows] as usize;
                let row_of_item: UInt32Array =
                    (0..rows).flat_map(|row| (offsets[row]..offsets[row + 1]).map(move |_| row as u32)).collect();
                let wanted = crate::select::take(&args[1].to_array(rows), &row_of_item);
                let wanted = wanted.map_err(|e| e.to_string())?;
                let items = list.values().slice(first, last - first);
                let same = same(&[ColumnOrConstant::Array(items), ColumnOrConstant::Array(wanted)], last - first)?;
                let same = same.as_boolean();
                let found = |row: usize| {
                    let mut items = offsets[row] as usize..offsets[row + 1] as usize;
                    list.is_valid(row).then(|| items.any(|at| same.value(at - first)))
                };
                Ok(Arc::new((0..rows).map(found).collect::<BooleanArray>()))
            })
        }
        Builtin::TypeOf => {
            let name: ArrayRef = Arc::new(StringArray::from(vec![types[0].to_string()]));
            Box::new(move |_, rows| Ok(ColumnOrConstant::Constant(name.clone()).to_array(rows)))
        }
        Builtin::ElementAt => match &types[0] {
            // Element access on a VARIANT, which is stored as a STRING.
            DataType::String => super::json::variant::element(&types[1]),
            DataType::Array(_) => {
                let index_ty = types[1].clone();
                Box::new(move |args, rows| {
                    let array = args[0].to_array(rows);
                    let list = array.as_list::<i32>();
                    let index =
                        I64Reader::of(&args[1], &index_ty).ok_or("the index into an array is not an integer")?;
                    let places: UInt32Array = (0..rows)
                        .map(|row| {
                            let index = index.get(row).filter(|_| list.is_valid(row))?;
                            let length = list.value_length(row) as i64;
                            (1..=length).contains(&index).then(|| (list.value_offsets()[row] as i64 + index - 1) as u32)
                        })
                        .collect();
                    crate::select::take(list.values(), &places).map_err(|e| e.to_string())
                })
            }
            DataType::Map(key, _) => {
                let equal = compare::binary(BinaryOp::Eq, key, key)
                    .ok_or_else(|| format!("map keys of type {key} cannot be compared"))?;
                Box::new(move |args, rows| {
                    let array = args[0].to_array(rows);
                    let map = array.as_map();
                    let wanted = args[1].to_array(rows);
                    let offsets = map.offsets();
                    let first = offsets[0] as usize;
                    let last = offsets[rows] as usize;
                    let row_of_entry: UInt32Array =
                        (0..rows).flat_map(|row| (offsets[row]..offsets[row + 1]).map(move |_| row as u32)).collect();
                    let wanted = crate::select::take(&wanted, &row_of_entry).map_err(|e| e.to_string())?;
                    let keys = map.keys().slice(first, last - first);
                    let same = equal(&[ColumnOrConstant::Array(keys), ColumnOrConstant::Array(wanted)], last - first)?;
                    let same = same.as_boolean();
                    let places: UInt32Array = (0..rows)
                        .map(|row| {
                            let mut entries = offsets[row] as usize..offsets[row + 1] as usize;
                            let found = entries.find(|e| same.is_valid(e - first) && same.value(e - first))?;
                            map.is_valid(row).then_some(found as u32)
                        })
                        .collect();
                    crate::select::take(map.values(), &places).map_err(|e| e.to_string())
                })
            }
            other => return Err(format!("the type {other} has no elements: an array or a map is expected")),
        },
        other => return Err(format!("{} is not one of the functions that accept any type", other.name())),
    })
}

/// BETWEEN SYMMETRIC: whether the first value lies between the other two, in either order. NULL if any is NULL.
fn between(ty: &DataType) -> Result<Kernel, String> {
    let least =
        compare::binary(BinaryOp::LtEq, ty, ty).ok_or_else(|| format!("values of type {ty} cannot be compared"))?;
    Ok(Box::new(move |args, rows| {
        let [value, one, other] = [0, 1, 2].map(|at| ColumnOrConstant::Array(args[at].to_array(rows)));
        let is_least = |a: &ColumnOrConstant, b: &ColumnOrConstant| least(&[a.clone(), b.clone()], rows);
        let pairs = [(&one, &value), (&value, &other), (&other, &value), (&value, &one)];
        let [a, b, c, d] = pairs.map(|(a, b)| is_least(a, b));
        let a = a?;
        let b = b?;
        let c = c?;
        let d = d?;
        let [a, b, c, d] = [&a, &b, &c, &d].map(|array| array.as_boolean());
        let between = &(a.values() & b.values()) | &(c.values() & d.values());
        Ok(Arc::new(BooleanArray::new(between, NullBuffer::union(a.nulls(), b.nulls()))))
    }))
}

/// GREATEST and LEAST. NULL if any argument is NULL.
fn extreme(ty: DataType, better: BinaryOp) -> Result<Kernel, String> {
    let better = compare::binary(better, &ty, &ty).ok_or_else(|| format!("values of type {ty} cannot be compared"))?;
    Ok(Box::new(move |args, rows| {
        let mut best = args[0].to_array(rows);
        let mut missing = BooleanBuffer::new_unset(rows);
        let mut miss = |array: &ArrayRef| {
            if let Some(nulls) = array.nulls() {
                missing = &missing | &!nulls.inner();
            }
        };
        miss(&best);
        for arg in &args[1..] {
            let arg = arg.to_array(rows);
            miss(&arg);
            let wins = better(&[ColumnOrConstant::Array(arg.clone()), ColumnOrConstant::Array(best.clone())], rows)?;
            best = arrow_select::zip::zip(wins.as_boolean(), &arg, &best).map_err(|e| e.to_string())?;
        }

        if missing.count_set_bits() == 0 {
            return Ok(best);
        }
        arrow_select::nullif::nullif(&best, &BooleanArray::new(missing, None)).map_err(|e| e.to_string())
    }))
}
