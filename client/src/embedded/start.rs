//! The starting point of a run: the job that owns the state directory, and the checkpoint to restore, if any.

use super::directories::{self, Directories};
use super::{Resume, Version, settings};
use crate::output::tell;
use ef_coordinator::leader::single_job::SingleJob;
use ef_coordinator::manifests::savepoint;
use ef_coordinator::manifests::{ManifestStore, job};
use ef_coordinator::meta::SubmittedJob;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::ids::{Epoch, Incarnation};
use ef_proto::job_config::find_recovery_path;
use ef_proto::plan::Plan;
use ef_proto::state_loss::{StateLoss, left, summary};
use ef_proto::state_transfer::plan_state_transfer;
use ef_store::{RetryBudget, StoreOptions, StoreRoot};
use std::sync::Arc;

/// A plan option with the error for SQL that may only resume from the state of an earlier release.
pub const REFUSAL: &str = "job.refusal";

/// The starting point of a run: the job's checkpoint store, and the checkpoint to restore, if any.
pub struct Start {
    pub manifests: Arc<ManifestStore>,
    pub restore: Option<Manifest>,
    incarnation: Incarnation,
    /// Epochs of the checkpoints in the state directory, ascending.
    completed: Vec<Epoch>,
    last_epoch: Epoch,
}

impl Start {
    /// Takes over the job in the state directory and finds the checkpoint to restore. Rejects state that fits neither
    /// the job's plan nor the plans that earlier versions of the planner's rules make of the same SQL.
    pub async fn find(
        directories: &Directories,
        plan: &mut Plan,
        resume: &Resume,
        mut version: Option<Version>,
        nonce: u64,
        now_ms: i64,
    ) -> Result<Start, Error> {
        let options = StoreOptions::parse(&plan.config)?;
        let mut state = if directories.is_temporary {
            StoreRoot::open(&directories.state, &options, RetryBudget::Full)?
        } else {
            StoreRoot::open_checked(&directories.state, &options, nonce).await?
        };
        state.is_temporary = directories.is_temporary;
        let id = directories::job_id(&state, &directories.state, &plan.name).await.map_err(Error::invalid)?;
        let manifests = ManifestStore::open(&state, id.clone())?;
        // Claim a new incarnation (the job's fencing number) before reading any checkpoint manifest: see
        // `ManifestStore::write_manifest`.
        let incarnation = manifests.claim_next_incarnation(nonce).await?;
        let mut restore = match resume {
            Resume::Last => manifests.latest().await?,
            Resume::From(path) if savepoint::split_checkpoint_path(path).is_none() => {
                Some(import_savepoint(path, &manifests, &options).await?)
            }
            Resume::From(path) => Some(manifests.load(path, &directories.state, &options).await?),
            Resume::Fresh => None,
        };
        if let (Resume::Last, None, Some(path)) = (resume, &restore, find_recovery_path(&plan.config)) {
            restore = Some(import_savepoint(path, &manifests, &options).await?);
        }

        if cfg!(feature = "small")
            && let Some(refusal) = plan.config.remove(REFUSAL)
        {
            if restore.as_ref().is_none_or(|manifest| !manifest.state_description.is_empty()) {
                return Err(Error::invalid(refusal));
            }
            tell(format!(
                "the job resumes from an earlier version of EdgeFlow, but a new job would be refused: {refusal}"
            ));
        }

        let completed = manifests.list_manifest_epochs().await?;
        if let (Resume::From(_), Some(restored), Some(newest)) = (resume, &restore, completed.last())
            && restored.job == id
        {
            settings::check_rewind(plan, restored.epoch, *newest).map_err(Error::invalid)?;
        }
        if let Some(manifest) = &restore
            && job::date_back(plan, manifest)
        {
            tell(
                "the state is from an earlier version of EdgeFlow: the job resumes as that version planned \
                 it, and gives the same results as with that version; see \"State of earlier versions\" in \
                 docs/operate/state.md",
            );
            // The job runs with a plan from an earlier version of the planner's rules, so discard `version`, which
            // describes the operators of the newest plan.
            version = None;
        }
        if let Some(version) = version {
            version.take_over(&state, plan, restore.as_ref()).await?;
        }
        manifests.check_or_create_job(plan, restore.as_ref(), now_ms).await?;
        if let Some(manifest) = &mut restore {
            report_changes(manifest, plan);
            plan_state_transfer(manifest, plan).drop_unused(manifest);
        }

        // New checkpoint numbers (epochs) must be higher than those in the state directory and than that of the
        // restored checkpoint, which may be another job's. Otherwise a sink would commit too early, because committing
        // one epoch also commits all lower ones.
        let highest = manifests.highest_epoch().await?;
        let last_epoch = highest.max(restore.as_ref().map(|manifest| manifest.epoch)).unwrap_or_default();
        Ok(Start { manifests: Arc::new(manifests), restore, incarnation, completed, last_epoch })
    }

    /// Whether the restored checkpoint is the job's last and is marked as finished. Without that mark the checkpoint's
    /// output may not be published yet, so the job starts from it once more.
    pub async fn has_finished(&self) -> Result<bool, Error> {
        match &self.restore {
            Some(Manifest { terminal: true, epoch, .. }) => self.manifests.is_finished(*epoch).await,
            _ => Ok(false),
        }
    }

    pub fn job(self, submitted: SubmittedJob) -> SingleJob {
        let Start { manifests, restore: start, incarnation, completed, last_epoch } = self;
        SingleJob { submitted, manifests, incarnation, start, completed, last_epoch }
    }
}

async fn import_savepoint(path: &str, manifests: &ManifestStore, options: &StoreOptions) -> Result<Manifest, Error> {
    let (root, manifest) = savepoint::load_root_and_manifest(path, options).await?;
    manifests.import_savepoint_files(&root, &manifest).await?;
    Ok(Manifest { terminal: false, ..manifest })
}

/// Prints what changed SQL does to the restored state.
fn report_changes(manifest: &Manifest, plan: &Plan) {
    let StateLoss { lost, changed } = left(&savepoint::list_state_mappings(manifest, plan));
    savepoint::list_state_losses(manifest, plan).iter().for_each(|loss| tell(&loss.text));
    savepoint::list_notices(manifest, plan).iter().chain(&changed).for_each(tell);
    if let Some(lost) = summary(lost) {
        tell(format_args!("this version of the job has no operator for part of the saved state: {lost}"));
    }
}
