//! Prints doubles of ordinary size in plain notation, with the fewest digits that are read back as the same value.

/// The magnitudes that Java, and every format, prints without an exponent.
const PLAIN: std::ops::Range<f64> = 1e-3..1e7;

/// Appends a double from 0.001 to 10 million, always with a fraction. Returns false, and appends nothing, for any other.
#[inline]
pub fn write_plain_double(out: &mut Vec<u8>, value: f64) -> bool {
    if !PLAIN.contains(&value.abs()) {
        return false;
    }

    // Most measurements have few decimals. Two numbers of at most 15 digits are never the same double, so if this one
    // is read back as the value, it is the shortest without its trailing zeros.
    let scaled = (value.abs() * 1e8 + 0.5) as i64;
    if scaled as f64 / 1e8 != value.abs() {
        out.extend_from_slice(ryu::Buffer::new().format_finite(value).as_bytes());
        return true;
    }

    let whole = eight_digits(scaled as u64 / 100_000_000);
    let fraction = eight_digits(scaled as u64 % 100_000_000);
    let leading = (whole | 1 << 56).trailing_zeros() as usize / 8;
    let trailing = (fraction | 1).leading_zeros() as usize / 8;
    let mut put = |bytes: u64, unused: usize| {
        out.extend_from_slice(&bytes.to_le_bytes());
        out.truncate(out.len() - unused);
    };
    const ZEROS: u64 = u64::from_le_bytes([b'0'; 8]);
    put(b'-'.into(), 7 + usize::from(value > 0.0));
    put((whole + ZEROS) >> (8 * leading), leading);
    put(b'.'.into(), 7);
    put(fraction + ZEROS, trailing);
    true
}

/// The digits of a number below 10^8, one in each byte, with the first digit in the lowest.
#[inline(always)]
fn eight_digits(number: u64) -> u64 {
    let fours = (number / 10_000) | (number % 10_000) << 32;
    // The multiplications and shifts divide each part by 100, and then by 10.
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007f_0000_007f;
    let twos = hundreds | (fours - hundreds * 100) << 16;
    let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | (twos - tens * 10) << 8
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn plain_doubles_have_the_digits_of_the_standard_library() {
        let mut rng = SmallRng::seed_from_u64(1);
        let edges = [0.0, 1e-3, 1e7, 9_999_999.999_999_99, 1.0, 0.1 + 0.2, f64::NAN, f64::INFINITY, 1e7f64.next_down()];
        let random = (0..200_000).map(|_| {
            let digits = rng.random_range(1..18);
            let value = rng.random_range(0..10u64.pow(digits)) as f64 / 10f64.powi(rng.random_range(0..12));
            if rng.random_bool(0.1) { value.next_up() } else { value }
        });
        for value in edges.into_iter().chain(random).flat_map(|value| [value, -value]) {
            let mut out = b"x".to_vec();
            let is_plain = write_plain_double(&mut out, value);
            assert_eq!(is_plain, (1e-3..1e7).contains(&value.abs()));
            assert_eq!(String::from_utf8_lossy(&out), if is_plain { format!("x{value:?}") } else { "x".into() });
        }
    }
}
