//! The gRPC service from which sites get their directives and releases, and to which they send statuses and log lines.

use super::guard;
use crate::access::CallerRole;
use crate::fleet::FleetHub;
use crate::leader::LeaderHandle;
use crate::meta::access::member_id;
use crate::workers::closed;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::check_site;
use ef_proto::wire::generated::control::*;
use ef_tls::MemberRole;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

pub struct SiteManagementService {
    pub handle: LeaderHandle,
    pub hub: Arc<FleetHub>,
    pub closing: watch::Receiver<bool>,
}

impl SiteManagementService {
    pub fn service(self) -> site_management_server::SiteManagementServer<SiteManagementService> {
        site_management_server::SiteManagementServer::new(self)
    }

    /// The calling site: the one that its certificate names, or without TLS the one that it claims to be.
    fn site<T>(&self, request: &Request<T>, claimed: &str) -> Result<String, Error> {
        let handle = guard::by(&self.handle, request.extensions());
        let site =
            if handle.caller().right == CallerRole::Member(MemberRole::Site) { &handle.caller().name } else { claimed };
        check_site(site).map(|()| site.into()).map_err(Error::invalid)
    }
}

#[tonic::async_trait]
impl site_management_server::SiteManagement for SiteManagementService {
    type FollowStream = ReceiverStream<Result<SiteDirectives, Status>>;

    async fn follow(&self, request: Request<FollowDirectivesRequest>) -> Result<Response<Self::FollowStream>, Status> {
        let site = self.site(&request, &request.get_ref().site)?;
        let hub = self.hub.clone();
        let closing = self.closing.clone();
        let leader = self.handle.clone();
        let (out, stream) = mpsc::channel(1);
        tokio::spawn(async move {
            let send = |directives| async {
                let certificate = leader.check_member_certificate(member_id(MemberRole::Site, &site), None).await;
                let is_revoked = certificate.is_err_and(|error| error.code == ErrorCode::Denied);
                !is_revoked && out.send(Ok(directives)).await.is_ok()
            };
            tokio::select! {
                () = hub.watch_directives(&site, send) => {}
                () = out.closed() => {}
                () = closed(closing) => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn report(&self, request: Request<ManagementReport>) -> Result<Response<ManagementReportResponse>, Status> {
        let site = self.site(&request, &request.get_ref().site)?;
        self.hub.report(ManagementReport { site, ..request.into_inner() }, super::now_ms()).await?;
        Ok(Response::new(ManagementReportResponse {}))
    }

    async fn fetch_release(&self, request: Request<FetchReleaseRequest>) -> Result<Response<ReleasePart>, Status> {
        let handle = guard::by(&self.handle, request.extensions());
        if handle.caller().right == CallerRole::Member(MemberRole::Site) {
            self.hub.check_release_is_for_site(&handle.caller().name, &request.get_ref().sha256)?;
        }
        Ok(Response::new(ReleasePart { data: self.hub.part(request.get_ref()).await? }))
    }
}
