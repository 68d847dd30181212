//! Tests of the reconciler against a parent, a leader and a disk that fail at random, and of its individual guarantees.

use super::*;
use ef_proto::wire::generated::control::Part;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

fn request(job: &str, revision: u32) -> SubmitRequest {
    let part =
        Some(Part { job: job.into(), tiers: vec!["gateway".into(), "cloud".into()], slices: true, ..Part::default() });
    SubmitRequest { sql: format!("{job} {revision}"), name: job.into(), part, ..SubmitRequest::default() }
}

fn text(job: &str, revision: u32) -> SiteReconcilerEvent {
    SiteReconcilerEvent::Text(Box::new(SiteText { job: job.into(), revision, request: Some(request(job, revision)) }))
}

fn wanted(list: &[(&str, u32)]) -> SiteReconcilerEvent {
    let revision = |(job, revision): &(&str, u32)| SiteRevision {
        job: job.to_string(),
        revision: *revision,
        ..SiteRevision::default()
    };
    let ended = JOBS.iter().filter(|job| list.iter().all(|(wanted, _)| wanted != *job)).map(|job| job.to_string());
    SiteReconcilerEvent::Wanted(SiteWanted { jobs: list.iter().map(revision).collect(), ended: ended.collect() })
}

/// A fake leader that, like the real one, recognizes a parent's job by its id.
#[derive(Default)]
struct Leader {
    /// Jobs by id, with the SQL that each runs.
    jobs: BTreeMap<String, (Job, String)>,
    standing: SiteReportDetails,
}

impl Leader {
    fn submit(&mut self, site: &str, request: &SubmitRequest) -> String {
        let part = request.part.clone().expect("it is from above");
        let id = format!("{}.{site}", part.job);
        let is_held = self.jobs.get(&id).is_some_and(|(job, _)| job.state == "STOPPED");
        let job = Job {
            id: id.clone(),
            name: request.name.clone(),
            state: if is_held { "STOPPED" } else { "RUNNING" }.into(),
            part: Some(part),
            ..Job::default()
        };
        self.jobs.insert(id.clone(), (job, request.sql.clone()));
        id
    }

    fn set(&mut self, id: &str, state: &str) {
        self.jobs.get_mut(id).expect("it is listed").0.state = state.into();
    }

    fn list(&self) -> Result<SiteActionResult, Error> {
        Ok(SiteActionResult::Jobs(self.jobs.values().map(|(job, _)| job.clone()).collect(), self.standing.clone()))
    }

    /// Pauses or resumes a job in the fake leader. As in the real one, pausing twice has no effect.
    fn hold(&mut self, id: &str, hold: bool) {
        if !has_ended(&self.jobs[id].0) {
            self.set(id, if hold { "STOPPED" } else { "RUNNING" });
        }
    }

    fn running(&self) -> Vec<&str> {
        let runs = |job: &Job| !has_ended(job) && job.state != "STOPPED";
        self.jobs.values().filter(|(job, _)| runs(job)).map(|(_, sql)| sql.as_str()).collect()
    }
}

struct World {
    seed: u64,
    random: SmallRng,
    now_ms: u64,
    disk: String,
    leader: Leader,
    reconciler: SiteReconciler,
    /// The action whose result the reconciler is waiting for.
    question: Option<SiteReconcilerAction>,
    /// The last status report that the site sent over its current connection to the parent.
    said: Option<SiteState>,
    connected: bool,
    wants: BTreeMap<String, u32>,
    /// The desired jobs that should be paused.
    held: BTreeSet<String>,
    /// The latest revision of each job.
    revisions: BTreeMap<String, u32>,
    /// The SQL of jobs that a user has cancelled at the site.
    stopped: Vec<String>,
}

const JOBS: [&str; 3] = ["a", "b", "c"];

