//! Numeric functions on the core's types. As in Flink, ROUND (half up) and TRUNCATE work on the decimal representation
//! of a float. A decimal result has the planned scale, and is NULL if it overflows its type.

use crate::expr::arithmetic::map;
use crate::expr::cast;
use crate::expr::decimal::{self, POWERS};
use crate::expr::value::{ColumnOrConstant, I64Reader, Kernel, build, from_longs, integer_texts, zip};
use arrow_array::Decimal128Array;
use arrow_array::types::*;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

pub(super) fn kernel(function: Builtin, types: &[DataType], ty: &DataType) -> Result<Kernel, String> {
    let ty = ty.clone();
    match function {
        Builtin::Sqrt => floats(&types[0], f64::sqrt),
        Builtin::Exp => floats(&types[0], f64::exp),
        Builtin::Ln => floats(&types[0], f64::ln),
        Builtin::Power => {
            let base = to_double(&types[0])?;
            let exponent = to_double(&types[1])?;
            Ok(Box::new(move |args, rows| {
                let one = |kernel: &Kernel, value: &ColumnOrConstant| -> Result<ColumnOrConstant, String> {
                    Ok(if value.is_constant() {
                        ColumnOrConstant::Constant(kernel(std::slice::from_ref(value), 1)?)
                    } else {
                        ColumnOrConstant::Array(kernel(std::slice::from_ref(value), rows)?)
                    })
                };
                let base = one(&base, &args[0])?;
                let exponent = one(&exponent, &args[1])?;
                Ok(zip::<Float64Type>(&base, &exponent, &DataType::Float64, rows, f64::powf))
            }))
        }
        Builtin::Abs => Ok(match ty {
            DataType::Int8 => Box::new(move |args, _| Ok(map::<Int8Type>(&args[0], &ty, i8::wrapping_abs))),
            DataType::Int16 => Box::new(move |args, _| Ok(map::<Int16Type>(&args[0], &ty, i16::wrapping_abs))),
            DataType::Int32 => Box::new(move |args, _| Ok(map::<Int32Type>(&args[0], &ty, i32::wrapping_abs))),
            DataType::Int64 => Box::new(move |args, _| Ok(map::<Int64Type>(&args[0], &ty, i64::wrapping_abs))),
            DataType::Float32 => Box::new(move |args, _| Ok(map::<Float32Type>(&args[0], &ty, f32::abs))),
            DataType::Float64 => Box::new(move |args, _| Ok(map::<Float64Type>(&args[0], &ty, f64::abs))),
            _ => Box::new(move |args, _| Ok(map::<Decimal128Type>(&args[0], &ty, i128::abs))),
        }),
        Builtin::Sign => Ok(match ty {
            DataType::Int8 => Box::new(move |args, _| Ok(map::<Int8Type>(&args[0], &ty, i8::signum))),
            DataType::Int16 => Box::new(move |args, _| Ok(map::<Int16Type>(&args[0], &ty, i16::signum))),
            DataType::Int32 => Box::new(move |args, _| Ok(map::<Int32Type>(&args[0], &ty, i32::signum))),
            DataType::Int64 => Box::new(move |args, _| Ok(map::<Int64Type>(&args[0], &ty, i64::signum))),
            DataType::Float32 => {
                Box::new(move |args, _| Ok(map::<Float32Type>(&args[0], &ty, |v| sign(v.into()) as f32)))
            }
            DataType::Float64 => Box::new(move |args, _| Ok(map::<Float64Type>(&args[0], &ty, sign))),
            DataType::Decimal { precision, scale } => {
                // The value 1 at the decimal's scale. If it does not fit the type, as for DECIMAL(2, 2), the result of
                // SIGN is NULL.
                let one = POWERS[scale.max(0) as usize];
                Box::new(move |args, rows| {
                    let values = args[0].cells::<Decimal128Array>();
                    build::<Decimal128Type>(rows, &ty, |row| {
                        Ok(values.get(row).map(|v| v.signum() * one).filter(|v| decimal::fits(*v, precision)))
                    })
                })
            }
            other => return Err(format!("{other} is not a number")),
        }),
        Builtin::Bin => Ok(integer_texts(types[0].clone(), |value| Some(format!("{value:b}")))),
        Builtin::Floor => whole(&types[0], ty, f64::floor, |v, unit| v.div_euclid(unit) * unit),
        Builtin::Ceil => whole(&types[0], ty, f64::ceil, |v, unit| -((-v).div_euclid(unit) * unit)),
        Builtin::Round => rounded(types, ty, false),
        Builtin::Truncate => rounded(types, ty, true),
        other => Err(format!("{} is not a numeric function", other.name())),
    }
}

