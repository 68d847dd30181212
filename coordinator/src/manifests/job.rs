//! Whether a checkpoint fits the job that is to go on from it.

use super::{Manifests, Result, fit};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::plan::Plan;
use serde_json::json;

/// Refuses a checkpoint with state that the plan has no operator for, and one of another number of key groups.
pub fn check(manifest: &Manifest, plan: &Plan) -> Result<()> {
    if manifest.max_parallelism != plan.max_parallelism {
        let (was, is) = (manifest.max_parallelism, plan.max_parallelism);
        return Err(Error::invalid(format!(
            "the checkpoint was taken with a maximum parallelism of {was}, and the job now has {is}; it cannot change"
        )));
    }
    fit::check_updates(manifest, plan, "start without any state with --fresh")?;
    let Some(lost) = fit::lost_names(manifest, plan) else { return Ok(()) };
    Err(Error::invalid(format!(
        "checkpoint {} holds state of operators that the SQL no longer has: {}; run the SQL it was taken with, or start without it with --fresh",
        manifest.epoch, lost
    )))
}

/// Puts an earlier edition's plan in the place of this one, if that has an operator for all state of the checkpoint and this one
/// has not. True: it did.
pub fn date_back(plan: &mut Plan, manifest: &Manifest) -> bool {
    let fits = |plan: &Plan| fit::lost(manifest, plan).next().is_none();
    let earlier = std::mem::take(&mut plan.earlier);
    if fits(plan) {
        return false;
    }
    let Some(earlier) = earlier.into_iter().find(fits) else { return false };
    // What was set since planning holds for each of them.
    (plan.operators, plan.edges) = (earlier.operators, earlier.edges);
    true
}

impl Manifests {
    /// Notes at the first start which job this directory belongs to; later, checks that `restore` fits `plan`.
    pub async fn check_or_create_job(&self, plan: &Plan, restore: Option<&Manifest>, now_ms: i64) -> Result<()> {
        if let Some(manifest) = restore {
            return check(manifest, plan);
        }
        let operators: serde_json::Map<_, _> =
            plan.operators.iter().map(|operator| (operator.id.to_string(), json!(operator.name))).collect();
        let job = json!({ "job": self.job.0, "name": plan.name, "created_at_ms": now_ms, "operators": operators });
        let bytes = format!("{job:#}\n").into_bytes();
        // It exists after a start that completed no checkpoint: nothing can be lost by another SQL.
        self.root.create("job.json", bytes.into()).await.map(drop)
    }
}
