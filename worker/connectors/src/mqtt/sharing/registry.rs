//! The sessions of this process that a new job could share.

use super::member_directory::try_lock_log;
use super::session::SharedSession;
use super::session_directory::SessionDirectory;
use crate::error::Result;
use crate::sync::lock;
use ef_proto::connector::MqttSourceOptions;
use ef_proto::job_config::JobPriority;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

pub static REGISTRY: Mutex<SessionRegistry> = Mutex::new(SessionRegistry { shared: Vec::new() });

/// What must be equal for a new job to join a session. The options name the user, but have no password.
#[derive(Clone, PartialEq)]
pub struct SessionKey {
    /// The worker's directory for durable connector data.
    pub root: PathBuf,
    pub options: MqttSourceOptions,
    pub priority: JobPriority,
}

/// The open sessions, by their keys.
pub struct SessionRegistry {
    shared: Vec<(SessionKey, u64, Weak<SharedSession>)>,
}

impl SessionRegistry {
    pub fn register_shared(&mut self, key: &SessionKey, session: &Arc<SharedSession>) {
        self.shared.retain(|(.., other)| other.strong_count() > 0);
        self.shared.push((key.clone(), session.directory.id, Arc::downgrade(session)));
    }

    pub fn find_by_key(&self, key: &SessionKey) -> Option<Arc<SharedSession>> {
        self.shared.iter().filter(|(other, ..)| other == key).find_map(|(.., session)| session.upgrade())
    }

    pub fn find_by_id(&self, id: u64, root: &Path) -> Option<Arc<SharedSession>> {
        self.shared
            .iter()
            .filter(|(key, other, _)| *other == id && key.root == root)
            .find_map(|(.., session)| session.upgrade())
    }
}

/// Deletes the shared ingest logs whose jobs have all been deleted. Their sessions expire at the broker.
pub fn delete_unused_shared_logs(root: &Path) {
    for id in SessionDirectory::list_sessions(root).unwrap_or_default() {
        if let Err(error) = delete_if_unused(&SessionDirectory::new(root, id)) {
            tracing::warn!("cannot check whether a shared ingest log is still used: {error}");
        }
    }
}

fn delete_if_unused(directory: &SessionDirectory) -> Result<()> {
    // A new session creates and locks its directory while it holds the registry.
    let registry = lock(&REGISTRY);
    let disk = try_lock_log(&directory.path)?;
    drop(registry);

    if disk.is_some() && !directory.has_members()? {
        directory.delete();
    }
    Ok(())
}
