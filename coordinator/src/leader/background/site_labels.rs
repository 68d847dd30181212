//! Finds the labels that edge sites must have because the options of a job's tables refer to them, and warns about
//! sites that lack one. A location is a tier (a level of the deployment) with a selector for some of its sites.

use crate::meta::{SiteRecord, list_sites_and_descendants};
use ef_proto::connector::SITE;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::Plan;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of edge sites named in a heading of EXPLAIN output; the rest are only counted.
const NAMED_MAX: usize = 3;

/// A label that a site must have because a table option refers to it.
pub struct RequiredLabel {
    location: PlacementConstraint,
    table: String,
    option: String,
    label: String,
}

impl RequiredLabel {
    /// Returns a warning that lists the sites that run the table but lack this label. None if all have it.
    pub fn describe_sites_without_label(&self, sites: &BTreeMap<String, SiteRecord>) -> Option<String> {
        let RequiredLabel { location, table, option, label } = self;
        let names: Vec<&str> = list_sites_and_descendants(sites)
            .filter(|(name, tier, labels)| location.matches(*tier, name, labels) && !labels.contains_key(label))
            .map(|(name, ..)| name.as_str())
            .collect();
        if names.is_empty() {
            return None;
        }

        Some(format!(
            "{}: no label `{label}`, which option '{option}' of table `{table}` requires; the job's part \
             at such a site waits until the site has the label",
            abbreviate_names(&names)
        ))
    }
}

/// Lists the site labels that the options of tables in lower tiers refer to.
pub fn list_required_labels(unsplit_plan: &Plan, local_tier: Tier) -> Vec<RequiredLabel> {
    let mut required = Vec::new();
    let raw_table_options = &unsplit_plan.given;
    for table_options in raw_table_options {
        let Some(operator) = unsplit_plan.operator(table_options.operator) else { continue };
        if operator.constraint.tier.is_none_or(|tier| tier >= local_tier) {
            continue;
        }

        for (label, option) in table_options.labels() {
            // Every site has the label that holds its name.
            if label != SITE {
                required.push(RequiredLabel {
                    location: operator.constraint.clone(),
                    table: table_options.table.clone(),
                    option: option.to_owned(),
                    label: label.to_owned(),
                });
            }
        }
    }
    required
}

pub fn group_locations_by_label(required_labels: &[RequiredLabel]) -> BTreeMap<String, BTreeSet<PlacementConstraint>> {
    let mut labels: BTreeMap<String, BTreeSet<PlacementConstraint>> = BTreeMap::new();
    for RequiredLabel { location, label, .. } in required_labels {
        labels.entry(label.clone()).or_default().insert(location.clone());
    }
    labels
}

/// Lists the first few names and counts the rest.
pub fn abbreviate_names(names: &[&str]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names[..names.len() - more].join(", ");
    if more > 0 { format!("{named} and {more} more") } else { named }
}
