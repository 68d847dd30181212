//! Hides in a view's text the values that its caller must not see. [`crate::leader::redaction`] has the rules.

use super::ClusterView;
use crate::access::CallerRole;
use crate::leader::redaction::Audience;
use crate::meta::JobRecord;
use ef_proto::features::CLUSTER;
use ef_proto::redaction::HiddenSecrets;
use ef_proto::wire::generated::control::{Finding, Losses, Site};

impl ClusterView<'_> {
    /// Hides the job's values in each text.
    pub fn redact_texts<'t>(&self, job: &JobRecord, texts: impl IntoIterator<Item = &'t mut String>) {
        // Finding the values means scanning the SQL, and most jobs have nothing to report.
        let mut texts = texts.into_iter().filter(|text| !text.is_empty()).peekable();
        if CLUSTER && texts.peek().is_some() {
            let hidden = self.list_hidden_values([job]);
            texts.for_each(|text| hidden.hide_in_place(text));
        }
    }

    /// The values of these jobs that the caller must not see.
    pub fn list_hidden_values<'j>(&self, jobs: impl IntoIterator<Item = &'j JobRecord>) -> HiddenSecrets {
        let mut hidden = HiddenSecrets::default();
        // The user of `efctl run` has just given these values.
        if self.config.is_single_job_process() && self.caller.right == CallerRole::Local {
            return hidden;
        }

        let audience = Audience::of(self.caller);
        for job in jobs {
            audience.add_hidden_values(&job.sql, &job.vars, &mut hidden);

            let changes =
                job.before.as_deref().into_iter().chain(job.pending.iter().flat_map(|pending| &pending.rescale));
            for revision in changes.flat_map(|change| &change.text) {
                audience.add_hidden_values(&revision.sql, &revision.vars, &mut hidden);
            }
        }
        hidden
    }

    pub(super) fn redact_findings(&self, job: &JobRecord, findings: &mut [Finding]) {
        self.redact_texts(job, findings.iter_mut().flat_map(|finding| [&mut finding.text, &mut finding.mend]));
    }

    pub(super) fn redact_site_reports(&self, sites: &mut [Site]) {
        for job in self.meta.jobs.values() {
            let Some(split) = &job.part else { continue };
            let reports = sites.iter_mut().flat_map(|site| &mut site.jobs).filter(|report| report.job == split.job.0);

            let texts = reports.flat_map(|report| {
                let losses = [&mut report.losses, &mut report.counted, &mut report.kept];
                losses.into_iter().flatten().flat_map(list_loss_texts).chain([&mut report.reason])
            });
            self.redact_texts(job, texts);
        }
    }
}

pub(super) fn list_loss_texts(losses: &mut Losses) -> impl Iterator<Item = &mut String> {
    let Losses { said, model_warnings, first_bad_row, first_bad_field, .. } = losses;
    said.iter_mut().chain(model_warnings).chain([first_bad_row, first_bad_field])
}
