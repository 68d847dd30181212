//! Tests of site connections: who may connect, what is stored about an offline site, and what workers learn of it.

use super::super::script::{ScriptedCluster, plan_of};
use super::{ScriptedSite, answer, divided, sites};
use crate::leader::core::LeaderEvent;
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{OperatorId, WorkerId};
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use ef_proto::rpc::{self, SubtaskLoad, WorkerLoad, WorkerMessage};
use ef_proto::wire::generated::control::*;
use ef_tls::MemberRole;

#[test]
fn site_that_cannot_be_a_child_is_refused_with_a_reason() {
    let mut cluster = ScriptedCluster::site("plant-a", Tier::Regional);
    for (site, tier, expected) in [
        ("plant-a/line-3", "fog", "device, gateway are accepted"),
        ("plant-a/line-3", "regional", "must be higher"),
        ("plant-a/line-3", "cloud", "must be higher"),
        ("plant-b/line-3", "gateway", "must begin with `plant-a/`"),
        ("plant-a", "gateway", "must begin with `plant-a/`"),
        ("plant-a//3", "gateway", "not a site name"),
    ] {
        let error = ScriptedSite::new(site, tier, 1, 0).dial(&mut cluster).expect_err(expected);
        assert!(error.code == ErrorCode::Invalid && error.message.contains(expected), "{error}");
    }
    assert_eq!(sites(&mut cluster), []);
    ScriptedSite::new("plant-a/line-3", "gateway", 1, 0).dial(&mut cluster).expect("welcome");
}

#[test]
fn site_is_remembered_and_a_newer_stream_replaces_the_older() {
    let mut cluster = ScriptedCluster::new();
    cluster.now = 5_000_000;
    let mut old = ScriptedSite::new("plant-a", "gateway", 1, 0);
    old.dial(&mut cluster).expect("welcome");
    let mut new = ScriptedSite::new("plant-a", "gateway", 2, 1);
    new.dial(&mut cluster).expect("it has begun anew");
    assert!(old.told.borrow().as_ref().is_err_and(|error| error.message.contains("reconnected on a new stream")));
    assert_eq!(old.reports_event(&mut cluster, SiteState::default()).expect_err("replaced").code, ErrorCode::Conflict);
    old.hang_up(&mut cluster);
    assert_eq!(sites(&mut cluster)[0].state, "CONNECTED");
    new.hang_up(&mut cluster);
    cluster.restart_leader();
    let shown = sites(&mut cluster).remove(0);
    assert_eq!((shown.name.as_str(), shown.state.as_str(), shown.tier.as_str()), ("plant-a", "AWAY", "gateway"));
    assert_eq!(shown.seen_at_ms, 5_000_000);
}

#[test]
fn backlog_of_an_offline_site_survives_a_restart() {
    let (mut cluster, gateway, job) = divided();
    let reports_event = |cluster: &mut ScriptedCluster, rows| {
        let backlog = Some(Backlog { rows, ..Backlog::default() });
        let said = SiteJob { job: job.clone(), revision: 1, state: "RUNNING".into(), backlog, ..SiteJob::default() };
        gateway
            .reports_event(cluster, SiteState { jobs: vec![said], free_bytes: 9, ..SiteState::default() })
            .expect("heard");
    };
    reports_event(&mut cluster, 3);
    let remembered = cluster.log.len();
    (4..9).for_each(|rows| reports_event(&mut cluster, rows));
    assert_eq!(cluster.log.len(), remembered, "not each report");
    gateway.hang_up(&mut cluster);
    cluster.restart_leader();
    let shown = sites(&mut cluster).remove(0);
    let backlog = shown.jobs[0].backlog.map(|backlog| backlog.rows);
    assert_eq!((shown.state.as_str(), shown.jobs[0].wanted, backlog, shown.free_bytes), ("AWAY", 1, Some(8), 9));
    let Ok(LeaderResponse::Jobs(jobs)) = answer(&mut cluster, LeaderRequest::ListJobs) else { panic!() };
    assert_eq!((jobs.jobs[0].sites, jobs.jobs[0].sites_running), (1, 0), "nobody knows whether it runs there");
}

