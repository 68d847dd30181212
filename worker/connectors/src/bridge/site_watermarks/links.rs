//! The periodic check of the child sites' connections, so that a source's watermark does not wait forever for a site
//! that is offline or deleted. Each site is one partition. A site marked as behind is left out until it has caught up.

use super::partition::SitePartition;
use super::{SiteLinkStatus, SiteWatermarks, TOLERATED_LAG_MS};
use crate::PollResult;

impl SiteWatermarks {
    /// Called periodically: stops waiting for sites that were offline for too long.
    /// `is_any_site_connected` covers all inputs of the job.
    pub fn check_site_links(
        &mut self,
        now_ms: i64,
        is_any_site_connected: bool,
        link_status: impl Fn(&str) -> SiteLinkStatus,
    ) {
        if !self.offline_sites.is_check_due(now_ms) {
            return;
        }

        let links: Vec<(String, SiteLinkStatus)> = self
            .partitions
            .iter()
            .filter(|(_, partition)| partition.is_open())
            .map(|(site, _)| (site.clone(), link_status(site)))
            .collect();
        self.offline_sites.update_offline_times(
            now_ms,
            links.iter().map(|(site, link)| (site, link.is_connected)),
            is_any_site_connected,
        );
        for (site, link) in &links {
            self.apply_link_status(site, *link, now_ms);
        }

        self.report_late_rows_of_drained_sites(now_ms);

        // No watermark has arrived, so only an exhausted backlog can end the catch-up here.
        let is_near_other_inputs = false;
        self.reattach_if_caught_up(is_near_other_inputs, None);

        if self.should_become_idle(now_ms, link_status) {
            self.is_idle = true;
            self.events.push_back(PollResult::Idle);
            self.merger.mark_task_idle();
        }
    }

    /// A source without open partitions becomes idle, once the startup period has ended.
    fn should_become_idle(&self, now_ms: i64, link_status: impl Fn(&str) -> SiteLinkStatus) -> bool {
        if !self.uses_site_watermarks || self.is_idle {
            return false;
        }
        if self.partitions.values().any(SitePartition::is_open) {
            return false;
        }

        // If all known child sites were deleted, event time does not wait for more sites to connect.
        let are_all_gone = !self.partitions.is_empty() && self.partitions.keys().all(|site| link_status(site).is_gone);
        are_all_gone || now_ms >= self.startup_end_ms
    }

    fn report_late_rows_of_drained_sites(&mut self, now_ms: i64) {
        for partition in self.partitions.values_mut() {
            // Report the site's late rows now: its backlog is read, but it may never catch up with the other sites.
            let is_drained = partition.is_fully_read || !partition.is_open();
            if is_drained && partition.recent_late_rows_report(now_ms).is_none() {
                partition.report_late_rows(now_ms);
            }
        }
    }

    fn apply_link_status(&mut self, site: &str, link: SiteLinkStatus, now_ms: i64) {
        let Some(partition) = self.partitions.get_mut(site) else { return };

        let is_first_watermark_overdue =
            partition.joined_ms.is_some_and(|joined_ms| now_ms.saturating_sub(joined_ms) >= TOLERATED_LAG_MS);
        if is_first_watermark_overdue || self.offline_sites.has_timed_out(site) {
            partition.mark_behind();
        }
        partition.is_fully_read = link.is_connected && !link.has_backlog;

        if link.is_gone {
            self.close_partition(site);
        } else {
            self.emit_watermark_if_changed(site);
        }
    }
}
