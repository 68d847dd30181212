//! Findings (diagnosed problems) that do not concern a job: workers, versions, certificates, refused calls, and the
//! coordinator's disk.

use super::finding::{FindingSeverity, FindingSubject};
use super::formatting::{format_byte_size, format_count_with_noun, quote_for_shell, span};
use crate::meta::access::GRACE_MS;
use ef_proto::wire::generated::control::Finding;
use std::path::Path;

/// Certificates are renewed halfway through their lifetime. One with less than this share left has missed its renewal.
const LIFE_MIN: f64 = 0.2;

pub const DISK_REMEDY: &str = "Free up space on the disk of --data-dir; `du` shows what fills it. Move unrelated files and the finished \
 output files of tables to another disk, or dispose of old savepoints. Delete nothing else in the data \
 directory. Jobs resume automatically.";

/// A site is expected to reconnect to its parent within this time.
const RECONNECT_MS: u64 = 10_000;

/// `efctl why` reports refused API calls for this long after the last one.
const REFUSED_MS: u64 = 300_000;

/// The coordinator's disk counts as nearly full when its free space is below both this fraction and the following byte limit.
const FREE_SHARE_MIN: f64 = 0.05;
const FREE_BYTES_MIN: u64 = 1 << 30;

pub fn diagnose_lost_worker(id: &str, silent_ms: u64) -> Finding {
    let text = format!("Worker `{id}` has not reported for {}.", span(silent_ms));
    let remedy = "Check the worker's machine and log, and start the worker again. If it is gone for good, delete it.";
    let commands = [
        format!("efctl describe worker {}", quote_for_shell(id)),
        format!("efctl delete worker {}", quote_for_shell(id)),
    ];
    FindingSubject::named("worker", id).build_finding(FindingSeverity::Warning, "worker_lost", text, remedy, &commands)
}

/// Since when, and why, a site is not connected to its parent.
#[derive(Clone, Debug)]
pub struct ParentOutage {
    pub since_ms: u64,
    pub reason: String,
}

/// Reports that this site has not been connected to its parent for some time.
pub fn no_parent(since_ms: u64, reason: &str, now_ms: u64) -> Option<Finding> {
    let lasted_ms = Some(now_ms.saturating_sub(since_ms)).filter(|ms| *ms >= RECONNECT_MS)?;
    let text = format!("This site has had no connection to its parent for {}: {reason}.", span(lasted_ms));
    let remedy = "Jobs keep running, and their rows wait here. Check the link and the parent. If the parent has lost its data \
     directory or has revoked this site, certificates are no longer accepted: create a token there, and restart this site \
     with --join TOKEN.";
    Some(FindingSubject::COORDINATOR.build_finding(FindingSeverity::Warning, "no_parent", text, remedy, &[]))
}

/// Reports machines whose version differs from the coordinator's. `machines` are the connected workers and sites with
/// their versions.
pub fn diagnose_version_mismatch<'a>(
    own: &str,
    machines: impl Iterator<Item = (FindingSubject<'a>, &'a str)>,
) -> Option<Finding> {
    let mut others = machines.filter(|(_, version)| !version.is_empty() && *version != own);
    let (first, version) = others.next()?;
    let more = match others.count() as u64 {
        0 => String::new(),
        more => format!(" The version differs on {}, too.", format_count_with_noun(more, "more machine")),
    };
    let text = format!(
        "An upgrade is half done: {} `{}` runs {version}, and the coordinator {own}.{more}",
        first.about, first.name
    );
    let remedy =
        "Install the same version everywhere and start the processes again. Drain each worker before you restart it.";
    let commands = ["efctl get workers -o wide".to_string(), "efctl get sites -o wide".into()];
    Some(first.build_finding(FindingSeverity::Warning, "versions", text, remedy, &commands))
}

