//! Validates what a site reports about itself and its child sites: it must be consistent, and small enough for the decision log.

use super::LeaderCore;
use crate::meta;
use crate::meta::access::member_id;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{Tier, check_site, is_within};
use ef_proto::wire::generated::control::{SiteBelow, SiteHello, SitesBelow};
use ef_tls::MemberRole;
use std::collections::BTreeMap;

type Result<T> = std::result::Result<T, Error>;

const LABELS_MAX: usize = 256;
/// Maximum number of child sites that the replicated log stores for one edge site.
const SITES_BELOW_MAX: usize = 10_000;
/// Maximum length in characters of a label or version that a site reports.
const TEXT_CHARS_MAX: usize = 253;

impl LeaderCore {
    /// Checks whether the site that sent this Hello may be a child of this coordinator. Returns its tier.
    pub(super) fn check_site(&self, hello: &SiteHello) -> Result<Tier> {
        let name = &hello.site;
        check_site(name).map_err(Error::invalid)?;
        let refused = |what: String| Err(Error::invalid(format!("site `{name}`: {what}")));
        let here = self.config.tier;
        let Some(tier) = Tier::parse(&hello.tier) else {
            let tiers: Vec<&str> = Tier::ALL.into_iter().filter(|tier| *tier < here).map(Tier::name).collect();
            return refused(format!("tier {:?} is not known; {} are accepted", hello.tier, tiers.join(", ")));
        };

        if tier >= here {
            return refused(format!(
                "the site is in tier {tier}, and its parent in tier {here}; the parent's tier must be higher"
            ));
        }

        let own = &self.config.site;
        if !own.is_empty() && !name.strip_prefix(own.as_str()).is_some_and(|rest| rest.starts_with('/')) {
            return refused(format!("the site's parent is site `{own}`, so the site's name must begin with `{own}/`"));
        }
        if hello.labels.len() > LABELS_MAX {
            return refused(format!("the site has {} labels; at most {LABELS_MAX} are accepted", hello.labels.len()));
        }

        let texts = hello.labels.iter().flat_map(|(key, value)| [key, value]).chain([&hello.version]);
        if let Some(long) = texts.into_iter().find(|text| text.chars().count() > TEXT_CHARS_MAX) {
            let shown: String = long.chars().take(TEXT_CHARS_MAX).collect();
            return refused(format!(
                "the site's version or a label is longer than {TEXT_CHARS_MAX} characters: {shown:?}…"
            ));
        }

        match self.meta.access.members.get(&member_id(MemberRole::Site, name)) {
            Some(member) if member.revoked => {
                Err(Error::new(ErrorCode::Denied, format!("site `{name}` has been revoked")))
            }
            Some(member) => member.check_place(tier, name).map(|()| tier),
            None => Ok(tier),
        }
    }
}

/// Converts the list of child sites that an edge site reports into stored records, skipping invalid entries.
pub(super) fn sites_below(name: &str, at: Tier, reported: SitesBelow) -> BTreeMap<String, meta::DescendantSite> {
    let read = |site: SiteBelow| {
        let tier = Tier::parse(&site.tier).filter(|tier| *tier < at)?;
        let is_below = site.name != name && is_within(&site.name, name) && check_site(&site.name).is_ok();
        let fits = |text: &String| text.len() <= 4 * TEXT_CHARS_MAX;
        let is_short =
            site.labels.len() <= LABELS_MAX && site.labels.iter().all(|(key, value)| fits(key) && fits(value));
        (is_below && is_short).then_some((site.name, meta::DescendantSite { tier, labels: site.labels }))
    };
    reported.sites.into_iter().take(SITES_BELOW_MAX).filter_map(read).collect()
}

pub(super) fn show_below((name, site): (&String, &meta::DescendantSite)) -> SiteBelow {
    SiteBelow { name: name.clone(), tier: site.tier.name().into(), labels: site.labels.clone() }
}
