//! Calls a test's cloud with the certificate of one of its sites, to ask for what that site itself would not.

use super::secured_fleet::SecuredCloud;
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::{Up, up};
use ef_proto::wire::generated::control::site_management_client::SiteManagementClient;
use ef_proto::wire::generated::control::site_models_client::SiteModelsClient;
use ef_proto::wire::generated::control::{FetchReleaseRequest, MirroredModel, ModelReport, PullRequest};
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::PATIENCE;
use ef_tls::member::{MemberHandle, StoredIdentity};
use ef_tls::{ReloadableCredentials, create_endpoint};
use tokio::runtime::Runtime;
use tonic::codegen::tokio_stream::{self, Stream, StreamExt};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

pub struct SiteCaller {
    channel: Channel,
    runtime: Runtime,
}

fn send_and_keep_open<T: Send + 'static>(message: T) -> impl Stream<Item = T> + Send + 'static {
    tokio_stream::iter([message]).chain(tokio_stream::pending())
}

impl SiteCaller {
    pub fn connect(cloud: &SecuredCloud, site: &ServeProcess) -> SiteCaller {
        let identity = StoredIdentity::load(&site.ctl.directory().join("data/parent")).expect("the site has joined");
        let member = MemberHandle::new(ReloadableCredentials::new(identity.credentials).expect("they are valid"));

        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let endpoint = create_endpoint(&format!("http://{}", cloud.process.address), PATIENCE).expect("a URL");
        let channel = runtime.block_on(member.way().connect(&endpoint)).expect("the cloud is running");
        SiteCaller { channel, runtime }
    }

    #[track_caller]
    fn await_answer<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(PATIENCE, call).await }).expect("the cloud answers")
    }

    /// Sends the report, and returns the first model with the open stream.
    pub fn follow_models(&self, report: ModelReport) -> (MirroredModel, Streaming<MirroredModel>) {
        self.await_answer(async {
            let mut client = SiteModelsClient::new(self.channel.clone());
            let mut models = client.follow(send_and_keep_open(report)).await.expect("it opens").into_inner();
            (models.message().await.expect("it stays open").expect("a model"), models)
        })
    }

    /// The first part of the file.
    pub fn fetch_model(&self, sha256: String) -> Result<Vec<u8>, Status> {
        self.await_answer(async {
            let mut client = SiteModelsClient::new(self.channel.clone());
            let mut parts = client.fetch(PullRequest { sha256, offset: 0 }).await?.into_inner();
            Ok(parts.message().await?.unwrap_or_default().data)
        })
    }

    pub fn fetch_release(&self, sha256: String) -> Result<(), Status> {
        self.await_answer(async {
            let mut client = SiteManagementClient::new(self.channel.clone());
            client.fetch_release(FetchReleaseRequest { sha256, offset: 0 }).await.map(drop)
        })
    }

    /// Succeeds if the stream's other end answers.
    pub fn open_stream(&self, first: up::Body) -> Result<(), Status> {
        self.await_answer(async {
            let mut client = BridgeClient::new(self.channel.clone());
            let mut answers = client.link(send_and_keep_open(Up { body: Some(first) })).await?.into_inner();
            answers.message().await?.map(drop).ok_or_else(|| Status::aborted("the stream has ended"))
        })
    }
}
