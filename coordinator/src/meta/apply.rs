//! Applies a command to the replicated state. Commands about something that no longer exists have no effect: they were
//! decided before it was removed.

use super::job::{EventDetail, JobRecord, PendingJobChange};
use super::{
    ClusterMetadata, ENDED_MAX, ENDED_PREVIEWS_MAX, JobState, MetaCommand, PlanChange, SavepointRecord, SavepointState,
    SitePartsMode, SubmittedJob,
};
use crate::failure::{FailureDetail, JobFailure};
use ef_proto::compact::CompactSort;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{Epoch, Incarnation, JobId};
use ef_proto::plan::Plan;
use std::collections::{BTreeMap, VecDeque};

impl ClusterMetadata {
    pub fn apply(&mut self, command: MetaCommand) {
        match command {
            MetaCommand::Submit(submitted) => self.submit(*submitted),
            // A standalone binary has no API, and so no tokens, other workers or child sites.
            MetaCommand::Access(_)
            | MetaCommand::Cordon { .. }
            | MetaCommand::Site { .. }
            | MetaCommand::DeleteSite { .. }
                if !Feature::Site.is_built() => {}
            MetaCommand::Cordon { worker, cordoned } => {
                if cordoned {
                    self.cordoned.insert(worker);
                } else {
                    self.cordoned.remove(&worker);
                }
            }
            MetaCommand::Access(change) => self.access.apply(*change),
            MetaCommand::TermsAbove(term) => {
                self.terms_above = self.terms_above.max(term);
                // This coordinator was restored from a backup. A job that the backup shows as cancelled may have been
                // restarted since, so workers must keep its data.
                self.jobs.values_mut().for_each(|job| job.abandoned = false);
            }
            MetaCommand::Group(_)
            | MetaCommand::Totals { .. }
            | MetaCommand::SavepointDisposing { .. }
            | MetaCommand::Own { .. }
            | MetaCommand::Fleet(_)
                if !CLUSTER => {}
            MetaCommand::Own { job, ownership } => self.set_ownership(&job, ownership),
            MetaCommand::Fleet(change) => self.fleet.get_or_insert_default().apply(*change),
            MetaCommand::Group(change) => self.group.apply(*change, &mut self.access),
            MetaCommand::Totals { job, totals } => {
                // The last counts of a job's tasks arrive after its end.
                if let Some(job) = self.jobs.get_mut(&job) {
                    job.totals = Some(totals);
                }
            }
            MetaCommand::SavepointDisposing { id } => {
                self.savepoints.entry(id).and_modify(|savepoint| savepoint.is_being_disposed = true);
            }
            MetaCommand::WorkerTiers(tiers) => self.worker_tiers = tiers,
            MetaCommand::Site { name, site } => self.set_site(name, site),
            MetaCommand::DeleteSite { name, at_ms } => {
                self.fleet.iter_mut().filter(|_| CLUSTER).for_each(|fleet| fleet.forget_site(&name));
                self.delete_site(name, at_ms);
            }
            MetaCommand::CreateSavepoint { id, job, path, at_ms } => self.create_savepoint(id, job, path, at_ms),
            MetaCommand::SavepointEpoch { id, epoch } => {
                if let Some(savepoint) = self.savepoints.get_mut(&id) {
                    savepoint.epoch = Some(epoch);
                }
            }
            MetaCommand::SavepointDone { id, at_ms, bytes } => {
                self.end_savepoint(&id, at_ms, SavepointState::Completed, bytes, String::new());
            }
            MetaCommand::SavepointFailed { id, at_ms, reason } => {
                self.end_savepoint(&id, at_ms, SavepointState::Failed, 0, reason);
            }
            MetaCommand::SavepointDisposed { id, at_ms } => {
                if let Some(savepoint) = self.savepoints.remove(&id) {
                    // The job's state at edge sites is only released when a completed savepoint is deleted. If the
                    // savepoint did not complete, another job may still resume that state from the last checkpoint.
                    let is_last = savepoint.state == SavepointState::Completed;
                    let held = self.jobs.get(&savepoint.job).filter(|job| is_last && job.is_held_for(&id));
                    if let Some(line) = held.and_then(|job| job.part.as_ref()).map(|part| part.job.clone()) {
                        self.release(&line);
                    }
                    self.event(&savepoint.job, at_ms, "SAVEPOINT", format!("savepoint {id} is disposed of"));
                }
            }
            MetaCommand::Deploy { job, at_ms, regions, restore } => {
                let Some(job) = self.running(&job) else { return };
                let numbers: Vec<String> = regions.keys().map(u32::to_string).collect();
                for (region, deployed) in regions {
                    job.incarnation = job.incarnation.max(deployed.incarnation);
                    job.regions.insert(region, deployed);
                }
                let from = restore.map_or("without state".to_string(), |epoch| format!("from checkpoint {epoch}"));
                job.append_event(at_ms, "DEPLOY", format!("failover region {} is deployed {from}", numbers.join(", ")));
                job.detail_event(EventDetail::Deployed { epoch: restore.map_or(0, |epoch| epoch.0) });
                if job.state != JobState::Stopping {
                    set(job, at_ms, JobState::Deploying, String::new());
                }
            }
            MetaCommand::Note { job, at_ms, kind, message } => self.event(&job, at_ms, &kind, message),
            MetaCommand::Relocate { job, at_ms, state } => self.relocate(&job, at_ms, state),
            MetaCommand::State { job, at_ms, state, reason, detail } => {
                self.set_state(&job, at_ms, state, reason, detail)
            }
            MetaCommand::Restart { job, at_ms, regions, cause, detail, delay_ms, back } => {
                let Some(job) = self.running(&job) else { return };
                for region in &regions {
                    job.regions.remove(region);
                }

                job.restarts += 1;
                let then = if back { String::new() } else { format!("; restarts in {delay_ms} ms") };
                job.append_event(at_ms, "FAILURE", format!("{cause}{then}"));
                let failure = Box::new(JobFailure::from_log(cause.clone(), detail));
                if job.cause.is_empty() {
                    (job.cause, job.cause_kind) = (cause.clone(), Some(failure.detail.kind));
                }

                job.detail_event(EventDetail::Failed { failure, is_final: false });
                if job.state != JobState::Stopping {
                    // Set the state without an event: the FAILURE event already reports it.
                    if job.state != JobState::Restarting {
                        job.since_ms = at_ms;
                    }
                    (job.state, job.reason) = (JobState::Restarting, cause.clone());
                }

                if back {
                    job.go_back(at_ms, &cause);
                }
            }
            MetaCommand::Reserve { job, upto } => {
                if let Some(job) = self.jobs.get_mut(&job) {
                    job.reserved = job.reserved.max(upto);
                }
            }
            MetaCommand::Complete { job, at_ms, checkpoint } => {
                // Ignore this if the job has ended meanwhile: its files may already be deleted.
                let Some(job) = self.running(&job) else { return };
                let message = format!("checkpoint {} is complete: {} bytes", checkpoint.epoch, checkpoint.bytes);
                if checkpoint.cause != "periodic" {
                    job.append_event(at_ms, "CHECKPOINT", message);
                }

                job.completed += 1;
                job.switch(at_ms, checkpoint.epoch, checkpoint.generation);
                job.confirm_new_revision(at_ms, checkpoint.epoch);
                if job.completed == 1 {
                    job.end_inheritance();
                }

                job.checkpoints.push(checkpoint);
                if job.parts == SitePartsMode::Claimed && (job.stopping.is_none() || job.is_suspending()) {
                    job.append_event(
                        at_ms,
                        "SITE",
                        "the job has taken over the parts that an earlier job left at the sites",
                    );
                    let line = job.part.as_ref().map(|part| part.job.clone());
                    line.iter().for_each(|line| self.release(line));
                }
            }
            MetaCommand::Assign { job, at_ms, assigned } => {
                let Some(job) = self.running(&job).filter(|_| Feature::Learning.is_built()) else { return };
                job.apply_model_assignment(at_ms, assigned);
            }
            MetaCommand::Retire { job, epochs } => {
                if let Some(job) = self.jobs.get_mut(&job) {
                    job.checkpoints.retain(|record| !epochs.contains(&record.epoch));
                }
            }
            MetaCommand::Stop { job, at_ms, stopping, path } => {
                if let (Some(id), Some(path)) = (&stopping.savepoint, path) {
                    self.create_savepoint(id.clone(), job.clone(), path, at_ms);
                }

                let Some(job) = self.running(&job) else { return };
                if let Some(first) = &mut job.stopping {
                    first.waits &= stopping.waits;
                    first.alone |= stopping.alone;
                    // A repeated stop request changes nothing else: the sources have already ended, and any second
                    // savepoint is copied from the same checkpoint.
                    return job.append_event(at_ms, "STATE", "the job is already stopping");
                }

                job.stopping = Some(stopping);
                job.give_up(at_ms, "the job is being stopped");
                set(job, at_ms, JobState::Stopping, "takes its last checkpoint".into());
            }
            MetaCommand::Cancel { job, at_ms } => {
                let held = self.jobs.get(&job).filter(|job| job.state.has_ended() && job.parts == SitePartsMode::Held);
                if let Some(line) = held.and_then(|job| job.part.as_ref()).map(|part| part.job.clone()) {
                    self.release(&line);
                    return self.event(&job, at_ms, "SITE", "the sites delete their parts of the job".into());
                }
                self.set_state(&job, at_ms, JobState::Cancelled, "cancelled".into(), None);
            }
            MetaCommand::Rescale { job, at_ms, plan, parallelism, overrides, text, regions, message } => {
                let Some(job) = self.running(&job) else { return };
                let change = PlanChange { plan, parallelism, overrides, text: text.map(|text| *text) };
                job.add_pending_change(at_ms, PendingJobChange { regions, rescale: Some(change), message });
            }
            MetaCommand::Move { job, at_ms, regions, reason } => {
                let Some(job) = self.running(&job) else { return };
                job.add_pending_change(at_ms, PendingJobChange { regions, rescale: None, message: reason });
            }
            MetaCommand::Hold { job, at_ms, regions } => {
                let Some(job) = self.running(&job) else { return };
                job.parts = SitePartsMode::Held;
                let message = "stopped with the parent's job, which has a savepoint".into();
                job.add_pending_change(at_ms, PendingJobChange { regions, rescale: None, message });
            }
            MetaCommand::Resume { job, at_ms } => {
                let Some(job) = self.running(&job) else { return };
                job.parts = SitePartsMode::Follow;
                job.append_event(at_ms, "STATE", "resumes with the parent's job");
            }
            MetaCommand::GiveUp { job, at_ms, reason } => {
                let Some(job) = self.running(&job) else { return };
                job.give_up(at_ms, &reason);
            }
            MetaCommand::Proceed { job, at_ms, epoch } => {
                let Some(job) = self.running(&job) else { return };
                job.apply_pending_change(at_ms, epoch);
                if job.is_paused_for_parent() {
                    set(
                        job,
                        at_ms,
                        JobState::Pending,
                        "waits for a job that starts from the parent's savepoint".into(),
                    );
                }
            }
        }
    }

