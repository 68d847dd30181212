//! Chooses a channel's compression, based on the network between its two workers.

use crate::codec::BatchCompression;
use crate::error::{Error, Result};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The job option that selects the compression between workers: `auto` (the default), `none`, `lz4` or `zstd`.
pub const KEY: &str = "exchange.compression";

/// The compression for a channel from the worker at the data address `own` to the worker at `peer`. `auto` chooses lz4
/// for all channels between machines: compressing costs less time than sending the bytes that it saves.
pub fn choose_compression(config: &BTreeMap<String, String>, own: &str, peer: &str) -> Result<BatchCompression> {
    match config.get(KEY).map(String::as_str) {
        None | Some("auto") if is_same_host(own, peer) => Ok(BatchCompression::None),
        None | Some("auto" | "lz4") => Ok(BatchCompression::Lz4),
        Some("none") => Ok(BatchCompression::None),
        Some("zstd") => Ok(BatchCompression::Zstd),
        Some(other) => {
            Err(Error::invalid(format!("'{KEY}' = '{other}'; 'auto', 'none', 'lz4' and 'zstd' are accepted")))
        }
    }
}

fn is_same_host(own: &str, peer: &str) -> bool {
    let own = host_of_address(own);
    let peer = host_of_address(peer);
    let loopback = peer == "localhost" || peer.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    loopback || own == peer
}

fn host_of_address(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_compressed_between_machines_or_as_configured() {
        let auto = |own, peer| choose_compression(&BTreeMap::new(), own, peer).expect("auto");
        assert_eq!(auto("10.0.0.1:7080", "10.0.0.2:7080"), BatchCompression::Lz4);
        assert_eq!(auto("10.0.0.1:7080", "10.0.0.1:7081"), BatchCompression::None);
        assert_eq!(auto("", "127.0.0.1:7081"), BatchCompression::None);
        assert_eq!(auto("a.example:1", "localhost:7081"), BatchCompression::None);
        assert_eq!(auto("[::1]:1", "[::1]:2"), BatchCompression::None);
        let set = |value: &str| choose_compression(&BTreeMap::from([(KEY.into(), value.into())]), "a:1", "a:2");
        assert_eq!(set("zstd"), Ok(BatchCompression::Zstd));
        assert_eq!(set("lz4"), Ok(BatchCompression::Lz4));
        assert_eq!(set("none"), Ok(BatchCompression::None));
        assert!(set("snappy").is_err_and(|e| e.message.contains("'lz4'")));
    }
}