impl World {
    fn new(seed: u64) -> World {
        World {
            seed,
            random: SmallRng::seed_from_u64(seed),
            now_ms: 1_000,
            disk: "{}".into(),
            leader: Leader::default(),
            reconciler: SiteReconciler::new("s", DesiredJobs::default()),
            question: None,
            said: None,
            connected: false,
            wants: BTreeMap::new(),
            held: BTreeSet::new(),
            revisions: BTreeMap::new(),
            stopped: Vec::new(),
        }
    }

    fn on_disk(&self) -> DesiredJobs {
        serde_json::from_str(&self.disk).expect("it reads back")
    }

    fn send_event(&mut self, event: SiteReconcilerEvent) {
        for action in self.reconciler.step(event, self.now_ms) {
            match action {
                SiteReconcilerAction::Report(state) => self.said = Some(state),
                question => assert_eq!(self.question.replace(question), None, "seed {}: one at a time", self.seed),
            }
        }
    }

    /// Executes the pending action and returns its result.
    fn carry_out(&mut self) -> Option<Result<SiteActionResult, Error>> {
        let question = self.question.take()?;
        if self.random.random_ratio(1, 8) {
            return Some(Err(Error::new(ErrorCode::Unavailable, "not now")));
        }
        Some(match question {
            SiteReconcilerAction::Keep(wanted) => {
                self.disk = serde_json::to_string(&wanted).expect("plain data");
                Ok(SiteActionResult::Kept)
            }
            SiteReconcilerAction::ListJobs => self.leader.list(),
            SiteReconcilerAction::Submit(request) => {
                let disk = self.on_disk();
                let job = &disk.jobs[&request.part.as_ref().expect("from above").job];
                assert_eq!((&job.request, job.here.as_str()), (&request, ""), "seed {}: it is on the disk", self.seed);
                assert!(!self.stopped.contains(&request.sql), "seed {}: a user has cancelled it", self.seed);
                Ok(SiteActionResult::Submitted(self.leader.submit("s", &request), 0))
            }
            SiteReconcilerAction::Stop { job, .. } => panic!("{job} is not to end"),
            SiteReconcilerAction::Hold { job, hold } => {
                self.leader.hold(&job, hold);
                Ok(SiteActionResult::Taken)
            }
            SiteReconcilerAction::Cancel(id) => {
                self.leader.set(&id, "CANCELLING");
                Ok(SiteActionResult::Taken)
            }
            SiteReconcilerAction::Report(_) => panic!("a report has no response"),
        })
    }

    /// Acts as the parent: sends the revisions that the site has not reported, in any order, and then the job list.
    fn send_wanted(&mut self) {
        let said = self.said.clone().unwrap_or_default();
        let has = |job: &str, revision| said.jobs.iter().any(|said| said.job == job && said.revision == revision);
        let mut texts: Vec<(String, u32)> = self.wants.clone().into_iter().filter(|(job, r)| !has(job, *r)).collect();
        if self.random.random() {
            texts.reverse();
        }
        for (job, revision) in texts {
            self.send_event(text(&job, revision));
        }
        let list: Vec<(&str, u32)> = JOBS.iter().filter_map(|job| Some((*job, *self.wants.get(*job)?))).collect();
        let mut event = wanted(&list);
        if let SiteReconcilerEvent::Wanted(SiteWanted { jobs, .. }) = &mut event {
            jobs.iter_mut().for_each(|job| job.hold = self.held.contains(&job.job));
        }
        self.send_event(event);
    }

    fn connect(&mut self) {
        (self.connected, self.said) = (true, None);
        self.send_event(SiteReconcilerEvent::Connected { report_interval_ms: 5_000 });
    }

    fn pass_time(&mut self) {
        self.now_ms += 1_000;
        for (job, _) in self.leader.jobs.values_mut().filter(|(job, _)| leaves(job)) {
            job.state = "CANCELLED".into();
        }
        self.send_event(SiteReconcilerEvent::Tick);
    }

