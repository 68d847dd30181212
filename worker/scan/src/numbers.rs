//! Parses numbers whose start and end are known, by JSON's grammar without exponents.
//!
//! With AVX2, four numbers of up to eight characters are parsed at once. Other numbers, and all on other CPUs, are parsed
//! one by one, with eight characters in an integer.

use crate::ValueSpan;
use crate::short_number::{HIGH, ONES, ShortJsonNumber, eight_digits, parse_short_number};

/// Appends doubles until one is in another notation, and returns their number.
pub fn extend_doubles(values: &mut Vec<f64>, input: &[u8], spans: &[ValueSpan]) -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has the feature that the function is compiled for.
        return unsafe { avx2::extend_doubles(values, input, spans) };
    }
    extend(values, spans, |_| None, |span| number(input, span)?.to_f64())
}

/// Like [`extend_doubles`], for integers of 32 bits.
pub fn extend_i32(values: &mut Vec<i32>, input: &[u8], spans: &[ValueSpan]) -> usize {
    extend_integers(values, input, spans)
}

/// Like [`extend_doubles`], for integers of 64 bits.
pub fn extend_i64(values: &mut Vec<i64>, input: &[u8], spans: &[ValueSpan]) -> usize {
    extend_integers(values, input, spans)
}

/// Private, because a generic function is compiled at the optimization level of its caller's crate.
fn extend_integers<T: TryFrom<i64> + From<i32>>(values: &mut Vec<T>, input: &[u8], spans: &[ValueSpan]) -> usize {
    let one = |span| number(input, span)?.to_i64()?.try_into().ok();
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has the feature that the function is compiled for.
        return unsafe { avx2::extend_integers(values, input, spans, one) };
    }
    extend(values, spans, |_| None, one)
}

/// Counts the numbers before the first value that is none.
pub fn count_numbers(input: &[u8], spans: &[ValueSpan]) -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has the feature that the function is compiled for.
        return unsafe { avx2::count_numbers(input, spans) };
    }
    spans.iter().take_while(|span| number(input, **span).is_some()).count()
}

/// Appends values until `one` refuses one, and returns their number. `four` is a faster way that may give up.
#[inline(always)]
pub fn extend<T>(
    values: &mut Vec<T>,
    spans: &[ValueSpan],
    four: impl Fn(&[ValueSpan; 4]) -> Option<[T; 4]>,
    one: impl Fn(ValueSpan) -> Option<T>,
) -> usize {
    values.reserve(spans.len());
    let slots = &mut values.spare_capacity_mut()[..spans.len()];
    let mut count = 0;
    'values: while count < spans.len() {
        if let Some(parsed) = spans[count..].first_chunk().and_then(&four) {
            slots[count..count + 4].iter_mut().zip(parsed).for_each(|(slot, value)| _ = slot.write(value));
            count += 4;
            continue;
        }
        for span in spans[count..].iter().take(16) {
            let Some(value) = one(*span) else { break 'values };
            slots[count].write(value);
            count += 1;
        }
    }

    // SAFETY: the loop has initialized `count` values after the old ones, within the capacity.
    unsafe { values.set_len(values.len() + count) };
    count
}

/// Parses a number by JSON's grammar, without an exponent. Up to eight characters take no branch on their digits.
#[inline(always)]
pub fn number(input: &[u8], (start, end): ValueSpan) -> Option<ShortJsonNumber> {
    let negative = input[start as usize] == b'-';
    let first = start as usize + usize::from(negative);
    let length = (end as usize).wrapping_sub(first);
    let (1..=8, Some(word)) = (length, input.get(first..).and_then(<[u8]>::first_chunk)) else {
        if let Some(mantissa) = long_integer(&input[..end as usize], length) {
            return Some(ShortJsonNumber { negative, mantissa, decimals: 0 });
        }
        let (parsed, parsed_end) = parse_short_number(input, start as usize)?;
        return (parsed_end == end as usize).then_some(parsed);
    };

    // The last character goes to the highest byte, so that the unused bytes are leading zeros.
    let digits = (u64::from_le_bytes(*word) ^ (ONES * u64::from(b'0'))) << (64 - 8 * length);
    // The lowest bit of each byte that is no digit. Only a point may be such.
    let point = ((digits.wrapping_add(ONES * 0x76) | digits) & HIGH) >> 7;
    let has_point = usize::from(point != 0);
    let before_point = point.saturating_sub(1);
    let decimals = (point.leading_zeros() as usize / 8) % 8;
    let whole = length - decimals - has_point;
    let is_valid = (point & before_point == 0)
        & (digits & (point * 0xff) == point * u64::from(b'.' ^ b'0'))
        & (decimals >= has_point)
        & ((whole == 1) | (whole > 1) & (word[0] != b'0'));
    let digits = (digits & before_point) << 8 | digits & !(before_point | (point * 0xff));
    is_valid.then(|| ShortJsonNumber { negative, mantissa: eight_digits(digits), decimals })
}

