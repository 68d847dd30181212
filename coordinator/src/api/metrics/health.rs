//! The metrics that alerts are based on: findings (diagnosed problems), certificates, refused calls, the disk and the
//! replicated log.

use super::{ClusterMetrics, MetricsWriter, seconds};
use ef_proto::status::CredentialStatus;
use ef_proto::wire::generated::access::Member;
use ef_proto::wire::generated::control::{Finding, SiteRow};
use std::collections::BTreeSet;
use std::time::Duration;

/// The values behind the Prometheus metrics that alerts are based on.
#[derive(Clone, Debug, Default)]
pub struct HealthMetrics {
    pub findings: Vec<Finding>,
    pub sites: Vec<SiteRow>,
    pub members: Vec<Member>,
    pub refused_calls: u64,
    /// Size and free space of the data directory's disk.
    pub disk: Option<ef_store::DiskSpace>,
    /// Number and total duration of the replicated log's synced writes.
    pub log_writes: Option<(u64, Duration)>,
}

pub(super) fn write(page: &mut MetricsWriter, metric_values: &ClusterMetrics, now_ms: u64) {
    let HealthMetrics { findings, sites, members, refused_calls, disk, log_writes } = &metric_values.health;
    page.family("edgeflow_finding", "gauge", "1 for each finding that `efctl why` lists.");
    let distinct: BTreeSet<_> = findings.iter().map(|it| (&it.kind, &it.severity, &it.about, &it.name)).collect();
    for (kind, severity, about, name) in distinct {
        page.sample("edgeflow_finding", &[("kind", kind), ("severity", severity), ("about", about), ("name", name)], 1);
    }

    let name = "edgeflow_site_full_in_seconds";
    page.family(name, "gauge", "Time until an offline site runs out of space for rows.");
    for site in sites {
        let left = site.full_at_ms.map(|at_ms| seconds(at_ms.saturating_sub(now_ms)));
        left.into_iter().for_each(|left| page.sample(name, &[("site", &site.name), ("tier", &site.tier)], left));
    }

    let name = "edgeflow_worker_info";
    page.family(name, "gauge", "Always 1; the worker's version is in the label.");
    metric_values
        .workers
        .iter()
        .for_each(|worker| page.sample(name, &[("worker", &worker.id), ("version", &worker.version)], 1));

    let name = "edgeflow_member_certificate_expiry_seconds";
    page.family(name, "gauge", "When the certificate of a worker or a site expires, in seconds since 1970.");
    for member in members.iter().filter(|member| member.status() != CredentialStatus::Revoked) {
        page.sample(name, &[("role", &member.role), ("member", &member.name)], seconds(member.expires_at_ms));
    }

    let help = "Calls with a token or a certificate that is not valid.";
    page.one("edgeflow_coordinator_refused_calls_total", "counter", help, refused_calls);
    write_disk(page, disk.as_ref());
    if let Some((writes, time)) = log_writes {
        page.one(
            "edgeflow_raft_synced_writes_total",
            "counter",
            "Writes of the replicated log that waited for the disk.",
            writes,
        );
        page.one(
            "edgeflow_raft_sync_seconds_total",
            "counter",
            "Total time of the replicated log's synced writes.",
            time.as_secs_f64(),
        );
    }
}

pub(super) fn write_disk(page: &mut MetricsWriter, disk: Option<&ef_store::DiskSpace>) {
    if let Some(disk) = disk {
        page.one(
            "edgeflow_coordinator_disk_free_bytes",
            "gauge",
            "Free space on the disk of the data directory.",
            disk.free,
        );
        page.one(
            "edgeflow_coordinator_disk_size_bytes",
            "gauge",
            "Size of the disk of the data directory.",
            disk.total,
        );
    }
}
