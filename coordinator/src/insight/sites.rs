//! Builds the rows of the site list, and the diagnosed problems of sites: offline, cloned, or running out of disk space.

use super::finding::{FindingSeverity, FindingSubject};
use super::formatting::{format_byte_size, percent, quote_for_shell, span};
use crate::stall::StallKind;
use ef_proto::backlog::{BacklogAccuracy, by_now, full_in_ms};
use ef_proto::status::{JobStatus, SiteStatus};
use ef_proto::wire::generated::control::{Finding, Site, SiteJob, SiteRow};

/// An offline site's disk is reported as a problem when its space is estimated to run out within this time.
const SOON_MS: u64 = 6 * 3_600_000;

/// A connected edge site is reported as low on disk space when an on-disk buffer of its unsent rows reaches this
/// fraction of its limit, or its free space is below `FREE_BYTES_MIN`.
const FILLED: f64 = 0.5;
const FREE_BYTES_MIN: u64 = 8 << 20;

/// Builds an edge site's entry in the web UI's table of sites, including how many rows the given jobs have not sent yet.
pub fn build_site_row(site: &Site, jobs: &[SiteJob], now_ms: u64) -> SiteRow {
    let (backlog, known) = by_now(site, jobs, now_ms);
    let wanted = || jobs.iter().filter(|job| job.wanted > 0);
    let reason = |job: &SiteJob| (!job.reason.is_empty()).then(|| format!("{}: {}", job.name, job.reason));
    let is_offline = site.status() == SiteStatus::Offline;

    SiteRow {
        name: site.name.clone(),
        tier: site.tier.clone(),
        state: site.state.clone(),
        parent: site.parent.clone(),
        labels: site.labels.clone(),
        version: site.version.clone(),
        away_since_ms: if is_offline { site.seen_at_ms } else { 0 },
        jobs: wanted().count() as u32,
        jobs_running: wanted().filter(|job| job.status() == JobStatus::Running).count() as u32,
        backlog: (known != BacklogAccuracy::Nothing && jobs.iter().any(|job| job.backlog.is_some())).then_some(backlog),
        is_estimated: known == BacklogAccuracy::About,
        full_at_ms: full_in_ms(site, jobs, site.seen_at_ms).map(|ms| site.seen_at_ms.saturating_add(ms)),
        free_bytes: (site.free_bytes > 0).then_some(site.free_bytes),
        reason: wanted().find_map(reason).unwrap_or_default(),
    }
}

/// Describes a site whose clock is far in the past. `time_ms`: its event time when that was detected.
pub fn slow_clock_message(site: &str, time_ms: i64) -> String {
    format!(
        "the clock of site `{site}` is far in the past: its event time was {}. Windows do not wait for the site \
         ('watermark.max-behind'), and its rows are late until the clock is set",
        ef_proto::clock::format_timestamp(time_ms.saturating_sub(time_ms.rem_euclid(1000)))
    )
}

