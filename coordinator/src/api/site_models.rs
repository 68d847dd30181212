//! The gRPC service from which sites get model versions, and to which they report their use.
//!
//! A site gets only the versions that its jobs refer to, and its reports count only for those models. It can fetch only the
//! files of versions that were announced on its open stream.

use super::guard;
use super::models::{FileParts, present, stream_file};
use crate::access::{ApiCaller, CallerRole};
use crate::leader::{LeaderHandle, SiteGrants, list_site_grants};
use crate::models::ModelCoordinator;
use crate::workers::closed;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::model::ModelReference;
use ef_proto::placement::{check_site, is_within};
use ef_proto::wire::generated::control::site_models_server::{SiteModels, SiteModelsServer};
use ef_proto::wire::generated::control::{MirroredModel, ModelReport, PullRequest};
use ef_registry::serving::ServingVersions;
use ef_tls::MemberRole;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum size of a site's report, which may cover thousands of child sites.
const REPORT_BYTES_MAX: usize = 16 << 20;

/// How often the site's jobs are looked up again while it asks for a model that none of them uses.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Number of a model's earlier files that a site may still fetch, because it may lag behind its stream.
const EARLIER_FILES_MAX: usize = 16;

static STREAMS: AtomicU64 = AtomicU64::new(0);

/// The hashes of the files of each model that were announced on one stream, oldest first.
type AnnouncedFiles = BTreeMap<String, VecDeque<String>>;

/// The files of each open stream, by its site and number.
#[derive(Clone, Default)]
struct FilesByStream(Arc<Mutex<BTreeMap<(String, u64), AnnouncedFiles>>>);

impl FilesByStream {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(String, u64), AnnouncedFiles>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn was_announced(&self, site: &str, sha256: &str) -> bool {
        let all = self.lock();
        let streams = all.range((site.to_owned(), 0)..=(site.to_owned(), u64::MAX));
        streams.flat_map(|(_, models)| models.values().flatten()).any(|announced| announced == sha256)
    }
}

pub struct SiteModelsService {
    handle: LeaderHandle,
    /// None if this process has no model registry.
    models: Option<ModelCoordinator>,
    closing: watch::Receiver<bool>,
    files: FilesByStream,
}

impl SiteModelsService {
    pub fn create(
        handle: LeaderHandle,
        models: Option<ModelCoordinator>,
        closing: watch::Receiver<bool>,
    ) -> SiteModelsServer<SiteModelsService> {
        let service = SiteModelsService { handle, models, closing, files: FilesByStream::default() };
        SiteModelsServer::new(service).max_decoding_message_size(REPORT_BYTES_MAX)
    }
}

/// None without TLS, where the caller has the server's own account.
fn find_certified_site(caller: &ApiCaller) -> Option<&str> {
    (caller.right == CallerRole::Member(MemberRole::Site)).then_some(caller.name.as_str())
}

#[tonic::async_trait]
impl SiteModels for SiteModelsService {
    type FollowStream = ReceiverStream<Result<MirroredModel, Status>>;
    type FetchStream = FileParts;

    async fn follow(&self, request: Request<Streaming<ModelReport>>) -> Result<Response<Self::FollowStream>, Status> {
        let (out, changes) = mpsc::channel(1);
        let mut session = ModelSession {
            leader: guard::by(&self.handle, request.extensions()),
            models: present(&self.models)?.clone(),
            files: self.files.clone(),
            site: String::new(),
            stream: STREAMS.fetch_add(1, Ordering::Relaxed),
            out,
        };

        let closing = closed(self.closing.clone());
        tokio::spawn(async move {
            let ended = tokio::select! {
                ended = session.serve(request.into_inner()) => ended,
                () = closing => Ok(()),
            };
            session.models.lose(&session.site, session.stream);
            session.files.lock().remove(&session.key());
            // Sending the error is best effort: a site that does not receive it just sees the stream end.
            let _ = ended.map_err(|status| session.out.try_send(Err(status)).is_ok());
        });
        Ok(Response::new(ReceiverStream::new(changes)))
    }

    async fn fetch(&self, request: Request<PullRequest>) -> Result<Response<FileParts>, Status> {
        let models = present(&self.models)?;
        let handle = guard::by(&self.handle, request.extensions());
        let request = request.into_inner();
        if let Some(site) = find_certified_site(handle.caller())
            && !self.files.was_announced(site, &request.sha256)
        {
            let message = format!("no job of site `{site}` uses this model file at present");
            return Err(Error::new(ErrorCode::Denied, message).into());
        }
        stream_file(models, request).await
    }
}

/// One site's stream of reports and models.
struct ModelSession {
    leader: LeaderHandle,
    models: ModelCoordinator,
    files: FilesByStream,
    /// Empty until the first report.
    site: String,
    stream: u64,
    out: mpsc::Sender<Result<MirroredModel, Status>>,
}

