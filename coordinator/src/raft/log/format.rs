//! The format record: the log's layout version and the node that owns it. It is read before anything else. Value:
//! version u32, node id u64.

use super::seal::{seal, unknown, unseal};
use bytes::Buf;
use ef_proto::error::Error;

pub const KEY: &[u8] = b"format";
/// The format version. Must be incremented for any change that an older version would misread.
pub const VERSION: u32 = 1;
const WHAT: &str = "the format record";

pub fn encode(node: u64) -> Vec<u8> {
    seal(KEY, [&VERSION.to_be_bytes()[..], &node.to_be_bytes()].concat())
}

/// Returns the id of the node that owns the log. Fails with Invalid for another format version.
pub fn decode(value: &[u8]) -> Result<u64, Error> {
    let mut payload = unseal(KEY, value, WHAT)?;
    let version = payload.try_get_u32().ok().ok_or_else(|| unknown(WHAT))?;
    if version != VERSION {
        return Err(Error::invalid(format!(
            "the log has format {version}, but this version of EdgeFlow reads format {VERSION}"
        )));
    }
    payload.try_get_u64().ok().filter(|_| payload.is_empty()).ok_or_else(|| unknown(WHAT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::error::ErrorCode;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn node_reads_back(node: u64) {
            prop_assert_eq!(decode(&encode(node)), Ok(node));
        }
    }

    #[test]
    fn other_version_is_distinguished_from_corruption() {
        let other = seal(KEY, [&2u32.to_be_bytes()[..], b"whatever comes"].concat());
        assert_eq!(decode(&other).map_err(|e| e.code), Err(ErrorCode::Invalid));
        let long = seal(KEY, [&VERSION.to_be_bytes()[..], b"123456789"].concat());
        for damaged in [&b""[..], &b"12345"[..], &seal(KEY, vec![0; 3])[..], &long[..]] {
            assert_eq!(decode(damaged).map_err(|e| e.code), Err(ErrorCode::Corrupt));
        }
    }
}