/// Returns the most severe problem of a site, considering only the given jobs.
pub fn diagnose_worst_site_problem(site: &Site, jobs: &[SiteJob], now_ms: u64) -> Option<Finding> {
    let name = &site.name;
    let subject = FindingSubject::named("site", &site.name);
    let is_offline = site.status() == SiteStatus::Offline;
    let describe = || format!("efctl describe site {}", quote_for_shell(name));
    let offline_for = || format!("Site `{name}` has been offline for {}", span(now_ms.saturating_sub(site.seen_at_ms)));

    match site.status() {
        // The finding about its parent explains this.
        SiteStatus::Unknown => return None,
        SiteStatus::Silent => {
            let text =
                format!("Site `{name}` has sent no heartbeat for {}.", span(now_ms.saturating_sub(site.seen_at_ms)));
            let remedy = "Check whether the site's process is frozen, or its link is down or overloaded.";
            return Some(subject.build_finding(FindingSeverity::Warning, "site_away", text, remedy, &[describe()]));
        }
        _ => {}
    }

    let disk_remedy = "Free up space on the site's disk, or give the table a greater 'offline.max-size'.";
    let full = jobs.iter().find(|job| [StallKind::Disk, StallKind::Room].iter().any(|kind| job.waits == kind.name()));
    if let Some(job) = full.filter(|_| !is_offline) {
        let text = format!("Site `{name}` is out of space: {}", job.reason);
        return Some(subject.build_finding(FindingSeverity::Critical, "site_disk", text, disk_remedy, &[describe()]));
    }

    if let Some(left_ms) = full_in_ms(site, jobs, now_ms).filter(|ms| *ms < SOON_MS) {
        let when = if left_ms == 0 { "by now".into() } else { format!("in {}", span(left_ms)) };
        let waiting = format_byte_size(by_now(site, jobs, now_ms).0.bytes);
        let text = format!(
            "{}, and its disk fills: about {waiting} of rows wait there, and the site is out of space {when}.",
            offline_for()
        );
        return Some(subject.build_finding(
            FindingSeverity::Critical,
            "site_disk",
            text,
            &format!("Bring its link back. {disk_remedy}"),
            &[describe()],
        ));
    }

    if is_offline {
        let remedy = "Check the site's network link and power; its rows wait there. Delete the site only if it will not \
         come back.";
        // A site can be deleted only at its own parent.
        let delete = site.parent.is_empty().then(|| format!("efctl delete site {}", quote_for_shell(name)));
        let commands: Vec<String> = [describe()].into_iter().chain(delete).collect();
        return Some(subject.build_finding(
            FindingSeverity::Warning,
            "site_away",
            offline_for() + ".",
            remedy,
            &commands,
        ));
    }

    let fails = |job: &&SiteJob| {
        job.wanted > 0 && (job.status() == JobStatus::Failed || job.waits == StallKind::Failure.name())
    };
    if let Some(job) = jobs.iter().find(fails) {
        let text = format!("Job `{}` fails at site `{name}`: {}", job.name, job.reason);
        let remedy = "The site retries, and resumes once the cause is gone. A server or file that it cannot reach may need \
                      other labels, or another 'tier'. With 'error.expressions', rows whose expressions fail, for example \
                      on a bad rule, go to the error table instead.";
        return Some(subject.build_finding(FindingSeverity::Critical, "site_job", text, remedy, &[describe()]));
    }

    if site.clock_offset_ms != 0 {
        let direction = if site.clock_offset_ms > 0 { "ahead of" } else { "behind" };
        let text = format!(
            "The clock of site `{name}` is {} {direction} its parent's.",
            span(site.clock_offset_ms.unsigned_abs())
        );
        let remedy =
            "Set the clock of the site, or of its parent if that is the wrong one. Jobs follow it within seconds.";
        return Some(subject.build_finding(FindingSeverity::Warning, "site_clock", text, remedy, &[describe()]));
    }

    let logs = jobs.iter().filter_map(|job| job.backlog).filter(|log| log.limit_bytes > 0);
    let filled = logs.map(|log| log.bytes as f64 / log.limit_bytes as f64).fold(0.0, f64::max);
    if filled >= FILLED {
        let text =
            format!("The disk of site `{name}` is filling up: its log of waiting rows is {} full.", percent(filled));
        let remedy =
            format!("The site's link is too slow, or the job in this cluster does not accept the rows. {disk_remedy}");
        return Some(subject.build_finding(FindingSeverity::Warning, "site_disk", text, &remedy, &[describe()]));
    }

    if (1..FREE_BYTES_MIN).contains(&site.free_bytes) {
        let text = format!("The disk of site `{name}` is filling up: {} are free.", format_byte_size(site.free_bytes));
        return Some(subject.build_finding(
            FindingSeverity::Warning,
            "site_disk",
            text,
            "Free up space on the site's disk.",
            &[describe()],
        ));
    }

    (site.status() == SiteStatus::Cloned).then(|| {
        let text = format!("Two machines connect as site `{name}`.");
        let remedy = "Give one of the two machines a different --site name and an empty data directory.";
        subject.build_finding(FindingSeverity::Warning, "site_cloned", text, remedy, &[describe()])
    })
}
