//! Chooses the child site whose received rows the source reads next. No I/O.

use super::receiver::BridgeReceiver;
use super::site_watermarks::SiteWatermarks;

/// Among the sites with unread rows, chooses the one with the lowest watermark, so that a backlog does not make the
/// rows of other sites late. A site that event time no longer waits for (`is_behind`) has only late rows anyway, so it
/// gets no priority and takes turns with that site. `watermarks` is indexed by partition number.
pub fn choose_next_site<'a>(
    receiver: &'a BridgeReceiver,
    partitions: &SiteWatermarks,
    watermarks: &[i64],
    last_read_site: &str,
) -> Option<&'a String> {
    let site_watermark = |site: &str| watermarks.get(partitions.partition_number(site)?).copied();
    let lowest_watermark = receiver
        .sites_with_queued_chunks()
        .filter(|site| !partitions.is_behind(site))
        .map(|site| site_watermark(site))
        .min();

    // The candidates take turns in the order of their names, wrapping around to the first.
    let mut first_candidate = None;
    for site in receiver.sites_with_queued_chunks() {
        if partitions.is_behind(site) || Some(site_watermark(site)) == lowest_watermark {
            if site.as_str() > last_read_site {
                return Some(site);
            }
            first_candidate.get_or_insert(site);
        }
    }
    first_candidate
}