    fn submit(&mut self, submitted: SubmittedJob) {
        let SubmittedJob { job: id, at_ms, name, sql, vars, models, parallelism, plan, state, restore, part, owned } =
            submitted;
        if CLUSTER && owned.as_ref().is_some_and(|owned| self.is_overtaken(&name, owned)) {
            return;
        }

        let inherited = part.as_ref().filter(|part| part.is_inherited(&id));
        let (incarnation, reserved, revision) = match (self.jobs.get(&id), inherited) {
            (Some(job), _) if !job.state.has_ended() => return,
            // A job from the parent coordinator may restart under the same id. Its old files are still in the store, so
            // its checkpoint ids and deployment attempt numbers continue instead of resetting.
            (Some(job), _) => (job.incarnation, job.reserved, job.next_revision()),
            // If this job takes over an earlier job's operators at edge sites, continue that job's SQL revision
            // numbers, because sites identify SQL by that number.
            (None, Some(part)) => match self.held(&part.job) {
                Some(before) => (before.incarnation, Epoch(0), before.next_revision()),
                None => return,
            },
            (None, None) => (Incarnation(0), Epoch(0), 1),
        };

        let parts = if inherited.is_some() { SitePartsMode::Claimed } else { SitePartsMode::Follow };
        let (restored_from, checkpoints) = match (restore, self.jobs.get(&id)) {
            (Some((from, record)), _) => (from, vec![record]),
            // A job from the parent coordinator that has finished reading its inputs keeps its checkpoints, so that it
            // does not read the inputs again when it gets new SQL. The parent has added up its losses so far.
            (None, Some(job)) if job.state == JobState::Finished => {
                let mut checkpoints = job.checkpoints.clone();
                checkpoints.iter_mut().for_each(|checkpoint| checkpoint.losses = None);
                (String::new(), checkpoints)
            }
            (None, _) => (String::new(), Vec::new()),
        };

        let mut job = JobRecord {
            id: id.clone(),
            name,
            sql,
            vars,
            models,
            parallelism,
            overrides: BTreeMap::new(),
            plan,
            state_root: state,
            state: JobState::Pending,
            reason: "waits to be placed on workers".into(),
            submitted_at_ms: at_ms,
            since_ms: at_ms,
            regions: BTreeMap::new(),
            incarnation,
            reserved: checkpoints.last().map_or(reserved, |record| reserved.max(record.epoch)),
            checkpoints,
            completed: 0,
            restarts: 0,
            cause: String::new(),
            cause_kind: None,
            stopping: None,
            pending: None,
            revision,
            replacement: None,
            before: None,
            restored_from,
            part,
            parts,
            deleted_losses: None,
            abandoned: false,
            scoring: Default::default(),
            totals: None,
            ownership: None,
            events: VecDeque::new(),
            sequence: 0,
        };

        let from = if job.restored_from.is_empty() { String::new() } else { format!(" from {}", job.restored_from) };
        job.append_event(at_ms, "STATE", format!("submitted{from}"));
        // A job normally takes over an earlier job's operators at edge sites at its first checkpoint. A job that runs
        // only at sites takes no checkpoints here, so it takes over immediately.
        let takes_over =
            job.parts == SitePartsMode::Claimed && Plan::decode(&job.plan).is_ok_and(|p| p.operators.is_empty());
        let line = job.part.as_ref().filter(|_| takes_over).map(|part| part.job.clone());
        self.jobs.insert(id.clone(), job);
        if let Some(owned) = owned.filter(|_| CLUSTER) {
            self.set_ownership(&id, Some(Box::new(owned.ownership)));
        }

        line.iter().for_each(|line| self.release(line));
        self.forget_old_jobs();
    }

