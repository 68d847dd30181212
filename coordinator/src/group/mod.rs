//! High availability: the coordinators of one cluster, and the copy of its metadata in the state store.
//!
//! Before the coordinator starts, `join`, `restore` or `recover` may prepare its data directory. While it runs:
//! - `transport` carries Raft messages to the peers, and `service` answers their calls;
//! - `monitor` greets the peers, publishes the [`GroupSummary`], and executes the leader's duties in `upkeep`;
//! - `catch_up` fetches what the replicated log does not carry;
//! - `copy` writes the metadata to the state store, and `fencing` watches the store for a restore;
//! - `hold` ends the suspension of a copied data directory's credentials, where that needs no confirmation;
//! - `parent` runs a site's uplink on whichever coordinator is the leader.

mod catch_up;
mod copy;
mod copy_store;
mod fencing;
mod health;
mod hold;
mod identity;
mod join;
mod listing;
mod monitor;
mod parent;
mod peers;
mod restore;
mod restore_check;
mod service;
mod stored_jobs;
mod transport;
mod upkeep;

pub use copy_store::replicated_clusters;
pub use identity::{GroupIdentity, GroupSettings};
pub use join::{JoinFlags, founder_must_join, join};
pub use parent::SiteUplink;
pub use restore::{found_with_key, recover, restore};
pub use restore_check::check_restore;

use crate::audit::{AuditLog, SharedAuditLog};
use crate::group_summary::GroupSummary;
use crate::insight::history::MetricHistory;
use crate::leader::{LeaderHandle, ReplicaView};
use crate::meta::group::{CoordinatorProcess, GroupChange};
use crate::models::ModelCoordinator;
use crate::raft::{RaftPacket, RaftPeerPort};
use crate::restore_hold::RestoreHold;
use crate::security::CoordinatorCertificates;
use copy_store::MetadataStore;
use ef_proto::error::Error;
use ef_proto::wire::generated::peers::peers_server::PeersServer;
use ef_store::StoreOptions;
use ef_tls::member::RenewalClocks;
use peers::PeerTable;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tonic::service::Routes;

/// Maximum size of a message between coordinators, which may hold a snapshot of the whole replicated state.
const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The parts of a running coordinator that its links to the other coordinators use.
pub struct GroupParts {
    pub identity: GroupIdentity,
    pub process: CoordinatorProcess,
    pub settings: GroupSettings,
    pub data_dir: PathBuf,
    /// The process is `efctl serve`, whose worker can reach no other coordinator.
    pub has_own_worker: bool,
    pub security: Option<Arc<CoordinatorCertificates>>,
    pub hold: Arc<RestoreHold>,
    pub leader: LeaderHandle,
    pub replica: watch::Receiver<ReplicaView>,
    pub raft: RaftPeerPort,
    pub audit: SharedAuditLog,
    pub history: Arc<Mutex<MetricHistory>>,
    pub models: ModelCoordinator,
    pub clocks: RenewalClocks,
    pub seeds: Vec<String>,
}

/// This coordinator as a member of its cluster.
pub struct GroupMember {
    parts: GroupParts,
    peers: Mutex<PeerTable>,
    summary: watch::Sender<GroupSummary>,
    copy_failure: Mutex<Option<String>>,
    copied_audit_index: Mutex<Option<u64>>,
    /// Why this process must end.
    failure: watch::Sender<Option<Error>>,
    /// The store's endpoint and credentials, if they are only in the jobs' SQL.
    store_options: Mutex<StoreOptions>,
    /// How many polls of the state store have failed in a row.
    store_failures: AtomicU32,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl GroupMember {
    /// Starts the member's tasks, which run until the returned set is dropped. `packets` are the Raft node's.
    pub fn start(
        parts: GroupParts,
        packets: mpsc::Receiver<RaftPacket>,
        uplink: Option<SiteUplink>,
    ) -> (Arc<GroupMember>, JoinSet<()>) {
        // A store inside the data directory is lost together with it, so nothing is ever restored from there.
        let data_dir = parts.data_dir.canonicalize().unwrap_or_else(|_| parts.data_dir.clone());
        let keeps_copies = !Path::new(&parts.settings.state).starts_with(data_dir);
        let member = Arc::new(GroupMember {
            parts,
            peers: Default::default(),
            summary: Default::default(),
            copy_failure: Default::default(),
            copied_audit_index: Mutex::new(keeps_copies.then_some(0)),
            failure: Default::default(),
            store_options: Default::default(),
            store_failures: Default::default(),
        });

        member.publish();
        let mut tasks = JoinSet::new();
        tasks.spawn(transport::run(member.clone(), packets));
        tasks.spawn(monitor::run(member.clone()));
        tasks.spawn(monitor::await_welcome(member.clone()));
        tasks.spawn(catch_up::run(member.clone()));
        tasks.spawn(hold::run(member.clone()));

        if keeps_copies {
            tasks.spawn(copy::run(member.clone()));
            tasks.spawn(fencing::watch_store(member.clone()));
        }
        if let Some(uplink) = uplink {
            tasks.spawn(parent::run(member.clone(), uplink));
        }
        (member, tasks)
    }

    pub fn summary(&self) -> watch::Receiver<GroupSummary> {
        self.summary.subscribe()
    }

    /// Adds the service that the other coordinators call.
    pub fn add_service(self: &Arc<GroupMember>, routes: Routes) -> Routes {
        routes.add_service(
            PeersServer::new(service::PeersService(self.clone())).max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
    }

    /// Waits until this coordinator finds that it must not run, and returns the reason.
    pub async fn failed(&self) -> Error {
        async fn reason(mut failure: watch::Receiver<Option<Error>>) -> Error {
            let found = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
            match found {
                Some(reason) => reason,
                None => std::future::pending().await,
            }
        }
        tokio::select! {
            reason = reason(self.failure.subscribe()) => reason,
            reason = reason(self.parts.raft.failure.clone()) => reason,
        }
    }

    /// If this coordinator is the leader and has peers, asks one to take over, and waits until one has.
    pub async fn hand_over(&self) {
        let mut status = self.parts.raft.status.clone();
        let own = self.node();
        if status.borrow().leader == Some(own) && status.borrow().members.voters.len() > 1 {
            tracing::info!("handing the leadership to another coordinator");
            self.parts.raft.transfer_leadership(self.choose_successor());
            // An error means that the Raft node has ended.
            let _ = status.wait_for(|status| status.leader.is_some_and(|leader| leader != own)).await;
        }
    }

    fn node(&self) -> u64 {
        self.parts.identity.node
    }

    fn open_store(&self) -> Result<MetadataStore, Error> {
        MetadataStore::open(
            &self.parts.settings.state,
            &lock(&self.store_options),
            &self.parts.identity.key.cluster_id(),
        )
    }

    fn replica(&self) -> ReplicaView {
        self.parts.replica.borrow().clone()
    }

    fn audit(&self) -> MutexGuard<'_, AuditLog> {
        lock(&self.parts.audit)
    }

    fn fail(&self, reason: Error) {
        self.failure.send_modify(|failure| *failure = failure.take().or(Some(reason)));
    }

    async fn change(&self, change: GroupChange) -> Result<(), Error> {
        self.parts.leader.change_group(Box::new(change), false).await
    }
}
