//! Tests that a job's losses are counted once, survive restarts, and are diagnosed until the job is forgotten.

use super::script::{COPIES, COUNTS, ScriptedCluster};
use super::sites::{EVERY_SECOND, answer, divided};
use super::stall_detection::{all_report, job, reads, reports_event};
use crate::leader::mailbox::{InsightQuery, InsightResponse, LeaderRequest, LeaderResponse};
use crate::meta::{JobState, MetaCommand};
use ef_proto::counters::Counter;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{CancelJobRequest, Losses, SiteJob, StopJobRequest};

/// What `efctl why` shows without a job, as (kind, text).
fn list_findings(cluster: &mut ScriptedCluster) -> Vec<(String, String)> {
    let Ok(LeaderResponse::Seen(response)) = answer(cluster, LeaderRequest::Look(InsightQuery::Overview)) else {
        panic!("no overview")
    };
    let InsightResponse::Overview(overview) = *response else { panic!("no overview") };
    let findings = overview.findings.unwrap_or_default().findings.into_iter();
    findings.filter(|finding| finding.about == "job").map(|finding| (finding.kind, finding.text)).collect()
}

fn find_text(cluster: &mut ScriptedCluster, kind: &str) -> Option<String> {
    list_findings(cluster).into_iter().find(|finding| finding.0 == kind).map(|finding| finding.1)
}

fn report_bad_rows(cluster: &mut ScriptedCluster, of_a: u64, of_b: u64) {
    all_report(cluster, |table, load| match table {
        "a" => load.counts[Counter::BadRows] = of_a,
        "b" => load.counts[Counter::BadRows] = of_b,
        _ => {}
    });
}

fn losses(cluster: &mut ScriptedCluster) -> Losses {
    job(cluster).losses.expect("counted")
}

fn restart_region(cluster: &mut ScriptedCluster, region: u32) {
    cluster.fails("w1", region, "no broker");
    cluster.pass(5_000);
    assert_eq!(cluster.job("j").state, JobState::Running);
}

#[test]
fn replay_of_one_region_counts_no_row_twice() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    report_bad_rows(&mut cluster, 50, 40);
    cluster.pass(2_000);
    report_bad_rows(&mut cluster, 60, 40);
    assert_eq!(losses(&mut cluster).bad_rows, 100);

    // The last ten bad rows of `a` are after the checkpoint, and are read again.
    restart_region(&mut cluster, COUNTS);
    for (of_a, of_b, total) in [(3, 41, 100), (10, 41, 101), (12, 41, 103)] {
        report_bad_rows(&mut cluster, of_a, of_b);
        cluster.pass(2_000);
        assert_eq!(losses(&mut cluster).bad_rows, total);
    }

    cluster.restart_leader();
    assert_eq!(losses(&mut cluster).bad_rows, 103);
    cluster.dial("w1");
    report_bad_rows(&mut cluster, 12, 42);
    assert_eq!(losses(&mut cluster).bad_rows, 104, "the tasks have kept running");
}

#[test]
fn gap_after_the_last_checkpoint_survives_the_death_of_all_processes() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    reads(&mut cluster, |load| load.counts[Counter::LostRows] = 7);
    cluster.pass(250);
    assert_eq!(cluster.job("j").checkpointed_losses(), None);

    cluster.kill("w1");
    cluster.restart_leader();
    cluster.dial("w1");
    cluster.pass(5_000);
    reads(&mut cluster, |load| load.counts[Counter::LostRows] = 2);
    cluster.pass(2_000);

    assert_eq!(losses(&mut cluster).lost_rows, 9);
    let manifest = cluster.store.values().next_back().expect("a checkpoint");
    assert_eq!(manifest.losses.as_ref().map(|losses| losses.counts[Counter::LostRows]), Some(9));
}

