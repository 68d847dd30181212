//! Batched lookups: all waiting keys are requested together, up to the capacity, so the next round fills while one is
//! in flight. An unreachable server is retried, and so are keys without a row, as often as the options allow.

use super::{
    LookupByteCount, LookupChannels, LookupKeys, RawLookupResponse, RawLookupValue, SharedLookupState, final_error,
};
use crate::error::{Error, ErrorCode, Result};
use crate::net::retry::{AttemptError, RetryAttempts, RetryPolicy, jitter};
use crate::{ProcessingClock, SubtaskContext};
use ef_proto::connector::lookup::LookupOptions;
use ef_proto::plan::LookupJoin;
use ef_proto::rpc::SubtaskStallKind;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval for checking whether the task has ended.
const LOOK_MS: u64 = 50;

/// A server that can look up many keys in one request.
pub(crate) trait BatchLookupServer: Send + 'static {
    /// Makes one attempt, in bounded time, and returns the value for each key, in order. A key is given as the strings
    /// of its columns.
    fn ask(&mut self, keys: &[&[String]]) -> std::result::Result<Vec<RawLookupValue>, AttemptError>;
}

/// Looks up all waiting keys of a lookup join together, one request at a time, with retries.
struct Rounds<S> {
    server: S,
    capacity: usize,
    options: LookupOptions,
    jitter: SmallRng,
    clock: ProcessingClock,
    shared: Arc<SharedLookupState>,
}

/// Returns the closure to run on the thread that queries the server.
pub(crate) fn run(
    server: impl BatchLookupServer,
    spec: &LookupJoin,
    place: &SubtaskContext,
    clock: ProcessingClock,
    mut driver: LookupChannels,
) -> Box<dyn FnOnce() + Send> {
    let mut rounds = Rounds {
        server,
        capacity: spec.options.capacity.max(1) as usize,
        options: spec.options.clone(),
        jitter: jitter(place),
        clock,
        shared: driver.shared.clone(),
    };

    Box::new(move || {
        while let Some(first) = driver.requests.blocking_recv() {
            let mut keys = first.keys.len();
            let mut waiting = vec![first];
            while keys < rounds.capacity
                && let Ok(next) = driver.requests.try_recv()
            {
                keys += next.keys.len();
                waiting.push(next);
            }

            for answered in rounds.answer(waiting) {
                // Sending fails only if the task has ended.
                if driver.answers.try_send(answered).is_err() {
                    return;
                }
            }
        }
    })
}

impl<S: BatchLookupServer> Rounds<S> {
    fn answer(&mut self, waiting: Vec<LookupKeys>) -> Vec<RawLookupResponse> {
        let keys: Vec<&[String]> = waiting.iter().flat_map(|asked| asked.keys.iter().map(Vec::as_slice)).collect();
        let mut found = Vec::with_capacity(keys.len());
        let mut failure: Option<Error> = None;
        let held = LookupByteCount::default();

        for chunk in keys.chunks(self.capacity) {
            match self.fetch_again(chunk, &held) {
                Ok(raw) => found.extend(raw),
                Err(error) => {
                    failure = Some(self.shared.failed(chunk[0], error));
                    break;
                }
            }
        }

        let mut found = found.into_iter();
        let mut raw = |asked: &LookupKeys| match &failure {
            Some(error) => Err(error.clone()),
            None => Ok(found.by_ref().take(asked.keys.len()).collect()),
        };
        waiting.into_iter().map(|asked| RawLookupResponse { raw: raw(&asked), asked }).collect()
    }

    /// Looks up keys, and retries the missing ones as often as the options allow.
    fn fetch_again(&mut self, keys: &[&[String]], held: &LookupByteCount) -> Result<Vec<RawLookupValue>> {
        let mut found = self.fetch(keys, held)?;
        for _ in 0..self.options.missing_retries {
            let missing: Vec<usize> = (0..keys.len()).filter(|at| found[*at] == RawLookupValue::Missing).collect();
            if missing.is_empty() {
                break;
            }
            self.pause(self.options.missing_delay_ms)?;
            let again: Vec<&[String]> = missing.iter().map(|at| keys[*at]).collect();
            missing.iter().zip(self.fetch(&again, held)?).for_each(|(at, raw)| found[*at] = raw);
        }
        Ok(found)
    }

    /// Looks up keys, retrying after errors.
    fn fetch(&mut self, keys: &[&[String]], held: &LookupByteCount) -> Result<Vec<RawLookupValue>> {
        let began_ms = (self.clock)();
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: Some(self.options.max_retries) });
        loop {
            let attempt_error = match self.server.ask(keys) {
                Ok(found) => {
                    self.shared.server.clear();
                    found.iter().try_for_each(|raw| held.add(raw))?;
                    return Ok(found);
                }
                Err(attempt_error) => attempt_error,
            };

            if let AttemptError::Later(why) = &attempt_error {
                self.shared.server.report_stall(SubtaskStallKind::Server, why.as_str());
            }

            let wait_ms = attempts.failed(None, self.jitter.random());
            let (why, wait_ms) = match (attempt_error, wait_ms) {
                (AttemptError::Later(why), Some(wait_ms)) => (why, wait_ms),
                (AttemptError::Later(why), None) => {
                    return Err(final_error(&attempts, Error::new(ErrorCode::Unavailable, why)));
                }
                (AttemptError::Never(error), _) => return Err(final_error(&attempts, error)),
            };

            let spent_ms = (self.clock)().saturating_sub(began_ms).max(0) as u64;
            if spent_ms + wait_ms >= self.options.timeout_ms {
                let what = format!("no answer in {} ms, the last error was: {why}", self.options.timeout_ms);
                return Err(Error::new(ErrorCode::Unavailable, what));
            }
            self.pause(wait_ms)?;
        }
    }

    fn pause(&self, mut ms: u64) -> Result<()> {
        while ms > 0 {
            if self.shared.left.load(Ordering::Relaxed) {
                return Err(Error::new(
                    ErrorCode::Unavailable,
                    "the task has ended while a lookup waited for its retry",
                ));
            }
            let part = ms.min(LOOK_MS);
            std::thread::sleep(Duration::from_millis(part));
            ms -= part;
        }
        Ok(())
    }
}
