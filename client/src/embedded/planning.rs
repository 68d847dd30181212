//! Planning on the machine that has the job's files: its models, modules and descriptors.

use crate::includes::locate_message;
use ef_coordinator::planner::{self, JobPartSpec, PlanOptions, PlannedJob, PlannerEdition, PlannerError};
use ef_proto::function::module::MODULE_BYTES_MAX;
use ef_proto::ids::OperatorId;
use ef_proto::placement::Tier;
use ef_proto::plan::{ModelSpec, Plan};
use ef_proto::schema::Schema;
use ef_proto::wire::generated;
use ef_worker::connector::sync::{lock, unpoisoned};
use ef_worker::format::protobuf_schema;
use ef_worker::model::OnnxModelInspector;
use ef_worker::module::native;
use prost::Message;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::sync::Mutex;

/// Plans a job's SQL. The error is a message for the user, with line and column.
pub fn plan(sql: &str, vars: &BTreeMap<String, String>, name: &str, parallelism: Option<u32>) -> Result<Plan, String> {
    plan_with_models(sql, vars, name, parallelism).map(|(plan, _)| plan)
}

/// The contents of the files that a job's SQL refers to (models, protobuf descriptors, WebAssembly modules), and the
/// planner's notices.
#[derive(Debug, Default)]
pub struct Files {
    /// Notices about SQL that has no effect, one line each.
    pub notices: Vec<String>,
    /// The model inference engine's description of each declared model, by file path.
    pub models: Vec<(String, ModelSpec)>,
    /// Descriptors of protobuf messages, by `planner::descriptor_key`.
    pub descriptors: BTreeMap<String, String>,
    /// WebAssembly modules of user-defined functions, by `planner::module_key`.
    pub modules: BTreeMap<String, Vec<u8>>,
}

impl Files {
    /// Encodes the job's model descriptions, protobuf descriptors and WebAssembly modules for `SubmitRequest::models`.
    pub fn for_submission(&self) -> Result<BTreeMap<String, Vec<u8>>, String> {
        let mut models = BTreeMap::new();
        for (path, model) in &self.models {
            let message = generated::plan::Model::from(model).encode_to_vec();
            // A submission holds one model description per file path, so two models that share a file must be declared alike.
            if models.insert(path.clone(), message.clone()).is_some_and(|other| other != message) {
                return Err(format!(
                    "two models declare different columns or options for the file `{path}`; give one of them a copy of the file"
                ));
            }
        }

        models.extend(self.modules.clone());
        models.extend(self.descriptors.iter().map(|(key, descriptor)| (key.clone(), descriptor.clone().into_bytes())));
        Ok(models)
    }
}

/// Plans the SQL, and returns the plan with the contents of the files that the SQL refers to, for a remote planner that
/// cannot read them.
pub fn plan_with_models(
    sql: &str,
    vars: &BTreeMap<String, String>,
    name: &str,
    parallelism: Option<u32>,
) -> Result<(Plan, Files), String> {
    let (editions, files) = plan_editions(sql, vars, name, parallelism)?;
    Ok((combine_editions(editions), files))
}

/// Like [`plan_with_models`], for `efctl run`. The error's lines are those of `sql`, with its includes expanded.
#[doc(hidden)]
pub fn plan_with_options(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: &PlanOptions,
) -> Result<(Plan, Files), PlannerError> {
    plan_each_edition(sql, vars, options).map(|(editions, files)| (combine_editions(editions), files))
}

fn combine_editions(editions: Vec<PlannedJob>) -> Plan {
    let mut plans = editions.into_iter().map(|planned| planned.plan);
    let plan = plans.next().expect("the newest edition has a plan");
    Plan { earlier: plans.collect(), ..plan }
}

/// Plans the SQL with the newest version (edition) of the planner's rules, then with each earlier one that may produce
/// different operators.
pub fn plan_editions(
    sql: &str,
    vars: &BTreeMap<String, String>,
    name: &str,
    parallelism: Option<u32>,
) -> Result<(Vec<PlannedJob>, Files), String> {
    let options = PlanOptions { name: name.to_string(), parallelism, ..PlanOptions::default() };
    plan_each_edition(sql, vars, &options).map_err(|error| locate_message(sql, &error.to_string()))
}

fn plan_each_edition(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: &PlanOptions,
) -> Result<(Vec<PlannedJob>, Files), PlannerError> {
    let models = RecordingInspector::default();
    let newest = planner::plan_part(sql, vars, options.clone(), &models)?;
    let is_corrected = newest.is_corrected;
    let notices = newest.notices.iter().map(|notice| locate_message(sql, notice)).collect();
    let in_edition = |edition| {
        let options = PlanOptions { edition, ..options.clone() };
        // Ignore errors: if an earlier version (edition) of the planner's rules rejects the SQL, no job can have state from it.
        planner::plan_part(sql, vars, options, &RecordingInspector::default()).ok()
    };
    let earlier = PlannerEdition::EARLIER.into_iter().filter(|_| is_corrected).filter_map(in_edition);
    Ok(([newest].into_iter().chain(earlier).collect(), Files { notices, ..unpoisoned(models.0.into_inner()) }))
}

