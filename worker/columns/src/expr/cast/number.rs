//! Casts between numbers. Fractions are truncated for integer targets, and rounded half up for decimal targets.
//!
//! Overflow never fails a job. A value that overflows a decimal type becomes NULL. CAST to an integer follows Java, as
//! in Flink: an integer or decimal keeps its lowest bits, and a float saturates to INT or BIGINT. TRY_CAST gives NULL
//! in these cases. Whole columns are converted at once, with a second pass only if a value overflows.

use super::{convert, each_integer};
use crate::expr::compare::pack;
use crate::expr::decimal::{self, POWERS};
use crate::expr::value::{Kernel, typed};
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, BooleanArray, PrimitiveArray};
use ef_proto::schema::DataType;
use std::sync::Arc;

fn integer(ty: &DataType) -> bool {
    matches!(ty, DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64)
}

fn narrow<A, B: TryFrom<A>>(value: A) -> Option<B> {
    B::try_from(value).ok()
}

/// Truncates a float, if the result fits in an i64.
fn truncate(value: f64) -> Option<i64> {
    // 2^63 itself is out of range, -2^63 is in.
    (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&value).then_some(value as i64)
}

fn decimal_to_float(value: i128, scale: i8) -> f64 {
    // Convert the decimal to a double by dividing by a power of ten, which rounds correctly if both operands fit a
    // double exactly. Otherwise, convert via a string.
    if value.unsigned_abs() < 1 << 53 && (0..=22).contains(&scale) {
        return value as f64 / POWERS[scale as usize] as f64;
    }
    let mut text = Vec::with_capacity(48);
    decimal::write(&mut text, value, scale);
    fast_float2::parse(&text).unwrap_or(f64::NAN)
}

fn decimal_to_integer(value: i128, scale: i8) -> Option<i64> {
    i64::try_from(whole_of_decimal(value, scale)).ok()
}

fn whole_of_decimal(value: i128, scale: i8) -> i128 {
    let power = POWERS[scale.unsigned_abs().min(38) as usize];
    if scale >= 0 { value / power } else { value.wrapping_mul(power) }
}

/// An integer type as the target of a SQL CAST, which wraps or saturates on overflow instead of failing.
trait WrappingTarget: ArrowPrimitiveType {
    fn of_bits(value: i64) -> Self::Native;

    fn of_float(value: f64) -> Self::Native;
}

macro_rules! cut {
    ($($T:ty, $native:ty, $from_float:ty;)*) => {$(
        impl WrappingTarget for $T {
            fn of_bits(value: i64) -> $native {
                value as $native
            }

            fn of_float(value: f64) -> $native {
                value as $from_float as $native
            }
        }
    )*};
}

// Java converts floats to the small integer types via INT.
cut! {
    Int8Type, i8, i32;
    Int16Type, i16, i32;
    Int32Type, i32, i32;
    Int64Type, i64, i64;
}

/// A cast that succeeds for every value.
fn total<A: ArrowPrimitiveType, B: ArrowPrimitiveType>(
    to: DataType,
    f: impl Fn(A::Native) -> B::Native + Send + Sync + 'static,
) -> Kernel {
    Box::new(move |args, _| Ok(typed(args[0].primitive::<A>().unary::<_, B>(&f), &to)))
}

/// A cast that turns values that do not fit into NULL.
fn partial<A: ArrowPrimitiveType, B: ArrowPrimitiveType>(
    to: DataType,
    f: impl Fn(A::Native) -> Option<B::Native> + Send + Sync + 'static,
) -> Kernel {
    Box::new(move |args, _| Ok(typed(convert::<A, B>(args[0].primitive(), &to, true, &f, |_| String::new())?, &to)))
}

/// Casts floats to a decimal. Unlike an overflow, NaN and the infinities fail a CAST.
fn float_to_decimal<A: ArrowPrimitiveType<Native: ryu::Float + Into<f64>>>(to: DataType, safe: bool) -> Option<Kernel> {
    let DataType::Decimal { precision, scale } = to else { return None };
    Some(Box::new(move |args, _| {
        let input = args[0].primitive::<A>();
        let is_double = size_of::<A::Native>() == 8;
        let f = |v: A::Native| match is_double.then(|| decimal::round_double(v.into(), scale)).flatten() {
            Some(rounded) => decimal::fits(rounded, precision).then_some(rounded),
            None => decimal::parse(ryu::Buffer::new().format(v).as_bytes(), precision, scale),
        };
        let output = convert::<A, Decimal128Type>(input, &to, true, f, |_| String::new())?;
        if !safe && output.null_count() > input.null_count() {
            let strange = input.iter().flatten().map(Into::into).find(|v: &f64| !v.is_finite());
            if let Some(strange) = strange {
                return Err(format!("{strange} cannot be cast to {to}"));
            }
        }
        Ok(typed(output, &to))
    }))
}

/// Widens any integer to i64.
fn widen<T: Into<i64>>(value: T) -> i64 {
    value.into()
}

