//! Exact decimal arithmetic on i128, with a 256-bit fallback for intermediate results. The expression's type gives the
//! result's precision and scale. Excess fractional digits are rounded half up (ties to the larger magnitude), and a
//! result that exceeds its precision is NULL, as in Flink.

use super::compare::pack;
use super::value::{Kernel, try_zip};
use arrow_array::cast::AsArray;
use arrow_array::types::Decimal128Type;
use arrow_array::{ArrayRef, BooleanArray};
use arrow_buffer::i256;
use ef_proto::expr::BinaryOp;
use ef_proto::features::CLUSTER;
use ef_proto::schema::DataType;
use std::cmp::Ordering;

/// 10^n for n up to 38.
pub(crate) const POWERS: [i128; 39] = {
    let mut powers = [1i128; 39];
    let mut n = 1;
    while n < 39 {
        powers[n] = powers[n - 1] * 10;
        n += 1;
    }
    powers
};

/// True if `value` has at most `precision` digits.
pub(crate) fn fits(value: i128, precision: u8) -> bool {
    value.unsigned_abs() < POWERS[precision.min(38) as usize].unsigned_abs()
}

fn power256(n: u32) -> i256 {
    let (n, first) = (n.min(76) as usize, n.min(38) as usize);
    i256::from_i128(POWERS[first]).wrapping_mul(i256::from_i128(POWERS[n - first]))
}

/// `a / b` rounded half up: ties go to the larger magnitude.
fn divide_half_up(a: i256, b: i256) -> i256 {
    let narrow = |value: i256| value.to_i128().map(i128::unsigned_abs).filter(|value| *value < 1 << 126);
    if let Some((dividend, divisor)) = narrow(a).zip(narrow(b)) {
        let quotient = ((dividend + divisor / 2) / divisor) as i128;
        return i256::from_i128(if a.is_negative() == b.is_negative() { quotient } else { -quotient });
    }

    let quotient = a.wrapping_div(b);
    let rest = a.wrapping_rem(b).wrapping_abs();
    // Round up if the remainder is at least half the divisor. Subtract instead of doubling the remainder, which could
    // overflow 256 bits.
    if rest >= b.wrapping_abs().wrapping_sub(rest) {
        let increment = if a.is_negative() == b.is_negative() { i256::ONE } else { i256::MINUS_ONE };
        quotient.wrapping_add(increment)
    } else {
        quotient
    }
}

/// The unscaled `value` at another scale, rounded half up; None beyond i128.
pub(crate) fn rescale(value: i128, from: i8, to: i8) -> Option<i128> {
    match to as i32 - from as i32 {
        0 => Some(value),
        up @ 1..=38 => value.checked_mul(POWERS[up as usize]),
        up if up > 0 => (value == 0).then_some(0),
        down if down >= -38 => {
            let divisor = POWERS[-down as usize];
            let quotient = value / divisor;
            let rest = value % divisor;
            let half_or_more = rest.unsigned_abs() >= divisor.unsigned_abs() - divisor.unsigned_abs() / 2;
            Some(if half_or_more { quotient + value.signum() } else { quotient })
        }
        _ => Some(0),
    }
}

/// Converts the unscaled decimal `value` to another scale, truncating instead of rounding.
pub(crate) fn cut(value: i128, from: i8, to: i8) -> Option<i128> {
    match from as i32 - to as i32 {
        down @ 1..=38 => Some(value / POWERS[down as usize]),
        down if down > 38 => Some(0),
        _ => rescale(value, from, to),
    }
}

fn rescale256(value: i256, from: i32, to: i32) -> i256 {
    match to - from {
        0 => value,
        up if up > 0 => value.wrapping_mul(power256(up as u32)),
        down => divide_half_up(value, power256(-down as u32)),
    }
}

/// Compares two decimals of any scales.
pub(crate) fn compare(a: i128, a_scale: i8, b: i128, b_scale: i8) -> Ordering {
    if a_scale == b_scale {
        return a.cmp(&b);
    }
    let scale = a_scale.max(b_scale) as i32;
    rescale256(i256::from_i128(a), a_scale as i32, scale).cmp(&rescale256(i256::from_i128(b), b_scale as i32, scale))
}

