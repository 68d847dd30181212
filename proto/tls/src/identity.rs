//! Names in certificates. Each certificate from the cluster's own authority names one member by a URI,
//! `edgeflow://CLUSTER/ROLE/NAME`, and its role by a host name, which clients verify. A site's name may contain
//! slashes, and characters that are percent-encoded in the URI.

use serde::{Deserialize, Serialize};

const SCHEME: &str = "edgeflow://";

/// The role of a machine in the cluster, such as worker or site, as its certificate states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    Coordinator,
    Worker,
    Site,
}

impl MemberRole {
    pub const ALL: [MemberRole; 3] = [MemberRole::Coordinator, MemberRole::Worker, MemberRole::Site];

    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Coordinator => "coordinator",
            MemberRole::Worker => "worker",
            MemberRole::Site => "site",
        }
    }

    pub fn parse(text: &str) -> Option<MemberRole> {
        MemberRole::ALL.into_iter().find(|role| role.name() == text)
    }

    /// The fixed host name in the certificates of all servers of this role, so that a machine may change its address.
    /// It is in the domain `internal`, which no public server can use.
    pub fn host(self) -> &'static str {
        match self {
            MemberRole::Coordinator => "coordinator.edgeflow.internal",
            MemberRole::Worker => "worker.edgeflow.internal",
            MemberRole::Site => "site.edgeflow.internal",
        }
    }
}

/// The cluster, role and name that a member's certificate contains.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemberIdentity {
    /// The cluster's id, so that a machine that has moved to another cluster is not mistaken for a member of this one.
    pub cluster: String,
    pub role: MemberRole,
    pub name: String,
}

impl MemberIdentity {
    pub fn uri(&self) -> String {
        let mut uri = format!("{SCHEME}{}/{}/", self.cluster, self.role.name());
        for byte in self.name.bytes() {
            match byte {
                b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'_' | b'-' | b'~' | b'/' => uri.push(byte.into()),
                _ => uri.push_str(&format!("%{byte:02X}")),
            }
        }
        uri
    }

    pub fn parse(uri: &str) -> Option<MemberIdentity> {
        let mut parts = uri.strip_prefix(SCHEME)?.splitn(3, '/');
        let cluster = parts.next()?;
        let role = MemberRole::parse(parts.next()?)?;
        let name = parts.next()?;
        let cluster = cluster.to_string();
        let name = decoded(name)?;
        (!cluster.is_empty() && !name.is_empty()).then_some(MemberIdentity { cluster, role, name })
    }

    /// Returns the cluster, role and machine name in a certificate. Validating the certificate is left to TLS.
    pub fn of(certificate: &rustls::pki_types::CertificateDer<'_>) -> Option<MemberIdentity> {
        let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
        certificate.valid_uri_names().find_map(MemberIdentity::parse)
    }
}

/// Decodes percent-encoding.
fn decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).ok()
}

/// The fingerprint of a certificate's public key, in the form of [`MemberKeyPair::public`](crate::MemberKeyPair::public).
pub(crate) fn public_key(certificate: &rustls::pki_types::CertificateDer<'_>) -> Option<crate::Fingerprint> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    let info = certificate.subject_public_key_info();
    // The key is the last part of the SubjectPublicKeyInfo.
    let key = info.len().checked_sub(crate::authority::PUBLIC_KEY_BYTES).map(|at| &info[at..]);
    key.map(crate::fingerprint)
}