    fn act(&mut self) {
        match self.random.random_range(0..12) {
            0 | 1 => {
                let job = JOBS[self.random.random_range(0..JOBS.len())];
                if self.random.random_ratio(1, 3) {
                    self.wants.remove(job);
                    // A job that a user cancelled at the site starts again if the parent requests it again.
                    self.stopped.retain(|text| !text.starts_with(job));
                } else {
                    let revision = self.revisions.entry(job.into()).or_default();
                    // Usually give the job a new SQL revision, but sometimes request the same revision again.
                    *revision += u32::from(*revision == 0 || self.random.random_ratio(3, 4));
                    self.wants.insert(job.into(), *revision);
                    // Randomly pause or resume the job. Resuming always comes with a new SQL revision.
                    match self.random.random_ratio(1, 4) {
                        true => drop(self.held.insert(job.into())),
                        false => drop(self.held.remove(job)),
                    }
                }
                if self.connected {
                    self.send_wanted();
                }
            }
            2 if self.connected => {
                self.connected = false;
                self.send_event(SiteReconcilerEvent::Lost);
            }
            2 => self.connect(),
            3 if self.connected => self.send_wanted(),
            4 => {
                // Simulate a crash of the site's process. Its pending action may or may not have taken effect.
                if self.random.random() {
                    self.carry_out();
                }
                (self.question, self.connected, self.said) = (None, false, None);
                self.reconciler = SiteReconciler::new("s", self.on_disk());
            }
            5 => {
                // Pick a job that is the same at the parent, in the site's running state and in the site's stored job list.
                let disk = self.on_disk().jobs;
                let taken = disk.into_iter().find(|(job, text)| {
                    let wanted = self.wants.get(job) == Some(&text.revision);
                    wanted && !text.here.is_empty() && self.reconciler.next.jobs.get(job) == Some(text)
                });
                if let Some((_, text)) = taken.filter(|(_, text)| !has_ended(&self.leader.jobs[&text.here].0)) {
                    self.leader.set(&text.here, "CANCELLED");
                    self.stopped.push(self.leader.jobs[&text.here].1.clone());
                }
            }
            6 | 7 => self.pass_time(),
            _ => {
                if let Some(answer) = self.carry_out() {
                    self.send_event(SiteReconcilerEvent::Done(answer));
                }
            }
        }
    }

    /// Runs without further failures until the site has converged.
    fn settle(&mut self) {
        self.connect();
        for _ in 0..200 {
            self.pass_time();
            while let Some(answer) = self.carry_out() {
                self.send_event(SiteReconcilerEvent::Done(answer));
            }
            self.send_wanted();
        }
    }
}

#[test]
fn site_converges_to_the_last_desired_state_despite_failures() {
    let seeds = if std::env::var_os("EDGEFLOW_LONG").is_some() { 400 } else { 100 };
    for seed in 0..seeds {
        let mut world = World::new(seed);
        for _ in 0..300 {
            world.act();
        }
        // A job that a user cancelled at the site only restarts with a new SQL revision, so give every job a new one.
        for (job, revision) in &mut world.revisions {
            *revision += 1;
            if let Some(wanted) = world.wants.get_mut(job) {
                *wanted = *revision;
            }
        }
        world.settle();
        let runs = |job: &&String| !world.held.contains(*job);
        let expected: Vec<String> =
            world.wants.keys().filter(runs).map(|job| format!("{job} {}", world.wants[job])).collect();
        assert_eq!(world.leader.running(), expected, "seed {seed}: some are held");
        world.held.clear();
        world.settle();
        let expected: Vec<String> = world.wants.iter().map(|(job, revision)| format!("{job} {revision}")).collect();
        assert_eq!(world.leader.running(), expected, "seed {seed}");
        let said = world.said.expect("it reports").jobs;
        let said: Vec<_> =
            said.iter().map(|job| (format!("{} {}", job.job, job.revision), job.state.as_str())).collect();
        let told: Vec<_> = expected.into_iter().map(|text| (text, "RUNNING")).collect();
        assert_eq!(said, told, "seed {seed}");
    }
}

