//! Polls the cluster until a condition holds or a time limit is reached. Polling survives lost connections and leader
//! changes, and costs two small calls per second.

use super::{Client, PAUSE_MIN, longer};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::status::SavepointStatus;
use ef_proto::wire::generated::control::{Job, JobRequest, Savepoint, SavepointRequest};
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// While polling, how long a coordinator that has answered before may be unreachable before the client reports an error.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// A timeout that is effectively unlimited, but small enough to add to an `Instant`.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The result of polling the cluster for a condition: whether it was met within the time limit, and the last observed value.
#[derive(Clone, Debug, PartialEq)]
pub enum Waited<T> {
    Done(T),
    Limit(T),
}

/// Whether an error is transient.
pub(super) fn is_transient(error: &Error) -> bool {
    matches!(error.code, ErrorCode::Unavailable | ErrorCode::NotLeader)
}

impl Client {
    /// Polls until `look` returns `Break`. At the time limit, returns the last observed value. Fails only if the first
    /// poll fails, the coordinator stays unreachable, or it returns a permanent error.
    pub async fn until<T>(
        &self,
        limit: Option<Duration>,
        mut look: impl AsyncFnMut(&Client) -> Result<ControlFlow<T, T>, Error>,
    ) -> Result<Waited<T>, Error> {
        let deadline = Instant::now() + limit.unwrap_or(FOREVER).min(FOREVER);
        let mut last: Option<T> = None;
        let mut answered = Instant::now();
        let mut pause = PAUSE_MIN;

        loop {
            // The first poll has no time limit, so that there is always a value to return.
            let found = match last {
                None => look(self).await,
                Some(last) => match timeout_at(deadline, look(self)).await {
                    Ok(Err(error)) if is_transient(&error) && answered.elapsed() < PATIENCE => Ok(Continue(last)),
                    Ok(found) => {
                        answered = Instant::now();
                        found
                    }
                    Err(_) => return Ok(Waited::Limit(last)),
                },
            };

            match found? {
                Break(done) => return Ok(Waited::Done(done)),
                Continue(seen) if Instant::now() >= deadline => return Ok(Waited::Limit(seen)),
                Continue(seen) => last = Some(seen),
            }

            sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
            pause = longer(pause);
        }
    }

    /// Waits until the job is in one of `states` or in a terminal state.
    pub async fn wait_for(&self, job: &str, states: &[&str], limit: Option<Duration>) -> Result<Waited<Job>, Error> {
        // `job` may be a name. Poll by the job's id after the first response, because another job can take the name
        // once this one has ended.
        let mut id = job.to_string();
        self.until(limit, async |client| {
            let description = client.describe_job(JobRequest { job: id.clone() }).await?;
            let job = description
                .job
                .ok_or_else(|| Error::corrupt(format!("the description of job `{id}` has no `job` field")))?;
            id.clone_from(&job.id);
            let there = states.contains(&job.state.as_str()) || job.status().has_ended();
            Ok(if there { Break(job) } else { Continue(job) })
        })
        .await
    }

    /// Waits until the savepoint has completed, failed or been deleted.
    pub async fn wait_savepoint(&self, id: &str, limit: Option<Duration>) -> Result<Waited<Savepoint>, Error> {
        self.until(limit, async |client| {
            let savepoint = client.get_savepoint(SavepointRequest { savepoint: id.into() }).await?;
            Ok(if savepoint.status() == SavepointStatus::InProgress { Continue(savepoint) } else { Break(savepoint) })
        })
        .await
    }
}