#[test]
fn another_machine_under_the_name_of_a_connected_site_is_refused() {
    // Three other machines connect under the site's name: a copy of its disk from before its last start, a much older
    // copy, and a new machine.
    for (boot, before) in [(9, 1), (9, 5), (9, 0)] {
        let mut cluster = ScriptedCluster::new();
        let mut first = ScriptedSite::new("plant-a", "gateway", 2, 1);
        let mut second = ScriptedSite::new("plant-a", "gateway", boot, before);
        first.dial(&mut cluster).expect("alone");
        let told = second.dial(&mut cluster).expect_err("both are there");
        assert!(told.message.contains("another machine"), "{told}");
        assert!(first.told.borrow().is_ok(), "it stays");
        assert_eq!(sites(&mut cluster)[0].state, "CLONED");
        cluster.pass(61_000);
        assert_eq!(sites(&mut cluster)[0].state, "CONNECTED");
        first.hang_up(&mut cluster);
        second.dial(&mut cluster).expect("it takes the place of the other");
        first.dial(&mut cluster).expect_err("now this is the other machine");
    }
}

fn delete(cluster: &mut ScriptedCluster, site: &str, dry_run: bool) -> Result<Site, Error> {
    match answer(cluster, LeaderRequest::DeleteSite(DeleteSiteRequest { site: site.into(), dry_run }))? {
        LeaderResponse::Site(site) => Ok(*site),
        other => panic!("{other:?}"),
    }
}

#[test]
fn offline_site_can_be_deleted_and_reconnects_as_new() {
    let (mut cluster, mut gateway, job) = divided();
    let refused = delete(&mut cluster, "plant-a", false).expect_err("it is connected");
    assert!(
        refused.code == ErrorCode::Conflict && refused.message.contains("efctl delete member --role site plant-a"),
        "{refused}"
    );
    assert_eq!(delete(&mut cluster, "plant-b", false).expect_err("unknown").code, ErrorCode::NotFound);
    gateway.hang_up(&mut cluster);
    assert_eq!(delete(&mut cluster, "plant-a", true).expect("it is away").name, "plant-a");
    assert_eq!(sites(&mut cluster).len(), 1);
    cluster.transcript.clear();
    assert_eq!(delete(&mut cluster, "plant-a", false).expect("it is away").jobs.len(), 1);
    assert_eq!(
        (sites(&mut cluster).len(), cluster.transcript.join("; ")),
        (0, "decide; w1: welcome".into()),
        "workers hear of it"
    );
    let events = |cluster: &ScriptedCluster| {
        let job = cluster.job(&job);
        job.events.iter().filter(|event| event.kind == "SITE").map(|event| event.message.clone()).collect::<Vec<_>>()
    };
    assert_eq!(events(&cluster), ["site `plant-a` was deleted; event time does not wait for it"]);
    assert_eq!(cluster.core.meta().all_deleted_sites().into_iter().collect::<Vec<_>>(), ["plant-a"]);
    gateway.dial(&mut cluster).expect("it is new");
    assert!(cluster.core.meta().all_deleted_sites().is_empty() && gateway.wanted() == [(job.clone(), 1)]);

    // When a site deletes one of its own child sites, this coordinator treats that child as deleted.
    let deleted = vec!["plant-a/line-1".to_string(), "plant-b".into()];
    gateway.reports_event(&mut cluster, SiteState { deleted, ..SiteState::default() }).expect("heard");
    assert_eq!(cluster.core.meta().all_deleted_sites().into_iter().collect::<Vec<_>>(), ["plant-a/line-1"]);
}

