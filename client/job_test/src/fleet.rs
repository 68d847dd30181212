//! The sites of a running test. After each action they run and take checkpoints until nothing more happens.

use crate::actions::{CheckedTest, TestAction};
use crate::harness::{ClusterModels, Links, SteppedCluster};
use crate::input::InputEntry;
use crate::pace::ClockPace;
use crate::planning::{JobRevision, TestPlanner};
use crate::report::{TestError, TestResult};
use crate::site::RunningSite;
use crate::values::format_time;
use ef_coordinator::manifests::replacement;
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::error::Error;
use ef_proto::model::PinnedVersion;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::wire::generated::control::ModelVersion;
use ef_worker::connector::sync::lock;
use ef_worker::frame::END_OF_TIME;
use ef_worker::model::ImportedModel;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;

const ROUNDS_MAX: usize = 100;

/// The time after which an unbounded broadcast table counts as read, even if it is empty.
const TABLE_LOAD_MS: i64 = 5_000;

pub struct TestFleet {
    sites: Vec<RunningSite>,
    revision: Rc<JobRevision>,
    pace: ClockPace,
    ignored: Vec<String>,
    checked_counters: CounterValues,
}

impl TestFleet {
    pub fn start(planner: &TestPlanner<'_>, test: &CheckedTest) -> TestResult<TestFleet> {
        let revision = &test.first_revision;
        let links = Links::default();
        let models = ClusterModels::new()?;
        let supplied_models = register_models(planner, &models)?;

        // Such a job starts earlier, so that it is ready at the test's first time.
        let loads_table = revision.parts.iter().any(|part| has_live_broadcast_table(&part.plan));
        let lead_ms = if loads_table { TABLE_LOAD_MS } else { 0 };

        let mut sites = Vec::new();
        for (spec, part) in planner.sites.iter().zip(&revision.parts) {
            let mut cluster =
                SteppedCluster::new(&spec.name, part.plan.clone(), links.clone(), test.start_ms - lead_ms)?;
            cluster.config.labels.clone_from(&spec.labels);
            cluster.models.registry = models.registry.clone();

            let mut site = RunningSite::new(spec.show_name(), cluster);
            site.supplied_models.clone_from(&supplied_models);
            sites.push(site);
        }

        let mut fleet = TestFleet {
            sites,
            revision: revision.clone(),
            pace: ClockPace::for_plan(&revision.undivided),
            ignored: planner.test.ignore.clone(),
            checked_counters: CounterValues::default(),
        };
        fleet.create_partitions(test);
        fleet.restart_sites(revision, None)?;
        fleet.pass_time(lead_ms)?;
        fleet.finish_work()?;
        Ok(fleet)
    }

    pub fn perform(&mut self, action: TestAction) -> TestResult {
        match action {
            TestAction::Send { site, sources, entries, ended } => {
                self.send_entries(site, &sources, entries)?;
                self.end_inputs(|name| ended.contains(name));
            }
            TestAction::Wait { duration_ms } => self.pass_time(duration_ms)?,
            TestAction::End => self.end_inputs(|_| true),
            TestAction::Restart { site, revision } => {
                self.require_checkpoints()?;
                self.restart_sites(&revision, site)?;
                self.revision = revision;
            }
            TestAction::Replace { revision, may_drop_state, refusal } => {
                self.require_checkpoints()?;
                self.replace_job(&revision, may_drop_state, refusal)?;
            }
            TestAction::SetLink { site, is_cut } => {
                self.sites[site].cluster.with_link(|link| link.offline_ms = is_cut.then_some(0));
            }
            TestAction::Expect(expectation) => {
                self.require_checkpoints()?;
                return expectation.check(&self.sites, &self.ignored, &mut self.checked_counters);
            }
        }
        self.finish_work()
    }