/// Prints an unscaled value with its point: `-0.05`.
pub(crate) fn write(out: &mut Vec<u8>, value: i128, scale: i8) {
    let mut digits = value.unsigned_abs().to_string();
    if scale < 0 && value != 0 {
        digits.extend(std::iter::repeat_n('0', -scale as usize));
    }
    if value < 0 {
        out.push(b'-');
    }

    let scale = scale.max(0) as usize;
    if scale == 0 {
        return out.extend_from_slice(digits.as_bytes());
    }

    if digits.len() <= scale {
        out.extend_from_slice(b"0.");
        out.extend(std::iter::repeat_n(b'0', scale - digits.len()));
        out.extend_from_slice(digits.as_bytes());
    } else {
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        out.extend_from_slice(whole.as_bytes());
        out.push(b'.');
        out.extend_from_slice(fraction.as_bytes());
    }
}

/// Rounds a DOUBLE's shortest decimal form to a scale without printing it. None if the value is too near a tie for that.
pub(crate) fn round_double(value: f64, scale: i8) -> Option<i128> {
    let unit = *POWERS[..16].get(usize::try_from(scale).ok()?)? as i64 as f64;
    // The scaled value is within two units in the last place of the scaled decimal.
    let shifted = value.abs() * unit + 0.5;
    let whole = shifted as i64;
    let margin = shifted * 1e-14;
    let is_clear = shifted - whole as f64 > margin && whole as f64 + 1.0 - shifted > margin;
    is_clear.then(|| i128::from(if value < 0.0 { -whole } else { whole }))
}

