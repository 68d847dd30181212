//! Chooses the site that is read next. No I/O.

use super::site_watermarks::SiteWatermarks;
use super::receiver::BridgeReceiver;

/// Chooses the site with rows that is furthest behind, so that a backlog does not make the rows of other sites late.
/// If all rows of a backlog are late anyway, its site takes turns with the others. `last`: the site that was read
/// last.
pub fn next<'a>(receiver: &'a BridgeReceiver, lanes: &SiteWatermarks, watermarks: &[i64], last: &str) -> Option<&'a String> {
    let takes_turns = |site: &&String| lanes.is_behind(site);
    let watermark = |site: &&String| lanes.number(site).and_then(|lane| watermarks.get(lane).copied());
    let least = receiver.ready().filter(|site| !takes_turns(site)).map(|site| watermark(&site)).min();
    let due = || receiver.ready().filter(|site| takes_turns(site) || Some(watermark(site)) == least);
    due().find(|site| site.as_str() > last).or_else(|| due().next())
}
