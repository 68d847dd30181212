//! Reads the few fields of an X.509 certificate that rustls does not expose, and that are needed to accept the same
//! servers as libpq. Nothing here verifies a signature or a chain.

use ring::digest;

const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
/// The object identifiers of RSA and ECDSA signatures, without their last number, which selects the hash function.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03];

/// Fields of a server's certificate.
pub struct CertificateFields<'a> {
    der: &'a [u8],
    signature_algorithm: &'a [u8],
    /// The encoded SubjectPublicKeyInfo.
    pub public_key: &'a [u8],
    /// The subject's common name, if the certificate has no alternative names. libpq then takes it for the host name.
    pub only_name: Option<&'a [u8]>,
}

/// One DER element.
#[derive(Clone, Copy)]
struct Element<'a> {
    tag: u8,
    encoded: &'a [u8],
    content: &'a [u8],
}

/// The elements that follow each other in `der`, up to the first malformed one.
fn elements(mut der: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let (&[tag, first], rest) = der.split_first_chunk()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (digits.iter().fold(0, |length, digit| length * 256 + usize::from(*digit)), rest)
            }
            _ => return None,
        };

        let (content, rest) = rest.split_at_checked(length)?;
        let encoded = &der[..der.len() - rest.len()];
        der = rest;
        Some(Element { tag, encoded, content })
    })
}

/// The value of an attribute or extension, if it has this object identifier.
fn value_of<'a>(pair: Element<'a>, identifier: &[u8]) -> Option<&'a [u8]> {
    let mut parts = elements(pair.content);
    parts.next().filter(|found| found.content == identifier)?;
    parts.last().map(|value| value.content)
}

impl<'a> CertificateFields<'a> {
    pub fn parse(der: &'a [u8]) -> Option<CertificateFields<'a>> {
        let mut certificate = elements(elements(der).next()?.content);
        let signed = certificate.next()?;
        let algorithm = certificate.next()?;

        // The subject follows the serial number, the algorithm, the issuer and the validity.
        let mut fields = elements(signed.content).filter(|field| field.tag != VERSION).skip(4);
        let subject = fields.next()?;
        let public_key = fields.next()?;
        let extensions = fields.find(|field| field.tag == EXTENSIONS).and_then(|field| elements(field.content).next());
        let has_names = extensions.is_some_and(|list| {
            elements(list.content).any(|extension| value_of(extension, SUBJECT_ALT_NAME).is_some())
        });
        let mut attributes = elements(subject.content).flat_map(|set| elements(set.content));
        Some(CertificateFields {
            der,
            signature_algorithm: elements(algorithm.content).next()?.content,
            public_key: public_key.encoded,
            only_name: attributes.find_map(|attribute| value_of(attribute, COMMON_NAME)).filter(|_| !has_names),
        })
    }

    /// The `tls-server-end-point` channel binding of RFC 5929: the certificate's hash by the function of its signature,
    /// and by SHA-256 in place of MD5 and SHA-1. None: the signature's hash function is not known.
    pub fn end_point(&self) -> Option<Vec<u8>> {
        let function = match self.signature_algorithm.split_last()? {
            (4 | 5 | 11, RSA) | (2, ECDSA) => &digest::SHA256,
            (12, RSA) | (3, ECDSA) => &digest::SHA384,
            (13, RSA) | (4, ECDSA) => &digest::SHA512,
            _ => return None,
        };
        Some(digest::digest(function, self.der).as_ref().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, 0x82][..], &(content.len() as u16).to_be_bytes(), &content].concat()
    }

    fn certificate(extension: &[u8]) -> Vec<u8> {
        let (empty, key) = (der(0x30, &[]), der(0x30, &[b"key"]));
        let subject = der(0x30, &[&der(0x31, &[&der(0x30, &[&der(6, &[COMMON_NAME]), &der(12, &[b"db"])])])]);
        let extensions = der(EXTENSIONS, &[&der(0x30, &[&der(0x30, &[&der(6, &[extension]), &der(4, &[])])])]);
        let signed = der(0x30, &[&der(VERSION, &[]), &empty, &empty, &empty, &empty, &subject, &key, &extensions]);
        der(0x30, &[&signed, &der(0x30, &[&der(6, &[ECDSA, &[3]])])])
    }

    #[test]
    fn common_name_counts_only_without_alternative_names() {
        let (plain, named) = (certificate(&[1]), certificate(SUBJECT_ALT_NAME));
        let fields = CertificateFields::parse(&plain).expect("well-formed");
        assert_eq!((fields.only_name, fields.public_key), (Some(&b"db"[..]), &der(0x30, &[b"key"])[..]));
        assert_eq!(fields.end_point().map(|hash| hash.len()), Some(48));
        assert_eq!(CertificateFields::parse(&named).expect("well-formed").only_name, None);
        assert!((0..plain.len()).all(|end| CertificateFields::parse(&plain[..end]).is_none()));
    }
}
