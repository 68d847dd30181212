//! Resolves a worker's command-line flags to what it needs to run: its data directory and name, the coordinator's
//! address and its credentials. Joins the cluster if necessary.

#[cfg(test)]
mod tests;

use super::data_directory::{WorkerDataDir, check_id};
use super::link::CoordinatorEndpoint;
use crate::clock::ForwardOnlyClock;
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::{ExchangeTimeouts, NetworkExchange};
use crate::{config, resources};
use ef_proto::ids::WorkerId;
use ef_proto::placement::{Tier, fits};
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
    pub files: Option<TlsFiles>,
    pub data_listen: Option<SocketAddr>,
    pub insecure: bool,
}

/// Everything that a worker needs to run, resolved from its command-line flags and its data directory.
pub struct ResolvedWorkerSetup {
    pub home: WorkerDataDir,
    pub worker: WorkerId,
    pub tier: Tier,
    pub site: String,
    pub urls: Vec<String>,
    pub coordinator: CoordinatorEndpoint,
    pub exchange: Arc<NetworkExchange>,
}

impl WorkerStartFlags {
    /// Validates and resolves the flags. Invalid flags fail at once; an unavailable network or coordinator is waited for.
    pub async fn settle(self, clock: &Arc<ForwardOnlyClock>) -> Result<ResolvedWorkerSetup> {
        let directory = match &self.data_dir {
            Some(directory) => directory.clone(),
            // SAFETY: `geteuid` has no preconditions and only reads the user id.
            None => config::data_dir(unsafe { libc::geteuid() } == 0, |name| std::env::var_os(name))?,
        };
        let mut kept = StoredIdentity::load(&directory)?;

        let reach = CoordinatorFlags {
            role: MemberRole::Worker,
            flag: "--coordinator",
            coordinators: &self.coordinator,
            join: self.join.as_deref(),
            files: self.files.is_some(),
            insecure: self.insecure,
        };

        let (urls, token) = reach.check(&kept)?;
        if urls.is_empty() {
            return Err(Error::invalid(
                "no coordinator address is known; join a cluster with `ef-worker --join TOKEN HOST:PORT`, \
                 using the token that `efctl token create --role worker` prints",
            ));
        }

        let coordinators = member::CoordinatorList::open(&directory, urls.clone());
        if urls[0].starts_with("http:") {
            let listen = self.data_listen.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 0)));
            config::check_data_listen(listen, self.insecure)?;
            let home = WorkerDataDir::open(&directory)?;
            let exchange = NetworkExchange::start(listen)?;
            let worker = self.id.clone().map_or_else(|| home.id(), |id| Ok(WorkerId(id)))?;
            let tier = self.tier.unwrap_or(Tier::Cloud);
            let site = self.site.unwrap_or_default();

            return Ok(ResolvedWorkerSetup {
                home,
                worker,
                tier,
                site,
                coordinator: CoordinatorEndpoint::At(coordinators),
                urls,
                exchange,
            });
        }

        let home = WorkerDataDir::open(&directory)?;
        let wall = clock.clone();
        let steady = clock.clone();
        let clocks = RenewalClocks {
            wall: Arc::new(move || wall.wall_ms().max(0) as u64),
            steady: Arc::new(move || steady.steady_ms()),
        };

        let member = match self.files.clone() {
            Some(files) => {
                let current = ReloadableCredentials::new(files.read()?)?;
                self.check_name(&member::identity(&current, MemberRole::Worker)?.name)?;
                tokio::spawn(files.follow(current.clone(), member::is_same, Arc::default()));
                // The certificate comes from files, so discard the settings stored from an earlier join token.
                kept = StoredIdentity::default();
                MemberHandle::new(current)
            }
            None => {
                // A worker with a shared secret joins at each start, because it may have been deleted when its pool shrank.
                match token.filter(|token| !kept.is_member() || token.id != kept.token || token.is_shared()) {
                    Some(token) => self.join(&home, &directory, &mut kept, &urls, &token, &clocks).await?,
                    None if kept.coordinator != urls => {
                        kept.coordinator.clone_from(&urls);
                        kept.save(&directory)?;
                    }
                    None => {}
                }

                let member = MemberHandle::new(ReloadableCredentials::new(kept.credentials.clone())?);
                let role = MemberRole::Worker;
                let name = member::identity(member.current(), MemberRole::Worker)?.name;
                self.check_name(&name)?;
                tokio::spawn(
                    CertificateRenewer { directory, kept: kept.clone(), role, name, member: member.clone(), clocks }
                        .run(),
                );
                member
            }
        };

        let (tier, site) = self.place(&kept)?;
        let listen = match self.data_listen {
            Some(listen) => listen,
            None => SocketAddr::new(own_address(&coordinators.urls()).await, 0),
        };
        let exchange =
            NetworkExchange::start_with(listen, ExchangeTimeouts::default(), Some(member.current().clone()))?;
        let worker = WorkerId(member::identity(member.current(), MemberRole::Worker)?.name);

        Ok(ResolvedWorkerSetup {
            home,
            worker,
            tier,
            site,
            coordinator: CoordinatorEndpoint::Known(coordinators, member),
            urls,
            exchange,
        })
    }

    async fn join(
        &self,
        home: &WorkerDataDir,
        directory: &Path,
        kept: &mut StoredIdentity,
        urls: &[String],
        token: &AccessToken,
        clocks: &RenewalClocks,
    ) -> Result<()> {
        let before = kept.identity(MemberRole::Worker).ok();
        let name = match (&self.id, &before) {
            (Some(id), _) => id.clone(),
            (None, Some(before)) => before.name.clone(),
            (None, None) => home.id_or(resources::host_name().filter(|name| check_id(name).is_ok()))?.0,
        };

        // Reset the stored leader election term: terms are per cluster, and the worker may just have joined a different cluster.
        if token.id != kept.token {
            home.keep_term(0)?;
        }

        let newcomer = Enrolment { directory, role: MemberRole::Worker, name: &name, urls, token };
        match newcomer.join(kept, clocks).await {
            // Joining the cluster with the token failed, but the existing certificate may still be valid, so continue
            // with it. If it is not valid,
            // connecting will report the error.
            Err(error) if before.is_some() && error.code != ErrorCode::Invalid => {
                tracing::warn!("the new token is not used: {error}; the worker continues with its current certificate");
                Ok(())
            }
            joined => joined,
        }
    }

    /// Checks that `--id` matches the worker name in the certificate.
    fn check_name(&self, name: &str) -> Result<()> {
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
    fn place(&self, kept: &StoredIdentity) -> Result<(Tier, String)> {
        let tier = kept.tier(MemberRole::Worker, self.tier)?;
        let sites = kept.site.as_str();
        let exact = if sites.contains('*') { "" } else { sites };
        let site = self.site.clone().unwrap_or_else(|| exact.into());
        if !sites.is_empty() && !fits(sites, &site) {
            return Err(Error::invalid(format!(
                "--site {site:?}: the token with which this worker joined is for `{sites}`; set a matching \
                 site with --site"
            )));
        }
        Ok((tier.unwrap_or(Tier::Cloud), site))
    }
}

/// Returns this machine's local address on the route to the coordinator. No packet is sent.
async fn own_address(urls: &[String]) -> IpAddr {
    let mut warned = false;
    loop {
        for url in urls {
            match route(url).await {
                Ok(address) => return address,
                Err(e) if !warned => tracing::warn!("there is no route to {url} yet: {e}; retrying"),
                Err(_) => {}
            }
        }
        warned = true;
        tokio::time::sleep(ROUTE_RETRY_INTERVAL).await;
    }
}

async fn route(url: &str) -> std::io::Result<IpAddr> {
    let uri: Uri = url.parse().map_err(std::io::Error::other)?;
    let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
    let mut last = std::io::Error::other("the host name resolves to no address");
    for to in lookup_host((host, uri.port_u16().unwrap_or_default())).await? {
        let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        match socket.connect(to).await {
            Ok(()) => return Ok(socket.local_addr()?.ip()),
            Err(e) => last = e,
        }
    }
    Err(last)
}
