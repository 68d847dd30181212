//! Parses one number by JSON's grammar, with eight digits at a time in an integer.

/// A parsed JSON number of at most 18 digits. Its value is `mantissa` / 10^`decimals`.
pub struct ShortJsonNumber {
    pub negative: bool,
    pub mantissa: u64,
    pub decimals: usize,
}

/// The largest integer up to which `f64` is exact. Dividing such an integer by an exact power of ten (up to 10^22;
/// 10^10 for `f32`) gives the correctly rounded float.
const EXACT_F64: u64 = 1 << 53;
const EXACT_F32: u64 = 1 << 24;

/// The conversions return None where they would not be exact, or not correctly rounded.
impl ShortJsonNumber {
    #[inline(always)]
    pub fn to_f64(&self) -> Option<f64> {
        let magnitude = self.mantissa as i64 as f64 / POW10[self.decimals] as i64 as f64;
        (self.mantissa <= EXACT_F64).then_some(f64::from_bits(magnitude.to_bits() | u64::from(self.negative) << 63))
    }

    #[inline(always)]
    pub fn to_f32(&self) -> Option<f32> {
        let magnitude = self.mantissa as i64 as f32 / POW10[self.decimals] as i64 as f32;
        (self.mantissa <= EXACT_F32 && self.decimals <= 10).then_some(if self.negative {
            -magnitude
        } else {
            magnitude
        })
    }

    #[inline(always)]
    pub fn to_i64(&self) -> Option<i64> {
        let number = self.mantissa as i64;
        (self.decimals == 0).then_some(if self.negative { -number } else { number })
    }

    /// The unscaled value of a DECIMAL(precision, scale).
    #[inline(always)]
    pub fn to_decimal(&self, precision: u8, scale: i8) -> Option<i128> {
        let factor = POW10.get(usize::try_from(scale).ok()?.checked_sub(self.decimals)?)?;
        let magnitude = self.mantissa.checked_mul(*factor)?;
        let fits = POW10.get(usize::from(precision)).is_none_or(|limit| magnitude < *limit);
        fits.then_some(if self.negative { -i128::from(magnitude) } else { i128::from(magnitude) })
    }
}

const POW10: [u64; 20] = {
    let mut table = [1; 20];
    let mut i = 1;
    while i < 20 {
        table[i] = table[i - 1] * 10;
        i += 1;
    }
    table
};

pub const ONES: u64 = 0x0101_0101_0101_0101;
pub const HIGH: u64 = 0x8080_8080_8080_8080;

/// Parses a number of at most 18 digits without an exponent, and returns it with its end. None for anything else.
#[inline(always)]
pub fn parse_short_number(input: &[u8], at: usize) -> Option<(ShortJsonNumber, usize)> {
    let negative = input.get(at) == Some(&b'-');
    let start = at + negative as usize;
    let (mut mantissa, count) = digits(input, start);
    if count == 0 || count > 18 || (count > 1 && input[start] == b'0') {
        return None;
    }

    let mut end = start + count;
    let mut decimals = 0;
    let mut next = input.get(end).copied();
    if next == Some(b'.') {
        let fraction;
        (fraction, decimals) = digits(input, end + 1);
        if decimals == 0 || decimals + count > 18 {
            return None;
        }
        mantissa = mantissa * POW10[decimals] + fraction;
        end += 1 + decimals;
        next = input.get(end).copied();
    }

    if matches!(next, Some(b'e' | b'E')) {
        return None;
    }
    Some((ShortJsonNumber { negative, mantissa, decimals }, end))
}

#[inline(always)]
pub fn read_word(input: &[u8], at: usize) -> Option<u64> {
    let bytes = input.get(at..at + 8)?;
    Some(u64::from_le_bytes(bytes.try_into().expect("eight bytes")))
}

/// The value of eight digits; each byte of `digits` is 0 to 9, and the first digit is the lowest byte.
#[inline(always)]
pub(crate) fn eight_digits(digits: u64) -> u64 {
    let pairs = digits.wrapping_mul(10).wrapping_add(digits >> 8);
    let low = (pairs & 0x0000_00ff_0000_00ff).wrapping_mul(0x000f_4240_0000_0064);
    let high = ((pairs >> 16) & 0x0000_00ff_0000_00ff).wrapping_mul(0x0000_2710_0000_0001);
    low.wrapping_add(high) >> 32
}

/// The run of digits at `at`: its value (of about the last 19 digits, if there are more) and its length.
#[inline(always)]
fn digits(input: &[u8], mut at: usize) -> (u64, usize) {
    let start = at;
    let mut value = 0u64;
    while let Some(word) = read_word(input, at) {
        let digits = word ^ (ONES * b'0' as u64);
        let other = (digits.wrapping_add(ONES * 0x76) | digits) & HIGH;
        if other != 0 {
            let count = other.trailing_zeros() as usize / 8;
            if count > 0 {
                // Fewer than eight digits are left: shift them so that the unused bytes become leading zeros.
                value = value.wrapping_mul(POW10[count]).wrapping_add(eight_digits(digits << (64 - 8 * count)));
            }
            return (value, at + count - start);
        }
        value = value.wrapping_mul(POW10[8]).wrapping_add(eight_digits(digits));
        at += 8;
    }

    while let Some(byte @ b'0'..=b'9') = input.get(at) {
        value = value.wrapping_mul(10).wrapping_add((byte - b'0') as u64);
        at += 1;
    }
    (value, at - start)
}

/// Sets the highest bit of each byte that is a quote, a backslash or a control character. Bytes after the first such one
/// may be marked wrongly.
#[inline(always)]
pub fn special_bytes(word: u64) -> u64 {
    let quote = word ^ (ONES * b'"' as u64);
    let back = word ^ (ONES * b'\\' as u64);
    (quote.wrapping_sub(ONES) & !quote | back.wrapping_sub(ONES) & !back | word.wrapping_sub(ONES * 0x20) & !word)
        & HIGH
}
