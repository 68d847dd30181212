//! Access to a model registry, either through a coordinator or directly in a directory or bucket.

use super::{CallKind, Client, MESSAGE_BYTES_MAX, error_of};
use crate::remote::peer::Connection;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::models_client::ModelsClient;
use ef_proto::wire::generated::control::*;
use ef_registry::{ModelRegistry, PART_BYTES, sha256};
use std::sync::Arc;

/// A model registry, reached through a coordinator or opened directly.
pub enum Models {
    Cluster(Client),
    /// A model registry opened directly by this process. The author `by` and the time `now_ms` are recorded in the
    /// model's history.
    Own {
        registry: ModelRegistry,
        by: String,
        now_ms: u64,
    },
}

pub(super) fn service(connection: Connection) -> ModelsClient<Connection> {
    ModelsClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

impl Models {
    /// Stores a model file as the model's next version. `version` provides the model's name and metadata.
    pub async fn register(&self, version: ModelVersion, file: Vec<u8>, dry_run: bool) -> Result<ModelVersion, Error> {
        let version = ModelVersion { sha256: sha256(&file), bytes: file.len() as u64, ..version };
        let client = match self {
            Models::Cluster(client) => client,
            Models::Own { registry, by, now_ms } => {
                return registry
                    .register(ModelVersion { by: by.clone(), at_ms: *now_ms, ..version }, file.into(), dry_run)
                    .await;
            }
        };

        let request = RegisterRequest { version: Some(version), dry_run };
        let file = Arc::new(file);
        let upload = |connection| {
            let first = RegisterPart { request: Some(request.clone()), data: Vec::new() };
            let file = file.clone();
            let starts = (0..if dry_run { 0 } else { file.len() }).step_by(PART_BYTES);
            let data = starts.map(move |start| file[start..file.len().min(start + PART_BYTES)].to_vec());
            let parts = std::iter::once(first).chain(data.map(|data| RegisterPart { request: None, data }));
            async move { service(connection).register(tokio_stream::iter(parts)).await }
        };

        let answer = client.call(CallKind::Once, upload).await?.message().await.map_err(|status| error_of(&status))?;
        answer.ok_or_else(|| {
            Error::corrupt("the coordinator did not return the version of the file after registering the model")
        })
    }

    /// Downloads the file of a model version and verifies its checksum.
    pub async fn file(&self, version: &ModelVersion) -> Result<Vec<u8>, Error> {
        let client = match self {
            Models::Cluster(client) => client,
            Models::Own { registry, .. } => return Ok(registry.file(&version.sha256).await?.into()),
        };
        let pull = |connection| {
            let request = PullRequest { sha256: version.sha256.clone(), offset: 0 };
            async move { service(connection).pull(request).await }
        };
        let mut parts = client.call(CallKind::Read, pull).await?;
        let mut file = Vec::new();
        while let Some(part) = parts.message().await.map_err(|status| error_of(&status))? {
            file.extend(part.data);
        }

        if sha256(&file) == version.sha256 {
            Ok(file)
        } else {
            Err(Error::corrupt(format!("version {} of model `{}` has arrived damaged", version.number, version.model)))
        }
    }

    pub async fn list(&self) -> Result<Vec<ModelDescription>, Error> {
        match self {
            Models::Cluster(client) => Ok(client.list_models(ListModelsRequest {}).await?.models),
            Models::Own { registry, .. } => registry.list().await,
        }
    }

    pub async fn describe(&self, model: &str) -> Result<ModelDescription, Error> {
        match self {
            Models::Cluster(client) => client.describe_model(ModelRequest { model: model.into() }).await,
            Models::Own { registry, .. } => registry.describe(model).await,
        }
    }

    /// Looks up a version of a model. `version` is a number or an alias.
    pub async fn version(&self, model: &str, version: &str) -> Result<ModelVersion, Error> {
        match self {
            Models::Cluster(client) => {
                client.get_version(VersionRequest { model: model.into(), version: version.into() }).await
            }
            Models::Own { registry, .. } => registry.find(model, version).await,
        }
    }

    pub async fn history(&self, model: &str, most: u32) -> Result<Vec<ModelChange>, Error> {
        match self {
            Models::Cluster(client) => Ok(client.history(HistoryRequest { model: model.into(), most }).await?.changes),
            Models::Own { registry, .. } => registry.history(model, most).await,
        }
    }

    pub async fn change(&self, request: ChangeModelRequest) -> Result<ModelChange, Error> {
        match self {
            Models::Cluster(client) => client.change_model(request).await,
            Models::Own { registry, by, now_ms } => registry.change(&request, by, *now_ms).await,
        }
    }
}
