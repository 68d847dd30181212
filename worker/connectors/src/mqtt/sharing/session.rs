//! A shared session while one of its members runs: its connection, its log and the pins.
//!
//! A thread passes the session's status to the members, truncates the log, and makes lagging members leave.

use super::broker;
use super::lag::LagLimits;
use super::member_directory::{MemberDirectory, Membership, count_bytes_between, list_log_files, try_lock_log};
use super::session_directory::SessionDirectory;
use crate::SubtaskContext;
use crate::disk_budget::{DiskBudget, DiskUse};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::{JournalDirectory, JournalLimits};
use crate::metrics::{StallReasons, StallReporter, steady_ms};
use crate::mqtt::fence::{FenceTracker, PassedFence};
use crate::mqtt::ingest::{IngestAckMode, MqttIngest, MqttSubscription, SharedClock};
use crate::mqtt::link::MqttDialler;
use crate::mqtt::log::IngestLog;
use crate::mqtt::shared::{AtomicFlag, SessionFanOut, SharedSlotState};
use crate::sync::{lock, unpoisoned};
use ef_proto::connector::MqttSourceOptions;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

const FENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the broker must be silent before a leaving member relies on an empty queue.
const SILENCE_MS: u64 = 250;

const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the log is full or the broker is not connected.
const URGENT_UPKEEP_INTERVAL: Duration = Duration::from_millis(100);
const LEAVE_RETRY_MS: i64 = 30_000;

/// A member whose job runs.
pub struct RunningMember {
    pub state: Arc<SharedSlotState>,
    pub has_left: AtomicFlag,
    /// Called with the end of the member's own log, just before `has_left` is set.
    pub connect_own_session: OnceLock<Box<dyn Fn(u64) + Send + Sync>>,
    /// None: the member has left, or its task has ended.
    pub directory: Mutex<Option<MemberDirectory>>,
    stall: StallReporter,
    /// The session's connection errors and lost messages before the member started.
    earlier_counts: [u64; 2],
}

#[derive(Clone, Default)]
struct Pin {
    /// The oldest record that the member needed when it last started or ended.
    floor: u64,
    running: Option<Arc<RunningMember>>,
    retry_at_ms: i64,
    /// The pin was created since the session opened, so its membership may be yet to be written.
    is_new: bool,
}

impl Pin {
    fn floor(&self) -> u64 {
        self.running.as_ref().map_or(self.floor, |member| member.state.floor())
    }
}

/// One broker session and its log, read by several jobs.
pub struct SharedSession {
    pub name: String,
    pub directory: SessionDirectory,
    /// Whether the member that ended last will never resume.
    pub is_abandoned: AtomicFlag,
    options: MqttSourceOptions,
    dialler: MqttDialler,
    budget: DiskBudget,
    clock: SharedClock,
    ingest: MqttIngest,
    fan_out: Arc<SessionFanOut>,
    stall_reasons: StallReasons,
    pins: Mutex<BTreeMap<u64, Pin>>,
}

impl SharedSession {
    pub fn start(
        directory: SessionDirectory,
        disk: JournalDirectory,
        options: &MqttSourceOptions,
        context: &SubtaskContext,
        clock: &SharedClock,
    ) -> Result<Arc<SharedSession>> {
        let name = format!("mqtt client `{}`", directory.client_id());
        let dialler = MqttDialler {
            connection: options.connection.clone(),
            client_id: directory.client_id(),
            secrets: context.secrets.clone(),
        };
        dialler.check()?;

        let budget = context.disk_budget.clone();
        let limits = JournalLimits { limit: options.log_bytes, file_bytes: budget.file_bytes(options.log_bytes) };
        let (log, _) = IngestLog::open(disk, directory.id, limits)?;
        // Until a member's next checkpoints, it may need all records that were retained.
        let pins = Mutex::new(directory.list_pins()?.into_iter().map(|member| (member, Pin::default())).collect());

        let subscription = MqttSubscription {
            filters: options.filters.clone(),
            old_filters: Vec::new(),
            new_filters: Vec::new(),
            qos: options.qos,
            pause_max: Duration::from_millis(options.linger_ms.unwrap_or(MqttSourceOptions::LINGER_MS)),
            sync_interval_ms: None,
            overlapping: None,
        };
        let clock = Arc::new(Mutex::new(borrow_clock(clock)));
        let stall_reasons = StallReasons::default();
        let start = (log.journal.next_record(), log.outstanding().clone());
        let storage = (IngestAckMode::Log, Some((log, budget.clone())));
        let ingest =
            MqttIngest::start(&name, dialler.clone(), subscription, storage, start, clock.clone(), &stall_reasons)?;

        let fan_out = Arc::new(SessionFanOut {
            followers: Mutex::default(),
            fences: Mutex::new(FenceTracker::new(draw_random_id() as u32)),
            fence_ended: Default::default(),
            lag_bytes: AtomicU64::new(0),
        });
        let _ = ingest.shared.fan_out.set(fan_out.clone());

        let session = Arc::new(SharedSession {
            name,
            directory,
            is_abandoned: AtomicFlag::default(),
            options: options.clone(),
            dialler,
            budget,
            clock,
            ingest,
            fan_out,
            stall_reasons,
            pins,
        });
        let weak = Arc::downgrade(&session);
        let upkeep = std::thread::Builder::new().name("mqtt-shared".into()).spawn(move || run_upkeep(&weak));
        upkeep.internal(|| "thread mqtt-shared".into())?;
        Ok(session)
    }

