//! Model versions that change during the simulation. Instead of running the model reconciler, the simulation sends its
//! output (the desired versions) to the leader. Each row carries the version that scored it, which must be the one that
//! the preceding checkpoint assigns to its key.

use super::coordinator::SimCoordinatorEvent;
use super::jobs::SimRow;
use super::world::SimCluster;
use ef_coordinator::leader::LeaderRequest;
use ef_coordinator::leader::rules::RequestId;
use ef_coordinator::meta::{MetaCommand, ModelAssignmentChange};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::keys::hash_u64;
use ef_proto::model::{ModelAssignment, PinnedVersion, ServedModel, bucket};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

const REFERENCE: &str = "m@champion";

/// The simulated model registry: the desired model versions, and which versions each job has used over time.
#[derive(Default)]
pub struct SimModelRegistry {
    desired: Option<ServedModel>,
    versions: u32,
    /// For each job number: the model versions that it has used, each with the checkpoint after which they apply.
    history: BTreeMap<u64, Vec<(Epoch, ModelAssignment)>>,
}

/// A shared handle to the model versions that a simulated worker has most recently loaded for a job.
pub type SimLoadedAssignment = Rc<RefCell<ModelAssignment>>;

/// A simulated scoring operator, which stamps each row with the model version assigned to its key.
pub struct SimScoreOperator {
    offered: SimLoadedAssignment,
    own: ModelAssignment,
}

/// Returns a load error if any of these model versions is damaged. Every seventh version counts as damaged.
pub fn refusal(assignment: &ModelAssignment) -> Option<String> {
    let mut all = assignment.models.iter().flat_map(|served| served.champion.iter().chain(&served.candidate));
    all.find(|pinned| pinned.number % 7 == 0).map(|pinned| format!("version {} of `m` is damaged", pinned.number))
}

fn version(assignment: &ModelAssignment, key: u32) -> u32 {
    let Some(served) = assignment.models.first() else { return 0 };
    let candidate = served.candidate.as_ref().filter(|_| bucket(served.rollout, hash_u64(key.into())) < served.share);
    candidate.or(served.champion.as_ref()).map_or(0, |pinned| pinned.number)
}

impl SimScoreOperator {
    pub fn new(offered: &SimLoadedAssignment) -> SimScoreOperator {
        SimScoreOperator { offered: offered.clone(), own: offered.borrow().clone() }
    }

    pub fn rows(&mut self, rows: &[SimRow], switches_at_once: bool) -> Vec<SimRow> {
        if switches_at_once {
            self.own = self.offered.borrow().clone();
        }
        rows.iter().map(|row| SimRow { version: version(&self.own, row.key), ..*row }).collect()
    }

    pub fn barrier(&mut self, generation: u32, world: &mut SimCluster) {
        if generation != self.own.generation {
            self.own = self.offered.borrow().clone();
        }
        if generation != self.own.generation && !world.options.bugs.switch_at_once {
            world.fail(format!("a barrier has generation {generation}, and {} is loaded", self.own.generation));
        }
    }
}

impl SimCluster {
    /// Randomly promotes a model version, advances a rollout or rolls it back, and sends the desired state to the leader.
    pub fn desire_models(&mut self) {
        let next = |models: &mut SimModelRegistry| {
            models.versions += 1;
            Some(PinnedVersion { number: models.versions, sha256: String::new() })
        };
        let first = |models: &mut SimModelRegistry| ServedModel {
            reference: REFERENCE.into(),
            champion: next(models),
            ..ServedModel::default()
        };
        let mut served = self.models.desired.take().unwrap_or_else(|| first(&mut self.models));
        let is_stuck = refusal(&ModelAssignment { generation: 0, models: vec![served.clone()] }).is_some();
        match if self.calm_at_ms.is_none() { self.between(0, 9) } else { u64::from(!is_stuck) * 9 } {
            0 => served = first(&mut self.models),
            1 if served.candidate.is_none() => {
                (served.candidate, served.rollout) = (next(&mut self.models), self.models.versions)
            }
            1 | 2 if served.candidate.is_some() => served.share = 10_000.min(served.share + 4_000),
            3 => served = ServedModel { candidate: None, share: 0, rollout: 0, ..served },
            _ => {}
        }
        let live = self.coordinator.truth().jobs.values().filter(|job| !job.state.has_ended());
        for job in live.map(|job| job.id.clone()).collect::<Vec<JobId>>() {
            let request =
                Box::new(LeaderRequest::DesireModels { job, desired: [(REFERENCE.into(), Ok(served.clone()))].into() });
            self.send_to_coordinator(1, SimCoordinatorEvent::Ask { id: RequestId(0), request });
        }
        self.models.desired = Some(served);
    }

    /// Records which model versions a job must use after this metadata log entry.
    pub fn note_models(&mut self, command: &MetaCommand) {
        let (MetaCommand::Complete { job, .. }
        | MetaCommand::Assign { job, assigned: ModelAssignmentChange::Start(_), .. }) = command
        else {
            return;
        };
        let Some(meta) = self.coordinator.truth().jobs.get(job).filter(|job| !job.state.has_ended()) else { return };
        let (epoch, current) =
            (meta.latest_checkpoint().map_or(Epoch(0), |record| record.epoch), meta.scoring.current.clone());
        let stored = self.read_manifest(job, epoch).map(|manifest| manifest.models).unwrap_or_default();
        if !stored.is_empty() && !current.is_empty() && stored.models != current.models {
            self.fail(format!("{job} scores with {current} after checkpoint {epoch}, which has {stored}"));
        }
        let number = self.job_number(job);
        let history = self.models.history.entry(number).or_default();
        self.stats.switches += u64::from(history.last().is_some_and(|(_, last)| last.models != current.models));
        history.push((epoch, current));
    }

    /// Checks the model versions of the rows that a sink received before the barrier of `epoch`, and clears them.
    pub fn check_versions(&mut self, job: u64, epoch: Epoch, rows: &mut [SimRow]) {
        let history = self.models.history.get(&job).into_iter().flatten();
        let assignment = history.rev().find(|(after, _)| *after < epoch).map(|(_, it)| it.clone()).unwrap_or_default();
        if let Some(row) = rows.iter().find(|row| row.version != 0 && row.version != version(&assignment, row.key)) {
            self.fail(format!("a row before barrier {epoch} has another version, {}, than: {assignment}", row.version));
        }
        rows.iter_mut().for_each(|row| row.version = 0);
    }
}
