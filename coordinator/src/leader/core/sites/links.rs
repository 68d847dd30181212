//! Site connections: a site connects, reports its state, and goes offline.
//!
//! A site name belongs to one machine. At each start a site sends the id of its previous start. If that is not the last
//! known start, the site is another machine: a copy of the disk, or a duplicate name. It is refused while the original
//! is connected, because their reports and rows would get mixed up.

use super::super::losses::{add_up, grown_losses, must_be_logged, new_loss_messages};
use super::super::site_validation::sites_below;
use super::super::{LeaderCore, LeaderEffect};
use super::{KnownSite, Result, SiteConnections};
use crate::leader::mailbox::SiteChannel;
use crate::meta::{self, MetaCommand};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{Tier, is_within};
use ef_proto::wire::generated::control::{SiteHello, SiteJob, SiteState};
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;

impl KnownSite {
    /// Copies the durable fields of an edge site's last report into its stored record, `site`.
    fn remember(&self, site: &mut meta::SiteRecord, seen_ms: u64) {
        site.seen_ms = site.seen_ms.max(seen_ms);
        if let Some(state) = &self.state {
            (site.jobs, site.free_bytes) = (state.jobs.clone(), state.free_bytes);
        }
    }
}

impl LeaderCore {
    pub(super) fn site_connected(&mut self, hello: SiteHello, link: SiteChannel, now: u64) -> Result<()> {
        let tier = self.check_site(&hello)?;
        let SiteHello { site: name, labels, version, boot, before, .. } = hello;
        let remembered = self.sites.known.get(&name).map(|known| &known.site).or_else(|| self.meta.sites.get(&name));
        let hour_ms = now - now % HOUR_MS;

        let site = meta::SiteRecord {
            tier,
            labels,
            version,
            first_seen_ms: remembered.map_or(now, |site| site.first_seen_ms),
            seen_ms: remembered.map_or(hour_ms, |site| site.seen_ms.max(hour_ms)),
            boot,
            before,
            below: remembered.map(|site| site.below.clone()).unwrap_or_default(),
            deleted: remembered.map(|site| site.deleted.clone()).unwrap_or_default(),
            jobs: remembered.map(|site| site.jobs.clone()).unwrap_or_default(),
            free_bytes: remembered.map(|site| site.free_bytes).unwrap_or_default(),
            sites: remembered.map(|site| site.sites.clone()).unwrap_or_default(),
        };

        // True if the connecting site is the known process, or a restart of it on the same machine; false for a clone.
        let follows = remembered.is_none_or(|site| site.boot == boot || site.boot == before);
        let known = self.sites.known.entry(name.clone()).or_insert_with(|| KnownSite {
            site: site.clone(),
            link: None,
            linked_ms: now,
            seen_ms: now,
            sent: None,
            state: None,
            refused_ms: None,
            sends_heartbeats: false,
            statuses: BTreeMap::new(),
        });

        if !follows && known.link.is_some() {
            known.refused_ms = Some(now);
            let message = format!(
                "site `{name}` is connected from another machine, and a name must be unique; give this \
                 machine a different --site name, or stop the other machine if this one replaces it"
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        (known.refused_ms, known.sends_heartbeats) = (None, false);
        (known.site, known.linked_ms, known.seen_ms, known.sent) = (site.clone(), now, now, None);
        if let Some(old) = known.link.replace(link) {
            let told = Err(Error::new(ErrorCode::Unavailable, "the site has reconnected on a new stream"));
            self.out.push(LeaderEffect::Tell { link: old, told });
        }
        if self.meta.sites.get(&name) != Some(&site) {
            self.propose(MetaCommand::Site { name: name.clone(), site });
        }

        self.notify_site(&name);
        self.notify_workers_of_sites();
        Ok(())
    }

    pub(super) fn site_reports(
        &mut self,
        name: &str,
        link: &SiteChannel,
        mut state: SiteState,
        now: u64,
    ) -> Result<()> {
        let known = self.sites.known.get_mut(name).filter(|known| known.link.as_ref() == Some(link));
        let known = known.ok_or_else(|| Error::new(ErrorCode::Conflict, "the site has reconnected on a new stream"))?;
        if state.is_heartbeat {
            (known.seen_ms, known.sends_heartbeats) = (now, true);
            return Ok(());
        }

        let below: BTreeSet<Tier> = state.tiers.iter().filter_map(|tier| Tier::parse(tier)).collect();
        let sites = match state.below.take() {
            Some(reported) => sites_below(name, known.site.tier, reported),
            None if below.is_empty() => BTreeMap::new(),
            None => known.site.sites.clone(),
        };
        let statuses = std::mem::take(&mut state.statuses).into_iter().filter(|site| sites.contains_key(&site.name));
        known.statuses = statuses.map(|site| (site.name.clone(), site)).collect();

        let is_below = |deleted: &&String| *deleted != name && is_within(deleted, name);
        let mut site = meta::SiteRecord {
            below: below.into_iter().filter(|tier| *tier < known.site.tier).collect(),
            deleted: state.deleted.iter().filter(is_below).cloned().collect(),
            sites,
            ..known.site.clone()
        };

        let before = known.state.as_ref().map_or(&known.site.jobs, |before| &before.jobs);
        add_up(before, &mut state.jobs);
        let new_losses = new_loss_messages(before, &state.jobs);
        let grown = grown_losses(before, &state.jobs);
        let hour_ms = now - now % HOUR_MS;
        let is_due = site.seen_ms < hour_ms
            || site.jobs.iter().map(stage).ne(state.jobs.iter().map(stage))
            || must_be_logged(&site.jobs, &state.jobs);
        (known.seen_ms, known.state) = (now, Some(state));
        if is_due {
            known.remember(&mut site, hour_ms);
        }
        if known.site != site {
            known.site = site.clone();
            self.propose(MetaCommand::Site { name: name.into(), site });
        }

        self.note_losses_at(name, new_losses, now);
        self.note_growth_at_site(grown, now);
        // Send the site its job list again, because its report may name a job that has already ended at this coordinator.
        self.notify_site(name);
        Ok(())
    }

    pub(super) fn site_lost(&mut self, name: String, link: &SiteChannel, now: u64) {
        let known = self.sites.known.get_mut(&name).filter(|known| known.link.as_ref() == Some(link));
        let Some(known) = known else { return };
        (known.link, known.seen_ms) = (None, now);
        let mut site = known.site.clone();
        known.remember(&mut site, now);
        known.site = site.clone();
        self.propose(MetaCommand::Site { name, site });
        self.notify_workers_of_sites();
    }

    /// Disconnects a site that was revoked.
    pub(in super::super) fn disconnect_revoked_site(&mut self, name: String, now: u64) {
        let Some(link) = self.sites.known.get(&name).and_then(|known| known.link.clone()) else { return };
        let told = Err(Error::new(ErrorCode::Denied, "this site has been revoked"));
        self.out.push(LeaderEffect::Tell { link: link.clone(), told });
        self.site_lost(name, &link, now);
    }

    /// Closes all site connections when a new leader starts, so that the sites reconnect.
    pub(in super::super) fn forget_links(&mut self) {
        let names: Vec<String> = self.sites.known.keys().cloned().collect();
        for name in names {
            self.end_link(&name, Error::new(ErrorCode::Unavailable, "the leader has changed"));
        }
        self.sites = SiteConnections::default();
    }

    fn end_link(&mut self, name: &str, reason: Error) {
        let Some(known) = self.sites.known.get_mut(name) else { return };
        self.out.extend(known.link.take().map(|link| LeaderEffect::Tell { link, told: Err(reason) }));
    }

    /// Forgets a deleted site. If it has connected since the deletion was proposed, it reconnects as a new site.
    pub(in super::super) fn site_deleted(&mut self, name: &str) {
        self.end_link(name, Error::new(ErrorCode::Unavailable, "this site was deleted"));
        self.sites.known.remove(name);
    }

    /// Notifies workers of deleted edge sites, so that sources free the data kept for them, and of whether all sites
    /// are offline. If all are, the local network may have failed, so event time keeps waiting for them.
    pub(in super::super) fn notify_workers_of_sites(&mut self) {
        let deleted: Vec<String> = self.meta.all_deleted_sites().into_iter().cloned().collect();
        let all_offline = self.are_all_offline();
        if deleted != self.sites.deleted || all_offline != self.sites.all_offline {
            (self.sites.deleted, self.sites.all_offline) = (deleted, all_offline);
            self.welcome_all();
        }
    }

    /// Whether all sites are offline. Always false with a single site, because a network failure then looks the same as
    /// a site failure.
    fn are_all_offline(&self) -> bool {
        self.meta.sites.len() > 1 && self.sites.known.values().all(|known| known.link.is_none())
    }

    /// Whether any edge site counts as connected. Sent to each worker when it connects.
    pub(in super::super) fn any_site_connected(&mut self) -> bool {
        self.sites.all_offline = self.are_all_offline();
        !self.sites.all_offline
    }
}

/// The fields of an edge site's job report whose changes are written to the replicated log immediately. The report's
/// counters are only written hourly, and when the site disconnects.
fn stage(part: &SiteJob) -> (&str, u32, &str) {
    (&part.job, part.revision, &part.state)
}
