//! The gRPC service of the model registry, for users.

use super::guard;
use crate::access::ApiCaller;
use crate::leader::LeaderHandle;
use crate::models::ModelCoordinator;
use bytes::Bytes;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::model::check_name;
use ef_proto::wire::generated::control::*;
use ef_registry::{FILE_BYTES_MAX, ModelRegistry, PART_BYTES};
use prost::Message;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

type Result<T> = std::result::Result<Response<T>, Status>;
pub(super) type FileParts = Pin<Box<dyn Stream<Item = std::result::Result<FilePart, Status>> + Send>>;

/// Maximum size of a model version's metadata, excluding its file.
const VERSION_BYTES_MAX: usize = 512 << 10;

/// Idle timeout of a model file upload.
const SILENCE: Duration = Duration::from_secs(60);

/// Limits concurrent model uploads, because each file is held in memory.
static UPLOADS: Semaphore = Semaphore::const_new(2);

/// The ML model files that are being sent to sites, by hash. A new version is sent to all sites at once, and they share
/// one copy in memory.
static SENT: Mutex<BTreeMap<String, Weak<Bytes>>> = Mutex::const_new(BTreeMap::new());

/// The gRPC service for the registry of ML models.
#[derive(Clone)]
pub struct ModelsService {
    pub handle: LeaderHandle,
    /// The service that manages ML models. None if this process has no model registry.
    pub models: Option<ModelCoordinator>,
}

impl ModelsService {
    fn open<T>(&self, request: Request<T>) -> std::result::Result<(ModelCoordinator, ApiCaller, T), Error> {
        let models = present(&self.models)?.clone();
        Ok((models, guard::by(&self.handle, request.extensions()).caller().clone(), request.into_inner()))
    }
}

pub(super) async fn stream_file(models: &ModelCoordinator, request: PullRequest) -> Result<FileParts> {
    let PullRequest { sha256, offset } = request;
    let mut sent = SENT.lock().await;
    sent.retain(|_, file| file.strong_count() > 0);
    let file = match sent.get(&sha256).and_then(Weak::upgrade) {
        Some(file) => file,
        None => Arc::new(read(models, |registry| async { registry.file(&sha256).await }).await?),
    };
    sent.insert(sha256, Arc::downgrade(&file));
    let starts = (usize::try_from(offset).unwrap_or(usize::MAX)..file.len()).step_by(PART_BYTES);
    let part = move |start: usize| Ok(FilePart { data: file[start..file.len().min(start + PART_BYTES)].to_vec() });
    Ok(Response::new(Box::pin(tokio_stream::iter(starts.map(part)))))
}

/// Reads from the local ML model registry. If the item is not there and this is an edge site, reads from the site's
/// mirror of its parent's registry.
async fn read<'a, T, F>(
    models: &'a ModelCoordinator,
    read: impl Fn(&'a ModelRegistry) -> F,
) -> std::result::Result<T, Error>
where
    F: Future<Output = std::result::Result<T, Error>>,
{
    match (read(models.registry()?).await, models.mirror()?) {
        (Err(error), Some(mirror)) if error.code == ErrorCode::NotFound => read(mirror).await.map_err(|_| error),
        (read, _) => read,
    }
}

/// Adds to a model's description which jobs use it, limited to the jobs that the caller may see.
fn with_uses(models: &ModelCoordinator, caller: &ApiCaller, mut model: ModelDescription) -> ModelDescription {
    let view = models.view();
    model.uses = view.uses.iter().filter(|used| used.model == model.name && caller.sees(&used.job)).cloned().collect();
    model.tallies = view.tallies.iter().filter(|tally| tally.model == model.name).cloned().collect();
    model.waits = view.waits.get(&model.name).cloned().unwrap_or_default();
    model
}

pub(super) fn present(models: &Option<ModelCoordinator>) -> std::result::Result<&ModelCoordinator, Error> {
    models.as_ref().ok_or_else(|| Error::invalid("this process has no model registry"))
}

pub(super) async fn list(
    models: &ModelCoordinator,
    caller: &ApiCaller,
) -> std::result::Result<ListModelsResponse, Error> {
    let mut all = models.registry()?.list().await?;
    if let Some(mirror) = models.mirror()? {
        let mut mirrored = mirror.list().await?;
        mirrored.retain(|model| all.iter().all(|own| own.name != model.name));
        all.extend(mirrored);
    }
    let models = all.into_iter().map(|model| with_uses(models, caller, model)).collect();
    Ok(ListModelsResponse { models })
}

