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

pub static REGISTRY: Mutex<SessionRegistry> =
    Mutex::new(SessionRegistry { roots: Vec::new(), own: Vec::new(), shared: Vec::new() });

/// What must be equal for jobs to share a session. The options include the credentials.
#[derive(Clone, PartialEq)]
pub struct SessionKey {
    /// The worker's directory for durable connector data.
    pub root: PathBuf,
    pub options: MqttSourceOptions,
    pub priority: JobPriority,
}

/// The open sessions, by their keys.
pub struct SessionRegistry {
    /// The workers on which new jobs may share.
    pub roots: Vec<PathBuf>,
    /// The sessions of single jobs, with the job's id.
    own: Vec<Weak<(SessionKey, String)>>,
    shared: Vec<(SessionKey, u64, Weak<SharedSession>)>,
}

impl SessionRegistry {
    /// The entry lasts as long as the result.
    pub fn register_own(&mut self, key: &SessionKey, job: &str) -> Arc<dyn Send + Sync> {
        let entry = Arc::new((key.clone(), job.to_owned()));
        self.own.retain(|other| other.strong_count() > 0);
        self.own.push(Arc::downgrade(&entry));
        entry
    }

    pub fn register_shared(&mut self, key: &SessionKey, session: &Arc<SharedSession>) {
        self.shared.retain(|(.., other)| other.strong_count() > 0);
        self.shared.push((key.clone(), session.directory.id, Arc::downgrade(session)));
    }

    pub fn has_other_job(&self, key: &SessionKey, job: &str) -> bool {
        self.shared.iter().any(|(other, _, session)| other == key && session.strong_count() > 0)
            || self.own.iter().filter_map(Weak::upgrade).any(|other| other.0 == *key && other.1 != job)
    }

    pub fn find_by_key(&self, key: &SessionKey) -> Option<Arc<SharedSession>> {
        self.shared.iter().filter(|(other, ..)| other == key).find_map(|(.., session)| session.upgrade())
    }

    /// Also returns whether the session has this key.
    pub fn find_by_id(&self, id: u64, key: &SessionKey) -> Option<(Arc<SharedSession>, bool)> {
        self.shared
            .iter()
            .filter(|(other, other_id, _)| *other_id == id && other.root == key.root)
            .find_map(|(other, _, session)| Some((session.upgrade()?, other == key)))
    }
}

/// Lets new jobs share MQTT sessions on the worker with this directory for durable connector data. It suits only a worker whose
/// jobs do not fail over to another, because a shared session cannot follow them.
pub fn enable_session_sharing(root: &Path) {
    lock(&REGISTRY).roots.push(root.to_owned());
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

    if disk.is_some() && !directory.has_members(None)? {
        directory.delete();
    }
    Ok(())
}
