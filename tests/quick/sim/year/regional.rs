//! A regional site between the cloud and the gateways of one geographic region. It runs no operators: it relays their
//! rows and reports their status, and the cloud knows them only through it.

use super::revisions;
use super::world::{SITES, SimFleet};
use ef_coordinator::leader::{LeaderRequest, SiteChannel, SiteJobListUpdate};
use ef_proto::wire::generated::control::{Site, SiteBelow, SiteHello, SiteJob, SiteState, SitesBelow};
use tokio::sync::watch;

/// The name of the regional site, and the index of the geographic region whose gateways connect to it.
pub const REGION: &str = "south";
pub const BELOW_REGION: usize = 1;

type RegionLink = (SiteChannel, watch::Receiver<SiteJobListUpdate>);

#[derive(Default)]
pub struct SimRegionalSite {
    pub link: Option<RegionLink>,
    /// Number of active faults that cut its link to the cloud.
    pub cuts: u32,
}

impl SimFleet {
    /// Connects the regional site if it is not connected. None while its link is cut.
    pub fn dial_region(&mut self) -> Option<RegionLink> {
        if self.region.link.is_none() && self.region.cuts == 0 {
            let (link, told) = SiteChannel::new();
            let hello = SiteHello { site: REGION.into(), tier: "regional".into(), ..SiteHello::default() };
            self.cloud
                .ask(LeaderRequest::SiteHello { hello, link: link.clone() }, self.now)
                .expect("the region is welcome");
            self.region.link = Some((link, told));
            self.report_region();
        }
        self.region.link.clone()
    }

    pub fn cut_region(&mut self) {
        self.region.cuts += 1;
        let Some((link, _)) = self.region.link.take() else { return };
        self.cloud.ask(LeaderRequest::SiteLost { site: REGION.into(), link }, self.now).expect("it is heard");
        (0..SITES).filter(|site| revisions::region_of(*site) == BELOW_REGION).for_each(|site| self.hang_up(site));
    }

    pub fn report_region(&mut self) {
        let Some((link, _)) = self.region.link.clone() else { return };
        let (mut state, mut below) = (SiteState { tiers: vec!["gateway".into()], ..SiteState::default() }, Vec::new());
        for (site, place) in self.places.iter().enumerate().filter(|(_, place)| place.is_below_region()) {
            let name = place.name.clone();
            if place.is_deleted {
                state.deleted.push(name);
                continue;
            }
            let job = self.job_report(site);
            // The region's own job is stalled for the reason of its first stalled gateway.
            if let Some(job) =
                job.as_ref().filter(|_| place.is_connected() && state.jobs.iter().all(|job| job.reason.is_empty()))
            {
                let reason =
                    if job.reason.is_empty() { String::new() } else { format!("site `{name}`: {}", job.reason) };
                state.jobs = vec![SiteJob { reason, ..job.clone() }];
            }
            below.push(SiteBelow {
                name: name.clone(),
                tier: "gateway".into(),
                labels: revisions::labels(BELOW_REGION),
            });
            let link = if place.is_connected() { "CONNECTED" } else { "AWAY" };
            state.statuses.push(Site { name, state: link.into(), jobs: job.into_iter().collect(), ..Site::default() });
        }
        state.below = Some(SitesBelow { sites: below });
        self.cloud.ask(LeaderRequest::SiteState { site: REGION.into(), link, state }, self.now).expect("it is heard");
    }
}