#[test]
fn small_gap_after_each_of_several_deaths_is_counted() {
    let mut cluster = ScriptedCluster::running("SET 'execution.checkpointing.interval' = '1 h';", 1, &[("w1", 4)]);
    for lost_rows in [100, 1, 2, 3] {
        reads(&mut cluster, |load| load.counts[Counter::LostRows] = lost_rows);
        cluster.pass(250);
        cluster.kill("w1");
        cluster.restart_leader();
        cluster.dial("w1");
        cluster.pass(5_000);
    }
    assert_eq!((losses(&mut cluster).lost_rows, cluster.job("j").checkpointed_losses()), (106, None));
}

#[test]
fn constant_losses_do_not_fill_the_log() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    for bad_rows in 1..=255 {
        report_bad_rows(&mut cluster, bad_rows, 0);
        cluster.pass(250);
    }
    assert_eq!(cluster.log.iter().filter(|command| matches!(command, MetaCommand::Totals { .. })).count(), 8);
}

#[test]
fn single_bad_row_is_a_warning_and_later_a_notice_also_after_the_end() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    reads(&mut cluster, |load| {
        load.counts[Counter::RowsIn] = 1_000_000;
        load.counts[Counter::BadRows] = 1;
        load.first_bad = Some("in.csv:7: `x` is no INT".into());
    });
    let rest = "some input: 1 bad rows. Rows that sources could not read. The first: in.csv:7: `x` is no INT";
    assert_eq!(find_text(&mut cluster, "losses"), Some(format!("The job skips {rest}")));

    cluster.pass(301_000);
    assert_eq!(find_text(&mut cluster, "losses"), None, "the alert ends");
    cluster.ends(COUNTS);
    cluster.ends(COPIES);
    cluster.pass(2_000);
    cluster.restart_leader();
    assert_eq!(cluster.job("j").state, JobState::Finished);
    assert_eq!(list_findings(&mut cluster), [("past_losses".to_string(), format!("The job has skipped {rest}"))]);
}

#[test]
fn losses_at_a_site_outlast_the_job_and_the_leader() {
    let (mut cluster, gateway, id) = divided();
    let counted = Losses { bad_rows: 3, first_bad_row: "in.csv:7".into(), counted_since_ms: 1, ..Losses::default() };
    reports_event(&mut cluster, &gateway, &id, SiteJob { counted: Some(counted), ..SiteJob::default() });
    cluster.pass(2_000);

    let cancel = CancelJobRequest { job: id.clone(), ..Default::default() };
    answer(&mut cluster, LeaderRequest::CancelJob(cancel)).expect("it runs");
    cluster.pass(2_000);
    cluster.restart_leader();
    assert_eq!((cluster.job(&id).state, losses(&mut cluster).bad_rows), (JobState::Cancelled, 3));
    let text = find_text(&mut cluster, "past_losses").expect("a finding");
    assert!(text.ends_with("The first: site `plant-a`: in.csv:7"), "{text}");
}

#[test]
fn savepoint_of_a_stop_is_a_finding_until_it_is_written() {
    for (away_ms, outcome) in [(10_000, None), (70_000, Some("has failed: the disk is full"))] {
        let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
        cluster.copy_error = Some(Error::new(ErrorCode::Unavailable, "the disk is full"));
        let stop = StopJobRequest { job: "j".into(), savepoint: Some("place".into()), ..Default::default() };
        cluster.ask(LeaderRequest::StopJob(stop));
        cluster.ends(COUNTS);
        cluster.ends(COPIES);
        cluster.pass(5_000);
        let text = find_text(&mut cluster, "savepoint").expect("a finding");
        assert!(text.ends_with("cannot be written, and is being retried: the disk is full."), "{text}");

        cluster.pass(away_ms);
        cluster.copy_error = None;
        cluster.pass(2_000);
        match (find_text(&mut cluster, "savepoint"), outcome) {
            (Some(text), Some(outcome)) => assert!(text.contains(outcome), "{text}"),
            (text, outcome) => assert_eq!(text.as_deref(), outcome),
        }
    }
}
