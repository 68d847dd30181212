//! Builds the address that ffmpeg gets for a network camera, and keeps its secrets out of messages.

use super::options::{CameraAddress, CameraKind, CameraOptions};
use super::tls_relay::TlsRelay;
use crate::net::guard::AddressGuard;
use crate::net::trust::{self, ServerCheck};
use crate::secrets::SecretResolver;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

/// A camera's address with its credentials. It implements neither Debug nor Display, because it holds them.
#[derive(Clone)]
pub struct RevealedAddress {
    pub url: String,
    /// The value of the header `Host`, which `url` does not show.
    pub host: Option<String>,
    /// Set for a camera with TLS. `url` then leads to this relay.
    pub relay: Option<Arc<TlsRelay>>,
    hidden: Vec<String>,
}

impl RevealedAddress {
    /// Resolves the secrets and the host, and checks the host with `guard`. Only the checked IP addresses are used,
    /// so that a second lookup cannot lead elsewhere.
    pub fn new(
        camera: &CameraAddress,
        options: &CameraOptions,
        secrets: &SecretResolver,
        guard: AddressGuard,
    ) -> Result<RevealedAddress, String> {
        let reveal =
            |template| secrets.reveal(template).map(|it| it.expose().to_owned()).map_err(|error| error.message);
        let url = reveal(&camera.url)?;
        let mut hidden = secrets.values(&camera.url).map_err(|error| error.message)?;
        if CameraKind::of(&url)? != camera.kind {
            return Err("a secret must not be the whole address; write it like 'rtsp://host/${secret:name}'".into());
        }

        let Some((scheme, rest)) = url.split_once("://").filter(|_| camera.kind != CameraKind::File) else {
            return Ok(RevealedAddress {
                url: url.strip_prefix("file://").unwrap_or(&url).into(),
                host: None,
                relay: None,
                hidden,
            });
        };

        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| "the port of the address is not a number")?),
            None => (
                authority,
                [("rtsp", 554), ("rtsps", 322), ("http", 80)].iter().find(|it| it.0 == scheme).map_or(443, |it| it.1),
            ),
        };

        let bare_host = host.trim_matches(['[', ']']);
        let mut found: Vec<SocketAddr> = (bare_host, port).to_socket_addrs().into_iter().flatten().collect();
        found.iter().try_for_each(|address| guard.admit(host, address.ip()))?;
        found.sort();
        let first = *found.first().ok_or_else(|| format!("the host '{host}' is not known"))?;

        let is_plain = authority.chars().all(|it| it.is_ascii_alphanumeric() || ".-_:[]".contains(it));
        let host_header = (camera.kind == CameraKind::Mjpeg && is_plain).then(|| authority.to_owned());
        let relay = if scheme.ends_with('s') {
            let ca = options.ca.as_ref().map(reveal).transpose()?;
            let config = trust::build_client_config(ca.as_deref(), ServerCheck::NameUnlessGiven)
                .map_err(|error| error.message)?;
            Some(Arc::new(TlsRelay::start(bare_host, found, config).map_err(|error| format!("TLS: {error}"))?))
        } else {
            None
        };

        let scheme = scheme.trim_end_matches('s');
        let authority = relay.as_ref().map_or(first, |relay| relay.address);
        let username = options.username.as_ref().map(reveal).transpose()?;
        let password = options.password.as_ref().map(reveal).transpose()?;
        let password = password.unwrap_or_default();
        let credentials =
            username.map(|name| format!("{}:{}@", escaped(&name), escaped(&password))).unwrap_or_default();
        hidden.extend([escaped(&password), password]);
        Ok(RevealedAddress {
            url: format!("{scheme}://{credentials}{authority}{}", path.replace(' ', "%20")),
            host: host_header,
            relay,
            hidden,
        })
    }

    /// The address of a file that this folder or glob contains.
    pub fn with_path(&self, path: &str) -> RevealedAddress {
        RevealedAddress { url: path.into(), ..self.clone() }
    }

    /// Removes the address and all secrets from a message of ffmpeg, which may have cut or escaped the address.
    pub fn hide(&self, message: &str) -> String {
        let words = message.split(' ').map(|word| if word.contains("://") { "the camera" } else { word });
        let message = words.collect::<Vec<_>>().join(" ");
        self.hidden
            .iter()
            .filter(|secret| !secret.is_empty())
            .fold(message, |message, secret| message.replace(secret, "***"))
    }
}

fn escaped(text: &str) -> String {
    text.bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::connector::TableOptions;

    fn revealed(url: &str, denies_private: bool) -> Result<RevealedAddress, String> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("cameras"), "p@ss' w/d\nfile 'x").expect("it is ours");
        let given = [("url", url), ("username", "view er"), ("password", "${secret:cameras}")];
        let options = CameraOptions::parse(&mut TableOptions::new(
            "t",
            given.map(|(key, value)| (key.into(), value.into())).into(),
        ));
        let (options, secrets) =
            (options.map_err(|error| error.message)?, SecretResolver::new(Some(directory.path().into())));
        RevealedAddress::new(&options.cameras[0], &options, &secrets, AddressGuard { denies_private })
    }

    #[test]
    fn credentials_are_escaped_and_hidden() {
        let address = revealed("rtsp://127.0.0.1/door 1?x=2", false).expect("valid");
        assert_eq!(address.url, "rtsp://view%20er:p%40ss%27%20w%2Fd%0Afile%20%27x@127.0.0.1:554/door%201?x=2");
        assert_eq!(
            address.hide(&format!("Impossible to open '{}", &address.url[..30])),
            "Impossible to open the camera"
        );
        assert_eq!(address.hide("bad p%40ss%27%20w%2Fd%0Afile%20%27x!"), "bad ***!");
    }

    #[test]
    fn addresses_that_could_lead_elsewhere_are_refused_without_being_repeated() {
        for (url, expected) in [
            ("rtsp://admin:hunter/2@127.0.0.1/", "contains a user or password"),
            ("rtsp://127.0.0.1/hunter\nfile /etc/passwd", "control character"),
            ("concat://hunter", "unknown scheme"),
            ("http://127.0.0.1:hunter/", "is not a number"),
            ("http://[::1]/hunter", "is not allowed to connect"),
            ("${secret:cameras}", "control character"),
        ] {
            let error = revealed(url, true).err().expect("refused");
            assert!(error.contains(expected) && !error.contains("hunter"), "{error}");
        }
    }
}