/// Feeds the reconciler an event, then executes each action that it requests until it requests no more.
fn settle(
    reconciler: &mut SiteReconciler,
    leader: &mut Leader,
    first: SiteReconcilerEvent,
    now_ms: u64,
) -> Vec<SiteReconcilerAction> {
    let (mut event, mut all) = (first, Vec::new());
    loop {
        let actions = reconciler.step(event, now_ms);
        let question = actions.iter().find(|action| !matches!(action, SiteReconcilerAction::Report(_))).cloned();
        all.extend(actions);
        event = SiteReconcilerEvent::Done(match question {
            None => return all,
            Some(SiteReconcilerAction::Keep(_)) => Ok(SiteActionResult::Kept),
            Some(SiteReconcilerAction::ListJobs) => leader.list(),
            Some(SiteReconcilerAction::Submit(request)) if request.sql.ends_with("13") => {
                Err(Error::invalid("no such column"))
            }
            Some(SiteReconcilerAction::Submit(request)) => {
                Ok(SiteActionResult::Submitted(leader.submit("s", &request), 0))
            }
            Some(SiteReconcilerAction::Cancel(id)) => {
                leader.set(&id, "CANCELLED");
                Ok(SiteActionResult::Taken)
            }
            Some(SiteReconcilerAction::Hold { job, hold }) => {
                leader.hold(&job, hold);
                Ok(SiteActionResult::Taken)
            }
            Some(SiteReconcilerAction::Stop { job, .. }) => {
                leader.set(&job, "STOPPING");
                Ok(SiteActionResult::Taken)
            }
            Some(SiteReconcilerAction::Report(_)) => panic!("a report has no response"),
        });
    }
}

fn submits(actions: &[SiteReconcilerAction]) -> usize {
    actions.iter().filter(|action| matches!(action, SiteReconcilerAction::Submit(_))).count()
}

fn reports(actions: &[SiteReconcilerAction]) -> Vec<&SiteState> {
    actions
        .iter()
        .filter_map(|action| if let SiteReconcilerAction::Report(state) = action { Some(state) } else { None })
        .collect()
}

#[test]
fn cancelled_or_rejected_job_waits_for_a_new_revision() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Connected { report_interval_ms: 60_000 }, 0);
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    assert_eq!(submits(&settle(&mut reconciler, &mut leader, wanted(&[("a", 1)]), 0)), 1);
    leader.set("a.s", "CANCELLED");
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 2_000);
    assert_eq!((submits(&actions), reports(&actions)[0].jobs[0].state.as_str()), (0, "CANCELLED"));
    let mut again = SiteReconciler::new("s", reconciler.kept.clone());
    assert_eq!(submits(&settle(&mut again, &mut leader, SiteReconcilerEvent::Tick, 4_000)), 0, "nor after a restart");
    settle(&mut reconciler, &mut leader, text("a", 2), 4_000);
    assert_eq!(submits(&settle(&mut reconciler, &mut leader, wanted(&[("a", 2)]), 4_000)), 1);
    settle(&mut reconciler, &mut leader, text("a", 13), 6_000);
    assert_eq!(submits(&settle(&mut reconciler, &mut leader, wanted(&[("a", 13)]), 6_000)), 1);
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 8_000);
    let job = &reports(&actions)[0].jobs[0];
    assert_eq!((submits(&actions), job.state.as_str(), job.reason.as_str()), (0, "RUNNING", "no such column"));
    assert_eq!(leader.running(), ["a 2"], "the old text runs on");
    assert_eq!(submits(&settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 100_000)), 0);
    settle(&mut reconciler, &mut leader, text("b", 13), 100_000);
    settle(&mut reconciler, &mut leader, wanted(&[("b", 13)]), 100_000);
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 102_000);
    let job = &reports(&actions)[0].jobs[0];
    assert_eq!((job.job.as_str(), job.state.as_str(), job.reason.as_str()), ("b", "FAILED", "no such column"));
    assert_eq!(leader.running(), [""; 0]);
}

