//! Fetches from the peers what the replicated log does not carry: audit log lines from before a snapshot, the certificate
//! authority after a missed root rotation, and the leader's observations.

use super::peers::{self, CALL};
use super::{GroupMember, lock};
use crate::insight::history::STEP_MS;
use crate::security::{SEALED_AUTHORITY, unseal};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::wire::generated::control::ModelReport;
use ef_proto::wire::generated::peers::{AuditLinesRequest, AuthorityRequest, ObservationsRequest};
use ef_tls::PinnedTransport;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PAUSE: Duration = Duration::from_millis(500);
/// The timeout of a call that may return megabytes.
const BULK: Duration = Duration::from_secs(20);

pub async fn run(member: Arc<GroupMember>) {
    let mut replica = member.parts.replica.clone();
    let mut observed = None::<Instant>;
    let mut charted_ms = 0;
    while replica.wait_for(|replica| replica.group.members.len() > 1).await.is_ok() {
        sleep(PAUSE).await;
        let group = member.replica().group;
        let leader = member.parts.raft.status.borrow().leader;
        for node in group.members.keys().copied().filter(|node| *node != member.node()) {
            let is_reachable = lock(&member.peers).get(&node).is_some_and(|peer| peer.is_reachable);
            let is_due = observed.is_none_or(|at| at.elapsed() >= Duration::from_millis(STEP_MS));
            let fetched = match is_reachable {
                false if leader.is_none() => member.fetch_authority(node).await,
                false => Ok(()),
                true if leader == Some(node) && is_due => {
                    observed = Some(Instant::now());
                    member.fetch_observations(node, &mut charted_ms).await
                }
                true => member.fetch_audit(node).await,
            };

            if let Err(error) = fetched {
                tracing::debug!(%error, "cannot fetch from coordinator `{}`", group.members[&node].name);
            }
        }
    }
}

impl GroupMember {
    async fn fetch_audit(&self, node: u64) -> Result<(), Error> {
        let Some(after) = self.audit().missing_after() else { return Ok(()) };
        let request = AuditLinesRequest { envelope: self.envelope(node), after };
        let answer = self.call(node, BULK, async |mut peer| peer.fetch_audit(request).await).await?;
        self.audit().fill(&String::from_utf8_lossy(&answer.lines), answer.through)
    }

    /// Connects without a client certificate, which the peer may no longer trust. The peer's new root is cross-signed by
    /// the one that this coordinator knows.
    async fn fetch_authority(&self, node: u64) -> Result<(), Error> {
        let security = self.parts.security.as_ref().filter(|_| self.parts.settings.uses_tls);
        let (Some(security), Some(address)) = (security, self.address_of(node)) else { return Ok(()) };
        let Some(root) = security.root() else { return Ok(()) };
        let channel = PinnedTransport::new(root)?.way.connect_lazy(&peers::endpoint(&address)?);
        let request =
            AuthorityRequest { envelope: self.envelope(node), secret: self.parts.identity.file.secret.clone() };
        let Ok(answer) = timeout(CALL, peers::client(channel).fetch_authority(request)).await else { return Ok(()) };

        match answer.map_err(|status| Error::from_status(&status)) {
            Ok(answer) => {
                security.install(unseal(&self.parts.identity.key, SEALED_AUTHORITY, &answer.get_ref().authority)?)
            }
            Err(error) if error.kind == Some(ErrorKind::Expelled) => {
                self.fail(error.clone());
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    async fn fetch_observations(&self, leader: u64, charted_ms: &mut u64) -> Result<(), Error> {
        let request = ObservationsRequest { envelope: self.envelope(leader), after_ms: *charted_ms };
        let answer = self.call(leader, BULK, async |mut peer| peer.fetch_observations(request).await).await?;
        // This coordinator may have taken over during the call, and have newer observations of its own.
        if self.replica().leading.is_none() {
            let mut history = lock(&self.parts.history);
            answer.chart_points.lines().for_each(|line| history.read_line(line));
            history.age(answer.newest_ms);
            *charted_ms = answer.newest_ms;
            self.parts
                .models
                .inherit(answer.model_reports.iter().filter_map(|it| ModelReport::decode(&it[..]).ok()).collect());
        }
        Ok(())
    }
}
