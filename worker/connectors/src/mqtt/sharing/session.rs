//! A shared session while one of its members runs: its connection, its log and the pins.

mod upkeep;

use super::member_directory::{Membership, draw_random_id, try_lock_log};
use super::session_directory::SessionDirectory;
use crate::SubtaskContext;
use crate::disk_budget::DiskBudget;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::generations::LogGenerations;
use crate::journal::{JournalDirectory, JournalLimits};
use crate::metrics::{StallReasons, StallReporter, steady_ms};
use crate::mqtt::ingest::{IngestAckMode, MqttIngest, MqttSubscription, SharedClock};
use crate::mqtt::link::MqttDialler;
use crate::mqtt::log::IngestLog;
use crate::mqtt::retained::{RetainedRequest, RetainedWait, derive_subscription_id};
use crate::mqtt::shared::{ChunkDelivery, SessionFanOut, SharedSlotState};
use crate::sync::lock;
use ef_proto::connector::{MqttConnectionOptions, MqttSourceOptions};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// How long a new member waits for its subscription and its retained messages.
const JOIN_WAIT_MS: i64 = 15_000;
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The number of different credentials that a session tries.
const LOGINS_MAX: usize = 8;

/// A member whose job runs.
pub struct RunningMember {
    pub job: String,
    pub state: Arc<SharedSlotState>,
    stall: StallReporter,
    /// The session's connection errors, lost and repeated messages at the last report to the member.
    reported_counts: [AtomicU64; 3],
}

#[derive(Default)]
struct Pin {
    /// The oldest record that the member needed when it last ended.
    floor: u64,
    /// The member's position when it last started.
    start_position: u64,
    running: Option<Arc<RunningMember>>,
    log_bytes: u64,
    expiry_ms: u64,
    /// When the member ended, or else when the session opened.
    absent_since_ms: i64,
    /// False for a member that has not started since the session opened, as just after a restart of the worker.
    has_started: bool,
    /// Since when the member is asked for early checkpoints.
    lagging_since_ms: Option<i64>,
    is_beyond_retention: bool,
}

impl Pin {
    fn floor(&self) -> u64 {
        self.running.as_ref().map_or(self.floor, |member| member.state.floor())
    }

    /// The record from which lag is measured. After a restart, all floors are equally low until the next checkpoints.
    fn progress(&self) -> u64 {
        self.floor().max(self.start_position)
    }
}

/// One broker session and its log, read by several jobs.
pub struct SharedSession {
    pub name: String,
    pub directory: SessionDirectory,
    pub generations: LogGenerations,
    file_bytes: u64,
    /// Jobs join one at a time, or their retained messages together could overflow the broker's queue.
    joining: Mutex<()>,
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
        let mut dialler = MqttDialler {
            connection: options.connection.clone(),
            client_id: directory.client_id(),
            secrets: context.secrets.clone(),
        };
        dialler.check()?;

        let budget = context.disk_budget.clone();
        let file_bytes = budget.file_bytes(options.log_bytes);
        let limits = JournalLimits { limit: options.log_bytes, file_bytes };
        let (log, _) = IngestLog::open(disk, directory.id, limits)?;

        let mut generations = directory.read_generations()?;
        generations.forget_before(log.journal.first_record());
        generations.begin_generation(log.journal.next_record(), draw_random_id());
        directory.write_generations(&generations)?;

        // Until a member's next checkpoints, it may need all records that were retained.
        let mut pins = BTreeMap::new();
        for member in directory.list_pins()? {
            let (log_bytes, expiry_ms) = match directory.read_membership(member) {
                Ok(Some(membership)) => (membership.log_bytes, membership.expiry_ms),
                _ => (options.log_bytes, options.connection.session_expiry_ms),
            };
            dialler.connection.session_expiry_ms = dialler.connection.session_expiry_ms.max(expiry_ms);
            pins.insert(member, Pin { log_bytes, expiry_ms, absent_since_ms: steady_ms(), ..Pin::default() });
        }

