//! Watches a job that runs in this process, and stops it at a signal or at the LIMIT of its query.

use super::row_limit::RowLimit;
use crate::output::{tell, tell_meanwhile};
use ef_coordinator::leader::{self, JobProgress};
use ef_coordinator::meta::JobState;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::JobRequest;
use ef_worker::resources;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Interval between progress updates of the running job.
const VIEW: Duration = Duration::from_millis(500);

const LIMIT_POLL: Duration = Duration::from_millis(20);

/// Signals this close to the first one are copies of it: `timeout`, for example, signals a process and then its group.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(100);

/// A job that is running in this process, with the channels to watch and stop it.
pub struct RunningEmbeddedJob {
    pub id: JobId,
    pub handle: leader::LeaderHandle,
    pub progress: watch::Receiver<JobProgress>,
    pub leading: JoinHandle<Result<(), Error>>,
    pub requests: mpsc::Receiver<StopRequest>,
    pub last: FinalCheckpoint,
    pub limit: Option<RowLimit>,
}

impl RunningEmbeddedJob {
    /// Waits until the job has ended or is stopped, calling `look` periodically.
    pub async fn watch(&mut self, look: &mut dyn FnMut(&JobProgress)) -> Outcome {
        let mut tick = tokio::time::interval(VIEW);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut restarts = 0;
        let mut failed = 0;
        let mut waits = String::new();

        loop {
            let now = self.progress.borrow_and_update().clone();
            if std::mem::replace(&mut failed, now.failed) < now.failed {
                tracing::warn!(reason = now.failure, "checkpoint failed");
            }
            if std::mem::replace(&mut restarts, now.restarts) < now.restarts {
                tell_meanwhile(format_args!("the job has failed and is restarting: {}", now.reason));
            }

            if waits != now.waits {
                match now.waits.as_str() {
                    "" if now.state == Some(JobState::Running) => tell_meanwhile("the job has resumed"),
                    "" => {}
                    reason => tell_meanwhile(format_args!("the job is stalled: {reason}")),
                }
                waits.clone_from(&now.waits);
            }

            // The final checkpoint flushes the rows that are still on their way to standard output.
            let has_all_rows = CLUSTER && self.limit.as_ref().is_some_and(RowLimit::is_reached);
            self.last.wanted |= has_all_rows;
            match self.last.outcome(&now) {
                Some(Outcome::Stopped(Ok(()))) if has_all_rows => return Outcome::Finished,
                Some(outcome) => return outcome,
                None => {}
            }

            if self.last.is_to_be_asked_for(&now) {
                let request = JobRequest { job: self.id.0.clone() };
                // Ask the leader to stop the job with a final checkpoint. This fails if the job has just stopped
                // running, and is then repeated once it runs again.
                if self.handle.suspend_before_exit(request).await.is_ok() {
                    self.last.asked = Some(now.failed);
                }
            }

            tokio::select! {
                changed = self.progress.changed() => if changed.is_err() {
                    return Outcome::Failed("the embedded coordinator has stopped".into());
                },
                Some(request) = self.requests.recv() => match request {
                    StopRequest::StopWithCheckpoint => self.last.wanted = true,
                    StopRequest::Cancel => return Outcome::Stopped(Err("cancelled without a checkpoint".into())),
                },
                _ = tick.tick() => look(&now),
                () = tokio::time::sleep(LIMIT_POLL), if CLUSTER && self.limit.is_some() => {}
            }
        }
    }
}

/// How a job ended.
pub enum Outcome {
    /// All sources have ended, and the sinks have committed all output.
    Finished,
    /// Stopped on request. `Err` holds the reason why there is no final checkpoint.
    Stopped(Result<(), String>),
    Failed(String),
}

/// A user's request to stop the running job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopRequest {
    /// Take a final checkpoint, from which the job can be resumed, then exit. Sent on the first Ctrl-C.
    StopWithCheckpoint,
    /// Exit immediately, without a final checkpoint.
    Cancel,
}

/// Tracks the final checkpoint of a job that is being stopped.
#[derive(Default)]
pub struct FinalCheckpoint {
    wanted: bool,
    /// The job's count of failed checkpoints at the time the final checkpoint was requested. None before the request.
    asked: Option<u64>,
}

impl FinalCheckpoint {
    /// Whether to request the final checkpoint now. This is possible only while the job is running.
    fn is_to_be_asked_for(&self, now: &JobProgress) -> bool {
        self.wanted && self.asked.is_none() && now.state == Some(JobState::Running)
    }

    fn outcome(&self, now: &JobProgress) -> Option<Outcome> {
        match now.state? {
            JobState::Finished => return Some(Outcome::Finished),
            JobState::Failed => return Some(Outcome::Failed(now.reason.clone())),
            JobState::Cancelled => return Some(Outcome::Stopped(Err("cancelled".into()))),
            JobState::Restarting if self.wanted => {
                return Some(Outcome::Stopped(Err(format!("the job was not running: {}", now.reason))));
            }
            _ => {}
        }

        if now.suspended {
            return Some(Outcome::Stopped(Ok(())));
        }
        (now.failed > self.asked?).then(|| Outcome::Stopped(Err(now.failure.clone())))
    }
}

/// The first Ctrl-C, SIGTERM or SIGHUP requests a final checkpoint; the second exits immediately. The signal handlers
/// are installed when this returns.
pub fn interrupts(requests: mpsc::Sender<StopRequest>) -> Result<impl Future<Output = ()>, String> {
    let handler = |kind| signal(kind).map_err(|e| format!("cannot handle signals: {e}"));
    let mut interrupt = handler(SignalKind::interrupt())?;
    let mut terminate = handler(SignalKind::terminate())?;

    // If SIGHUP is ignored, as under `nohup`, the job outlives its terminal.
    let mut hangup = if resources::ignores(libc::SIGHUP) { None } else { Some(handler(SignalKind::hangup())?) };
    // With a SIGXFSZ handler, exceeding the file size limit fails the write instead of killing the process.
    drop(handler(SignalKind::from_raw(libc::SIGXFSZ))?);

    Ok(async move {
        let mut first_signal_at: Option<Instant> = None;
        loop {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                Some(_) = async { hangup.as_mut()?.recv().await } => {}
            }

            let Some(request) = choose_stop_request(first_signal_at.map(|at| at.elapsed())) else { continue };
            if requests.send(request).await.is_err() {
                return;
            }
            if request == StopRequest::StopWithCheckpoint {
                first_signal_at = Some(Instant::now());
                tell("\nstopping after a last checkpoint; press Ctrl-C again to exit without a checkpoint");
            }
        }
    })
}

fn choose_stop_request(since_first_signal: Option<Duration>) -> Option<StopRequest> {
    match since_first_signal {
        None => Some(StopRequest::StopWithCheckpoint),
        Some(elapsed) if elapsed < DUPLICATE_SIGNAL_WINDOW => None,
        Some(_) => Some(StopRequest::Cancel),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_signal_does_not_cancel_the_last_checkpoint() {
        assert_eq!(choose_stop_request(None), Some(StopRequest::StopWithCheckpoint));
        assert_eq!(choose_stop_request(Some(Duration::from_millis(2))), None);
        assert_eq!(choose_stop_request(Some(Duration::from_millis(300))), Some(StopRequest::Cancel));
    }
}
