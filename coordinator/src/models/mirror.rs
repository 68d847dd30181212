//! A site's task that maintains its mirror of the parent's model registry: it reports the models that it needs, and
//! stores what the parent sends. A change is appended to the mirror's log only after the files that it names, so the
//! mirror is always consistent.

use super::{ModelCoordinator, ParentReport, RegistryKind};
use crate::uplink::ParentConnection;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::model::ModelReference;
use ef_proto::wire::generated::control::site_models_client::SiteModelsClient;
use ef_proto::wire::generated::control::{MirroredModel, ModelReport, ModelState, ModelVersion, PullRequest};
use ef_registry::FILE_BYTES_MAX;
use ef_registry::changes::ModelChangeBuilder;
use ef_registry::serving::ServingVersions;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Delay before reopening a failed ML model stream to the parent coordinator while the connection is still up.
const AGAIN: Duration = Duration::from_secs(2);

/// How long a site delays its ML model report to the parent if only row counts have changed and no rollout is in
/// progress. The link may be metered.
const COUNTS: Duration = Duration::from_secs(10);

/// Number of versions and log entries that a site's mirror of the model registry retains per model, in addition to those in use.
const KEPT: usize = 3;

struct Mirror {
    models: ModelCoordinator,
    /// An interrupted download of a model file: the file's SHA-256, and the bytes received so far.
    begun: (String, Vec<u8>),
    /// For each ML model, the versions that it currently refers to in the registry, which must not be deleted from the mirror.
    needed: BTreeMap<String, BTreeSet<u32>>,
}

pub(super) async fn run(models: ModelCoordinator, mut up: watch::Receiver<Option<ParentConnection>>) {
    let mut upward = models.0.upward.subscribe();
    let mut mirror = Mirror { models, begun: Default::default(), needed: BTreeMap::new() };
    // A site whose jobs use no models never opens the model stream to its parent.
    if upward.wait_for(|upward| !upward.report.references.is_empty()).await.is_err() {
        return;
    }

    let mut last_error = String::new();
    loop {
        let channel = up.borrow_and_update().as_ref().map(|above| above.channel.clone());
        mirror.models.nudge();
        let follow = async {
            let Some(channel) = channel else { return std::future::pending().await };
            let Err(error) = mirror.follow(SiteModelsClient::new(channel)).await;
            sleep(AGAIN).await;
            if std::mem::replace(&mut last_error, error.message) != last_error {
                tracing::warn!(
                    "no models arrive from the parent coordinator: {last_error}; jobs keep their model versions"
                );
            }
        };

        tokio::select! {
            () = follow => {}
            changed = up.changed() => if changed.is_err() { return },
        }
    }
}

fn failed(status: tonic::Status) -> Error {
    Error::from_status(&status)
}

/// Sends the parent coordinator a report on the ML models that this site uses, and again after each change.
async fn report(models: &ModelCoordinator, reports: mpsc::Sender<ModelReport>) {
    let site = models.0.settings.parent.as_ref().map(|(place, _)| place.site.clone()).unwrap_or_default();
    let mut upward = models.0.upward.subscribe();
    loop {
        let sent = upward.borrow_and_update().report.clone();
        if reports.send(ModelReport { site: site.clone(), ..sent.clone() }).await.is_err() {
            return;
        }

        let is_urgent = |ParentReport { report, is_rolled_out, .. }: &ParentReport| {
            if *is_rolled_out {
                *report != sent
            } else {
                (&report.references, &report.uses) != (&sent.references, &sent.uses)
            }
        };

        // The watch channel cannot close here: its sender lives as long as `models`.
        let _ = timeout(COUNTS, async { upward.wait_for(is_urgent).await.is_ok() }).await;
        let _ = upward.wait_for(|upward| upward.report != sent).await.is_ok();
    }
}

impl Mirror {
    async fn follow(&mut self, mut parent: SiteModelsClient<Channel>) -> Result<std::convert::Infallible, Error> {
        let models = self.models.clone();
        let (reports, sent) = mpsc::channel(1);
        let ended = || Error::new(ErrorCode::Unavailable, "the parent coordinator has ended the stream of models");
        let take = async {
            let mut changes = parent.follow(ReceiverStream::new(sent)).await.map_err(failed)?.into_inner();
            loop {
                self.store(changes.message().await.map_err(failed)?.ok_or_else(ended)?, &mut parent).await?;
            }
        };

        // The future that sends reports never completes; a closed stream is detected by the receiving side, `take`.
        let report = async {
            report(&models, reports).await;
            std::future::pending().await
        };
        tokio::select! {
            ended = take => ended,
            never = report => never,
        }
    }

    async fn store(&mut self, mirrored: MirroredModel, parent: &mut SiteModelsClient<Channel>) -> Result<(), Error> {
        let MirroredModel { model, change, versions } = mirrored;
        let change = change.unwrap_or_default();
        let registry = self.models.open(RegistryKind::Mirror)?.clone();
        let state = change.state.clone().unwrap_or_default();
        let reference_strings = self.models.0.upward.borrow().report.references.clone();
        let references: Vec<ModelReference> =
            reference_strings.iter().filter_map(|text| ModelReference::parse(text)).collect();
        let of_model = references.iter().filter(|reference| reference.model == model);
        let needed: BTreeSet<u32> = of_model.flat_map(|it| ServingVersions::of(it, &state, None).versions()).collect();
        for version in versions.iter().filter(|version| version.model == model && needed.contains(&version.number)) {
            if !registry.has_file(&version.sha256).await? {
                registry.put_file(version, self.fetch(version, parent).await?.into()).await?;
            }
            registry.mirror_version(version).await?;
        }

        let entry = |mut next: ModelChangeBuilder| {
            let state = ModelState { withdrawn: next.state.withdrawn.max(state.withdrawn), ..state.clone() };
            let is_new = std::mem::replace(&mut next.state, state) != next.state || next.number == 1;
            Ok(is_new.then(|| next.entry("MIRROR", change.message.clone())))
        };
        registry.append(&model, &change.by, self.models.now_ms(), entry).await?;
        self.models.nudge();
        self.needed.insert(model, needed);

        let in_use = self.models.0.upward.borrow().in_use.clone();
        let is_needed = |model: &str, number: u32| {
            // Keep all mirrored versions of an ML model that the parent has not described since startup, because it is
            // unknown which are needed.
            let is_named = self.needed.get(model).is_none_or(|needed| needed.contains(&number));
            is_named || in_use.contains(&(model.into(), number))
        };
        registry.prune(KEPT, is_needed).await
    }

    /// Downloads a model file, resuming an interrupted download.
    async fn fetch(
        &mut self,
        version: &ModelVersion,
        parent: &mut SiteModelsClient<Channel>,
    ) -> Result<Vec<u8>, Error> {
        if self.begun.0 != version.sha256 {
            self.begun = (version.sha256.clone(), Vec::new());
        }
        let request = PullRequest { sha256: version.sha256.clone(), offset: self.begun.1.len() as u64 };
        let mut parts = parent.fetch(request).await.map_err(failed)?.into_inner();
        while let Some(part) = parts.message().await.map_err(failed)? {
            self.begun.1.extend(part.data);
            if self.begun.1.len() as u64 > version.bytes.min(FILE_BYTES_MAX) {
                break; // the file is too long and will fail its SHA-256 check
            }
        }
        Ok(std::mem::take(&mut self.begun).1)
    }
}