fn to_double(from: &DataType) -> Result<Kernel, String> {
    cast::kernel(from, &DataType::Float64, false)
}

fn floats(from: &DataType, f: fn(f64) -> f64) -> Result<Kernel, String> {
    let double = to_double(from)?;
    Ok(Box::new(move |args, rows| {
        let doubles = ColumnOrConstant::Array(double(args, rows)?);
        Ok(map::<Float64Type>(&doubles, &DataType::Float64, f))
    }))
}

/// The sign of a float: -1, 0 or 1. As in Java's Math.signum, -0.0 stays -0.0.
fn sign(value: f64) -> f64 {
    if value == 0.0 || value.is_nan() { value } else { value.signum() }
}

/// FLOOR and CEIL. A number keeps its type, except that a decimal loses its fractional digits.
fn whole(
    from: &DataType,
    ty: DataType,
    float: fn(f64) -> f64,
    exact: fn(i128, i128) -> i128,
) -> Result<Kernel, String> {
    Ok(match (from, &ty) {
        (_, DataType::Float32) => {
            Box::new(move |args, _| Ok(map::<Float32Type>(&args[0], &ty, |v| float(v as f64) as f32)))
        }
        (_, DataType::Float64) => Box::new(move |args, _| Ok(map::<Float64Type>(&args[0], &ty, float))),
        (DataType::Decimal { scale: from, .. }, DataType::Decimal { precision, scale: to }) => {
            let from = *from;
            let to = *to;
            let precision = *precision;
            let unit = POWERS[from.clamp(0, 38) as usize];
            Box::new(move |args, rows| {
                let values = args[0].cells::<Decimal128Array>();
                build::<Decimal128Type>(rows, &ty, |row| {
                    let Some(value) = values.get(row) else { return Ok(None) };
                    Ok(decimal::rescale(exact(value, unit), from, to).filter(|v| decimal::fits(*v, precision)))
                })
            })
        }
        _ => Box::new(|args, rows| Ok(args[0].to_array(rows))),
    })
}

/// A function that converts an unscaled decimal value from one scale to another, by rounding or truncating.
type Rescale = fn(i128, i8, i8) -> Option<i128>;

/// Rounds the shortest decimal representation: ROUND(1.005, 2) is 1.01, although the double is slightly less than 1.005.
fn round_float(value: f64, digits: i64, truncate: bool) -> f64 {
    if let 0..=15 = digits {
        // The scaled value is within two units in the last place of the scaled decimal, which matters only at a boundary.
        let unit = POWERS[digits as usize] as i64 as f64;
        let shifted = value.abs() * unit + if truncate { 0.0 } else { 0.5 };
        let whole = shifted as i64 as f64;
        let margin = shifted * 1e-14;
        if shifted - whole > margin && whole + 1.0 - shifted > margin {
            return (whole / unit).copysign(value);
        }
    }
    round_as_decimal(value, digits, if truncate { decimal::cut } else { decimal::rescale })
}

fn round_as_decimal(value: f64, digits: i64, rescale: Rescale) -> f64 {
    // No double has significant digits beyond decimal place 340, so rounding there changes nothing.
    if !value.is_finite() || digits > 340 {
        return value;
    }
    if digits < -340 {
        return 0.0;
    }

    let mut buffer = ryu::Buffer::new();
    let text = buffer.format_finite(value.abs());
    let (mantissa, exponent) = match text.split_once('e') {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i64>().unwrap_or(0)),
        None => (text, 0),
    };
    let fraction = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.len() as i64);
    let whole: i128 = mantissa.bytes().filter(u8::is_ascii_digit).fold(0, |n, b| n * 10 + (b - b'0') as i128);

    // The scale is the number of decimal places: the float equals its digits, read as an integer, divided by 10^scale.
    let scale = fraction - exponent;
    if digits >= scale {
        return value;
    }

    // Remove at most 38 decimal digits when rounding. A double has no more than 18 digits here, so removing more would
    // also give 0.
    let down = (scale - digits).min(38) as i8;
    let rounded = rescale(whole, down, 0).unwrap_or(0);
    let text = format!("{}{rounded}e{}", if value.is_sign_negative() { "-" } else { "" }, -digits);
    fast_float2::parse(&text).unwrap_or(value)
}

