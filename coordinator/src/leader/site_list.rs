//! Limits the list of descendants that a site reports. Its parent stores the list in one Raft entry.

use ef_proto::wire::generated::control::SitesBelow;
use std::collections::BTreeMap;

pub(super) const DESCENDANTS_MAX: usize = 10_000;

/// Earlier releases accept entries of only 1 MiB. The rest of that is for the site's own labels, its jobs, and the
/// names of deleted sites.
const LIST_KIB_MAX: usize = 900;

/// The JSON around a site's name, and around a label's key and value. Escapes are not counted.
const SITE_OVERHEAD_BYTES: usize = r#""":{"tier":"gateway","labels":{}},"#.len();
const LABEL_OVERHEAD_BYTES: usize = r#""":"","#.len();

#[derive(Default)]
pub(super) struct SiteListSize {
    sites: usize,
    bytes: usize,
}

impl SiteListSize {
    pub(super) fn add_site(&mut self, name: &str, labels: &BTreeMap<String, String>) {
        let label_bytes: usize = labels.iter().map(|(key, value)| LABEL_OVERHEAD_BYTES + key.len() + value.len()).sum();
        self.sites += 1;
        self.bytes += SITE_OVERHEAD_BYTES + name.len() + label_bytes;
    }

    /// None if the list is within the limits.
    pub(super) fn describe_excess(&self) -> Option<String> {
        let sites = self.sites;
        let kib = self.bytes.div_ceil(1024);

        (sites > DESCENDANTS_MAX || kib > LIST_KIB_MAX).then(|| {
            format!(
                "{sites} sites with {kib} KiB of names and labels, but the limits are {DESCENDANTS_MAX} sites and \
                 {LIST_KIB_MAX} KiB; connect sites to another parent, remove unused ones with `efctl delete site`, \
                 or shorten their labels"
            )
        })
    }
}

/// A full site refuses new children, but its list can still grow by their labels and their own children.
pub fn warn_of_oversized_list(reporter: &str, list: &SitesBelow) {
    let mut size = SiteListSize::default();
    list.sites.iter().for_each(|site| size.add_site(&site.name, &site.labels));

    if let Some(excess) = size.describe_excess() {
        tracing::warn!("windows may not wait for all descendants of site `{reporter}`: it reports {excess}");
    }
}