#[test]
fn site_may_send_the_rest_of_its_rows_after_a_new_token_has_changed_its_labels() {
    let (cluster, _gateway, id) = divided();
    let mut meta = cluster.core.meta().clone();
    let selector = SiteSelector::parse("plant=a").expect("a selector");
    let job = meta.jobs.values_mut().next().expect("it runs");
    job.part.as_mut().expect("it is divided").places =
        vec![PlacementConstraint { tier: Some(Tier::Gateway), selector }];
    let split = job.part.clone().expect("it is divided");

    let with_label = |plant: &str, is_fixed: bool| {
        let mut record = meta.sites["plant-a"].clone();
        record.labels.insert("plant".into(), plant.into());
        record.fixed_labels.extend(record.labels.clone().into_iter().filter(|_| is_fixed));
        record
    };
    let stream = format!("{id}/00ab");
    assert!(split.admits_sender("plant-a", &with_label("b", false), &stream), "it could claim the label anyway");

    let mut moved = with_label("b", true);
    assert!(!split.admits_sender("plant-a", &moved, &stream));
    assert!(meta.list_former_jobs("plant-a", &with_label("c", true), &moved).is_empty());

    moved.former_jobs = meta.list_former_jobs("plant-a", &with_label("a", true), &moved);
    assert!(split.admits_sender("plant-a", &moved, &stream));
    assert_eq!(meta.list_former_jobs("plant-a", &moved, &moved), moved.former_jobs, "a restart keeps them");
}

#[test]
fn site_that_moves_to_another_table_is_left_out_of_the_first_and_awaited_by_the_second() {
    let (mut cluster, _gateway, id) = divided();
    ScriptedSite::new("plant-b", "gateway", 1, 0).dial(&mut cluster).expect("welcome");
    let mut job = cluster.job(&id).clone();
    let place = |site: &str| {
        let selector = SiteSelector::parse(&format!("site={site}")).expect("a selector");
        PlacementConstraint { tier: Some(Tier::Gateway), selector }
    };
    let (first, second) = (OperatorId(1), OperatorId(2));
    let part = job.part.as_mut().expect("it is divided");
    part.places = vec![place("plant-a"), place("plant-b")];
    part.origins = [(first, place("plant-a")), (second, place("plant-b"))].into();
    job.revision = 2;
    let meta = cluster.core.meta();
    assert_eq!([meta.awaited(&job, first), meta.excluded(&job, first)], [["plant-a"], ["plant-b"]]);
    assert_eq!([meta.awaited(&job, second), meta.excluded(&job, second)], [["plant-b"], ["plant-a"]]);
    // Make the job's second table require a label that its edge site does not have.
    let part = job.part.as_mut().expect("it is divided");
    part.labels = [("broker".to_string(), [place("plant-b")].into())].into();
    assert_eq!([meta.awaited(&job, first), meta.awaited(&job, second)], [vec!["plant-a".to_string()], vec![]]);
    // Older versions did not store which edge sites send which table's rows, so any of the job's sites may then send
    // either table's.
    job.part.as_mut().expect("it is divided").origins.clear();
    assert!(meta.awaited(&job, first).is_empty() && meta.excluded(&job, first).is_empty());
}

