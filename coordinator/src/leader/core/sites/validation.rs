//! Validates what a site reports about itself and its descendants: it must be consistent, and small enough for the
//! decision log.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. Its descendants are
//! its own children, and theirs.

use crate::leader::core::config::LeaderConfig;
use crate::leader::site_list::DESCENDANTS_MAX;
use crate::meta::DescendantSite;
use ef_proto::error::Error;
use ef_proto::placement::{Tier, check_site, is_within};
use ef_proto::wire::generated::control::{SiteHello, SitesBelow};
use std::collections::BTreeMap;

const LABELS_MAX: usize = 256;

/// Maximum length of a label or version that a site reports.
const TEXT_CHARS_MAX: usize = 253;
const TEXT_BYTES_MAX: usize = 4 * TEXT_CHARS_MAX;

/// Checks whether the site that sent this Hello can be a child of this coordinator. Returns its tier.
pub fn validate_site_hello(hello: &SiteHello, config: &LeaderConfig) -> Result<Tier, Error> {
    let name = &hello.site;
    check_site(name).map_err(Error::invalid)?;
    validate_tier_name_and_labels(hello, config).map_err(|problem| Error::invalid(format!("site `{name}`: {problem}")))
}

fn validate_tier_name_and_labels(hello: &SiteHello, config: &LeaderConfig) -> Result<Tier, String> {
    let tier = parse_tier_below_parent(hello, config.tier)?;
    check_name_begins_with_parent(&hello.site, &config.site)?;
    check_label_and_version_sizes(hello)?;
    Ok(tier)
}

fn parse_tier_below_parent(hello: &SiteHello, parent_tier: Tier) -> Result<Tier, String> {
    let Some(tier) = Tier::parse(&hello.tier) else {
        let accepted: Vec<&str> = Tier::ALL.into_iter().filter(|tier| *tier < parent_tier).map(Tier::name).collect();
        return Err(format!("tier {:?} is not known; {} are accepted", hello.tier, accepted.join(", ")));
    };
    if tier >= parent_tier {
        return Err(format!(
            "the site is in tier {tier}, and its parent in tier {parent_tier}; the parent's tier must be higher"
        ));
    }
    Ok(tier)
}

fn check_name_begins_with_parent(name: &str, parent: &str) -> Result<(), String> {
    if parent.is_empty() {
        return Ok(()); // this coordinator is not itself a site
    }

    let begins_with_parent = name.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'));
    if !begins_with_parent {
        return Err(format!("the site's parent is site `{parent}`, so the site's name must begin with `{parent}/`"));
    }
    Ok(())
}

fn check_label_and_version_sizes(hello: &SiteHello) -> Result<(), String> {
    if hello.labels.len() > LABELS_MAX {
        return Err(format!("the site has {} labels; at most {LABELS_MAX} are accepted", hello.labels.len()));
    }
    let mut strings = hello.labels.iter().flat_map(|(key, value)| [key, value]).chain([&hello.version]);
    if let Some(too_long) = strings.find(|string| string.chars().count() > TEXT_CHARS_MAX) {
        let excerpt: String = too_long.chars().take(TEXT_CHARS_MAX).collect();
        return Err(format!("the site's version or a label is longer than {TEXT_CHARS_MAX} characters: {excerpt:?}…"));
    }
    Ok(())
}

/// Converts the list of descendants that a site reports into stored records, skipping invalid entries.
pub(super) fn parse_descendant_sites(
    reporter: &str,
    reporter_tier: Tier,
    reported: SitesBelow,
) -> BTreeMap<String, DescendantSite> {
    let mut descendants = BTreeMap::new();
    for site in reported.sites.into_iter().take(DESCENDANTS_MAX) {
        let Some(tier) = Tier::parse(&site.tier).filter(|tier| *tier < reporter_tier) else { continue };
        let has_valid_name = site.name != reporter && is_within(&site.name, reporter) && check_site(&site.name).is_ok();
        let has_valid_labels = site.labels.len() <= LABELS_MAX
            && site.labels.iter().all(|(key, value)| key.len() <= TEXT_BYTES_MAX && value.len() <= TEXT_BYTES_MAX);

        if has_valid_name && has_valid_labels {
            descendants.insert(site.name, DescendantSite { tier, labels: site.labels });
        }
    }
    descendants
}