    /// Describes the clock, and the watermark of each table that has one.
    pub fn describe_times(&self) -> Vec<String> {
        let mut watermarks: BTreeMap<String, i64> = BTreeMap::new();
        for site in &self.sites {
            for subtask in site.cluster.list_metrics() {
                if let Some(operator) = site.cluster.plan.operator(subtask.subtask.operator)
                    && let OperatorKind::Source(source) = &operator.kind
                    && source.watermark.is_some()
                    && subtask.subtask.index as usize <= lock(&site.tables.inputs[&source.table]).last_partition
                {
                    let suffix = if self.sites.len() == 1 { String::new() } else { format!("@{}", site.name) };
                    let lowest = watermarks.entry(format!("{}{suffix}", source.table)).or_insert(END_OF_TIME);
                    *lowest = subtask.metrics.watermark_ms.load(Ordering::Relaxed).min(*lowest);
                }
            }
        }

        let lines = watermarks.into_iter().map(|(table, watermark)| match watermark {
            i64::MIN => format!("watermark of `{table}`: none yet"),
            END_OF_TIME => format!("watermark of `{table}`: the input has ended"),
            _ => format!("watermark of `{table}`: {}", format_time(watermark)),
        });
        lines.chain([format!("clock: {}", format_time(self.now_ms()))]).collect()
    }

    fn now_ms(&self) -> i64 {
        self.sites[0].cluster.now_ms()
    }

    fn create_partitions(&mut self, test: &CheckedTest) {
        for action in &test.actions {
            let TestAction::Send { site, sources, entries, .. } = &action.value else { continue };
            for table in sources {
                let mut input = lock(self.sites[*site].tables.inputs.entry(table.clone()).or_default());
                input.last_partition =
                    entries.iter().map(|entry| entry.partition).fold(input.last_partition, usize::max);
            }
        }
    }

    /// The messages of a recording arrive at their original intervals.
    fn send_entries(&mut self, site: usize, sources: &[String], entries: Vec<InputEntry>) -> TestResult {
        let start_ms = self.now_ms();
        let mut partition = None;

        for mut entry in entries {
            entry.arrival_ms += start_ms;
            // Other subtasks may read the other partitions, and must not overtake the earlier entries.
            if entry.arrival_ms > self.now_ms() || partition.is_some_and(|previous| previous != entry.partition) {
                self.pass_time(entry.arrival_ms - self.now_ms())?;
            }
            partition = Some(entry.partition);
            sources.iter().for_each(|table| lock(&self.sites[site].tables.inputs[table]).entries.push(entry.clone()));
        }
        Ok(())
    }

    fn end_inputs(&self, ends: impl Fn(&String) -> bool) {
        let inputs = self.sites.iter().flat_map(|site| &site.tables.inputs);
        inputs.filter(|(table, _)| ends(table)).for_each(|(_, input)| lock(input).has_ended = true);
    }

    fn pass_time(&mut self, duration_ms: i64) -> TestResult {
        let start_ms = self.now_ms();
        let end_ms = start_ms + duration_ms;
        self.advance_clocks(start_ms, false)?;

        while self.now_ms() < end_ms {
            let checkpoint_ms = ClockPace::find_next_checkpoint_ms(start_ms, self.now_ms()).min(end_ms);
            while self.pace.find_next_tick_ms(self.now_ms()) < checkpoint_ms {
                self.advance_clocks(self.pace.find_next_tick_ms(self.now_ms()), false)?;
            }

            // A parent learns only from a site's checkpoints what has happened there.
            self.advance_clocks(checkpoint_ms, self.sites.len() > 1)?;
        }
        Ok(())
    }

    fn advance_clocks(&mut self, time_ms: i64, takes_checkpoints: bool) -> TestResult {
        for site in &mut self.sites {
            site.advance_clock(time_ms - site.cluster.now_ms())?;
            if takes_checkpoints || site.wants_checkpoint || site.cluster.with_link(|it| it.has_uncommitted_elements())
            {
                site.take_checkpoint()?;
            }
        }
        Ok(())
    }

