//! Diagnoses the problems (findings) of jobs and machines for `efctl why` and the web UI. This module gathers the
//! facts; most of the wording and the advice is in `crate::insight`.
//!
//! A subtask's load is the metrics that its worker last reported.

use super::ClusterView;
use super::autoscaling::describe_autoscaler_advice;
use super::losses::{WarningAudience, list_input_warnings};
use crate::insight::bottleneck::JobLoad;
use crate::insight::finding::{FindingSeverity, FindingSubject, needs_attention};
use crate::insight::formatting::quote_for_shell;
use crate::insight::job::JobDiagnosisInput;
use crate::insight::{self, cluster};
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::blocklist::WorkerFailures;
use crate::leader::core::upgrades::find_latest_upgrade;
use crate::meta::{JobRecord, JobState};
use crate::stall::StallKind;
use ef_proto::error::ErrorKind;
use ef_proto::ids::WorkerId;
use ef_proto::wire::generated::control::{Finding, Site};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of edge site problems of one kind that are listed in a job's diagnosis.
pub(super) const SITE_FINDINGS_MAX: usize = 5;

/// A site that was restored from an older state is reported for this long.
const RESTORED_SITE_MS: u64 = 24 * 3_600_000;

/// The overview reports the problems of an ended job for this long, unless a newer job has the same name.
const ENDED_JOB_MS: u64 = 24 * 3_600_000;

/// Grace period before a problem is reported: every job briefly waits for workers after submission, and a worker
/// reconnects after a broken stream.
const GRACE_MS: u64 = 3_000;

impl ClusterView<'_> {
    pub(super) fn diagnose_job(
        &self,
        job: &JobRecord,
        load: Option<&JobLoad<'_>>,
        site_findings: Vec<Finding>,
        now: u64,
    ) -> Vec<Finding> {
        let execution = self.find_execution_if_active(job);
        let explanation = self.explain_job_state(job);
        let checkpoint_to_resume = if job.state == JobState::Failed { job.latest_checkpoint() } else { None };
        let cause = self.classify_failure_or_stall(job);
        let slow_clocks =
            execution.iter().flat_map(|execution| execution.metrics.list_sites_with_slow_clocks(&execution.plan));

        let mut findings = insight::job::diagnose_job_problems(JobDiagnosisInput {
            job: FindingSubject { about: "job", id: &job.id.0, name: &job.name },
            state: job.state,
            reason: if explanation.reason.is_empty() { &job.cause } else { &explanation.reason },
            waits: explanation.stall_kind,
            cause,
            is_input_missing: cause == ErrorKind::Input && insight::failures::is_input_missing(job),
            is_model_missing: execution.is_some_and(|execution| execution.models.is_version_missing()),
            is_changing: job.pending.is_some(),
            checkpoint: checkpoint_to_resume.map(|checkpoint| job.checkpoint_path(checkpoint.epoch)),
            loads: load,
            losses: self.list_diagnosed_losses(job, now),
            savepoint: self.diagnose_savepoint_of_stop(job),
            input_warnings: execution.map(list_input_warnings).unwrap_or_default(),
            model_warnings: self.list_model_warnings(job, WarningAudience::ThisCluster),
            slow_clocks: slow_clocks.take(SITE_FINDINGS_MAX).collect(),
            restored_sites: execution.map(|execution| list_recently_restored_sites(execution, now)).unwrap_or_default(),
            sites: site_findings,
            autoscale: execution.and_then(|execution| describe_autoscaler_advice(job, execution)),
            plan: execution.map(|execution| &*execution.plan),
        });

        if job.job_id_at_parent().is_some() {
            findings.iter_mut().for_each(refer_changes_to_parent);
        }
        self.redact_findings(job, &mut findings);
        findings
    }

    fn classify_failure_or_stall(&self, job: &JobRecord) -> ErrorKind {
        if matches!(job.state, JobState::Failed | JobState::Restarting | JobState::Deploying) {
            return job.failure_kind();
        }

        let stall = self.executions.get(&job.id).and_then(|execution| execution.stalls.current_stall());
        stall.map_or(ErrorKind::Other, |stall| stall.cause)
    }

    /// The savepoint that a job was stopped with, if the job has ended and the savepoint has not completed.
    fn diagnose_savepoint_of_stop(&self, job: &JobRecord) -> Option<Finding> {
        let id = job.stopping.as_ref().filter(|_| job.state == JobState::Finished)?.savepoint.as_ref()?;
        let subject = FindingSubject { about: "job", id: &job.id.0, name: &job.name };
        insight::savepoints::diagnose_savepoint_of_stop(
            subject,
            self.meta.savepoints.get(id)?,
            self.savepoint_copier.last_error(id),
        )
    }

    pub(super) fn should_show_finding_in_overview(&self, job: &JobRecord, finding: &Finding, now: u64) -> bool {
        match job.state {
            state if state.has_ended() => {
                needs_attention(finding) && now < job.since_ms + ENDED_JOB_MS && !self.has_newer_job_with_same_name(job)
            }
            JobState::Pending if finding.kind == StallKind::Workers.name() => now >= job.since_ms + GRACE_MS,
            _ => needs_attention(finding),
        }
    }

    fn has_newer_job_with_same_name(&self, ended: &JobRecord) -> bool {
        self.meta.jobs.values().any(|job| job.name == ended.name && job.submitted_at_ms > ended.since_ms)
    }

    pub(super) fn diagnose_workers_and_sites(&self, sites: &[Site], now: u64) -> Vec<Finding> {
        let mut findings = self.diagnose_lost_workers(now);
        findings.extend(self.diagnose_blocklisted_workers(now));
        findings
            .extend(sites.iter().filter_map(|site| insight::sites::diagnose_worst_site_problem(site, &site.jobs, now)));
        if let Some(upgrade) = find_latest_upgrade(self.meta) {
            findings.extend(insight::upgrades::list_findings(upgrade, sites));
        }

        let worker_versions = self
            .workers
            .iter_connected()
            .map(|(id, worker)| (FindingSubject::named("worker", &id.0), worker.hello.version.as_str()));
        let site_versions = sites
            .iter()
            .filter(|site| site.is_connected())
            .map(|site| (FindingSubject::named("site", &site.name), site.version.as_str()));
        findings.extend(cluster::diagnose_version_mismatch(
            env!("CARGO_PKG_VERSION"),
            worker_versions.chain(site_versions),
        ));

        for member in self.meta.access.members.values().filter(|member| !member.revoked) {
            let holder = FindingSubject::named(member.role.name(), &member.name);
            findings.extend(cluster::diagnose_certificate_expiry(
                holder,
                member.issued_at_ms,
                member.expires_at_ms,
                now,
            ));
        }
        findings
    }

    /// Cordoned workers are not reported.
    fn diagnose_lost_workers(&self, now: u64) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (id, worker) in self.workers.iter().filter(|(id, _)| !self.meta.cordoned.contains(*id)) {
            if worker.is_lost || (worker.session.is_none() && now >= worker.last_seen_ms + GRACE_MS) {
                findings.push(cluster::diagnose_lost_worker(&id.0, now.saturating_sub(worker.last_seen_ms)));
            }
        }

        for id in self.list_missing_workers().iter().filter(|id| !self.meta.cordoned.contains(*id)) {
            findings.push(cluster::diagnose_lost_worker(&id.0, now.saturating_sub(self.leadership.elected_at_ms())));
        }
        findings
    }

    /// Reports the workers on which a job kept failing that has since completed a checkpoint elsewhere.
    fn diagnose_blocklisted_workers(&self, now: u64) -> Vec<Finding> {
        let mut findings = BTreeMap::new();
        for job in self.iter_visible_jobs() {
            let Some(JobExecution { blocklist, .. }) = self.find_execution_if_active(job) else { continue };

            // A job that has failed on its present workers too was probably the cause itself.
            let mut present_workers = job.regions.values().flat_map(|region| region.slots.keys());
            if job.regions.is_empty() || present_workers.any(|worker| blocklist.has_failures_on(worker)) {
                continue;
            }

            for (worker, failures) in blocklist.list_blocked_workers(now) {
                let accepts_tasks = self.workers.is_connected(worker) && !self.meta.cordoned.contains(worker);
                let has_recovered =
                    job.latest_checkpoint().is_some_and(|checkpoint| checkpoint.completed_at_ms > failures.last_ms);
                if accepts_tasks && has_recovered {
                    let mut finding = describe_failing_worker(worker, failures, job);
                    self.redact_texts(job, [&mut finding.text]);
                    findings.insert(worker, finding);
                }
            }
        }
        findings.into_values().collect()
    }
}

