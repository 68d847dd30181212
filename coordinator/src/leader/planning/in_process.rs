//! Plans SQL in this process. The model and descriptor files that it refers to are on the submitter's machine, so their
//! details come with the request.

use crate::planner::{self, ModelInspector, PlannedJob};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::plan::ModelSpec;
use ef_proto::schema::Schema;
use ef_proto::wire::generated::control::PlanRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

/// Plans on a blocking thread, because the planner is slow and deeply recursive.
pub async fn plan_in_process(PlanRequest { sql, vars, models, options }: PlanRequest) -> Result<PlannedJob, Error> {
    let mut options: planner::PlanOptions = serde_json::from_str(&options)
        .map_err(|e| Error::invalid(format!("the planner's options cannot be parsed: {e}")))?;
    options.is_for_cluster = true;
    let files = SubmittedFiles::new(models);

    tokio::task::spawn_blocking(move || planner::plan_part(&sql, &vars, options, &files).map_err(Error::from))
        .await
        .map_err(|e| Error::new(ErrorCode::Internal, format!("planning: {e}")))?
}

/// The model metadata and Protobuf descriptors that were sent with a job's SQL, since the coordinator cannot read the
/// submitter's files.
pub struct SubmittedFiles {
    contents: BTreeMap<String, Vec<u8>>,
    /// The keys that the planner has asked for.
    reads: Mutex<BTreeSet<String>>,
}

impl SubmittedFiles {
    pub fn new(contents: BTreeMap<String, Vec<u8>>) -> SubmittedFiles {
        SubmittedFiles { contents, reads: Mutex::default() }
    }

    fn read(&self, key: &str) -> Option<&Vec<u8>> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner).insert(key.to_owned());
        self.contents.get(key)
    }

    pub fn forget_reads(&self) {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    pub fn into_read_files(mut self) -> BTreeMap<String, Vec<u8>> {
        let reads = self.reads.into_inner().unwrap_or_else(PoisonError::into_inner);
        self.contents.retain(|key, _| reads.contains(key));
        self.contents
    }
}

fn missing_file_message(path: &str) -> String {
    format!("the submission does not include the file `{path}`; submit with `efctl submit`, which reads it")
}

impl ModelInspector for SubmittedFiles {
    fn inspect_model(
        &self,
        path: &str,
        _inputs: &Schema,
        _outputs: &Schema,
        _options: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        let model = self.read(path).ok_or_else(|| missing_file_message(path))?;
        ModelSpec::decode(model).map_err(|error| error.message)
    }

    fn read_module(&self, path: &str) -> Result<Vec<u8>, String> {
        self.read(&planner::module_file_key(path)).cloned().ok_or_else(|| missing_file_message(path))
    }

    fn read_protobuf_descriptor(&self, path: &str, message: &str) -> Result<String, String> {
        self.read(&planner::descriptor_file_key(path, message))
            .and_then(|bytes| String::from_utf8(bytes.clone()).ok())
            .ok_or_else(|| missing_file_message(path))
    }
}
