//! Handles a site (a child coordinator) that connects, reports or disconnects, and passes on what workers and jobs need
//! to know of it.

use crate::leader::core::LeaderCore;
use crate::leader::core::sites::validate_site_hello;
use crate::leader::mailbox::SiteChannel;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::wire::generated::control::{SiteHello, SiteState};

impl LeaderCore {
    pub(super) fn handle_site_connected(&mut self, hello: SiteHello, link: SiteChannel, now: u64) -> Result<(), Error> {
        let tier = validate_site_hello(&hello, &self.config)?;
        self.view().access_control().check_site_may_connect(&hello, tier)?;
        let has_parent = !self.config.site.is_empty();
        if CLUSTER && has_parent {
            self.sites.check_site_list_capacity(&hello, &self.meta)?;
        }

        self.sites.register_site(hello, tier, link, &self.meta, &mut self.outbox, now)?;
        self.notify_workers_of_site_changes();
        Ok(())
    }

    pub(super) fn handle_site_report(
        &mut self,
        site: &str,
        link: &SiteChannel,
        report: SiteState,
        now: u64,
    ) -> Result<(), Error> {
        let new_losses = self.sites.record_site_report(site, link, report, &self.meta, &mut self.outbox, now)?;

        // `efctl why` reports the rows that a site loses here too.
        for loss in new_losses {
            if let Some(execution) = self.executions.get_mut(&loss.job_id) {
                execution.diagnostics.record_loss_time(loss.counter, now);
            }
        }
        Ok(())
    }

    pub(super) fn handle_site_disconnected(&mut self, site: &str, link: &SiteChannel, now: u64) {
        let was_connected = self.sites.mark_site_disconnected(site, link, &mut self.outbox, now);
        if was_connected {
            self.notify_workers_of_site_changes();
        }
    }

    pub(super) fn notify_workers_of_site_changes(&mut self) {
        let has_changed = self.sites.refresh_status_for_workers(&self.meta);
        if has_changed {
            self.send_welcome_to_all_workers();
        }
    }
}
