//! Checks whether a checkpoint is compatible with the job that resumes from it.

use super::{ManifestStore, Result, replacement, state_mapping};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::plan::Plan;
use serde_json::json;

/// Rejects a checkpoint with a different number of key groups, or with state that the plan loses or spoils.
pub fn check(manifest: &Manifest, plan: &Plan) -> Result<()> {
    if manifest.max_parallelism != plan.max_parallelism {
        let was = manifest.max_parallelism;
        let is = plan.max_parallelism;
        return Err(Error::invalid(format!(
            "the checkpoint was taken with a maximum parallelism of {was}, and the job now has {is}; it cannot change"
        )));
    }

    replacement::check_state(manifest, plan, false)
        .map_err(|error| error.with_message(format!("{error}. To start without any state, pass --fresh")))
}

/// If only a plan made with an earlier version of the planning rules can restore all of the checkpoint's state,
/// replaces `plan` with that plan and returns true.
pub fn date_back(plan: &mut Plan, manifest: &Manifest) -> bool {
    let fits = |plan: &Plan| state_mapping::list_unrestored_states(manifest, plan).next().is_none();
    let mut earlier = std::mem::take(&mut plan.earlier);
    let editions = || std::iter::once(&*plan).chain(&earlier);
    let with_guards = editions().position(|plan| fits(plan) && state_mapping::has_guards(manifest, plan));
    let writer = editions()
        .position(|plan| !plan.state_description.is_empty() && plan.state_description == manifest.state_description);
    let Some(at @ 1..) = writer.or(with_guards).or_else(|| editions().position(fits)) else { return false };
    let earlier = earlier.swap_remove(at - 1);
    // Take only the operator graph from the older plan, and keep the current job settings.
    (plan.operators, plan.edges) = (earlier.operators, earlier.edges);
    plan.state_description = earlier.state_description;
    true
}

impl ManifestStore {
    /// At the first start, records which job this directory belongs to. At later starts, checks that `restore` is
    /// compatible with `plan`.
    pub async fn check_or_create_job(&self, plan: &Plan, restore: Option<&Manifest>, now_ms: i64) -> Result<()> {
        if let Some(manifest) = restore {
            return check(manifest, plan);
        }
        let operators: serde_json::Map<_, _> =
            plan.operators.iter().map(|operator| (operator.id.to_string(), json!(operator.name))).collect();
        let job = json!({ "job": self.job.0, "name": plan.name, "created_at_ms": now_ms, "operators": operators });
        let bytes = format!("{job:#}\n").into_bytes();
        // `job.json` may already exist from a start that completed no checkpoint. That is fine even if the SQL differs,
        // because there is no state to lose.
        self.root.create("job.json", bytes.into()).await.map(drop)
    }
}
