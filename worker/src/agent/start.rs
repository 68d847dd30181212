//! Resolves a worker's command-line flags to what it needs to run: its data directory and name, the coordinator's
//! address and its credentials. Joins the cluster if necessary.
//!
//! A worker connects in one of three ways: without TLS, with certificate files from the user, or with a certificate
//! that the cluster issues in exchange for a join token. That certificate is kept in its *stored identity*.

#[cfg(test)]
mod tests;

use super::data_directory::{WorkerDataDir, validate_worker_id};
use super::link::CoordinatorEndpoint;
use crate::clock::ForwardOnlyClock;
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::{ExchangeTimeouts, NetworkExchange};
use crate::{config, resources};
use ef_proto::ids::WorkerId;
use ef_proto::placement::{Tier, fits as matches_pattern};
use ef_tls::member::{
    self, CertificateRenewer, CoordinatorFlags, Enrolment, MemberHandle, RenewalClocks, StoredIdentity, TlsFiles,
};
use ef_tls::{AccessToken, MemberRole, ReloadableCredentials};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UdpSocket, lookup_host};
use tonic::transport::Uri;

const ANY_FREE_PORT: u16 = 0;

/// Retry interval for finding a route to the coordinator: the network may not be up yet.
const ROUTE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The worker's command-line flags for identity and connection, not yet validated.
#[derive(Clone, Debug, Default)]
pub struct WorkerStartFlags {
    /// The coordinator's addresses. If empty, those from the previous start are used.
    pub coordinator: Vec<String>,
    pub data_dir: Option<PathBuf>,
    pub id: Option<String>,
    pub tier: Option<Tier>,
    pub site: Option<String>,
    /// The token with which to join the cluster, or the path of a file that holds it.
    pub join: Option<String>,
    /// The user's own certificate files, as an alternative to joining with a token.
    pub files: Option<TlsFiles>,
    /// The address at which other workers send rows to this one.
    pub data_listen: Option<SocketAddr>,
    pub insecure: bool,
}

/// Everything that a worker needs to run, resolved from its command-line flags and its data directory.
pub struct ResolvedWorkerSetup {
    pub data_dir: WorkerDataDir,
    pub worker: WorkerId,
    pub tier: Tier,
    pub site: String,
    /// Has the labels that the join token has fixed.
    pub membership: StoredIdentity,
    pub urls: Vec<String>,
    pub coordinator: CoordinatorEndpoint,
    pub exchange: Arc<NetworkExchange>,
}

impl WorkerStartFlags {
    /// Validates and resolves the flags. Invalid flags fail at once; an unavailable network or coordinator is waited
    /// for.
    pub async fn resolve_setup(self, clock: &Arc<ForwardOnlyClock>) -> Result<ResolvedWorkerSetup> {
        let directory = match &self.data_dir {
            Some(directory) => directory.clone(),
            None => config::data_dir(rustix::process::geteuid().is_root(), |name| std::env::var_os(name))?,
        };
        let mut identity = StoredIdentity::load(&directory)?;

        let (urls, token) = self.coordinator_flags().check(&identity)?;
        if urls.is_empty() {
            return Err(Error::invalid(
                "no coordinator address is known; join a cluster with `ef-worker --join TOKEN HOST:PORT`, \
                 using the token that `efctl token create --role worker` prints",
            ));
        }

        let coordinators = member::CoordinatorList::open(&directory, urls.clone());
        let is_plaintext = urls[0].starts_with("http:");
        if is_plaintext {
            return self.resolve_without_tls(&directory, coordinators, urls);
        }

        let data_dir = WorkerDataDir::open(&directory)?;
        let member = if let Some(files) = self.files.clone() {
            // The certificate comes from files, so discard the settings stored from an earlier join token.
            identity = StoredIdentity::default();
            self.load_and_watch_certificate(files)?
        } else {
            let clocks = create_renewal_clocks(clock);
            if let Some(token) = token
                && must_join_cluster(&identity, &token)
            {
                self.join_cluster(&data_dir, &directory, &mut identity, &urls, &token, &clocks).await?;
            } else if identity.coordinator != urls {
                identity.coordinator.clone_from(&urls);
                identity.save(&directory)?;
            }
            self.start_certificate_renewal(directory, &identity, clocks)?
        };

        let (tier, site) = self.resolve_tier_and_site(&identity)?;
        let listen = match self.data_listen {
            Some(listen) => listen,
            None => SocketAddr::new(wait_for_local_address(&coordinators.urls()).await, ANY_FREE_PORT),
        };
        let exchange =
            NetworkExchange::start_with(listen, ExchangeTimeouts::default(), Some(member.current().clone()))?;

        let worker = WorkerId(member::identity(member.current(), MemberRole::Worker)?.name);
        let coordinator = CoordinatorEndpoint::Known(coordinators, member);
        Ok(ResolvedWorkerSetup { data_dir, worker, tier, site, membership: identity, coordinator, urls, exchange })
    }

