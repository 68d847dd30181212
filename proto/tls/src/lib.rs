//! Authentication of both ends of a connection. An [`Authority`] signs the certificates of cluster members, a [`Token`]
//! lets a new machine join, [`Current`] holds a process's reloadable credentials, and [`accept`] and [`Way`] provide
//! TLS for gRPC and HTTP. [`member`] covers how workers and sites join and renew their certificates.
//!
//! Cryptography and certificates are those of rustls, ring and rcgen.

/// Lets `testing`, which other crates' tests also include, refer to this crate as `ef_tls`.
#[cfg(test)]
extern crate self as ef_tls;

mod accept;
mod authority;
mod clock;
mod credentials;
mod current;
mod dial;
mod files;
mod heard;
mod host;
mod identity;
mod inside;
pub mod member;
mod pin;
mod role;
mod spoken;
mod stream;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod token;

pub use accept::{Accepted, accept};
pub use authority::{Authority, Issued, check_public_key};
pub use credentials::{Credentials, Key, write_private};
pub use current::{Current, InForce, Protocol};
pub use dial::Way;
pub use files::{Files, Fits};
pub use heard::Heard;
pub use identity::{Identity, Role};
pub use inside::{Inside, Within, inside};
pub use pin::{OTHER_ROOT, Pin, Pinned};
pub use spoken::speaks_tls;
pub use stream::{How, Peer, Stream};
/// The metadata key under which a coordinator's response to a worker names the signing root.
pub const ROOT_KEY: &str = "ef-root";

pub use token::{Fingerprint, Secret, Token, fingerprint};
