//! Collects the current problems of a job's learners, such as a version that is held back, from its subtasks and its sites.

use super::LeaderCore;
use crate::meta::JobRecord;
use ef_proto::features::Feature;
use ef_proto::plan::OperatorKind;
use ef_proto::rpc::InputWarning;

const WARNINGS_MAX: usize = 8;

/// Whether values of the job's rows may have to stay in their tier. Plans do not keep these options.
pub(super) fn has_residency_rules(job: &JobRecord) -> bool {
    job.vars.values().chain([&job.sql]).any(|text| text.to_ascii_lowercase().contains("residency."))
}

impl LeaderCore {
    /// Each warning is a line with the problem and a line with its remedy. Only the details can have values of rows.
    pub(super) fn list_model_warnings(&self, job: &JobRecord, shows_details: impl Fn() -> bool) -> Vec<String> {
        let mut warnings = Vec::new();
        if !Feature::Learning.is_built() || job.state.has_ended() {
            return warnings;
        }
        let Some(run) = self.runs.get(&job.id) else { return warnings };

        for operator in &run.plan.operators {
            let OperatorKind::Learn(learn) = &operator.kind else { continue };
            let subtasks = run.loads.values().filter(|load| load.subtask.operator == operator.id);
            for InputWarning { subject, detail, remedy, .. } in subtasks.flat_map(|load| &load.warnings) {
                let detail = if shows_details() { detail } else { "`efctl why` at the site has the details" };
                warnings.push(format!("Model `{}`: {subject}: {detail}.\n{remedy}", learn.model.name));
            }
        }

        for (site, part) in self.parts_at_sites(job) {
            let reported = part.into_iter().flat_map(|part| &part.losses).flat_map(|losses| &losses.model_warnings);
            warnings.extend(reported.map(|warning| format!("Site `{site}`: {warning}")));
        }

        warnings.truncate(WARNINGS_MAX);
        warnings
    }
}