/// Parses `[+-]digits[.digits][e[+-]digits]` at a scale, rounding half up. Returns `None` on invalid input or overflow.
pub(crate) fn parse(text: &[u8], precision: u8, scale: i8) -> Option<i128> {
    let (negative, text) = match text.first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let (mantissa, exponent) = match text.iter().position(|b| matches!(b, b'e' | b'E')) {
        Some(at) => (&text[..at], std::str::from_utf8(&text[at + 1..]).ok()?.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let point = mantissa.iter().position(|b| *b == b'.').unwrap_or(mantissa.len());
    let fraction = mantissa.get(point + 1..).unwrap_or(&[]);
    let whole = &mantissa[..point];
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }

    // The number of leading digits that fit the decimal's scale. The next digit determines rounding, and the rest are
    // only validated.
    let wanted = (whole.len() as i64).saturating_add(exponent as i64).saturating_add(scale as i64);
    let mut value = 0i128;
    let mut seen = 0i64;

    for byte in whole.iter().chain(fraction) {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        match seen.cmp(&wanted) {
            Ordering::Less => value = value.checked_mul(10)?.checked_add(digit as i128)?,
            Ordering::Equal if digit >= 5 => value = value.checked_add(1)?,
            _ => {}
        }
        seen += 1;
    }

    if value != 0 && seen < wanted {
        let up = usize::try_from(wanted - seen).ok().filter(|n| *n < POWERS.len())?;
        value = value.checked_mul(POWERS[up])?;
    }
    fits(value, precision).then_some(if negative { -value } else { value })
}

/// The kernel of `left op right` for decimals of any precision and scale.
pub(crate) fn binary(op: BinaryOp, left: &DataType, right: &DataType, ty: &DataType) -> Option<Kernel> {
    let (
        DataType::Decimal { scale: ls, .. },
        DataType::Decimal { scale: rs, .. },
        DataType::Decimal { precision, scale },
    ) = (left, right, ty)
    else {
        return None;
    };

    let ls = *ls as i32;
    let rs = *rs as i32;
    let precision = *precision;
    let scale = *scale as i32;
    let common = ls.max(rs);
    let finish = move |value: i256, at: i32| -> Result<i128, String> {
        let value = rescale256(value, at, scale);
        Ok(value.to_i128().filter(|v| fits(*v, precision)).unwrap_or(TOO_LARGE))
    };
    let wide = i256::from_i128;

    // A checked operation on two unscaled decimals. It serves the common case of equal scales and a result within i128;
    // all other cases use 256 bits.
    type Exact = fn(i128, i128) -> Option<i128>;
    let (quick, at): (Exact, i32) = match op {
        BinaryOp::Add => (i128::checked_add, common),
        BinaryOp::Sub => (i128::checked_sub, common),
        BinaryOp::Mul => (i128::checked_mul, ls + rs),
        BinaryOp::Div | BinaryOp::Mod => (|_, _| None, common),
        _ => return None,
    };

    let same = at == scale && (op == BinaryOp::Mul || ls == rs);
    let slow = move |a: i128, b: i128| -> Result<i128, String> {
        match op {
            BinaryOp::Mul => finish(wide(a).wrapping_mul(wide(b)), ls + rs),
            BinaryOp::Div if b == 0 => Err("division by zero".into()),
            BinaryOp::Div => {
                // The power of ten by which the unscaled dividend is multiplied, so that the quotient has the result's
                // scale. `ls` and `rs` are the operands' scales.
                let up = scale - ls + rs;
                let power = power256(up.unsigned_abs());
                if up < 0 {
                    // If the divisor overflows 256 bits, the quotient is 0.
                    let b = wide(b).checked_mul(power);
                    return finish(b.map_or(i256::ZERO, |b| divide_half_up(wide(a), b)), scale);
                }

                // If the dividend overflows 256 bits, no divisor can bring it back to 38 digits.
                match wide(a).checked_mul(power) {
                    Some(a) => finish(divide_half_up(a, wide(b)), scale),
                    None => Ok(TOO_LARGE),
                }
            }
            _ => {
                let a = rescale256(wide(a), ls, common);
                let b = rescale256(wide(b), rs, common);
                match op {
                    BinaryOp::Add => finish(a.wrapping_add(b), common),
                    BinaryOp::Sub => finish(a.wrapping_sub(b), common),
                    _ if b == i256::ZERO => Err("division by zero".into()),
                    _ => finish(a.wrapping_rem(b), common),
                }
            }
        }
    };

    let f = move |a: i128, b: i128| -> Result<i128, String> {
        if same
            && let Some(value) = quick(a, b)
            && fits(value, precision)
        {
            return Ok(value);
        }

        slow(a, b).map_err(|e| {
            let mut text = Vec::new();
            write(&mut text, a, ls as i8);
            text.extend_from_slice(format!(" {} ", op.symbol()).as_bytes());
            write(&mut text, b, rs as i8);
            format!("{}: {e}", String::from_utf8_lossy(&text))
        })
    };

    let ty = ty.clone();
    Some(Box::new(move |args, rows| {
        if CLUSTER && same && op == BinaryOp::Mul {
            // Factors of 64 bits take one instruction, and cannot overflow.
            let multiply = |a: i128, b: i128| match (i64::try_from(a), i64::try_from(b)) {
                (Ok(a), Ok(b)) if fits(i128::from(a) * i128::from(b), precision) => Ok(i128::from(a) * i128::from(b)),
                _ => f(a, b),
            };
            return null_if_too_large(try_zip::<Decimal128Type>(&args[0], &args[1], &ty, rows, multiply)?);
        }

        let array = try_zip::<Decimal128Type>(&args[0], &args[1], &ty, rows, f)?;
        null_if_too_large(array)
    }))
}

/// Sentinel for an overflowed result, which later becomes NULL. It is outside the range of any decimal.
const TOO_LARGE: i128 = i128::MIN;

fn null_if_too_large(array: ArrayRef) -> Result<ArrayRef, String> {
    let values = array.as_primitive::<Decimal128Type>().values();
    if !values.contains(&TOO_LARGE) {
        return Ok(array);
    }
    let refused = pack(values, |value| value == TOO_LARGE);
    // Replace the overflow marker with 0 in rows that become NULL: later operations also compute on NULL rows, and
    // would overflow on it.
    let cleared =
        array.as_primitive::<Decimal128Type>().unary::<_, Decimal128Type>(|v| if v == TOO_LARGE { 0 } else { v });
    let cleared = cleared.with_data_type(array.data_type().clone());
    arrow_select::nullif::nullif(&cleared, &BooleanArray::new(refused, None)).map_err(|e| e.to_string())
}
