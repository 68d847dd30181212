//! Plays a scenario, and checks the job's results.

use crate::checks::{Checked, Failure, Violation, find_difference, read_sink, require};
use crate::cluster::Cluster;
use crate::edits::{AcceptedEdit, Expectation, must_accept};
use crate::query::{Query, Row, Step, Table};
use crate::scenario::{Edit, Event, Feature, Insert, Job, Scenario, Write};
use crate::{allowances, oracle, sql};
use ef_coordinator::manifests::{replacement, savepoint};
use ef_coordinator::planner::{self, ModelInspector, PlanOptions};
use ef_proto::counters::Counter;
use ef_proto::plan::{ModelSpec, Plan};
use ef_proto::schema::Schema;
use ef_worker::connector::sync::lock;
use ef_worker::task::TaskControlMessage;
use std::collections::BTreeMap;

/// A pause after which an idle job has emitted all windows.
const LAST_PAUSE_SECONDS: i64 = 16;

/// Runs a scenario to its end, and returns the cluster with the committed output.
pub fn simulate(scenario: &Scenario) -> Checked<Cluster> {
    let run = || {
        let mut simulation = Simulation::start(scenario)?;
        scenario.events.iter().try_for_each(|event| simulation.play(event))?;
        simulation.check_progress()?;
        simulation.finish()?;
        simulation.check_results()?;
        Ok(simulation.cluster)
    };
    std::panic::catch_unwind(run).unwrap_or_else(|_| Err(Failure(Violation::JobFailed, "a panic".into())))
}

struct Simulation<'a> {
    scenario: &'a Scenario,
    job: Job,

    parallelism: u32,
    cluster: Cluster,
    expectations: BTreeMap<usize, Expectation>,
    /// The writes that a pause repeats, so that no key exceeds the TTL.
    heartbeats: Vec<Write>,
    last_partition: Option<(Table, usize)>,
}

