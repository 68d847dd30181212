//! What the streams between a job's tiers inherit from its earlier revisions.

use ef_coordinator::planner::{self, ColumnNames, JobPartSpec, PlannedJob, bridges};
use ef_proto::ids::OperatorId;
use ef_proto::placement::Tier;
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub struct StreamLineage {
    continued: BTreeMap<OperatorId, OperatorId>,
    columns: ColumnNames,
    /// The streams of the previous revision.
    pub(crate) old_bridges: bridges::PlannedBridges,
}

impl StreamLineage {
    /// Lets the streams of `new` continue those of `old`. Both are the top tier's part, planned with this lineage.
    pub fn continue_streams(&mut self, old: &PlannedJob, new: &PlannedJob) {
        let (successors, columns) = planner::inherit_state(&old.meanings, &new.meanings, &self.columns);
        let old_bridges =
            planner::translate_bridge_origins(old.bridges.clone(), &new.bridges, &successors, &new.meanings);

        self.continued.extend(bridges::map_new_bridge_ids_to_old(&old_bridges, &new.bridges));
        self.columns = columns;
        self.old_bridges = old_bridges;
    }

    /// Selects the part of the job at a site without labels.
    pub fn describe_part(&self, tiers: Vec<Tier>, here: Tier, site: String) -> JobPartSpec {
        JobPartSpec {
            job: "job".into(),
            tiers,
            here,
            site,
            labels: BTreeMap::new(),
            slices: true,
            continued: self.continued.clone(),
            columns: self.columns.clone(),
        }
    }
}
