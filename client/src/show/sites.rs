//! Formats sites: the table of `efctl get sites`, and the description of a site and its jobs. A site's backlog is its
//! last reported value; while the site is offline, it is extrapolated at the rate of the site's last hour of activity.

use super::describe::{DescriptionBuilder, moment};
use super::human::{age, count, or_nothing, since, size};
use super::table::{Cell, Table, fixed, moving};
use super::views;
use ef_proto::backlog::{BacklogAccuracy, by_now, full_in_ms};
use ef_proto::checkpoint::StateSummary;
use ef_proto::counters::Counter;
use ef_proto::status::{JobStatus, SiteStatus, SiteUpgradeStatus};
use ef_proto::wire::generated::control::{Backlog, Site, SiteJob, SiteRelease, TableCopy};

pub fn sites(sites: &[Site], now_ms: u64, wide: bool) -> Table {
    let has_releases = sites.iter().any(|site| site.release.is_some());
    Table::of(sites, |site| {
        let wanted = site.jobs.iter().filter(|job| job.wanted > 0);
        let running = wanted.clone().filter(|job| job.status() == JobStatus::Running);
        let mut cells = vec![
            fixed("NAME", &site.name),
            fixed("TIER", &site.tier),
            fixed("STATE", &site.state),
            moving("SEEN", since(now_ms, site.seen_at_ms)),
            fixed("JOBS", format!("{}/{}", running.count(), wanted.clone().count())),
        ];

        cells.extend(backlog(site, &site.jobs, now_ms));
        if has_releases {
            cells.extend(release(site).map(|(name, value)| fixed(name, value)));
        }

        if wide {
            let reasons: Vec<String> = wanted.filter_map(reason).collect();
            cells.extend([
                fixed("VERSION", or_nothing(&site.version)),
                fixed("LABELS", views::labels(&site.labels)),
                fixed("REASON", or_nothing(&reasons.join("; "))),
            ]);
        }
        cells
    })
}

