//! Repeats requests after passing faults, until `state.store.retry-timeout` has elapsed.
//!
//! The HTTP client does so itself for refused connections and for statuses such as 503. It leaves two faults to its caller: a
//! connection that breaks during a write, whose outcome is then unknown, and a response that is cut off.

use crate::StoreRoot;
use std::time::Duration;
use tokio::time::Instant;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Only remote stores have passing faults, so other builds omit the retries.
const HAS_RETRIES: bool = cfg!(any(test, feature = "remote-stores"));

/// Exponential backoff within a time limit.
pub struct RetryDeadline {
    until: Instant,
    pause: Duration,
}

impl RetryDeadline {
    pub fn start(limit: Duration) -> RetryDeadline {
        RetryDeadline { until: Instant::now() + limit, pause: PAUSE_MIN }
    }

    /// Waits before the next attempt. False: the time is up.
    pub async fn pause(&mut self) -> bool {
        let left = self.until.saturating_duration_since(Instant::now());
        if !HAS_RETRIES || left.is_zero() {
            return false;
        }

        tokio::time::sleep(self.pause.min(left)).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        true
    }
}

impl StoreRoot {
    /// Sends a request that is safe to repeat, until it ends without a passing fault or the time is up.
    pub async fn retry<T, F>(&self, request: impl Fn() -> F) -> object_store::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut deadline = RetryDeadline::start(self.retry_timeout);
        loop {
            let error = match request().await {
                Err(error) if is_passing(&error) => error,
                done => return done,
            };
            if !deadline.pause().await {
                return Err(error);
            }
        }
    }
}

/// Whether another attempt may succeed, and the client has not used up the time for that already.
pub fn is_passing(error: &object_store::Error) -> bool {
    HAS_RETRIES && matches!(error, object_store::Error::Generic { .. }) && !is_final_for_client(error)
}

#[cfg(feature = "remote-stores")]
fn is_final_for_client(error: &object_store::Error) -> bool {
    use object_store::RetryError;
    use object_store::client::{HttpError, HttpErrorKind};

    let causes = || std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    if let Some(fault) = causes().find_map(|cause| cause.downcast_ref::<HttpError>()) {
        return matches!(fault.kind(), HttpErrorKind::Connect | HttpErrorKind::InvalidRequest);
    }

    // S3 answers an upload that has stalled with the status 400.
    let is_stalled =
        |body: &str| body.contains("<Code>RequestTimeout</Code>") || body.contains("<Code>IncompleteBody</Code>");
    causes()
        .find_map(|cause| cause.downcast_ref::<RetryError>())
        .is_some_and(|answer| !answer.body().is_some_and(is_stalled))
}

#[cfg(not(feature = "remote-stores"))]
fn is_final_for_client(_: &object_store::Error) -> bool {
    false
}
