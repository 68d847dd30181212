//! Ending a job that runs partly at sites: which sites to wait for, and which rows are lost without them.
//!
//! A site buffers rows on its disk until this cluster has checkpointed them, and deletes that buffer when the job is
//! cancelled or drained.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs.

use super::directory::{JobAtSite, SiteDirectory};
use super::states::SiteJobState;
use crate::consent::{ExpectedLoss, LossKind};
use crate::meta::{JobRecord, StopParameters};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::SiteJob;

/// When a job is stopped, how long the leader waits for a connected site to begin stopping its part of the job. The
/// wait is limited because older versions cannot send their remaining rows and then stop.
const STOP_REACTION_MS: u64 = 30_000;

/// Maximum number of sites that a message names.
const NAMES_MAX: usize = 5;

/// Which of a job's sites end their parts without sending their remaining rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SiteSelection {
    All,
    Offline,
}

/// The sites that a stopping job still waits for.
#[derive(Default)]
pub struct AwaitedSites<'a> {
    /// Whether a connected site is still sending rows.
    pub is_any_sending: bool,
    pub offline: Vec<&'a str>,
}

impl<'a> SiteDirectory<'a> {
    /// Refuses to stop a job while sites that may hold its rows are offline.
    pub fn check_all_sites_online(&self, job: &JobRecord, drains: bool) -> Result<(), Error> {
        let offline: Vec<&str> = self
            .list_sites_of_locally_submitted_job(job)
            .iter()
            .filter(|part| part.is_offline)
            .map(|part| part.site)
            .collect();
        if offline.is_empty() {
            return Ok(());
        }

        let names = format_site_names(&offline);
        let loss = if drains { ", or with --force to drop those rows" } else { "" };
        let message = format!(
            "job `{}` has parts at sites that are offline: {names}; the rows that wait there cannot be processed. Stop \
             it when they are back, or with --savepoint alone to resume with those rows later{loss}",
            job.name
        );
        Err(Error::new(ErrorCode::Conflict, message))
    }

    /// Lists the rows that sites lose by deleting their parts of the job now.
    pub fn list_losses_of_deleting_parts(&self, job: &JobRecord) -> Vec<ExpectedLoss> {
        let mut offline = Vec::new();
        let mut offline_rows = 0;
        let mut connected_rows = None;
        for part in self.list_sites_of_locally_submitted_job(job) {
            // A part that has finished with its job has sent all its rows.
            if part.reported_state() == Some(SiteJobState::Finished) && job.state.has_ended() {
                continue;
            }

            for (site, is_offline, report) in self.list_site_and_descendants(&part, job) {
                let rows = report.and_then(|report| report.backlog).map_or(0, |backlog| backlog.rows);
                if is_offline {
                    offline.push(site);
                    offline_rows += rows;
                } else {
                    *connected_rows.get_or_insert(0) += rows;
                }
            }
        }

        let mut losses = Vec::new();
        if !offline.is_empty() {
            let text = format!(
                "the rows that wait at offline sites are deleted: {}. They had reported {}, and may have many more by \
                 now; `efctl stop --savepoint` keeps them",
                format_site_names(&offline),
                format_count(offline_rows, "row")
            );
            losses.push(ExpectedLoss { kind: LossKind::UnsentRows, key: format!("offline {offline:?}"), text });
        }
        // A connected site's count changes all the time, so it is part of any list, and the list's codes stay valid.
        if let Some(rows) = connected_rows.filter(|rows| *rows > 0 || !losses.is_empty()) {
            let text = format!(
                "the rows that connected sites have not sent are deleted, now {rows}; `efctl stop` delivers them first"
            );
            losses.push(ExpectedLoss { kind: LossKind::UnsentRows, key: "connected".into(), text });
        }
        losses
    }

    /// A child site and those of its descendants that run the job, each with whether it is offline, and its last report.
    fn list_site_and_descendants(
        &self,
        part: &JobAtSite<'a>,
        job: &JobRecord,
    ) -> Vec<(&'a str, bool, Option<&'a SiteJob>)> {
        let mut sites = vec![(part.site, part.is_offline, part.report)];
        let (Some(child), Some(split)) = (self.find_registered_site(part.site), &job.part) else { return sites };

        for descendant in child.descendants.values() {
            if let Some(report) = descendant.jobs.iter().find(|report| report.job == split.job.0) {
                sites.push((descendant.name.as_str(), part.is_offline || !descendant.is_connected(), Some(report)));
            }
        }
        sites
    }

