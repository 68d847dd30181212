//! Cluster membership of a worker or site: its credentials and their renewal. They are stored in `identity.json`.
//! [`Enrolment`] requests the first certificate from a coordinator, a [`CertificateRenewer`] renews it, and
//! [`CoordinatorFlags`] checks the command-line flags for connecting to the coordinator.

mod coordinators;
mod enrol;
mod flags;
mod renew;
#[cfg(test)]
mod tests;

pub use crate::TlsFiles;
pub use coordinators::CoordinatorList;
pub use enrol::{Enrolment, passes};
pub use flags::CoordinatorFlags;
pub use renew::{CertificateRenewer, RenewalAction, RenewalClocks, RenewalSignals, due};

use crate::{
    ActiveTlsConfig, ClientTransport, MemberIdentity, MemberRole, ReloadableCredentials, TlsCredentials, write_private,
};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::Enrolled;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

/// A result whose error is EdgeFlow's [`Error`], which has a code and a message for users.
type Result<T> = std::result::Result<T, Error>;

const FILE: &str = "identity.json";

/// The cluster membership of a worker or site as it is stored in `identity.json`: its coordinators and its TLS
/// credentials. The file contains private keys, so only its owner may read it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredIdentity {
    /// URLs of the coordinator.
    pub coordinator: Vec<String>,
    /// The id of the token with which this machine joined the cluster.
    pub token: String,
    /// The tier (device to cloud) that the machine's join token is restricted to; the next field has its pattern of
    /// site names. Empty: any.
    pub tier: String,
    pub site: String,
    /// The labels that the join token has fixed.
    pub labels: BTreeMap<String, String>,
    /// The member's TLS credentials. They contain no certificate until it has joined the cluster.
    pub credentials: TlsCredentials,
    /// A new private key for which a certificate was requested but is not stored yet. It is kept in case the
    /// coordinator's response was lost.
    pub next_key: String,
}

impl StoredIdentity {
    /// Loads `identity.json`. Returns an empty identity if the file does not exist.
    pub fn load(directory: &Path) -> Result<StoredIdentity> {
        let path = directory.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(StoredIdentity::default()),
            Err(e) => return Err(Error::new(ErrorCode::Unavailable, format!("cannot read `{}`: {e}", path.display()))),
        };
        serde_json::from_str(&text).map_err(|e| {
            // Report only the position of the JSON error, because serde's message may quote part of a private key.
            let place = format!("line {}, column {}", e.line(), e.column());
            let path = path.display();
            Error::corrupt(format!("`{path}` is damaged at {place}; remove it and join again with --join TOKEN"))
        })
    }

    pub fn save(&self, directory: &Path) -> Result<()> {
        write_private(&directory.join(FILE), &serde_json::to_string_pretty(self).expect("plain data"))
    }

    pub fn is_member(&self) -> bool {
        !self.credentials.certificate.is_empty()
    }

    /// The cluster, role and machine name in the stored certificate.
    pub fn identity(&self, role: MemberRole) -> Result<MemberIdentity> {
        identity(&ReloadableCredentials::new(self.credentials.clone())?, role)
    }

    /// Returns this identity with the newly issued certificate for `key`, after checking that it is usable and names this member.
    fn with(&self, role: MemberRole, name: &str, key: &str, enrolled: &Enrolled) -> Result<StoredIdentity> {
        let credentials = TlsCredentials {
            certificate: enrolled.certificate.clone(),
            key: key.into(),
            roots: enrolled.roots.clone(),
            issued_at_ms: enrolled.issued_at_ms,
            expires_at_ms: enrolled.expires_at_ms,
            by_host: false,
        };

        let mut next = StoredIdentity { credentials, ..self.clone() };
        let found = next.identity(role)?.name;
        if found != name {
            let message = format!("the coordinator gave {} `{name}` a certificate for `{found}`", role.name());
            return Err(Error::new(ErrorCode::Internal, message));
        }
        if next.next_key == key {
            next.next_key.clear();
        }
        Ok(next)
    }
}

/// The cluster, role and machine name in the certificate that is in use.
pub fn identity(current: &ReloadableCredentials, role: MemberRole) -> Result<MemberIdentity> {
    current.get().identity.clone().filter(|identity| identity.role == role).ok_or_else(|| {
        let role = role.name();
        Error::invalid(format!(
            "the certificate names no {role}: among its subject alternative names it needs the URI \
             edgeflow://CLUSTER/{role}/NAME"
        ))
    })
}

/// Checks that a reloaded certificate names the same member as the old one.
pub fn is_same(new: &ActiveTlsConfig, old: &ActiveTlsConfig) -> Result<()> {
    let named = |at: &ActiveTlsConfig| at.identity.as_ref().map_or_else(|| "no member".into(), MemberIdentity::uri);
    if new.identity == old.identity {
        Ok(())
    } else {
        Err(Error::invalid(format!("the new certificate is for `{}`, not for `{}`", named(new), named(old))))
    }
}

/// The TLS credentials for connections to the coordinator, and a channel on which those connections report whether the
/// coordinator accepted the certificate.
#[derive(Clone, Debug)]
pub struct MemberHandle {
    current: ReloadableCredentials,
    signs: Arc<watch::Sender<RenewalSignals>>,
}

impl MemberHandle {
    pub fn new(current: ReloadableCredentials) -> MemberHandle {
        MemberHandle { current, signs: Arc::default() }
    }

    pub fn current(&self) -> &ReloadableCredentials {
        &self.current
    }

    /// The transport for connecting to a coordinator.
    pub fn way(&self) -> ClientTransport {
        self.current.way(MemberRole::Coordinator)
    }

    /// Records that a coordinator responded, and which root certificate it currently signs with.
    pub fn was_answered(&self, root: Option<&str>) {
        self.sign(|signs| {
            let before = signs.clone();
            signs.refused = false;
            signs.root = root.map(String::from).or(signs.root.take());
            *signs != before
        });
    }

    /// Records that a reachable coordinator apparently rejected this member's certificate, by closing the connection.
    pub fn was_refused(&self) {
        self.sign(|signs| !std::mem::replace(&mut signs.refused, true));
    }

    fn sign(&self, change: impl FnOnce(&mut RenewalSignals) -> bool) {
        self.signs.send_if_modified(change);
    }
}