/// Parses the last `length` bytes if they are 9 to 16 digits, as most timestamps are.
#[inline(always)]
fn long_integer(text: &[u8], length: usize) -> Option<u64> {
    let (9..=16, Some(last)) = (length, text.last_chunk::<16>()) else { return None };
    let digits = u128::from_le_bytes(*last) ^ u128::from_le_bytes([b'0'; 16]);
    let high = digits as u64 & u64::MAX << (128 - 8 * length);
    let low = (digits >> 64) as u64;
    let others = (high.wrapping_add(ONES * 0x76) | high | low.wrapping_add(ONES * 0x76) | low) & HIGH;
    (others == 0 && last[16 - length] != b'0').then(|| eight_digits(high) * 100_000_000 + eight_digits(low))
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use super::{ValueSpan, extend, number};
    use std::arch::x86_64::*;

    /// Four valid numbers. Each has 64 bits of each vector, with its last character in the highest byte.
    struct FourNumbers {
        /// The value of each digit, and 0 in all other bytes.
        digits: __m256i,
        /// All bits of the byte that has the point, if any.
        point: __m256i,
        /// All bits if there is no minus sign.
        is_positive: __m256i,
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn check(input: &[u8], spans: &[ValueSpan; 4]) -> Option<FourNumbers> {
        let word = |at: usize| {
            let bytes = input.get((spans[at].1 as usize).wrapping_sub(8)..)?.first_chunk()?;
            Some(i64::from_le_bytes(*bytes))
        };
        let text = _mm256_setr_epi64x(word(0)?, word(1)?, word(2)?, word(3)?);
        let half = |at: usize| i64::from(spans[at].0) | i64::from(spans[at].1) << 32;
        let spans = _mm256_setr_epi64x(half(0), half(1), half(2), half(3));
        let lengths = _mm256_srli_epi64::<32>(_mm256_sub_epi32(spans, _mm256_slli_epi64::<32>(spans)));
        let zero = _mm256_setzero_si256();
        let all = _mm256_set1_epi8(-1);
        let is = |byte: u8| _mm256_cmpeq_epi8(text, _mm256_set1_epi8(byte as i8));
        let lowest_byte = |bytes| _mm256_andnot_si256(_mm256_slli_epi64::<8>(bytes), bytes);

        // A shift by 64 or more gives 0, so an empty or a long value has no bytes.
        let bytes = _mm256_sllv_epi64(all, _mm256_sub_epi64(_mm256_set1_epi64x(64), _mm256_slli_epi64::<3>(lengths)));
        let minus = _mm256_and_si256(is(b'-'), lowest_byte(bytes));
        let bytes = _mm256_andnot_si256(minus, bytes);
        let first = lowest_byte(bytes);
        let point = _mm256_and_si256(is(b'.'), bytes);
        let digits = _mm256_and_si256(_mm256_xor_si256(text, _mm256_set1_epi8(b'0' as i8)), bytes);
        let digits = _mm256_andnot_si256(point, digits);

        let faults = [
            _mm256_cmpeq_epi64(bytes, zero),
            _mm256_subs_epu8(digits, _mm256_set1_epi8(9)),
            // A second point, and a point at either end.
            _mm256_and_si256(_mm256_and_si256(point, _mm256_add_epi64(point, all)), _mm256_set1_epi8(1)),
            _mm256_and_si256(point, _mm256_or_si256(first, _mm256_slli_epi64::<56>(all))),
            // A digit after a leading zero.
            _mm256_andnot_si256(point, _mm256_slli_epi64::<8>(_mm256_and_si256(is(b'0'), first))),
        ];

        let faults = faults.into_iter().fold(zero, |any, fault| _mm256_or_si256(any, fault));
        let is_positive = _mm256_cmpeq_epi64(minus, zero);
        (_mm256_testz_si256(faults, faults) == 1).then_some(FourNumbers { digits, point, is_positive })
    }

    /// The values of two vectors of four numbers with eight digits each.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn values_of(first: __m256i, second: __m256i) -> (__m128i, __m128i) {
        let twos = |digits| _mm256_maddubs_epi16(digits, _mm256_set1_epi16(1 << 8 | 10));
        let fours = |digits| _mm256_madd_epi16(twos(digits), _mm256_set1_epi32(1 << 16 | 100));
        let eights =
            _mm256_madd_epi16(_mm256_packus_epi32(fours(first), fours(second)), _mm256_set1_epi32(1 << 16 | 10_000));
        let ordered = _mm256_permute4x64_epi64::<0b11_01_10_00>(eights);
        (_mm256_castsi256_si128(ordered), _mm256_extracti128_si256::<1>(ordered))
    }

    #[target_feature(enable = "avx2")]
    pub fn extend_doubles(values: &mut Vec<f64>, input: &[u8], spans: &[ValueSpan]) -> usize {
        let four = |spans: &[ValueSpan; 4]| {
            let FourNumbers { digits, point, is_positive } = check(input, spans)?;
            let is_whole = _mm256_cmpeq_epi64(point, _mm256_setzero_si256());
            // A 1 in the place of the point, or of the last digit, is the power of ten to divide by.
            let unit = _mm256_and_si256(_mm256_or_si256(point, _mm256_slli_epi64::<56>(is_whole)), _mm256_set1_epi8(1));
            let before_point = _mm256_andnot_si256(is_whole, _mm256_sub_epi64(unit, _mm256_set1_epi64x(1)));
            let moved = _mm256_slli_epi64::<8>(_mm256_and_si256(digits, before_point));
            let (mantissa, divisor) =
                values_of(_mm256_or_si256(moved, _mm256_andnot_si256(before_point, digits)), unit);
            let magnitude = _mm256_div_pd(_mm256_cvtepi32_pd(mantissa), _mm256_cvtepi32_pd(divisor));
            let sign = _mm256_andnot_pd(_mm256_castsi256_pd(is_positive), _mm256_set1_pd(-0.0));
            // SAFETY: both types are four doubles.
            Some(unsafe { std::mem::transmute::<__m256d, [f64; 4]>(_mm256_or_pd(magnitude, sign)) })
        };
        extend(values, spans, four, |span| number(input, span)?.to_f64())
    }

    #[target_feature(enable = "avx2")]
    pub fn extend_integers<T: From<i32>>(
        values: &mut Vec<T>,
        input: &[u8],
        spans: &[ValueSpan],
        one: impl Fn(ValueSpan) -> Option<T>,
    ) -> usize {
        let four = |spans: &[ValueSpan; 4]| {
            let FourNumbers { digits, point, is_positive } = check(input, spans)?;
            let (plus, minus) =
                values_of(_mm256_and_si256(is_positive, digits), _mm256_andnot_si256(is_positive, digits));
            // SAFETY: both types are four integers of 32 bits.
            let integers = unsafe { std::mem::transmute::<__m128i, [i32; 4]>(_mm_sub_epi32(plus, minus)) };
            (_mm256_testz_si256(point, point) == 1).then(|| integers.map(T::from))
        };
        extend(values, spans, four, one)
    }

    #[target_feature(enable = "avx2")]
    pub fn count_numbers(input: &[u8], spans: &[ValueSpan]) -> usize {
        let four = |spans: &[ValueSpan; 4]| check(input, spans).map(|_| [(); 4]);
        extend(&mut Vec::new(), spans, four, |span| number(input, span).map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every text of up to five characters that matter, alone and after more digits, in each of the four places.
    #[test]
    fn numbers_agree_with_the_general_parser() {
        let mut texts = vec![String::new()];
        for at in 0..(0..5).map(|length| 7usize.pow(length)).sum() {
            texts.extend(['0', '1', '9', '-', '.', ':', '/'].map(|last| format!("{}{last}", texts[at])));
        }
        for (case, text) in texts.iter().enumerate() {
            for lead in ["", "765", "-8765", "87654321098"] {
                let (mut input, mut spans, place) = (b"-0.9-0.9-0.9-0.9".to_vec(), Vec::new(), case % 4);
                for at in 0..4 {
                    let start = input.len() as u32;
                    input.extend(if at == place { format!("{lead}{text}") } else { "-42".into() }.bytes());
                    spans.push((start, input.len() as u32));
                    input.push(b',');
                }
                let general = parse_short_number(&input, spans[place].0 as usize)
                    .and_then(|(parsed, end)| (end == spans[place].1 as usize).then_some(parsed));
                let what = format!("{lead}{text} at {place}");
                assert_eq!(count_numbers(&input, &spans), if general.is_some() { 4 } else { place }, "{what}");
                let (mut doubles, mut integers) = (Vec::new(), Vec::<i64>::new());
                extend_doubles(&mut doubles, &input, &spans);
                extend_integers(&mut integers, &input, &spans);
                let double = general.as_ref().and_then(ShortJsonNumber::to_f64);
                assert_eq!(doubles.get(place).copied().map(f64::to_bits), double.map(f64::to_bits), "{what}");
                assert_eq!(integers.get(place).copied(), general.and_then(|number| number.to_i64()), "{what}");
                assert!((0..doubles.len()).all(|at| at == place || doubles[at] == -42.0), "{what}");
                assert!((0..integers.len()).all(|at| at == place || integers[at] == -42), "{what}");
            }
        }
    }
}