#[test]
fn child_sites_of_a_site_are_awaited_and_excluded_like_others() {
    let (mut cluster, _gateway, id) = divided();
    let mut north = ScriptedSite::new("north", "regional", 1, 0);
    north.dial(&mut cluster).expect("welcome");
    let below = |name: &str, plant: &str| SiteBelow {
        name: name.into(),
        tier: "gateway".into(),
        labels: [("plant".to_string(), plant.to_string())].into(),
    };
    let reports_event = |cluster: &mut ScriptedCluster, tiers: &[&str], below: Option<Vec<SiteBelow>>| {
        let (tiers, below) =
            (tiers.iter().map(|tier| tier.to_string()).collect(), below.map(|sites| SitesBelow { sites }));
        north.reports_event(cluster, SiteState { tiers, below, ..SiteState::default() }).expect("heard");
    };
    // The site `north` reports three child sites. The coordinator must ignore `south/1`, which is not under `north`.
    let sites = vec![below("north/1", "a"), below("north/2", "b"), below("south/1", "a")];
    reports_event(&mut cluster, &["gateway"], Some(sites));
    let mut job = cluster.job(&id).clone();
    let selector = SiteSelector::parse("plant=a").expect("a selector");
    job.part.as_mut().expect("it is divided").places =
        vec![PlacementConstraint { tier: Some(Tier::Gateway), selector }];
    job.revision = 2;
    let bridge = OperatorId(1);
    let named = |cluster: &ScriptedCluster| {
        let meta = cluster.core.meta();
        [meta.awaited(&job, bridge).join(" "), meta.excluded(&job, bridge).join(" ")]
    };
    assert_eq!(named(&cluster), ["north/1", "plant-a north/2"]);
    reports_event(&mut cluster, &["gateway"], None);
    assert_eq!(named(&cluster), ["north/1", "plant-a north/2"], "nothing has changed");
    let refused = delete(&mut cluster, "north/1", false).expect_err("it is not known here");
    assert!(refused.message.contains("is a child of site `north`: delete it there"), "{refused}");
    reports_event(&mut cluster, &[], None);
    assert_eq!(named(&cluster), ["", "plant-a"], "all were deleted");
}

#[test]
fn workers_are_notified_once_when_all_sites_go_offline_and_when_one_returns() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    let mut sites = ["plant-a", "plant-b"].map(|site| ScriptedSite::new(site, "gateway", 1, 0));
    sites.iter_mut().for_each(|site| site.dial(&mut cluster).expect("welcome"));
    let welcomes = |cluster: &mut ScriptedCluster, act: &mut dyn FnMut(&mut ScriptedCluster)| {
        cluster.forget();
        act(cluster);
        cluster.lines("w1: welcome").len()
    };
    let [a, b] = &mut sites;
    assert_eq!(welcomes(&mut cluster, &mut |cluster| a.hang_up(cluster)), 0, "the other one is there");
    assert_eq!(welcomes(&mut cluster, &mut |cluster| b.hang_up(cluster)), 1);
    assert_eq!(welcomes(&mut cluster, &mut |cluster| a.dial(cluster).expect("welcome")), 1);
    assert_eq!(welcomes(&mut cluster, &mut |cluster| b.dial(cluster).expect("welcome")), 0);
    b.hang_up(&mut cluster);
    let (role, name) = (MemberRole::Site, "plant-a".to_string());
    let revoke = |cluster: &mut ScriptedCluster| {
        let request = LeaderRequest::RevokeMember { role, name: name.clone(), unknown: true, at_ms: cluster.now };
        answer(cluster, request).expect("nobody is asked");
    };
    assert_eq!(welcomes(&mut cluster, &mut |cluster| revoke(cluster)), 1, "a site that is shut out is away");
    assert!(a.told.borrow().as_ref().is_err_and(|error| error.message.contains("revoked")));
}