        let fan_out = Arc::new(SessionFanOut {
            delivery: Mutex::new(ChunkDelivery::new(options.linger_ms)),
            upkeep: OnceLock::new(),
            is_new: pins.is_empty(),
            retained: Mutex::new(None),
            logins: Mutex::new(vec![dialler.connection.clone()]),
            write_bytes: AtomicU64::new(0),
            lag_bytes: AtomicU64::new(0),
        });
        let subscription = MqttSubscription {
            filters: options.filters.clone(),
            old_filters: Vec::new(),
            new_filters: Vec::new(),
            known_filters: if pins.is_empty() { Vec::new() } else { options.filters.clone() },
            qos: options.qos,
            prefers_qos_2: false,
            pause_max: Duration::from_millis(options.linger_ms.unwrap_or(MqttSourceOptions::LINGER_MS)),
            sync_interval_ms: None,
            overlapping: None,
            skips_retained: false,
            fan_out: Some(fan_out.clone()),
        };
        let clock = Arc::new(Mutex::new(borrow_clock(clock)));
        let stall_reasons = StallReasons::new(Arc::new(|| 0), context.secrets.clone());
        let start = log.recover_inbox(&directory.path, &options.connection);
        let storage = (IngestAckMode::Log, Some((log, budget.clone())));
        let ingest = MqttIngest::start(&name, dialler, subscription, storage, start, clock.clone(), &stall_reasons)?;

