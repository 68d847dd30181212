//! Functions that build and decompose maps. In MAP_FROM_ARRAYS and MAP_UNION a duplicate key keeps its first position
//! and its last value; `MAP[…]` rejects duplicates.

use crate::expr::cast;
use crate::expr::value::{ColumnOrConstant, Kernel, row_of};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray, MapArray, StructArray, new_empty_array};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, DataType as Arrow};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

/// The entries of one MAP argument of a SQL function, for a batch: key and value columns of equal length, and each
/// row's range in them.
struct ArgumentEntries {
    keys: ArrayRef,
    values: ArrayRef,
    /// Each row's range of entries. `None`: the argument is NULL in that row.
    places: Vec<Option<Range<usize>>>,
}

pub(super) fn kernel(function: Builtin, ty: &DataType) -> Result<Kernel, String> {
    let DataType::Map(key, _) = ty else { return Err(format!("{ty} is not a map")) };
    let converter = || RowConverter::new(vec![SortField::new(key.to_arrow())]);
    converter().map_err(|_| format!("values of type {key} cannot be keys"))?;
    let ty = ty.clone();
    let key = key.to_arrow();

    Ok(Box::new(move |args, rows| {
        let columns: Vec<ArrayRef> = args.iter().map(|arg| arg.to_array(rows)).collect();
        let sides = match function {
            Builtin::MapFromArrays => vec![of_arrays(&columns[0], &columns[1], rows)?],
            _ => columns.iter().map(|map| of_map(map, rows)).collect(),
        };
        let converter = RowConverter::new(vec![SortField::new(key.clone())]).map_err(|e| e.to_string())?;
        let keys = sides.iter().map(|side| converter.convert_columns(std::slice::from_ref(&side.keys)));
        let keys = keys.collect::<Result<Vec<Rows>, ArrowError>>().map_err(|e| e.to_string())?;
        merged(&sides, &keys, rows, &ty)
    }))
}

/// `MAP[…]`, from an array of its keys and one of its values.
pub(super) fn literal(ty: DataType) -> Kernel {
    Box::new(move |args, rows| {
        let DataType::Map(key, _) = &ty else { return Err(format!("{ty} is not a map")) };
        let ArgumentEntries { keys, values, places } =
            of_arrays(&args[0].to_array(rows), &args[1].to_array(rows), rows)?;
        if keys.logical_null_count() > 0 {
            return Err("map key cannot be null".into());
        }

        let converter = RowConverter::new(vec![SortField::new(key.to_arrow())]).map_err(|e| e.to_string())?;
        let comparable = converter.convert_columns(std::slice::from_ref(&keys)).map_err(|e| e.to_string())?;
        let mut seen = HashSet::new();
        for place in places.iter().flatten() {
            seen.clear();
            if let Some(at) = place.clone().find(|at| !seen.insert(comparable.row(*at))) {
                let shown =
                    cast::kernel(key, &DataType::String, false)?(&[ColumnOrConstant::Array(keys.slice(at, 1))], 1)?;
                let shown = shown.as_string::<i32>().value(0);
                return Err(format!("map key must be unique, duplicate key found: {shown}"));
            }
        }

        let lengths = places.iter().map(|place| place.as_ref().map_or(0, Range::len)).collect();
        of_entries(&ty, keys, values, lengths, places.iter().map(Option::is_some).collect())
    })
}

/// Converts each map to an array of type `ty`. `items` converts the column's entries to items of the given type.
pub(super) fn listed(ty: DataType, items: fn(&MapArray, &DataType) -> Result<ArrayRef, String>) -> Kernel {
    Box::new(move |args, _| {
        let (DataType::Array(item), Arrow::List(field)) = (&ty, ty.to_arrow()) else {
            return Err(format!("{ty} is not an array"));
        };
        let map = args[0].array().as_map();
        let list = ListArray::try_new(field, map.offsets().clone(), items(map, item)?, map.nulls().cloned());
        list.map(|list| Arc::new(list) as ArrayRef).map_err(|e| e.to_string())
    })
}

/// The entries as rows of type `ty`.
pub(super) fn entries(map: &MapArray, ty: &DataType) -> Result<ArrayRef, String> {
    row_of(ty, map.entries().columns().to_vec(), None, map.entries().len())
}

