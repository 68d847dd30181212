//! The descendants of this coordinator's child sites, such as the gateways of a region. Their status is relayed by the child,
//! and kept in memory only.

use super::super::LeaderCore;
use super::KnownSite;
use crate::meta::{DescendantSite, JobRecord};
use crate::stall::since;
use ef_proto::placement::is_within;
use ef_proto::wire::generated::control::Site;

impl KnownSite {
    /// Whether the statuses of the site's descendants are current.
    fn relays(&self, now: u64) -> bool {
        self.link.is_some() && !self.is_silent(now)
    }
}

impl LeaderCore {
    /// The entries of a child site's descendants in the list of sites.
    pub(super) fn descendants(&self, child: &Site) -> Vec<Site> {
        let known = self.sites.known.get(&child.name);
        let Some(record) = known.map(|known| &known.site).or_else(|| self.meta.sites.get(&child.name)) else {
            return Vec::new();
        };

        let show = |(name, DescendantSite { tier, labels }): (&String, &DescendantSite)| {
            let mut site = known.and_then(|known| known.statuses.get(name)).cloned().unwrap_or_default();
            if site.state.is_empty() || site.is_connected() {
                site.seen_at_ms = child.seen_at_ms;
            }
            if site.state.is_empty() || !child.is_connected() {
                site.state = "UNKNOWN".into();
            }
            if site.parent.is_empty() {
                site.parent.clone_from(&child.name);
            }
            site.jobs.retain(|job| self.caller.sees(&job.name));
            Site { name: name.clone(), tier: tier.name().into(), labels: labels.clone(), ..site }
        };
        record.sites.iter().map(show).collect()
    }

    /// How many descendants of these child sites should run a job, and how many of them are connected and running it.
    pub(super) fn descendants_with<'a>(&self, job: &JobRecord, children: impl Iterator<Item = &'a str>) -> (u32, u32) {
        let Some(part) = &job.part else { return (0, 0) };
        let mut wanted = 0;
        let mut running = 0;
        for child in children.filter_map(|name| self.sites.known.get(name)) {
            for site in child.statuses.values() {
                let Some(there) = site.jobs.iter().find(|there| there.job == part.job.0 && there.wanted > 0) else {
                    continue;
                };
                wanted += 1;
                running += u32::from(child.relays(self.ticked_ms) && site.is_connected() && there.state == "RUNNING");
            }
        }
        (wanted, running)
    }

    /// Why a child site with an open connection is stalled, if its heartbeats are overdue.
    pub(in super::super) fn silence(&self, name: &str, now: u64) -> Option<String> {
        let known = self.sites.known.get(name).filter(|known| known.is_silent(now))?;
        Some(format!("no heartbeat since {}; it is frozen, or its link is down or overloaded", since(known.seen_ms)))
    }

    /// Why a site has no open row stream. None if the site itself is offline.
    pub(in super::super) fn without_stream(&self, name: &str, now: u64) -> Option<String> {
        let starting = || "it is connected, but its part of the job is not sending rows".to_string();
        let (child, _) = self
            .meta
            .sites
            .iter()
            .find(|(child, site)| *child == name || is_within(name, child) && site.sites.contains_key(name))?;

        match self.sites.known.get(child) {
            Some(known) if known.relays(now) && child == name => Some(starting()),
            Some(known) if known.relays(now) => {
                known.statuses.get(name).filter(|site| site.is_connected()).map(|_| starting())
            }
            _ if child == name => None,
            _ => Some(format!(
                "its rows pass through site `{child}`, which is offline since {}",
                since(self.seen_ms(child))
            )),
        }
    }
}

/// A site that has moved between this coordinator and one of its children is known to both. Keeps the more recent entry.
pub(super) fn remove_former_entries(sites: &mut Vec<Site>) {
    let is_nested_child = |site: &&Site| site.parent.is_empty() && site.name.contains('/');
    if sites.iter().all(|site| site.parent.is_empty()) {
        return;
    }

    for name in sites.iter().filter(is_nested_child).map(|site| site.name.clone()).collect::<Vec<_>>() {
        let entries = sites.iter().filter(|site| site.name == name);
        let latest = entries.max_by_key(|site| (site.is_connected(), site.seen_at_ms)).map(|site| site.parent.clone());
        sites.retain(|site| site.name != name || Some(&site.parent) == latest.as_ref());
    }
}
