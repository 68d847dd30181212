//! The cluster's own certificate authority, which runs in the coordinator and signs the members' certificates.
//!
//! Its root is rotated without locking any member out: the new root signs from then on, and the old root cross-signs it
//! in a certificate that is included in every chain. So a member that knows only the old root trusts certificates of
//! the new one, and learns the new root when it renews its own certificate. Once all have renewed, the old root is no
//! longer trusted, but its cross-signature remains for members that have been offline.

use crate::{Fingerprint, MemberIdentity, MemberKeyPair, fingerprint};
use ef_proto::error::{Error, ErrorCode};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use time::OffsetDateTime;

/// Maximum number of retained root certificates, because rustls does not follow longer chains. An offline member can
/// still connect if it has missed fewer root rotations than this.
const ROOTS_MAX: usize = 6;
const ROOT_LIFE: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// The start of 2026. A root certificate's lifetime counts from no earlier than this, in case it is created while the
/// clock is reset to 1970.
const EARLIEST_MS: u64 = 1_767_225_600_000;
/// Tolerated clock skew between the certificate authority and the cluster's machines.
const CLOCKS_DIFFER: Duration = Duration::from_secs(3600);
/// Length of a certificate's serial number. RFC 5280 requires a positive number of at most 20 bytes, and browsers
/// require 64 random bits.
const SERIAL_BYTES: usize = 16;
/// Length of an uncompressed P-256 point.
pub(crate) const PUBLIC_KEY_BYTES: usize = 65;

/// The cluster's certificate authority. It is stored with its keys, in a file that only its owner may read.
#[derive(Clone, Serialize, Deserialize)]
pub struct CertificateAuthority {
    /// The cluster's id.
    pub cluster: String,
    /// The root certificates, oldest first. The last one signs new certificates, and each earlier one has cross-signed
    /// its successor.
    roots: Vec<RootCertificate>,
}

/// One root certificate of the cluster's certificate authority, with its private key.
#[derive(Clone, Serialize, Deserialize)]
struct RootCertificate {
    number: u32,
    made_at_ms: u64,
    key: String,
    certificate: String,
    /// A cross-signed copy of this root certificate: the same key and name, signed by the previous root.
    vouched: Option<String>,
    /// True if the cluster's machines no longer trust this root certificate.
    #[serde(default)]
    dropped: bool,
}

/// An issued certificate with its chain up to a root, in PEM.
pub struct IssuedCertificate {
    pub certificate: String,
    pub expires_at_ms: u64,
}

impl CertificateAuthority {
    pub fn new(cluster: String, now_ms: u64) -> Result<CertificateAuthority, Error> {
        let first = RootCertificate::new(&cluster, 1, now_ms, None)?;
        Ok(CertificateAuthority { cluster, roots: vec![first] })
    }

    fn signing(&self) -> &RootCertificate {
        self.roots.last().expect("an authority has a root")
    }

    /// The fingerprint of the root certificate that signs new certificates.
    pub fn root(&self) -> Result<Fingerprint, Error> {
        self.signing().print()
    }

    /// The fingerprint of the root that is being replaced, if any.
    pub fn old_root(&self) -> Result<Option<Fingerprint>, Error> {
        let old = self.roots.iter().rev().nth(1).filter(|root| !root.dropped);
        old.map(RootCertificate::print).transpose()
    }

    /// A number that grows when a root rotation starts, and again when it ends.
    pub fn revision(&self) -> u32 {
        let is_rotating = self.roots.iter().rev().nth(1).is_some_and(|root| !root.dropped);
        2 * self.signing().number + u32::from(!is_rotating)
    }

    /// The root certificate that the next rotation discards. Machines that know no newer root can then no longer connect.
    pub fn oldest_root(&self) -> Result<Option<Fingerprint>, Error> {
        let oldest = self.roots.first().filter(|_| self.roots.len() == ROOTS_MAX);
        oldest.map(RootCertificate::print).transpose()
    }

    /// All roots that members trust, in PEM.
    pub fn trusted(&self) -> String {
        self.roots.iter().filter(|root| !root.dropped).map(|root| root.certificate.as_str()).collect()
    }

    /// The issue time for new certificates: `clock_ms`, but no earlier than the creation of the root certificate that
    /// signs them, because a clock that shows an earlier time must be wrong.
    pub fn time_ms(&self, clock_ms: u64) -> u64 {
        clock_ms.max(self.signing().made_at_ms)
    }

