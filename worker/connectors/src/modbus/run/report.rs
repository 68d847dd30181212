//! Reports the failures of each poll: as a stall if no unit responds, and otherwise as warnings. Polls that were not
//! made are lost rows. Warnings do not name the URL, because secrets are hidden only in stalls and errors.

use super::record::ReadFailure;
use crate::SubtaskContext;
use crate::error::Error;
use crate::intake::IntakeLog;
use crate::metrics::{StallReasons, StallReporter};
use crate::modbus::address::AddressRange;
use crate::modbus::options::ModbusOptions;
use ef_proto::clock::{format_timestamp, is_plausible};
use ef_proto::rpc::{InputWarning, SubtaskStallKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of units or columns that a message lists.
const LISTED_MAX: usize = 8;

/// Collects the failures of a table's current poll.
pub struct PollReporter {
    table: String,
    options: ModbusOptions,
    log: Arc<IntakeLog>,
    stall_reasons: StallReasons,
    stalls: StallReporter,
    failures: BTreeMap<ReadFailure, FailedReads>,
    has_response: bool,
    disconnection: Option<String>,
    /// The readings that were missed since the last record was begun.
    missed: u64,
}

#[derive(Default)]
struct FailedReads {
    units: BTreeSet<u8>,
    ranges: BTreeSet<AddressRange>,
}

impl PollReporter {
    pub fn new(options: ModbusOptions, context: &SubtaskContext, log: Arc<IntakeLog>) -> PollReporter {
        PollReporter {
            table: context.table.clone(),
            options,
            log,
            stall_reasons: context.stall_reasons.clone(),
            stalls: context.stall_reasons.reporter(),
            failures: BTreeMap::new(),
            has_response: false,
            disconnection: None,
            missed: 0,
        }
    }

    pub fn record_disconnection(&mut self, connect_error: Option<&Error>) {
        let cause = connect_error.map_or("the connection was closed", |error| error.message.as_str());
        self.disconnection.get_or_insert_with(|| cause.to_owned());
    }

    pub fn record_reading(&mut self, unit: u8, outcomes: &[Result<Vec<u16>, ReadFailure>]) {
        if outcomes.iter().any(|outcome| matches!(outcome, Err(failure) if *failure != ReadFailure::Offline)) {
            self.log.status.count_error();
        }

        for (outcome, range) in outcomes.iter().zip(&self.options.requests) {
            let Err(failure) = *outcome else {
                self.has_response = true;
                continue;
            };
            self.has_response |= !failure.is_silent_unit() && failure != ReadFailure::Unreachable;

            let cause = if failure.is_silent_unit() { ReadFailure::Timeout } else { failure };
            let reads = self.failures.entry(cause).or_default();
            reads.units.insert(unit);
            reads.ranges.insert(*range);
        }
    }

    /// Reports the poll's failures, and returns whether any unit has responded.
    pub fn finish_poll(&mut self) -> bool {
        let has_response = std::mem::take(&mut self.has_response);
        let disconnection = self.disconnection.take();
        if has_response {
            self.stalls.clear();
        } else {
            self.report_stall(disconnection);
        }

        for (failure, reads) in std::mem::take(&mut self.failures) {
            // These readings become rows, whose NULLs the decoder counts.
            self.log.status.report_gap(&self.table, 0, self.describe_failure(failure, &reads), self.log.now_ms());
        }
        has_response
    }

    pub fn report_skipped_polls(&mut self, polls: u64) {
        if polls > 0 {
            let warning = InputWarning {
                subject: "polls were skipped".into(),
                detail: format!("because a poll took longer than the interval of {} ms", self.options.interval_ms),
                remedy: "Raise 'scan.interval', or lower 'request.timeout' if a unit does not respond.".into(),
                is_urgent: true,
            };
            self.report_lost_polls(polls, warning);
        }
    }

    pub fn report_downtime(&mut self, missed_poll_ms: i64) {
        let now_ms = self.log.now_ms();
        let polls = u64::try_from(now_ms - missed_poll_ms).unwrap_or(0) / self.options.interval_ms;

        // If the clock was set meanwhile, the difference is no duration.
        if polls > 0 && is_plausible(missed_poll_ms) == is_plausible(now_ms) {
            let warning = InputWarning {
                subject: format!("polls are missing from {}", format_timestamp(missed_poll_ms)),
                detail: format!("because the job did not run until {}", format_timestamp(now_ms)),
                remedy: "Totals stay exact if they are computed from the device's counters.".into(),
                is_urgent: true,
            };
            self.report_lost_polls(polls, warning);
        }
    }

    /// Returns the missed readings that the next record must store.
    pub fn take_missed_readings(&mut self) -> u64 {
        std::mem::take(&mut self.missed)
    }

    fn report_lost_polls(&mut self, polls: u64, cause: InputWarning) {
        let readings = polls * self.options.units.len() as u64;
        self.missed += readings;
        self.log.report_missed_input(&self.table, readings, cause);
    }

    fn report_stall(&self, disconnection: Option<String>) {
        let url = &self.options.url;
        let message = match disconnection {
            Some(cause) => format!("cannot reach the Modbus device {url}: {cause}"),
            None => format!("no unit responds at {url}; check 'units'"),
        };

        let is_new = !self.stalls.is_met();
        self.stalls.report_stall(SubtaskStallKind::Server, message);
        if is_new && let Some(stall) = self.stall_reasons.most_severe() {
            tracing::warn!("table \"{}\": {}; polling continues", self.table, stall.what);
        }
    }

    fn describe_failure(&self, failure: ReadFailure, reads: &FailedReads) -> InputWarning {
        let columns = self.options.columns.iter();
        let failed_columns = columns.filter(|column| reads.ranges.iter().any(|range| range.contains(column.range)));
        let columns = format_list(failed_columns.map(|column| format!("`{}`", column.field.name)));
        let units = format_list(reads.units.iter().map(u8::to_string));

        let remedy = match failure {
            ReadFailure::Exception(1..=3) => {
                "Check the registers, 'address.base' and 'request.max-registers'. A manual's 40001 often means \
                 holding:1 with base 1."
            }
            ReadFailure::Exception(_) => "Check the device, or give it more time with 'request.pause'.",
            ReadFailure::Timeout | ReadFailure::Offline => {
                "Check the unit's power, wiring and id, and 'request.timeout'."
            }
            ReadFailure::Unreachable => "Check 'url', and how many connections the device accepts.",
            ReadFailure::InvalidResponse => "Check the scheme of 'url', the baud rate, the parity and the wiring.",
        };
        InputWarning {
            subject: format!("reads have failed ({})", failure.status()),
            detail: format!("which gives NULL in {columns} for unit {units}"),
            remedy: remedy.into(),
            is_urgent: true,
        }
    }
}

fn format_list(mut items: impl Iterator<Item = String>) -> String {
    let listed = items.by_ref().take(LISTED_MAX).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}