pub(super) async fn describe(
    models: &ModelCoordinator,
    caller: &ApiCaller,
    model: &str,
) -> std::result::Result<ModelDescription, Error> {
    Ok(with_uses(models, caller, read(models, |registry| registry.describe(model)).await?))
}

pub(super) async fn history(
    models: &ModelCoordinator,
    model: &str,
    most: u32,
) -> std::result::Result<HistoryResponse, Error> {
    Ok(HistoryResponse { changes: read(models, |registry| registry.history(model, most)).await? })
}

pub(super) async fn change(
    models: &ModelCoordinator,
    caller: &ApiCaller,
    request: ChangeModelRequest,
) -> std::result::Result<ModelChange, Error> {
    let changed = models.registry()?.change(&request, &caller.name, models.now_ms()).await;
    if let (Err(Error { code: ErrorCode::NotFound, .. }), Some(mirror)) = (&changed, models.mirror()?)
        && models.registry()?.latest(&request.model).await?.number == 0
        && mirror.latest(&request.model).await?.number > 0
    {
        let message = format!("model `{}` comes from the parent coordinator; change it there", request.model);
        return Err(Error::new(ErrorCode::Conflict, message));
    }
    models.nudge();
    changed
}

async fn upload(
    models: ModelCoordinator,
    by: String,
    mut parts: Streaming<RegisterPart>,
) -> std::result::Result<ModelVersion, Status> {
    let mut next = async || {
        let silent = |_| {
            Status::deadline_exceeded(format!("no part of the model file has arrived within {} s", SILENCE.as_secs()))
        };
        timeout(SILENCE, parts.message()).await.map_err(silent)?
    };

    let RegisterPart { request, mut data } = next().await?.unwrap_or_default();
    let RegisterRequest { version, dry_run } = request.unwrap_or_default();
    let version = ModelVersion { by, at_ms: models.now_ms(), checkpoint: String::new(), ..version.unwrap_or_default() };
    check_name("model", &version.model).map_err(Error::invalid)?;

    if version.bytes > FILE_BYTES_MAX || version.encoded_len() > VERSION_BYTES_MAX {
        let message = format!(
            "a model file may have at most {} MB, and its profile at most {} kB",
            FILE_BYTES_MAX >> 20,
            VERSION_BYTES_MAX >> 10
        );
        return Err(Error::invalid(message).into());
    }

    let _turn = UPLOADS.acquire().await.expect("the semaphore is never closed");
    while let Some(part) = next().await?.filter(|_| data.len() as u64 <= version.bytes) {
        data.extend(part.data);
    }

    let stored = models.registry()?.register(version, data.into(), dry_run).await?;
    models.nudge();
    Ok(stored)
}

#[tonic::async_trait]
impl models_server::Models for ModelsService {
    type RegisterStream = ReceiverStream<std::result::Result<ModelVersion, Status>>;
    type PullStream = FileParts;

    async fn register(&self, request: Request<Streaming<RegisterPart>>) -> Result<Self::RegisterStream> {
        let (models, caller, parts) = self.open(request)?;
        let (answer, answers) = mpsc::channel(1);
        // Respond through a stream, because an upload may take longer than the request timeout.
        tokio::spawn(async move { answer.send(upload(models, caller.name, parts).await).await.is_ok() });
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn pull(&self, request: Request<PullRequest>) -> Result<FileParts> {
        stream_file(present(&self.models)?, request.into_inner()).await
    }

    async fn list_models(&self, request: Request<ListModelsRequest>) -> Result<ListModelsResponse> {
        let (models, caller, _) = self.open(request)?;
        Ok(Response::new(list(&models, &caller).await?))
    }

    async fn describe_model(&self, request: Request<ModelRequest>) -> Result<ModelDescription> {
        let (models, caller, ModelRequest { model }) = self.open(request)?;
        Ok(Response::new(describe(&models, &caller, &model).await?))
    }

    async fn get_version(&self, request: Request<VersionRequest>) -> Result<ModelVersion> {
        let (models, _, VersionRequest { model, version }) = self.open(request)?;
        Ok(Response::new(read(&models, |registry| registry.find(&model, &version)).await?))
    }

    async fn history(&self, request: Request<HistoryRequest>) -> Result<HistoryResponse> {
        let (models, _, HistoryRequest { model, most }) = self.open(request)?;
        Ok(Response::new(history(&models, &model, most).await?))
    }

    async fn change_model(&self, request: Request<ChangeModelRequest>) -> Result<ModelChange> {
        let (models, caller, request) = self.open(request)?;
        Ok(Response::new(change(&models, &caller, request).await?))
    }
}