    fn coordinator_flags(&self) -> CoordinatorFlags<'_> {
        CoordinatorFlags {
            role: MemberRole::Worker,
            flag: "--coordinator",
            coordinators: &self.coordinator,
            join: self.join.as_deref(),
            files: self.files.is_some(),
            insecure: self.insecure,
        }
    }

    fn resolve_without_tls(
        self,
        directory: &Path,
        coordinators: member::CoordinatorList,
        urls: Vec<String>,
    ) -> Result<ResolvedWorkerSetup> {
        let listen = self.data_listen.unwrap_or(SocketAddr::from(([127, 0, 0, 1], ANY_FREE_PORT)));
        config::check_data_listen(listen, self.insecure)?;

        let data_dir = WorkerDataDir::open(directory)?;
        let exchange =
            if self.insecure { NetworkExchange::start_insecure(listen)? } else { NetworkExchange::start(listen)? };
        let worker = match self.id {
            Some(id) => WorkerId(id),
            None => data_dir.load_or_generate_id()?,
        };

        Ok(ResolvedWorkerSetup {
            membership: StoredIdentity::default(),
            data_dir,
            worker,
            tier: self.tier.unwrap_or(Tier::Cloud),
            site: self.site.unwrap_or_default(),
            coordinator: CoordinatorEndpoint::At(coordinators),
            urls,
            exchange,
        })
    }

    /// Uses the certificate in the user's files, and reloads it in the background when they change.
    fn load_and_watch_certificate(&self, files: TlsFiles) -> Result<MemberHandle> {
        let credentials = ReloadableCredentials::new(files.read()?)?;
        self.check_id_matches_certificate(&member::identity(&credentials, MemberRole::Worker)?.name)?;

        tokio::spawn(files.follow(credentials.clone(), member::is_same, Arc::default()));
        Ok(MemberHandle::new(credentials))
    }

    /// Uses the certificate that the cluster has issued, and renews it in the background.
    fn start_certificate_renewal(
        &self,
        directory: PathBuf,
        identity: &StoredIdentity,
        clocks: RenewalClocks,
    ) -> Result<MemberHandle> {
        let member = MemberHandle::new(ReloadableCredentials::new(identity.credentials.clone())?);
        let name = member::identity(member.current(), MemberRole::Worker)?.name;
        self.check_id_matches_certificate(&name)?;

        let role = MemberRole::Worker;
        let renewer =
            CertificateRenewer { directory, kept: identity.clone(), role, name, member: member.clone(), clocks };
        tokio::spawn(renewer.run());
        Ok(member)
    }

    async fn join_cluster(
        &self,
        data_dir: &WorkerDataDir,
        directory: &Path,
        identity: &mut StoredIdentity,
        urls: &[String],
        token: &AccessToken,
        clocks: &RenewalClocks,
    ) -> Result<()> {
        let previous_identity = identity.identity(MemberRole::Worker).ok();
        let name = match (&self.id, &previous_identity) {
            (Some(id), _) => id.clone(),
            (None, Some(previous_identity)) => previous_identity.name.clone(),
            (None, None) => {
                let host_name = resources::host_name().filter(|name| validate_worker_id(name).is_ok());
                let WorkerId(name) = data_dir.load_or_store_id(host_name)?;
                name
            }
        };

        // Reset the stored leader election term: terms are per cluster, and the worker may just have joined a different
        // cluster.
        if token.id != identity.token {
            data_dir.persist_term(0)?;
        }

        let enrolment = Enrolment { directory, role: MemberRole::Worker, name: &name, urls, token };
        match enrolment.join(identity, clocks).await {
            // Joining the cluster with the token failed, but the existing certificate may still be valid, so continue
            // with it. If it is not valid, connecting will report the error.
            Err(error) if previous_identity.is_some() && error.code != ErrorCode::Invalid => {
                tracing::warn!("the new token is not used: {error}; the worker continues with its current certificate");
                Ok(())
            }
            joined => joined,
        }
    }

    /// Checks that `--id` matches the worker name in the certificate.
    fn check_id_matches_certificate(&self, name: &str) -> Result<()> {
        match &self.id {
            Some(id) if id != name => Err(Error::invalid(format!(
                "--id {id}: the certificate of this worker names it `{name}`; a worker with another name \
                 needs another --data-dir, or must join again with another token"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the worker's tier (device, gateway, regional or cloud) and site: from its join token, or else from the
    /// command-line flags.
    fn resolve_tier_and_site(&self, identity: &StoredIdentity) -> Result<(Tier, String)> {
        let tier = identity.tier(MemberRole::Worker, self.tier)?;
        // A token may be limited to one site, which is then the default, or to a pattern such as `plant-*`.
        let site_pattern = identity.site.as_str();
        let default_site = if site_pattern.contains('*') { "" } else { site_pattern };
        let site = self.site.clone().unwrap_or_else(|| default_site.into());
        let is_site_restricted = !site_pattern.is_empty();
        if is_site_restricted && !matches_pattern(site_pattern, &site) {
            return Err(Error::invalid(format!(
                "--site {site:?}: the token with which this worker joined is for `{site_pattern}`; set a matching \
                 site with --site"
            )));
        }
        Ok((tier.unwrap_or(Tier::Cloud), site))
    }
}

fn create_renewal_clocks(clock: &Arc<ForwardOnlyClock>) -> RenewalClocks {
    let wall_clock = clock.clone();
    let steady_clock = clock.clone();
    RenewalClocks {
        wall: Arc::new(move || wall_clock.wall_ms().max(0) as u64),
        steady: Arc::new(move || steady_clock.steady_ms()),
    }
}

fn must_join_cluster(identity: &StoredIdentity, token: &AccessToken) -> bool {
    // A worker of a pool joins at each start, because it may have been deleted when the pool shrank.
    if token.is_shared() {
        return true;
    }
    let has_joined_with_token = identity.is_member() && token.id == identity.token;
    !has_joined_with_token
}

/// Returns this machine's local address on the route to the coordinator. No packet is sent.
async fn wait_for_local_address(urls: &[String]) -> IpAddr {
    let mut has_warned = false;
    loop {
        for url in urls {
            match find_local_address_towards(url).await {
                Ok(address) => return address,
                Err(e) if !has_warned => tracing::warn!("there is no route to {url} yet: {e}; retrying"),
                Err(_) => {}
            }
        }
        has_warned = true;
        tokio::time::sleep(ROUTE_RETRY_INTERVAL).await;
    }
}

async fn find_local_address_towards(url: &str) -> std::io::Result<IpAddr> {
    let uri: Uri = url.parse().map_err(std::io::Error::other)?;
    let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
    let mut last_error = std::io::Error::other("the host name resolves to no address");
    for remote_address in lookup_host((host, uri.port_u16().unwrap_or_default())).await? {
        let wildcard: IpAddr =
            if remote_address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((wildcard, ANY_FREE_PORT)).await?;
        match socket.connect(remote_address).await {
            Ok(()) => return Ok(socket.local_addr()?.ip()),
            Err(e) => last_error = e,
        }
    }
    Err(last_error)
}
