//! The connection to one endpoint: it reconnects, and keeps a late response from being taken for that of a later request.
//!
//! After a request without a valid response, the link is reset. That suffices for Modbus TCP. Over RTU the response may
//! still arrive, also on a new connection to a converter, and it does not name its request. So nothing is sent until
//! two timeouts after that request, input is discarded before every request, and `resync` decides what is trusted.
//!
//! A table may be cancelled during a request, so the request counts as unfinished from before it is sent.

use super::link::ModbusLink;
use super::record::ReadFailure;
use super::resync::{Action, ReadOutcome, RtuRead, UnansweredRequests};
use crate::error::Error;
use crate::modbus::address::AddressRange;
use crate::modbus::endpoint::ModbusEndpoint;
use crate::modbus::options::ModbusOptions;
use crate::net::backoff;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The silence after which stray input has ended. USB adapters pass on their bytes every 16 ms.
const STRAY_INPUT_SILENCE: Duration = Duration::from_millis(20);

/// Sends one request at a time, for any number of tables.
#[derive(Default)]
pub struct ModbusConnection {
    transport: ModbusTransport,
    /// Over RTU, by unit.
    unanswered: BTreeMap<u8, UnansweredRequests>,
}

/// The link to the endpoint, and its reconnection.
#[derive(Default)]
struct ModbusTransport {
    link: Option<ModbusLink>,
    has_unfinished_request: bool,
    /// From then on, no earlier request is responded to. None: unknown, as another process may have sent one.
    settled_at: Option<Instant>,
    outage: Option<ConnectionOutage>,
}

struct ConnectionOutage {
    error: Error,
    attempts: u32,
    retry_at: Instant,
}

impl ModbusConnection {
    /// Why the last attempt to connect has failed.
    pub fn connect_error(&self) -> Option<&Error> {
        self.transport.outage.as_ref().map(|outage| &outage.error)
    }

    /// Connects, and waits until a request may be sent.
    pub async fn prepare_link(&mut self, options: &ModbusOptions) -> Result<(), ReadFailure> {
        self.transport.prepare_link(options).await
    }

    pub async fn read_range(&mut self, options: &ModbusOptions, unit: u8, range: AddressRange) -> ReadOutcome {
        let was_open = self.transport.link.is_some();
        match self.read_once(options, unit, range).await {
            // Devices close idle connections.
            Err(ReadFailure::Unreachable) if was_open => self.read_once(options, unit, range).await,
            outcome => outcome,
        }
    }

    async fn read_once(&mut self, options: &ModbusOptions, unit: u8, range: AddressRange) -> ReadOutcome {
        let ModbusConnection { transport, unanswered } = self;
        transport.prepare_link(options).await?;
        if !options.endpoint.is_rtu() {
            return transport.send_request(options, unit, range).await;
        }

        let (mut read, mut action) = RtuRead::begin(unanswered.entry(unit).or_default(), range);
        loop {
            let outcome = match action {
                Action::Send(range) => transport.send_request(options, unit, range).await,
                Action::AwaitSilence => transport.listen(Duration::from_millis(2 * options.timeout_ms)).await,
                Action::Finish(outcome) => return outcome,
            };

            action = read.step(outcome);
            if matches!(action, Action::Send(_)) {
                transport.prepare_link(options).await?;
            }
        }
    }
}

impl ModbusTransport {
    async fn prepare_link(&mut self, options: &ModbusOptions) -> Result<(), ReadFailure> {
        if std::mem::take(&mut self.has_unfinished_request) {
            self.link = self.link.take().and_then(ModbusLink::reset);
        }
        if self.link.as_ref().is_none_or(|link| link.endpoint != options.endpoint) {
            self.open_link(&options.endpoint).await?;
        }

        let pause = Duration::from_millis(options.pause_ms).max(compute_frame_gap(&options.endpoint));
        if !pause.is_zero() {
            sleep(pause).await;
        }
        if options.endpoint.is_rtu() {
            self.await_silence(Duration::from_millis(options.timeout_ms)).await?;
        }
        Ok(())
    }

    /// Fails if anything arrives within `duration`.
    async fn listen(&mut self, duration: Duration) -> ReadOutcome {
        sleep(duration).await;
        let has_input = self.link.as_mut().ok_or(ReadFailure::Unreachable)?.discard_input()?;
        if has_input { Err(ReadFailure::InvalidResponse) } else { Ok(Vec::new()) }
    }

    /// The link must be prepared.
    async fn send_request(&mut self, options: &ModbusOptions, unit: u8, range: AddressRange) -> ReadOutcome {
        let link = self.link.as_mut().ok_or(ReadFailure::Unreachable)?;

        let limit = Duration::from_millis(options.timeout_ms);
        let sent_at = Instant::now();
        self.has_unfinished_request = true;
        self.settled_at = Some(sent_at + 2 * limit);
        let outcome = timeout(limit, link.read_range(unit, range)).await.unwrap_or(Err(ReadFailure::Timeout));

        match &outcome {
            Ok(_) | Err(ReadFailure::Exception(_)) => {
                self.has_unfinished_request = false;
                self.settled_at = Some(sent_at);
            }
            // On a busy machine, the request may have left long after `sent_at`.
            Err(_) => self.settled_at = self.settled_at.max(Some(Instant::now() + limit)),
        }
        outcome
    }

    async fn open_link(&mut self, endpoint: &ModbusEndpoint) -> Result<(), ReadFailure> {
        self.link = None;
        if self.outage.as_ref().is_some_and(|outage| Instant::now() < outage.retry_at) {
            return Err(ReadFailure::Unreachable);
        }

        match ModbusLink::open(endpoint).await {
            Ok(link) => {
                self.link = Some(link);
                self.outage = None;
                Ok(())
            }
            Err(error) => {
                let attempts = self.outage.as_ref().map_or(1, |outage| outage.attempts.saturating_add(1));
                let retry_at = Instant::now() + Duration::from_millis(backoff::wait_ms(attempts, 0.0));
                self.outage = Some(ConnectionOutage { error, attempts, retry_at });
                self.settled_at = None;
                Err(ReadFailure::Unreachable)
            }
        }
    }

    async fn await_silence(&mut self, limit: Duration) -> Result<(), ReadFailure> {
        let settled_at = *self.settled_at.get_or_insert_with(|| Instant::now() + 2 * limit);
        if Instant::now() < settled_at {
            sleep_until(settled_at).await;
        }

        let deadline = Instant::now() + limit;
        while let Some(link) = &mut self.link {
            match link.discard_input() {
                Ok(false) => return Ok(()),
                Ok(true) if Instant::now() > deadline => return Err(ReadFailure::InvalidResponse),
                Ok(true) => sleep(STRAY_INPUT_SILENCE).await,
                Err(_) => self.link = None,
            }
        }
        Err(ReadFailure::Unreachable)
    }
}

/// The silence that separates frames on a serial line: 3.5 characters of 11 bits, and at least 1.75 ms.
fn compute_frame_gap(endpoint: &ModbusEndpoint) -> Duration {
    match endpoint {
        ModbusEndpoint::Serial(line) => Duration::from_micros((38_500_000 / u64::from(line.baud)).max(1_750)),
        ModbusEndpoint::Network { .. } => Duration::ZERO,
    }
}
