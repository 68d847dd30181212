//! Explains how sites stall a job: they are offline or frozen, or their part of the job makes no progress.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it.

use super::directory::{JobAtSite, SiteDirectory};
use super::states::SiteJobState;
use crate::leader::core::job::plans::is_local_source;
use crate::leader::core::job::stall_detection::SiteStalls;
use crate::leader::core::job::{JobContext, JobEndPhase, JobExecution};
use crate::meta::JobRecord;
use crate::stall::{StallKind, StallReason, format_stall_time};
use ef_proto::placement::is_within;
use std::collections::BTreeMap;

/// A site whose connection broke is expected to reconnect within this time.
const RECONNECT_MS: u64 = 3_000;

impl SiteDirectory<'_> {
    pub fn find_stalls_caused_by_sites(&self, execution: &JobExecution, context: &JobContext<'_>) -> SiteStalls {
        let JobContext { job, now, .. } = *context;
        let parts = self.list_sites_of_job(job);

        // Sites that hold back a source's watermark, because their row stream is closed.
        let mut holding_event_time = BTreeMap::new();
        for awaited in execution.metrics.iter_loads().filter_map(|load| load.waits_for.as_ref()) {
            if awaited.away_since_ms.is_some()
                && let Some(reason) = self.explain_missing_row_stream(&awaited.site, now)
            {
                holding_event_time.insert(awaited.site.clone(), reason);
            }
        }

        // Connected sites that make no progress. They hold back the watermark too.
        let mut stalled = BTreeMap::new();
        for part in parts.iter().filter(|part| !part.is_offline) {
            if let Some(reason) = self.explain_stall_at_connected_site(part, context) {
                holding_event_time.insert(part.site.to_string(), reason.clone());
                stalled.insert(part.site.to_string(), reason);
            }
        }

        SiteStalls {
            stalled,
            holding_event_time,
            all_offline: self.detect_all_sites_offline(&parts, execution, now),
            unsent_rows: self.detect_stop_blocked_by_offline_sites(job, execution, now),
        }
    }

    fn explain_stall_at_connected_site(&self, part: &JobAtSite<'_>, context: &JobContext<'_>) -> Option<String> {
        if let Some(site) = self.find_registered_site(part.site)
            && site.has_missed_heartbeats(context.now)
        {
            let last_seen = format_stall_time(site.last_seen_ms);
            return Some(format!("no heartbeat since {last_seen}; it is frozen, or its link is down or overloaded"));
        }

        if let Some(split) = &context.job.part
            && let Some(record) = self.meta.sites.get(part.site)
            && let Some(reason) = split.explain_undeliverable_rows(part.site, record, context.config.tier)
        {
            return Some(reason);
        }

        let report = part.report?;
        match SiteJobState::from_report(report) {
            SiteJobState::Failed => Some(format!("its part of the job has failed: {}", report.reason)),
            SiteJobState::Starting | SiteJobState::Running if !report.reason.is_empty() => {
                Some(match self.explain_moved_descendant(part.site, context) {
                    Some(moved) => format!("{}; {moved}", report.reason),
                    None => report.reason.clone(),
                })
            }
            _ => None,
        }
    }

    /// Names a site that has moved from `parent` to this coordinator, and whose rows still need a parent in that tier.
    /// The old parent cannot know this, and reports the site as offline.
    fn explain_moved_descendant(&self, parent: &str, context: &JobContext<'_>) -> Option<String> {
        let split = context.job.part.as_ref()?;
        let prefix = format!("{parent}/");
        let moved = self.meta.sites.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));

        moved.filter(|(name, _)| !self.is_offline(name)).find_map(|(name, record)| {
            let reason = split.explain_undeliverable_rows(name, record, context.config.tier)?;
            Some(format!("site `{name}` has moved to this coordinator: {reason}"))
        })
    }

    /// Why a child site, or one of its descendants, has no open row stream. None if the site itself is offline.
    fn explain_missing_row_stream(&self, site: &str, now: u64) -> Option<String> {
        let child = self.find_child_leading_to(site)?;
        let is_direct_child = child == site;

        let Some(registered) = self.find_registered_site(child).filter(|child| child.is_responsive(now)) else {
            if is_direct_child {
                return None;
            }
            let last_seen = format_stall_time(self.last_seen_ms(child));
            return Some(format!("its rows pass through site `{child}`, which is offline since {last_seen}"));
        };

        if !is_direct_child && !registered.descendants.get(site)?.is_connected() {
            return None;
        }
        Some("it is connected, but its part of the job is not sending rows".to_string())
    }

    /// The direct child of this coordinator that is `site`, or has it as a descendant.
    fn find_child_leading_to(&self, site: &str) -> Option<&str> {
        for (child, record) in &self.meta.sites {
            let is_descendant = is_within(site, child) && record.sites.contains_key(site);
            if child == site || is_descendant {
                return Some(child.as_str());
            }
        }
        None
    }

    /// Applies only to a job that has no input but its sites.
    fn detect_all_sites_offline(
        &self,
        parts: &[JobAtSite<'_>],
        execution: &JobExecution,
        now: u64,
    ) -> Option<StallReason> {
        let depends_on_sites = !execution.runs_only_at_sites() && !execution.plan.operators.iter().any(is_local_source);
        if !depends_on_sites || self.is_in_reconnect_grace_period() || !parts.iter().all(|part| part.is_offline) {
            return None;
        }

        let last_seen_ms = parts.iter().map(|part| self.last_seen_ms(part.site)).max()?;
        if now.abs_diff(last_seen_ms) < RECONNECT_MS {
            return None;
        }

        let last_seen = format_stall_time(last_seen_ms);
        let message = match parts {
            [only] => format!("waits for site `{}`, which is offline since {last_seen}", only.site),
            _ => format!("waits for its {} sites, which are all offline since {last_seen}", parts.len()),
        };
        Some(StallReason::new(StallKind::Site, "all", message))
    }

    fn detect_stop_blocked_by_offline_sites(
        &self,
        job: &JobRecord,
        execution: &JobExecution,
        now: u64,
    ) -> Option<StallReason> {
        let awaits_sites = matches!(execution.end, JobEndPhase::AwaitsSites { .. });
        if !awaits_sites || self.find_sites_awaited_by_stopping_job(job, now).offline.is_empty() {
            return None;
        }
        Some(StallReason::new(StallKind::Site, "unsent", job.reason.clone()))
    }
}
