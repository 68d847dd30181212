//! Finds the line ends of a text, and its delimiters outside double quotes, 64 bytes at a time.
//!
//! x86-64 uses AVX2 if the CPU has it and SSE2 otherwise. ARM64 uses NEON, which all such CPUs have. Other CPUs compare
//! eight bytes at a time in an integer.

type Block = [u8; 64];

/// Writes to `starts` a 0 and then the position after each separator, until at least `wanted` are found or the input
/// ends. Returns the number of separators; later entries of `starts` have no meaning.
pub fn find(input: &[u8], delimiter: u8, wanted: usize, starts: &mut Vec<u32>) -> usize {
    starts.resize(starts.len().max(wanted + 65), 0);
    #[cfg(target_arch = "x86_64")]
    if x86::has_avx2() {
        // SAFETY: the CPU has the features that the function is compiled for.
        return unsafe { x86::scan_avx2(input, delimiter, wanted, starts) };
    }
    scan(input, delimiter, wanted, starts, baseline)
}

/// Returns a bit for each byte of the block that equals the given one.
#[inline(always)]
pub fn positions_of(block: &Block, byte: u8) -> u64 {
    baseline(block, byte)
}

/// `equal` returns a bit for each byte of a block that equals the given one.
#[inline(always)]
fn scan(input: &[u8], delimiter: u8, wanted: usize, starts: &mut [u32], equal: impl Fn(&Block, u8) -> u64) -> usize {
    let (blocks, tail) = input.as_chunks();
    // The padding is neither a delimiter, nor a quote, nor a line end.
    let mut last = [if delimiter == 0 { 1 } else { 0 }; 64];
    last[..tail.len()].copy_from_slice(tail);

    // `in_quotes` has all bits set if the previous block ended inside quotes.
    let mut found = 0;
    let mut in_quotes = 0u64;
    for number in 0..=blocks.len() {
        let block = blocks.get(number).unwrap_or(&last);
        let quoted = prefix_xor(equal(block, b'"')) ^ in_quotes;
        in_quotes = ((quoted as i64) >> 63) as u64;
        let mut bits = equal(block, delimiter) & !quoted | equal(block, b'\n');
        let base = 64 * number as u32 + 1;
        let count = bits.count_ones() as usize;

        // Writing eight positions, whether there are so many or not, avoids a mispredicted branch for each block.
        for eight in starts[found + 1..found + 65].as_chunks_mut::<8>().0 {
            for start in eight {
                *start = base + bits.trailing_zeros();
                bits &= bits.wrapping_sub(1);
            }
            if bits == 0 {
                break;
            }
        }

        found += count;
        if found >= wanted {
            break;
        }
    }
    found
}

/// Sets each bit to the parity of all bits up to it.
#[inline(always)]
fn prefix_xor(mut bits: u64) -> u64 {
    bits ^= bits << 1;
    bits ^= bits << 2;
    bits ^= bits << 4;
    bits ^= bits << 8;
    bits ^= bits << 16;
    bits ^ bits << 32
}

#[cfg(target_arch = "x86_64")]
use x86::equal_sse2 as baseline;

#[cfg(target_arch = "x86_64")]
mod x86 {
    use super::Block;
    use std::arch::x86_64::*;

    pub fn has_avx2() -> bool {
        is_x86_feature_detected!("avx2") && is_x86_feature_detected!("bmi1") && is_x86_feature_detected!("popcnt")
    }

    #[target_feature(enable = "avx2,bmi1,popcnt")]
    pub fn scan_avx2(input: &[u8], delimiter: u8, wanted: usize, starts: &mut [u32]) -> usize {
        super::scan(input, delimiter, wanted, starts, |block, byte| {
            // SAFETY: both loads are within the block, and need no alignment.
            let [low, high] = [0, 32].map(|at| unsafe { _mm256_loadu_si256(block[at..].as_ptr().cast()) });
            let bits =
                |half| u64::from(_mm256_movemask_epi8(_mm256_cmpeq_epi8(half, _mm256_set1_epi8(byte as i8))) as u32);
            bits(low) | bits(high) << 32
        })
    }

    #[inline(always)]
    pub fn equal_sse2(block: &Block, byte: u8) -> u64 {
        // SAFETY: every x86-64 CPU has SSE2. The loads are within the block, and need no alignment.
        let bits = |at: usize| unsafe {
            let equal = _mm_cmpeq_epi8(_mm_loadu_si128(block[at..].as_ptr().cast()), _mm_set1_epi8(byte as i8));
            u64::from(_mm_movemask_epi8(equal) as u16) << at
        };
        bits(0) | bits(16) | bits(32) | bits(48)
    }
}

#[cfg(all(target_arch = "aarch64", target_endian = "little"))]
#[inline(always)]
fn baseline(block: &Block, byte: u8) -> u64 {
    use std::arch::aarch64::*;
    // SAFETY: every ARM64 CPU has NEON. The loads are within the block, and need no alignment.
    unsafe {
        // NEON cannot collect one bit of each byte. So give each byte the value of its bit, and add up eight neighbours.
        let weights = vreinterpretq_u8_u64(vdupq_n_u64(0x8040_2010_0804_0201));
        let bits = |at: usize| vandq_u8(vceqq_u8(vld1q_u8(block[at..].as_ptr()), vdupq_n_u8(byte)), weights);
        let sums = vpaddq_u8(vpaddq_u8(bits(0), bits(16)), vpaddq_u8(bits(32), bits(48)));
        vgetq_lane_u64::<0>(vreinterpretq_u64_u8(vpaddq_u8(sums, sums)))
    }
}

#[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", target_endian = "little"))))]
use equal_portable as baseline;

#[cfg(any(test, not(any(target_arch = "x86_64", all(target_arch = "aarch64", target_endian = "little")))))]
#[inline(always)]
fn equal_portable(block: &Block, byte: u8) -> u64 {
    const LOW_BITS: u64 = u64::from_le_bytes([0x7f; 8]);
    block.as_chunks().0.iter().rev().fold(0, |bits, word| {
        let other = u64::from_le_bytes(*word) ^ u64::from_le_bytes([byte; 8]);
        let high_bits = !(((other & LOW_BITS) + LOW_BITS) | other | LOW_BITS);
        // The multiplication moves the highest bit of each byte into the highest byte.
        bits << 8 | (high_bits >> 7).wrapping_mul(0x0102_0408_1020_4080) >> 56
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instruction_set_finds_the_separators_of_a_bytewise_scan() {
        let mut seed = 1u32;
        for (length, delimiter) in (0..300).flat_map(|length| [b',', 0, 0xa7].map(|delimiter| (length, delimiter))) {
            let mut next = || {
                seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                [delimiter, delimiter, b'\n', b'"', b'a', 0xff, 1, 0x80][(seed >> 24) as usize % (1 + length % 8)]
            };
            let input: Vec<u8> = (0..length).map(|_| next()).collect();
            let (mut expected, mut in_quotes) = (vec![0], false);
            for (byte, after) in input.iter().zip(1..) {
                in_quotes ^= *byte == b'"';
                expected.extend((*byte == b'\n' || *byte == delimiter && !in_quotes).then_some(after));
            }
            let mut starts = Vec::new();
            let found = find(&input, delimiter, 300, &mut starts);
            assert_eq!(starts[..=found], expected, "{input:?}");
            for equal in [baseline, equal_portable] {
                starts.fill(0);
                let found = scan(&input, delimiter, 300, &mut starts, equal);
                assert_eq!(starts[..=found], expected, "{input:?}");
            }
        }
    }
}
