//! Runs a coordinator in this process: opens the log, leads the jobs, and serves workers and users. All durable state
//! is in the data directory and the state store, so it can be killed at any moment and resumes where it was.

use crate::audit::{self, AuditLog};
use crate::device::DECISIONS;
pub use crate::flags::state_place;
use crate::fleet::{self, FleetHub, SiteProcess};
use crate::group::{GroupIdentity, GroupMember, GroupParts, GroupSettings, SiteUplink};
use crate::leader::{LeaderClock, LeaderConfig, LeaderHandle, LeaderLoop, LeaderOptions as Leading};
use crate::meta::group::CoordinatorProcess;
use crate::models::{ModelCoordinator, ModelServiceSettings};
use crate::restore_hold::RestoreHold;
use crate::security::{CertificateLifetimes, CoordinatorCertificates, guards_loopback, had_login, machine_names};
use crate::shared_secrets::SharedSecrets;
use crate::system_clock::CertificateClock;
use crate::uplink::{BridgeRelay, ParentConnection, ParentFlags, UplinkConfig};
use crate::{api, first_start, raft};
use ef_proto::connector::BRIDGE_MESSAGE_BYTES_MAX;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::Tier;
use ef_proto::wire::generated::bridge::bridge_server::BridgeServer;
use ef_tls::member::RenewalClocks;
use ef_tls::{ClientTransport, InProcessListener, TlsFiles};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tonic::service::Routes;
use tonic::transport::Server;

/// Grace period for open streams at shutdown. Anything still running is abandoned.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// How long a stopping leader waits for another coordinator to take over.
const HAND_OVER: Duration = Duration::from_secs(2);

/// How the other coordinators know this one.
#[derive(Clone, Debug, Default)]
pub struct MembershipOptions {
    /// None: the name of the last start, or the machine's.
    pub name: Option<String>,
    /// The `HOST:PORT` at which other machines reach the gRPC listener. None: see [`MembershipOptions::process`].
    pub advertise: Option<String>,
    /// The addresses of `--peer`, at which coordinators that have moved are looked for.
    pub seeds: Vec<String>,
}

impl MembershipOptions {
    /// Describes this process. It advertises the address that it listens on, or the machine's name if it listens on all.
    pub fn process(&self, listen: SocketAddr, hosts: &[String], feature_level: u32) -> CoordinatorProcess {
        let machine = machine_names().pop().filter(|_| listen.ip().is_unspecified());
        let own = machine.map_or_else(|| listen.to_string(), |machine| format!("{machine}:{}", listen.port()));
        let address = self.advertise.clone().unwrap_or(own);
        let version = env!("CARGO_PKG_VERSION").into();
        CoordinatorProcess { address, version, feature_level, hosts: hosts.into() }
    }
}

/// The settings for starting a coordinator in this process.
pub struct CoordinatorOptions {
    pub listen: SocketAddr,
    /// The HTTP address. None means the default address, or a free port if that is taken.
    pub http: Option<SocketAddr>,
    /// Disable TLS and login on all addresses.
    pub insecure: bool,
    /// Require TLS and a login on loopback addresses too.
    pub tls: bool,
    /// Externally issued certificates. If None, non-loopback addresses use certificates from the built-in authority.
    pub certificates: Option<TlsFiles>,
    /// Host names of this machine, in addition to those that it detects itself.
    pub names: Vec<String>,
    pub lives: CertificateLifetimes,
    pub shared_secrets: SharedSecrets,
    /// Set if this is a site that its parent may restart, for new settings or a release.
    pub upgrades: Option<SiteProcess>,
    /// The directory for the replicated log, the certificate authority, the audit log, and the admin socket.
    pub data_dir: PathBuf,
    /// Start with an empty data directory even if the state store has jobs.
    pub new_cluster: bool,
    pub membership: MembershipOptions,
    pub config: LeaderConfig,
    /// A monotonic clock, for timeouts.
    pub clock: LeaderClock,
    /// The wall clock, for certificates and tokens. It may jump while the process runs.
    pub wall: LeaderClock,
    /// A random id that marks the objects that this process creates in the checkpoint store.
    pub nonce: u64,
    /// If this is a site: the flags for its parent, and their result.
    pub parent: Option<(ParentFlags, UplinkConfig)>,
    /// If a worker runs in this process: the in-process connection that delivers rows from edge sites to its sources.
    /// The next field, `inside`, receives the rows that its sinks send to the parent coordinator.
    pub local: Option<ClientTransport>,
    pub inside: Option<InProcessListener>,
}

/// A coordinator that has been started in this process, with its leader and API servers.
pub struct RunningCoordinator {
    pub handle: LeaderHandle,
    /// The line to print on standard output once the coordinator is ready, with the bound addresses.
    pub ready: String,
    stop: watch::Sender<bool>,
    leading: JoinHandle<Result<(), Error>>,
    serving: JoinHandle<Result<(), Error>>,
    group: Arc<GroupMember>,
    /// The tasks that maintain the connections to the other coordinators and to the parent. They are aborted on drop.
    _links: JoinSet<()>,
    _models: JoinSet<()>,
    _fleet: JoinSet<()>,
}