        let session = Arc::new(SharedSession {
            name,
            directory,
            generations,
            file_bytes,
            joining: Mutex::new(()),
            budget,
            clock,
            ingest,
            fan_out,
            stall_reasons,
            pins: Mutex::new(pins),
        });
        let weak = Arc::downgrade(&session);
        let upkeep = std::thread::Builder::new().name("mqtt-shared".into()).spawn(move || upkeep::run_upkeep(&weak));
        let _ = session.fan_out.upkeep.set(upkeep.internal(|| "thread mqtt-shared".into())?.thread().clone());
        Ok(session)
    }

    pub fn state(&self) -> &SharedSlotState {
        &self.ingest.shared
    }

    /// Subscribes for a new member, and blocks until its retained messages are in the log.
    pub fn fetch_retained(&self, member: u64, expected_count: usize) -> Result<()> {
        let requested_at_ms = steady_ms();
        let _joining = lock(&self.joining);
        // The wait for earlier members counts only if the session cannot serve them either.
        let is_receiving = self.state().subscribed.get() && !self.state().short.get();
        let deadline_ms = JOIN_WAIT_MS + if is_receiving { steady_ms() } else { requested_at_ms };

        let retained = &self.fan_out.retained;
        if steady_ms() < deadline_ms {
            *lock(retained) = Some(RetainedRequest { id: derive_subscription_id(member), ..Default::default() });
            self.state().wake.notify_one();
        }

        let mut wait = RetainedWait::new(expected_count);
        let mut is_complete = false;
        while !is_complete && steady_ms() < deadline_ms {
            std::thread::park_timeout(JOIN_POLL_INTERVAL);
            let request = lock(retained).unwrap_or_default();
            is_complete = wait.check_complete(request, self.state().end(), steady_ms());
        }

        *lock(retained) = None;
        if is_complete {
            return Ok(());
        }
        Err(Error::new(ErrorCode::Unavailable, format!("{} is offline, or its ingest log is full", self.name)))
    }

    /// Lets later connections use credentials that the broker has accepted.
    pub fn add_credentials(&self, connection: &MqttConnectionOptions) {
        let MqttConnectionOptions { password, key, ca, .. } = connection.clone();
        let mut logins = lock(&self.fan_out.logins);
        let login = MqttConnectionOptions { password, key, ca, ..logins[0].clone() };
        logins.retain(|other| *other != login);
        logins.insert(0, login);
        logins.truncate(LOGINS_MAX);
    }

    /// Retains a member's records, and starts to pass new ones to it.
    pub fn attach_member(
        &self,
        membership: &Membership,
        position: u64,
        context: &SubtaskContext,
        clock: &SharedClock,
    ) -> Arc<RunningMember> {
        // Jobs restart to get a new clock after the system's was set back.
        *lock(&self.clock) = borrow_clock(clock);

        let mut delivery = lock(&self.fan_out.delivery);
        delivery.deliver_chunks();
        let state = SharedSlotState::new(self.state().end());
        delivery.followers.push(state.clone());
        drop(delivery);

        // The session connects while its first member starts, and may have counted errors already.
        let is_first = !lock(&self.pins).values().any(|pin| pin.has_started);
        let reported_counts = list_counters(self.state())
            .map(|counter| if is_first { 0 } else { counter.load(Ordering::Relaxed) }.into());

        let member = Arc::new(RunningMember {
            job: context.job.clone(),
            state,
            stall: context.stall_reasons.reporter(),
            reported_counts,
        });
        self.report_status(&member, false);

        let Membership { log, start, log_bytes, expiry_ms, .. } = *membership;
        let mut pins = lock(&self.pins);
        let pin = pins.entry(log).or_default();
        member.state.raise_floor(pin.floor.max(start).min(position));
        *pin = Pin {
            start_position: position,
            running: Some(member.clone()),
            has_started: true,
            log_bytes,
            expiry_ms,
            lagging_since_ms: pin.lagging_since_ms,
            ..Pin::default()
        };
        member
    }

    /// Keeps the pin of a member whose task has ended, unless its job is cancelled.
    pub fn detach_member(&self, member: u64, is_cancelled: bool) {
        if is_cancelled {
            lock(&self.pins).remove(&member);
            self.directory.remove_pin(member);
        } else if let Some(pin) = lock(&self.pins).get_mut(&member) {
            pin.floor = pin.floor();
            pin.running = None;
            pin.absent_since_ms = steady_ms();
        }
    }

    /// Passes no more messages to a member.
    pub fn stop_delivery(&self, member: &RunningMember) {
        let mut delivery = lock(&self.fan_out.delivery);
        delivery.deliver_chunks();
        delivery.followers.retain(|follower| !Arc::ptr_eq(follower, &member.state));
    }

    fn report_status(&self, member: &RunningMember, needs_checkpoint: bool) {
        let session = self.state();
        let mut has_changed = false;
        let is_short = session.short.get() || needs_checkpoint;
        for (value, to) in [(session.subscribed.get(), &member.state.subscribed), (is_short, &member.state.short)] {
            has_changed |= value != to.get();
            to.set(value);
        }
        for (index, (from, to)) in list_counters(session).into_iter().zip(list_counters(&member.state)).enumerate() {
            let count = from.load(Ordering::Relaxed);
            let added_count = count - member.reported_counts[index].swap(count, Ordering::Relaxed);
            to.fetch_add(added_count, Ordering::Relaxed);
            has_changed |= added_count > 0;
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
}

impl Drop for SharedSession {
    /// Ends the session at the broker, and deletes the log, unless a member still needs them.
    fn drop(&mut self) {
        self.remove_unused_pins();
        if lock(&self.pins).is_empty() {
            self.state().stop(true);
            self.ingest = MqttIngest::without_connection(self.ingest.shared.clone());

            // The log is unlocked now, so a job that resumes may already have reopened it.
            if let Ok(Some(_disk)) = try_lock_log(&self.directory.path)
                && matches!(self.directory.has_members(), Ok(false))
            {
                self.directory.delete();
            }
        }
    }
}

fn list_counters(state: &SharedSlotState) -> [&AtomicU64; 3] {
    [&state.link_errors, &state.dropped, &state.repeats]
}

fn borrow_clock(clock: &SharedClock) -> crate::ProcessingClock {
    let clock = clock.clone();
    Box::new(move || lock(&clock)())
}
