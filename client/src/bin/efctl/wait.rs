//! The `--wait[=LIMIT]` flag of many commands: follows a job until it ends, and maps its final state to an exit code.

use super::exit::Exit;
use super::session::CliSession;
use ef_client::remote::{ENDED, Follow, Waited};
use ef_client::show::{describe, human, views};
use ef_proto::connector::parse_duration_ms;
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::{Job, JobEvent, WatchEventsRequest};
use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

/// How long to wait for the last events of a job that has ended.
const LAST_EVENTS: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Copy, Default)]
pub struct WaitArgs {
    /// Wait for completion, for at most LIMIT, such as --wait=5min; --wait=false does not wait
    #[arg(long, value_name = "LIMIT", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_wait)]
    wait: Option<WaitLimit>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitLimit {
    NoWait,
    AtMost(Duration),
    Unlimited,
}

fn parse_wait(text: &str) -> Result<WaitLimit, String> {
    match text {
        "true" => Ok(WaitLimit::Unlimited),
        "false" => Ok(WaitLimit::NoWait),
        duration => limit(duration).map(WaitLimit::AtMost),
    }
}

pub fn limit(text: &str) -> Result<Duration, String> {
    // Require a unit: a plain number would mean milliseconds, which users would not expect.
    let has_unit = text.contains(|c: char| c.is_ascii_alphabetic());
    let limit = parse_duration_ms(text).filter(|_| has_unit).map(Duration::from_millis);
    limit.ok_or_else(|| "expected a duration with a unit, such as 30s or 5min".to_string())
}

impl WaitArgs {
    pub fn is_wanted(self) -> bool {
        self.wait.is_some_and(|limit| limit != WaitLimit::NoWait)
    }

    #[cfg(feature = "embedded")]
    pub fn is_given(self) -> bool {
        self.wait.is_some()
    }

    /// For a command that waits by default.
    pub fn or_unlimited(self) -> WaitArgs {
        WaitArgs { wait: self.wait.or(Some(WaitLimit::Unlimited)) }
    }

    /// The time limit; None if unlimited.
    pub fn limit(self) -> Option<Duration> {
        match self.wait? {
            WaitLimit::NoWait => Some(Duration::ZERO),
            WaitLimit::AtMost(limit) => Some(limit),
            WaitLimit::Unlimited => None,
        }
    }
}

/// Returns the awaited result or, on timeout, exit code 4 with a description of the current state.
pub fn reached<T>(waited: Waited<T>, wait: WaitArgs, pending_message: impl FnOnce(&T) -> String) -> Result<T, Exit> {
    match waited {
        Waited::Done(done) => Ok(done),
        Waited::Limit(last) => {
            let limit = wait.limit().unwrap_or_default().as_millis() as u64;
            Err(Exit::GoesOn(format!("{} after {}", pending_message(&last), human::duration(limit))))
        }
    }
}

/// A stream of a job's events that skips the existing ones, so that stopping a long-running job does not print its history.
pub async fn future_events(session: &CliSession, job: &str) -> Result<Follow<JobEvent>, Exit> {
    let mut events = session.client.watch_events(job, false);
    while events.next().await?.is_some() {}
    Ok(events)
}

/// Prints a job's events to stderr until the job has ended. `events` is reopened with the job id `job`, because the
/// caller may have opened it by the job's name.
pub async fn job_end(
    session: &mut CliSession,
    job: &str,
    wait: WaitArgs,
    events: Follow<JobEvent>,
) -> Result<Job, Exit> {
    let client = session.client.clone();
    let interrupt = session.interrupt.clone();
    let mut interrupted = pin!(interrupt.happens());
    let mut ended = pin!(client.wait_for(job, &ENDED, wait.limit()));
    let mut events = Some(events.go_on_with(WatchEventsRequest { job: job.into(), follow: true }));

    let waited = loop {
        tokio::select! {
            waited = &mut ended => break waited?,
            Some(event) = next(&mut events) => session.tell(describe::event(&event)),
            () = &mut interrupted => {
                session.tell(format_args!("\njob {job} keeps running; `efctl stop {job}` or `efctl cancel {job}` ends it"));
                return Err(Exit::Interrupted);
            }
        }
    };

    let job = reached(waited, wait, |job| format!("job {} is {}", named(job), job.state))?;
    // Print the job's remaining events, which explain why it ended. The coordinator closes the event stream after them.
    let rest = async {
        while let Some(event) = next(&mut events).await {
            session.tell(describe::event(&event));
        }
    };
    let _ = tokio::time::timeout(LAST_EVENTS, rest).await;
    Ok(job)
}

/// Waits until a new job runs. A failure ends the wait, because the job may restart forever.
pub async fn await_running(id: &str, wait: WaitArgs, session: &mut CliSession) -> Result<(), Exit> {
    let client = session.client.clone();
    let states = [JobStatus::Running.name(), JobStatus::Restarting.name()];
    let started = client.wait_for(id, &states, wait.limit());
    let waited = session.unless_interrupted(format!("job {id} keeps starting; see `efctl why {id}`"), started).await?;

    let describe_state = |job: &Job| format!("job {} is {} ({})", named(job), job.state, human::line(views::why(job)));
    let job = reached(waited, wait, describe_state)?;
    match job.status() {
        JobStatus::Running => session.line(format_args!("job {} is running", named(&job))),
        JobStatus::Finished => session.line(format_args!("job {} finished", named(&job))),
        JobStatus::Restarting => Err(Exit::Failed(format!("{}; see `efctl why {id}`", describe_state(&job)))),
        _ => Err(not_as_wanted(&job)),
    }
}

/// The next event, or None at the end of the stream. Events are only informational, so an error just ends the stream.
async fn next(events: &mut Option<Follow<JobEvent>>) -> Option<JobEvent> {
    let event = events.as_mut()?.next().await.ok().flatten();
    if event.is_none() {
        *events = None;
    }
    event
}

/// Formats a job as `ID (NAME)`.
pub fn named(job: &Job) -> String {
    format!("{} ({})", job.id, job.name)
}

/// The suffix ` (dry run)` for the message of an action that was only simulated, as in kubectl.
pub fn dry(dry_run: bool) -> impl Display {
    if dry_run { " (dry run)" } else { "" }
}

/// The error for a job that ended in an unexpected state.
pub fn not_as_wanted(job: &Job) -> Exit {
    let verb = match job.status() {
        JobStatus::Failed => "failed",
        JobStatus::Cancelled => "was cancelled",
        _ => "has finished",
    };
    match views::why(job) {
        "" => Exit::Failed(format!("job {} {verb}", named(job))),
        why => Exit::Failed(format!("job {} {verb}: {why}", named(job))),
    }
}