#[test]
fn ended_job_stays_ended_after_the_parent_loses_its_state() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    settle(&mut reconciler, &mut leader, wanted(&[("a", 1)]), 0);
    // The parent removes all jobs, and the site is killed before it has cancelled its running job.
    let actions = reconciler.step(wanted(&[]), 0);
    let Some(SiteReconcilerAction::Keep(kept)) = actions.into_iter().next() else { panic!("it is written down first") };
    let mut again = SiteReconciler::new("s", kept);
    settle(&mut again, &mut leader, SiteReconcilerEvent::Wanted(SiteWanted::default()), 1_000);
    assert_eq!(leader.running(), [""; 0]);
    settle(&mut again, &mut leader, SiteReconcilerEvent::Tick, 2_000);
    assert!(again.kept.ended.is_empty(), "it is remembered for as long as it runs");
}

#[test]
fn held_job_resumes_with_the_old_revision_if_the_new_one_is_rejected() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    let list = |revision, hold| {
        let told = SiteRevision { job: "a".into(), revision, hold, ..SiteRevision::default() };
        SiteReconcilerEvent::Wanted(SiteWanted { jobs: vec![told], ended: Vec::new() })
    };
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    // If the parent wants a job paused that never ran at this site, the site does not start it.
    settle(&mut reconciler, &mut leader, list(1, true), 0);
    assert!(leader.jobs.is_empty());
    settle(&mut reconciler, &mut leader, list(1, false), 0);
    settle(&mut reconciler, &mut leader, list(1, true), 0);
    assert_eq!((leader.running(), leader.jobs["a.s"].0.state.as_str()), (vec![], "STOPPED"));
    for revision in [2, 13] {
        settle(&mut reconciler, &mut leader, text("a", revision), 0);
        settle(&mut reconciler, &mut leader, list(revision, false), 0);
        settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 1_000);
        assert_eq!(leader.running(), ["a 2"], "13 is refused");
        settle(&mut reconciler, &mut leader, list(revision, true), 0);
        assert_eq!(leader.running(), [""; 0]);
    }
}

#[test]
fn drained_job_is_stopped_once_and_cancelled_when_the_parent_has_ended_it() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    let list = |jobs| SiteReconcilerEvent::Wanted(SiteWanted { jobs, ended: Vec::new() });
    let drained = |drain| list(vec![SiteRevision { job: "a".into(), revision: 1, drain, ..SiteRevision::default() }]);
    let ends = |actions: &[SiteReconcilerAction]| -> Vec<SiteReconcilerAction> {
        actions
            .iter()
            .filter(|action| matches!(action, SiteReconcilerAction::Stop { .. } | SiteReconcilerAction::Cancel(_)))
            .cloned()
            .collect()
    };
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    assert_eq!(ends(&settle(&mut reconciler, &mut leader, drained(false), 0)), []);
    assert_eq!(
        ends(&settle(&mut reconciler, &mut leader, drained(true), 0)),
        [SiteReconcilerAction::Stop { job: "a.s".into(), drain: true }]
    );
    let mut again = SiteReconciler::new("s", reconciler.kept.clone());
    assert_eq!(ends(&settle(&mut again, &mut leader, SiteReconcilerEvent::Tick, 1_000)), [], "it stops already");
    leader.set("a.s", "FINISHED");
    let actions =
        settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Connected { report_interval_ms: 1_000 }, 2_000);
    assert_eq!((submits(&actions), reports(&actions)[0].jobs[0].state.as_str()), (0, "FINISHED"), "as it is now");
    assert_eq!(submits(&settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 4_000)), 0);
    // The job is stuck in STOPPING, because the parent has stopped waiting for this site and no longer accepts its rows.
    leader.set("a.s", "STOPPING");
    settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 6_000);
    assert_eq!(
        ends(&settle(&mut reconciler, &mut leader, wanted(&[]), 6_000)),
        [SiteReconcilerAction::Cancel("a.s".into())]
    );
    // If the parent wants a job drained that never ran at this site, the site does not start it.
    settle(&mut reconciler, &mut leader, text("b", 1), 8_000);
    let drained = list(vec![SiteRevision { job: "b".into(), revision: 1, drain: true, ..SiteRevision::default() }]);
    assert_eq!(submits(&settle(&mut reconciler, &mut leader, drained, 8_000)), 0);
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 10_000);
    assert_eq!(reports(&actions)[0].jobs[0].state, "FINISHED");
}

