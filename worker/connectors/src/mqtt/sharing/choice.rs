//! Decides at a source's start whether it joins a shared session, stays in it, leaves it, or has nothing to do with one.

use super::broker;
use super::handle::MemberHandle;
use super::member_directory::{MemberDirectory, Membership, describe_log, list_log_files, reset_log, try_lock_log};
use super::registry::{REGISTRY, SessionKey};
use super::session::{SharedSession, draw_random_id};
use super::session_directory::SessionDirectory;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::{JournalDirectory, covered};
use crate::mqtt::ingest::SharedClock;
use crate::mqtt::link::MqttDialler;
use crate::mqtt::log::IngestLog;
use crate::mqtt::options::has_overlap;
use crate::mqtt::position::SlotPosition;
use crate::sync::lock;
use ef_proto::connector::{MqttGapPolicy, MqttSourceOptions, MqttVersion};
use ef_proto::keys::hash_bytes;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A job with a shorter session, such as a preview, does not want messages to be kept while it is offline.
const EXPIRY_MS_MIN: u64 = 3_600_000;

/// A directory is locked for a moment while its session closes, or its member is made to leave.
const LOCK_ATTEMPTS: u32 = 500;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The session from which a source reads.
pub enum SessionChoice {
    Shared(Box<MemberHandle>),
    /// The job has left a shared session, and got the session with this client id.
    Inherited(String),
    /// The job has its own session, and holds this entry of the registry while it runs.
    Own(Option<Arc<dyn Send + Sync>>),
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
    let Some(root) = directory.ancestors().nth(3) else { return Ok(SessionChoice::Own(None)) };
    let key = SessionKey {
        root: root.to_owned(),
        options: MqttSourceOptions { on_gap: MqttGapPolicy::Fail, ..options.clone() },
        priority: context.disk_budget.priority(),
    };
    let start = SourceStart { key, directory, options, context, old, clock };

    match Membership::read(directory)? {
        Some(_) => start.resume_membership(),
        None => start.join_unless_alone(),
    }
}

fn is_shareable(options: &MqttSourceOptions) -> bool {
    let connection = &options.connection;
    // Leaving can repeat messages.
    let is_at_least_once = options.qos == 1 && options.dedup.is_none();
    // A fence needs the subscription identifiers, and the broker that has the standby session.
    let can_fence = connection.version == MqttVersion::V5 && !has_overlap(options) && connection.brokers.len() == 1;
    let has_plain_session =
        connection.client_id.is_none() && options.group.is_none() && connection.session_expiry_ms >= EXPIRY_MS_MIN;
    is_at_least_once && can_fence && has_plain_session && options.sync_interval_ms.is_none()
}

/// The password is not part of it, because the hash is stored.
fn hash_account(options: &MqttSourceOptions) -> u64 {
    let connection = &options.connection;
    let brokers: Vec<_> = connection.brokers.iter().map(|broker| (&broker.host, broker.port)).collect();
    hash_bytes(&serde_json::to_vec(&(brokers, &connection.username)).expect("strings and numbers are JSON"))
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

/// The state in which a restored member finds its session.
enum FoundSession {
    /// With whether it has the member's key.
    Open(Arc<SharedSession>, bool),
    Closed(JournalDirectory),
    Missing,
}

struct SourceStart<'a> {
    key: SessionKey,
    directory: &'a Path,
    options: &'a MqttSourceOptions,
    context: &'a SubtaskContext,
    old: Option<&'a SlotPosition>,
    clock: &'a SharedClock,
}

