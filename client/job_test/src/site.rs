//! One running site of a test. Its tasks run in a fixed order: the one furthest downstream that has input goes first,
//! so each message has all its effects before the next is read.

use crate::connectors::SiteTables;
use crate::harness::{ClusterEvent, SteppedCluster};
use crate::planning::SitePlan;
use crate::report::{TestError, TestResult};
use ef_proto::model::{ModelReference, PinnedVersion, ServedModel};
use std::collections::BTreeMap;

const STEPS_MAX: u64 = 100_000_000;

pub struct RunningSite {
    /// The name in test files.
    pub name: String,
    pub cluster: SteppedCluster,
    pub tables: SiteTables,
    /// The version of each model whose file the test supplies.
    pub supplied_models: BTreeMap<String, PinnedVersion>,
    pub wants_checkpoint: bool,
    served_models: Vec<ServedModel>,
    /// The tasks, each after those that it reads.
    task_order: Vec<usize>,
}

impl RunningSite {
    pub fn new(name: &str, cluster: SteppedCluster) -> RunningSite {
        RunningSite {
            name: name.into(),
            cluster,
            tables: SiteTables::default(),
            supplied_models: BTreeMap::new(),
            wants_checkpoint: false,
            served_models: Vec::new(),
            task_order: Vec::new(),
        }
    }

    /// Starts the cluster's plan, which is that of `part`, from the last checkpoint.
    pub fn restart(&mut self, part: &SitePlan) -> TestResult {
        if self.is_online() {
            self.served_models.clear();
            self.update_models()?;
        }
        self.cluster.restart(self.tables.connect_plan(part), None)?;

        let roots: Vec<_> = self.cluster.deployment.iter().flat_map(|tasks| tasks.list_task_roots()).collect();
        self.task_order = (0..roots.len()).collect();
        self.task_order.sort_by_key(|task| part.plan.operators.iter().position(|it| it.id == roots[*task].operator));
        Ok(())
    }

    /// Moves the clock, and ticks each task once it has the results of those upstream. A window that saw the new time
    /// earlier would fire without them.
    pub fn advance_clock(&mut self, by_ms: i64) -> TestResult {
        self.cluster.move_clock(by_ms);
        self.cluster.with_link(|link| link.offline_ms = link.offline_ms.map(|ms| ms.saturating_add_signed(by_ms)));
        self.cluster.deployment.iter_mut().for_each(|tasks| tasks.hold_ticks());

        for task in self.task_order.clone() {
            self.cluster.deployment.iter_mut().for_each(|tasks| tasks.request_tick(task));
            self.run_tasks()?;
        }
        Ok(())
    }

    /// The checkpoint stays in progress while a broadcast table is being read.
    pub fn take_checkpoint(&mut self) -> TestResult {
        if self.is_online() {
            self.update_models()?;
        }

        self.wants_checkpoint = false;
        self.cluster.trigger_checkpoint();
        self.run_tasks()
    }

    fn is_online(&self) -> bool {
        self.cluster.with_link(|link| link.offline_ms.is_none())
    }

    fn run_tasks(&mut self) -> TestResult {
        for _ in 0..STEPS_MAX {
            let Some(events) = self.cluster.step_task(self.task_order.iter().rev().copied(), |_, _| false)? else {
                return Ok(());
            };
            self.wants_checkpoint |= events.iter().any(|event| matches!(event, ClusterEvent::CheckpointWanted));
        }
        Err(TestError::failed(format!("the job is still busy after {STEPS_MAX} steps")))
    }

    fn update_models(&mut self) -> TestResult {
        let references = self.cluster.plan.references();
        let served: Vec<ServedModel> = references.iter().map(|reference| self.resolve_model(reference)).collect();

        if served != self.served_models {
            self.cluster.models.generation += 1;
            self.cluster.models.offer_versions(&self.cluster.plan, served.clone())?;
            self.served_models = served;
        }
        Ok(())
    }

    /// A supplied file stands for any version or alias that the job needs at its start.
    fn resolve_model(&self, reference: &ModelReference) -> ServedModel {
        let models = &self.cluster.models;
        let champion = match models.runtime.block_on(models.registry.find(&reference.model, &reference.alias)) {
            Ok(version) => Some(PinnedVersion { number: version.number, sha256: version.sha256 }),
            Err(_) if reference.optional => None,
            Err(_) => self.supplied_models.get(&reference.model).cloned(),
        };
        ServedModel { reference: reference.to_string(), champion, ..ServedModel::default() }
    }
}
