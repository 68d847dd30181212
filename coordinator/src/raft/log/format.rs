//! The format record: the log's layout version and the node that owns it. It is read before anything else. Value:
//! version u32, node id u64.

use super::seal::{seal, unknown, unseal};
use bytes::Buf;
use ef_proto::error::Error;

pub const KEY: &[u8] = b"format";
/// The format of a log that has only ever had its first voter. A change that an older version would misread needs a new format.
pub const SINGLE: u32 = 1;
/// The format of any other log: it may have entries that change the members.
pub const GROUP: u32 = 2;
const WHAT: &str = "the format record";

pub fn encode(version: u32, node: u64) -> Vec<u8> {
    seal(KEY, [&version.to_be_bytes()[..], &node.to_be_bytes()].concat())
}

/// Returns the id of the node that owns the log. Fails with Invalid for another format version.
pub fn decode(value: &[u8]) -> Result<u64, Error> {
    let mut payload = unseal(KEY, value, WHAT)?;
    let version = payload.try_get_u32().ok().ok_or_else(|| unknown(WHAT))?;
    if !(SINGLE..=GROUP).contains(&version) {
        return Err(Error::invalid(format!(
            "the log has format {version}, but this version of EdgeFlow reads formats {SINGLE} and {GROUP}"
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
            prop_assert_eq!([SINGLE, GROUP].map(|version| decode(&encode(version, node))), [Ok(node), Ok(node)]);
        }
    }

    #[test]
    fn other_version_is_distinguished_from_corruption() {
        let other = seal(KEY, [&3u32.to_be_bytes()[..], b"whatever comes"].concat());
        assert_eq!(decode(&other).map_err(|e| e.code), Err(ErrorCode::Invalid));
        let long = seal(KEY, [&SINGLE.to_be_bytes()[..], b"123456789"].concat());
        for damaged in [&b""[..], &b"12345"[..], &seal(KEY, vec![0; 3])[..], &long[..]] {
            assert_eq!(decode(damaged).map_err(|e| e.code), Err(ErrorCode::Corrupt));
        }
    }
}