/// A site refuses to change a job of its parent, so it must not suggest such commands.
fn refer_changes_to_parent(finding: &mut Finding) {
    const CHANGING_VERBS: [&str; 5] = ["submit", "resume", "rescale", "stop", "cancel"];

    let command_count = finding.commands.len();
    finding.commands.retain(|command| command.split(' ').nth(1).is_none_or(|verb| !CHANGING_VERBS.contains(&verb)));
    if finding.commands.len() < command_count {
        finding.mend += " Only the parent coordinator can change this job.";
    }
}

fn describe_failing_worker(worker: &WorkerId, failures: &WorkerFailures, job: &JobRecord) -> Finding {
    let WorkerFailures { count, error, .. } = failures;
    let message = format!("Job `{}` has left worker `{worker}`, where it failed {count} times: {error}", job.name);
    let remedy = "Check the worker's disk, memory and network. Cordon it to keep other jobs off it.";
    let commands = [format!("efctl cordon {}", quote_for_shell(&worker.0))];

    let subject = FindingSubject::named("worker", &worker.0);
    subject.build_finding(FindingSeverity::Warning, "worker_fails", message, remedy, &commands)
}

fn list_recently_restored_sites(execution: &JobExecution, now: u64) -> Vec<&str> {
    // Sources report notices about sites in `absent`. One with `rewind` means that the site has lost state.
    let sites: BTreeSet<&str> = execution
        .metrics
        .iter_loads()
        .flat_map(|load| &load.absent)
        .filter(|notice| notice.rewind.is_some() && now.abs_diff(notice.since_ms.unsigned_abs()) < RESTORED_SITE_MS)
        .map(|notice| notice.site.as_str())
        .collect();
    sites.into_iter().take(SITE_FINDINGS_MAX).collect()
}