impl<'a> Simulation<'a> {
    fn start(scenario: &'a Scenario) -> Checked<Simulation<'a>> {
        let mut cluster = Cluster::new(scenario, plan_job(scenario, &scenario.job, scenario.parallelism)?);
        lock(&cluster.outside.inputs).create_file(scenario.job.file);
        cluster.restart()?;

        Ok(Simulation {
            scenario,
            job: scenario.job.clone(),
            parallelism: scenario.parallelism,
            cluster,
            expectations: scenario.job.inserts.iter().map(|insert| (insert.sink, Expectation::AllRows)).collect(),
            heartbeats: Vec::new(),
            last_partition: None,
        })
    }

    fn play(&mut self, event: &Event) -> Checked {
        match event {
            Event::Write(write) => {
                self.heartbeats.retain(|old| {
                    matches!(old.table, Table::A | Table::B) || (old.table, old.id) != (write.table, write.id)
                });
                self.heartbeats.push(Write { gap_ms: 1, delay_ms: 0, burst: 0, ..write.clone() });
                self.write(write)?;
            }
            Event::Run(steps) => self.cluster.run(*steps)?,
            Event::Pause(seconds) => self.pause(*seconds)?,
            Event::Checkpoint => self.cluster.trigger_checkpoint(),
            Event::AbortCheckpoint => self.cluster.abort_checkpoint(),
            Event::Kill => self.cluster.restart()?,
            Event::Restart { stops, parallelism } => {
                if *stops {
                    self.cluster.send_control(&TaskControlMessage::Stop { drain: false });
                    self.cluster.settle()?;
                }
                self.cluster.complete_checkpoint()?;

                if std::mem::replace(&mut self.parallelism, *parallelism) != *parallelism {
                    self.cluster.plan = plan_job(self.scenario, &self.job, *parallelism)?;
                }
                self.cluster.restart()?;
            }
            Event::Edit(edit) => self.edit(edit)?,
        }
        Ok(())
    }

    fn write(&mut self, write: &Write) -> Checked {
        // A row of an idle partition is punctual only if it is read before the newer rows of others.
        let partition = (write.table, write.id % self.scenario.partitions);
        let has_idle_timeout = self.scenario.has(Feature::IdleTimeout);
        if has_idle_timeout && self.last_partition.replace(partition) != Some(partition) {
            self.cluster.settle()?;
        }

        lock(&self.cluster.outside.inputs).write(write, self.scenario);
        self.cluster.wake_sources();

        // Two sources of one topic are such partitions too.
        let is_read_twice =
            self.job.inserts.iter().any(|insert| insert.query.any(|step| matches!(step, Step::HintedScan(_))));
        if has_idle_timeout && is_read_twice { self.cluster.settle() } else { Ok(()) }
    }

    fn pause(&mut self, seconds: i64) -> Checked {
        let may_idle = !self.scenario.has(Feature::Edits)
            && self.job.inserts.iter().all(|insert| !insert.upserts && allowances::keeps_idle_keys(&insert.query));
        if !self.scenario.has(Feature::Ttl) || may_idle {
            return self.cluster.pass_time(seconds * 1_000);
        }

        for _ in 0..seconds / 2 {
            self.cluster.pass_time(2_000)?;
            self.heartbeats.clone().iter().try_for_each(|write| self.write(write))?;
            self.commit_all()?;
        }
        Ok(())
    }

    fn commit_all(&mut self) -> Checked {
        self.cluster.settle()?;
        self.cluster.complete_checkpoint()
    }

    fn edit(&mut self, edit: &Edit) -> Checked {
        let job = self.job.apply_edit(edit);
        let plan = plan_job(self.scenario, &job, self.parallelism)?;
        self.commit_all()?;

        let manifest = self.cluster.manifest.as_ref().expect("a checkpoint");
        if let Err(refusal) = replacement::check_state(manifest, &plan, *edit == Edit::RemoveFirst) {
            return require(!must_accept(&self.job, edit), Violation::Edit, || refusal.message);
        }

        let mapping = savepoint::mapping(manifest, &plan);
        let has_warning = !savepoint::list_notices(manifest, &plan).is_empty()
            || mapping.iter().any(|state| state.starts_empty || state.refiltered || !state.fresh.is_empty());

        let writes = lock(&self.cluster.outside.inputs).writes;
        let accepted = AcceptedEdit { old: &self.job, new: &job, has_warning, writes };
        for insert in &job.inserts {
            let expectation = accepted.update_expectation(insert, self.expectations.get(&insert.sink).copied());
            self.expectations.insert(insert.sink, expectation);
        }
        for removed in self.job.inserts.iter().filter(|old| job.find_insert(old.sink).is_none()) {
            self.expectations.insert(removed.sink, Expectation::Unknown);
        }

        lock(&self.cluster.outside.inputs).create_file(job.file);
        self.cluster.plan = plan;
        self.job = job;
        self.cluster.restart()
    }

    /// Checks that all results that are due arrive without further input.
    fn check_progress(&mut self) -> Checked {
        let fires_in_pause = |Query(step, inputs): &Query| {
            let is_released = |step: Step| step.is_row_wise() || step.sorts_by_time();
            matches!(step, Step::Window(..)) && !inputs[0].any(|step| !is_released(step))
        };
        let pauses = self.scenario.has(Feature::IdleTimeout)
            && !self.scenario.has(Feature::Ttl)
            && self.job.inserts.iter().any(|insert| fires_in_pause(&insert.query));
        if pauses {
            self.pause(LAST_PAUSE_SECONDS)?;
        }
        self.commit_all()?;

        let is_due = |query: &Query| {
            !query.any(Step::needs_event_time)
                || pauses && fires_in_pause(query) && !allowances::may_be_overtaken(self.scenario, query)
        };
        self.job
            .inserts
            .iter()
            .filter(|insert| is_due(&insert.query))
            .try_for_each(|insert| self.check_sink(insert, "before the end"))
    }

    /// Ends the input, and commits all results.
    fn finish(&mut self) -> Checked {
        self.cluster.settle()?;
        lock(&self.cluster.outside.inputs).is_closed = true;
        self.cluster.wake_sources();
        self.commit_all()?;
        self.cluster.kill();
        Ok(())
    }

    fn check_results(&self) -> Checked {
        let late_rows = self.cluster.counters[Counter::LateRows];
        let may_be_late = |insert: &Insert| allowances::may_be_overtaken(self.scenario, &insert.query);
        for insert in self.job.inserts.iter().filter(|insert| late_rows == 0 || !may_be_late(insert)) {
            self.check_sink(insert, "at the end")?;
        }

        let is_unedited =
            self.job == self.scenario.job && self.expectations.values().all(|it| *it == Expectation::AllRows);
        let unmatched = self.cluster.counters[Counter::UnmatchedRetractions];
        require(unmatched == 0 || self.scenario.has(Feature::Ttl), Violation::Retraction, || {
            format!("{unmatched} retractions matched no row")
        })?;

        let is_punctual =
            is_unedited && !self.scenario.has(Feature::LateRows) && !self.job.inserts.iter().any(may_be_late);
        require(late_rows == 0 || !is_punctual, Violation::Lateness, || format!("{late_rows} punctual rows were late"))
    }

    fn check_sink(&self, insert: &Insert, when: &str) -> Checked {
        let expectation = self.expectations[&insert.sink];
        let skipped = match expectation {
            Expectation::AllRows => 0,
            Expectation::RowsSince(writes) => writes,
            Expectation::Unknown => return Ok(()),
        };
        let is_complete = expectation == Expectation::AllRows;

        let contents = read_sink(&self.cluster.committed, insert)?;
        let may_repeat = !is_complete || allowances::may_repeat_windows(self.scenario, &insert.query);
        if let Some(rows) = contents.values().find(|rows| rows.len() > 1 && !may_repeat) {
            return Err(Failure(Violation::Result, format!("sink{} {when}: duplicates {rows:?}", insert.sink)));
        }
        if allowances::depends_on_timing(self.scenario, &insert.query) {
            return Ok(());
        }

        let drops_late_rows = allowances::has_exact_lateness(self.scenario, &insert.query);
        let read = |table| {
            let inputs = lock(&self.cluster.outside.inputs);
            let mut rows = inputs.read_table(table, &self.job, skipped);
            rows.retain(|row| !drops_late_rows || table == Table::File || !inputs.late_ids.contains(&row.id));
            rows
        };
        let expected = oracle::evaluate(&insert.query, &read).map_or_else(|| self.run_plainly(insert), Ok)?;
        match find_difference(contents, &expected, is_complete) {
            Some(difference) => Err(Failure(Violation::Result, format!("sink{} {when}: {difference}", insert.sink))),
            None => Ok(()),
        }
    }

    /// The result of one INSERT over the same messages, with one subtask and without any event.
    fn run_plainly(&self, insert: &Insert) -> Checked<Vec<Row>> {
        let job = Job { inserts: vec![insert.clone()], ..self.job.clone() };
        let mut cluster = Cluster::new(self.scenario, plan_job(self.scenario, &job, 1)?);
        cluster.outside.inputs = self.cluster.outside.inputs.clone();
        cluster.outside.spills = false;

        cluster.restart()?;
        cluster.settle()?;
        cluster.complete_checkpoint()?;
        Ok(read_sink(&cluster.committed, insert)?.into_values().flatten().collect())
    }
}

/// Plans a job, and passes the plan through its stored format.
fn plan_job(scenario: &Scenario, job: &Job, parallelism: u32) -> Checked<Plan> {
    let sql = format!("SET 'state.backend' = '{}';\n{}", ef_tests::STATE_BACKEND, sql::write_job(scenario, job));
    let options = PlanOptions { name: "job".into(), parallelism: Some(parallelism), ..PlanOptions::default() };
    let planned = planner::plan_part(&sql, &BTreeMap::new(), options, &NoFiles);
    let planned = planned.map_err(|error| Failure(Violation::Planning, error.to_string()))?;
    Ok(Plan::decode(&planned.plan.encode())?)
}

struct NoFiles;

impl ModelInspector for NoFiles {
    fn inspect(&self, path: &str, _: &Schema, _: &Schema, _: &BTreeMap<String, String>) -> Result<ModelSpec, String> {
        Err(format!("a simulation has no file `{path}`"))
    }
}
