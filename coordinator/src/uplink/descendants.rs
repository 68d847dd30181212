//! What a site reports to its parent about its own descendants.

use super::reconciler::SiteReportDetails;
use ef_proto::status::SiteStatus;
use ef_proto::wire::generated::control::{ListSitesResponse, Site, SiteBelow, SiteJob};
use std::collections::BTreeSet;

/// Maximum number of job entries in the statuses of one report, counting each site as one more. At most about 1 kB each,
/// they stay well below the parent's limit for a report.
const ENTRIES_MAX: usize = 10_000;

pub(super) fn report(ListSitesResponse { mut sites, deleted }: ListSitesResponse) -> SiteReportDetails {
    let tiers: BTreeSet<String> =
        sites.iter().flat_map(|site| site.tiers.iter().chain([&site.tier])).cloned().collect();
    let named =
        |site: &Site| SiteBelow { name: site.name.clone(), tier: site.tier.clone(), labels: site.labels.clone() };
    let below = sites.iter().map(named).collect();
    let entries = |site: &Site| 1 + site.jobs.len();

    if sites.iter().map(entries).sum::<usize>() > ENTRIES_MAX {
        let is_healthy =
            |site: &Site| site.status() == SiteStatus::Connected && site.jobs.iter().all(|job| job.reason.is_empty());
        let (healthy, unhealthy): (Vec<Site>, Vec<Site>) = sites.into_iter().partition(is_healthy);
        let mut sum = 0;
        let fits = |site: &Site| {
            sum += entries(site);
            sum <= ENTRIES_MAX
        };
        sites = unhealthy.into_iter().chain(healthy).take_while(fits).collect();
    }

    let statuses = sites.into_iter().map(status).collect();
    SiteReportDetails { tiers: tiers.into_iter().collect(), deleted, below, statuses, ..SiteReportDetails::default() }
}

/// Omits what the parent knows otherwise or does not need.
fn status(site: Site) -> Site {
    let brief = |mut job: SiteJob| {
        job.losses.iter_mut().for_each(|losses| losses.said.clear());
        SiteJob { counted: None, kept: None, holdings: None, ..job }
    };

    Site {
        // A connected site is always seen now, which would make every report differ from the last.
        seen_at_ms: if site.is_connected() { 0 } else { site.seen_at_ms },
        jobs: site.jobs.into_iter().map(brief).collect(),
        name: site.name,
        state: site.state,
        version: site.version,
        free_bytes: site.free_bytes,
        parent: site.parent,
        clock_offset_ms: site.clock_offset_ms,
        ..Site::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_sites_are_reported_however_many_sites_there_are() {
        let site = |number: usize| Site {
            name: format!("north/{number}"),
            state: if number == 2 * ENTRIES_MAX - 1 { "AWAY" } else { "CONNECTED" }.into(),
            ..Site::default()
        };
        let report = report(ListSitesResponse { sites: (0..2 * ENTRIES_MAX).map(site).collect(), deleted: vec![] });
        assert_eq!((report.below.len(), report.statuses.len()), (2 * ENTRIES_MAX, ENTRIES_MAX));
        assert_eq!(report.statuses[0].state, "AWAY");
    }
}