    /// Describes the rows that are lost if the selected sites end their parts of the job now. None if there are none.
    pub fn describe_unsent_rows(&self, job: &JobRecord, selection: SiteSelection) -> Option<String> {
        let mut unsent_rows = 0;
        let mut sites_with_rows = 0;
        let mut offline_sites = 0;
        for part in self.list_sites_of_locally_submitted_job(job) {
            if selection == SiteSelection::All || part.is_offline {
                let rows = part.report.and_then(|report| report.backlog).map_or(0, |backlog| backlog.rows);
                unsent_rows += rows;
                sites_with_rows += u64::from(rows > 0);
                offline_sites += u64::from(part.is_offline);
            }
        }

        let mut sentences = Vec::new();
        if unsent_rows > 0 {
            let rows = format_count(unsent_rows, "row");
            let sites = format_count(sites_with_rows, "site");
            sentences.push(format!("{rows} at {sites} had not been sent: deleted with the job"));
        }
        if offline_sites > 0 {
            sentences.push(format!("{}, now offline, may have more unsent rows", format_count(offline_sites, "site")));
        }
        if sentences.is_empty() { None } else { Some(sentences.join("; ")) }
    }

    /// Empty for a job that this coordinator runs for its parent.
    fn list_sites_of_locally_submitted_job(&self, job: &JobRecord) -> Vec<JobAtSite<'a>> {
        match job.revision_and_split_for_sites() {
            Some((_, split)) if job.job_id_at_parent().is_none() => self.list_sites_in_split(split),
            _ => Vec::new(),
        }
    }

    pub fn find_sites_awaited_by_stopping_job(&self, job: &JobRecord, now: u64) -> AwaitedSites<'a> {
        let mut awaited = AwaitedSites::default();
        let (Some((_, split)), Some(stopping)) = (job.revision_and_split_for_sites(), &job.stopping) else {
            return awaited;
        };
        let StopParameters { alone: skips_all_sites, waits: waits_for_offline_sites, .. } = *stopping;
        if skips_all_sites {
            return awaited;
        }

        for part in self.list_sites_in_split(split) {
            if part.reported_state().is_some_and(SiteJobState::has_ended) {
                continue;
            }

            if !part.is_offline {
                awaited.is_any_sending |= self.is_site_expected_to_stop(&part, job, now);
            } else if waits_for_offline_sites {
                awaited.offline.push(part.site);
            }
        }
        awaited
    }

    /// A connected site that keeps running the job, or does not have it, is only awaited for [`STOP_REACTION_MS`].
    fn is_site_expected_to_stop(&self, part: &JobAtSite<'_>, job: &JobRecord, now: u64) -> bool {
        if part.reported_state().is_some_and(|state| state != SiteJobState::Running) {
            return true;
        }

        let connected_ms = self.find_registered_site(part.site).map_or(0, |site| site.connected_ms);
        now < job.since_ms.max(connected_ms) + STOP_REACTION_MS
    }

    /// Whether the job has sites, and all have reached the end of their input with its current SQL.
    pub fn have_all_sites_finished(&self, job: &JobRecord) -> bool {
        let Some((revision, _)) = job.revision_and_split_for_sites() else { return false };
        let parts = self.list_sites_of_job(job);

        !parts.is_empty()
            && parts.iter().all(|part| {
                part.reported_state() == Some(SiteJobState::Finished)
                    && part.report.is_some_and(|report| report.revision == revision)
            })
    }
}

/// Lists the first names and counts the rest.
pub fn format_site_names(names: &[&str]) -> String {
    if names.len() <= NAMES_MAX {
        return names.join(", ");
    }
    format!("{} and {} more", names[..NAMES_MAX].join(", "), names.len() - NAMES_MAX)
}

fn format_count(count: u64, singular_noun: &str) -> String {
    format!("{count} {singular_noun}{}", if count == 1 { "" } else { "s" })
}
