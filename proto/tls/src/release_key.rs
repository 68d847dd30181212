//! The Ed25519 keys that sign releases for sites. Sites get the public key at their installation. No coordinator has the
//! private key, so a compromised coordinator cannot make sites run its own code.

use crate::TokenSecret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ef_proto::error::Error;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

const PRIVATE: &str = "efrelease-private.";
const PUBLIC: &str = "efrelease-public.";

/// The private key that signs releases. Its Debug output omits the key.
#[derive(Clone, Debug)]
pub struct ReleaseSigningKey(TokenSecret);

impl ReleaseSigningKey {
    pub fn new() -> Result<ReleaseSigningKey, Error> {
        TokenSecret::new().map(ReleaseSigningKey)
    }

    /// Parses a key. The error never echoes the input.
    pub fn parse(text: &str) -> Result<ReleaseSigningKey, Error> {
        let seed = lines(text).next().and_then(|line| line.strip_prefix(PRIVATE)).and_then(TokenSecret::parse);
        seed.map(ReleaseSigningKey).ok_or_else(|| {
            Error::invalid(format!("this is not a private release key, which is `{PRIVATE}` followed by 43 characters"))
        })
    }

    pub fn reveal(&self) -> String {
        format!("{PRIVATE}{}", self.0.reveal())
    }

    pub fn public(&self) -> String {
        format!("{PUBLIC}{}", URL_SAFE_NO_PAD.encode(self.pair().public_key()))
    }

    pub fn sign(&self, message: &str) -> String {
        URL_SAFE_NO_PAD.encode(self.pair().sign(message.as_bytes()))
    }

    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(self.0.bytes()).expect("any 32 bytes are a seed")
    }
}

/// The public keys whose releases a site installs.
#[derive(Clone, Debug)]
pub struct TrustedReleaseKeys(Vec<[u8; 32]>);

impl TrustedReleaseKeys {
    /// Parses one key per line. The error never echoes the input.
    pub fn parse(text: &str) -> Result<TrustedReleaseKeys, Error> {
        if text.contains(PRIVATE) {
            return Err(Error::invalid("this is the private key, which must stay off the sites; give its `.pub` file"));
        }
        let key = |line: &str| URL_SAFE_NO_PAD.decode(line.strip_prefix(PUBLIC)?).ok()?.try_into().ok();
        let keys = lines(text).map(key).collect::<Option<Vec<_>>>().filter(|keys| !keys.is_empty());
        keys.map(TrustedReleaseKeys).ok_or_else(|| {
            Error::invalid(format!("public release keys are expected, each a line of `{PUBLIC}` and 43 characters"))
        })
    }

    pub fn have_signed(&self, message: &str, signature: &str) -> bool {
        let signature = URL_SAFE_NO_PAD.decode(signature).unwrap_or_default();
        self.0.iter().any(|key| UnparsedPublicKey::new(&ED25519, key).verify(message.as_bytes(), &signature).is_ok())
    }
}

/// The lines of a key file, without a byte order mark, empty lines and comments.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_holds_only_for_its_message_and_a_trusted_key() {
        let [old, new, other] = [(); 3].map(|()| ReleaseSigningKey::new().expect("random"));
        let file = format!("\u{feff}# ours\r\n{}\r\n\r\n {} \r\n", old.public(), new.public());
        let keys = TrustedReleaseKeys::parse(&file).expect("two keys");
        let new = ReleaseSigningKey::parse(&new.reveal()).expect("a key");
        assert!(keys.have_signed("1.2", &old.sign("1.2")) && keys.have_signed("1.2", &new.sign("1.2")));
        assert!(!keys.have_signed("1.3", &old.sign("1.2")) && !keys.have_signed("1.2", &other.sign("1.2")));
        assert!(!keys.have_signed("1.2", ""));
        for wrong in [old.reveal(), String::new(), old.public()[..40].into()] {
            assert!(TrustedReleaseKeys::parse(&wrong).is_err());
        }
    }
}