/// Plans SQL that only earlier releases accept. The plan resumes from their state, and otherwise fails with `refusal`.
#[doc(hidden)]
pub fn plan_for_resumption(
    sql: &str,
    vars: &BTreeMap<String, String>,
    name: &str,
    parallelism: Option<u32>,
    refusal: &str,
) -> Option<Plan> {
    let mut plans = PlannerEdition::EARLIER.into_iter().filter_map(|edition| {
        let options = PlanOptions { name: name.into(), parallelism, edition, ..PlanOptions::default() };
        let planned = planner::plan_part(sql, vars, options, &RecordingInspector::default()).ok()?;
        // Like those of the earlier releases, its checkpoints have no description. So it can resume again.
        Some(Plan { state_description: String::new(), ..planned.plan })
    });

    let mut plan = plans.next()?;
    plan.earlier = plans.collect();
    plan.config.insert(super::start::REFUSAL.into(), refusal.into());
    Some(plan)
}

/// The ids of the operators that run in the cloud of a fleet that has sites in `tier`.
#[doc(hidden)]
pub fn cloud_operators(sql: &str, vars: &BTreeMap<String, String>, tier: Tier) -> Result<Vec<OperatorId>, String> {
    let cut = JobPartSpec {
        job: "job".into(),
        tiers: Tier::ALL.iter().copied().filter(|other| *other >= tier).collect(),
        here: Tier::Cloud,
        site: String::new(),
        labels: BTreeMap::new(),
        slices: false,
        continued: BTreeMap::new(),
        columns: BTreeMap::new(),
    };

    let options = PlanOptions { cut: Some(cut), ..PlanOptions::default() };
    let planned = planner::plan_part(sql, vars, options, &RecordingInspector::default()).map_err(|e| e.to_string())?;
    Ok(planned.plan.operators.iter().map(|op| op.id).collect())
}

/// The planner's access to local model, descriptor and module files. It records what it reads, for submission with the job.
#[derive(Default)]
struct RecordingInspector(Mutex<Files>);

impl planner::ModelInspector for RecordingInspector {
    fn inspect_model(
        &self,
        path: &str,
        inputs: &Schema,
        outputs: &Schema,
        options: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        let model = OnnxModelInspector.inspect(path, inputs, outputs, options)?;
        lock(&self.0).models.push((path.to_string(), model.clone()));
        Ok(model)
    }

    fn read_module(&self, path: &str) -> Result<Vec<u8>, String> {
        let bytes = match native::declarations().filter(|_| path == NATIVE) {
            Some(bytes) => bytes,
            None => read(path, MODULE_BYTES_MAX)?,
        };
        let mut files = lock(&self.0);
        files.modules.insert(planner::module_file_key(path), bytes.clone());
        Ok(bytes)
    }

    fn read_protobuf_descriptor(&self, path: &str, message: &str) -> Result<String, String> {
        let bytes = read(path, protobuf_schema::FILE_BYTES_MAX)?;
        let descriptor = protobuf_schema::prune(&bytes, message)?;
        let mut files = lock(&self.0);
        files.descriptors.insert(planner::descriptor_file_key(path, message), descriptor.clone());
        Ok(descriptor)
    }
}

/// Reads at most `most + 1` bytes of a file, so that the caller can detect an oversized file.
fn read(path: &str, most: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|e| e.to_string())?;
    file.take(most as u64 + 1).read_to_end(&mut bytes).map_err(|e| e.to_string())?;
    Ok(bytes)
}

/// `CREATE FUNCTION f AS 'native'`: a function that the application has registered with [`native::add`].
const NATIVE: &str = "native";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sink_without_a_tier_is_no_part_of_a_device() {
        let sql = "CREATE TABLE doors (n INT) WITH ('connector' = 'datagen', 'tier' = 'device');
            CREATE TABLE openings (n INT) WITH ('connector' = 'blackhole');
            INSERT INTO openings SELECT n FROM doors;";
        let (whole, _) = plan_with_models(sql, &BTreeMap::new(), "job", None).expect("valid SQL");
        let in_cloud = cloud_operators(sql, &BTreeMap::new(), Tier::Device).expect("valid SQL");
        let left = whole.operators.iter().filter(|op| !in_cloud.contains(&op.id));
        assert_eq!(left.map(|op| op.name.as_str()).collect::<Vec<_>>(), ["Source(doors)"]);
    }
}
