//! The listen addresses of the coordinator of a job that runs in this process.

use crate::output::tell;
use ef_coordinator::api;
use ef_coordinator::leader::LeaderHandle;
use ef_coordinator::security::machine_names;
use ef_proto::error::Error;
use std::net::SocketAddr;
use std::os::fd::AsFd;

/// The gRPC and HTTP addresses on which a job that runs in this process serves the coordinator's API.
#[derive(Clone, Copy, Debug)]
pub struct Listen {
    pub grpc: SocketAddr,
    pub http: SocketAddr,
    /// Allows listening on non-loopback addresses without TLS.
    pub insecure: bool,
}

/// The addresses on which a job that runs in this process serves the coordinator's API: one for gRPC, and optionally
/// one for HTTP.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub grpc: SocketAddr,
    /// The address of the web UI and HTTP API. None: 127.0.0.1:7071, or a free port if that is taken.
    pub http: Option<SocketAddr>,
    /// Allows listening on non-loopback addresses without TLS.
    pub insecure: bool,
}

impl From<Listen> for Ports {
    fn from(Listen { grpc, http, insecure }: Listen) -> Ports {
        Ports { grpc, http: Some(http), insecure }
    }
}

impl Ports {
    /// Opens the gRPC and HTTP ports, and serves the coordinator's API on them until `stop` resolves.
    pub(super) async fn serve(
        self,
        handle: LeaderHandle,
        models: Option<ef_coordinator::models::ModelCoordinator>,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), Error> {
        api::check_address(self.grpc, self.insecure)?;
        self.http.map_or(Ok(()), |http| api::check_address(http, self.insecure))?;
        let listeners = api::bind(self.grpc, self.http).await?;
        let hosts = (!self.insecure).then(machine_names);
        let local_login = api::LocalLogin::new(self.insecure)?;
        let api_config = api::ApiConfig { hosts, local_login, models, single_job: true, ..api::ApiConfig::default() };
        tell(listeners.format_ready_line(&api_config, std::io::stderr().as_fd()));
        tokio::spawn(api::serve(listeners, api_config, handle, stop));
        Ok(())
    }
}