    /// Rows may need several rounds: a table is published, a site stores its copy, and only then reads its stream.
    fn finish_work(&mut self) -> TestResult {
        let mut progress = Vec::new();

        for _ in 0..ROUNDS_MAX {
            self.advance_clocks(self.now_ms(), true)?;
            self.advance_clocks(self.now_ms(), false)?;

            let previous = std::mem::replace(&mut progress, self.sites.iter().map(measure_progress).collect());
            if progress == previous {
                return Ok(());
            }
        }
        Err(TestError::failed(format!("the job still emits rows after {ROUNDS_MAX} checkpoints without input")))
    }

    fn require_checkpoints(&self) -> TestResult {
        if self.sites.iter().any(|site| site.cluster.is_checkpointing()) {
            return Err(TestError::invalid(
                "the job takes no checkpoint before it has read its broadcast tables; send all rows of a bounded one \
                 before this step, or `wait: 5 s` for an unbounded one",
            ));
        }
        Ok(())
    }

    fn restart_sites(&mut self, revision: &JobRevision, only: Option<usize>) -> TestResult {
        let restarted = only.map_or(0..self.sites.len(), |site| site..site + 1);

        // All streams must exist before their readers start.
        for index in restarted.clone() {
            let cluster = &mut self.sites[index].cluster;
            cluster.kill();
            cluster.set_plan(Plan { heirs: Vec::new(), ..revision.parts[index].plan.clone() });
        }
        restarted.into_iter().try_for_each(|index| self.sites[index].restart(&revision.parts[index]))
    }

    fn check_replacement(&self, revision: &JobRevision, may_drop_state: bool) -> Result<(), Error> {
        revision.check_replacement_at_sites(&self.revision, may_drop_state)?;

        self.sites.iter().zip(&revision.parts).try_for_each(|(site, part)| {
            let Some(manifest) = &site.cluster.manifest else { return Ok(()) };
            replacement::check_plans(&site.cluster.plan, &part.plan)?;
            replacement::check_state(manifest, &part.plan, may_drop_state)
        })
    }

    fn replace_job(&mut self, revision: &Rc<JobRevision>, may_drop_state: bool, refusal: Option<String>) -> TestResult {
        match self.check_replacement(revision, may_drop_state) {
            Err(error) if refusal.as_ref().is_some_and(|text| error.message.contains(text)) => return Ok(()),
            Err(error) => return Err(TestError::failed(format!("the new revision was refused: {error}"))),
            Ok(()) if refusal.is_some() => return Err(TestError::failed("the new revision was not refused")),
            Ok(()) => {}
        }

        self.revision = revision.clone();
        self.pace = ClockPace::for_plan(&revision.undivided);
        for (site, part) in self.sites.iter_mut().zip(&revision.parts) {
            site.cluster.kill();
            site.cluster.replace_plan(part.plan.clone());
        }
        self.sites.iter_mut().zip(&revision.parts).try_for_each(|(site, part)| site.restart(part))
    }
}

/// Numbers that stay the same once a site has nothing more to do.
fn measure_progress(RunningSite { cluster, .. }: &RunningSite) -> [u64; 3] {
    let sent = cluster.with_link(|link| link.count_elements());
    [cluster.sum_counters()[Counter::RowsIn], sent as u64, cluster.models.generation.into()]
}

fn has_live_broadcast_table(plan: &Plan) -> bool {
    plan.edges.iter().filter(|edge| !plan.is_bounded(edge.from)).any(|edge| {
        plan.operator(edge.to).is_some_and(|to| to.kind.shared_input() == Some(edge.input) && !to.kind.joins_copy())
    })
}

fn register_models(planner: &TestPlanner<'_>, models: &ClusterModels) -> TestResult<BTreeMap<String, PinnedVersion>> {
    let mut versions = BTreeMap::new();
    for (name, path) in &planner.test.models {
        let version = ModelVersion { model: name.clone(), ..ModelVersion::default() };
        let pinned = ImportedModel::read(&planner.directory.join(path))
            .and_then(|imported| models.register_version(version, imported.onnx))
            .map_err(|error| TestError::invalid(error).within(format!("model `{name}`")))?;
        versions.insert(name.clone(), pinned);
    }
    Ok(versions)
}