impl SourceStart<'_> {
    fn join_unless_alone(&self) -> Result<SessionChoice> {
        // A job that has run before may have messages waiting in its own session.
        let is_new = self.old.is_none() && !self.directory.exists();
        let mut registry = lock(&REGISTRY);
        if !registry.roots.contains(&self.key.root) || !is_shareable(self.options) || self.context.is_last() {
            return Ok(SessionChoice::Own(None));
        }

        let may_join = is_new && registry.has_other_job(&self.key, &self.context.job);
        let own = SessionChoice::Own(Some(registry.register_own(&self.key, &self.context.job)));
        drop(registry);
        if !may_join {
            return Ok(own);
        }

        match self.prepare_membership() {
            Ok((session, mut member)) => {
                let id = member.membership.log;
                member.update_membership(|_| {}).inspect_err(|_| session.remove_pin(id))?;
                let position = member.membership.start;
                MemberHandle::attach(session, member, position, self.context, self.clock).map(SessionChoice::Shared)
            }
            Err(error) => {
                tracing::info!(
                    job = self.context.job,
                    "table \"{}\" gets its own MQTT session: {error}",
                    self.context.table
                );
                Ok(own)
            }
        }
    }

    /// Pins the shared log, and brings the retained messages into it. An error leaves at most an empty log of the job's own.
    fn prepare_membership(&self) -> Result<(Arc<SharedSession>, MemberDirectory)> {
        let id = draw_random_id();
        let client = format_client_id(id);
        let dialler = MqttDialler {
            connection: self.options.connection.clone(),
            client_id: client.clone(),
            secrets: self.context.secrets.clone(),
        };
        broker::probe_subscription(dialler, &self.options.filters)?;

        let session = self.find_or_create_session()?;
        // A new subscription gets no backlog, nor the retained messages of the session's first connection.
        session.await_fence(false, 0)?;

        let membership = Membership {
            session: session.directory.id,
            log: id,
            client,
            account: hash_account(self.options),
            filters: self.options.filters.clone(),
            expiry_ms: self.options.connection.session_expiry_ms,
            start: 0,
            retained_id: 0,
            standby_from: None,
            has_left: false,
        };
        let mut member =
            MemberDirectory { path: self.directory.to_owned(), membership, disk: create_log(self.directory, id)? };
        session.pin_records(&member, session.state().end())?;

        let fence = session.await_fence(true, 0).inspect_err(|_| session.remove_pin(id))?;
        member.membership.start = fence.start;
        member.membership.retained_id = fence.retained_id;
        Ok((session, member))
    }

    fn find_or_create_session(&self) -> Result<Arc<SharedSession>> {
        let mut registry = lock(&REGISTRY);
        if let Some(session) = registry.find_by_key(&self.key) {
            return Ok(session);
        }

        let shared = SessionDirectory::new(&self.key.root, draw_random_id());
        let disk = create_log(&shared.path, shared.id)?;
        let session = SharedSession::start(shared, disk, &self.key.options, self.context, self.clock)?;
        registry.register_shared(&self.key, &session);
        Ok(session)
    }

    fn resume_membership(&self) -> Result<SessionChoice> {
        let disk = retry_while_locked(self.directory, || try_lock_log(self.directory))?;
        let Some(membership) = Membership::read(self.directory)? else { return Ok(SessionChoice::Own(None)) };
        let mut member = MemberDirectory { path: self.directory.to_owned(), membership, disk };
        let is_same_log = self.old.is_none_or(|old| old.log == Some(member.membership.log));

        // A release without shared sessions may have run the job meanwhile.
        let has_run_alone = is_same_log && self.old.is_some_and(|old| !old.shared && old.unread.is_none());
        if !member.membership.has_left && (has_run_alone || member.has_read_standby()?) {
            member.update_membership(|membership| membership.has_left = true)?;
        }

        if !member.membership.has_left
            && let Some((session, position)) = self.stay_or_leave(&mut member, is_same_log)?
        {
            return MemberHandle::attach(session, member, position, self.context, self.clock)
                .map(SessionChoice::Shared);
        }

        // The position of a job that has run on its own names its session.
        if is_same_log
            && self.old.is_none_or(|old| old.shared || old.client == Some(format_client_id(member.membership.log)))
        {
            return Ok(SessionChoice::Inherited(member.membership.client));
        }
        Ok(SessionChoice::Own(None))
    }

    /// Returns the session and the position in its log. None: the member has left.
    fn stay_or_leave(
        &self,
        member: &mut MemberDirectory,
        is_same_log: bool,
    ) -> Result<Option<(Arc<SharedSession>, u64)>> {
        let membership = member.membership.clone();
        let shared = SessionDirectory::new(&self.key.root, membership.session);
        let oldest = list_log_files(&shared.path)?.first().map_or(0, |(first, _)| *first);
        let position = match self.old {
            Some(old) if is_same_log => old.next,
            _ => covered::read(self.directory, membership.log).unwrap_or(0).max(membership.start).max(oldest),
        };

        let is_same_account = membership.account == hash_account(self.options);
        let is_unchanged = is_same_account
            && membership.filters == self.options.filters
            && membership.expiry_ms == self.options.connection.session_expiry_ms
            && is_shareable(self.options);
        let may_stay = is_unchanged && is_same_log && position >= oldest;

        let (session, has_same_key) = match retry_while_locked(&shared.path, || self.find_session(&shared))? {
            FoundSession::Open(session, has_same_key) => (session, has_same_key),
            FoundSession::Closed(disk) if may_stay => {
                let session = SharedSession::start(shared, disk, &self.key.options, self.context, self.clock)?;
                lock(&REGISTRY).register_shared(&self.key, &session);
                (session, true)
            }
            FoundSession::Closed(disk) => {
                let is_last_member = !shared.has_members(Some(membership.log))?;
                if is_last_member || !is_same_account || membership.standby_from.is_some() {
                    return self.leave_closed_session(member, &shared, disk, is_last_member).map(|()| None);
                }

                // The session is connected only for the fence, so no other job may find it.
                let mut options = MqttSourceOptions { filters: membership.filters, qos: 1, ..self.options.clone() };
                options.connection.version = MqttVersion::V5;
                options.connection.session_expiry_ms = membership.expiry_ms;
                (SharedSession::start(shared, disk, &options, self.context, self.clock)?, false)
            }
            FoundSession::Missing => {
                if membership.standby_from != Some(position) {
                    self.accept_gap(ErrorCode::Invalid, &format!("{} is missing", describe_log(&shared.path)))?;
                }
                member.copy_records(
                    &shared.path,
                    position..position,
                    &self.context.disk_budget,
                    self.options.log_bytes,
                )?;
                return member.update_membership(|membership| membership.has_left = true).map(|()| None);
            }
        };

        if may_stay && has_same_key && position <= session.state().end() {
            // A failed session connects again only after all members have released it.
            return session.state().failure().map_or(Ok(Some((session, position))), Err);
        }
        self.leave_open_session(member, &session, position).map(|()| None)
    }

    /// None: the session is being opened or closed.
    fn find_session(&self, shared: &SessionDirectory) -> Result<Option<FoundSession>> {
        if let Some((session, has_same_key)) = lock(&REGISTRY).find_by_id(shared.id, &self.key) {
            return Ok(Some(FoundSession::Open(session, has_same_key)));
        }
        if list_log_files(&shared.path)?.is_empty() {
            return Ok(Some(FoundSession::Missing));
        }
        Ok(try_lock_log(&shared.path)?.map(FoundSession::Closed))
    }

    fn leave_open_session(&self, member: &mut MemberDirectory, session: &SharedSession, position: u64) -> Result<()> {
        if position > session.state().end() {
            self.accept_gap(ErrorCode::Invalid, "the shared ingest log is older than the checkpoint")?;
        }

        let mut dialler = session.create_dialler(&member.membership);
        if member.membership.account == hash_account(self.options) {
            // The broker may no longer accept the password with which the session has connected.
            dialler.connection.password.clone_from(&self.options.connection.password);
        }

        let floor = session.pin_records(member, position)?;
        let end = match session.ensure_standby_with(&dialler, member, None) {
            Ok(end) => end,
            Err(error) => self.accept_gap(error.code, &error.message).map(|()| session.state().end())?,
        };
        session.hand_over_records(member, floor, end)?;
        session.remove_pin(member.membership.log);
        Ok(())
    }

    /// Leaves without the broker. The last member takes the shared session over.
    fn leave_closed_session(
        &self,
        member: &mut MemberDirectory,
        shared: &SessionDirectory,
        disk: JournalDirectory,
        is_last_member: bool,
    ) -> Result<()> {
        let standby_from = member.membership.standby_from;
        if standby_from.is_none() && !is_last_member {
            self.accept_gap(ErrorCode::Invalid, "'url' or 'username' has changed, and none of the other jobs runs")?;
        }

        let (log, _) = IngestLog::open(disk, shared.id, self.options.log_bytes)?;
        let end = standby_from.unwrap_or(log.journal.next_record());
        member.copy_records(&shared.path, 0..end, &self.context.disk_budget, self.options.log_bytes)?;
        member.update_membership(|membership| {
            membership.has_left = true;
            if is_last_member && standby_from.is_none() {
                membership.client = shared.client_id();
            }
        })?;

        shared.remove_pin(member.membership.log);
        if is_last_member {
            shared.delete();
        }
        Ok(())
    }

    fn accept_gap(&self, code: ErrorCode, cause: &str) -> Result<()> {
        let gap = format!("the job cannot get its messages from the MQTT session that it has shared: {cause}");
        if self.options.on_gap == MqttGapPolicy::Fail {
            return Err(Error::new(
                code,
                format!("{gap}. Set 'ingest.log.on-gap' = 'continue' to continue without them"),
            ));
        }
        tracing::error!(job = self.context.job, "{gap}; 'ingest.log.on-gap' is 'continue'");
        Ok(())
    }
}

fn format_client_id(member: u64) -> String {
    format!("edgeflow-{member:016x}")
}

fn create_log(directory: &Path, id: u64) -> Result<JournalDirectory> {
    let mut disk = JournalDirectory::open(directory).unavailable(|| describe_log(directory))?;
    reset_log(&mut disk, id, 0).unavailable(|| describe_log(directory))?;
    Ok(disk)
}
