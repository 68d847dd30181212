//! Brings outdated metadata up to the checkpoints in the state store, so that each job continues from its newest one.
//!
//! The lost coordinators may have done more than the metadata shows: completed checkpoints whose rows the sinks have
//! committed, deleted older checkpoints, and used more epochs and incarnations.

use crate::failure::JobFailure;
use crate::manifests::savepoint::restores_all_state;
use crate::meta::{CheckpointRecord, ClusterMetadata, JobState, MetaCommand};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::ErrorKind;
use ef_proto::ids::{Epoch, Incarnation, JobId};
use ef_proto::plan::Plan;

/// How far terms, epochs and incarnations jump, to pass those that have left no trace in the store.
const JUMP: u64 = 100_000;

/// What the state store has of one job.
#[derive(Default)]
pub struct StoredCheckpoints {
    pub epochs: Vec<Epoch>,
    /// The highest epoch of any object, including those of failed checkpoints.
    pub highest: Epoch,
    /// The newest manifest, if the metadata does not know it.
    pub newer: Option<Manifest>,
}

/// `stored` has the checkpoints of each job that has not ended.
pub fn resume_all(meta: &mut ClusterMetadata, stored: Vec<(JobId, StoredCheckpoints)>, now_ms: u64) {
    meta.apply(MetaCommand::TermsAbove(meta.terms_above + JUMP));
    for (job, checkpoints) in stored {
        resume(meta, &job, checkpoints, now_ms);
    }
}

fn resume(meta: &mut ClusterMetadata, id: &JobId, stored: StoredCheckpoints, now_ms: u64) {
    let Some(job) = meta.jobs.get_mut(id) else { return };
    // A manifest from before the last known deployment was never recorded, and the job has restarted without it.
    let newer = stored.newer.filter(|manifest| manifest.incarnation >= job.incarnation);
    let is_redeployed = newer.as_ref().is_some_and(|manifest| manifest.incarnation > job.incarnation);
    job.regions.clear();
    job.reserved = Epoch(job.reserved.max(stored.highest).0 + JUMP);
    job.incarnation = Incarnation(newer.as_ref().map_or(job.incarnation, |manifest| manifest.incarnation).0 + JUMP);
    job.scoring.next = None;
    job.append_event(
        now_ms,
        "RESTORE",
        "the cluster has been restored; the job continues from its newest checkpoint in the state store",
    );

    let Some(manifest) = newer else { return };
    job.checkpoints.retain(|record| stored.epochs.contains(&record.epoch));
    let fits = |plan: &[u8]| Plan::decode(plan).is_ok_and(|plan| restores_all_state(&manifest, &plan));
    let pending = job.pending.as_ref().and_then(|pending| pending.rescale.as_ref());
    let mut mismatch = None;

    if is_redeployed && !fits(&job.plan) {
        if pending.is_some_and(|change| fits(&change.plan)) {
            job.apply_pending_change(now_ms, manifest.epoch)
        } else {
            mismatch = Some(format!(
                "checkpoint {} belongs to SQL that is missing from the restored metadata; submit that SQL with --from-savepoint \
                 {}/jobs/{id}",
                manifest.epoch,
                job.state_root.trim_end_matches('/')
            ))
        }
    }

    if manifest.models != job.scoring.current {
        job.scoring.generation = job.scoring.generation.max(manifest.models.generation);
        (job.scoring.current, job.scoring.since) = (manifest.models.clone(), manifest.epoch);
    }

    meta.apply(MetaCommand::Complete {
        job: id.clone(),
        at_ms: now_ms,
        checkpoint: CheckpointRecord::from_restored_manifest(&manifest, now_ms),
    });

    if let Some(reason) = mismatch {
        meta.apply(MetaCommand::for_job_failure(
            id,
            now_ms,
            JobState::Failed,
            JobFailure::new(ErrorKind::StateLoss, reason),
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::tests::{job, manifest};
    use crate::meta::JobRecord;
    use crate::meta::SubmittedJob;

    /// Resumes a job that the metadata knows in incarnation 2 with checkpoint 5, while the store has `newer`.
    fn resumed(epochs: &[u64], newer: Manifest) -> JobRecord {
        let (name, sql, vars, models, plan, state) = Default::default();
        let restore = Some((String::new(), CheckpointRecord::from_restored_manifest(&manifest(5, 1, []), 0)));
        let submitted = SubmittedJob {
            job: job(),
            at_ms: 0,
            name,
            sql,
            vars,
            models,
            parallelism: None,
            plan,
            state,
            restore,
            part: None,
            owned: None,
        };
        let mut meta = ClusterMetadata::default();
        meta.apply(MetaCommand::Submit(Box::new(submitted)));
        meta.jobs.entry(job()).and_modify(|job| job.incarnation = Incarnation(2));
        let stored = StoredCheckpoints {
            epochs: epochs.iter().copied().map(Epoch).collect(),
            highest: Epoch(90),
            newer: Some(newer),
        };
        resume(&mut meta, &job(), stored, 1);
        meta.jobs.remove(&job()).expect("submitted")
    }

    fn epochs(job: &JobRecord) -> Vec<u64> {
        job.checkpoints.iter().map(|record| record.epoch.0).collect()
    }

    #[test]
    fn job_continues_from_the_newest_manifest_and_reuses_no_epoch() {
        let job = resumed(&[79, 80], manifest(80, 2, []));
        assert_eq!((epochs(&job), job.state), (vec![80], JobState::Pending));
        assert!(job.reserved > Epoch(90) && job.incarnation > Incarnation(2));
    }

    #[test]
    fn manifest_that_a_restart_has_overtaken_is_ignored() {
        assert_eq!(epochs(&resumed(&[5, 6], manifest(6, 1, []))), [5]);
    }

    #[test]
    fn job_fails_if_its_checkpoint_does_not_fit_the_known_plan() {
        let job = resumed(&[80], manifest(80, 3, []));
        assert_eq!((epochs(&job), job.state), (vec![80], JobState::Failed));
        assert!(job.reason.contains("--from-savepoint"), "{}", job.reason);
    }
}