    pub fn state(&self) -> &SharedSlotState {
        &self.ingest.shared
    }

    /// Blocks until the log has all messages that were published before the call.
    pub fn await_fence(&self, wants_retained: bool, silence_ms: u64) -> Result<PassedFence> {
        let mut fences = lock(&self.fan_out.fences);
        let outcome = fences.request_fence(wants_retained, silence_ms);
        self.state().wake.notify_one();
        drop(unpoisoned(
            self.fan_out.fence_ended.wait_timeout_while(fences, FENCE_TIMEOUT, |_| outcome.get().is_none()),
        ));

        outcome.get().copied().flatten().ok_or_else(|| {
            Error::new(ErrorCode::Unavailable, format!("{} is offline, or has a backlog at the broker", self.name))
        })
    }

    /// Retains the records from `position` on, and those that the member had pinned. Returns the first of them.
    pub fn pin_records(&self, member: &MemberDirectory, position: u64) -> Result<u64> {
        let id = member.membership.log;
        if !lock(&self.pins).contains_key(&id) {
            self.directory.write_pin(id, &member.path)?;
        }

        let mut pins = lock(&self.pins);
        let pin = pins.entry(id).or_insert(Pin { floor: position, is_new: true, ..Pin::default() });
        pin.floor = pin.floor.max(member.membership.start).min(position);
        Ok(pin.floor)
    }

    pub fn remove_pin(&self, member: u64) {
        lock(&self.pins).remove(&member);
        self.directory.remove_pin(member);
    }

    /// Starts to pass new messages to a member.
    pub fn attach_member(
        &self,
        directory: MemberDirectory,
        floor: u64,
        context: &SubtaskContext,
        clock: &SharedClock,
    ) -> Arc<RunningMember> {
        // Jobs restart to get a new clock after the system's was set back.
        *lock(&self.clock) = borrow_clock(clock);

        let mut followers = lock(&self.fan_out.followers);
        let state = SharedSlotState::new(self.state().end());
        followers.push(state.clone());
        drop(followers);

        state.raise_floor(floor);
        let id = directory.membership.log;
        let member = Arc::new(RunningMember {
            state,
            has_left: AtomicFlag::default(),
            connect_own_session: OnceLock::new(),
            directory: Mutex::new(Some(directory)),
            stall: context.stall_reasons.reporter(),
            earlier_counts: list_counters(self.state()).map(|counter| counter.load(Ordering::Relaxed)),
        });
        self.report_status(&member);
        lock(&self.pins).entry(id).or_default().running = Some(member.clone());
        member
    }

    /// Keeps the pin of a member whose task has ended.
    pub fn detach_member(&self, member: u64) {
        if let Some(pin) = lock(&self.pins).get_mut(&member) {
            pin.floor = pin.floor();
            pin.running = None;
        }
    }

    /// Passes no more messages to a member. Returns the end of those that it has.
    pub fn stop_delivery(&self, member: &RunningMember) -> u64 {
        lock(&self.fan_out.followers).retain(|follower| !Arc::ptr_eq(follower, &member.state));
        member.state.end()
    }

    /// Gives a member a standby session, unless it has one. Returns the record from which that session has all messages.
    pub fn ensure_standby(&self, directory: &mut MemberDirectory, running: Option<&RunningMember>) -> Result<u64> {
        self.ensure_standby_with(&self.create_dialler(&directory.membership), directory, running)
    }