    fn forget_old_jobs(&mut self) {
        let is_over =
            |job: &&JobRecord| job.state.has_ended() && job.parts != SitePartsMode::Held && job.ownership.is_none();
        // Ended preview jobs (trial runs of SQL) have their own retention limit, so that they do not displace real jobs
        // from the history.
        for (is_preview, kept) in [(false, ENDED_MAX), (true, ENDED_PREVIEWS_MAX)] {
            let ended = self.jobs.values().filter(is_over).filter(|job| job.id.is_preview() == is_preview);
            let mut ended: Vec<(u64, JobId)> = ended.map(|job| (job.since_ms, job.id.clone())).collect();
            ended.compact_sort();
            for (_, job) in ended.iter().take(ended.len().saturating_sub(kept)) {
                self.forget(job);
            }
        }
    }

    /// Returns the job unless it has ended.
    fn running(&mut self, job: &JobId) -> Option<&mut JobRecord> {
        self.jobs.get_mut(job).filter(|job| !job.state.has_ended())
    }

    fn event(&mut self, job: &JobId, at_ms: u64, kind: &str, message: String) {
        if let Some(job) = self.jobs.get_mut(job) {
            job.append_event(at_ms, kind, message);
        }
    }

    fn set_state(&mut self, job: &JobId, at_ms: u64, state: JobState, reason: String, detail: Option<FailureDetail>) {
        let is_saved = self.is_saved(job);
        let Some(job) = self.running(job) else { return };
        // The leader may have proposed this state before it saw the job's stop.
        if job.state == JobState::Stopping && state != JobState::Stopping && !state.has_ended() {
            return;
        }

        // In these states the job has recovered, so clear the cause of its earlier failure.
        if matches!(state, JobState::Running | JobState::Finished | JobState::Cancelled) {
            job.cause.clear();
        }

        // Entering `Restarting` here does not report a new failure, only the reason why the job cannot restart yet.
        if state == JobState::Restarting {
            job.cause.clone_from(&reason);
        }

        if state.has_ended() {
            job.regions.clear();
            job.end_changes(at_ms, &format!("the job is {}", state.name()));
            job.abandoned = state == JobState::Cancelled && !is_saved;
            let is_continued = state == JobState::Finished && job.is_suspending();

            // A failed job's state at sites is retained, so that another job can take it over by starting from the last
            // checkpoint.
            let has_failed =
                state == JobState::Failed && job.parts == SitePartsMode::Follow && job.latest_checkpoint().is_some();
            let holds = (is_continued || has_failed) && job.part.is_some() && job.job_id_at_parent().is_none();
            job.parts = if holds { SitePartsMode::Held } else { SitePartsMode::Follow };
            if holds && has_failed {
                let kept = "the sites keep their state and rows for a job that starts from this job's last checkpoint; \
                 to delete them, cancel the job";
                job.append_event(at_ms, "SITE", kept);
            }
        }

        set(job, at_ms, state, reason.clone());
        if matches!(state, JobState::Failed | JobState::Restarting) {
            let failure = Box::new(JobFailure::from_log(reason, detail));
            job.cause_kind = Some(failure.detail.kind);
            if state == JobState::Failed {
                job.detail_event(EventDetail::Failed { failure, is_final: true });
            }
        }
    }

