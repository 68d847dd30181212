//! The source's thread: connects for as long as the job runs, and executes the actions of the subscription's rules.
//!
//! An error with the code `Unavailable` is reported as a stall and retried, and so is a refused login of a table that has
//! been read before. Any other fails the job.

use super::browse::select_nodes;
use super::channel::OpcUaChannel;
use super::identity::{SessionCredentials, generate_random_number};
use super::login_pause::REFUSED_LOGINS;
use super::monitoring::ItemCreator;
use super::record::{LoggedReadings, ReadingRecord, ResumePoint};
use super::response::{connection_error, report_refusal};
use super::services::{self, ServerFacts};
use super::session::{OpenedSession, SessionRequest, can_reactivate, close_session, open_session};
use super::stored::{SESSION_FILE, SUBSCRIPTION_FILE, SessionTicket, StoredSubscription, load_file, store_file};
use super::subscription::{Action, Event, PUBLISH_REQUESTS, StepOutput, SubscriptionMachine};
use super::warnings::{describe_clock_skew, lacks_capacity, list_missing_nodes, list_warnings};
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::intake::IntakeLog;
use crate::metrics::{StallReporter, steady_ms};
use crate::net::backoff;
use crate::opcua::options::OpcUaOptions;
use crate::sync::lock;
use ef_proto::rpc::{InputWarning, SubtaskStallKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use zstd::bulk::Compressor;

const TICK: Duration = Duration::from_secs(1);
const LOG_RETRY: Duration = Duration::from_millis(200);
/// How long a stopping job waits for the server to close the session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a session that no later connection reactivates occupies the server. Its subscription lives longer.
const SESSION_TIMEOUT_MS: u64 = 60_000;
/// A starting server may accept sessions before it has all nodes, and a full one may free capacity. Missing and refused nodes
/// are tried again at growing intervals.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_secs(5);
const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// A session that can be reactivated but does not work is replaced after this many attempts.
const FAILURES_PER_SESSION: u32 = 8;
const CLOCK_SKEW_MS_MAX: u64 = 5_000;

/// The I/O of one subscription.
pub struct SubscriptionDriver {
    options: OpcUaOptions,
    context: SubtaskContext,
    log: Arc<IntakeLog>,
    machine: SubscriptionMachine,
    compressor: Compressor<'static>,
    ticket: Option<SessionTicket>,
    server_stall: StallReporter,
    started: Instant,
    /// The failed connections since the last message, and the last one's error.
    failures: u32,
    last_failure: String,
    /// The consecutive responses whose time differed from this machine's.
    skewed_responses: usize,
    /// How often the server has closed the connection because of a request's size.
    halvings: u32,
    /// Whether the table has had a subscription, here or on another worker.
    has_subscribed: bool,
}

impl SubscriptionDriver {
    /// `moved_at_ms`: the time of the checkpoint's newest row, if the checkpoint refers to another log.
    pub fn new(
        options: OpcUaOptions,
        context: &SubtaskContext,
        log: Arc<IntakeLog>,
        moved_at_ms: Option<i64>,
    ) -> Result<Self> {
        SessionCredentials::load_configured(&options.server, &context.secrets)?;

        let subscription: Option<StoredSubscription> = load_file(&log, SUBSCRIPTION_FILE)?;
        let has_subscribed = subscription.is_some() || moved_at_ms.is_some();
        let subscription = subscription.unwrap_or_default();
        let fingerprint = options.subscription.compute_fingerprint();
        let mut machine = SubscriptionMachine::new(subscription, read_resume_point(&log)?, fingerprint);
        if let Some(newest_ms) = moved_at_ms {
            machine.record_worker_change(newest_ms);
        }

        Ok(SubscriptionDriver {
            options,
            context: context.clone(),
            ticket: load_file::<Option<SessionTicket>>(&log, SESSION_FILE)?.flatten(),
            log,
            machine,
            compressor: Compressor::new(1).internal(|| "cannot create a compressor".into())?,
            server_stall: context.stall_reasons.reporter(),
            started: Instant::now(),
            failures: 0,
            last_failure: String::new(),
            skewed_responses: 0,
            halvings: 0,
            has_subscribed,
        })
    }

    pub async fn run(mut self, stopped: oneshot::Receiver<()>) -> Result<()> {
        let mut channel = None;
        let result = tokio::select! {
            result = self.stay_connected(&mut channel) => result,
            _ = stopped => Ok(()),
        };

        // Many servers do not transfer the subscriptions of a closed session, so one that the next run can reactivate
        // stays open, as after a crash.
        let can_resume = self.machine.has_subscription() && self.may_run_again();
        let stays_open = can_resume && self.ticket.as_ref().is_some_and(can_reactivate);
        if let Some(channel) = channel.filter(|_| !stays_open) {
            self.end_session(channel, !can_resume).await;
        }
        result.map_err(|error| error.with_message(format!("table \"{}\": {}", self.context.table, error.message)))
    }

    fn may_run_again(&self) -> bool {
        self.context.durable.is_some() && !self.context.is_last()
    }

    /// The caller owns the channel, so that it can close the session after it has cancelled this.
    async fn stay_connected(&mut self, channel: &mut Option<OpcUaChannel>) -> Result<()> {
        loop {
            match self.serve_session(channel).await {
                Err(error) if error.code == ErrorCode::Unavailable => self.report_failure(error),
                ended => return ended,
            }

            self.halvings += u32::from(channel.as_ref().is_some_and(|channel| channel.has_exceeded_limit));

            // Closing the session also deletes a subscription that is broken or half created.
            let is_obsolete = !self.machine.has_subscription();
            let is_suspect = self.failures.is_multiple_of(FAILURES_PER_SESSION);
            if let Some(channel) = channel.take().filter(|_| is_obsolete || is_suspect) {
                self.end_session(channel, is_obsolete).await;
            }
            self.step_machine(Event::Disconnected).await?;
            self.step_machine(Event::Tick).await?;

            let jitter = f64::from(generate_random_number()) / f64::from(u32::MAX);
            sleep(Duration::from_millis(backoff::wait_ms(self.failures, jitter))).await;
        }
    }

    async fn serve_session(&mut self, channel: &mut Option<OpcUaChannel>) -> Result<()> {
        let session = self.log_in().await?;
        let channel = channel.insert(session.channel);
        self.store_ticket(Some(session.ticket));
        let facts = services::read_server_facts(channel, self.halvings).await?;
        let connected = Event::Connected { server: facts.run, is_same_session: session.is_reactivated };
        self.handle_event(connected, channel, &facts).await?;
        self.has_subscribed = true;

        self.receive_messages(channel, &facts).await
    }

    async fn log_in(&self) -> Result<OpenedSession> {
        // The durable directory is `<root>/<job>/<operator>`.
        let root = self.context.durable.as_ref().and_then(|directory| directory.ancestors().nth(2));
        let credentials = SessionCredentials::load(&self.options.server, &self.context.secrets, root)?;

        let login = credentials.hash_login(&self.options.server.address.url);
        let refusal_code = if self.has_subscribed { ErrorCode::Unavailable } else { ErrorCode::Denied };
        if let Some(message) = lock(&REFUSED_LOGINS).find_refusal(login, steady_ms()) {
            return Err(Error::new(refusal_code, message));
        }

        let lifetime_ms = self.options.subscription.lifetime_ms;
        let will_be_reactivated = self.may_run_again() && self.ticket.as_ref().is_none_or(can_reactivate);
        let opened = open_session(SessionRequest {
            options: &self.options.server,
            credentials: &credentials,
            name: &format!("EdgeFlow {} {}", self.context.job, self.context.table),
            timeout_ms: if will_be_reactivated { lifetime_ms } else { lifetime_ms.min(SESSION_TIMEOUT_MS) },
            previous: self.ticket.as_ref(),
        })
        .await;

        let mut refused = lock(&REFUSED_LOGINS);
        match opened {
            Err(error) if error.code == ErrorCode::Denied => {
                Err(Error::new(refusal_code, refused.record_refusal(login, &error.message, steady_ms())))
            }
            opened => opened.inspect(|_| refused.forget_login(login)),
        }
    }

    async fn receive_messages(&mut self, channel: &mut OpcUaChannel, facts: &ServerFacts) -> Result<()> {
        let mut warnings = list_warnings(self.machine.subscription(), &self.options.subscription);
        let connected_at = Instant::now();
        let mut search_at = connected_at + SEARCH_INTERVAL_MIN;

        loop {
            warnings.iter().for_each(|warning| self.report_warning(warning.clone()));

            let tick_at = Instant::now() + TICK;
            while Instant::now() < tick_at
                && let Ok(response) = timeout_at(tick_at, channel.receive()).await
            {
                self.handle_event(Event::Published(response?.decode_publish()), channel, facts).await?;
                self.report_response(channel.clock_lead_ms);
            }
            self.handle_event(Event::Tick, channel, facts).await?;

            if Instant::now() >= search_at {
                if list_missing_nodes(self.machine.subscription()).is_some() {
                    self.add_missing_nodes(channel).await?;
                    warnings = list_warnings(self.machine.subscription(), &self.options.subscription);
                }
                search_at = Instant::now() + connected_at.elapsed().min(SEARCH_INTERVAL_MAX);
            }
        }
    }

    /// Adds the nodes that were missing or refused to the running subscription, as far as the server accepts them now.
    async fn add_missing_nodes(&mut self, channel: &mut OpcUaChannel) -> Result<()> {
        // The server may have added a namespace, which changes the hash of its run.
        let facts = services::read_server_facts(channel, self.halvings).await?;
        let selected = select_nodes(channel, &facts, &self.options.subscription).await?;
        let mut subscription = StoredSubscription { server: facts.run, ..self.machine.subscription().clone() };
        let candidates = selected.merge_into(&mut subscription);
        if candidates.is_empty() && subscription == *self.machine.subscription() {
            return Ok(());
        }

        let server_ms = services::probe_server(channel).await?;
        if !candidates.is_empty() {
            let marked = StoredSubscription { is_being_extended: true, ..self.machine.subscription().clone() };
            store_file(&self.log, SUBSCRIPTION_FILE, &marked)?;
            self.step_machine(Event::Extending).await?;

            candidates.iter().for_each(|position| subscription.nodes[*position].added_ms = Some(server_ms));
            ItemCreator::new(channel, &facts, &self.options.subscription, &mut subscription)
                .add_nodes(candidates)
                .await?;
        }

        store_file(&self.log, SUBSCRIPTION_FILE, &subscription)?;
        self.step_machine(Event::Extended { subscription, server_ms }).await.map(drop)
    }

    /// Handles the event, and the responses to its actions.
    async fn handle_event(&mut self, event: Event, channel: &mut OpcUaChannel, facts: &ServerFacts) -> Result<()> {
        let mut next_event = Some(event);
        while let Some(event) = next_event.take() {
            for request in self.step_machine(event).await?.requests {
                next_event = self.send_request(request, channel, facts).await?.or(next_event);
            }
        }
        Ok(())
    }

    /// Returns when the records of the step are durable.
    async fn step_machine(&mut self, event: Event) -> Result<StepOutput> {
        let output = self.machine.step(event, self.started.elapsed().as_millis() as u64);
        for record in &output.records {
            self.append_record(record).await?;
        }
        Ok(output)
    }

    async fn send_request(
        &self,
        request: Action,
        channel: &mut OpcUaChannel,
        facts: &ServerFacts,
    ) -> Result<Option<Event>> {
        let subscription = self.machine.subscription();
        Ok(match request {
            Action::Subscribe => Some(self.subscribe(channel, facts).await?),
            Action::Transfer => {
                Some(Event::Transferred(services::transfer_subscriptions(channel, subscription.list_ids()).await?))
            }
            Action::Publish(acknowledged) => services::request_message(channel, acknowledged).await.map(|()| None)?,
            Action::Republish(message) => {
                Some(Event::Republished(services::republish_message(channel, message).await?))
            }
            Action::Reread(stale) => {
                Some(Event::Reread(services::read_values(channel, facts, &subscription.nodes, &stale).await?))
            }
            Action::Probe => {
                services::probe_server(channel).await?;
                (!channel.has_queued_response()).then_some(Event::Probed)
            }
            Action::Delete(other) => services::delete_subscription(channel, other).await.map(|()| None)?,
            Action::Reconnect(status) => return Err(report_refusal("Publish", status)),
            Action::ReplaceSession => return Err(connection_error("the subscription must be replaced")),
        })
    }

    async fn subscribe(&self, channel: &mut OpcUaChannel, facts: &ServerFacts) -> Result<Event> {
        let options = &self.options.subscription;
        let fingerprint = options.compute_fingerprint();
        let previous = Some(self.machine.subscription()).filter(|previous| previous.options == fingerprint);

        let selected = select_nodes(channel, facts, options).await?;
        let found = selected.count_found();
        let mut subscription = StoredSubscription {
            server: facts.run,
            options: fingerprint,
            nodes: selected.nodes,
            unmatched: selected.unmatched,
            found,
            found_max: previous.map_or(found, |previous| previous.found_max.max(found)),
            ..StoredSubscription::default()
        };
        let server_ms = ItemCreator::new(channel, facts, options, &mut subscription).create_subscription().await?;

        if subscription.nodes.iter().all(|node| node.refusal.is_some()) {
            // Options that have matched before have no typo, so the server is probably still starting.
            let may_pass = previous.is_some() || lacks_capacity(&subscription);
            let code = if may_pass { ErrorCode::Unavailable } else { ErrorCode::Invalid };
            let missing = list_missing_nodes(&subscription).unwrap_or_default();
            return Err(Error::new(
                code,
                format!("no node can be read: {missing}; `efctl sample` lists the server's nodes"),
            ));
        }

        store_file(&self.log, SUBSCRIPTION_FILE, &subscription)?;
        Ok(Event::Subscribed { subscription, server_ms })
    }

    /// While the log is full or closed, nothing is acknowledged, and the changes wait at the server.
    async fn append_record(&mut self, record: &ReadingRecord) -> Result<()> {
        let encoded = record.encode(&self.machine.subscription().nodes, self.log.now_ms(), &mut self.compressor);
        let encoded = encoded.internal(|| "cannot compress a record".into())?;

        let stall = self.context.stall_reasons.reporter();
        while let Err(error) = self.log.append(&encoded) {
            if let Some(kind) = error.stall_kind() {
                stall.report_stall(kind, error.to_string());
            }
            sleep(LOG_RETRY).await;
        }
        Ok(())
    }

    async fn end_session(&mut self, channel: OpcUaChannel, delete_subscriptions: bool) {
        if timeout(CLOSE_TIMEOUT, close_session(channel, delete_subscriptions)).await == Ok(true) {
            self.store_ticket(None);
        }
    }

    fn store_ticket(&mut self, ticket: Option<SessionTicket>) {
        // Without the file, the next run creates a new session.
        let _ = store_file(&self.log, SESSION_FILE, &ticket);
        self.ticket = ticket;
    }

    fn report_failure(&mut self, error: Error) {
        self.failures = self.failures.saturating_add(1);
        self.log.status.set_connected(false);
        self.log.status.count_error();
        let message = format!("server {}: {}", self.options.server.address.url, error.message);
        self.server_stall.report_stall(SubtaskStallKind::Server, message);

        // The stall's message has secrets masked.
        if let Some(stall) = self.context.stall_reasons.most_severe().filter(|stall| stall.what != self.last_failure) {
            tracing::warn!("table \"{}\": {}; connecting again", self.context.table, stall.what);
            self.last_failure = stall.what;
        }
    }

    fn report_response(&mut self, clock_lead_ms: i64) {
        if self.machine.is_receiving() {
            self.failures = 0;
            self.last_failure.clear();
            self.server_stall.clear();
            self.log.status.set_connected(true);
        }

        // The responses that have waited for a slow disk only seem to come from a wrong clock.
        let is_skewed = clock_lead_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX;
        self.skewed_responses = if is_skewed { self.skewed_responses.saturating_add(1) } else { 0 };
        if self.skewed_responses > PUBLISH_REQUESTS {
            self.report_warning(describe_clock_skew(clock_lead_ms));
        }
    }

    fn report_warning(&self, warning: InputWarning) {
        self.log.status.report_gap(&self.context.table, 0, warning, self.log.now_ms());
    }
}

fn read_resume_point(log: &IntakeLog) -> Result<ResumePoint> {
    let Some(record) = log.read_last_record()? else { return Ok(ResumePoint::default()) };
    LoggedReadings::parse(&record).map(|logged| logged.resume).ok_or_else(|| {
        Error::corrupt(format!("the ingest log `{}` is damaged, or from a newer version", log.directory().display()))
    })
}