    /// Issues a certificate for `public_key`. Only the key's owner can use it, so no proof of possession is needed.
    /// `hosts` are the names and addresses that browsers and other external clients connect to. The certificate expires
    /// `life` after now, or after the root's creation if that is later.
    pub fn issue(
        &self,
        identity: &MemberIdentity,
        public_key: &[u8],
        hosts: &[String],
        now_ms: u64,
        life: Duration,
    ) -> Result<IssuedCertificate, Error> {
        check_public_key(public_key)?;
        let failed = |e: rcgen::Error| {
            Error::invalid(format!("cannot issue a certificate for the name `{}`: {e}", identity.name))
        };
        let mut names = hosts.to_vec();
        names.push(identity.role.host().into());

        let mut params = CertificateParams::new(names).map_err(failed)?;
        params.subject_alt_names.push(SanType::URI(identity.uri().try_into().map_err(failed)?));
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, identity.name.as_str());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial()?);

        let expires_at_ms = self.time_ms(now_ms) + life.as_millis() as u64;
        // Make the certificate valid from the creation of the root certificate, so that a device whose clock is far
        // behind accepts it. Use the current time if that is earlier, because the clock may have been ahead when the
        // root was created.
        let begins_at_ms = self.signing().made_at_ms.min(now_ms);
        (params.not_before, params.not_after) = (earlier(begins_at_ms), time(expires_at_ms));

        let leaf =
            params.signed_by(&MemberPublicKey(public_key), &self.signing().issuer(&self.cluster)?).map_err(failed)?;
        // Put the current root certificate last in the chain, where clients that pin a root (`pin.rs`) look for it.
        let vouched = self.roots.iter().rev().filter_map(|root| root.vouched.as_ref());
        let rest = vouched.chain(self.roots.iter().map(|root| &root.certificate));
        let certificate = std::iter::once(leaf.pem()).chain(rest.cloned()).collect();
        Ok(IssuedCertificate { certificate, expires_at_ms })
    }

    /// Starts a root rotation: a new root signs from now on.
    pub fn begin_replacement(&mut self, now_ms: u64) -> Result<(), Error> {
        if self.old_root()?.is_some() {
            return Err(Error::new(ErrorCode::Conflict, "the root certificate is already being replaced"));
        }
        let old = self.signing();
        let new = RootCertificate::new(&self.cluster, old.number + 1, now_ms, Some(old))?;
        if self.roots.len() == ROOTS_MAX {
            self.roots.remove(0);
            self.roots[0].vouched = None;
        }
        self.roots.push(new);
        Ok(())
    }

    /// Ends a root rotation: certificates signed by the old root are rejected from now on. Its key is erased, because
    /// it will never sign again.
    pub fn end_replacement(&mut self) {
        let old = self.roots.len() - 1;
        for root in &mut self.roots[..old] {
            root.dropped = true;
            root.key.clear();
        }
    }
}

impl RootCertificate {
    fn new(
        cluster: &str,
        number: u32,
        now_ms: u64,
        before: Option<&RootCertificate>,
    ) -> Result<RootCertificate, Error> {
        let failed =
            |e: rcgen::Error| Error::new(ErrorCode::Internal, format!("cannot create a root certificate: {e}"));
        let key = MemberKeyPair::new()?.pem();
        let pair = KeyPair::from_pem(&key).map_err(failed)?;
        let mut params = RootCertificate::params(cluster, number, now_ms);
        params.serial_number = Some(serial()?);
        let certificate = params.self_signed(&pair).map_err(failed)?.pem();
        let vouched = match before {
            Some(before) => Some(params.signed_by(&pair, &before.issuer(cluster)?).map_err(failed)?.pem()),
            None => None,
        };
        Ok(RootCertificate { number, made_at_ms: now_ms, key, certificate, vouched, dropped: false })
    }

    /// A root's certificate parameters. They must be deterministic, because the issuer is rebuilt from them and the key.
    fn params(cluster: &str, number: u32, made_at_ms: u64) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, format!("EdgeFlow {cluster} root {number}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        params.not_before = earlier(made_at_ms);
        params.not_after = time(made_at_ms.max(EARLIEST_MS) + ROOT_LIFE.as_millis() as u64);
        params
    }

    fn issuer(&self, cluster: &str) -> Result<Issuer<'static, KeyPair>, Error> {
        let damaged =
            |e| Error::corrupt(format!("the stored key of root certificate {} cannot be parsed: {e}", self.number));
        let key = KeyPair::from_pem(&self.key).map_err(damaged)?;
        Ok(Issuer::new(RootCertificate::params(cluster, self.number, self.made_at_ms), key))
    }

    fn print(&self) -> Result<Fingerprint, Error> {
        let damaged = |e| Error::corrupt(format!("the stored root certificate {} cannot be parsed: {e}", self.number));
        Ok(fingerprint(&CertificateDer::from_pem_slice(self.certificate.as_bytes()).map_err(damaged)?))
    }
}

/// A random serial number. One key may get many certificates, and each needs its own number.
fn serial() -> Result<SerialNumber, Error> {
    let mut bytes = [0; SERIAL_BYTES];
    let failed = |_| Error::new(ErrorCode::Internal, "the system's random number generator failed");
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;
    // Make the certificate's random serial number positive and of fixed length.
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

/// Checks that a member's public key is an uncompressed P-256 point.
pub fn check_public_key(key: &[u8]) -> Result<(), Error> {
    match key {
        [4, ..] if key.len() == PUBLIC_KEY_BYTES => Ok(()),
        _ => Err(Error::invalid("the public key is not an uncompressed point of the curve P-256")),
    }
}

/// The public key of a cluster member, for which the certificate authority issues a certificate without knowing the private key.
struct MemberPublicKey<'a>(&'a [u8]);

impl PublicKeyData for MemberPublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

fn time(ms: u64) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + Duration::from_millis(ms)
}

fn earlier(now_ms: u64) -> OffsetDateTime {
    time(now_ms.saturating_sub(CLOCKS_DIFFER.as_millis() as u64))
}
