//! Decides at a source's start whether it joins a shared session, resumes in one, or has its own.

use super::broker;
use super::handle::MemberHandle;
use super::member_directory::{Membership, create_log, describe_log, draw_random_id, list_log_files, try_lock_log};
use super::registry::{REGISTRY, SessionKey};
use super::session::SharedSession;
use super::session_directory::SessionDirectory;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::covered;
use crate::mqtt::ingest::SharedClock;
use crate::mqtt::link::MqttDialler;
use crate::mqtt::position::SlotPosition;
use crate::sync::lock;
use ef_proto::connector::{MqttConnectionOptions, MqttGapPolicy, MqttSourceOptions};
use ef_proto::keys::hash_bytes;
use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A directory is locked while its session opens or closes.
const LOCK_ATTEMPTS: u32 = 3_000;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The session in which a source starts.
#[derive(Default)]
pub struct SessionChoice {
    /// None: the source has its own session.
    pub member: Option<MemberHandle>,
    /// The source continues without an unknown number of messages.
    pub has_gap: bool,
}

/// `directory`: that of the source's own log. `old`: its restored position.
pub fn choose_session(
    directory: &Path,
    options: &MqttSourceOptions,
    context: &SubtaskContext,
    old: Option<&SlotPosition>,
    clock: &SharedClock,
) -> Result<SessionChoice> {
    // Logs are in `<root>/<job>/<operator>/<name>`.
    let Some(root) = directory.ancestors().nth(3) else { return Ok(SessionChoice::default()) };
    let connection = MqttConnectionOptions { password: None, key: None, ..options.connection.clone() };
    let key = SessionKey {
        root: root.to_owned(),
        options: MqttSourceOptions {
            connection,
            on_gap: MqttGapPolicy::Fail,
            deletes_on_empty: false,
            key_columns: Vec::new(),
            ..options.clone()
        },
        priority: context.disk_budget.priority(),
    };
    let start = SourceStart { key, directory, options, context, old, clock, has_gap: Cell::new(false) };

    let membership = if directory.is_dir() { Membership::read(directory)? } else { None };
    if old.is_some_and(|old| old.shared && old.log != membership.as_ref().map(|membership| membership.log)) {
        start.accept_gap("the checkpoint's ingest log is on another worker, or was deleted")?;
    }
    if let Some(membership) = membership
        && let Some(handle) = start.resume_membership(&membership)?
    {
        return Ok(SessionChoice { member: Some(handle), has_gap: start.has_gap.get() });
    }

    // Messages may wait in a session that the job has had to itself.
    let has_own_session = old.is_some_and(|old| !old.shared) || directory.exists();
    let member =
        if !options.is_pooled || has_own_session || context.is_last() { None } else { start.join_session()? };
    Ok(SessionChoice { member, has_gap: start.has_gap.get() })
}

/// Fails, unless the table allows the job to continue without some of its messages.
pub fn accept_gap(policy: MqttGapPolicy, job: &str, cause: &str) -> Result<()> {
    let gap = format!("the job cannot continue at its position in the pooled MQTT session: {cause}");
    if policy == MqttGapPolicy::Fail {
        return Err(Error::invalid(format!(
            "{gap}. Set 'ingest.log.on-gap' = 'continue' to continue without the missing messages"
        )));
    }

    tracing::error!(job, "{gap}; 'ingest.log.on-gap' is 'continue'");
    Ok(())
}

/// Covers the options that decide which messages a session gets.
fn hash_subscription(options: &MqttSourceOptions) -> u64 {
    let MqttConnectionOptions { brokers, username, certificate, .. } = &options.connection;
    let brokers: Vec<_> = brokers.iter().map(|broker| (&broker.host, broker.port, broker.tls)).collect();
    hash_bytes(&serde_json::to_vec(&(brokers, username, certificate, &options.filters)).expect("options are JSON"))
}

/// Covers the names of secrets, whose values may change.
fn hash_credentials(options: &MqttSourceOptions) -> u64 {
    let MqttConnectionOptions { password, key, ca, .. } = &options.connection;
    hash_bytes(&serde_json::to_vec(&[password, key, ca]).expect("options are JSON"))
}

fn retry_while_locked<T>(directory: &Path, mut attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    for _ in 0..LOCK_ATTEMPTS {
        if let Some(locked) = attempt()? {
            return Ok(locked);
        }
        std::thread::park_timeout(LOCK_PAUSE);
    }
    Err(Error::new(ErrorCode::Unavailable, format!("{} is locked by another task", describe_log(directory))))
}

struct SourceStart<'a> {
    key: SessionKey,
    directory: &'a Path,
    options: &'a MqttSourceOptions,
    context: &'a SubtaskContext,
    old: Option<&'a SlotPosition>,
    clock: &'a SharedClock,
    has_gap: Cell<bool>,
}

