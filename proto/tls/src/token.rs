//! Tokens, with which machines join a cluster and users call its API. The format is `ef1.ROOT.ID.SECRET`: the hash of
//! the root certificate by which a new machine verifies the coordinator, a public id, and a 256-bit secret, of which
//! the coordinator stores only the hash.
//!
//! A shared secret, `efs1.…`, stands for a token too. It exists before the cluster does, so it cannot name a root: the
//! coordinator's certificate instead proves that the coordinator knows the secret.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ef_proto::error::Error;
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;

const VERSION: &str = "ef1";
const SECRET_BYTES: usize = 32;

pub(crate) const SHARED_PREFIX: &str = "efs1.";
const SHARED_ID_PREFIX: &str = "shared-";
/// Minimum length of a shared secret after its prefix. Any client can test guesses against the coordinator's certificate.
const SHARED_CHARS_MIN: usize = 32;

/// The SHA-256 hash of a certificate, key or secret.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub [u8; 32]);

pub fn fingerprint(bytes: &[u8]) -> Fingerprint {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    Fingerprint(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// The SHA-256 hash of all that `reader` yields.
pub fn fingerprint_of(mut reader: impl std::io::Read) -> std::io::Result<Fingerprint> {
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    let mut buffer = vec![0; 64 << 10];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(Fingerprint(digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))),
            bytes => digest.update(&buffer[..bytes]),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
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

    /// The host name with which a certificate below `root` proves that its coordinator knows this secret.
    pub fn proof(&self, root: Fingerprint) -> String {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &self.0);
        format!("p{}.proof.edgeflow.invalid", hex(&ring::hmac::sign(&key, &root.0).as_ref()[..24]))
    }

    pub(crate) fn bytes(&self) -> &[u8; SECRET_BYTES] {
        &self.0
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
    /// externally and is verified by host name, or the token [is shared](AccessToken::is_shared).
    pub root: Option<Fingerprint>,
    pub id: String,
    pub secret: TokenSecret,
}

impl AccessToken {
    pub fn reveal(&self) -> String {
        let root = self.root.map_or_else(|| "-".into(), |root| root.to_string());
        format!("{VERSION}.{root}.{}.{}", self.id, self.secret.reveal())
    }

    /// Whether the token stands for a shared secret.
    pub fn is_shared(&self) -> bool {
        AccessToken::is_shared_id(&self.id)
    }

    pub fn is_shared_id(id: &str) -> bool {
        id.starts_with(SHARED_ID_PREFIX)
    }

    /// Derives the token of a shared secret. The error never echoes the input.
    pub fn of_shared_secret(text: &str) -> Result<AccessToken, Error> {
        let secret = text.trim_start_matches('\u{feff}').trim().strip_prefix(SHARED_PREFIX);
        let is_valid = |secret: &&str| secret.len() >= SHARED_CHARS_MIN && secret.bytes().all(|b| b.is_ascii_graphic());
        let secret = secret.filter(is_valid).ok_or_else(|| {
            Error::invalid(format!(
                "this is not a shared secret, which is `{SHARED_PREFIX}` followed by at least {SHARED_CHARS_MIN} random \
                 characters; `echo {SHARED_PREFIX}$(openssl rand -hex 32)` prints one"
            ))
        })?;
        let derive = |purpose: &str| fingerprint(format!("{purpose}:{secret}").as_bytes()).0;
        let id = format!("{SHARED_ID_PREFIX}{}", hex(&derive("id")[..4]));
        Ok(AccessToken { root: None, id, secret: TokenSecret(derive("token")) })
    }

    /// Parses a token or a shared secret. The error never echoes the input.
    pub fn parse(text: &str) -> Result<AccessToken, Error> {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.starts_with(SHARED_PREFIX) {
            return AccessToken::of_shared_secret(text);
        }

        let wrong = |what: &str| {
            Error::invalid(format!(
                "this is not a token: {what}; `efctl token create` prints a token of the form \
                 {VERSION}.….….…, which must be given in full"
            ))
        };

        let parts: Vec<&str> = text.split('.').collect();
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
