//! Findings about the upgrade of sites: it has halted, or a site no longer runs the release that it had confirmed.

use super::finding::{FindingSeverity, FindingSubject};
use super::formatting::quote_for_shell;
use crate::meta::fleet::upgrade_state;
use crate::upgrade_waves::stage;
use ef_proto::wire::generated::control::{Finding, Site, SiteUpgrade};

pub fn list_findings(upgrade: &SiteUpgrade, sites: &[Site]) -> Vec<Finding> {
    let version = &upgrade.version;
    let again = format!("efctl upgrade sites --to {}", quote_for_shell(version));
    let mut found = Vec::new();
    if upgrade.state == upgrade_state::HALTED {
        let text = format!("The upgrade to release `{version}` has halted: {}", upgrade.reason);
        let remedy = "Start the upgrade again if the site was the cause, or else upgrade to another release.";
        let commands = ["efctl get sites -o wide".into(), again.clone()];
        found.push(FindingSubject::COORDINATOR.build_finding(
            FindingSeverity::Warning,
            "upgrade_halted",
            text,
            remedy,
            &commands,
        ));
    }

    let upgraded = sites.iter().filter(|site| upgrade.sites.get(&site.name).is_some_and(|it| it == stage::DONE));
    for site in upgraded.filter(|site| site.version != *version) {
        let Some(release) = site.release.as_ref().filter(|release| release.version != *version) else { continue };
        let cause = if release.reason.is_empty() {
            "its disk was restored, or it was installed again"
        } else {
            &release.reason
        };
        let text = format!("Site `{}` no longer runs release `{version}`: {cause}", site.name);
        let remedy = "Upgrade the site again, to this release or to a corrected one.";
        let subject = FindingSubject::named("site", &site.name);
        found.push(subject.build_finding(
            FindingSeverity::Warning,
            "site_release",
            text,
            remedy,
            std::slice::from_ref(&again),
        ));
    }
    found
}
