//! Decides whether a server's certificate is trusted.
//!
//! Servers on a plant's network have certificates that users made with `openssl`. So beyond the rules of the web, `'tls.ca.pem'`
//! may have the server's own certificate, or the issuer of one with X.509 version 1, and a common name may be the host's name.

use super::certificate::{CertificateFields, check_signature};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// What a server's certificate must prove. Without `'tls.ca.pem'`, the host's name is always checked, because anyone with a
/// domain gets a certificate from the system's roots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCheck {
    /// Its issuer and its name.
    Name,
    /// The same, but one that is itself in `'tls.ca.pem'` need not list any alternative names.
    ListedNames,
    /// The same, but one that is itself in `'tls.ca.pem'` may have any names, as a device's from the factory has.
    NameUnlessGiven,
    /// Its issuer only.
    Issuer,
    /// Nothing: the connection is only encrypted.
    Nothing,
}

/// Verifies servers by the certificates of `'tls.ca.pem'`, or else by the system's.
#[derive(Debug)]
pub struct ServerVerifier {
    /// The certificates of `'tls.ca.pem'`, or else the system's.
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    /// The user has chosen them for this server.
    are_given: bool,
    check: ServerCheck,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub fn new(
        given: Vec<CertificateDer<'static>>,
        check: ServerCheck,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<ServerVerifier, Error> {
        let are_given = !given.is_empty();
        let trusted = if are_given || check == ServerCheck::Nothing { given } else { super::load_system_roots() };
        let mut roots = RootCertStore::empty();
        trusted.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        Ok(ServerVerifier { trusted, roots, are_given, check, algorithms })
    }

    /// A certificate of version 1 has no extensions that could restrict it, so only its signature needs a check.
    fn verify_version_1_issuer(&self, fields: &CertificateFields<'_>) -> Result<(), Error> {
        let mut issuers = self.roots.roots.iter().filter(|root| root.subject.as_ref() == fields.issuer).peekable();
        if !self.are_given || issuers.peek().is_none() {
            return Err(CertificateError::UnknownIssuer.into());
        }

        let is_signed = issuers.any(|root| {
            root.name_constraints.is_none() && fields.is_signed_by(&root.subject_public_key_info, self.algorithms.all)
        });
        if is_signed { Ok(()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_name(
        &self,
        certificate: &CertificateDer<'_>,
        fields: &CertificateFields<'_>,
        host: &ServerName<'_>,
    ) -> Result<(), Error> {
        if fields.has_alternative_names {
            return verify_server_name(&ParsedCertificate::try_from(certificate)?, host);
        }

        // Name constraints do not restrict the common name.
        let trusts_common_name = self.are_given && self.roots.roots.iter().all(|root| root.name_constraints.is_none());
        let name = fields.common_name.filter(|_| trusts_common_name);
        if name.is_some_and(|name| name.eq_ignore_ascii_case(host.to_str().as_bytes())) {
            return Ok(());
        }

        let presented = name.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect();
        Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
    }
}

fn parse_fields<'a>(certificate: &'a CertificateDer<'_>) -> Result<CertificateFields<'a>, Error> {
    CertificateFields::parse(certificate).ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
}

fn verify_validity(fields: &CertificateFields<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (first, last) = fields.parse_validity().ok_or(CertificateError::BadEncoding)?;
    match now.as_secs() as i64 {
        now if now < first => Err(CertificateError::NotValidYet),
        now if now > last => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.check == ServerCheck::Nothing {
            return Ok(ServerCertVerified::assertion());
        }

        let fields = parse_fields(certificate)?;
        verify_validity(&fields, now)?;

        let is_trusted_itself = self.trusted.iter().any(|trusted| trusted.as_ref() == certificate.as_ref());
        if !is_trusted_itself && fields.is_version_1 {
            self.verify_version_1_issuer(&fields)?;
        } else if !is_trusted_itself {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)?;
        }

        let is_identified = match self.check {
            ServerCheck::Name => false,
            ServerCheck::ListedNames => is_trusted_itself && !fields.has_alternative_names,
            ServerCheck::NameUnlessGiven => is_trusted_itself,
            ServerCheck::Issuer | ServerCheck::Nothing => true,
        };
        if !(self.are_given && is_identified) {
            self.verify_name(certificate, &fields, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    /// Like the next method, this needs only the public key, so that the certificate may have any version.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse_fields(certificate)?.public_key_content;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter());
        if algorithms.any(|algorithm| check_signature(*algorithm, key, message, signed.signature())) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(
            message,
            &parse_fields(certificate)?.public_key.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