#[test]
fn changes_are_reported_at_most_once_per_second() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    assert!(reports(&settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 0)).is_empty(), "nobody listens");
    let first = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Connected { report_interval_ms: 10_000 }, 0);
    assert_eq!(reports(&first), [&SiteState::default()]);
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    let soon = settle(&mut reconciler, &mut leader, wanted(&[("a", 1)]), 500);
    assert!(reports(&soon).is_empty());
    assert_eq!(reports(&settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 1_000)).len(), 1);
    let mut ticks = |seconds: std::ops::Range<u64>, rows: u64, free_bytes: u64| {
        leader.standing.backlogs.clear();
        // Vary the backlog's reported growth rate, which keeps falling even while no rows arrive.
        let backlog = rpc::SinkBacklog { rows, free_bytes, rows_per_hour: free_bytes, ..rpc::SinkBacklog::default() };
        leader.standing.backlogs.insert(JobId("a.s".into()), backlog);
        let actions =
            seconds.flat_map(|second| settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, second * 1_000));
        reports(&actions.collect::<Vec<_>>()).len()
    };
    assert_eq!(ticks(2..3, 0, 1), 1, "it is known what waits");
    assert_eq!(ticks(3..12, 3, 1), 0);
    assert_eq!(ticks(12..13, 3, 1), 1, "the interval is over, and rows wait");
    assert_eq!(ticks(13..600, 3, 2), 0, "no row came, and the link may be paid for by the byte");
    assert_eq!(ticks(600..613, 3, 2), 1, "after ten minutes it says that it is still there");
    assert_eq!(ticks(613..614, 0, 2), 1, "no row waits any more");
}

#[test]
fn lost_list_cancels_nothing_and_a_new_site_name_starts_new_jobs() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    leader.submit("s", &request("a", 1));
    leader
        .jobs
        .insert("own".into(), (Job { id: "own".into(), state: "RUNNING".into(), ..Job::default() }, "own".into()));
    settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 0);
    assert_eq!(leader.running(), ["a 1", "own"]);
    settle(&mut reconciler, &mut leader, wanted(&[]), 0);
    assert_eq!(leader.running(), ["own"], "now it is known what is wanted");
    let text = DesiredRevision {
        revision: 1,
        request: request("a", 1),
        here: leader.submit("old", &request("a", 1)),
        ..DesiredRevision::default()
    };
    let kept = DesiredJobs { site: "old".into(), jobs: BTreeMap::from([("a".into(), text)]), ..DesiredJobs::default() };
    settle(&mut SiteReconciler::new("s", kept), &mut leader, SiteReconcilerEvent::Tick, 0);
    let running: Vec<&str> =
        leader.jobs.iter().filter(|(_, (job, _))| !has_ended(job)).map(|(id, _)| id.as_str()).collect();
    assert_eq!(running, ["a.s", "own"]);
}

#[test]
fn revision_that_did_not_start_is_retried() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Connected { report_interval_ms: 1_000 }, 0);
    for revision in [1, 2] {
        settle(&mut reconciler, &mut leader, text("a", revision), 0);
        settle(&mut reconciler, &mut leader, wanted(&[("a", revision)]), 0);
    }
    let given_up = Replacement { revision: 0, state: "GIVEN_UP".into(), reason: "no server".into() };
    leader.jobs.get_mut("a.s").expect("it runs").0.replacement = Some(given_up);
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 1_000);
    let job = &reports(&actions)[0].jobs[0];
    assert_eq!(
        (job.revision, job.state.as_str(), job.reason.as_str()),
        (1, "RUNNING", "no server"),
        "the old text runs"
    );
    assert_eq!(submits(&actions), 0, "there is a pause");
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 3_000);
    assert_eq!(submits(&actions), 1);
    assert_eq!(reports(&actions).last().expect("the state has changed").jobs[0].revision, 2);
}

