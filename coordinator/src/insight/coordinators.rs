//! Findings about the cluster's coordinators and the copy of its metadata.

use super::cluster;
use super::finding::{FindingSeverity::Warning, FindingSubject};
use super::formatting::{format_byte_size, quote_for_shell};
use crate::group_summary::{GroupSummary, LEARNER, STORE_FAILURES_MAX, UNREACHABLE};
use ef_proto::wire::generated::control::{Coordinator, Finding};

/// `sees_all` is whether the caller may see paths.
pub fn diagnose_coordinator_group(group: &GroupSummary, sees_all: bool, now_ms: u64) -> Vec<Finding> {
    let listed = &group.listing.coordinators;
    let list = "efctl get coordinators -o wide".to_string();
    let voters = listed.iter().filter(|it| it.role != LEARNER).count();
    let is_fragile = voters > 1 && group.listing.tolerated_failures == 0;
    let mut findings = Vec::new();

    for lost in listed.iter().filter(|it| it.state == UNREACHABLE) {
        let risk = if is_fragile && lost.role != LEARNER { " One more failure loses the majority." } else { "" };
        let cause = if lost.reason.is_empty() { String::new() } else { format!(": {}", lost.reason) };
        let text = format!("Coordinator `{}` does not answer at {}{cause}.{risk}", lost.name, lost.address);
        let remedy = "Start the coordinator again, or check the network and its --advertise. If its disk is lost, join a new \
             one with the same --id.";
        let commands = [list.clone(), format!("efctl delete coordinator {}", quote_for_shell(&lost.name))];
        findings.push(FindingSubject::named("coordinator", &lost.name).build_finding(
            Warning,
            "coordinator_lost",
            text,
            remedy,
            &commands,
        ));
    }

    // The coordinator that answers reports on itself with more detail.
    for peer in listed.iter().filter(|it| it.name != group.listing.answered_by && it.state != UNREACHABLE) {
        findings.extend(diagnose_peer(peer, now_ms));
    }

    let mut add = |kind, text: String, remedy, commands: &[String]| {
        findings.push(FindingSubject::COORDINATOR.build_finding(Warning, kind, text, remedy, commands));
    };
    if voters == 2 {
        let text = "The cluster has two coordinators, so the failure of either stops it.".into();
        add("two_coordinators", text, "Add a third coordinator.", &["efctl token create --role coordinator".into()]);
    }

    if let Some(other) = listed.iter().find(|it| it.version != listed[0].version) {
        let first = (&listed[0].name, &listed[0].version);
        let other = (&other.name, &other.version);
        let text = format!(
            "An upgrade is half done: coordinator `{}` runs {}, and `{}` runs {}.",
            first.0, first.1, other.0, other.1
        );
        add("versions", text, "Install the same version on all coordinators, and restart one at a time.", &[list]);
    }

    if let Some(reason) = group.copy_failure.as_ref().filter(|_| sees_all) {
        let text = format!("The copy of the cluster's metadata in the state store is out of date: {reason}.");
        let remedy = "Jobs are not affected, but --restore would miss recent changes. Check the store, and the credentials in the \
             coordinator's environment.";
        add("metadata_copy", text, remedy, &[]);
    }
    findings
}

fn diagnose_peer(peer: &Coordinator, now_ms: u64) -> Vec<Finding> {
    let Some(health) = peer.health else { return Vec::new() };
    let subject = FindingSubject::named("coordinator", &peer.name);
    let mut findings = Vec::from_iter(cluster::diagnose_certificate_expiry(
        subject,
        health.certificate_issued_at_ms,
        health.certificate_expires_at_ms,
        now_ms,
    ));

    if cluster::disk(None, health.disk_free_bytes, health.disk_size_bytes).is_some() {
        let free = format_byte_size(health.disk_free_bytes);
        let text = format!(
            "The disk of coordinator `{}` has only {free} free. With a full disk, it does not vote.",
            peer.name
        );
        findings.push(subject.build_finding(Warning, "disk", text, cluster::DISK_REMEDY, &[]));
    }
    if health.store_failures >= STORE_FAILURES_MAX {
        let text = format!("Coordinator `{}` cannot reach the state store, so it could not lead.", peer.name);
        let remedy = "Check its network and the credentials in its environment. Its log has the error.";
        findings.push(subject.build_finding(Warning, "coordinator_store", text, remedy, &[]));
    }
    findings
}
