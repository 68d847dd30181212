//! Integers with seven bits per byte, the lowest first: protobuf's varints, Avro's longs, the lengths of MQTT.

/// Reads the first varint and returns it with its length. None if it is incomplete, or has more than 64 bits.
#[inline]
pub fn read(input: &[u8]) -> Option<(u64, usize)> {
    let mut value = 0;
    for (place, byte) in input.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * place);
        if *byte < 0x80 {
            return (place < 9 || *byte <= 1).then_some((value, place + 1));
        }
    }
    None
}

#[inline]
pub fn write(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Zigzag-encodes a number: the lowest bit is the sign, so that small negative numbers are short.
pub const fn zigzag(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

#[inline(always)]
pub const fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
