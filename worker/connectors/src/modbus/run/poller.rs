//! Polls the units of one table on schedule, and queues their readings for the log.

use super::pool::{self, SharedConnection};
use super::record::{EncodedRecord, ReadFailure};
use super::report::PollReporter;
use super::resync::ReadOutcome;
use super::schedule::PollSchedule;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, Result};
use crate::intake::IntakeLog;
use crate::modbus::address::AddressRange;
use crate::modbus::options::ModbusOptions;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep_until};

/// A slow or large poll is stored in parts, so that its first readings do not wait for its last.
const RECORD_AGE_MS_MAX: u64 = 200;
const RECORD_BYTES_MAX: usize = 64 << 10;

/// The driver of a [`PollSchedule`].
pub struct UnitPoller {
    options: ModbusOptions,
    connection: Arc<SharedConnection>,
    schedule: PollSchedule,
    started_at: Instant,
    reporter: PollReporter,
    log: Arc<IntakeLog>,
    records: Sender<EncodedRecord>,
}

impl UnitPoller {
    pub fn new(
        options: ModbusOptions,
        context: &SubtaskContext,
        log: Arc<IntakeLog>,
        records: Sender<EncodedRecord>,
    ) -> UnitPoller {
        UnitPoller {
            connection: pool::share_connection(&options.endpoint),
            schedule: PollSchedule::new(options.interval_ms, options.timeout_ms),
            started_at: Instant::now(),
            reporter: PollReporter::new(options.clone(), context, log.clone()),
            options,
            log,
            records,
        }
    }

    /// Polls until the log is closed. `missed_poll_ms`: when the previous run would have polled next.
    pub async fn run(mut self, missed_poll_ms: Option<i64>) -> Result<()> {
        self.check_endpoint().await?;
        if let Some(missed_poll_ms) = missed_poll_ms {
            self.reporter.report_downtime(missed_poll_ms);
        }

        self.started_at = Instant::now();
        while !self.records.is_closed() {
            let skipped = self.schedule.begin_poll(self.elapsed_ms());
            self.reporter.report_skipped_polls(skipped);

            self.poll_units().await;
            sleep_until(self.started_at + Duration::from_millis(self.schedule.next_poll_ms())).await;
        }
        Ok(())
    }

    /// A forbidden endpoint fails the job at its start. An unreachable one does not.
    async fn check_endpoint(&self) -> Result<()> {
        let mut connection = self.connection.lock().await;
        if connection.prepare_link(&self.options).await.is_err()
            && let Some(error) = connection.connect_error().filter(|error| error.code == ErrorCode::Invalid)
        {
            return Err(Error::invalid(format!("option 'url' is '{}': {}", self.options.url, error.message)));
        }
        Ok(())
    }

    async fn poll_units(&mut self) {
        let poll_ms = self.log.now_ms();
        let next_poll_ms = poll_ms + self.schedule.next_poll_ms() as i64 - self.elapsed_ms() as i64;
        let mut units = self.options.units.clone().into_iter();

        while units.len() > 0 {
            // Until its last part is stored, this poll is the one that a restart misses.
            let mut record = EncodedRecord::new(poll_ms, &self.options.requests);
            record.missed = self.reporter.take_missed_readings();
            let deadline_ms = self.elapsed_ms() + RECORD_AGE_MS_MAX;
            for unit in units.by_ref() {
                self.poll_unit(unit, &mut record).await;
                if record.bytes.len() >= RECORD_BYTES_MAX || self.elapsed_ms() >= deadline_ms {
                    break;
                }
            }

            if units.len() == 0 {
                record.set_next_poll(next_poll_ms);
                record.has_response = Some(self.reporter.finish_poll());
            }
            if self.records.send(record).await.is_err() {
                return;
            }
        }
    }

    async fn poll_unit(&mut self, unit: u8, record: &mut EncodedRecord) {
        let mut outcomes = vec![self.probe_unit(unit).await];
        let time_ms = self.log.now_ms();

        for index in 1..self.options.requests.len() {
            let outcome = match outcomes[0] {
                Err(failure) if failure.is_silent_unit() || failure == ReadFailure::Unreachable => Err(failure),
                _ => self.read_range(unit, self.options.requests[index]).await,
            };
            outcomes.push(outcome);
        }

        self.reporter.record_reading(unit, &outcomes);
        record.push_reading(unit, time_ms, &outcomes);
    }

    /// Sends the unit's first request, which shows whether it responds.
    async fn probe_unit(&mut self, unit: u8) -> ReadOutcome {
        if !self.schedule.is_unit_due(unit, self.elapsed_ms()) {
            return Err(ReadFailure::Offline);
        }

        let outcome = self.read_range(unit, self.options.requests[0]).await;
        match outcome {
            Err(failure) if failure.is_silent_unit() => self.schedule.record_silence(unit, self.elapsed_ms()),
            Err(ReadFailure::Unreachable) => {}
            _ => self.schedule.record_response(unit),
        }
        outcome
    }

    async fn read_range(&mut self, unit: u8, range: AddressRange) -> ReadOutcome {
        let mut connection = self.connection.lock().await;
        let outcome = connection.read_range(&self.options, unit, range).await;
        if outcome == Err(ReadFailure::Unreachable) {
            self.reporter.record_disconnection(connection.connect_error());
        }
        outcome
    }

    fn elapsed_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }
}
