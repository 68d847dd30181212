//! Site connections: a site connects, reports its state, and goes offline.
//!
//! A site name belongs to one machine. At each start a site sends the id of its previous start. If that is not the last
//! known start, the site is another machine: a copy of the disk, or a duplicate name. It is refused while the original
//! is connected, because their reports and rows would get mixed up.

use super::losses::{self, GrownLossCounter};
use super::validation::parse_descendant_sites;
use super::{RegisteredSite, SiteRegistry};
use crate::leader::core::effects::LeaderEffect;
use crate::leader::core::outbox::Outbox;
use crate::leader::mailbox::SiteChannel;
use crate::leader::site_list::SiteListSize;
use crate::meta::access::member_id;
use crate::meta::{ClusterMetadata, MetaCommand, SiteRecord};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::placement::{Tier, is_within};
use ef_proto::wire::generated::control::{SiteHello, SiteJob, SiteState};
use ef_tls::MemberRole;
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;

impl SiteRegistry {
    /// Refuses a new site that would not fit into the list that this coordinator reports to its own parent.
    pub fn check_site_list_capacity(&self, hello: &SiteHello, meta: &ClusterMetadata) -> Result<(), Error> {
        if self.sites.contains_key(&hello.site) || meta.sites.contains_key(&hello.site) {
            return Ok(());
        }

        // Registered sites count before their records are committed, because many may connect at once.
        let registered = self.sites.iter().map(|(name, site)| (name, &site.record));
        let unregistered = meta.sites.iter().filter(|(name, _)| !self.sites.contains_key(*name));
        let mut size = SiteListSize::default();
        size.add_site(&hello.site, &hello.labels);
        for (name, record) in registered.chain(unregistered) {
            size.add_site(name, &record.labels);
            record.sites.iter().for_each(|(name, descendant)| size.add_site(name, &descendant.labels));
        }

        let Some(excess) = size.describe_excess() else { return Ok(()) };
        Err(Error::new(ErrorCode::Conflict, format!("with site `{}`, its parent would have {excess}", hello.site)))
    }