impl ModelSession {
    fn key(&self) -> (String, u64) {
        (self.site.clone(), self.stream)
    }

    /// Sends the site each model that it asks for and may have, again whenever the model or the references change.
    async fn serve(&mut self, mut reports: Streaming<ModelReport>) -> Result<(), Status> {
        let Some(mut report) = reports.message().await? else { return Ok(()) };
        let site = find_certified_site(self.leader.caller()).unwrap_or(&report.site).to_owned();
        check_site(&site).map_err(Error::invalid)?;
        self.site = site;

        let mut offers = self.models.offers();
        let mut sent: BTreeMap<String, (MirroredModel, Vec<ModelReference>)> = BTreeMap::new();
        loop {
            let grants = list_site_grants(&self.leader, &self.site).await?;
            let granted = restrict_report(&report, &self.site, &grants);
            let has_refusals = granted.references.len() < report.references.len();
            let wanted = group_references(&granted);
            let local_models = wanted.keys().filter(|model| !grants.models_of_parent.contains(*model));
            self.models.hear(granted, self.stream, local_models.cloned().collect());

            sent.retain(|model, _| wanted.contains_key(model));
            self.files.lock().entry(self.key()).or_default().retain(|model, _| wanted.contains_key(model));

            let selected = select_offers(&offers.borrow_and_update(), &wanted);
            for (model, offer) in &selected {
                let current = (offer.clone(), wanted[model].clone());
                if sent.insert(model.clone(), current.clone()) != Some(current) && !self.announce(offer.clone()).await {
                    return Ok(());
                }
            }

            // The site may have lost a job meanwhile, so a changed model is sent only after another look at its grants.
            let has_changed = async {
                while offers.changed().await.is_ok() {
                    if select_offers(&offers.borrow_and_update(), &wanted) != selected {
                        return;
                    }
                }
                std::future::pending().await
            };
            tokio::select! {
                next = reports.message() => match next? {
                    Some(next) => report = next,
                    None => return Ok(()),
                },
                () = has_changed => {}
                () = sleep(RECHECK_INTERVAL), if has_refusals => {}
            }
        }
    }

    /// Returns false if the site has disconnected.
    async fn announce(&self, offer: MirroredModel) -> bool {
        self.record_files(&offer);
        self.out.send(Ok(offer)).await.is_ok()
    }

    fn record_files(&self, offer: &MirroredModel) {
        let mut all = self.files.lock();
        let files = all.entry(self.key()).or_default().entry(offer.model.clone()).or_default();
        files.retain(|sha256| offer.versions.iter().all(|version| version.sha256 != *sha256));
        files.drain(..files.len().saturating_sub(EARLIER_FILES_MAX));
        files.extend(offer.versions.iter().map(|version| version.sha256.clone()));
    }
}

/// Keeps a report's entries on the site's own models and descendants. The rest could stop the rollouts of others.
fn restrict_report(report: &ModelReport, site: &str, grants: &SiteGrants) -> ModelReport {
    let mut report = ModelReport { site: site.into(), ..report.clone() };
    report.references.retain(|reference| grants.references.contains(reference));
    let models: BTreeSet<String> = group_references(&report).into_keys().collect();

    report.uses.retain(|used| models.contains(&used.model) && (used.site.is_empty() || is_within(&used.site, site)));
    report.tallies.retain(|tally| models.contains(&tally.model));
    report.shadow_tallies.retain(|tally| models.contains(&tally.model));
    report
}

fn group_references(report: &ModelReport) -> BTreeMap<String, Vec<ModelReference>> {
    let mut by_model: BTreeMap<String, Vec<ModelReference>> = BTreeMap::new();
    for reference in report.references.iter().filter_map(|text| ModelReference::parse(text)) {
        by_model.entry(reference.model.clone()).or_default().push(reference);
    }
    by_model
}

/// The offers of the wanted models, without the versions that only other sites refer to.
fn select_offers(
    offers: &BTreeMap<String, Arc<MirroredModel>>,
    wanted: &BTreeMap<String, Vec<ModelReference>>,
) -> BTreeMap<String, MirroredModel> {
    let mut selected = BTreeMap::new();
    for (model, references) in wanted {
        let Some(mut offer) = offers.get(model).map(|offer| MirroredModel::clone(offer)) else { continue };
        let state = offer.change.as_ref().and_then(|change| change.state.clone()).unwrap_or_default();
        let numbers: BTreeSet<u32> =
            references.iter().flat_map(|reference| ServingVersions::of(reference, &state, None).versions()).collect();

        offer.versions.retain(|version| numbers.contains(&version.number));
        selected.insert(model.clone(), offer);
    }
    selected
}
