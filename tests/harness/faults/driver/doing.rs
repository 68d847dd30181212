//! How each fault is injected, advanced and healed.

use super::Driver;
use crate::cluster::Who;
use crate::ctl::{newest_savepoint, submitted_job};
use crate::faults::call::{Call, Progress};
use crate::faults::plan::Failure;
use crate::faults::schedule::{Cut, Fault, Step, Target};
use crate::proxy::Proxy;
use crate::wait::PATIENCE;
use std::time::{Duration, Instant};

pub struct Active {
    pub fault: Fault,
    pub doing: Doing,
}

pub enum Doing {
    Until(Instant),
    /// The coordinator is starting and must be ready by `limit`. If it exits during startup, it is restarted at `again`.
    Starting {
        limit: Instant,
        again: Instant,
    },
    /// Waiting until the broker serves requests again.
    Serving,
    Rescaling(Call),
    Stopping(Call),
    Submitting(Call),
    /// The worker is being drained, and then stays cordoned for this long.
    Draining(Call, Duration),
    Returning(Call),
    /// The first command begins the root certificate's rotation; the next one completes it.
    Replacing(Call),
    Replaced(Call),
}

impl Driver<'_> {
    pub(super) fn begin(&mut self, step: Step, now: Instant) -> Result<(), Failure> {
        let Step { fault, lasts, .. } = step;
        self.say(&format!("{fault} for {lasts:?}"));
        let job = self.newest_job();
        let doing = match fault {
            Fault::KillWorker(n) => {
                self.cluster.kill(Who::Worker(n));
                Doing::Until(now + lasts)
            }
            Fault::KillCoordinator => {
                self.cluster.kill(Who::Coordinator);
                Doing::Until(now + lasts)
            }
            Fault::FreezeWorker(n) => {
                self.cluster.freeze(Who::Worker(n));
                Doing::Until(now + lasts)
            }
            Fault::FreezeCoordinator => {
                self.cluster.freeze(Who::Coordinator);
                Doing::Until(now + lasts)
            }
            Fault::CutData(n, cut) => {
                apply(&self.cluster.links(n).data, cut);
                Doing::Until(now + lasts)
            }
            Fault::CutControl(n, cut) => {
                apply(&self.cluster.links(n).control, cut);
                Doing::Until(now + lasts)
            }
            Fault::StoreDown => {
                self.store.down();
                Doing::Until(now + lasts)
            }
            Fault::DiskFull(n) => {
                self.disks[n].fill();
                Doing::Until(now + lasts)
            }
            Fault::KillBroker => {
                self.broker().kill();
                Doing::Until(now + lasts)
            }
            Fault::FreezeBroker => {
                self.broker().freeze();
                Doing::Until(now + lasts)
            }
            Fault::Rescale(to) => Doing::Rescaling(Call::new(&["rescale", &job, "-p", &to.to_string()], now)),
            Fault::Upgrade(_) => Doing::Stopping(Call::new(&["stop", &job, "--savepoint", "--wait"], now)),
            Fault::ReplaceRoot => Doing::Replacing(Call::new(&["ca", "replace"], now)),
            Fault::Drain(n) => Doing::Draining(Call::new(&["drain", self.cluster.worker_id(n)], now), lasts),
        };
        self.active.push(Active { fault, doing });
        Ok(())
    }

    /// Advances an active fault. Returns false once the fault is over.
    pub(super) fn goes_on(&mut self, active: &mut Active, now: Instant) -> Result<bool, Failure> {
        let fault = active.fault;
        let call = match &mut active.doing {
            Doing::Until(end) if now < *end => return Ok(true),
            Doing::Until(_) => return self.end(active, now),
            Doing::Starting { limit, again } => return self.is_starting(*limit, again, now),
            Doing::Serving => return self.broker().serves().map(|serves| !serves).map_err(Failure::Job),
            Doing::Rescaling(call)
            | Doing::Stopping(call)
            | Doing::Submitting(call)
            | Doing::Draining(call, _)
            | Doing::Returning(call)
            | Doing::Replacing(call)
            | Doing::Replaced(call) => call,
        };
        let answer = match call.poll(&self.cluster, now).map_err(Failure::Job)? {
            Progress::Waiting => return Ok(true),
            Progress::TryFailed(done) => {
                self.say(&format!("  tried again: {fault}: {}", done.stderr.trim()));
                None
            }
            Progress::Succeeded(done) => Some(done.stdout),
        };
        match (&active.doing, answer) {
            (Doing::Rescaling(_), Some(_)) => Ok(false),
            (Doing::Rescaling(_), None) => Ok(!self.is_rescaled(fault)),
            (Doing::Stopping(_), _) => {
                // Check even after a failure: if the response was lost, the retries keep failing until the savepoint appears.
                if let Some(savepoint) = self.savepoint_of_stopped() {
                    active.doing = Doing::Submitting(self.submission(fault, &savepoint, now));
                }
                Ok(true)
            }
            (Doing::Submitting(_), Some(answer)) => {
                let Some(job) = submitted_job(&answer) else {
                    return Err(Failure::Job(format!("no job in the answer to submit: {answer}")));
                };
                self.say(&format!("  submitted again as {job}"));
                self.submitted.push(job);
                Ok(false)
            }
            (Doing::Draining(_, lasts), Some(_)) => {
                active.doing = Doing::Until(now + *lasts);
                Ok(true)
            }
            (Doing::Returning(_) | Doing::Replaced(_), Some(_)) => Ok(false),
            (Doing::Replacing(_), Some(_)) => {
                active.doing = Doing::Replaced(Call::new(&["ca", "replace"], now));
                Ok(true)
            }
            (_, None) => Ok(true),
            (Doing::Until(_) | Doing::Starting { .. } | Doing::Serving, Some(_)) => unreachable!("it has no command"),
        }
    }

    fn end(&mut self, active: &mut Active, now: Instant) -> Result<bool, Failure> {
        match active.fault {
            Fault::KillWorker(n) => self.cluster.restart(Who::Worker(n)),
            Fault::KillCoordinator => {
                self.cluster.restart(Who::Coordinator);
                active.doing = Doing::Starting { limit: now + PATIENCE, again: now };
                return Ok(true);
            }
            Fault::FreezeWorker(n) => self.cluster.thaw(Who::Worker(n)),
            Fault::FreezeCoordinator => self.cluster.thaw(Who::Coordinator),
            Fault::CutData(n, _) => self.cluster.links(n).data.heal(),
            Fault::CutControl(n, _) => self.cluster.links(n).control.heal(),
            Fault::StoreDown => self.store.up(),
            Fault::DiskFull(n) => self.disks[n].free(),
            Fault::KillBroker => {
                self.broker().start();
                active.doing = Doing::Serving;
                return Ok(true);
            }
            Fault::FreezeBroker => self.broker().thaw(),
            Fault::Drain(n) => {
                active.doing = Doing::Returning(Call::new(&["uncordon", self.cluster.worker_id(n)], now));
                return Ok(true);
            }
            Fault::Rescale(_) | Fault::Upgrade(_) | Fault::ReplaceRoot => {}
        }
        Ok(false)
    }

    /// Whether the coordinator is still starting. If it exits during startup because the store is down, it is restarted
    /// after a moment, as a service manager would do.
    fn is_starting(&mut self, limit: Instant, again: &mut Instant, now: Instant) -> Result<bool, Failure> {
        if self.cluster.is_ready(Who::Coordinator) {
            return Ok(false);
        }
        if now >= limit {
            return Err(Failure::Job("the coordinator does not come back".into()));
        }
        if now >= *again && !self.cluster.is_up(Who::Coordinator) {
            self.say("  the coordinator ended at its start; again");
            self.cluster.restart(Who::Coordinator);
            *again = now + Duration::from_millis(500);
        }
        Ok(true)
    }

    /// Whether the rescale took effect; the command's response may have been lost.
    fn is_rescaled(&self, fault: Fault) -> bool {
        let Fault::Rescale(to) = fault else { return false };
        let known = !self.is_hit(Target::Coordinator);
        known && self.cluster.job(&self.newest_job()).is_some_and(|row| row["parallelism"] == to)
    }

    /// The id of the job's savepoint, once the job has finished and the savepoint is complete.
    fn savepoint_of_stopped(&self) -> Option<String> {
        let job = self.newest_job();
        let finished = self.cluster.job_state(&job)? == "FINISHED";
        if finished { newest_savepoint(&self.cluster.savepoints(&job)?) } else { None }
    }

    fn submission(&mut self, fault: Fault, savepoint: &str, now: Instant) -> Call {
        let Fault::Upgrade(to) = fault else { unreachable!("only an upgrade submits") };
        self.say(&format!("  savepoint {savepoint}"));
        self.outputs.next_generation();
        let file = self.cluster.write_sql("chaos", &self.job.sql());
        Call::new(&["submit", &file, "--from-savepoint", savepoint, "-p", &to.to_string()], now)
    }
}

/// Breaks a link.
pub fn apply(link: &Proxy, cut: Cut) {
    match cut {
        Cut::Reset => link.cut(),
        Cut::Silent => link.stall(),
        Cut::HalfOpen(direction) => link.silence(direction),
    }
}
