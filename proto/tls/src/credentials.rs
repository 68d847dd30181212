//! A process's TLS credentials: a certificate, its key, and the trusted roots. They are held as PEM, the form in which
//! they are sent and stored.

use crate::Fingerprint;
use ef_proto::error::{Error, ErrorCode};
use rcgen::PublicKeyData;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// A certificate, its key and the trusted roots. Debug output omits the key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsCredentials {
    /// The certificate, followed by the intermediates up to each root. Empty: the process does not authenticate.
    pub certificate: String,
    pub key: String,
    pub roots: String,
    /// When the certificate was issued, in ms since 1970. If the local clock shows an earlier time, this time is used
    /// instead. 0: unknown.
    #[serde(default)]
    pub issued_at_ms: u64,
    /// When the certificate expires, in ms since 1970. 0: unknown.
    #[serde(default)]
    pub expires_at_ms: u64,
    /// If set, servers are verified by host name, as with externally issued certificates, instead of by the cluster
    /// role in their certificate.
    #[serde(default)]
    pub by_host: bool,
}

impl fmt::Debug for TlsCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("expires_at_ms", &self.expires_at_ms).finish_non_exhaustive()
    }
}

impl TlsCredentials {
    /// Loads a certificate, its key and the trusted roots from files that are managed externally, by cert-manager,
    /// Vault or a user.
    pub fn from_files(certificate: &Path, key: &Path, roots: &Path) -> Result<TlsCredentials, Error> {
        let read = |path: &Path| {
            let failed = |e| Error::invalid(format!("cannot read {}: {e}", path.display()));
            std::fs::read_to_string(path).map_err(failed)
        };
        let certificate = read(certificate)?;
        let key = read(key)?;
        let roots = read(roots)?;
        Ok(TlsCredentials { certificate, key, roots, by_host: true, ..TlsCredentials::default() })
    }

    /// When to renew: after half of the certificate's lifetime.
    pub fn renew_at_ms(&self) -> u64 {
        self.issued_at_ms + self.expires_at_ms.saturating_sub(self.issued_at_ms) / 2
    }

    /// When the certificate was issued and when it expires, in ms since 1970. Both are 0 if unknown.
    pub fn read_validity_ms(&self) -> (u64, u64) {
        if self.expires_at_ms > 0 {
            return (self.issued_at_ms, self.expires_at_ms);
        }
        match (self.find_defect(0), self.find_defect(u64::MAX)) {
            (
                Some(webpki::Error::CertNotValidYet { not_before, .. }),
                Some(webpki::Error::CertExpired { not_after, .. }),
            ) => (not_before.as_secs() * 1000, not_after.as_secs() * 1000),
            _ => (0, 0),
        }
    }

    /// Fails if servers would refuse the certificate as a client's. All that the client sees of that is a closed connection.
    pub fn check_client_usage(&self) -> Result<(), Error> {
        match self.find_defect(self.read_validity_ms().1) {
            Some(webpki::Error::RequiredEkuNotFoundContext(_)) => Err(Error::invalid(
                "the certificate of --tls-cert lacks the extended key usage clientAuth; issue it with serverAuth and clientAuth",
            )),
            _ => Ok(()),
        }
    }

    /// Verifies the certificate as a client's, without roots. webpki reveals dates and usages only in its errors.
    fn find_defect(&self, at_ms: u64) -> Option<webpki::Error> {
        let chain = self.chain().ok()?;
        let certificate = webpki::EndEntityCert::try_from(chain.first()?).ok()?;
        let time = rustls::pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_millis(at_ms));
        certificate.verify_for_usage(&[], &[], &[], time, webpki::KeyUsage::client_auth(), None, None).err()
    }

    pub(crate) fn chain(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        certificates(&self.certificate, "the certificate")
    }

    pub(crate) fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        certificates(&self.roots, "the file of root certificates")
    }

    pub(crate) fn private_key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        let wrong = |e| Error::invalid(format!("the key is not a key in PEM: {e}"));
        PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(wrong)
    }

    /// The fingerprints of the trusted root certificates.
    pub fn root_prints(&self) -> Result<Vec<Fingerprint>, Error> {
        Ok(self.trusted()?.iter().map(|root| crate::fingerprint(root)).collect())
    }
}

fn certificates(pem: &str, what: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(Error::invalid(format!("{what} has no CERTIFICATE in PEM"))),
        Err(e) => Err(Error::invalid(format!("{what} is not PEM: {e}"))),
    }
}

/// The TLS key pair of a cluster member. Its private key never leaves the machine that generated it.
pub struct MemberKeyPair(rcgen::KeyPair);

impl MemberKeyPair {
    pub fn new() -> Result<MemberKeyPair, Error> {
        let failed = |e| Error::new(ErrorCode::Internal, format!("cannot generate a private key: {e}"));
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map(MemberKeyPair).map_err(failed)
    }

    pub fn from_pem(pem: &str) -> Result<MemberKeyPair, Error> {
        rcgen::KeyPair::from_pem(pem)
            .map(MemberKeyPair)
            .map_err(|e| Error::corrupt(format!("a stored private key cannot be parsed: {e}")))
    }

    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// The public key as a P-256 point, as a [`CertificateAuthority`](crate::CertificateAuthority) expects it.
    pub fn public(&self) -> Vec<u8> {
        self.0.der_bytes().to_vec()
    }
}

/// Atomically replaces a file that only its owner may read.
pub fn write_private(path: &Path, text: &str) -> Result<(), Error> {
    let failed =
        |e: std::io::Error| Error::new(ErrorCode::Unavailable, format!("cannot write {}: {e}", path.display()));
    let mut name = path.as_os_str().to_owned();
    name.push(".new");

    let new = Path::new(&name);
    let write = || {
        let file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(new)?;
        // Set the permissions explicitly, because a leftover temporary file keeps its old ones when it is reopened.
        file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
        ef_store::write_and_rename(&file, new, path, text.as_bytes())?;
        ef_store::sync_directory(path.parent().unwrap_or(Path::new(".")))
    };
    write().map_err(failed)
}
