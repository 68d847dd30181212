//! What this coordinator knows about its peers, and its connections to them.

use super::{GroupMember, MESSAGE_BYTES_MAX, lock};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::wire::generated::control::CoordinatorHealth;
use ef_proto::wire::generated::peers::peers_client::PeersClient;
use ef_proto::wire::generated::peers::{Envelope, Greeting, PeerStatus};
use ef_tls::{ClientTransport, MemberRole};
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

/// The timeout of a small call, including the connection setup.
pub const CALL: Duration = Duration::from_secs(2);

/// The peers by node id.
pub type PeerTable = BTreeMap<u64, PeerState>;

/// This coordinator's knowledge of one peer.
#[derive(Clone, Default)]
pub struct PeerState {
    /// The address that the peer itself last gave, which may be newer than the replicated one.
    pub address: Option<String>,
    pub status: Option<PeerStatus>,
    /// The peer has answered the last greeting.
    pub is_reachable: bool,
    /// When it last answered, by the wall clock.
    pub seen_at_ms: u64,
    /// How many entries it had not applied that this coordinator knew to be committed.
    pub behind: u64,
    pub is_being_greeted: bool,
    channel: Option<Channel>,
    /// Why the last greeting has failed.
    pub failure: String,
}

impl PeerState {
    pub fn health(&self) -> Option<CoordinatorHealth> {
        CoordinatorHealth::decode(self.status.as_ref()?.health.as_deref()?).ok()
    }
}

pub fn client(channel: Channel) -> PeersClient<Channel> {
    PeersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

pub fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let wrong = |_| Error::invalid(format!("`{address}` is not an address of the form HOST:PORT"));
    ef_tls::create_endpoint(&format!("http://{address}"), CALL).map_err(wrong)
}

impl GroupMember {
    pub(super) fn address_of(&self, node: u64) -> Option<String> {
        let heard = lock(&self.peers).get(&node).and_then(|peer| peer.address.clone());
        heard.or_else(|| Some(self.parts.replica.borrow().group.members.get(&node)?.process.address.clone()))
    }

    pub(super) fn note_address(&self, node: u64, address: &str) {
        let mut peers = lock(&self.peers);
        let peer = peers.entry(node).or_default();
        if peer.address.as_deref() != Some(address) {
            (peer.address, peer.channel) = (Some(address.into()), None);
        }
    }

    pub(super) fn envelope(&self, to: u64) -> Option<Envelope> {
        let identity = &self.parts.identity;
        let address = self.parts.process.address.clone();
        Some(Envelope {
            cluster: identity.key.cluster_id(),
            generation: identity.file.generation,
            from: identity.node,
            to,
            address,
        })
    }

    /// Checks that a call is for this coordinator, and from a member of its cluster. Returns the caller's node id.
    pub(super) fn check_envelope(&self, envelope: Option<&Envelope>) -> Result<u64, Error> {
        let Envelope { cluster, generation, from, to, address } =
            envelope.ok_or_else(|| Error::invalid("the call has no envelope"))?;
        let identity = &self.parts.identity;
        let expelled = |what: &str| {
            let message =
                format!("{what}; this data directory cannot be used again: empty it, and join with --peer and --join");
            Err(Error::new(ErrorCode::Denied, message).or_kind(ErrorKind::Expelled))
        };
        if *cluster != identity.key.cluster_id() {
            return Err(Error::new(ErrorCode::Denied, "the coordinator at this address belongs to another cluster"));
        }
        if *generation < identity.file.generation {
            return expelled("the cluster has been restored or recovered without this coordinator");
        }
        if self.parts.replica.borrow().group.retired.contains(from) {
            return expelled("this coordinator has been replaced or deleted");
        }
        if *generation > identity.file.generation || *to != identity.node {
            return Err(Error::new(ErrorCode::NotFound, "the coordinator at this address has another data directory"));
        }

        self.note_address(*from, address);
        Ok(*from)
    }

    fn connect(&self, address: &str) -> Result<Channel, Error> {
        let security = self.parts.security.as_ref().filter(|_| self.parts.settings.uses_tls);
        let transport =
            security.map_or(ClientTransport::Plain, |security| security.current.way(MemberRole::Coordinator));
        Ok(transport.connect_lazy(&endpoint(address)?))
    }

    /// Looks for a peer at the addresses of `--peer`. A peer that moves notifies the others, unless they have moved too.
    pub(super) async fn search_seeds(&self, node: u64) {
        for seed in &self.parts.seeds {
            let address = seed.split_once("://").map_or(seed.as_str(), |(_, address)| address);
            let Ok(channel) = self.connect(address) else { continue };

            let greeting = Greeting { envelope: self.envelope(node), status: Some(self.status()) };
            // A seed may be a load balancer, so the peer's address is taken from its answer.
            if let Ok(Ok(status)) = timeout(CALL, client(channel).greet(greeting)).await
                && !status.get_ref().address.is_empty()
            {
                return self.note_address(node, &status.get_ref().address);
            }
        }
    }

    /// Calls a peer. After a failure the connection is replaced, because it may be silently broken or use old certificates.
    pub(super) async fn call<T, F>(
        &self,
        node: u64,
        limit: Duration,
        call: impl FnOnce(PeersClient<Channel>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let unknown = || Error::new(ErrorCode::Unavailable, "its address is not known yet");
        let address = self.address_of(node).ok_or_else(unknown)?;
        let cached = lock(&self.peers).get(&node).and_then(|peer| peer.channel.clone());
        let channel = match cached {
            Some(channel) => channel,
            None => {
                let channel = self.connect(&address)?;
                lock(&self.peers).entry(node).or_default().channel.insert(channel).clone()
            }
        };

        let error = match timeout(limit, call(client(channel))).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => Error::from_status(&status),
            Err(_) => Error::new(ErrorCode::Unavailable, format!("no answer within {} s", limit.as_secs())),
        };
        lock(&self.peers).entry(node).and_modify(|peer| peer.channel = None);
        if error.kind == Some(ErrorKind::Expelled) {
            self.fail(error.clone());
        }
        Err(error)
    }
}
