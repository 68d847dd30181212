//! The file of a release: a line that names the format, a line of JSON with the signed description, and the binary
//! compressed with gzip. A site checks the signature before it downloads anything, and the hash before it unpacks.

use ef_proto::error::Error;
use ef_proto::wire::generated::control::Release;
use ef_tls::{Fingerprint, ReleaseSigningKey, TrustedReleaseKeys, fingerprint};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use std::io::{self, Read, Write};

const FORMAT: &str = "edgeflow-release 1";

/// Maximum size of a release's binary, compressed or not.
pub const BYTES_MAX: u64 = 1 << 30;

/// The CPU architectures, each with its number in an ELF header.
const ARCHITECTURES: [(&str, u8); 3] = [("x86_64", 62), ("aarch64", 183), ("arm", 40)];

/// The architecture of a Linux binary.
pub fn architecture_of(binary: &[u8]) -> Option<&'static str> {
    let machine = binary.get(18..20).filter(|_| binary.starts_with(b"\x7fELF"))?;
    ARCHITECTURES.iter().find(|(_, number)| machine == [*number, 0]).map(|(name, _)| *name)
}

fn signed_text(Release { version, architecture, sha256, bytes, unpacked_bytes, signature: _ }: &Release) -> String {
    format!("{FORMAT}\n{version}\n{architecture}\n{sha256}\n{bytes}\n{unpacked_bytes}")
}

/// Checks the form of a description, whose fields appear in file names and messages.
pub fn check(release: &Release) -> Result<(), Error> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '+' | '-');
    let wrong = if !(1..=64).contains(&release.version.len()) || !release.version.chars().all(is_plain) {
        "its version must be 1 to 64 of the characters A-Z, a-z, 0-9, `.`, `_`, `+` and `-`".into()
    } else if ARCHITECTURES.iter().all(|(name, _)| *name != release.architecture) {
        "its architecture must be x86_64, aarch64 or arm".into()
    } else if [release.bytes, release.unpacked_bytes].iter().any(|bytes| !(1..=BYTES_MAX).contains(bytes)) {
        format!("its binary must have 1 to {BYTES_MAX} bytes")
    } else if Fingerprint::parse(&release.sha256).is_none() || release.signature.len() > 128 {
        "its hash or its signature is damaged".into()
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!("the release is not valid: {wrong}")))
}

pub fn is_signed(release: &Release, keys: &TrustedReleaseKeys) -> bool {
    check(release).is_ok() && keys.have_signed(&signed_text(release), &release.signature)
}

/// Builds the file of a release.
pub fn pack(binary: &[u8], version: &str, architecture: &str, key: &ReleaseSigningKey) -> Result<Vec<u8>, Error> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let payload = encoder.write_all(binary).and_then(|()| encoder.finish()).expect("writing to memory does not fail");
    let mut release = Release {
        version: version.into(),
        architecture: architecture.into(),
        sha256: fingerprint(&payload).to_string(),
        bytes: payload.len() as u64,
        unpacked_bytes: binary.len() as u64,
        signature: String::new(),
    };

    check(&release)?;
    release.signature = key.sign(&signed_text(&release));
    let description = serde_json::to_string(&release).expect("plain data always serializes");
    Ok([format!("{FORMAT}\n{description}\n").as_bytes(), &payload].concat())
}

/// Splits the file of a release into its description and the compressed binary.
pub fn split(file: &[u8]) -> Result<(Release, &[u8]), Error> {
    let mut parts = file.splitn(3, |byte| *byte == b'\n');
    if parts.next() != Some(FORMAT.as_bytes()) {
        let found = if architecture_of(file).is_some() { "a binary that is not signed" } else { "not a release" };
        return Err(Error::invalid(format!("this is {found}; `efctl release sign` creates a release")));
    }
    let damaged = || Error::invalid("the release is truncated or damaged; copy it again");
    let release: Release = parts.next().and_then(|line| serde_json::from_slice(line).ok()).ok_or_else(damaged)?;
    check(&release)?;
    let is_whole =
        |payload: &&[u8]| payload.len() as u64 == release.bytes && fingerprint(payload).to_string() == release.sha256;
    let payload = parts.next().filter(is_whole).ok_or_else(damaged)?;
    Ok((release, payload))
}

pub fn unpack(release: &Release, payload: impl Read, binary: &mut impl Write) -> io::Result<()> {
    io::copy(&mut GzDecoder::new(payload).take(release.unpacked_bytes), binary).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_changed_or_truncated_file_passes_as_signed() {
        let key = ReleaseSigningKey::new().expect("random");
        let keys = TrustedReleaseKeys::parse(&key.public()).expect("a key");
        let file = pack(b"#!/bin/sh\nexit 0\n", "1.2.0", "arm", &key).expect("valid");
        let open = |file: &[u8]| {
            let (release, payload) = split(file).ok().filter(|(release, _)| is_signed(release, &keys))?;
            let mut binary = Vec::new();
            unpack(&release, payload, &mut binary).ok().map(|()| binary)
        };
        assert_eq!(open(&file).as_deref(), Some(&b"#!/bin/sh\nexit 0\n"[..]));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 4;
            assert!(open(&changed).is_none() && open(&file[..at]).is_none(), "byte {at}");
        }
        assert!(pack(b"x", "../1", "arm", &key).is_err() && pack(b"", "1", "arm", &key).is_err());
    }
}
