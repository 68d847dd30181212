//! Executes the effects that the leader's state machine returns. Those that need the store or the planner run in
//! background tasks, whose results return to the loop as events.

use super::LeaderLoop;
use crate::access::ApiCaller;
use crate::leader::background::{self, TierSplitContext};
use crate::leader::core::{DescribeTarget, LeaderEffect, LeaderEvent, RequestId};
use crate::leader::mailbox::LeaderResponse;
use crate::manifests::savepoint::SavepointMetadata;
use crate::planner::JobPartSpec;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::SubmitRequest;
use std::sync::Arc;
use tokio::sync::oneshot;

impl LeaderLoop {
    /// Executes an effect. `cause` is the caller whose request has caused it, and the time of that.
    pub(super) fn execute(&mut self, effect: LeaderEffect, cause: Option<(&ApiCaller, u64)>) {
        match effect {
            LeaderEffect::Propose { id, command } => self.propose(id, command, cause),
            LeaderEffect::Send { worker, session, order } => {
                let taken = self.sessions.get(&session).map(|orders| orders.try_send(order));
                if let Some(Err(error)) = taken {
                    tracing::warn!(%worker, %error, "a command could not be sent to a worker; the stream is closed");
                    self.sessions.remove(&session);
                }
            }
            LeaderEffect::Close { session } => drop(self.sessions.remove(&session)),
            LeaderEffect::Tell { link, told } => link.tell(told),
            LeaderEffect::Reply { id, result } => {
                if let Some(waiting) = self.replies.remove(&id) {
                    // The caller may have disconnected.
                    let _ = waiting.reply.send(result);
                }
            }
            LeaderEffect::Put { job, manifest } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                let linger = self.options.config.reuse_epoch;
                self.beside(async move {
                    let epoch = manifest.epoch;
                    let result = async { stores.put(place?, &manifest).await }.await;
                    if linger {
                        // For the test that injects the `reuse_epoch` bug: pause between writing a checkpoint manifest
                        // and recording it in the replicated log, so that the test's crashes hit this gap often enough.
                        tokio::time::sleep(std::time::Duration::from_millis(30)).await;
                    }
                    LeaderEvent::Stored { job, epoch, result }
                });
            }
            LeaderEffect::Load { job, epoch } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                self.beside(async move {
                    let result = async { stores.manifest(&job, place?, epoch).await.map(Arc::new) }.await;
                    LeaderEvent::Loaded { job, epoch, result }
                });
            }
            LeaderEffect::Abandon { .. } if !CLUSTER => {}
            LeaderEffect::Abandon { job, recorded, upto } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                self.beside(async move {
                    let result = async { stores.abandon_manifests(&job, place?, recorded, upto).await }.await;
                    LeaderEvent::Abandoned { job, upto, result }
                });
            }
            LeaderEffect::Sweep { job, kept, last_completed } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                self.beside(async move {
                    let result = async { stores.sweep(&job, place?, &kept, last_completed).await }.await;
                    if let Err(error) = &result {
                        tracing::warn!(job = %job, %error, "old checkpoints are not cleaned up yet");
                    }
                    LeaderEvent::Swept { job, result }
                });
            }
            LeaderEffect::Copy { .. }
            | LeaderEffect::Dispose { .. }
            | LeaderEffect::Plan { .. }
            | LeaderEffect::Replan { .. }
            | LeaderEffect::Replace { .. }
            | LeaderEffect::Explain { .. }
            | LeaderEffect::Describe { .. }
                if !Feature::Site.is_built() =>
            {
                unreachable!("this build has no site support, so no request can cause this effect")
            }
            LeaderEffect::Copy { savepoint, job, epoch, path } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                let about = self.core.meta().jobs.get(&job).map(|meta| SavepointMetadata {
                    job_name: meta.name.clone(),
                    sql: meta.sql.clone(),
                    created_at_ms: self.core.meta().savepoints.get(&savepoint).map_or(0, |s| s.created_at_ms),
                });
                self.beside(async move {
                    let result = async { stores.copy_savepoint(&job, place?, epoch, &path, about).await }.await;
                    LeaderEvent::Copied { savepoint, result }
                });
            }
            LeaderEffect::Dispose { id, savepoint, path } => {
                let stores = self.stores.clone();
                let job = self.core.meta().savepoints.get(&savepoint).map(|savepoint| savepoint.job.clone());
                let options = job.and_then(|job| self.place(&job).ok()).map(|place| place.options().clone());
                self.beside(async move {
                    let result = stores.dispose(&path, &options.unwrap_or_default()).await;
                    LeaderEvent::Disposed { id, savepoint, result }
                });
            }
            LeaderEffect::Plan { id, request, job, from, state, cut, owned } => {
                let stores = self.stores.clone();
                let now = (self.options.clock)();
                let Some(caller) = self.replies.get(&id).map(|waiting| waiting.caller.clone()) else { return };
                let saved = from.as_ref().and_then(|from| self.core.job_of(&request.from_savepoint, from)).cloned();
                let before = (self.division(cut), saved);
                let request = SubmitRequest { from_savepoint: from.unwrap_or_default(), ..request };
                let plan = background::submit(id, stores, request, job, state, now, caller, before);
                self.answer_or(id, async move {
                    let mut planned = plan.await?;
                    if let LeaderEvent::Planned { submitted, .. } = &mut planned {
                        submitted.owned = owned;
                    }
                    Ok(planned)
                });
            }
            LeaderEffect::Replan { id, job, request, cut } => match self.core.meta().jobs.get(&job).cloned() {
                Some(meta) => self.answer_or(id, async move { background::replan(id, meta, request, cut).await }),
                None => {
                    let result = Err(Error::new(ErrorCode::NotFound, "the job no longer exists"));
                    self.execute(LeaderEffect::Reply { id, result }, cause);
                }
            },
            LeaderEffect::Replace { id, job, request, manifest, cut } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                let division = self.division(cut);
                let meta = self.core.meta().jobs.get(&job).cloned();
                self.answer_or(id, async move {
                    let meta = meta.ok_or_else(|| Error::new(ErrorCode::NotFound, "the job no longer exists"))?;
                    background::replace(id, stores, place?, meta, request, manifest, division).await
                });
            }
            LeaderEffect::Explain { id, request, cut } => {
                let division = self.division(cut);
                self.answer(id, async move { background::explain(request, division).await });
            }
            LeaderEffect::Describe { id, place } => {
                let stores = self.stores.clone();
                let job = match &place {
                    DescribeTarget::Checkpoint(_, job) => Some(self.place(job)),
                    DescribeTarget::Savepoint(..) => None,
                };
                let caller = self.replies.get(&id).map(|waiting| waiting.caller.clone());
                let seen = |name: &str| caller.as_ref().is_some_and(|caller| caller.sees(name));
                let jobs = self.core.meta().jobs.iter().filter(|(_, job)| seen(&job.name));
                let names = jobs.map(|(id, job)| (id.clone(), job.name.clone())).collect();
                self.answer(id, async move { background::describe(stores, place, job, names).await });
            }
        }
    }

    pub(super) fn division(&self, cut: Option<JobPartSpec>) -> Option<TierSplitContext> {
        let meta = self.core.meta();
        let before = |cut: &JobPartSpec| meta.held(&JobId(cut.job.clone())).cloned();
        let planner = self.planner.clone();
        cut.map(|cut| TierSplitContext { before: before(&cut), sites: self.core.known_sites(), cut, planner })
    }

    /// Runs `work` in a background task and feeds its result back to the loop as an event.
    pub(super) fn beside(&self, work: impl Future<Output = LeaderEvent> + Send + 'static) {
        let results = self.results.0.clone();
        tokio::spawn(async move {
            // A send error means that the loop has ended and the process is exiting.
            let _ = results.send(work.await).await;
        });
    }

    /// Runs `work` in a background task. On success its event goes to the leader's event loop; an error goes to the API caller.
    pub(super) fn answer_or(
        &mut self,
        id: RequestId,
        work: impl Future<Output = Result<LeaderEvent, Error>> + Send + 'static,
    ) {
        let results = self.results.0.clone();
        let (reply, answer) = oneshot::channel();
        if id == RequestId::INTERNAL {
            tokio::spawn(async move {
                match work.await {
                    // A send error means that the loop has ended and the process is exiting.
                    Ok(event) => drop(results.send(event).await),
                    Err(error) => {
                        tracing::warn!(%error, "cannot replan a job for the autoscaler, or for a site that has connected")
                    }
                }
            });
            return;
        }

        let Some(waiting) = self.replies.get_mut(&id) else { return };
        let caller = std::mem::replace(&mut waiting.reply, reply);
        waiting.is_planned = true;
        tokio::spawn(async move {
            match work.await {
                Ok(event) => {
                    let _ = results.send(event).await;
                    let _ = match answer.await {
                        Ok(result) => caller.send(result),
                        Err(_) => {
                            caller.send(Err(Error::new(ErrorCode::Unavailable, "the coordinator is shutting down")))
                        }
                    };
                }
                Err(error) => drop(caller.send(Err(error))),
            }
        });
    }

    /// Runs `work` in a background task and sends its result to the caller.
    pub(super) fn answer(
        &mut self,
        id: RequestId,
        work: impl Future<Output = Result<LeaderResponse, Error>> + Send + 'static,
    ) {
        let Some(waiting) = self.replies.remove(&id) else { return };
        tokio::spawn(async move {
            let _ = waiting.reply.send(work.await);
        });
    }
}
