//! Converts a column of a Parquet file to the declared type. A value that the type cannot hold is an error, except that
//! floats are rounded and times are truncated. The fields of a ROW are matched by name.

use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BinaryArray, ListArray, MapArray, PrimitiveArray, StringArray, StructArray,
    new_null_array,
};
use arrow_schema::{DataType as Arrow, Fields, TimeUnit};
use std::sync::Arc;

type Conformed = Result<ArrayRef, String>;

/// The position of a field by its name, or else by its name in another case.
pub fn position(fields: &Fields, name: &str) -> Option<usize> {
    fields
        .find(name)
        .map(|(at, _)| at)
        .or_else(|| fields.iter().position(|field| field.name().eq_ignore_ascii_case(name)))
}

/// `is_utc`: an instant becomes a TIMESTAMP or DATE in UTC, and not in the worker's time zone.
pub fn conform(array: &ArrayRef, to: &Arrow, is_utc: bool) -> Conformed {
    let failed = |error: arrow_schema::ArrowError| error.to_string();
    let is_localized = !is_utc
        && matches!((array.data_type(), to), (Arrow::Timestamp(_, Some(_)), Arrow::Timestamp(_, None) | Arrow::Date32));

    Ok(match (array.data_type(), to) {
        (from, to) if from == to => array.clone(),
        _ if array.logical_null_count() == array.len() => new_null_array(to, array.len()),
        (Arrow::Struct(found), Arrow::Struct(fields)) => {
            let column = |field: &Arc<arrow_schema::Field>| match position(found, field.name()) {
                Some(at) => conform(array.as_struct().column(at), field.data_type(), is_utc),
                None => Ok(new_null_array(field.data_type(), array.len())),
            };
            let columns = fields.iter().map(column).collect::<Result<_, _>>()?;
            Arc::new(
                StructArray::try_new_with_length(fields.clone(), columns, array.nulls().cloned(), array.len())
                    .map_err(failed)?,
            )
        }
        (Arrow::List(_), Arrow::List(item)) => {
            let (_, offsets, items, nulls) = array.as_list::<i32>().clone().into_parts();
            Arc::new(
                ListArray::try_new(item.clone(), offsets, conform(&items, item.data_type(), is_utc)?, nulls)
                    .map_err(failed)?,
            )
        }
        (Arrow::Map(..), Arrow::Map(entry, sorted)) => {
            let (Arrow::Struct(fields), map) = (entry.data_type(), array.as_map()) else { return Err(mismatch(array)) };
            let columns = vec![
                conform(map.keys(), fields[0].data_type(), is_utc)?,
                conform(map.values(), fields[1].data_type(), is_utc)?,
            ];
            let entries = StructArray::try_new(fields.clone(), columns, None).map_err(failed)?;
            Arc::new(
                MapArray::try_new(entry.clone(), map.offsets().clone(), entries, map.nulls().cloned(), *sorted)
                    .map_err(failed)?,
            )
        }
        (Arrow::Binary, Arrow::Utf8) => {
            Arc::new(StringArray::try_from_binary(array.as_binary().clone()).map_err(failed)?)
        }
        (Arrow::Utf8, Arrow::Binary) => Arc::new(BinaryArray::from(array.as_string::<i32>().clone())),
        (Arrow::FixedSizeBinary(_), Arrow::Binary) => {
            Arc::new(array.as_fixed_size_binary().iter().collect::<BinaryArray>())
        }
        (Arrow::FixedSizeBinary(16), Arrow::Utf8) => {
            Arc::new(array.as_fixed_size_binary().iter().map(|bytes| bytes.map(format_uuid)).collect::<StringArray>())
        }
        (Arrow::Float32 | Arrow::Float64, Arrow::Decimal128(precision, scale @ 1..)) => {
            let floats = floats(array)?;
            let is_single = *array.data_type() == Arrow::Float32;
            build::<Decimal128Type>(array, to, |row| {
                let mut buffer = ryu::Buffer::new();
                let digits = if is_single { buffer.format(floats[row] as f32) } else { buffer.format(floats[row]) };
                crate::format::parse_decimal(digits.as_bytes(), *precision, *scale)
            })?
        }
        (Arrow::Timestamp(from, _), Arrow::Timestamp(unit, _)) if from == unit && !is_localized => {
            arrow_array::make_array(array.to_data().into_builder().data_type(to.clone()).build().map_err(failed)?)
        }
        (Arrow::Timestamp(..) | Arrow::Date32, Arrow::Timestamp(unit, _)) => {
            let nanos = if is_localized { localize(nanos(array)?) } else { nanos(array)? };
            let ticks = |row: usize| i64::try_from(nanos[row].div_euclid(nanos_per(unit))).ok();
            match unit {
                TimeUnit::Nanosecond => build::<TimestampNanosecondType>(array, to, ticks)?,
                TimeUnit::Microsecond => build::<TimestampMicrosecondType>(array, to, ticks)?,
                _ => build::<TimestampMillisecondType>(array, to, ticks)?,
            }
        }
        (Arrow::Timestamp(..), Arrow::Date32) => {
            let nanos = if is_localized { localize(nanos(array)?) } else { nanos(array)? };
            build::<Date32Type>(array, to, |row| nanos[row].div_euclid(DAY_NANOS).try_into().ok())?
        }
        (Arrow::Time64(_), Arrow::Time32(_)) => {
            let nanos = nanos(array)?;
            build::<Time32MillisecondType>(array, to, |row| (nanos[row] / 1_000_000).try_into().ok())?
        }
        (_, Arrow::Float32) => {
            let floats = floats(array)?;
            build::<Float32Type>(array, to, |row| {
                Some(floats[row] as f32).filter(|value| value.is_finite() == floats[row].is_finite())
            })?
        }
        (_, Arrow::Float64) => {
            Arc::new(PrimitiveArray::<Float64Type>::new(floats(array)?.into(), array.nulls().cloned()))
        }
        (_, Arrow::Int8) => integers::<Int8Type>(array, to)?,
        (_, Arrow::Int16) => integers::<Int16Type>(array, to)?,
        (_, Arrow::Int32) => integers::<Int32Type>(array, to)?,
        (_, Arrow::Int64) => integers::<Int64Type>(array, to)?,
        (_, Arrow::Decimal128(precision, scale)) => {
            let value = scaled(array, *scale)?;
            build::<Decimal128Type>(array, to, |row| {
                value(row).filter(|it| it.unsigned_abs() < 10u128.pow((*precision).into()))
            })?
        }
        _ => return Err(mismatch(array)),
    })
}