    /// Like [`Self::ensure_standby`], with other credentials than the session's.
    pub fn ensure_standby_with(
        &self,
        dialler: &MqttDialler,
        directory: &mut MemberDirectory,
        running: Option<&RunningMember>,
    ) -> Result<u64> {
        if let Some(standby_from) = directory.membership.standby_from {
            return Ok(standby_from);
        }

        broker::create_standby(dialler, &self.options.filters)?;
        self.await_fence(false, SILENCE_MS).inspect_err(|_| broker::delete_standby(dialler.clone()))?;

        let end = running.map_or_else(|| self.state().end(), |member| self.stop_delivery(member));
        if let Err(error) = directory.update_membership(|membership| membership.standby_from = Some(end)) {
            // A second attempt would replace the standby session, and lose what the member no longer receives.
            running.inspect(|member| member.state.fail(error.clone()));
            return Err(error);
        }
        Ok(end)
    }

    pub fn delete_standby(&self, membership: &Membership) {
        broker::delete_standby(self.create_dialler(membership));
    }

    /// Gives a member its own copy of these records, and ends its membership. The caller removes the pin.
    pub fn hand_over_records(&self, directory: &mut MemberDirectory, floor: u64, end: u64) -> Result<()> {
        directory.copy_records(&self.directory.path, floor..end, &self.budget, self.options.log_bytes)?;
        directory.update_membership(|membership| membership.has_left = true)
    }

    pub fn create_dialler(&self, membership: &Membership) -> MqttDialler {
        MqttDialler { client_id: membership.client.clone(), ..self.dialler.clone() }
    }

    fn report_status(&self, member: &RunningMember) {
        let session = self.state();
        let mut has_changed = false;
        for (from, to) in [(&session.subscribed, &member.state.subscribed), (&session.short, &member.state.short)] {
            let value = from.get();
            has_changed |= value != to.get();
            to.set(value);
        }
        for (index, (from, to)) in list_counters(session).into_iter().zip(list_counters(&member.state)).enumerate() {
            let count = from.load(Ordering::Relaxed) - member.earlier_counts[index];
            has_changed |= to.swap(count, Ordering::Relaxed) != count;
        }

        match self.stall_reasons.most_severe() {
            Some(stall) => member.stall.report_stall(stall.kind, stall.what),
            None => member.stall.clear(),
        }
        if let Some(error) = session.failure() {
            member.state.fail(error);
        } else if has_changed {
            member.state.wake_task();
        }
    }

    /// Returns the lowest and the highest floor of the members.
    fn update_members_and_trim(&self) -> (u64, u64) {
        let pins = lock(&self.pins);
        for member in pins.values().filter_map(|pin| pin.running.as_ref()) {
            self.report_status(member);
            self.state().record_read(self.state().read().max(member.state.read()));
        }

        let lowest = pins.values().map(Pin::floor).min().unwrap_or(0);
        self.ingest.trim(lowest);
        (lowest, pins.values().map(Pin::floor).max().unwrap_or(0))
    }

    /// Makes one member leave if it lags too far. True: there was one.
    fn limit_lag(&self, lowest: u64, highest: u64) -> bool {
        let files =
            if lowest < highest { list_log_files(&self.directory.path).unwrap_or_default() } else { Vec::new() };
        let lag_bytes = count_bytes_between(&files, lowest, highest);
        self.fan_out.lag_bytes.store(lag_bytes, Ordering::Relaxed);
        if lag_bytes == 0 {
            return false;
        }

        let file_bytes = self.budget.file_bytes(self.options.log_bytes);
        let free_bytes = self.budget.available_bytes(DiskUse::Unread, lag_bytes);
        let now_ms = steady_ms();
        let mut pins = lock(&self.pins);

        // Jobs often lag together, and each needs its own copy.
        let lagging_count = pins.values().filter(|pin| count_bytes_between(&files, pin.floor(), highest) > 0).count();
        let limits = LagLimits {
            log_bytes: self.options.log_bytes,
            file_bytes,
            free_disk_bytes: free_bytes / lagging_count.max(1) as u64,
        };
        let lagging = pins.iter_mut().find(|(_, pin)| {
            let is_running = pin.running.is_some();
            let would_fail = is_running && count_bytes_between(&files, pin.floor(), u64::MAX) > free_bytes;
            let lag_bytes = count_bytes_between(&files, pin.floor(), highest);
            pin.retry_at_ms <= now_ms && !would_fail && limits.is_exceeded(lag_bytes, is_running)
        });
        let Some((&id, pin)) = lagging else { return false };
        pin.retry_at_ms = now_ms + LEAVE_RETRY_MS;
        let running = pin.running.clone();
        drop(pins);

        let result = match running {
            Some(member) => self.release_running_member(id, &member),
            None => self.release_absent_member(id, true),
        };
        if let Err(error) = result {
            tracing::warn!("{}: the log grows, because a lagging job cannot get its own session: {error}", self.name);
        }
        true
    }

