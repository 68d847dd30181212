//! The directives that a coordinator has for its descendants: its own, and those that it relays for its parent. No I/O.

use crate::meta::fleet::FleetState;
use crate::upgrade_waves::stage;
use ef_proto::placement::is_within;
use ef_proto::wire::generated::control::{Release, SiteDirectives};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct DirectiveSources {
    pub own: FleetState,
    /// Empty while the parent is unreachable, so that no site starts an upgrade that may have been halted.
    pub from_parent: SiteDirectives,
}

/// The entries of a site and its descendants.
fn within<'a, T>(all: &'a BTreeMap<String, T>, site: &'a str) -> impl Iterator<Item = (&'a String, &'a T)> {
    let with_prefix = all.range(site.to_string()..).take_while(move |(name, _)| name.starts_with(site));
    with_prefix.filter(move |(name, _)| is_within(name, site))
}

impl DirectiveSources {
    /// The directives for a child and its descendants. The parent's take precedence.
    pub fn for_site(&self, site: &str) -> SiteDirectives {
        let settings = within(&self.own.settings, site).chain(within(&self.from_parent.settings, site));
        let settings = settings.map(|(name, settings)| (name.clone(), settings.clone())).collect();
        let choices = self.own.choices.iter().chain(&self.from_parent.choices);
        let choices = choices.filter(|choice| choice.site != site && is_within(&choice.site, site)).cloned().collect();
        let admitted: Vec<String> =
            self.from_parent.admitted.iter().filter(|name| is_within(name, site)).cloned().collect();
        if !admitted.is_empty() {
            let SiteDirectives { upgrade, releases, .. } = &self.from_parent;
            return SiteDirectives {
                settings,
                upgrade: upgrade.clone(),
                releases: releases.clone(),
                admitted,
                choices,
            };
        }

        let mut directives = SiteDirectives { settings, choices, ..SiteDirectives::default() };
        let Some(upgrade) = self.own.running_upgrade() else { return directives };
        directives.admitted = within(&upgrade.sites, site)
            .filter(|(_, it)| *it == stage::ADMITTED)
            .map(|(name, _)| name.clone())
            .collect();

        if !directives.admitted.is_empty() {
            directives.upgrade.clone_from(&upgrade.id);
            directives.releases =
                self.own.releases.iter().filter(|it| it.version == upgrade.version).cloned().collect();
        }
        directives
    }

    /// Whether a child, or one of its descendants, is being upgraded to this release.
    pub fn is_release_for_site(&self, site: &str, sha256: &str) -> bool {
        self.for_site(site).releases.iter().any(|release| release.sha256 == sha256)
    }

    /// Finds a release by its hash, and returns whether it is in this cluster's own state store.
    pub fn release(&self, sha256: &str) -> Option<(Release, bool)> {
        let own = self.own.releases.iter().map(|release| (release, true));
        let mut all = own.chain(self.from_parent.releases.iter().map(|release| (release, false)));
        all.find(|(release, _)| release.sha256 == sha256).map(|(release, is_own)| (release.clone(), is_own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::wire::generated::control::SiteSettings;

    #[test]
    fn site_gets_only_the_directives_of_its_own_subtree() {
        let settings = |names: &[&str], level: &str| {
            names
                .iter()
                .map(|name| (name.to_string(), SiteSettings { log_level: level.into(), ..Default::default() }))
                .collect()
        };
        let own = FleetState { settings: settings(&["a", "a-1", "a/x", "ab", "b"], "info"), ..Default::default() };
        let admitted = vec!["a-1".into(), "a/x".into()];
        let from_parent = SiteDirectives {
            settings: settings(&["a/x"], "debug"),
            upgrade: "u".into(),
            admitted,
            releases: vec![Release { sha256: "9f".into(), ..Release::default() }],
            ..Default::default()
        };
        let sources = DirectiveSources { own, from_parent };
        let directives = sources.for_site("a");
        let levels: Vec<_> =
            directives.settings.iter().map(|(name, it)| (name.as_str(), it.log_level.as_str())).collect();
        assert_eq!((levels, directives.admitted), (vec![("a", "info"), ("a/x", "debug")], vec!["a/x".to_string()]));
        assert_eq!(sources.for_site("b").upgrade, "");

        let is_for = |site| sources.is_release_for_site(site, "9f");
        assert_eq!(["a", "a/x", "ab", "b"].map(is_for), [true, true, false, false]);
        assert!(!sources.is_release_for_site("a", "00"));
    }
}