pub fn diagnose_certificate_expiry(
    holder: FindingSubject<'_>,
    issued_at_ms: u64,
    expires_at_ms: u64,
    now_ms: u64,
) -> Option<Finding> {
    let left_ms = expires_at_ms.saturating_sub(now_ms);
    if expires_at_ms == 0 || left_ms as f64 >= expires_at_ms.saturating_sub(issued_at_ms) as f64 * LIFE_MIN {
        return None;
    }

    let (severity, when) = match left_ms {
        0 => (FindingSeverity::Critical, format!("expired {} ago", span(now_ms - expires_at_ms))),
        _ => (FindingSeverity::Warning, format!("expires in {}, and was not renewed", span(left_ms))),
    };

    if holder.about == FindingSubject::COORDINATOR.about {
        let text = match holder.name {
            "" => format!("The coordinator's certificate {when}."),
            name => format!("The certificate of coordinator `{name}` {when}."),
        };
        let remedy =
            "Put a new certificate into the file that --tls-cert names; the coordinator reads it without a restart.";
        return Some(holder.build_finding(severity, "certificate", text, remedy, &[]));
    }

    let text = format!("The certificate of {} `{}` {when}.", holder.about, holder.name);
    if now_ms >= expires_at_ms + GRACE_MS {
        let mut remedy = format!("It is renewed automatically only within {} days. ", GRACE_MS / 86_400_000);
        let mut command = format!("efctl token create --role {}", holder.about);
        if holder.about == "site" {
            remedy +=
                "Create a token for exactly this site: while that is valid, the site is readmitted with its own key.";
            command += &format!(" --site {}", quote_for_shell(holder.name));
        } else {
            remedy += "Create a token, and start the machine with --join TOKEN.";
        }
        return Some(holder.build_finding(severity, "certificate", text, &remedy, &[command]));
    }

    let remedy = "The certificate is renewed when that machine connects: start the machine, restore its network link, and \
     check its clock. If it is gone for good, revoke it.";
    let commands = [
        "efctl get members".into(),
        format!("efctl delete member --role {} {}", holder.about, quote_for_shell(holder.name)),
    ];
    Some(holder.build_finding(severity, "certificate", text, remedy, &commands))
}

/// Statistics on calls that were refused for an invalid token or certificate.
#[derive(Clone, Debug, Default)]
pub struct RefusedCalls {
    pub calls: u64,
    /// Time of the last refused call.
    pub at_ms: u64,
    pub from: String,
    pub reason: String,
}

pub fn diagnose_refused_calls(refused: &RefusedCalls, now_ms: u64) -> Option<Finding> {
    let ago_ms = Some(now_ms.saturating_sub(refused.at_ms)).filter(|ms| refused.calls > 0 && *ms < REFUSED_MS)?;
    let text = format!("A caller at {} was refused {} ago: {}", refused.from, span(ago_ms), refused.reason);
    let remedy = "Give that person, script or machine a valid token. If the address is unknown, block it.";
    let commands = ["efctl get tokens".to_string(), "efctl token create --role ROLE".into()];
    Some(FindingSubject::COORDINATOR.build_finding(FindingSeverity::Warning, "refused", text, remedy, &commands))
}

/// Reports low disk space. `directory` is the data directory, or None if the caller may not see paths.
pub fn disk(directory: Option<&Path>, free: u64, total: u64) -> Option<Finding> {
    (free < FREE_BYTES_MIN && (free as f64) < total as f64 * FREE_SHARE_MIN).then(|| {
        let path = directory.map_or(String::new(), |directory| format!(" `{}`", directory.display()));
        let text = format!(
            "The disk of the coordinator's data directory{path} has only {} free. When it is full, all jobs wait.",
            format_byte_size(free)
        );
        let remedy = DISK_REMEDY;
        let commands = ["efctl get savepoints".to_string(), "efctl delete savepoint ID".into()];
        FindingSubject::COORDINATOR.build_finding(FindingSeverity::Warning, "disk", text, remedy, &commands)
    })
}
