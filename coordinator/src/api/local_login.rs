//! Who needs no stored token on a listener without TLS: this process's own account, root, and a caller with the link to the
//! web UI that the process prints when it starts. Other accounts of the machine log in like remote users.

use ef_proto::error::{Error, ErrorCode};
use ef_tls::{AccessToken, PeerInfo, PeerTransport, TokenSecret};
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use tonic::codegen::http::{HeaderMap, header};

/// The id in the link's token. Stored tokens have random ids.
const LINK_ID: &str = "link";

/// The rule for callers of a listener without TLS. The default admits only this process's account and root.
#[derive(Clone, Debug, Default)]
pub struct LocalLogin {
    /// `--insecure`: every caller is admitted.
    pub is_insecure: bool,
    /// The token in the printed link. It is stored nowhere, so it ends with the process.
    link: Option<AccessToken>,
}

impl LocalLogin {
    pub fn new(is_insecure: bool) -> Result<LocalLogin, Error> {
        let link = AccessToken { root: None, id: LINK_ID.into(), secret: TokenSecret::new()? };
        Ok(LocalLogin { is_insecure, link: (!is_insecure).then_some(link) })
    }

    /// Whether the peer has full access through its connection alone.
    pub(super) fn trusts_peer(&self, peer: &PeerInfo) -> bool {
        peer.how == PeerTransport::Plain && (peer.is_own_account || self.is_insecure)
    }

    /// Whether a request has full access, through its connection or the link's token.
    pub(super) fn trusts_request(&self, peer: &PeerInfo, headers: &HeaderMap) -> bool {
        let has_link = |link: &AccessToken| matches!(read_bearer_token(headers), Ok(Some(given)) if given.secret.hash() == link.secret.hash());
        self.trusts_peer(peer) || (peer.how == PeerTransport::Plain && self.link.as_ref().is_some_and(has_link))
    }

    /// The link to the web UI at `http`, to be printed on `output`. It has the token only if that output is not kept where
    /// other accounts can read it. Browsers do not send the fragment, so no proxy logs it.
    pub fn format_link(&self, http: SocketAddr, output: BorrowedFd<'_>) -> String {
        match self.link.as_ref().filter(|_| is_private_output(output)) {
            Some(link) => format!("http://{http}/#token={}", link.reveal()),
            None => format!("http://{http}/"),
        }
    }
}

/// Whether the output is a terminal, a pipe or a private file. A socket usually leads to the system's journal.
pub fn is_private_output(output: BorrowedFd<'_>) -> bool {
    output.try_clone_to_owned().and_then(|output| File::from(output).metadata()).is_ok_and(|metadata| {
        !metadata.file_type().is_socket() && (!metadata.is_file() || metadata.permissions().mode() & 0o044 == 0)
    })
}

pub(super) fn read_bearer_token(headers: &HeaderMap) -> Result<Option<AccessToken>, Error> {
    let Some(value) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
    match value.to_str().ok().and_then(|text| text.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => AccessToken::parse(token).map(Some),
        _ => Err(Error::new(ErrorCode::Denied, "the header `authorization` is not `Bearer TOKEN`")),
    }
}

/// Explains the refusal of a link's token that this process has not printed.
pub(super) fn check_not_old_link(token: &AccessToken) -> Result<(), Error> {
    if token.id != LINK_ID {
        return Ok(());
    }
    let message = "this link is no longer valid; open the link that the coordinator has printed at its latest start";
    Err(Error::new(ErrorCode::Denied, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn token_is_printed_only_where_other_accounts_cannot_read_it() {
        let login = LocalLogin::new(false).expect("random");
        let has_token =
            |output: BorrowedFd<'_>| login.format_link(([127, 0, 0, 1], 7071).into(), output).contains("ef1.");
        let file = tempfile::tempfile().expect("a temporary file");
        for (mode, expected) in [(0o600, true), (0o640, false), (0o604, false)] {
            file.set_permissions(PermissionsExt::from_mode(mode)).expect("it is ours");
            assert_eq!(has_token(file.as_fd()), expected, "{mode:o}");
        }

        assert!(has_token(std::io::pipe().expect("a pipe").1.as_fd()));
        assert!(!has_token(std::os::unix::net::UnixStream::pair().expect("sockets").0.as_fd()));
    }
}
