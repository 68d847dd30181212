//! Who may send rows to a bridge table's own port: the holders of its `'token'`, or else the job's own account and root.

use crate::error::{Error, Result};
use crate::secrets::SecretResolver;
use ef_proto::secret::SecretTemplate;
use ef_tls::{PeerInfo, fingerprint};
use tonic::{Request, Status};

/// The gRPC metadata key of a sender's token.
const TOKEN_KEY: &str = "ef-bridge-token";

/// A bridge table's token, if it has one. Only the secret's hash is kept and sent, which is valid in a header.
#[derive(Clone, Default)]
pub struct BridgeToken(Option<String>);

impl BridgeToken {
    pub fn load(template: Option<&SecretTemplate>, secrets: &SecretResolver) -> Result<BridgeToken> {
        let Some(template) = template else { return Ok(BridgeToken(None)) };
        match secrets.reveal(template)?.expose().trim() {
            "" => Err(Error::invalid("the secret of option 'token' is empty")),
            secret => Ok(BridgeToken(Some(fingerprint(secret.as_bytes()).to_string()))),
        }
    }

    pub fn attach<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(value) = self.0.as_ref().and_then(|token| token.parse().ok()) {
            request.metadata_mut().insert(TOKEN_KEY, value);
        }
        request
    }

    /// Admits a sender's call. A refused sender keeps its rows, and reports the reason.
    pub fn admit<T>(&self, request: &Request<T>) -> std::result::Result<(), Status> {
        let peer = request.extensions().get::<PeerInfo>();
        // Comparing hashes takes a time that reveals nothing about the token.
        let given = request.metadata().get(TOKEN_KEY).map(|value| fingerprint(value.as_bytes()));
        let reason = match &self.0 {
            Some(token) if given != Some(fingerprint(token.as_bytes())) => {
                "the sending table's 'token' is missing, or differs from the receiving table's"
            }
            None if !peer.is_some_and(|peer| peer.is_own_account) => {
                "the receiving table accepts rows only from its own account and root; give both tables the same 'token'"
            }
            _ => {
                peer.iter().for_each(|peer| peer.connection.keep());
                return Ok(());
            }
        };
        Err(Status::failed_precondition(reason))
    }
}