impl RunningCoordinator {
    pub async fn start(options: CoordinatorOptions) -> Result<RunningCoordinator, Error> {
        let CoordinatorOptions { listen, http, insecure, tls, certificates, mut names, lives, data_dir, .. } = options;
        let CoordinatorOptions { mut config, clock, wall, nonce, parent, local, inside, .. } = options;
        let clocks = RenewalClocks { wall: wall.clone(), steady: clock.clone() };
        let given_names = names.clone();
        names.extend(machine_names());
        if data_dir.join(DECISIONS).exists() {
            let shown = data_dir.display();
            return Err(Error::invalid(format!(
                "`{shown}` is the directory of a device's standalone binary; give another --data-dir"
            )));
        }

        // A site gets its jobs from its parent again.
        if !options.new_cluster && parent.is_none() && !data_dir.join("log").exists() {
            first_start::check(&data_dir, &config.state).await?;
        }

        // Open the Raft log before binding ports, so that a second coordinator on the same data directory fails on the
        // log's lock.
        let identity = GroupIdentity::open(&data_dir, options.membership.name.as_deref())?;
        let raft_config = raft::RaftNodeConfig { id: identity.node, seed: nonce, ..raft::RaftNodeConfig::default() };
        let (mut node, log) = raft::RaftNode::start(&data_dir.join("log"), raft_config)?;
        let (raft, packets) = node.connect();
        let hold = Arc::new(RestoreHold::open(&data_dir)?);
        let always = guards_loopback(&data_dir, tls, insecure)? || certificates.is_some();
        let open =
            insecure || (!always && listen.ip().is_loopback() && http.is_none_or(|http| http.ip().is_loopback()));
        if open && !insecure && had_login(&data_dir) {
            tracing::warn!(
                "this account and root need no login on {listen}, though this coordinator has required one before; --tls \
                 requires a login again"
            );
        }

        let settings = GroupSettings {
            state: config.state.clone(),
            heartbeat_interval_ms: config.heartbeat_interval_ms,
            heartbeat_timeout_ms: config.heartbeat_timeout_ms,
            tier: Some(config.tier),
            uses_tls: !insecure && (always || !listen.ip().is_loopback()),
            has_certificate_files: certificates.is_some(),
        };

        let certificate_clock = Arc::new(CertificateClock::open(&data_dir, wall.clone(), clock.clone()));
        let security = match certificates {
            Some(_) if insecure => {
                return Err(Error::invalid("--insecure and --tls-cert contradict each other: use only one of them"));
            }
            Some(files) => Some(CoordinatorCertificates::from_files(files, wall)?),
            None if open => None,
            None => {
                let listened =
                    [Some(listen), http].into_iter().flatten().map(|at| at.ip()).filter(|ip| !ip.is_unspecified());
                let own =
                    ["localhost".to_string(), "127.0.0.1".into()].into_iter().chain(listened.map(|ip| ip.to_string()));
                let hosts = names.iter().cloned().chain(own).collect();
                let clock = certificate_clock.clone();
                Some(CoordinatorCertificates::own(&data_dir, hosts, lives, Arc::new(move || clock.now_ms()))?)
            }
        };

        config.shared_tokens = options.shared_secrets.tokens();
        security.as_ref().map(|security| security.prove(options.shared_secrets.secrets())).transpose()?;
        let registry = config.state.clone();
        let feature_level = config.feature_level;
        let counts = node.counter();
        let log_writes: api::LogWriteStatsFn = Arc::new(move || {
            let counts = counts();
            (counts.synced_writes, Duration::from_micros(counts.sync_us))
        });
        let is_on_flash = config.tier <= Tier::Gateway;
        let (mut leader, handle) = LeaderLoop::new(node, log, Leading { config, seed: nonce, clock, nonce });
        let record = data_dir.join(audit::FILE);
        let audit = Arc::new(Mutex::new(AuditLog::open(&record)?));
        leader.set_audit_log(audit.clone());
        leader.set_generation(identity.generation());

        let mut listeners = api::bind(listen, http).await?;
        listeners.socket = own_socket(&data_dir);
        let security = security.map(Arc::new);
        if let Some(security) = &security {
            let whole = data_dir.canonicalize().unwrap_or_else(|_| data_dir.clone());
            tracing::info!("TLS is on; run `efctl login {}` on this machine to log in as admin", whole.display());
            tokio::spawn(security.clone().keep());
        }

        let hosts = (!insecure).then_some(names);
        let (up, connected) = watch::channel(None);
        let fleet = FleetHub::open(handle.clone(), &data_dir, registry.clone());
        let mut _fleet = JoinSet::new();
        _fleet.spawn(fleet.clone().follow(leader.subscribe_to_replica_view()));
        if let Some(security) = security.clone().filter(|security| security.root().is_some()) {
            _fleet.spawn(follow_parent_clock(connected.clone(), certificate_clock, security));
        }

        if let Some((_, parent)) = &parent {
            let site = parent.site.clone();
            let wall = clocks.wall.clone();
            _fleet.spawn(fleet::run_agent(fleet.clone(), site, connected.clone(), options.upgrades, wall));
        }

        let above = parent.as_ref().map(|(_, parent)| (parent, &connected));
        let (models, _models) =
            ModelCoordinator::start(ModelServiceSettings::of(registry, clocks.wall.clone(), above), handle.clone());
        let has_own_worker = local.is_some();
        let relay = BridgeRelay::new(handle.clone(), local, security.clone(), connected);
        let bridges = BridgeServer::new(relay).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX);
        if let Some(inside) = inside {
            tokio::spawn(Server::builder().add_service(bridges.clone()).serve_with_incoming(inside));
        }