/// ROUND and TRUNCATE.
fn rounded(types: &[DataType], ty: DataType, truncate: bool) -> Result<Kernel, String> {
    let rescale: Rescale = if truncate { decimal::cut } else { decimal::rescale };
    let from = types[0].clone();
    let digits_ty = types.get(1).cloned();
    Ok(Box::new(move |args, rows| {
        let digits = match &digits_ty {
            None => None,
            Some(t) => Some(I64Reader::of(&args[1], t).ok_or("the number of digits must be an integer")?),
        };
        let digits = |row| digits.as_ref().map_or(Some(0), |d| d.get(row));

        match &ty {
            DataType::Float64 => {
                let values = args[0].cells::<arrow_array::Float64Array>();
                build::<Float64Type>(rows, &ty, |row| {
                    Ok(values.get(row).zip(digits(row)).map(|(v, d)| round_float(v, d, truncate)))
                })
            }
            DataType::Float32 => {
                let values = args[0].cells::<arrow_array::Float32Array>();
                build::<Float32Type>(rows, &ty, |row| {
                    let widened = |v: f32| v.to_string().parse::<f64>().unwrap_or(v as f64);
                    Ok(values.get(row).zip(digits(row)).map(|(v, d)| round_float(widened(v), d, truncate) as f32))
                })
            }
            DataType::Decimal { precision, scale } => {
                let DataType::Decimal { scale: from, .. } = from else {
                    return Err("the value to round is not a decimal".into());
                };

                let values = args[0].cells::<Decimal128Array>();
                build::<Decimal128Type>(rows, &ty, |row| {
                    let Some((v, d)) = values.get(row).zip(digits(row)) else { return Ok(None) };
                    if d < -38 {
                        return Ok(Some(0));
                    }
                    let at = d.min(from as i64) as i8;
                    let rounded = rescale(v, from, at).and_then(|v| decimal::rescale(v, at, *scale));
                    Ok(rounded.filter(|v| decimal::fits(*v, *precision)))
                })
            }
            ty => {
                let values = I64Reader::of(&args[0], ty).ok_or("the value to round is not a number")?;
                from_longs(rows, ty, |row| {
                    let Some((v, d)) = values.get(row).zip(digits(row)) else { return Ok(None) };
                    if d >= 0 {
                        return Ok(Some(v));
                    }
                    if d < -19 {
                        return Ok(Some(0));
                    }
                    let unit = 10i128.pow(-d as u32);
                    let half = if truncate { 0 } else { v.signum() as i128 * unit / 2 };
                    // If rounding overflows the integer type, keep the lowest bits, as a CAST does.
                    Ok(Some(((v as i128 + half) / unit * unit) as i64))
                })
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn rounding_by_arithmetic_equals_rounding_the_decimal() {
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..200_000 {
            let whole = rng.random::<i64>() >> rng.random_range(0..64);
            let short: f64 = format!("{whole}e{}", rng.random_range(-20..2)).parse().unwrap();
            let value =
                [short, short.next_up(), short.next_down(), f64::from_bits(rng.random())][rng.random_range(0..4)];
            let digits = rng.random_range(-1..18);
            for (truncate, rescale) in [(false, decimal::rescale as Rescale), (true, decimal::cut)] {
                let (found, expected) =
                    (round_float(value, digits, truncate), round_as_decimal(value, digits, rescale));
                assert_eq!(found.to_bits(), expected.to_bits(), "{value:e} to {digits} digits, truncate: {truncate}");
            }
        }
    }
}
