//! Reads the few fields of an X.509 certificate that rustls does not expose, and that are needed to accept the same
//! servers as clients that use OpenSSL. rustls does not parse certificates of version 1 at all.

use ef_proto::clock::convert_to_unix_seconds;
use rustls::pki_types::SignatureVerificationAlgorithm;

const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
const UTC_TIME: u8 = 0x17;

/// Fields of a certificate.
pub struct CertificateFields<'a> {
    /// The encoded part that the issuer has signed.
    signed: &'a [u8],
    /// The content of the signature's AlgorithmIdentifier.
    algorithm: &'a [u8],
    signature: &'a [u8],
    validity: &'a [u8],
    /// The content of the issuer's name.
    pub issuer: &'a [u8],
    /// The encoded SubjectPublicKeyInfo, and its content.
    pub public_key: &'a [u8],
    pub public_key_content: &'a [u8],
    /// It has neither a version nor extensions.
    pub is_version_1: bool,
    pub has_alternative_names: bool,
    pub common_name: Option<&'a [u8]>,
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

/// The bytes of a BIT STRING without unused bits.
fn read_bits(element: Element<'_>) -> Option<&[u8]> {
    element.content.strip_prefix(&[0])
}

/// Parses a UTCTime or a GeneralizedTime into Unix seconds.
fn parse_time(time: Element<'_>) -> Option<i64> {
    let (pairs, []) = time.content.strip_suffix(b"Z")?.as_chunks::<2>() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(10);
    let numbers: Vec<u32> =
        pairs.iter().map(|[tens, ones]| Some(10 * digit(*tens)? + digit(*ones)?)).collect::<Option<_>>()?;

    let (front, &[year, month, day, hour, minute, second]) = numbers.split_last_chunk()?;
    let century = match (time.tag, front) {
        (UTC_TIME, []) if year < 50 => 20,
        (UTC_TIME, []) => 19,
        (_, [century]) => *century,
        _ => return None,
    };
    convert_to_unix_seconds([100 * century + year, month, day], [hour, minute, second])
}

/// Whether the key has signed the message with this algorithm. `public_key`: the content of a SubjectPublicKeyInfo.
pub fn check_signature(
    algorithm: &dyn SignatureVerificationAlgorithm,
    public_key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let mut parts = elements(public_key);
    let fits = parts.next().is_some_and(|kind| kind.content == algorithm.public_key_alg_id().as_ref());
    fits && parts
        .next()
        .and_then(read_bits)
        .is_some_and(|key| algorithm.verify_signature(key, message, signature).is_ok())
}

impl<'a> CertificateFields<'a> {
    pub fn parse(der: &'a [u8]) -> Option<CertificateFields<'a>> {
        let mut certificate = elements(elements(der).next()?.content);
        let signed = certificate.next()?;
        let algorithm = certificate.next()?;
        let signature = read_bits(certificate.next()?)?;

        // The issuer follows the serial number and the algorithm.
        let mut fields = elements(signed.content).filter(|field| field.tag != VERSION).skip(2);
        let issuer = fields.next()?;
        let validity = fields.next()?;
        let subject = fields.next()?;
        let public_key = fields.next()?;

        let extensions = fields.find(|field| field.tag == EXTENSIONS).and_then(|field| elements(field.content).next());
        let has_alternative_names = extensions.is_some_and(|list| {
            elements(list.content).any(|extension| value_of(extension, SUBJECT_ALT_NAME).is_some())
        });
        let mut attributes = elements(subject.content).flat_map(|set| elements(set.content));

        Some(CertificateFields {
            signed: signed.encoded,
            algorithm: algorithm.content,
            signature,
            validity: validity.content,
            issuer: issuer.content,
            public_key: public_key.encoded,
            public_key_content: public_key.content,
            is_version_1: elements(signed.content).all(|field| !matches!(field.tag, VERSION | EXTENSIONS)),
            has_alternative_names,
            common_name: attributes.find_map(|attribute| value_of(attribute, COMMON_NAME)),
        })
    }

    /// The first and the last second in which the certificate is valid, in Unix time.
    pub fn parse_validity(&self) -> Option<(i64, i64)> {
        let mut times = elements(self.validity).map(parse_time);
        Some((times.next()??, times.next()??))
    }

    /// `issuer_key`: the content of a SubjectPublicKeyInfo.
    pub fn is_signed_by(&self, issuer_key: &[u8], algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        let mut fitting = algorithms.iter().filter(|algorithm| algorithm.signature_alg_id().as_ref() == self.algorithm);
        fitting.any(|algorithm| check_signature(*algorithm, issuer_key, self.signed, self.signature))
    }

    /// The object identifier of the signature's algorithm.
    pub fn find_algorithm_id(&self) -> Option<&'a [u8]> {
        elements(self.algorithm).next().map(|identifier| identifier.content)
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
        der(0x30, &[&signed, &empty, &der(3, &[&[0]])])
    }

    #[test]
    fn names_and_key_are_found_only_in_a_whole_certificate() {
        let (plain, named) = (certificate(&[1]), certificate(SUBJECT_ALT_NAME));
        let fields = CertificateFields::parse(&plain).expect("well-formed");
        assert_eq!((fields.common_name, fields.public_key), (Some(&b"db"[..]), &der(0x30, &[b"key"])[..]));
        assert!(!fields.has_alternative_names && !fields.is_version_1);
        assert!(CertificateFields::parse(&named).expect("well-formed").has_alternative_names);
        assert!((0..plain.len()).all(|end| CertificateFields::parse(&plain[..end]).is_none()));
    }

    #[test]
    fn both_forms_of_time_are_read() {
        for (tag, text, seconds) in [
            (UTC_TIME, "700101000001Z", Some(1)),
            (UTC_TIME, "490101000000Z", Some(2_493_072_000)),
            (0x18, "20500101000000Z", Some(2_524_608_000)),
            (UTC_TIME, "701301000000Z", None),
            (UTC_TIME, "7001010000Z", None),
            (0x18, "700101000001Z", None),
        ] {
            assert_eq!(parse_time(Element { tag, encoded: &[], content: text.as_bytes() }), seconds, "{text}");
        }
    }
}
