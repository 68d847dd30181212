//! Plans SQL in this process. The model and descriptor files that it refers to are on the submitter's machine, so their
//! details come with the request.

use crate::planner::{self, ModelInspector, PlannedJob};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::plan::ModelSpec;
use ef_proto::schema::Schema;
use ef_proto::wire::generated::control::PlanRequest;
use std::collections::BTreeMap;

/// Plans on a blocking thread, because the planner is slow and deeply recursive.
pub async fn plan_here(PlanRequest { sql, vars, models, options }: PlanRequest) -> Result<PlannedJob, Error> {
    let options = serde_json::from_str(&options)
        .map_err(|e| Error::invalid(format!("the planner's options cannot be parsed: {e}")))?;
    let options = planner::PlanOptions { is_for_cluster: true, ..options };
    let work = move || planner::plan_part(&sql, &vars, options, &SubmittedFiles(models)).map_err(Error::from);
    tokio::task::spawn_blocking(work).await.map_err(|e| Error::new(ErrorCode::Internal, format!("planning: {e}")))?
}

/// The model metadata and Protobuf descriptors that were sent with a job's SQL, since the coordinator cannot read the
/// submitter's files.
struct SubmittedFiles(BTreeMap<String, Vec<u8>>);

impl ModelInspector for SubmittedFiles {
    fn inspect(
        &self,
        path: &str,
        _inputs: &Schema,
        _outputs: &Schema,
        _options: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        let model = self.0.get(path);
        let model = model.ok_or_else(|| {
            format!("the submission does not include the file `{path}`; submit with `efctl submit`, which reads it")
        })?;
        ModelSpec::decode(model).map_err(|error| error.message)
    }

    fn module(&self, path: &str) -> Result<Vec<u8>, String> {
        let found = self.0.get(&planner::module_key(path)).cloned();
        found.ok_or_else(|| {
            format!("the submission does not include the file `{path}`; submit with `efctl submit`, which reads it")
        })
    }

    fn descriptor(&self, path: &str, message: &str) -> Result<String, String> {
        let found = self.0.get(&planner::descriptor_key(path, message)).cloned();
        let found = found.and_then(|text| String::from_utf8(text).ok());
        found.ok_or_else(|| {
            format!("the submission does not include the file `{path}`; submit with `efctl submit`, which reads it")
        })
    }
}
