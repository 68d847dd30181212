//! Asks coordinators for certificates, by `Access.Enrol`.

use super::renew::RenewalBackoff;
use super::{RenewalClocks, Result, StoredIdentity};
use crate::{AccessToken, ClientTransport, MemberKeyPair, MemberRole};
use ef_proto::error::{Error, ErrorCode, causes};
use ef_proto::wire::generated::access::access_client::AccessClient;
use ef_proto::wire::generated::access::{EnrolRequest, Enrolled};
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CONNECT: Duration = Duration::from_secs(5);
/// Timeout for the response to an enrolment request. The coordinator must first commit the new member to its replicated log.
const ANSWER: Duration = Duration::from_secs(20);

/// Whether the error is transient, so that another coordinator or a later attempt may succeed.
pub fn passes(error: &Error) -> bool {
    matches!(error.code, ErrorCode::Unavailable | ErrorCode::NotLeader | ErrorCode::Internal)
}

/// Requests a certificate for `key` from the first coordinator that responds. `token` is empty for a renewal.
pub(super) async fn enrol(
    urls: &[String],
    way: &ClientTransport,
    (role, name): (MemberRole, &str),
    key: &str,
    token: &str,
) -> Result<Enrolled> {
    let request = EnrolRequest {
        role: role.name().into(),
        name: name.into(),
        public_key: MemberKeyPair::from_pem(key)?.public(),
        token: token.into(),
    };

    let mut last = Error::new(ErrorCode::Unavailable, "no coordinator address is known");
    for url in urls {
        match ask(url, way, request.clone()).await {
            Err(error) if passes(&error) => last = error.with_message(format!("{url}: {}", error.message)),
            decided => return decided,
        }
    }
    Err(last)
}

async fn ask(url: &str, way: &ClientTransport, request: EnrolRequest) -> Result<Enrolled> {
    let unreached = |e: tonic::transport::Error| Error::new(ErrorCode::Unavailable, causes(&e));
    let endpoint = crate::create_endpoint(url, CONNECT).map_err(unreached)?;
    let answer = async {
        let channel = way.connect(&endpoint).await.map_err(unreached)?;
        AccessClient::new(channel).enrol(request).await.map_err(|status| Error::from_status(&status))
    };
    let silent = |_| Error::new(ErrorCode::Unavailable, format!("no answer within {} s", ANSWER.as_secs()));
    Ok(timeout(ANSWER, answer).await.map_err(silent)??.into_inner())
}

/// A machine's request to join the cluster: it presents a join token, and receives its first certificate.
pub struct Enrolment<'a> {
    /// The directory of the machine's `identity.json`.
    pub directory: &'a Path,
    pub role: MemberRole,
    pub name: &'a str,
    /// URLs of the coordinators.
    pub urls: &'a [String],
    pub token: &'a AccessToken,
}

impl Enrolment<'_> {
    /// Joins the cluster, and stores the new certificate in `kept`. Retries until a coordinator responds, so an error
    /// means that it rejected the request.
    pub async fn join(&self, kept: &mut StoredIdentity, clocks: &RenewalClocks) -> Result<()> {
        let (way, key) = self.prepare(kept)?;
        let mut pauses = RenewalBackoff::default();
        let mut logged = String::new();
        loop {
            pauses.begin((clocks.steady)());
            match self.ask(&way, &key).await {
                Err(error) if passes(&error) => {
                    if logged != error.message {
                        tracing::warn!("cannot join the cluster yet: {error}; retrying");
                        logged = error.message;
                    }
                }
                decided => return self.keep(kept, &key, &decided?),
            }
            sleep(Duration::from_millis(pauses.left_ms((clocks.steady)()))).await;
        }
    }

    /// Joins the cluster, trying each coordinator only once instead of retrying.
    pub async fn join_now(&self, kept: &mut StoredIdentity) -> Result<()> {
        let (way, key) = self.prepare(kept)?;
        let enrolled = self.ask(&way, &key).await?;
        self.keep(kept, &key, &enrolled)
    }

    /// Returns the transport to a coordinator, and the key to be certified.
    fn prepare(&self, kept: &mut StoredIdentity) -> Result<(ClientTransport, String)> {
        let kind = self.role.name();
        let Some(way) = self.token.transport()? else {
            return Err(Error::invalid(format!(
                "--join: this coordinator uses externally issued certificates and issues none to {kind}s; \
                 give this {kind} its own certificate with --tls-cert, --tls-key and --tls-ca"
            )));
        };

        // The coordinator identifies a machine by its key, not by its join token. Store a new key before using it: if
        // the response is lost, the retry sends the same key and does not use up the token again.
        if kept.is_member() {
            return Ok((way, kept.credentials.key.clone()));
        }
        if kept.next_key.is_empty() {
            kept.next_key = MemberKeyPair::new()?.pem();
            kept.save(self.directory)?;
        }
        Ok((way, kept.next_key.clone()))
    }

    async fn ask(&self, way: &ClientTransport, key: &str) -> Result<Enrolled> {
        let refused = |error: Error| {
            if passes(&error) {
                error
            } else {
                let kind = self.role.name();
                let name = self.name;
                error.with_message(format!("{kind} `{name}` cannot join: {}", error.message))
            }
        };
        enrol(self.urls, way, (self.role, self.name), key, &self.token.reveal()).await.map_err(refused)
    }

    fn keep(&self, kept: &mut StoredIdentity, key: &str, enrolled: &Enrolled) -> Result<()> {
        let tier = enrolled.tier.clone();
        let site = enrolled.site.clone();
        let member = StoredIdentity {
            coordinator: self.urls.to_vec(),
            token: self.token.id.clone(),
            tier,
            site,
            labels: enrolled.labels.clone(),
            ..kept.clone()
        };

        let member = member.with(self.role, self.name, key, enrolled)?;
        member.save(self.directory)?;
        *kept = member;
        tracing::info!("{} `{}` has joined the cluster", self.role.name(), self.name);
        Ok(())
    }
}