impl SourceStart<'_> {
    fn join_session(&self) -> Result<Option<MemberHandle>> {
        let Some(retained_count) = self.probe_broker()? else {
            tracing::warn!(
                job = self.context.job,
                "the MQTT broker has no subscription identifiers, or too many retained messages for a pooled session"
            );
            return Ok(None);
        };

        let session = self.find_or_create_session()?;
        let membership = self.describe_membership(session.directory.id, draw_random_id(), session.state().end());
        let mut handle = self.attach_member(session, &membership, membership.start);
        handle.session.fetch_retained(handle.id, retained_count)?;

        handle.session.directory.write_pin(handle.id, self.directory)?;
        handle.directory_lock = Some(create_log(self.directory, handle.id)?);
        membership.write(self.directory)?;
        Ok(Some(handle))
    }

    /// None: the membership has ended with a gap.
    fn resume_membership(&self, stored: &Membership) -> Result<Option<MemberHandle>> {
        let directory_lock = retry_while_locked(self.directory, || try_lock_log(self.directory))?;
        let shared = SessionDirectory::new(&self.key.root, stored.session);
        if let Some(cause) = self.find_reason_to_leave(stored, &shared)? {
            self.accept_gap(cause)?;
            std::fs::remove_dir_all(self.directory).unavailable(|| describe_log(self.directory))?;
            return Ok(None);
        }
        if stored.credentials != hash_credentials(self.options) {
            self.probe_broker()?;
        }

        let membership = self.describe_membership(stored.session, stored.log, stored.start);
        if membership != *stored {
            membership.write(self.directory)?;
        }
        shared.write_pin(stored.log, self.directory)?;

        let session = retry_while_locked(&shared.path, || self.find_or_reopen_session(&shared))?;
        let position = self.find_position(&membership, &session)?;
        let mut handle = self.attach_member(session, &membership, position);
        handle.directory_lock = Some(directory_lock);
        Ok(Some(handle))
    }

    fn find_reason_to_leave(&self, stored: &Membership, shared: &SessionDirectory) -> Result<Option<&'static str>> {
        Ok(if !self.options.is_pooled {
            Some("'session.pooled' was removed")
        } else if self.old.is_some_and(|old| !old.shared) {
            Some("the checkpoint belongs to a session that is not pooled")
        } else if stored.subscription != hash_subscription(self.options) {
            Some("'url', 'topic', 'username' or 'tls.cert.pem' has changed")
        } else {
            list_log_files(&shared.path)?.is_empty().then_some("its ingest log is missing")
        })
    }

    /// A position that the log no longer retains is found when it is read.
    fn find_position(&self, membership: &Membership, session: &SharedSession) -> Result<u64> {
        let old = self.old.filter(|old| old.log == Some(membership.log));
        let position = match old {
            Some(old) => old.next,
            None => covered::read(self.directory, membership.log).unwrap_or(membership.start),
        };

        let end = session.state().end();
        let divergence = old.and_then(|old| session.generations.find_divergence(position, old.generation?));
        if divergence.is_some() || position > end {
            self.accept_gap("the ingest log is older than the checkpoint, as after a restore from a backup")?;
        }
        Ok(divergence.map_or(position, |first| first.max(membership.start)).min(end))
    }

    fn find_or_create_session(&self) -> Result<Arc<SharedSession>> {
        let mut registry = lock(&REGISTRY);
        if let Some(session) = registry.find_by_key(&self.key) {
            return Ok(session);
        }

        let shared = SessionDirectory::new(&self.key.root, draw_random_id());
        let disk = create_log(&shared.path, shared.id)?;
        let session = SharedSession::start(shared, disk, self.options, self.context, self.clock)?;
        registry.register_shared(&self.key, &session);
        Ok(session)
    }

    /// None: the session is being opened or closed.
    fn find_or_reopen_session(&self, shared: &SessionDirectory) -> Result<Option<Arc<SharedSession>>> {
        if let Some(session) = lock(&REGISTRY).find_by_id(shared.id, &self.key.root) {
            return Ok(Some(session));
        }

        let Some(disk) = try_lock_log(&shared.path)? else { return Ok(None) };
        let session = SharedSession::start(shared.clone(), disk, self.options, self.context, self.clock)?;
        lock(&REGISTRY).register_shared(&self.key, &session);
        Ok(Some(session))
    }

    fn attach_member(&self, session: Arc<SharedSession>, membership: &Membership, position: u64) -> MemberHandle {
        let SourceStart { options, context, clock, .. } = self;
        let handle = MemberHandle {
            member: session.attach_member(membership, position, context, clock),
            session,
            id: membership.log,
            position,
            directory: self.directory.to_owned(),
            directory_lock: None,
            is_last_run: context.is_last_run.clone(),
        };

        handle.session.add_credentials(&options.connection);
        tracing::info!(job = context.job, "table \"{}\" shares the session of {}", context.table, handle.session.name);
        handle
    }

    fn describe_membership(&self, session: u64, log: u64, start: u64) -> Membership {
        Membership {
            session,
            log,
            subscription: hash_subscription(self.options),
            credentials: hash_credentials(self.options),
            start,
            log_bytes: self.options.log_bytes,
            expiry_ms: self.options.connection.session_expiry_ms,
        }
    }

    fn probe_broker(&self) -> Result<Option<usize>> {
        let dialler = MqttDialler {
            connection: self.options.connection.clone(),
            client_id: format!("edgeflow-{:016x}", draw_random_id()),
            secrets: self.context.secrets.clone(),
        };
        broker::probe_subscription(dialler, &self.options.filters)
    }

    fn accept_gap(&self, cause: &str) -> Result<()> {
        self.has_gap.set(true);
        accept_gap(self.options.on_gap, &self.context.job, cause)
    }
}
