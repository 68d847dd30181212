//! Authentication of both ends of a connection. A [`CertificateAuthority`] signs the certificates of cluster members,
//! an [`AccessToken`] lets a new machine join, [`ReloadableCredentials`] holds a process's reloadable credentials, and
//! [`accept`] and [`ClientTransport`] provide TLS for gRPC and HTTP. [`accept`] also limits slow clients, and identifies
//! local ones by their account. [`member`] covers how workers and sites join and renew their certificates.
//!
//! Cryptography and certificates are those of rustls, ring and rcgen.

/// Lets `testing`, which other crates' tests also include, refer to this crate as `ef_tls`.
#[cfg(test)]
extern crate self as ef_tls;

mod accept;
mod activity;
mod authority;
mod clock;
mod cluster_key;
mod connections;
mod credentials;
mod current;
mod dial;
mod files;
mod host;
mod identity;
mod in_process;
mod local_account;
pub mod member;
mod pin;
mod probe;
mod release_key;
mod role;
mod stream;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod token;

pub use accept::{AcceptedConnections, accept, accept_within};
pub use activity::ReceivedBytes;
pub use authority::{CertificateAuthority, IssuedCertificate, check_public_key};
pub use cluster_key::ClusterKey;
pub use connections::{ConnectionHandle, ListenerQuota, OpenRequest};
pub use credentials::{MemberKeyPair, TlsCredentials, write_private};
pub use current::{ActiveTlsConfig, AlpnProtocol, ReloadableCredentials};
pub use dial::{ClientTransport, create_endpoint, enable_keepalive};
pub use files::{ReplacementCheck, TlsFiles};
pub use identity::{MemberIdentity, MemberRole};
pub use in_process::{InProcessConnector, InProcessListener, inside};
pub use pin::{OTHER_ROOT, OTHER_SECRET, PinnedTransport, RootPin};
pub use probe::speaks_tls;
pub use release_key::{ReleaseSigningKey, TrustedReleaseKeys};
pub use stream::{AcceptedStream, PeerInfo, PeerTransport};
/// The gRPC metadata key by which a coordinator's responses name the root certificate that currently signs new certificates.
pub const ROOT_KEY: &str = "ef-root";
/// The gRPC metadata key by which responses list the `HOST:PORT` of all coordinators, separated by commas.
pub const COORDINATORS_KEY: &str = "ef-coordinators";

pub use token::{AccessToken, Fingerprint, TokenSecret, fingerprint, fingerprint_of};
