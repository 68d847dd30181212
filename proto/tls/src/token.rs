//! Tokens, with which machines join a cluster and users call its API. The format is `ef1.ROOT.ID.SECRET`: the hash of
//! the root certificate by which a new machine verifies the coordinator, a public id, and a 256-bit secret, of which
//! the coordinator stores only the hash.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ef_proto::error::Error;
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;

const VERSION: &str = "ef1";
const SECRET_BYTES: usize = 32;

/// The SHA-256 hash of a certificate, key or secret.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub [u8; 32]);

pub fn fingerprint(bytes: &[u8]) -> Fingerprint {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    Fingerprint(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Fingerprint {
    pub fn parse(text: &str) -> Option<Fingerprint> {
        URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok().map(Fingerprint)
    }
}

/// The secret of an access token. It is displayed as `***`; [`TokenSecret::reveal`] returns the string that is sent.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret([u8; SECRET_BYTES]);

impl TokenSecret {
    pub fn new() -> Result<TokenSecret, Error> {
        let mut bytes = [0; SECRET_BYTES];
        let failed =
            |_| Error::new(ef_proto::error::ErrorCode::Internal, "the system's random number generator failed");
        SystemRandom::new().fill(&mut bytes).map_err(failed)?;
        Ok(TokenSecret(bytes))
    }

    pub fn reveal(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }

    pub fn parse(text: &str) -> Option<TokenSecret> {
        URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok().map(TokenSecret)
    }

    /// The hash of the token's secret, which the coordinator stores. Unlike a password, 256 random bits cannot be
    /// guessed, so neither a slow
    /// hash nor a constant-time comparison is needed.
    pub fn hash(&self) -> Fingerprint {
        fingerprint(&self.0)
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A token with which a machine joins the cluster or a user calls the API. Its Debug output omits the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessToken {
    /// The fingerprint of the root certificate by which to verify the coordinator. `None`: its certificate was issued
    /// externally, and is verified by host name.
    pub root: Option<Fingerprint>,
    pub id: String,
    pub secret: TokenSecret,
}

impl AccessToken {
    pub fn reveal(&self) -> String {
        let root = self.root.map_or_else(|| "-".into(), |root| root.to_string());
        format!("{VERSION}.{root}.{}.{}", self.id, self.secret.reveal())
    }

    /// Parses a token. The error never echoes the input.
    pub fn parse(text: &str) -> Result<AccessToken, Error> {
        let wrong = |what: &str| {
            Error::invalid(format!(
                "this is not a token: {what}; `efctl token create` prints a token of the form \
                 {VERSION}.….….…, which must be given in full"
            ))
        };
        let parts: Vec<&str> = text.trim().split('.').collect();
        let [version, root, id, secret] = parts[..] else {
            return Err(wrong(&format!("the value has {} parts instead of 4", parts.len())));
        };
        if version != VERSION {
            return Err(wrong(&format!("the value does not begin with `{VERSION}.`")));
        }
        let root = match root {
            "-" => None,
            root => Some(
                Fingerprint::parse(root)
                    .ok_or_else(|| wrong("the token's second part is damaged (the root certificate's fingerprint)"))?,
            ),
        };
        let secret =
            TokenSecret::parse(secret).ok_or_else(|| wrong("the token's last part is damaged (the secret)"))?;
        Ok(AccessToken { root, id: id.to_string(), secret })
    }
}
