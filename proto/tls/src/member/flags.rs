//! The command-line flags for connecting to a cluster: its coordinators and a token. They are all checked before connecting.

use super::{Result, StoredIdentity};
use crate::{AccessToken, MemberRole};
use ef_proto::error::Error;
use ef_proto::placement::Tier;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use tonic::transport::Uri;

const COORDINATOR_PORT: u16 = 7070;

/// The command-line flags for connecting to the coordinator, before they are validated.
#[derive(Clone, Copy, Debug)]
pub struct CoordinatorFlags<'a> {
    pub role: MemberRole,
    /// The name of the flag that gives the coordinators' addresses, such as `--coordinator`, for use in error messages.
    pub flag: &'a str,
    /// The coordinators' addresses. Empty: use those stored at the last start.
    pub coordinators: &'a [String],
    /// A token, or the path of a file that holds it.
    pub join: Option<&'a str>,
    /// The machine has its own certificate files.
    pub files: bool,
    pub insecure: bool,
}

impl CoordinatorFlags<'_> {
    /// Returns the coordinators' URLs, which must share one scheme, and the token if one is needed. Without flags, the
    /// stored URLs are used.
    pub fn check(&self, kept: &StoredIdentity) -> Result<(Vec<String>, Option<AccessToken>)> {
        let token = self.token(kept.is_member())?;
        let given = if self.coordinators.is_empty() { &kept.coordinator } else { self.coordinators };
        let brought = token.is_some() || self.files;
        let urls = given.iter().map(|text| self.url(text, brought || kept.is_member()));
        let urls = urls.collect::<Result<Vec<_>>>()?;
        let plain = urls.iter().filter(|url| url.starts_with("http:")).count();
        let wrong = |what: &str| Err(Error::invalid(format!("{} {}: {what}", self.flag, urls.join(","))));
        if brought && plain > 0 {
            return wrong("a token or a certificate is used over https:// only; change the URL to https://");
        }
        if plain > 0 && plain < urls.len() {
            return wrong("either all coordinator URLs must be https:// or none");
        }
        Ok((urls, token))
    }

    /// Reads the join token. `None` if none was given, or it is no longer needed.
    fn token(&self, is_member: bool) -> Result<Option<AccessToken>> {
        let Some(given) = self.join else { return Ok(None) };
        if ["ef1.", crate::token::SHARED_PREFIX].iter().any(|prefix| given.trim().starts_with(prefix)) {
            return AccessToken::parse(given).map(Some);
        }

        match std::fs::read_to_string(given) {
            Ok(text) => AccessToken::parse(&text).map(Some).map_err(|e| Error::invalid(format!("--join {given}: {e}"))),
            // The machine has already joined, so a missing token file is fine: it was only needed for the first start.
            Err(e) if e.kind() == ErrorKind::NotFound && is_member => Ok(None),
            // Do not echo the value: it may be a truncated token.
            Err(e) => Err(Error::invalid(format!(
                "--join: this is neither a token, which begins with `ef1.`, nor a file that can be read: {e}"
            ))),
        }
    }

    /// Expands HOST or HOST:PORT to a coordinator's full URL. `known`: the machine has a certificate or a token for
    /// mutual authentication.
    fn url(&self, text: &str, known: bool) -> Result<String> {
        let flag = self.flag;
        let role = self.role.name();
        let malformed = || {
            Error::invalid(format!(
                "{flag} {text}: http://HOST:PORT, https://HOST:PORT, HOST:PORT and HOST are accepted"
            ))
        };
        let full = if text.contains("://") {
            text.to_string()
        } else {
            format!("{}://{text}", if known { "https" } else { "http" })
        };
        let uri: Uri = full.parse().map_err(|_| malformed())?;
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(malformed)?;

        // `port_u16` is also `None` for an out-of-range port such as 70000.
        let port = match (authority.strip_prefix(host), uri.port_u16()) {
            (Some(""), _) => COORDINATOR_PORT,
            (Some(_), Some(port)) if port > 0 => port,
            _ => return Err(malformed()),
        };
        if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
            return Err(malformed());
        }

        match uri.scheme_str() {
            Some("https") if !known => Err(Error::invalid(format!(
                "{flag} {text}: this {role} has no certificate to authenticate with; join the cluster with \
                 --join TOKEN, which `efctl token create --role {role}` prints, or give --tls-cert, \
                 --tls-key and --tls-ca"
            ))),
            Some("http") if !self.insecure && !is_loopback(host) => Err(Error::invalid(format!(
                "{flag} {text}: the coordinator is on another machine, and the connection is not encrypted; \
                 join the cluster with --join TOKEN, which `efctl token create --role {role}` prints, or \
                 give --insecure if the network between the machines is trusted"
            ))),
            Some(scheme @ ("http" | "https")) => Ok(format!("{scheme}://{host}:{port}")),
            _ => Err(malformed()),
        }
    }
}

