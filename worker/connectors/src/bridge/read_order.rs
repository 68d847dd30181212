//! Chooses the child site whose received rows the source reads next. No I/O.

use super::receiver::BridgeReceiver;
use super::site_watermarks::SiteWatermarks;

/// Among the sites with unread rows, chooses the one furthest behind in event time, so that a backlog does not make the
/// rows of other sites late.
/// If all rows of a backlog are late anyway, its site takes turns with the others. `last`: the site that was read
/// last.
pub fn next<'a>(
    receiver: &'a BridgeReceiver,
    partitions: &SiteWatermarks,
    watermarks: &[i64],
    last: &str,
) -> Option<&'a String> {
    let takes_turns = |site: &&String| partitions.is_behind(site);
    let watermark = |site: &&String| partitions.number(site).and_then(|partition| watermarks.get(partition).copied());
    let least = receiver.ready().filter(|site| !takes_turns(site)).map(|site| watermark(&site)).min();
    let due = || receiver.ready().filter(|site| takes_turns(site) || Some(watermark(site)) == least);
    due().find(|site| site.as_str() > last).or_else(|| due().next())
}
