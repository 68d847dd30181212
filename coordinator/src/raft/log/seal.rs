//! A checksum on each stored value that also covers its key, so that damaged or misplaced bytes are never mistaken for
//! entries. RocksDB has its own checksums; this one also covers errors in the layers on top of it.

use ef_proto::error::Error;

const SEAL_BYTES: usize = 4;

fn checksum(key: &[u8], payload: &[u8]) -> [u8; SEAL_BYTES] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(payload);
    crc.finalize().to_be_bytes()
}

/// Appends the checksum to `payload`, giving the value to store.
pub fn seal(key: &[u8], mut payload: Vec<u8>) -> Vec<u8> {
    let checksum = checksum(key, &payload);
    payload.extend(checksum);
    payload
}

/// Verifies a stored value and returns its payload. `what` names the value in the error.
pub fn unseal<'a>(key: &[u8], value: &'a [u8], what: &str) -> Result<&'a [u8], Error> {
    let sealed = value.split_last_chunk().filter(|(payload, seal)| checksum(key, payload) == **seal);
    let (payload, _) = sealed.ok_or_else(|| Error::corrupt(format!("{what} does not match its checksum")))?;
    Ok(payload)
}

/// The error for a value with a valid checksum that cannot be decoded: it is not damaged, but was written by something else.
pub fn unknown(what: &str) -> Error {
    Error::corrupt(format!("{what} has an unknown format"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_flipped_bit_and_any_other_key_is_noticed(
            key: Vec<u8>,
            payload: Vec<u8>,
            at: prop::sample::Index,
            bit in 0..8u32,
        ) {
            let value = seal(&key, payload.clone());
            prop_assert_eq!(unseal(&key, &value, "it").expect("unchanged"), &payload);
            let mut damaged = value.clone();
            damaged[at.index(value.len())] ^= 1u8 << bit;
            prop_assert!(unseal(&key, &damaged, "it").is_err());
            let other = [&key[..], b"x"].concat();
            prop_assert!(unseal(&other, &value, "it").is_err());
        }
    }

    #[test]
    fn value_shorter_than_a_checksum_is_damaged() {
        let error = unseal(b"key", &[1, 2, 3], "entry 7").expect_err("too short");
        assert_eq!(error.message, "entry 7 does not match its checksum");
    }
}