/// The release that a site runs, and an upgrade that it has not completed.
fn release(site: &Site) -> [(&'static str, String); 2] {
    let SiteRelease { version, target, stage, reason, .. } = site.release.clone().unwrap_or_default();
    let upgrade = if stage.is_empty() || SiteUpgradeStatus::parse(&stage) == SiteUpgradeStatus::Done {
        String::new()
    } else {
        format!("{target} {stage}{}{reason}", if reason.is_empty() { "" } else { ": " })
    };
    [("RELEASE", or_nothing(&version)), ("UPGRADE", or_nothing(&upgrade))]
}

fn backlog(site: &Site, jobs: &[SiteJob], now_ms: u64) -> [Cell; 5] {
    let (waits, known) = by_now(site, jobs, now_ms);
    let shown = |text: String| match known {
        BacklogAccuracy::Reported => text,
        BacklogAccuracy::About => format!("~{text}"),
        BacklogAccuracy::Nothing => "?".into(),
    };
    [
        moving("BACKLOG", shown(count(waits.rows))),
        moving("SIZE", shown(size(waits.bytes))),
        moving("AGE", since(now_ms, waits.since_ms)),
        moving("FULL-IN", full_in_ms(site, jobs, now_ms).map_or_else(|| or_nothing(""), age)),
        moving("DROPPED", count(jobs.iter().map(|job| job.lost()[Counter::DroppedRows]).sum())),
    ]
}

/// Formats how many of a job's rows this site has buffered but not yet sent to its parent coordinator.
pub(super) fn waiting(backlog: &Backlog, now_ms: u64) -> String {
    let dropped = match backlog.dropped_rows {
        0 => String::new(),
        rows => format!("; {} rows were deleted to free space", count(rows)),
    };
    match backlog.rows {
        0 => format!("nothing{dropped}"),
        rows => {
            let size = size(backlog.bytes);
            let age = since(now_ms, backlog.since_ms);
            format!("{} rows ({size}), the oldest waiting for {age}{dropped}", count(rows))
        }
    }
}

/// Describes the data that is lost when a site is deleted, as far as it is known.
pub fn lost(site: &Site, now_ms: u64) -> String {
    let seen = age(now_ms.saturating_sub(site.seen_at_ms));
    let (Backlog { rows, bytes, .. }, known) = by_now(site, &site.jobs, now_ms);
    let windows = open_windows(&site.jobs).map(|open| {
        let are = if open.windows == 1 { "is" } else { "are" };
        format!("; {open} {are} lost, too")
    });

    let rows: String = match rows {
        // A restarted coordinator has no report from the site yet.
        _ if site.jobs.iter().all(|job| job.state.is_empty()) => {
            "it is not known how many unsent rows wait at the site".into()
        }
        1.. if known == BacklogAccuracy::About => format!(
            "about {} rows ({}) wait at the site, estimated from its earlier rate and the time since it was \
             last seen, {seen} ago; they are lost",
            count(rows),
            size(bytes)
        ),
        0 => format!(
            "no unsent rows waited at the site when it was last seen, {seen} ago; any rows that arrived there \
         later are lost"
        ),
        _ => format!(
            "{} rows ({}) waited at the site when it was last seen, {seen} ago; they are lost, as are all \
             rows that arrived there later",
            count(rows),
            size(bytes)
        ),
    };
    rows + &windows.unwrap_or_default()
}

/// A summary of the windows that are still open in a site's jobs: they have consumed rows but not emitted results.
fn open_windows(jobs: &[SiteJob]) -> Option<StateSummary> {
    let held = jobs.iter().flat_map(|job| &job.holdings).flat_map(|holdings| &holdings.operators);
    let open = held.filter_map(|held| held.holds).map(|holds| StateSummary { rows: 0, ..StateSummary::from(holds) });
    open.filter(|open| open.windows > 0).reduce(StateSummary::with)
}

/// Why a job assigned to the site is not running as it should, or makes no progress.
fn reason(job: &SiteJob) -> Option<String> {
    let behind = job.revision != job.wanted;
    let state = match job.status() {
        _ if job.state.is_empty() => "not taken yet".into(),
        JobStatus::Running if behind => format!("runs revision {} of {}", job.revision, job.wanted),
        JobStatus::Running if job.reason.is_empty() => return None,
        JobStatus::Running => return Some(format!("{}: {}", job.name, job.reason)),
        _ => job.state.clone(),
    };
    let why = if job.reason.is_empty() { String::new() } else { format!(", {}", job.reason) };
    Some(format!("{}: {state}{why}", job.name))
}

/// Describes a site and each of its jobs.
pub fn site(site: &Site, now_ms: u64) -> String {
    let mut page = DescriptionBuilder::default();
    page.fields([
        ("Name", site.name.clone()),
        ("State", site.state.clone()),
        ("Tier", site.tier.clone()),
        ("Parent", or_nothing(&site.parent)),
        ("Labels", views::labels(&site.labels)),
        ("Version", or_nothing(&site.version)),
        ("Seen", moment(now_ms, site.seen_at_ms)),
        ("Free disk", if site.free_bytes == 0 { or_nothing("") } else { size(site.free_bytes) }),
    ]);

    if site.release.is_some() {
        let [(_, version), (_, upgrade)] = release(site);
        page.fields([("Release", version), ("Upgrade", upgrade)]);
    }

    let revision = |number: u32| if number == 0 { or_nothing("") } else { number.to_string() };
    let jobs = Table::of(&site.jobs, |job| {
        let mut cells = vec![
            fixed("JOB", &job.job),
            fixed("NAME", &job.name),
            fixed("STATE", or_nothing(&job.state)),
            fixed("WANTED", revision(job.wanted)),
            fixed("REVISION", revision(job.revision)),
        ];

        cells.extend(backlog(site, std::slice::from_ref(job), now_ms));
        let losses = job.losses.clone().unwrap_or_default();
        cells.extend([
            moving("LATE", count(losses.late_rows)),
            moving("ERRORS", count(losses.bad_rows)),
            fixed("REASON", or_nothing(&job.reason)),
        ]);
        cells
    });

    page.table("Jobs", &jobs);
    let copies: Vec<_> =
        site.jobs.iter().flat_map(|job| job.copies.iter().map(|copy| (job.name.clone(), copy.clone()))).collect();
    if !copies.is_empty() {
        page.table("Copies of tables", &Table::of(&copies, |(job, copy)| table_copy(site, job, copy, now_ms)));
    }
    page.into()
}

/// Describes a site's copy of a broadcast table. Its age is the time since the site last knew it to be current.
fn table_copy(site: &Site, job: &str, copy: &TableCopy, now_ms: u64) -> Vec<Cell> {
    let age = match copy.current_until_ms {
        _ if copy.checksum.is_empty() => "no copy yet".into(),
        0 if site.status() == SiteStatus::Connected => "current".into(),
        0 => since(now_ms, site.seen_at_ms),
        until_ms => since(now_ms, until_ms),
    };

    vec![
        fixed("TABLE", &copy.table),
        fixed("JOB", job),
        moving("AGE", age),
        moving("ROWS", count(copy.rows)),
        moving("CHANGED", since(now_ms, copy.changed_ms)),
        moving("CHECKSUM", or_nothing(&copy.checksum)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::wire::generated::control;

    const MB: u64 = 1_000_000;

    /// A test site that went offline at time 100 s and has had unsent rows since time 80 s.
    fn away(bytes: u64, limit_bytes: u64, free_bytes: u64) -> Site {
        let backlog = Backlog { rows: 10, bytes, since_ms: 80_000, limit_bytes, ..Backlog::default() };
        let job = SiteJob { name: "pumps".into(), wanted: 1, backlog: Some(backlog), ..SiteJob::default() };
        Site { state: "AWAY".into(), seen_at_ms: 100_000, jobs: vec![job], free_bytes, ..Site::default() }
    }

    fn full(site: &Site, now_ms: u64) -> Option<u64> {
        full_in_ms(site, &site.jobs, now_ms)
    }

    #[test]
    fn offline_site_is_full_when_its_log_or_disk_is() {
        // The offline site's buffer has 80 MB free and fills at 1 MB/s. 30 s after the site was last seen, 50 s remain.
        assert_eq!(full(&away(20 * MB, 100 * MB, 0), 130_000), Some(50_000));
        assert_eq!(full(&away(20 * MB, 100 * MB, 40 * MB), 130_000), Some(10_000));
        assert_eq!(full(&away(20 * MB, 100 * MB, 40 * MB), 900_000), Some(0));
    }

    #[test]
    fn unknown_estimates_are_omitted() {
        assert_eq!(full(&Site { state: "CONNECTED".into(), ..away(20 * MB, 100 * MB, 0) }, 130_000), None);
        assert_eq!(full(&away(0, 100 * MB, 40 * MB), 130_000), None);
        let mut short = away(20 * MB, 100 * MB, 0);
        short.seen_at_ms = 81_000;
        assert_eq!(full(&short, 130_000), None);
    }

    #[test]
    fn backlog_of_offline_site_keeps_growing() {
        let log = |rows_per_hour| Backlog { rows_per_hour, bytes_per_hour: 100 * rows_per_hour, ..Backlog::default() };
        let shown = |log: Backlog, state: &str| {
            let mut site = away(0, 0, 0);
            site.state = state.into();
            (site.jobs[0].state, site.jobs[0].backlog) = ("RUNNING".into(), Some(log));
            let table = sites(&[site], 100_000 + 2 * 3_600_000, false);
            table.rows[0].cells[5..9].join(" ")
        };
        assert_eq!(shown(log(19_800), "AWAY"), "~39.6k ~3960.0kB 120m -");
        assert_eq!(shown(log(19_800), "CONNECTED"), "0 0B - -");
        assert_eq!(shown(log(0), "AWAY"), "? ? 120m -");
        let before = Backlog { rows: 10, bytes: 1000, since_ms: 99_000, ..log(0) };
        assert_eq!(shown(before, "AWAY"), "10 1000B 120m -", "a version that says nothing of the rate");
        // The estimated backlog is capped at the size limit of the site's buffer.
        let limited = Backlog { limit_bytes: 1_000_000, ..log(19_800) };
        assert_eq!(shown(limited, "AWAY"), "~10.0k ~1000.0kB 120m 0s");
        let mut site = away(0, 0, 0);
        (site.jobs[0].state, site.jobs[0].backlog) = ("RUNNING".into(), Some(log(19_800)));
        let lost = lost(&site, 100_000 + 2 * 3_600_000);
        assert!(lost.starts_with("about 39.6k rows (3960.0kB) wait at the site"), "{lost}");
    }

    #[test]
    fn deleting_a_site_reports_what_is_lost() {
        let mut site = away(20 * MB, 0, 0);
        assert_eq!(lost(&site, 160_000), "it is not known how many unsent rows wait at the site");
        site.jobs[0].state = "RUNNING".into();
        assert!(lost(&site, 160_000).starts_with("10 rows (20"), "{}", lost(&site, 160_000));
        assert!(lost(&site, 160_000).contains("60s ago"), "{}", lost(&site, 160_000));
        site.jobs[0].backlog = None;
        assert!(lost(&site, 160_000).starts_with("no unsent rows waited at the site"));
        let holds = control::Contents { windows: 3, keys: 1, ..control::Contents::default() };
        let holding = control::Holding { operator: "ab".into(), holds: Some(holds) };
        site.jobs[0].holdings = Some(control::Holdings { operators: vec![holding] });
        assert!(lost(&site, 160_000).ends_with("lost; 3 open windows of 1 key are lost, too"));
    }

    #[test]
    fn manual_example_of_offline_site_matches_output() {
        const HOUR: u64 = 3_600_000;
        let now_ms = 10 * HOUR;
        let site = |name: &str, state: &str, seen_at_ms, backlog| {
            let running = SiteJob { wanted: 1, state: "RUNNING".into(), ..SiteJob::default() };
            let jobs = vec![SiteJob { backlog: Some(backlog), ..running.clone() }, running];
            let (name, state, tier) = (name.into(), state.into(), "gateway".into());
            Site { name, state, tier, seen_at_ms, jobs, free_bytes: 101 * MB, ..Site::default() }
        };
        let near = Backlog { rows: 412, bytes: 18_200, since_ms: now_ms - 12_000, ..Backlog::default() };
        let far = Backlog { rows_per_hour: 1_040, bytes_per_hour: 46_800, ..Backlog::default() };
        let away = site("plant-a/line-2", "AWAY", now_ms - 3 * HOUR, far);
        let all = sites(&[site("plant-a/line-1", "CONNECTED", now_ms - 1_000, near), away.clone()], now_ms, false);
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides/edge.md"))
            .expect("the manual");
        for shown in [all.to_string(), lost(&away, now_ms)] {
            let lines: String = shown.lines().map(|line| format!("{}\n", line.trim_end())).collect();
            assert!(page.contains(&format!("\n{lines}")), "docs/guides/edge.md has no\n{lines}");
        }
    }

    #[test]
    fn reasons_are_those_of_jobs_that_do_not_run_what_is_wanted() {
        let job = |state: &str, revision, why: &str| SiteJob {
            name: "pumps".into(),
            wanted: 2,
            revision,
            state: state.into(),
            reason: why.into(),
            ..SiteJob::default()
        };
        let cases = [
            (job("RUNNING", 2, ""), None),
            (job("RUNNING", 2, "no broker"), Some("pumps: no broker")),
            (job("", 0, ""), Some("pumps: not taken yet")),
            (job("FAILED", 2, "disk full"), Some("pumps: FAILED, disk full")),
            (job("RUNNING", 1, "column `x`"), Some("pumps: runs revision 1 of 2, column `x`")),
        ];
        for (job, expected) in cases {
            assert_eq!(reason(&job).as_deref(), expected);
        }
    }
}