    fn release_running_member(&self, id: u64, member: &RunningMember) -> Result<()> {
        let mut locked = lock(&member.directory);
        let Some(directory) = &mut *locked else { return Ok(()) };
        if member.state.paused.get() || member.state.failure().is_some() {
            return Ok(());
        }

        let end = self.ensure_standby(directory, Some(member))?;
        // The member receives nothing any more. After an error, it rejoins by a restart.
        self.hand_over_records(directory, member.state.floor(), end)
            .inspect_err(|error| member.state.fail(error.clone()))?;
        tracing::info!("{}: the job of `{}` lags, and gets its own session", self.name, directory.path.display());

        *locked = None;
        if let Some(connect) = member.connect_own_session.get() {
            connect(end);
        }
        member.has_left.set(true);
        self.remove_pin(id);
        member.state.wake_task();
        Ok(())
    }

    /// Whether a kill has left the pin behind. Its job may then run on its own log, and hold the directory's lock for good.
    fn is_pin_stale(&self, id: u64, path: &Path) -> Result<bool> {
        let is_new = lock(&self.pins).get(&id).is_some_and(|pin| pin.is_new);
        Ok(match Membership::read(path)? {
            Some(membership) => membership.has_left,
            None => !is_new && crate::journal::id_of(path)? == Some(id),
        })
    }

    fn release_absent_member(&self, id: u64, may_create_standby: bool) -> Result<()> {
        if let Some(path) = self.directory.locate_member(id)?
            && !self.is_pin_stale(id, &path)?
        {
            // The job may be starting, and may have taken the directory over from another.
            let Some(disk) = try_lock_log(&path)? else { return Ok(()) };
            if crate::journal::id_of(&path)? != Some(id) {
                return Ok(());
            }

            if let Some(membership) = Membership::read(&path)?.filter(|membership| !membership.has_left) {
                if membership.standby_from.is_none() && !may_create_standby {
                    return Ok(());
                }

                let mut directory = MemberDirectory { path, membership, disk };
                if !directory.has_read_standby()? {
                    let end = self.ensure_standby(&mut directory, None)?;
                    let floor = self.pin_records(&directory, end)?;
                    self.hand_over_records(&mut directory, floor, end)?;
                }
            }
        }

        self.remove_pin(id);
        Ok(())
    }
}

impl Drop for SharedSession {
    /// Ends the session at the broker, and deletes the log, unless a member still needs them.
    fn drop(&mut self) {
        if self.is_abandoned.get() {
            let members: Vec<u64> = lock(&self.pins).keys().copied().collect();
            for id in members {
                if let Err(error) = self.release_absent_member(id, false) {
                    tracing::warn!("{}: the session remains for a job that does not run: {error}", self.name);
                }
            }
        }

        if lock(&self.pins).is_empty() {
            self.state().stop(true);
            self.ingest = MqttIngest::without_connection(self.ingest.shared.clone());
            self.directory.delete();
        }
    }
}

fn run_upkeep(session: &Weak<SharedSession>) {
    while let Some(session) = session.upgrade() {
        let (lowest, highest) = session.update_members_and_trim();
        let is_urgent =
            session.limit_lag(lowest, highest) || session.state().short.get() || !session.state().subscribed.get();

        drop(session);
        std::thread::park_timeout(if is_urgent { URGENT_UPKEEP_INTERVAL } else { UPKEEP_INTERVAL });
    }
}

fn list_counters(state: &SharedSlotState) -> [&AtomicU64; 2] {
    [&state.link_errors, &state.lost]
}

fn borrow_clock(clock: &SharedClock) -> crate::ProcessingClock {
    let clock = clock.clone();
    Box::new(move || lock(&clock)())
}

pub fn draw_random_id() -> u64 {
    RandomState::new().hash_one(0)
}
