//! A checksum for small text files, such as JSON, in which a flipped bit would otherwise be just another value.
//!
//! It is the CRC-32 of the content, appended as 32 spaces and tabs. So the file stays valid JSON, also for releases
//! that know no checksum, and their files are accepted without one.

const BITS: usize = 32;
const ZERO: u8 = b' ';
const ONE: u8 = b'\t';

pub fn append_checksum(mut content: Vec<u8>) -> Vec<u8> {
    let checksum = encode_checksum(&content);
    content.extend_from_slice(&checksum);
    content
}

/// Returns the content of a file, or None if it does not match its checksum. The caller must still parse it: a file
/// whose checksum was cut off or overwritten looks like one that never had any.
pub fn verify_checksum(file: &[u8]) -> Option<&[u8]> {
    match file.split_last_chunk::<BITS>() {
        Some((content, checksum)) if checksum.iter().all(|byte| matches!(*byte, ZERO | ONE)) => {
            (*checksum == encode_checksum(content)).then_some(content)
        }
        _ => Some(file),
    }
}

fn encode_checksum(content: &[u8]) -> [u8; BITS] {
    let crc = crc32fast::hash(content);
    std::array::from_fn(|bit| if (crc >> bit) & 1 == 0 { ZERO } else { ONE })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: &[u8] = br#"{"generation":7,"starts":[{"id":12345,"from":100}]}"#;

    #[test]
    fn no_flipped_bit_of_the_content_goes_unseen() {
        let file = append_checksum(CONTENT.to_vec());
        assert_eq!(verify_checksum(&file), Some(CONTENT));
        assert_eq!(file.trim_ascii_end(), CONTENT);

        for bit in 0..8 * CONTENT.len() {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify_checksum(&damaged), None, "bit {bit}");
        }
    }

    #[test]
    fn file_of_an_earlier_release_is_accepted() {
        assert_eq!(verify_checksum(CONTENT), Some(CONTENT));
    }
}