pub(super) fn kernel(from: &DataType, to: &DataType, safe: bool) -> Option<Kernel> {
    use DataType as T;
    let whole = to.clone();
    Some(match (from, to) {
        (a, b) if integer(a) && integer(b) => each_integer!(a, A => each_integer!(b, B => match safe {
            true => partial::<A, B>(whole, narrow),
            false => total::<A, B>(whole, |v| B::of_bits(widen(v))),
        })),
        (a, T::Float64) if integer(a) => each_integer!(a, A => total::<A, Float64Type>(whole, |v| v as f64)),
        (a, T::Float32) if integer(a) => each_integer!(a, A => total::<A, Float32Type>(whole, |v| v as f32)),
        (a, T::Decimal { precision, scale }) if integer(a) => {
            let precision = *precision;
            let scale = *scale;
            each_integer!(a, A => partial::<A, Decimal128Type>(
                whole,
                move |v| decimal::rescale(v as i128, 0, scale).filter(|v| decimal::fits(*v, precision)),
            ))
        }
        (T::Float32, T::Float64) => total::<Float32Type, Float64Type>(whole, |v| v as f64),
        (T::Float64, T::Float32) => total::<Float64Type, Float32Type>(whole, |v| v as f32),
        (T::Float32, T::Decimal { .. }) => float_to_decimal::<Float32Type>(whole, safe)?,
        (T::Float64, T::Decimal { .. }) => float_to_decimal::<Float64Type>(whole, safe)?,
        (T::Float32, b) if integer(b) => each_integer!(b, B => match safe {
            true => partial::<Float32Type, B>(whole, |v| narrow(truncate(v as f64)?)),
            false => total::<Float32Type, B>(whole, |v| B::of_float(v as f64)),
        }),
        (T::Float64, b) if integer(b) => each_integer!(b, B => match safe {
            true => partial::<Float64Type, B>(whole, |v| narrow(truncate(v)?)),
            false => total::<Float64Type, B>(whole, B::of_float),
        }),
        (T::Decimal { scale: old, .. }, T::Decimal { precision, scale }) => {
            let old = *old;
            let precision = *precision;
            let scale = *scale;
            let f = move |v| decimal::rescale(v, old, scale).filter(|v| decimal::fits(*v, precision));
            partial::<Decimal128Type, Decimal128Type>(whole, f)
        }
        (T::Decimal { scale, .. }, T::Float64) => {
            let scale = *scale;
            total::<Decimal128Type, Float64Type>(whole, move |v| decimal_to_float(v, scale))
        }
        (T::Decimal { scale, .. }, T::Float32) => {
            let scale = *scale;
            total::<Decimal128Type, Float32Type>(whole, move |v| decimal_to_float(v, scale) as f32)
        }
        (T::Decimal { scale, .. }, b) if integer(b) => {
            let scale = *scale;
            each_integer!(b, B => match safe {
                true => partial::<Decimal128Type, B>(whole, move |v| narrow(decimal_to_integer(v, scale)?)),
                false => total::<Decimal128Type, B>(whole, move |v| B::of_bits(whole_of_decimal(v, scale) as i64)),
            })
        }
        _ => return None,
    })
}

/// Casts numbers to BOOLEAN: non-zero is true.
pub(super) fn to_boolean(from: &DataType) -> Option<Kernel> {
    fn bits<T: ArrowPrimitiveType>(array: &PrimitiveArray<T>) -> ArrayRef {
        let zero = T::Native::default();
        Arc::new(BooleanArray::new(pack(array.values(), |v| v != zero), array.nulls().cloned()))
    }
    Some(match from {
        DataType::Float32 => Box::new(|args, _| Ok(bits::<Float32Type>(args[0].primitive()))),
        DataType::Float64 => Box::new(|args, _| Ok(bits::<Float64Type>(args[0].primitive()))),
        DataType::Decimal { .. } => Box::new(|args, _| Ok(bits::<Decimal128Type>(args[0].primitive()))),
        from => each_integer!(from, A => Box::new(|args, _| Ok(bits::<A>(args[0].primitive())))),
    })
}

/// Casts booleans to the numbers 1 and 0.
pub(super) fn of_boolean(to: &DataType, safe: bool) -> Option<Kernel> {
    let number = if *to == DataType::Int8 { None } else { Some(kernel(&DataType::Int8, to, safe)?) };
    Some(Box::new(move |args, rows| {
        use arrow_array::cast::AsArray;
        let bits = args[0].array().as_boolean();
        let ones: Vec<i8> = bits.values().iter().map(|bit| bit as i8).collect();
        let ones: ArrayRef = Arc::new(PrimitiveArray::<Int8Type>::new(ones.into(), bits.nulls().cloned()));
        match &number {
            None => Ok(ones),
            Some(number) => number(&[crate::expr::value::ColumnOrConstant::Array(ones)], rows),
        }
    }))
}
