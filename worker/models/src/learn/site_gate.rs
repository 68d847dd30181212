//! The promotion gate of a federated model. The cloud has no rows, so the sites validate each version, and it adds up their
//! evidence. It also finds the outlying sites, whose sums and evidence are left out.

use super::federated::SiteSums;
use super::gate::GateEvidence;
use super::site_levels::{SiteLevels, find_outlying_sites};
use ef_registry::changes::GateVerdict;
use std::collections::BTreeMap;

/// With more undecided versions, the oldest is decided without further evidence.
const UNDECIDED_MAX: usize = 64;

/// What a site reports to the gate, beside its sums.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteValidation {
    /// The version that the evidence is for. 0: none, or the site's own model if its input has ended.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(message, required, tag = "2")]
    pub evidence: GateEvidence,
    #[prost(bool, tag = "3")]
    pub has_ended: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SiteRecord {
    #[prost(message, required, tag = "1")]
    levels: SiteLevels,
    /// None if the site runs a release or revision without a gate.
    #[prost(message, optional, tag = "2")]
    validation: Option<SiteValidation>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct UndecidedVersion {
    #[prost(message, required, tag = "1")]
    evidence: GateEvidence,
    /// When its first evidence arrived.
    #[prost(int64, tag = "2")]
    since_ms: i64,
}

/// The state of the gate in the cloud.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteGate {
    #[prost(btree_map = "string, message", tag = "1")]
    sites: BTreeMap<String, SiteRecord>,
    /// See [`find_outlying_sites`].
    #[prost(btree_map = "string, uint32", tag = "2")]
    pub outlying: BTreeMap<String, u32>,
    #[prost(btree_map = "uint32, message", tag = "3")]
    undecided: BTreeMap<u32, UndecidedVersion>,
}

fn decide(evidence: &GateEvidence) -> GateVerdict {
    evidence.find_objection().map_or(GateVerdict::Passed, GateVerdict::Failed)
}

impl SiteGate {
    /// Takes the levels and the validation out of a site's sums.
    pub fn record_report(&mut self, site: &str, sums: &mut SiteSums, now_ms: i64) {
        let validation = sums.validation.take();
        let record = SiteRecord { levels: sums.levels.take().unwrap_or_default(), validation: validation.clone() };
        let previous = self.sites.insert(site.into(), record).and_then(|record| record.validation);
        self.compare_sites();

        let Some(SiteValidation { version, evidence, .. }) = validation else { return };
        let is_new = version != 0 && previous.is_none_or(|previous| previous.version != version);
        if is_new && !self.outlying.contains_key(site) {
            let first = UndecidedVersion { evidence: GateEvidence::default(), since_ms: now_ms };
            self.undecided.entry(version).or_insert(first).evidence.merge(&evidence);
        }
        if self.undecided.len() > UNDECIDED_MAX {
            self.undecided.pop_first();
        }
    }

    pub fn remove_sites(&mut self, is_deleted: impl Fn(&str) -> bool) {
        self.sites.retain(|site, _| !is_deleted(site));
        self.compare_sites();
    }

    fn compare_sites(&mut self) {
        self.outlying =
            find_outlying_sites(&Vec::from_iter(self.sites.iter().map(|(name, site)| (name.as_str(), &site.levels))));
    }

    fn list_validations(&self) -> impl Iterator<Item = &SiteValidation> {
        let usual = self.sites.iter().filter(|(name, _)| !self.outlying.contains_key(*name));
        usual.filter_map(|(_, site)| site.validation.as_ref())
    }

    /// The verdict for a version that is merged now. Once no site runs, the evidence for their own models has to decide.
    pub fn decide_new_version(&self, has_input_ended: bool) -> GateVerdict {
        if self.list_validations().next().is_none() {
            return GateVerdict::Passed;
        }
        if !has_input_ended && self.list_validations().any(|site| !site.has_ended) {
            return GateVerdict::Pending;
        }

        let mut evidence = GateEvidence::default();
        self.list_validations().for_each(|site| evidence.merge(&site.evidence));
        decide(&evidence)
    }

    /// The newest version that all running sites have validated, or for which the others have had `wait_ms`.
    pub fn find_due_version(&self, wait_ms: u64, now_ms: i64) -> Option<u32> {
        let validated_by_all = self.list_validations().filter(|site| !site.has_ended).map(|site| site.version).min();
        let is_due = |(version, undecided): &(&u32, &UndecidedVersion)| {
            validated_by_all.is_none_or(|all| all >= **version) || now_ms.abs_diff(undecided.since_ms) >= wait_ms
        };

        let overflowing = self.undecided.first_key_value().filter(|_| self.undecided.len() >= UNDECIDED_MAX);
        self.undecided.iter().rfind(is_due).or(overflowing).map(|(version, _)| *version)
    }

    /// Decides about a version, which supersedes the older ones.
    pub fn decide_version(&mut self, version: u32) -> GateVerdict {
        let undecided = self.undecided.remove(&version).unwrap_or_default();
        self.undecided.retain(|other, _| *other > version);
        decide(&undecided.evidence)
    }

    pub fn heap_bytes(&self) -> usize {
        self.sites.values().map(|site| size_of::<SiteRecord>() + site.levels.heap_bytes()).sum()
    }
}
