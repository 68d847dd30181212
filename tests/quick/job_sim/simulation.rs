//! Plays a scenario, and checks the job's results.

use crate::allowances;
use crate::checks::{Checked, Failure, Violation, read_sink, require};
use crate::cluster::Cluster;
use crate::connectors::OutsideSystems;
use crate::edits::{AcceptedEdit, Expectation, SinkHistory, must_accept};
use crate::links::Uplink;
use crate::planning::plan_job;
use crate::query::{Query, Row, Step, Table};
use crate::results::SinkCheck;
use crate::scenario::{Edit, Event, Feature, Insert, Job, Scenario, Write};
use ef_coordinator::manifests::{replacement, savepoint};
use ef_proto::counters::Counter;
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
    /// The only cluster, or the cloud.
    cluster: Cluster,
    gateways: Vec<Cluster>,
    /// Counts kills and restarts, which hit the clusters in turn.
    faults: usize,
    histories: BTreeMap<usize, SinkHistory>,
    /// The writes that a pause repeats, so that no key exceeds the TTL.
    heartbeats: Vec<Write>,
    last_partition: Option<(Table, usize)>,
}

impl<'a> Simulation<'a> {
    fn start(scenario: &'a Scenario) -> Checked<Simulation<'a>> {
        let mut cluster = Cluster::new(scenario, plan_job(scenario, &scenario.job, scenario.parallelism, None)?);
        lock(&cluster.outside.inputs).create_file(scenario.job.file);
        let gateways = start_gateways(scenario, &cluster)?;
        cluster.restart()?;

        Ok(Simulation {
            gateways,
            faults: scenario.schedule as usize,
            scenario,
            job: scenario.job.clone(),
            parallelism: scenario.parallelism,
            cluster,
            histories: scenario.job.inserts.iter().map(|insert| (insert.sink, SinkHistory::new(insert))).collect(),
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
            Event::Run(steps) => self.clusters().try_for_each(|cluster| {
                cluster.wake_sources();
                cluster.run(*steps)
            })?,
            Event::Pause(seconds) => self.pause(*seconds)?,
            Event::Checkpoint => self.clusters().for_each(Cluster::trigger_checkpoint),
            Event::AbortCheckpoint => self.clusters().for_each(Cluster::abort_checkpoint),
            Event::StepClock(seconds) => self.pick_victim().step_clock(seconds * 1_000),
            Event::ToggleLink(site) => {
                lock(&self.cluster.outside.uplinks).get_mut(*site).into_iter().for_each(|uplink| uplink.is_cut ^= true)
            }
            Event::Kill => self.pick_victim().restart()?,
            Event::Restart { stops, parallelism } => self.restart(*stops, *parallelism)?,
            Event::Edit(edit) => self.edit(edit)?,
        }
        Ok(())
    }

    fn clusters(&mut self) -> impl Iterator<Item = &mut Cluster> {
        self.gateways.iter_mut().chain([&mut self.cluster])
    }

    fn pick_victim(&mut self) -> &mut Cluster {
        self.faults += 1;
        let victim = self.faults % (self.gateways.len() + 1);
        self.gateways.get_mut(victim).unwrap_or(&mut self.cluster)
    }

    fn restart(&mut self, stops: bool, parallelism: u32) -> Checked {
        let scenario = self.scenario;
        let job = self.job.clone();
        let rescales = std::mem::replace(&mut self.parallelism, parallelism) != parallelism;

        let cluster = self.pick_victim();
        if stops {
            cluster.send_control(&TaskControlMessage::Stop { drain: false });
            cluster.settle()?;
        }
        cluster.complete_checkpoint()?;

        if rescales {
            cluster.plan = plan_job(scenario, &job, parallelism, cluster.outside.site)?;
        }
        cluster.restart()
    }

    fn write(&mut self, write: &Write) -> Checked {
        // A row of an idle partition is punctual only if it is read before the newer rows of others.
        let partition = (write.table, write.id % self.scenario.partitions);
        let has_idle_timeout = self.scenario.has(Feature::IdleTimeout);
        if has_idle_timeout && self.last_partition.replace(partition) != Some(partition) {
            self.cluster.settle()?;
        }

        lock(&self.cluster.outside.inputs).write(write, self.scenario);
        self.clusters().for_each(Cluster::wake_sources);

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
        lock(&self.cluster.outside.uplinks).iter_mut().for_each(|uplink| uplink.is_cut = false);
        self.clusters().try_for_each(|cluster| {
            cluster.wake_sources();
            cluster.settle()?;
            cluster.complete_checkpoint()
        })
    }

    fn edit(&mut self, edit: &Edit) -> Checked {
        let job = self.job.apply_edit(edit);
        let plan = plan_job(self.scenario, &job, self.parallelism, None)?;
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
            let history = accepted.update_history(insert, self.histories.get(&insert.sink));
            self.histories.insert(insert.sink, history);
        }
        for removed in self.job.inserts.iter().filter(|old| job.find_insert(old.sink).is_none()) {
            self.histories.entry(removed.sink).and_modify(|history| history.expectation = Expectation::Unknown);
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

        self.job.inserts.iter().try_for_each(|insert| self.inspect_sink(insert).check_timeliness())?;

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
        self.commit_all()?;
        if !self.gateways.is_empty() {
            lock(&self.cluster.outside.uplinks).iter_mut().for_each(|uplink| uplink.has_ended = true);
            self.commit_all()?;
        }

        self.clusters().for_each(Cluster::kill);
        self.gateways.iter().for_each(|gateway| self.cluster.counters.add(&gateway.counters));
        Ok(())
    }

    fn check_results(&self) -> Checked {
        let late_rows = self.cluster.counters[Counter::LateRows];
        let may_be_late = |insert: &Insert| allowances::may_be_overtaken(self.scenario, &insert.query);
        for insert in self.job.inserts.iter().filter(|insert| late_rows == 0 || !may_be_late(insert)) {
            self.check_sink(insert, "at the end")?;
        }

        let is_unedited = self.job == self.scenario.job
            && self.histories.values().all(|history| history.expectation == Expectation::AllRows);
        let unmatched = self.cluster.counters[Counter::UnmatchedRetractions];
        require(unmatched == 0 || self.scenario.has(Feature::Ttl), Violation::Retraction, || {
            format!("{unmatched} retractions matched no row")
        })?;

        if let [insert] = self.job.inserts.as_slice()
            && !self.scenario.has_restarts()
            && insert.query.list_subqueries().len() == 2
            && let Some(expected) = self.inspect_sink(insert).count_late_rows()
        {
            require(late_rows == expected, Violation::Lateness, || {
                format!("{late_rows} late rows were counted, not {expected}")
            })?;
        }

        let is_punctual =
            is_unedited && !self.scenario.has(Feature::LateRows) && !self.job.inserts.iter().any(may_be_late);
        require(late_rows == 0 || !is_punctual, Violation::Lateness, || format!("{late_rows} punctual rows were late"))
    }

    fn check_sink(&self, insert: &Insert, when: &str) -> Checked {
        self.inspect_sink(insert).check_contents(when, || self.run_plainly(insert))
    }

    fn inspect_sink<'b>(&'b self, insert: &'b Insert) -> SinkCheck<'b> {
        SinkCheck {
            scenario: self.scenario,
            job: &self.job,
            insert,
            history: &self.histories[&insert.sink],
            inputs: &self.cluster.outside.inputs,
            committed: &self.cluster.committed,
        }
    }

    /// The result of one INSERT over the same messages, with one subtask and without any event.
    fn run_plainly(&self, insert: &Insert) -> Checked<Vec<Row>> {
        let job = Job { inserts: vec![insert.clone()], ..self.job.clone() };
        let mut scenario = self.scenario.clone();
        scenario.features.retain(|feature| !matches!(feature, Feature::Tiers | Feature::Spilling));
        let mut cluster = Cluster::new(&scenario, plan_job(&scenario, &job, 1, None)?);
        cluster.outside.inputs = self.cluster.outside.inputs.clone();

        cluster.restart()?;
        cluster.settle()?;
        cluster.complete_checkpoint()?;
        Ok(read_sink(&cluster.committed, insert, job.omits_x)?.into_values().flatten().collect())
    }
}

/// Starts one gateway for each partition, if a part of the job runs there.
fn start_gateways(scenario: &Scenario, cloud: &Cluster) -> Checked<Vec<Cluster>> {
    let mut gateways = Vec::new();
    if !cloud.plan.operators.iter().any(|operator| operator.kind.is_bridge()) {
        return Ok(gateways);
    }

    for site in 0..scenario.partitions {
        lock(&cloud.outside.uplinks).push(Uplink::default());
        let mut gateway = Cluster::new(scenario, plan_job(scenario, &scenario.job, scenario.parallelism, Some(site))?);
        gateway.outside = OutsideSystems { site: Some(site), pending: Default::default(), ..cloud.outside.clone() };
        gateway.restart()?;
        gateways.push(gateway);
    }
    Ok(gateways)
}