/// Converts instants to the local time of the worker's zone.
fn localize(mut times: Vec<i128>) -> Vec<i128> {
    for nanos in &mut times {
        if let Some(time) = chrono::DateTime::from_timestamp(nanos.div_euclid(1_000_000_000) as i64, 0) {
            *nanos += i128::from(time.with_timezone(&chrono::Local).offset().local_minus_utc()) * 1_000_000_000;
        }
    }
    times
}

fn format_uuid(bytes: &[u8]) -> String {
    let digits = format!("{:032x}", bytes.iter().fold(0, |value: u128, byte| value << 8 | u128::from(*byte)));
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]).join("-")
}

fn mismatch(array: &ArrayRef) -> String {
    let found = array.data_type();
    format!(
        "the file has {}",
        ef_proto::schema::DataType::from_arrow(found).map_or_else(|| found.to_string(), |ty| ty.to_string())
    )
}

/// Builds a column with the NULLs of `array`. `value` returns `None` for a row that the type cannot hold.
fn build<T: ArrowPrimitiveType>(array: &ArrayRef, to: &Arrow, value: impl Fn(usize) -> Option<T::Native>) -> Conformed {
    let nulls = array.nulls();
    let each = |row| value(row).or_else(|| nulls.is_some_and(|nulls| nulls.is_null(row)).then(T::Native::default));
    let values: Option<Vec<T::Native>> = (0..array.len()).map(each).collect();
    let values = values.ok_or_else(|| format!("{} with a value that does not fit", mismatch(array)))?;
    Ok(Arc::new(PrimitiveArray::<T>::new(values.into(), nulls.cloned()).with_data_type(to.clone())))
}