        let (outage, parent_outage) = watch::channel(None);
        let uplink = parent.map(|(flags, config)| SiteUplink { flags, config, up, outage });
        let history = Arc::default();
        let cluster_key = Some(identity.key.clone());

        let parts = GroupParts {
            seeds: options.membership.seeds.clone(),
            identity,
            process: options.membership.process(
                listeners.grpc.local_addr().unwrap_or(listen),
                &given_names,
                feature_level,
            ),
            settings,
            data_dir: data_dir.clone(),
            has_own_worker,
            security: security.clone(),
            hold: hold.clone(),
            leader: handle.clone(),
            replica: leader.subscribe_to_replica_view(),
            raft,
            audit,
            history: Arc::clone(&history),
            models: models.clone(),
            clocks,
        };

        let (group, _links) = GroupMember::start(parts, packets, uplink);
        let services = Some(group.add_service(Routes::new(bridges)));
        let models = Some(models);
        let audit = Some(record);
        let data_dir = Some(data_dir);
        let log_writes = Some(log_writes);

        let api_config = api::ApiConfig {
            security,
            always,
            local_login: api::LocalLogin::new(insecure)?,
            hold,
            hosts,
            audit,
            services,
            group: Some(group.summary()),
            cluster_key,
            history,
            models,
            fleet: Some(fleet),
            data_dir,
            log_writes,
            parent_outage: Some(parent_outage),
            is_on_flash,
            ..api::ApiConfig::default()
        };

        let ready = listeners.format_ready_line(&api_config, std::io::stdout().as_fd());
        let (stop, stopped) = watch::channel(false);
        let until = |mut stopped: watch::Receiver<bool>| async move {
            // The watch channel cannot close early: its sender lives as long as the coordinator.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        };
        let leading = tokio::spawn(leader.run(until(stopped.clone())));
        let serving = tokio::spawn(api::serve(listeners, api_config, handle.clone(), until(stopped)));
        Ok(RunningCoordinator { handle, ready, stop, leading, serving, group, _links, _models, _fleet })
    }

    /// Waits until the leader or the services end unexpectedly, and returns the error.
    pub async fn ended(&mut self) -> Error {
        let (what, ended) = tokio::select! {
            biased;
            reason = self.group.failed() => return reason,
            ended = &mut self.leading => ("leader", ended),
            ended = &mut self.serving => ("services", ended),
        };
        match ended {
            Ok(Err(error)) => error,
            Ok(Ok(())) => Error::new(ErrorCode::Internal, format!("the {what} ended unexpectedly")),
            Err(error) => Error::new(ErrorCode::Internal, format!("the {what} failed: {error}")),
        }
    }

    pub async fn stop(self) {
        if tokio::time::timeout(HAND_OVER, self.group.hand_over()).await.is_err() {
            tracing::warn!("no other coordinator has taken over");
        }
        self.stop.send_replace(true);
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, async {
            finished(self.leading).await;
            finished(self.serving).await;
        })
        .await;
    }
}

/// Renews the coordinator's certificate if the parent's clock shows that it was issued for a wrong time.
async fn follow_parent_clock(
    mut parent: watch::Receiver<Option<ParentConnection>>,
    clock: Arc<CertificateClock>,
    security: Arc<CoordinatorCertificates>,
) {
    while parent.changed().await.is_ok() {
        clock.record_time(parent.borrow_and_update().as_ref().map_or(0, |parent| parent.clock_ms));
        if let Err(error) = security.renew_if_due() {
            tracing::error!(%error, "the coordinator's certificate cannot be renewed");
        }
    }
}

async fn finished(part: JoinHandle<Result<(), Error>>) {
    if !part.is_finished() {
        let _ = part.await;
    }
}

/// Binds the admin socket in the data directory. Only the owner can open it, which grants admin rights. The coordinator
/// also works without it.
fn own_socket(data_dir: &Path) -> Option<UnixListener> {
    let bind = || {
        let directory = std::fs::File::open(data_dir)?;
        // Bind through `/proc/self/fd`: a socket address is limited to 107 bytes, and the directory's path may be longer.
        let path = PathBuf::from(format!("/proc/self/fd/{}/admin.sock", directory.as_raw_fd()));
        let _ = std::fs::remove_file(&path);
        let socket = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        Ok::<_, std::io::Error>(socket)
    };
    bind().inspect_err(|error| tracing::warn!(%error, "cannot create the admin socket in the data directory")).ok()
}
