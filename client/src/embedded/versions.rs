//! Starts a new version of a standalone binary's job from the state of an older version. The state directory stores the
//! planner's result for each version, so that a binary without a planner can decide which state to carry over, as
//! `efctl submit --replace` does.

use crate::output::tell;
use ef_coordinator::manifests::{replacement, savepoint};
use ef_coordinator::planner::{self, PlannedJob};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::IGNORE_UNCLAIMED_STATE;
use ef_proto::plan::Plan;
use ef_store::StoreRoot;
use prost::Message;

const DIRECTORY: &str = "versions";

/// One version of a standalone binary's job, which may take over the state of an older version.
pub struct Version {
    /// The planned job, without the values of SQL variables, which may be passwords.
    pub planned: PlannedJob,
    /// Allows dropping state for which this version of the job has no operator.
    pub lets_state_go: bool,
}

impl Version {
    /// Makes `plan` inherit the state of the checkpoint `restore`, or fails. Deletes the plans of older job versions
    /// from the state directory, except the plan that wrote `restore`, which is needed until the first new checkpoint.
    pub(super) async fn take_over(
        &self,
        state: &StoreRoot,
        plan: &mut Plan,
        restore: Option<&Manifest>,
    ) -> Result<(), Error> {
        let bytes = self.planned.to_wire().encode_to_vec();
        let own = format!("{DIRECTORY}/{:016x}", hash_bytes(&bytes));
        let mut others = state.names(DIRECTORY).await?;
        if let Some(manifest) = restore.filter(|manifest| !fits(manifest, plan)) {
            if let Some((name, old)) = writer_of(manifest, state, &others).await? {
                others.retain(|other| *other != name);
                self.inherit(old, plan)?;
            }
            replacement::check_state(manifest, plan, self.lets_state_go)?;
            if self.lets_state_go {
                plan.config.insert(IGNORE_UNCLAIMED_STATE.into(), "true".into());
            }
        }

        if !state.exists(&own).await? {
            state.create(&own, bytes.into()).await?;
        }

        for name in others.iter().filter(|name| **name != own) {
            state.delete(name).await?;
        }
        Ok(())
    }

    fn inherit(&self, mut old: PlannedJob, plan: &mut Plan) -> Result<(), Error> {
        plan.heirs = planner::list_state_inheritances(&old, &self.planned);
        // Skip operators whose table options contain `${…}` variables: they were planned with dummy values, so
        // comparing them between job versions is meaningless.
        let open: Vec<_> = old.plan.given.iter().chain(&self.planned.plan.given).map(|given| given.operator).collect();
        old.plan.operators.retain(|operator| !open.contains(&operator.id));
        replacement::check_plans(&old.plan, plan)?.iter().for_each(tell);
        Ok(())
    }
}

/// Whether the plan is the one that took the checkpoint.
fn fits(manifest: &Manifest, plan: &Plan) -> bool {
    match manifest.state_description.as_str() {
        "" => savepoint::restores_all_state(manifest, plan),
        description => description == plan.state_description,
    }
}

/// Finds the job version, among those stored in the state directory, whose plan has operators for all state in the checkpoint.
async fn writer_of(
    manifest: &Manifest,
    state: &StoreRoot,
    names: &[String],
) -> Result<Option<(String, PlannedJob)>, Error> {
    for name in names {
        let wire = Message::decode(state.read(name).await?).map_err(|error| Error::corrupt(error.to_string()));
        match wire.and_then(PlannedJob::from_wire) {
            Ok(planned) if fits(manifest, &planned.plan) => return Ok(Some((name.clone(), planned))),
            Ok(_) => {}
            // The stored plan of an older job version is unreadable. Only warn: if that plan is needed to restore the
            // checkpoint, the start fails later.
            Err(error) => tell(format_args!("the stored plan `{}` is skipped: {}", state.show(name), error.message)),
        }
    }
    Ok(None)
}