fn widened<T: ArrowPrimitiveType<Native: Into<i128>>>(array: &ArrayRef, factor: i128) -> Vec<i128> {
    array.as_primitive::<T>().values().iter().map(|value| (*value).into() * factor).collect()
}

const DAY_NANOS: i128 = 86_400_000_000_000;

fn nanos_per(unit: &TimeUnit) -> i128 {
    match unit {
        TimeUnit::Second => 1_000_000_000,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1_000,
        TimeUnit::Nanosecond => 1,
    }
}

fn nanos(array: &ArrayRef) -> Result<Vec<i128>, String> {
    Ok(match array.data_type() {
        Arrow::Date32 => widened::<Date32Type>(array, DAY_NANOS),
        Arrow::Time64(unit @ TimeUnit::Microsecond) => widened::<Time64MicrosecondType>(array, nanos_per(unit)),
        Arrow::Time64(unit) => widened::<Time64NanosecondType>(array, nanos_per(unit)),
        Arrow::Timestamp(unit @ TimeUnit::Millisecond, _) => {
            widened::<TimestampMillisecondType>(array, nanos_per(unit))
        }
        Arrow::Timestamp(unit @ TimeUnit::Microsecond, _) => {
            widened::<TimestampMicrosecondType>(array, nanos_per(unit))
        }
        Arrow::Timestamp(unit @ TimeUnit::Nanosecond, _) => widened::<TimestampNanosecondType>(array, nanos_per(unit)),
        _ => return Err(mismatch(array)),
    })
}

/// The unscaled values and the scale of a column of integers or decimals.
fn exact(array: &ArrayRef) -> Result<(Vec<i128>, i8), String> {
    let values = match array.data_type() {
        Arrow::Int8 => widened::<Int8Type>(array, 1),
        Arrow::Int16 => widened::<Int16Type>(array, 1),
        Arrow::Int32 => widened::<Int32Type>(array, 1),
        Arrow::Int64 => widened::<Int64Type>(array, 1),
        Arrow::UInt8 => widened::<UInt8Type>(array, 1),
        Arrow::UInt16 => widened::<UInt16Type>(array, 1),
        Arrow::UInt32 => widened::<UInt32Type>(array, 1),
        Arrow::UInt64 => widened::<UInt64Type>(array, 1),
        Arrow::Decimal128(_, scale @ 0..=38) => return Ok((widened::<Decimal128Type>(array, 1), *scale)),
        _ => return Err(mismatch(array)),
    };
    Ok((values, 0))
}

fn floats(array: &ArrayRef) -> Result<Vec<f64>, String> {
    Ok(match array.data_type() {
        Arrow::Float16 => array.as_primitive::<Float16Type>().values().iter().map(|value| value.to_f64()).collect(),
        Arrow::Float32 => array.as_primitive::<Float32Type>().values().iter().map(|value| f64::from(*value)).collect(),
        Arrow::Float64 => array.as_primitive::<Float64Type>().values().to_vec(),
        _ => {
            let (values, scale) = exact(array)?;
            values.into_iter().map(|value| value as f64 / 10f64.powi(scale.into())).collect()
        }
    })
}

/// Returns a function that gives a row's value with this scale, or `None` if that would lose digits.
fn scaled(array: &ArrayRef, scale: i8) -> Result<impl Fn(usize) -> Option<i128>, String> {
    let (values, from) = match array.data_type() {
        // pandas stores an integer column that has NULLs as floats.
        ty if ty.is_floating() && scale == 0 => (
            floats(array)?
                .into_iter()
                .map(|value| if value.fract() == 0.0 { value as i128 } else { i128::MAX })
                .collect(),
            0,
        ),
        _ => exact(array)?,
    };

    let factor = 10i128.pow(scale.abs_diff(from).into());
    Ok(move |row: usize| {
        if scale >= from {
            values[row].checked_mul(factor)
        } else {
            (values[row] % factor == 0).then(|| values[row] / factor)
        }
    })
}

fn integers<T: ArrowPrimitiveType<Native: TryFrom<i128>>>(array: &ArrayRef, to: &Arrow) -> Conformed {
    let value = scaled(array, 0)?;
    build::<T>(array, to, |row| value(row)?.try_into().ok())
}