#[test]
fn parent_cannot_end_a_job_that_it_does_not_know() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    settle(&mut reconciler, &mut leader, wanted(&[("a", 1)]), 0);
    settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Wanted(SiteWanted::default()), 1_000);
    settle(&mut SiteReconciler::new("s", reconciler.kept.clone()), &mut leader, SiteReconcilerEvent::Tick, 2_000);
    assert_eq!(leader.running(), ["a 1"]);
    settle(&mut reconciler, &mut leader, wanted(&[]), 3_000);
    assert_eq!(leader.running(), [""; 0]);
}

#[test]
fn old_site_that_cannot_plan_a_revision_runs_the_previous_and_reports_why() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Connected { report_interval_ms: 1_000 }, 0);
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    settle(&mut reconciler, &mut leader, wanted(&[("a", 1)]), 0);
    settle(&mut reconciler, &mut leader, text("a", 13), 2_000);
    settle(&mut reconciler, &mut leader, wanted(&[("a", 13)]), 2_000);
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 4_000);
    let job = &reports(&actions)[0].jobs[0];
    assert_eq!((job.state.as_str(), job.reason.as_str()), ("RUNNING", "no such column"));
    assert_eq!(leader.running(), ["a 1"]);
}

#[test]
fn reasons_and_losses_are_reported_immediately_and_counters_when_due() {
    let (mut reconciler, mut leader) = (SiteReconciler::new("s", DesiredJobs::default()), Leader::default());
    settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Connected { report_interval_ms: 10_000 }, 0);
    settle(&mut reconciler, &mut leader, text("a", 1), 0);
    settle(&mut reconciler, &mut leader, wanted(&[("a", 1)]), 1_000);
    let mut told = |second: u64, waits: &str, late_rows: u64, said: &[&str]| {
        let job = &mut leader.jobs.get_mut("a.s").expect("it runs").0;
        (job.waits, job.reason) = (waits.into(), waits.into());
        let said = said.iter().map(|said| said.to_string()).collect();
        // The job's total includes five late rows that were lost at child sites rather than at this site.
        job.losses = Some(Losses { late_rows: late_rows + 5, said, ..Losses::default() });
        job.kept_losses = Some(Losses { late_rows: 5, ..Losses::default() });
        let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, second * 1_000);
        let reports = reports(&actions);
        let job = reports.first().map(|report| report.jobs[0].clone());
        job.map(|job| {
            let late = |losses: Option<Losses>| losses.expect("told").late_rows;
            (job.waits, job.reason, late(job.counted), late(job.kept))
        })
    };
    let report = |waits: &str, late_rows| Some((waits.to_string(), waits.to_string(), late_rows, 5));
    told(20, "", 0, &[]);
    assert_eq!(told(22, "disk", 0, &[]), report("disk", 0));
    assert_eq!(told(24, "disk", 7, &[]), None, "a number");
    assert_eq!(told(26, "disk", 8, &["late rows"]), report("disk", 8));
    assert_eq!(told(28, "", 8, &["late rows"]), report("", 8));
    assert_eq!(told(39, "", 81, &["late rows"]), report("", 81), "the interval is over");
    // The job restarts, and its backlog of unsent rows is not known yet.
    let job = &mut leader.jobs.get_mut("a.s").expect("it runs").0;
    (job.state, job.kept_losses) = ("RESTARTING".into(), None);
    let actions = settle(&mut reconciler, &mut leader, SiteReconcilerEvent::Tick, 41_000);
    let said = &reports(&actions)[0].jobs[0];
    assert_eq!((said.state.as_str(), &said.counted, &said.kept), ("RESTARTING", &None, &None));
}
