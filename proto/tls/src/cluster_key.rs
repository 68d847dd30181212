//! The cluster key, which all coordinators of a cluster share. It seals the secrets in the replicated log, and the copy of
//! the cluster's metadata in the state store. The format is `efk1.KEY`.

use crate::{TokenSecret, fingerprint};
use ef_proto::error::{Error, ErrorCode};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

const PREFIX: &str = "efk1.";

/// A cluster's 256-bit key. Its Debug output omits the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterKey(TokenSecret);

impl ClusterKey {
    pub fn new() -> Result<ClusterKey, Error> {
        TokenSecret::new().map(ClusterKey)
    }

    /// Parses a key, ignoring surrounding whitespace and a byte order mark. The error never echoes the input.
    pub fn parse(text: &str) -> Result<ClusterKey, Error> {
        let key = text.trim_start_matches('\u{feff}').trim().strip_prefix(PREFIX).and_then(TokenSecret::parse);
        key.map(ClusterKey).ok_or_else(|| {
            Error::invalid(format!("this is not a cluster key, which is `{PREFIX}` followed by 43 characters"))
        })
    }

    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}", self.0.reveal())
    }

    /// The cluster's public id, by which a key finds its cluster in a state store.
    pub fn cluster_id(&self) -> String {
        self.derive("id")[..8].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Encrypts and authenticates `plain`. The result opens only for the same `purpose`.
    pub fn seal(&self, purpose: &str, mut plain: Vec<u8>) -> Result<Vec<u8>, Error> {
        let failed = |_| Error::new(ErrorCode::Internal, format!("cannot encrypt the {purpose}"));
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(failed)?;
        let unique = Nonce::assume_unique_for_key(nonce);
        self.cipher().seal_in_place_append_tag(unique, Aad::from(purpose), &mut plain).map_err(failed)?;
        Ok([&nonce[..], &plain].concat())
    }

    pub fn open(&self, purpose: &str, sealed: &[u8]) -> Result<Vec<u8>, Error> {
        let damaged = || Error::corrupt(format!("the {purpose} is damaged, or was sealed with another cluster key"));
        let (nonce, rest) = sealed.split_first_chunk().ok_or_else(damaged)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut plain = rest.to_vec();
        let length = self.cipher().open_in_place(nonce, Aad::from(purpose), &mut plain).map_err(|_| damaged())?.len();
        plain.truncate(length);
        Ok(plain)
    }

    fn derive(&self, purpose: &str) -> [u8; 32] {
        fingerprint(format!("{purpose}:{}", self.0.reveal()).as_bytes()).0
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.derive("seal")).expect("the key has 32 bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_bytes_open_only_unchanged_with_their_key_and_purpose() {
        let [key, other] = [(); 2].map(|()| ClusterKey::new().expect("random"));
        let sealed = key.seal("copy", b"secret".to_vec()).expect("seals");
        assert_eq!(key.open("copy", &sealed), Ok(b"secret".to_vec()));
        assert!(other.open("copy", &sealed).is_err() && key.open("authority", &sealed).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(key.open("copy", &changed).is_err() && key.open("copy", &sealed[..at]).is_err());
        }
        assert_ne!(key.cluster_id(), other.cluster_id());
    }

    #[test]
    fn key_is_read_as_editors_save_it() {
        let key = ClusterKey::new().expect("random");
        assert_eq!(ClusterKey::parse(&format!("\u{feff} {}\r\n", key.reveal())), Ok(key.clone()));
        let error = ClusterKey::parse(&key.reveal()[..30]).expect_err("truncated");
        assert!(!error.message.contains(&key.reveal()[5..15]), "{error}");
    }
}
