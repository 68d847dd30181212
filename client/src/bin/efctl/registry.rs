//! The flag `--registry`, which chooses between the coordinator's model registry and one in a directory.

use super::session::CliSession;
use ef_client::remote::Models;
use ef_proto::error::{Error, ErrorCode};
use ef_registry::ModelRegistry;

#[derive(clap::Args)]
pub struct RegistryArgs {
    /// Use the registry in this directory or bucket directly, as `efctl run` does, instead of a coordinator
    #[arg(long, global = true, value_name = "DIR|URL")]
    registry: Option<String>,
}

impl RegistryArgs {
    /// Only a coordinator knows which jobs use a model.
    pub fn uses_coordinator(&self) -> bool {
        self.registry.is_none()
    }

    pub fn open_existing(&self, session: &CliSession) -> Result<Models, Error> {
        if let Some(location) = &self.registry
            && !location.contains("://")
            && !std::path::Path::new(location).is_dir()
        {
            return Err(Error::new(ErrorCode::NotFound, format!("--registry {location}: there is no such directory")));
        }
        self.open_or_create(session)
    }

    pub fn open_or_create(&self, session: &CliSession) -> Result<Models, Error> {
        let Some(location) = &self.registry else { return Ok(Models::Cluster(session.client.clone())) };

        let registry = ModelRegistry::open(location, &Default::default())?;
        let by = std::env::var("USER").unwrap_or_default();
        Ok(Models::Own { registry, by, now_ms: session.now_ms() })
    }
}