#[test]
fn long_site_outage_is_one_event_per_outage() {
    let windows = "CREATE TABLE a (k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
        CREATE TABLE o (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO o SELECT k, COUNT(*) FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
          GROUP BY k, window_start, window_end;";
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    cluster.submit("j", &plan_of(windows, 1, &[]));
    let (deployment, subtask) = {
        let run = cluster.core.executions.values().next().expect("one job");
        (
            run.regions.current_deployment(0).cloned().expect("deployed"),
            run.list_subtasks_in_region(0).pop_first().expect("one"),
        )
    };
    let mut said = |since_ms: Option<i64>, let_go| {
        let absence = |since_ms| rpc::SiteAbsence { site: "plant-a".into(), since_ms, let_go, ..Default::default() };
        let load = SubtaskLoad {
            absent: since_ms.into_iter().map(absence).collect(),
            ..SubtaskLoad::new(deployment.clone(), subtask)
        };
        let session = cluster.worker("w1").session.expect("connected");
        let report = WorkerMessage::Heartbeat(WorkerLoad { subtasks: vec![load], ..WorkerLoad::default() });
        cluster.step(LeaderEvent::Report { worker: WorkerId("w1".into()), session, report });
        cluster.pass(2_000);
        cluster.job("j").events.iter().filter(|event| event.message.contains("`plant-a`, offline since")).count()
    };
    assert_eq!([said(Some(5), false), said(Some(5), false), said(None, false), said(Some(5), false)], [1; 4]);
    assert_eq!([said(Some(5), true), said(Some(5), true), said(None, false)], [2; 3]);
    assert_eq!(said(Some(90_000), false), 3, "it is away again");

    // Report that an edge site's late rows have arrived in two separate row streams.
    let late = |late_rows| rpc::SiteAbsence { site: "plant-a".into(), late_rows, ..Default::default() };
    let load = SubtaskLoad { absent: vec![late(3), late(7)], ..SubtaskLoad::new(deployment.clone(), subtask) };
    let session = cluster.worker("w1").session.expect("connected");
    let report = WorkerMessage::Heartbeat(WorkerLoad { subtasks: vec![load], ..WorkerLoad::default() });
    cluster.step(LeaderEvent::Report { worker: WorkerId("w1".into()), session, report });
    cluster.pass(2_000);
    let events = cluster.job("j").events.iter().filter(|event| event.message.contains("`plant-a` is back"));
    let events: Vec<&str> = events.map(|event| event.message.as_str()).collect();
    assert!(events.len() == 1 && events[0].contains("it has sent 7 rows or partial results"), "{events:?}");
}

#[test]
fn gateways_of_a_region_are_listed_with_the_status_that_it_relays() {
    let mut cluster = ScriptedCluster::new();
    let mut north = ScriptedSite::new("north", "regional", 1, 0);
    north.dial(&mut cluster).expect("welcome");
    let below = |name: &str| SiteBelow { name: name.into(), tier: "gateway".into(), ..SiteBelow::default() };
    let status = |name: &str, state: &str| Site { name: name.into(), state: state.into(), ..Site::default() };
    let state = SiteState {
        tiers: vec!["gateway".into()],
        below: Some(SitesBelow { sites: ["north/a", "north/b", "north/c"].map(below).to_vec() }),
        statuses: vec![status("north/a", "CONNECTED"), status("north/b", "AWAY"), status("south/a", "CONNECTED")],
        ..SiteState::default()
    };
    north.reports_event(&mut cluster, state).expect("heard");
    let listed = |cluster: &mut ScriptedCluster| {
        let lines: Vec<String> = sites(cluster).iter().map(|site| format!("{} {}", site.name, site.state)).collect();
        lines.join(", ")
    };
    let connected = "north CONNECTED, north/a CONNECTED, north/b AWAY, north/c UNKNOWN";
    assert_eq!(listed(&mut cluster), connected);
    assert_eq!(sites(&mut cluster)[1].parent, "north");
    let heartbeat = SiteState { is_heartbeat: true, ..SiteState::default() };
    north.reports_event(&mut cluster, heartbeat.clone()).expect("heard");
    cluster.now += 13_000;
    assert_eq!(listed(&mut cluster), "north SILENT, north/a UNKNOWN, north/b UNKNOWN, north/c UNKNOWN");
    north.reports_event(&mut cluster, heartbeat).expect("heard");
    assert_eq!(listed(&mut cluster), connected);
    north.hang_up(&mut cluster);
    assert_eq!(listed(&mut cluster), "north AWAY, north/a UNKNOWN, north/b UNKNOWN, north/c UNKNOWN");
}