fn of_map(map: &ArrayRef, rows: usize) -> ArgumentEntries {
    let map = map.as_map();
    let offsets = map.value_offsets();
    let place = |row: usize| map.is_valid(row).then(|| offsets[row] as usize..offsets[row + 1] as usize);
    ArgumentEntries { keys: map.keys().clone(), values: map.values().clone(), places: (0..rows).map(place).collect() }
}

fn of_arrays(keys: &ArrayRef, values: &ArrayRef, rows: usize) -> Result<ArgumentEntries, String> {
    let keys = keys.as_list::<i32>();
    let values = values.as_list::<i32>();
    let place =
        |lists: &ListArray, row: usize| lists.value_offsets()[row] as usize..lists.value_offsets()[row + 1] as usize;
    let mut places = Vec::with_capacity(rows);
    let mut key_at = Vec::new();
    let mut value_at = Vec::new();

    for row in 0..rows {
        if keys.is_null(row) || values.is_null(row) {
            places.push(None);
            continue;
        }

        let of_keys = place(keys, row);
        let of_values = place(values, row);
        if of_keys.len() != of_values.len() {
            let keys = of_keys.len();
            let values = of_values.len();
            return Err(format!("MAP_FROM_ARRAYS takes as many keys as values, found {keys} keys and {values} values"));
        }

        places.push(Some(key_at.len()..key_at.len() + of_keys.len()));
        key_at.extend(of_keys.map(|at| at as u32));
        value_at.extend(of_values.map(|at| at as u32));
    }

    let take = |column: &ArrayRef, at: Vec<u32>| {
        crate::select::take(column, &arrow_array::UInt32Array::from(at)).map_err(|e| e.to_string())
    };
    Ok(ArgumentEntries { keys: take(keys.values(), key_at)?, values: take(values.values(), value_at)?, places })
}

fn merged(sides: &[ArgumentEntries], keys: &[Rows], rows: usize, ty: &DataType) -> Result<ArrayRef, String> {
    // For each entry of the result map, where its key and its value are copied from, as (argument index, position).
    let mut from_key: Vec<(usize, usize)> = Vec::new();
    let mut from_value: Vec<(usize, usize)> = Vec::new();
    let mut lengths = Vec::with_capacity(rows);
    let mut valid = Vec::with_capacity(rows);
    let mut seen = HashMap::new();

    for row in 0..rows {
        let before = from_key.len();
        let is_there = sides.iter().all(|side| side.places[row].is_some());
        seen.clear();
        for (number, (side, keys)) in sides.iter().zip(keys).enumerate() {
            for at in side.places[row].clone().into_iter().flatten().filter(|_| is_there) {
                if side.keys.is_null(at) {
                    return Err("a key of a map is NULL".into());
                }
                let place = *seen.entry(keys.row(at)).or_insert(from_key.len());
                if place == from_key.len() {
                    from_key.push((number, at));
                    from_value.push((number, at));
                }
                from_value[place] = (number, at);
            }
        }

        lengths.push(from_key.len() - before);
        valid.push(is_there);
    }

    let copied = |column: fn(&ArgumentEntries) -> &ArrayRef, from: &[(usize, usize)]| {
        let columns: Vec<&dyn Array> = sides.iter().map(|side| column(side).as_ref()).collect();
        match from {
            [] => Ok(new_empty_array(columns[0].data_type())),
            from => crate::select::interleave(&columns, from).map_err(|e| e.to_string()),
        }
    };
    of_entries(ty, copied(|side| &side.keys, &from_key)?, copied(|side| &side.values, &from_value)?, lengths, valid)
}

/// Builds a map column from its entries and each row's number of entries.
pub(super) fn of_entries(
    ty: &DataType,
    keys: ArrayRef,
    values: ArrayRef,
    lengths: Vec<usize>,
    valid: Vec<bool>,
) -> Result<ArrayRef, String> {
    let Arrow::Map(entries, _) = ty.to_arrow() else { return Err(format!("{ty} is not a map")) };
    let Arrow::Struct(fields) = entries.data_type().clone() else { return Err(format!("{ty} is not a map")) };
    let pairs = StructArray::try_new(fields, vec![keys, values], None).map_err(|e| e.to_string())?;
    let map =
        MapArray::try_new(entries, OffsetBuffer::from_lengths(lengths), pairs, Some(NullBuffer::from(valid)), false);
    map.map(|map| Arc::new(map) as ArrayRef).map_err(|e| e.to_string())
}