    /// Updates a job's checkpoint location, and the paths of the savepoints that were moved with it.
    fn relocate(&mut self, id: &JobId, at_ms: u64, state: String) {
        let Some(job) = self.jobs.get_mut(id) else { return };
        let old = std::mem::replace(&mut job.state_root, state.clone());
        job.append_event(at_ms, "STATE", format!("the job's checkpoints are in `{state}`, and no longer in `{old}`"));
        let below = format!("{}/", old.trim_end_matches('/'));
        for savepoint in self.savepoints.values_mut().filter(|savepoint| savepoint.job == *id) {
            if let Some(rest) = savepoint.path.strip_prefix(&below) {
                savepoint.path = format!("{}/{rest}", state.trim_end_matches('/'));
            }
        }
    }

    fn create_savepoint(&mut self, id: String, job: JobId, path: String, at_ms: u64) {
        let Some(of) = self.jobs.get_mut(&job) else { return };
        of.append_event(at_ms, "SAVEPOINT", format!("savepoint {id} is being taken"));
        let savepoint = SavepointRecord {
            id: id.clone(),
            job_name: of.name.clone(),
            job,
            path,
            state: SavepointState::InProgress,
            created_at_ms: at_ms,
            completed_at_ms: 0,
            epoch: None,
            bytes: 0,
            reason: String::new(),
            is_being_disposed: false,
        };
        self.savepoints.insert(id, savepoint);
    }

    fn end_savepoint(&mut self, id: &str, at_ms: u64, state: SavepointState, bytes: u64, reason: String) {
        let Some(savepoint) = self.savepoints.get_mut(id) else { return };
        if savepoint.state != SavepointState::InProgress {
            return;
        }
        let outcome = match state {
            SavepointState::Completed => format!("savepoint {id} is complete: `{}`, {bytes} bytes", savepoint.path),
            _ => format!("savepoint {id} has failed: {reason}"),
        };
        (savepoint.state, savepoint.bytes, savepoint.completed_at_ms, savepoint.reason) = (state, bytes, at_ms, reason);
        let job = savepoint.job.clone();
        self.event(&job, at_ms, "SAVEPOINT", outcome);
    }
}

fn set(job: &mut JobRecord, at_ms: u64, state: JobState, reason: String) {
    if job.state != state || job.reason != reason {
        let why = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        job.append_event(at_ms, "STATE", format!("{}{why}", state.name()));
    }
    if job.state != state {
        job.since_ms = at_ms;
    }
    (job.state, job.reason) = (state, reason);
}