fn is_loopback(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare == "localhost" || bare.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

impl StoredIdentity {
    /// The tier of `--tier` or of the token. If both are set, they must agree.
    pub fn tier(&self, role: MemberRole, given: Option<Tier>) -> Result<Option<Tier>> {
        match (given, Tier::parse(&self.tier)) {
            (Some(given), Some(granted)) if given != granted => Err(Error::invalid(format!(
                "--tier {given}: the token with which this {} joined is for the tier `{granted}`",
                role.name()
            ))),
            (given, granted) => Ok(given.or(granted)),
        }
    }

    /// Adds the labels that the token has fixed. They win, so that a wrong label from anywhere locks no machine out.
    pub fn apply_fixed_labels(&self, labels: &mut BTreeMap<String, String>) {
        for (key, value) in &self.labels {
            if let Some(own) = labels.insert(key.clone(), value.clone()).filter(|own| own != value) {
                tracing::warn!("the label {key}={own} is not used, because the join token fixes {key}={value}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_coordinator_needs_a_certificate_or_insecure() {
        let url = |text: &str, known, insecure| {
            let (role, flag) = (MemberRole::Worker, "--coordinator");
            CoordinatorFlags { role, flag, coordinators: &[], join: None, files: false, insecure }.url(text, known)
        };
        // Each test case has an address, its full URL, and whether it is accepted by default, with --insecure, and with
        // a certificate.
        for (text, full, accepted) in [
            ("http://127.0.0.1:7070", "http://127.0.0.1:7070", [true, true, true]),
            ("http://localhost:7070/", "http://localhost:7070", [true, true, true]),
            ("http://[::1]:7070", "http://[::1]:7070", [true, true, true]),
            ("http://127.0.0.1", "http://127.0.0.1:7070", [true, true, true]),
            ("http://10.0.0.7:7070", "http://10.0.0.7:7070", [false, true, false]),
            ("http://localhost.example.com:7070", "http://localhost.example.com:7070", [false, true, false]),
            ("https://coordinator:7070", "https://coordinator:7070", [false, false, true]),
            ("https://[fe80::1]", "https://[fe80::1]:7070", [false, false, true]),
            ("http://127.0.0.1:7070/x", "", [false, false, false]),
            ("http://127.0.0.1:70000", "", [false, false, false]),
            ("http://127.0.0.1:", "", [false, false, false]),
            ("https://person@coordinator:7070", "", [false, false, false]),
            ("ftp://coordinator", "", [false, false, false]),
            ("", "", [false, false, false]),
        ] {
            for (accepted, (known, insecure)) in
                accepted.into_iter().zip([(false, false), (false, true), (true, false)])
            {
                let found = url(text, known, insecure).ok();
                assert_eq!(found, accepted.then(|| full.to_string()), "{text} {known} {insecure}");
            }
        }
        assert_eq!(url("127.0.0.1", false, false), Ok("http://127.0.0.1:7070".into()));
        assert_eq!(url("edge:1", true, false), Ok("https://edge:1".into()));
        for text in ["http://coordinator:7070", "coordinator"] {
            let error = url(text, false, false).expect_err("elsewhere");
            assert!(error.message.contains("--insecure") && error.message.contains("--join"), "{error}");
        }
    }
}