    /// Accepts the connection of a site whose Hello is valid, and sends the site its job list.
    pub fn register_site(
        &mut self,
        hello: SiteHello,
        tier: Tier,
        link: SiteChannel,
        meta: &ClusterMetadata,
        outbox: &mut Outbox,
        now: u64,
    ) -> Result<(), Error> {
        let name = hello.site.clone();
        let previous = self.sites.get(&name).map(|site| &site.record).or_else(|| meta.sites.get(&name));
        let is_same_machine = previous.is_none_or(|previous| is_from_same_machine(&hello, previous));
        let member = meta.access.members.get(&member_id(MemberRole::Site, &name));
        let fixed_labels = member.map(|member| member.labels.clone()).unwrap_or_default();
        let mut record = SiteRecord { fixed_labels, ..build_record_from_hello(hello, tier, previous, now) };
        if CLUSTER && let Some(previous) = previous {
            record.former_jobs = meta.list_former_jobs(&name, previous, &record);
        }

        let site = self.sites.entry(name.clone()).or_insert_with(|| RegisteredSite::new(record.clone(), now));
        if !is_same_machine && site.link.is_some() {
            site.clone_refused_ms = Some(now);
            let message = format!(
                "site `{name}` is connected from another machine, and a name must be unique; give this \
                 machine a different --site name, or stop the other machine if this one replaces it"
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        site.close_link(ErrorCode::Unavailable, "the site has reconnected on a new stream", outbox);
        *site = RegisteredSite {
            link: Some(link),
            last_report: site.last_report.take(),
            descendants: std::mem::take(&mut site.descendants),
            ..RegisteredSite::new(record, now)
        };

        if meta.sites.get(&name) != Some(&site.record) {
            site.propose_record(&name, outbox);
        }
        site.send_job_list_if_changed(&name, meta, outbox);
        Ok(())
    }

    /// Returns the counters of lost rows that have grown since the site's previous report.
    pub fn record_site_report(
        &mut self,
        name: &str,
        link: &SiteChannel,
        mut report: SiteState,
        meta: &ClusterMetadata,
        outbox: &mut Outbox,
        now: u64,
    ) -> Result<Vec<GrownLossCounter>, Error> {
        let Some(site) = self.sites.get_mut(name).filter(|site| site.link.as_ref() == Some(link)) else {
            return Err(Error::new(ErrorCode::Conflict, "the site has reconnected on a new stream"));
        };
        site.last_seen_ms = now;
        if report.is_heartbeat {
            site.sends_heartbeats = true;
            return Ok(Vec::new());
        }

        let previous_record = site.record.clone();
        let previous_report = site.last_report.take();
        let previous_jobs = previous_report.as_ref().map_or(&previous_record.jobs, |previous| &previous.jobs);
        losses::accumulate_loss_totals(previous_jobs, &mut report.jobs);
        site.update_descendants_from_report(name, &mut report);
        site.last_report = Some(report);

        if site.must_persist_last_report(now) {
            site.copy_last_report_to_record(round_down_to_hour(now));
        }
        if site.record != previous_record {
            site.propose_record(name, outbox);
        }

        losses::report_new_loss_messages((name, &site.record), previous_jobs, site.reported_jobs(), meta, outbox, now);
        // The report may name a job that has already ended at this coordinator.
        site.send_job_list_if_changed(name, meta, outbox);
        Ok(losses::list_grown_loss_counters((name, &site.record), previous_jobs, site.reported_jobs(), meta))
    }

    /// Returns false if `link` is no longer the site's connection.
    pub fn mark_site_disconnected(&mut self, name: &str, link: &SiteChannel, outbox: &mut Outbox, now: u64) -> bool {
        let Some(site) = self.sites.get_mut(name).filter(|site| site.link.as_ref() == Some(link)) else { return false };
        site.mark_offline(name, outbox, now);
        true
    }

    /// Returns false if the site was not connected.
    pub fn disconnect_revoked_site(&mut self, name: &str, outbox: &mut Outbox, now: u64) -> bool {
        let Some(site) = self.sites.get_mut(name).filter(|site| site.link.is_some()) else { return false };
        site.close_link(ErrorCode::Denied, "this site has been revoked", outbox);
        site.mark_offline(name, outbox, now);
        true
    }

    /// If the site has connected since its deletion was proposed, it reconnects as a new site.
    pub fn forget_deleted_site(&mut self, name: &str, outbox: &mut Outbox) {
        if let Some(mut site) = self.sites.remove(name) {
            site.close_link(ErrorCode::Unavailable, "this site was deleted", outbox);
        }
    }

    /// Makes all sites reconnect when the leader changes.
    pub fn disconnect_and_forget_all(&mut self, outbox: &mut Outbox) {
        for site in self.sites.values_mut() {
            site.close_link(ErrorCode::Unavailable, "the leader has changed", outbox);
        }
        *self = SiteRegistry::default();
    }

    /// Returns whether workers must be notified. They need the deleted sites, so that sources free the data kept for
    /// them, and whether all sites are offline: then the local network may have failed, so event time keeps waiting.
    pub fn refresh_status_for_workers(&mut self, meta: &ClusterMetadata) -> bool {
        let deleted: Vec<String> = meta.all_deleted_sites().into_iter().cloned().collect();
        let was_all_offline = self.announced_all_offline;
        let has_changed = self.refresh_all_offline_flag(meta) != was_all_offline || deleted != self.announced_deleted;

        self.announced_deleted = deleted;
        has_changed
    }

    /// Returns whether all sites are offline, for a message to workers. Always false with a single site, because a
    /// network failure then looks the same as a site failure.
    pub fn refresh_all_offline_flag(&mut self, meta: &ClusterMetadata) -> bool {
        self.announced_all_offline = meta.sites.len() > 1 && self.sites.values().all(|site| site.link.is_none());
        self.announced_all_offline
    }
}

impl RegisteredSite {
    fn new(record: SiteRecord, now: u64) -> RegisteredSite {
        RegisteredSite {
            record,
            link: None,
            connected_ms: now,
            last_seen_ms: now,
            sent_job_list: None,
            last_report: None,
            clone_refused_ms: None,
            sends_heartbeats: false,
            descendants: BTreeMap::new(),
        }
    }

    /// Takes the site's descendants (its own sites, and theirs) out of its report. Their names and tiers go into the
    /// durable record; their statuses stay in memory.
    fn update_descendants_from_report(&mut self, name: &str, report: &mut SiteState) {
        let record = &mut self.record;
        let descendant_tiers: BTreeSet<Tier> = report.tiers.iter().filter_map(|tier| Tier::parse(tier)).collect();
        // A report may omit the list of descendants. The known ones then remain, unless no tier has any.
        if let Some(descendants) = report.below.take() {
            record.sites = parse_descendant_sites(name, record.tier, descendants);
            // The site gets no jobs for a label that contradicts its token, so windows must not wait for such a descendant.
            for site in record.sites.values_mut() {
                site.labels.retain(|key, value| record.fixed_labels.get(key).is_none_or(|fixed| fixed == value));
            }
        } else if descendant_tiers.is_empty() {
            record.sites.clear();
        }

        record.below = descendant_tiers.into_iter().filter(|tier| *tier < record.tier).collect();
        record.deleted =
            report.deleted.iter().filter(|deleted| *deleted != name && is_within(deleted, name)).cloned().collect();
        self.descendants = std::mem::take(&mut report.statuses)
            .into_iter()
            .filter(|status| record.sites.contains_key(&status.name))
            .map(|status| (status.name.clone(), status))
            .collect();
    }

    /// A new state or revision of a job is written to the replicated log immediately. Most changes of counters are only
    /// written hourly, and when the site disconnects.
    fn must_persist_last_report(&self, now: u64) -> bool {
        self.record.seen_ms < round_down_to_hour(now)
            || !have_same_jobs_and_states(&self.record.jobs, self.reported_jobs())
            || losses::must_persist_loss_totals(&self.record.jobs, self.reported_jobs())
    }

    fn copy_last_report_to_record(&mut self, seen_ms: u64) {
        self.record.seen_ms = self.record.seen_ms.max(seen_ms);
        if let Some(report) = &self.last_report {
            self.record.jobs = report.jobs.clone();
            self.record.free_bytes = report.free_bytes;
        }
    }

    fn propose_record(&self, name: &str, outbox: &mut Outbox) {
        outbox.propose(MetaCommand::Site { name: name.to_string(), site: self.record.clone() });
    }

    fn mark_offline(&mut self, name: &str, outbox: &mut Outbox, now: u64) {
        self.link = None;
        self.last_seen_ms = now;
        self.copy_last_report_to_record(now);
        self.propose_record(name, outbox);
    }

    fn close_link(&mut self, code: ErrorCode, reason: &str, outbox: &mut Outbox) {
        if let Some(link) = self.link.take() {
            outbox.push(LeaderEffect::SendToSite { channel: link, update: Err(Error::new(code, reason)) });
        }
    }
}

/// Each start of a site's process has a new boot id.
fn is_from_same_machine(hello: &SiteHello, known: &SiteRecord) -> bool {
    let is_same_process = hello.boot == known.boot;
    let is_next_start = hello.before == known.boot;
    is_same_process || is_next_start
}

fn build_record_from_hello(hello: SiteHello, tier: Tier, previous: Option<&SiteRecord>, now: u64) -> SiteRecord {
    let SiteHello { labels, version, boot, before, .. } = hello;
    let seen_ms = round_down_to_hour(now).max(previous.map_or(0, |previous| previous.seen_ms));

    match previous {
        Some(previous) => SiteRecord { tier, labels, version, boot, before, seen_ms, ..previous.clone() },
        None => SiteRecord {
            tier,
            labels,
            version,
            boot,
            before,
            seen_ms,
            first_seen_ms: now,
            fixed_labels: BTreeMap::new(),
            former_jobs: BTreeSet::new(),
            below: Default::default(),
            deleted: Default::default(),
            jobs: Vec::new(),
            free_bytes: 0,
            sites: BTreeMap::new(),
        },
    }
}

fn have_same_jobs_and_states(old: &[SiteJob], new: &[SiteJob]) -> bool {
    old.len() == new.len()
        && old
            .iter()
            .zip(new)
            .all(|(old, new)| old.job == new.job && old.revision == new.revision && old.state == new.state)
}

fn round_down_to_hour(time_ms: u64) -> u64 {
    time_ms - time_ms % HOUR_MS
}
